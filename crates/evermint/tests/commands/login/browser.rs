//! A browser without a screen.

use std::collections::BTreeMap;

use reqwest::header::{COOKIE, LOCATION, SET_COOKIE};
use reqwest::redirect::Policy;
use reqwest::{StatusCode, Url};

/// Keeps cookies, and sends them to each port, as browsers do.
#[derive(Clone, Default)]
pub(super) struct Browser(BTreeMap<String, String>);

impl Browser {
    /// Loads one page, and returns the page to which it leads, or its status.
    pub(super) async fn load(&mut self, page: &Url) -> Result<Url, StatusCode> {
        let http = reqwest::Client::builder()
            .no_proxy()
            .redirect(Policy::none());
        let jar: Vec<_> = self.0.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let request = http.build().unwrap().get(page.clone());
        let answer = request.header(COOKIE, jar.join("; ")).send().await.unwrap();
        for cookie in answer.headers().get_all(SET_COOKIE) {
            let pair = cookie.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.0.insert(name.to_owned(), value.to_owned());
        }
        let next = answer.headers().get(LOCATION).ok_or(answer.status())?;
        Ok(page.join(next.to_str().unwrap()).unwrap())
    }

    /// Follows redirects on this machine. Returns the first address elsewhere, or the status of the
    /// last page.
    pub(super) async fn follow(&mut self, page: &Url) -> Result<Url, StatusCode> {
        let mut page = page.clone();
        for _ in 0..10 {
            page = self.load(&page).await?;
            if !matches!(page.host_str(), Some("127.0.0.1" | "localhost")) {
                return Ok(page);
            }
        }
        panic!("more than ten redirects")
    }
}
