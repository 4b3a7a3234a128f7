//! Describes a request for operators, without secrets.

use std::fmt::Write;

use http::header::{ACCEPT, CONTENT_TYPE};
use serde_json::Value;

use super::request::IssuerRequest;

/// Fields whose values are never secret. All others are hidden.
const SHOWN: [&str; 21] = [
    "Action",
    "DurationSeconds",
    "RoleArn",
    "RoleSessionName",
    "Version",
    "audience",
    "client_assertion_type",
    "client_id",
    "grant_type",
    "lifetime",
    "permissions",
    "redirect_uri",
    "repositories",
    "repository_ids",
    "requested_token_type",
    "resource",
    "response_type",
    "scope",
    "subject_token_type",
    "target_audience",
    "token_type_hint",
];

/// Stands for a hidden value.
const HIDDEN: &str = "(hidden)";

/// Method, URL, headers and fields of the body, one in each line.
pub(super) fn describe(request: &IssuerRequest) -> String {
    // A query may contain a token.
    let url = request.url.split('?').next().unwrap_or_default();
    let mut text = format!("{} {url}", request.method);
    for (name, value) in &request.headers {
        let is_shown = [ACCEPT, CONTENT_TYPE].contains(name) && !value.is_sensitive();
        let value = value.to_str().ok().filter(|_| is_shown);
        let _ = write!(text, "\n{name}: {}", value.unwrap_or(HIDDEN));
    }
    let body = request.body.as_deref().unwrap_or_default();
    for (name, value) in fields(body) {
        let value = if SHOWN.contains(&name.as_str()) {
            value.as_str()
        } else {
            HIDDEN
        };
        let _ = write!(text, "\n  {name} = {value}");
    }
    text
}

/// The fields of a form or a JSON object.
fn fields(body: &[u8]) -> Vec<(String, String)> {
    match serde_json::from_slice(body) {
        Ok(Value::Object(fields)) => {
            let fields = fields.into_iter();
            let text = |value: Value| match value {
                Value::String(text) => text,
                other => other.to_string(),
            };
            fields.map(|(name, value)| (name, text(value))).collect()
        }
        _ => url::form_urlencoded::parse(body).into_owned().collect(),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use http::header::AUTHORIZATION;

    use super::*;
    use crate::http::form::EncodedForm;

    #[test]
    fn a_request_is_described_without_secrets() {
        let mut form = EncodedForm::new("refresh_token");
        form.add("client_id", "me");
        form.add("refresh_token", "hunter2");
        form.add("unknown", "hunter2");
        let request = IssuerRequest::form("https://idp.example/token?key=hunter2", form)
            .header(AUTHORIZATION, HeaderValue::from_static("Basic hunter2"));
        let text = describe(&request);
        assert!(!text.contains("hunter2"), "{text}");
        for line in [
            "POST https://idp.example/token",
            "authorization: (hidden)",
            "  grant_type = refresh_token",
            "  client_id = me",
            "  refresh_token = (hidden)",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}: {text}");
        }
        let json = serde_json::json!({"scope": ["a"], "assertion": "hunter2"});
        let text = describe(&IssuerRequest::json("https://idp.example/", &json));
        assert!(
            text.contains("scope = [\"a\"]") && !text.contains("hunter2"),
            "{text}"
        );
    }
}
