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
        ("CREDENTIAL", credential_cell(&route.credential_key)),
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

fn credential_cell(key: &str) -> Cell {
    text_or(key, "(first)").into()
}

impl Render for v1::Route {
    fn render(&self, page: &mut Page) {
        let mut fields = vec![
            ("name", self.name.as_str().into()),
            ("workspace", self.workspace.as_str().into()),
            ("provider", self.provider.as_str().into()),
            ("credential", credential_cell(&self.credential_key)),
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
        page.fields(&fields);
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
