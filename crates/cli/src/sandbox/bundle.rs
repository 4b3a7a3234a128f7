//! The output of `evermint sandbox bundle` and `watch`: the routes, tokens and variables that a
//! sandbox receives. Tokens are shown only with `--reveal`.

use std::collections::BTreeMap;

use evermint_proto::json::Date;
use evermint_proto::v1;
use evermint_proto::v1::auth::Place;
use evermint_report::page::{Cell, Page, Row, Tone, span};
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::environment::{endpoint, problems, unavailable_cell};
use crate::common::hints::hint;
use crate::common::out::Render;
use crate::common::view::{paragraph, text_cell};

fn route(r: &v1::ResolvedRoute, _: &Page) -> Row {
    let token = token_cell(r.token.as_ref(), r.unavailable.as_ref());
    vec![
        ("ROUTE", r.name.as_str().into()),
        ("PROVIDER", r.provider.as_str().into()),
        ("MODEL", text_cell(&r.model)),
        ("CREDENTIAL", text_cell(&r.credential_key)),
        ("TOKEN", token),
    ]
}

fn upstream(r: &v1::ResolvedRoute, _: &Page) -> Row {
    let mut protocols: Vec<&str> = r.protocols.iter().map(String::as_str).collect();
    for further in evermint_environment::protocols::further_protocols(&r.base_url, &r.provider_type)
    {
        if r.protocols != ["anthropic_messages"] && !protocols.contains(further) {
            protocols.push(further);
        }
    }
    vec![
        ("ROUTE", r.name.as_str().into()),
        ("UPSTREAM", text_cell(&r.base_url)),
        ("AUTH", auth(r.auth.as_ref())),
        ("PROTOCOLS", text_cell(&protocols.join(", "))),
    ]
}

fn credential_row(c: &v1::BundleCredential, page: &Page) -> Row {
    let token = c.token.as_ref();
    vec![
        ("PROVIDER", c.provider.as_str().into()),
        ("CREDENTIAL", c.key.as_str().into()),
        ("GENERATION", token.map(|t| t.generation).into()),
        ("EXPIRES", token.map(|t| page.end(t.expires_at_ms)).into()),
        ("TOKEN", token_cell(token, c.unavailable.as_ref())),
    ]
}

/// The bundle of a sandbox.
#[derive(Debug)]
pub struct Bundle {
    pub answer: v1::GetBundleResponse,
    /// Whether the tokens are shown, and not only their lengths.
    pub reveal: bool,
}

impl Serialize for Bundle {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bundle = self.answer.bundle.as_ref();
        let mut json = serde_json::to_value(bundle).map_err(S::Error::custom)?;

        // The JSON form of API messages omits secrets, so their lengths and values are added here.
        let add = |json: &mut Value, token: &Option<v1::Token>| {
            if let Some(token) = token {
                let values = token.values.iter();
                let lengths: BTreeMap<_, _> = values.map(|(key, v)| (key, v.len())).collect();
                json["token"]["lengths"] = json!(lengths);
                if self.reveal {
                    json["token"]["values"] = json!(token.values);
                }
            }
        };
        for (i, route) in bundle.iter().flat_map(|b| &b.routes).enumerate() {
            add(&mut json["routes"][i], &route.token);
        }
        for (i, credential) in bundle.iter().flat_map(|b| &b.credentials).enumerate() {
            add(&mut json["credentials"][i], &credential.token);
        }
        json["expiring"] = json!(self.answer.expiring);
        json["no_leader"] = json!(self.answer.no_leader);
        json["staleness_ms"] = json!(self.answer.staleness_ms);
        json["server_time"] = json!(Date(self.answer.server_time_ms));
        json.serialize(serializer)
    }
}

/// The place of a token in a request.
fn auth(auth: Option<&v1::Auth>) -> Cell {
    match auth.and_then(|auth| auth.place.as_ref()) {
        None => Cell::none(),
        Some(Place::Header(header)) => format!("{}: {}…", header.name, header.prefix).into(),
        Some(Place::Query(name)) => format!("?{name}=…").into(),
        Some(Place::Basic(basic)) => format!("basic {}:…", basic.user).into(),
        Some(Place::Path(path)) => path.as_str().into(),
    }
}

fn variables(bundle: &v1::Bundle, page: &mut Page) {
    let secret = bundle.credentials.iter().flat_map(|c| {
        c.variables.iter().map(|variable| {
            let endpoints = c.endpoints.iter().chain(&c.further_endpoints).map(|e| {
                let body = if e.body_rewrite { " (and body)" } else { "" };
                endpoint(e) + body
            });
            // The start of the handle is part of the placeholder.
            let value = match variable.handle.get(..8) {
                Some(start) => Cell::new(format!("secret, handle {start}…"), Tone::Dim),
                None => Cell::new("secret, static", Tone::Dim),
            };
            let endpoints = text_cell(&endpoints.collect::<Vec<_>>().join(", "));
            (&variable.key, &c.provider, value, endpoints)
        })
    });
    let plain = bundle.plain.iter();
    let plain = plain.map(|p| (&p.key, &p.provider, text_cell(&p.value), Cell::none()));
    let mut all = secret.chain(plain).peekable();
    if all.peek().is_some() {
        page.line("");
        page.table(all, "", |(key, provider, value, endpoints), _| {
            vec![
                ("VARIABLE", key.as_str().into()),
                ("PROVIDER", provider.as_str().into()),
                ("VALUE", value),
                ("ENDPOINTS", endpoints),
            ]
        });
    }
}

impl Render for Bundle {
    fn render(&self, page: &mut Page) {
        let Some(bundle) = &self.answer.bundle else {
            return;
        };
        page.set_now(self.answer.server_time_ms);
        page.fields(&[
            ("sandbox", bundle.sandbox.as_str().into()),
            ("generation", bundle.generation.into()),
            ("revision", bundle.revision.as_str().into()),
            ("staleness", span(self.answer.staleness_ms).into()),
        ]);
        if !bundle.routes.is_empty() {
            for row in [route, upstream] {
                page.line("");
                page.table(&bundle.routes, "", row);
            }
        }
        page.line("");
        let empty = &format!(
            "no credentials; add some with {}",
            hint!("sandbox attach SANDBOX PROVIDER")
        );
        page.table(&bundle.credentials, empty, credential_row);
        variables(bundle, page);
        problems(&bundle.problems, page);
        // Tokens have separate lines, because tables cut long texts.
        let tokens = bundle.credentials.iter().filter_map(|c| c.token.as_ref());
        if self.reveal {
            let values = tokens.flat_map(|t| &t.values);
            paragraph(values.map(|(key, value)| format!("{key}={value}")), page);
        }
    }
}

fn token_cell(token: Option<&v1::Token>, unavailable: Option<&v1::Unavailable>) -> Cell {
    match (token, unavailable) {
        (Some(token), _) => {
            let bytes: usize = token.values.values().map(String::len).sum();
            Cell::new(format!("{bytes} bytes"), Tone::Good)
        }
        (None, Some(why)) => unavailable_cell(why),
        (None, None) => Cell::none(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::common::view::tests::{NOW, shown};

    fn bundle(reveal: bool) -> Bundle {
        let token = v1::Token {
            values: [("TOKEN".to_owned(), "hunter2hunter2".to_owned())].into(),
            expires_at_ms: Some(NOW + 41 * 60_000),
            generation: 7,
        };
        let variable = |key: &str, handle: &str| v1::SecretVariable {
            key: key.into(),
            identity: "i-1".into(),
            handle: handle.into(),
            auth: None,
        };
        let header = v1::HeaderAuth {
            name: "authorization".into(),
            prefix: "Bearer ".into(),
        };
        let bundle = v1::Bundle {
            sandbox_name: String::new(),
            expires_at_ms: None,
            sandbox: "s-1".into(),
            api_rules: Vec::new(),
            logins: Vec::new(),
            generation: 120,
            revision: "0123456789abcdef".into(),
            routes: vec![v1::ResolvedRoute {
                name: "inference.local".into(),
                provider: "idp".into(),
                model: "m-1".into(),
                credential_key: "TOKEN".into(),
                token: Some(token.clone()),
                base_url: "https://api.example".into(),
                protocols: vec!["openai_responses".into()],
                auth: Some(v1::Auth {
                    place: Some(Place::Header(header)),
                }),
                ..v1::ResolvedRoute::default()
            }],
            credentials: vec![
                v1::BundleCredential {
                    provider: "idp".into(),
                    key: "TOKEN".into(),
                    scopes: Vec::new(),
                    token: Some(token),
                    variables: vec![variable("TOKEN", &"1f".repeat(32))],
                    endpoints: vec![v1::EndpointBinding {
                        host: "api.example".into(),
                        port: 443,
                        path: "/v1/**".into(),
                        body_rewrite: true,
                        refused_statuses: Vec::new(),
                    }],
                    unavailable: None,
                    ..Default::default()
                },
                v1::BundleCredential {
                    provider: "old".into(),
                    key: "OLD".into(),
                    variables: vec![variable("OLD", "")],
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
            environment_revision: 9,
            problems: vec![v1::Problem {
                provider: "old".into(),
                key: "OLD".into(),
                cause: "bound to nothing".into(),
            }],
            ..Default::default()
        };
        let expiring = vec![v1::CredentialRef {
            provider: "idp".into(),
            key: "TOKEN".into(),
        }];
        let answer = v1::GetBundleResponse {
            bundle: Some(bundle),
            staleness_ms: 12,
            no_leader: false,
            server_time_ms: NOW,
            expiring,
        };
        Bundle { answer, reveal }
    }

    #[test]
    fn tokens_are_shown_only_where_they_are_to_be_revealed() {
        let hidden = bundle(false);
        let text = shown(&hidden);
        assert_eq!(
            text,
            "sandbox     s-1\n\
             generation  120\n\
             revision    0123456789abcdef\n\
             staleness   12 ms\n\
             \n\
             ROUTE            PROVIDER  MODEL  CREDENTIAL  TOKEN\n\
             inference.local  idp       m-1    TOKEN       14 bytes\n\
             \n\
             ROUTE            UPSTREAM             AUTH                     PROTOCOLS\n\
             inference.local  https://api.example  authorization: Bearer …  openai_responses\n\
             \n\
             PROVIDER  CREDENTIAL  GENERATION  EXPIRES    TOKEN\n\
             idp       TOKEN       7           in 41 min  14 bytes\n\
             old       OLD         -           -          expired: no value is left\n\
             \n\
             VARIABLE  PROVIDER  VALUE                     ENDPOINTS\n\
             TOKEN     idp       secret, handle 1f1f1f1f…  api.example:443/v1/** (and body)\n\
             OLD       old       secret, static            -\n\
             REGION    idp       eu                        -\n\
             \n\
             problem: old/OLD: bound to nothing\n"
        );
        let json = serde_json::to_string(&hidden).unwrap();
        assert!(!json.contains("hunter2"), "{json}");
        let open = bundle(true);
        assert!(shown(&open).ends_with("\n\nTOKEN=hunter2hunter2\n"));
        let json = serde_json::to_value(&open).unwrap();
        let token = &json["credentials"][0]["token"];
        assert_eq!(token["values"]["TOKEN"], "hunter2hunter2");
        assert!(!format!("{open:?}").contains("hunter2"));
    }

    #[test]
    fn programs_are_told_all_that_a_bundle_holds() {
        let json = serde_json::to_value(bundle(false)).unwrap();
        let route = &json["routes"][0];
        let credentials = &json["credentials"];
        for (found, expected) in [
            (&route["base_url"], json!("https://api.example")),
            (&route["protocols"], json!(["openai_responses"])),
            (
                &route["auth"],
                json!({"header": {"name": "authorization", "prefix": "Bearer "}}),
            ),
            (&route["model_in_path"], json!(false)),
            (&route["request_path_override"], json!(null)),
            (
                &credentials[0]["variables"],
                json!([{"key": "TOKEN", "identity": "i-1", "handle": "1f".repeat(32), "auth": null}]),
            ),
            (
                &credentials[0]["endpoints"],
                json!([{"host": "api.example", "port": 443, "path": "/v1/**", "body_rewrite": true, "refused_statuses": []}]),
            ),
            (
                &credentials[1]["unavailable"],
                json!({"verdict": "expired", "cause": "no value is left"}),
            ),
            (
                &json["plain"],
                json!([{"provider": "idp", "key": "REGION", "value": "eu"}]),
            ),
            (&json["environment_revision"], json!(9)),
            (
                &json["problems"],
                json!([{"provider": "old", "key": "OLD", "cause": "bound to nothing"}]),
            ),
            (
                &json["expiring"],
                json!([{"provider": "idp", "key": "TOKEN"}]),
            ),
        ] {
            assert_eq!(*found, expected);
        }
    }
}
