//! The output of `evermint provider`: a table row per provider, and the details of one with its
//! credentials.

use evermint_core::profile::DEFAULT_MARK;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Row, Tone};
use evermint_report::words::pairs;
use evermint_report::{providers, refused_key};

use crate::common::hints::{self, hint};
use crate::common::out::Render;
use crate::common::view::{paragraph, text_cell};

/// Says that no call gets a credential, and how to change that.
pub(crate) fn without_destination(provider: &str, key: &str) -> String {
    format!(
        "{key} is sent nowhere until a route leads to its server; {} adds one",
        hint!(
            "inference set --provider {} --model MODEL --url URL --credential-key {}",
            provider,
            key
        )
    )
}

/// Adds a warning for each stopped route.
pub(crate) fn render_stopped_routes(routes: &[v1::StoppedRoute], page: &mut Page) {
    for v1::StoppedRoute { name, problem } in routes {
        page.line("");
        let warning = format!("warning: route {name} does not work: {problem}");
        page.line(Cell::new(warning, Tone::Warn));
    }
}

pub(crate) fn row(p: &v1::Provider, page: &Page) -> Row {
    let keys: Vec<&str> = p.credentials.iter().map(|c| c.key.as_str()).collect();
    let first = p.credentials.iter().filter_map(|c| c.expires_at_ms).min();
    vec![
        ("NAME", p.name.as_str().into()),
        ("WORKSPACE", p.workspace.as_str().into()),
        ("TYPE", p.r#type.as_str().into()),
        ("VERSION", p.version.into()),
        ("CREATED", page.when(p.created_at_ms).into()),
        ("EXPIRES", first.map(|at| page.end(Some(at))).into()),
        ("CREDENTIALS", text_cell(&keys.join(","))),
    ]
}

impl Render for v1::Provider {
    fn render(&self, page: &mut Page) {
        render_summary(self, page);
        page.details(|page| render_details(self, page));
        refused_key::render(
            self.credentials.iter().flat_map(|c| &c.refusal),
            &hints::target(),
            page,
        );
        render_stopped_routes(&self.stopped_routes, page);
    }
}

fn render_summary(provider: &v1::Provider, page: &mut Page) {
    if !provider.config.is_empty() {
        let settings = provider
            .config
            .iter()
            .filter(|(key, _)| !key.starts_with(DEFAULT_MARK))
            .map(|(key, value)| format!("{key}={value}"));
        page.summary(format!("settings: {}", Vec::from_iter(settings).join(", ")));
    }
    if !provider.labels.is_empty() {
        page.summary(format!("labels: {}", pairs(&provider.labels)));
    }
    if provider.credentials.is_empty() {
        page.summary("it has no credentials");
    }

    for credential in &provider.credentials {
        if credential.withheld {
            page.summary(without_destination(&provider.name, &credential.key));
        } else {
            page.summary(providers::summary(credential, page));
        }
    }
}

fn render_details(provider: &v1::Provider, page: &mut Page) {
    page.fields(&providers::fields(provider));
    page.line("");
    page.table(
        &provider.credentials,
        &format!(
            "no credentials; {} shows how to add a minted one",
            hint!("provider refresh configure --help")
        ),
        providers::credential_row,
    );

    let mut destinations = Vec::new();
    for credential in &provider.credentials {
        if credential.withheld {
            destinations.push(without_destination(&provider.name, &credential.key));
        }
        destinations.extend(providers::destinations(credential));
    }
    paragraph(destinations.into_iter(), page);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::{NOW, shown};

    fn provider() -> v1::Provider {
        v1::Provider {
            id: "01234567-89ab-cdef-0011-223344556677".into(),
            workspace: "default".into(),
            name: "vertex".into(),
            r#type: "google-vertex".into(),
            config: [("region".to_owned(), "europe-west4".to_owned())].into(),
            credentials: vec![v1::Credential {
                key: "VERTEX_AI_TOKEN".into(),
                refreshed: true,
                live: true,
                generation: 7,
                expires_at_ms: Some(NOW + 41 * 60_000),
                verdict: v1::Verdict::Fresh as i32,
                outputs: Vec::new(),
                route_only_destinations: Vec::new(),
                refusal: None,
                destination_doubt: String::new(),
                withheld: false,
                destinations: vec!["aiplatform.googleapis.com:443".into()],
            }],
            version: 3,
            created_at_ms: NOW - 3_600_000,
            labels: Default::default(),
            stopped_routes: Vec::new(),
        }
    }

    #[test]
    fn a_provider_is_shown_with_its_credentials() {
        assert_eq!(
            shown(&provider()),
            "name       vertex\n\
             workspace  default\n\
             type       google-vertex\n\
             id         01234567-89ab-cdef-0011-223344556677\n\
             version    3\n\
             created    2026-07-15T23:00:00Z\n\
             config     region=europe-west4\n\
             \n\
             CREDENTIAL       KIND       VERDICT  GENERATION  EXPIRES\n\
             VERTEX_AI_TOKEN  refreshed  fresh    7           in 41 min\n\
             \n\
             VERTEX_AI_TOKEN may be sent to aiplatform.googleapis.com:443\n"
        );
    }

    #[test]
    fn json_has_the_documented_names() {
        let list = v1::ListProvidersResponse {
            providers: vec![provider()],
            next_page_token: String::new(),
        };
        assert_eq!(
            serde_json::to_value(&list).unwrap(),
            serde_json::json!({"providers": [{
                "id": "01234567-89ab-cdef-0011-223344556677",
                "workspace": "default",
                "name": "vertex",
                "type": "google-vertex",
                "config": {"region": "europe-west4"},
                "labels": {},
                "stopped_routes": [],
                "credentials": [{
                    "key": "VERTEX_AI_TOKEN",
                    "refreshed": true,
                    "live": true,
                    "generation": 7,
                    "expires_at": "2026-07-16T00:41:00.000Z",
                    "verdict": "fresh",
                    "outputs": [],
                    "destinations": ["aiplatform.googleapis.com:443"],
                    "route_only_destinations": [],
                    "refusal": null,
                    "destination_doubt": "",
                    "withheld": false,
                }],
                "version": 3,
                "created_at": "2026-07-15T23:00:00.000Z",
            }]})
        );
    }
}
