//! The environment of a sandbox: its variables, their providers, and the endpoints to which their
//! values may be sent. Secret values are shown only with `--reveal`.

use evermint_proto::json::Date;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Row, Tone};
use evermint_report::words::{name, verdict_cell};
use serde::Serialize;

use crate::common::hints::{self, hint};
use crate::common::out::Render;
use crate::common::view::{paragraph, text_cell};

fn row(variable: &VariableView, page: &Page) -> Row {
    let expires = variable.expires_at.map(|at| page.end(Some(at.0)));
    vec![
        ("VARIABLE", variable.name.as_str().into()),
        ("PROVIDER", variable.provider.as_str().into()),
        ("VALUE", variable.value_cell()),
        ("EXPIRES", expires.into()),
        ("ENDPOINTS", text_cell(&variable.endpoints.join(", "))),
    ]
}

/// The environment of a sandbox.
#[derive(Debug, Serialize)]
pub struct EnvironmentView {
    pub sandbox: String,
    pub generation: u64,
    pub revision: u64,
    pub variables: Vec<VariableView>,
    pub problems: Vec<v1::Problem>,
    pub server_time: Date,
}

/// One variable of the environment. Its `Debug` output omits the value.
#[derive(Default, Serialize)]
pub struct VariableView {
    pub name: String,
    pub provider: String,
    pub secret: bool,
    /// The length of the value in bytes; `None` if the cluster serves no value.
    pub length: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    pub expires_at: Option<Date>,
    /// Identifies the source of a secret value: provider, key and configuration.
    pub identity: String,
    /// The stable part of the placeholder for a minted value.
    pub handle: String,
    pub endpoints: Vec<String>,
    pub unavailable: Option<v1::Unavailable>,
}

impl std::fmt::Debug for VariableView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "VariableView({}, …)", self.name)
    }
}

impl EnvironmentView {
    /// Without `reveal`, secret values are left out.
    pub fn new(bundle: v1::Bundle, server_time_ms: u64, reveal: bool) -> Self {
        let secret = bundle.credentials.into_iter().flat_map(|credential| {
            let endpoints: Vec<String> = credential
                .endpoints
                .iter()
                .chain(&credential.further_endpoints)
                .map(endpoint)
                .collect();
            let mut token = credential.token.unwrap_or_default();
            let (provider, unavailable) = (credential.provider, credential.unavailable);
            credential.variables.into_iter().map(move |variable| {
                let value = token.values.remove(&variable.key);
                VariableView {
                    provider: provider.clone(),
                    secret: true,
                    length: value.as_ref().map(String::len),
                    expires_at: token.expires_at_ms.filter(|_| value.is_some()).map(Date),
                    value: value.filter(|_| reveal),
                    name: variable.key,
                    identity: variable.identity,
                    handle: variable.handle,
                    endpoints: endpoints.clone(),
                    unavailable: unavailable.clone(),
                }
            })
        });
        let plain = bundle.plain.into_iter().map(|plain| VariableView {
            name: plain.key,
            provider: plain.provider,
            length: Some(plain.value.len()),
            value: Some(plain.value),
            ..VariableView::default()
        });
        Self {
            sandbox: bundle.sandbox,
            generation: bundle.generation,
            revision: bundle.environment_revision,
            variables: secret.chain(plain).collect(),
            problems: bundle.problems,
            server_time: Date(server_time_ms),
        }
    }
}

pub(crate) fn endpoint(endpoint: &v1::EndpointBinding) -> String {
    format!("{}:{}{}", endpoint.host, endpoint.port, endpoint.path)
}

/// Adds an empty line and a line for each problem.
pub(crate) fn problems(problems: &[v1::Problem], page: &mut Page) {
    let lines = problems.iter().map(|p| match p.key.as_str() {
        "" => format!("problem: {}: {}", p.provider, p.cause),
        key => format!("problem: {}/{key}: {}", p.provider, p.cause),
    });
    paragraph(lines, page);
}

/// Why a sandbox gets no token.
pub(super) fn unavailable_cell(why: &v1::Unavailable) -> Cell {
    let verdict = name(why.verdict());
    if why.cause.is_empty() {
        verdict_cell(&verdict)
    } else if why.verdict() == v1::Verdict::Unspecified {
        why.cause.as_str().into()
    } else {
        let cause = hints::target().complete(&why.cause);
        Cell::new(format!("{verdict}: {cause}"), Tone::Bad)
    }
}

impl VariableView {
    fn value_cell(&self) -> Cell {
        match (&self.value, self.length, &self.unavailable) {
            (Some(value), _, _) if !self.secret => text_cell(value),
            (_, Some(length), _) => Cell::new(format!("{length} bytes"), Tone::Good),
            (_, None, Some(why)) => unavailable_cell(why),
            (_, None, None) => Cell::none(),
        }
    }
}

impl Render for EnvironmentView {
    fn render(&self, page: &mut Page) {
        page.set_now(self.server_time.0);
        page.table(
            &self.variables,
            &format!(
                "no variables; add some with {}",
                hint!("sandbox attach SANDBOX PROVIDER")
            ),
            row,
        );
        problems(&self.problems, page);
        // Revealed values have separate lines, because tables cut long texts.
        let secret = self.variables.iter().filter(|variable| variable.secret);
        let revealed = secret
            .filter_map(|variable| Some(format!("{}={}", variable.name, variable.value.as_ref()?)));
        paragraph(revealed, page);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::{NOW, shown};

    fn environment(reveal: bool) -> EnvironmentView {
        let token = v1::Token {
            values: [("TOKEN".to_owned(), "hunter2hunter2".to_owned())].into(),
            expires_at_ms: Some(NOW + 41 * 60_000),
            generation: 7,
        };
        let variable = |key: &str| v1::SecretVariable {
            key: key.into(),
            identity: "i".into(),
            handle: String::new(),
            auth: None,
        };
        let bundle = v1::Bundle {
            sandbox: "s-1".into(),
            credentials: vec![
                v1::BundleCredential {
                    provider: "idp".into(),
                    key: "TOKEN".into(),
                    scopes: Vec::new(),
                    token: Some(token),
                    variables: vec![variable("TOKEN")],
                    endpoints: vec![v1::EndpointBinding {
                        host: "api.example".into(),
                        port: 443,
                        path: "/v1/**".into(),
                        body_rewrite: false,
                        refused_statuses: Vec::new(),
                    }],
                    unavailable: None,
                    ..Default::default()
                },
                v1::BundleCredential {
                    provider: "old".into(),
                    key: "OLD".into(),
                    variables: vec![variable("OLD")],
                    unavailable: Some(v1::Unavailable {
                        verdict: v1::Verdict::Expired as i32,
                        cause: "no value is left".into(),
                    }),
                    ..v1::BundleCredential::default()
                },
            ],
            plain: vec![v1::PlainVariable {
                provider: "idp".into(),
                key: "REGION".into(),
                value: "eu".into(),
            }],
            problems: vec![v1::Problem {
                provider: "old".into(),
                key: String::new(),
                cause: "bound to nothing".into(),
            }],
            ..v1::Bundle::default()
        };
        EnvironmentView::new(bundle, NOW, reveal)
    }

    #[test]
    fn secret_values_are_shown_only_where_they_are_to_be_revealed() {
        let hidden = environment(false);
        assert_eq!(
            shown(&hidden),
            "VARIABLE  PROVIDER  VALUE                      EXPIRES    ENDPOINTS\n\
             TOKEN     idp       14 bytes                   in 41 min  api.example:443/v1/**\n\
             OLD       old       expired: no value is left  -          -\n\
             REGION    idp       eu                         -          -\n\
             \n\
             problem: old: bound to nothing\n"
        );
        let json = serde_json::to_string(&hidden).unwrap();
        assert!(!json.contains("hunter2"), "{json}");
        let open = environment(true);
        assert!(shown(&open).ends_with("\n\nTOKEN=hunter2hunter2\n"));
        let json = serde_json::to_value(&open).unwrap();
        assert_eq!(json["variables"][0]["value"], "hunter2hunter2");
        assert_eq!(json["variables"][2]["value"], "eu");
        assert!(!format!("{open:?}").contains("hunter2"));
    }
}
