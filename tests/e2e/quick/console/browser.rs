//! A browser without a screen and scripts, which fills in forms.

use std::collections::BTreeMap;
use std::sync::Mutex;

use evermint_harness::eventually;
use reqwest::header::{COOKIE, HeaderMap, LOCATION, ORIGIN, SET_COOKIE};
use reqwest::{Client, RequestBuilder, Url};

pub(super) struct Browser {
    http: Client,
    origin: String,
    cookies: Mutex<BTreeMap<String, String>>,
}

/// The page after all redirects.
pub(super) struct Page {
    pub(super) url: Url,
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) html: String,
}

impl Browser {
    pub(super) fn new(http: Client, origin: &str) -> Self {
        Self {
            http,
            origin: origin.to_owned(),
            cookies: Mutex::default(),
        }
    }

    fn url(&self, page: &str) -> Url {
        Url::parse(&self.origin).unwrap().join(page).unwrap()
    }

    /// Sends one request with the cookies.
    pub(super) async fn load(&self, request: RequestBuilder) -> Page {
        let jar = self.cookies.lock().unwrap().clone();
        let jar: Vec<String> = jar.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let answer = request.header(COOKIE, jar.join("; ")).send().await.unwrap();
        for cookie in answer.headers().get_all(SET_COOKIE) {
            let pair = cookie.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.cookies
                .lock()
                .unwrap()
                .insert(name.into(), value.into());
        }
        Page {
            url: answer.url().clone(),
            status: answer.status().as_u16(),
            headers: answer.headers().clone(),
            html: answer.text().await.unwrap(),
        }
    }

    async fn follow(&self, request: RequestBuilder) -> Page {
        let mut page = self.load(request).await;
        for _ in 0..10 {
            let next = page.headers.get(LOCATION).or(page.headers.get("refresh"));
            let Some(next) = next else { return page };
            let next = next.to_str().unwrap().trim_start_matches("0; url=");
            page = self.load(self.http.get(page.url.join(next).unwrap())).await;
        }
        panic!("more than ten redirects")
    }

    pub(super) async fn get(&self, page: &str) -> Page {
        self.follow(self.http.get(self.url(page))).await
    }

    pub(super) async fn post(&self, page: &str, values: &[(&str, &str)]) -> Page {
        let request = self.http.post(self.url(page)).form(values);
        self.follow(request.header(ORIGIN, &self.origin)).await
    }

    /// Sends the form of a page, with `values` in place of those that it has.
    pub(super) async fn send(&self, page: &Page, values: &[(&str, &str)]) -> Page {
        let form = page.between("<form id=\"form\"", "</form>");
        let mut fields = page.fields();
        for (name, _) in values {
            assert!(
                form.contains(&format!("name=\"{name}\"")),
                "no field {name}: {form}"
            );
        }
        fields.retain(|name, _| values.iter().all(|(given, _)| given != name));
        let kept = fields
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let all: Vec<_> = kept.chain(values.iter().copied()).collect();
        self.post(&attribute(form, "action").unwrap(), &all).await
    }

    /// Opens a form, and sends it.
    pub(super) async fn submit(&self, form: &str, values: &[(&str, &str)]) -> Page {
        self.send(&self.get(form).await, values).await
    }

    /// Reloads a page until it has this text.
    pub(super) async fn until(&self, page: &str, text: &str) -> Page {
        eventually(text, std::time::Duration::from_secs(60), async || {
            let page = self.get(page).await;
            if page.text().contains(text) {
                Ok(page)
            } else {
                Err(page.text())
            }
        })
        .await
    }
}

impl Page {
    #[track_caller]
    pub(super) fn between(&self, start: &str, end: &str) -> &str {
        let Some((_, rest)) = self.html.split_once(start) else {
            panic!(
                "{} ({}) has no {start}: {}",
                self.url,
                self.status,
                self.text()
            );
        };
        rest.split(end).next().unwrap()
    }

    /// What a user reads.
    pub(super) fn text(&self) -> String {
        let parts = self
            .html
            .split('<')
            .map(|part| part.split_once('>').map_or(part, |p| p.1));
        let words: Vec<&str> = parts.flat_map(str::split_whitespace).collect();
        unescape(&words.join(" "))
    }

    #[track_caller]
    pub(super) fn shows(&self, status: u16, text: &str) -> &Self {
        let all = self.text();
        assert!(
            self.status == status && all.contains(text),
            "{} at {} without {text:?}: {all}",
            self.status,
            self.url
        );
        self
    }

    /// The new secret.
    #[track_caller]
    pub(super) fn secret(&self) -> String {
        unescape(self.between("<code id=\"secret\">", "</code>"))
    }

    /// The target of the link or of the form whose label is `label`.
    #[track_caller]
    pub(super) fn target(&self, label: &str) -> String {
        let Some((before, _)) = self.html.split_once(&format!(">{label}<")) else {
            panic!("{} has no {label}: {}", self.url, self.text());
        };
        let start = before.rfind("<a ").max(before.rfind("<form ")).unwrap();
        let tag = &before[start..];
        attribute(tag, "href").or(attribute(tag, "action")).unwrap()
    }

    /// The values that its form would send.
    #[track_caller]
    pub(super) fn fields(&self) -> BTreeMap<String, String> {
        let (mut fields, mut select) = (BTreeMap::new(), String::new());
        for part in self
            .between("<form id=\"form\"", "</form>")
            .split('<')
            .skip(1)
        {
            let (tag, text) = part.split_once('>').unwrap();
            let (name, value) = (attribute(tag, "name"), attribute(tag, "value"));
            let is_off = tag.contains("type=\"checkbox\"") && !tag.ends_with(" checked");
            match tag.split(' ').next().unwrap() {
                "input" if !is_off => drop(fields.insert(name.unwrap(), value.unwrap_or_default())),
                "textarea" => drop(fields.insert(name.unwrap(), unescape(text))),
                "select" => select = name.unwrap(),
                "option" if tag.ends_with(" selected") || !fields.contains_key(&select) => {
                    fields.insert(select.clone(), value.unwrap());
                }
                _ => {}
            }
        }
        fields
    }
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    let (_, rest) = tag.split_once(&format!(" {name}=\""))?;
    Some(unescape(rest.split('"').next()?))
}

fn unescape(html: &str) -> String {
    let signs = ['<', '>', '"', '\'', '&'].into_iter();
    signs.fold(html.to_owned(), |text, sign| {
        text.replace(&format!("&#{};", u32::from(sign)), &sign.to_string())
    })
}
