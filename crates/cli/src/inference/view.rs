//! The output of `evermint inference`: a table row per route, and the details of one.

use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Row};
use evermint_report::words::text_or;

use crate::common::out::Render;
use crate::common::view::text_cell;

pub(crate) fn row(route: &v1::Route, _: &Page) -> Row {
    vec![
        ("NAME", route.name.as_str().into()),
        ("PROVIDER", route.provider.as_str().into()),
        (
            "CREDENTIAL",
            text_or(&route.effective_credential_key, "(first)").into(),
        ),
        ("MODEL", model_cell(route)),
        ("TIMEOUT", timeout_cell(route.timeout_secs)),
        ("VERSION", route.version.into()),
    ]
}

fn model_cell(route: &v1::Route) -> Cell {
    if route.limit_models {
        format!("{} (limited)", route.model).into()
    } else {
        text_cell(&route.model)
    }
}

fn timeout_cell(secs: u64) -> Cell {
    (secs > 0).then(|| format!("{secs} s")).into()
}

/// Says what `inference set` has replaced. `None` if the route is as before.
pub(super) fn replacement(old: &v1::Route, new: &v1::Route) -> Option<String> {
    let mut lost = options(old);
    let kept = options(new);
    lost.retain(|option| !kept.contains(option));
    if lost.is_empty() {
        return None;
    }

    let mut text = format!("Route {} had {}.", old.name, lost.join(", "));
    if old.provider != new.provider {
        text += &format!(
            " Programs that use only {} have lost this route. To keep both, give each route a name.",
            old.provider
        );
    }
    Some(text)
}

fn options(route: &v1::Route) -> Vec<String> {
    let texts = [
        ("provider", route.provider.as_str()),
        (
            "credential",
            text_or(&route.effective_credential_key, "(first)"),
        ),
        ("model", &route.model),
        ("URL", &route.url),
        ("protocol", &route.protocol),
    ];
    let given = texts.iter().filter(|(_, value)| !value.is_empty());
    let mut options = Vec::from_iter(given.map(|(name, value)| format!("the {name} {value}")));

    options.extend(
        route
            .headers
            .keys()
            .map(|name| format!("the header {name}")),
    );
    if route.timeout_secs > 0 {
        options.push(format!("a timeout of {} s", route.timeout_secs));
    }
    if route.limit_models {
        options.push("--limit-models".to_owned());
    }
    options
}

impl Render for v1::Route {
    fn render(&self, page: &mut Page) {
        let mut fields = vec![
            ("name", self.name.as_str().into()),
            ("workspace", self.workspace.as_str().into()),
            ("provider", self.provider.as_str().into()),
            (
                "credential",
                text_or(&self.effective_credential_key, "(first)").into(),
            ),
            ("model", model_cell(self)),
            ("timeout", timeout_cell(self.timeout_secs)),
            ("version", self.version.into()),
        ];

        for (name, value) in [("url", &self.url), ("protocol", &self.protocol)] {
            if !value.is_empty() {
                fields.push((name, value.as_str().into()));
            }
        }
        for (name, value) in &self.headers {
            fields.push(("header", format!("{name}: {value}").into()));
        }
        page.details(|page| page.fields(&fields));

        let server = match self.url.as_str() {
            "" => String::new(),
            url => format!(" at {url}"),
        };
        page.summary(format!(
            "its calls go to {}{server}, with {} of provider {}",
            model_cell(self).text(),
            text_or(&self.effective_credential_key, "(first)"),
            self.provider
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::shown;

    #[test]
    fn a_route_without_a_key_uses_the_first() {
        let route = v1::Route {
            name: "inference.local".into(),
            provider: "vertex".into(),
            model: "the-large-model".into(),
            version: 1,
            ..Default::default()
        };
        let many = v1::ListRoutesResponse {
            routes: vec![route],
            next_page_token: String::new(),
        };
        assert_eq!(
            shown(&many),
            "NAME             PROVIDER  CREDENTIAL  MODEL            TIMEOUT  VERSION\n\
             inference.local  vertex    (first)     the-large-model  -        1\n"
        );
    }
}
