//! Errors that the agent itself returns to a program, as opposed to those that it passes on from an
//! API.
//!
//! An SDK shows a message or retries only if it can parse the error. So the body is written in the
//! caller's `Dialect`: the format of OpenAI, Anthropic or Google. It never contains a secret.

use std::time::Duration;

use bytes::Bytes;
use evermint_client::{LoginRequired, Unusable};
use evermint_core::credential::Verdict;
use evermint_core::suggestion::Target;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::model_api::call::Dialect;
use crate::quota::QuotaExceeded;
use crate::upstream::body;
use crate::upstream::body::Body;

/// Marks the agent's own responses, in contrast to those of an upstream, with a stable reason code.
pub(crate) const REASON: HeaderName = HeaderName::from_static("x-evermint-reason");

/// Overrides the retry rules of OpenAI's and Anthropic's SDKs, which otherwise retry every 5xx.
const SHOULD_RETRY: HeaderName = HeaderName::from_static("x-should-retry");

/// The fields of a required login as a query string, for protocols whose errors have no place for
/// them.
const LOGIN: HeaderName = HeaderName::from_static("x-evermint-login");
/// What is escaped in the values of that header.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// An error response of the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ErrorResponse {
    /// SDKs retry at 429 and from 500 on.
    pub(crate) status: StatusCode,
    /// A stable code in kebab case.
    pub(crate) reason: &'static str,
    /// For people: what failed, and what to do.
    pub(crate) message: String,
    /// The value of `Retry-After`.
    pub(crate) retry_after: Option<Duration>,
    /// The revisions of MCP that are allowed, if the request is refused for its own.
    pub(crate) mcp_revisions: Vec<String>,
    /// Set if the sandbox's user first has to log in at an OAuth app, with the details that an
    /// application needs to start that login.
    login: Option<Box<LoginRequired>>,
    /// Whether the call fails until a person logs in again or corrects the provider.
    needs_person: bool,
}

impl From<QuotaExceeded> for ErrorResponse {
    fn from(error: QuotaExceeded) -> Self {
        Self::new(
            StatusCode::TOO_MANY_REQUESTS,
            "sandbox-busy",
            error.to_string(),
        )
    }
}

impl ErrorResponse {
    pub(crate) fn new(
        status: StatusCode,
        reason: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self {
            status,
            reason,
            message: message.into(),
            retry_after: None,
            mcp_revisions: Vec::new(),
            login: None,
            needs_person: false,
        }
    }

    /// A temporary error.
    pub(crate) fn temporary(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            retry_after: Some(RETRY),
            ..Self::new(StatusCode::SERVICE_UNAVAILABLE, reason, message)
        }
    }

    /// A credential has no valid token. `why` decides the type of the error, and should be part of
    /// the message.
    pub(crate) fn no_token(message: String, why: Option<&Unusable>) -> Self {
        Self::temporary("no-token", message).caused_by(why)
    }

    /// Tells SDKs not to retry if a token is unusable until a person acts.
    pub(crate) fn caused_by(self, why: Option<&Unusable>) -> Self {
        let verdict = match why {
            Some(Unusable::Unavailable(unavailable)) => unavailable.verdict,
            _ => None,
        };
        Self {
            needs_person: matches!(
                verdict,
                Some(Verdict::NeedsReauthorization | Verdict::Misconfigured)
            ),
            ..self
        }
    }

    /// Adds the agent's cluster to the commands in the message. Only these errors suggest any, and
    /// others can quote an API.
    pub(crate) fn aimed_at(&self, target: &Target) -> Self {
        let mut aimed = self.clone();
        if matches!(
            self.reason,
            "no-route" | "no-token" | "login-required" | "credential_unresolved"
        ) {
            aimed.message = target.complete(&self.message);
        }
        aimed
    }

    /// The sandbox's user has to log in. With 401, MCP clients and SDKs would start a login of
    /// their own.
    pub(crate) fn login_required(login: &LoginRequired) -> Self {
        Self {
            login: Some(Box::new(login.clone())),
            ..Self::new(StatusCode::FORBIDDEN, "login-required", login.to_string())
        }
    }

    /// Adds the headers that a response with this error has in every format.
    pub(crate) fn mark(&self, headers: &mut HeaderMap) {
        headers.insert(REASON, HeaderValue::from_static(self.reason));
        if self.needs_person {
            headers.insert(SHOULD_RETRY, HeaderValue::from_static("false"));
        }

        let pair = |(name, value)| format!("{name}={}", utf8_percent_encode(value, RESERVED));
        let pairs: Vec<_> = self.details().map(pair).collect();
        if !pairs.is_empty() {
            let text = pairs.join("&").parse();
            headers.insert(LOGIN, text.expect("it has only printable ASCII"));
        }
    }

    /// Adds the fields of a required login to a JSON object.
    pub(crate) fn describe(&self, object: &mut Value) {
        for (name, value) in self.details() {
            object[name] = value.into();
        }
    }

    /// The fields of a required login, under the same names as in the errors of the cluster's HTTP
    /// API.
    fn details(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.login.iter().flat_map(|login| {
            let page = login.connect_url.as_deref();
            let fields = [
                ("connector", login.connector.as_str()),
                ("user", login.user.as_str()),
                ("grant", login.grant.as_str()),
                ("link_path", login.link_path.as_str()),
            ];
            fields
                .into_iter()
                .chain(page.map(|url| ("connect_url", url)))
        })
    }

    /// The response in the error format of this dialect.
    pub(crate) fn response(&self, dialect: Dialect) -> Response<Body> {
        self.response_with(&self.body(dialect))
    }

    /// The response with this body.
    pub(crate) fn response_with(&self, body: &Value) -> Response<Body> {
        let mut response = json_response(self.status, body);
        let headers = response.headers_mut();
        self.mark(headers);
        if let Some(retry_after) = self.retry_after {
            headers.insert(RETRY_AFTER, retry_after.as_secs().max(1).into());
        }
        response
    }

    pub(crate) fn body(&self, dialect: Dialect) -> Value {
        let message = &self.message;
        let (anthropic_type, google_status) = match self.status.as_u16() {
            // Claude Code shows only "Overloaded" for the usual type of 503, and hides the remedy.
            _ if self.needs_person => ("authentication_error", "UNAUTHENTICATED"),
            400 | 415 => ("invalid_request_error", "INVALID_ARGUMENT"),
            401 => ("authentication_error", "UNAUTHENTICATED"),
            403 => ("permission_error", "PERMISSION_DENIED"),
            404 => ("not_found_error", "NOT_FOUND"),
            413 => ("request_too_large", "INVALID_ARGUMENT"),
            503 => ("overloaded_error", "UNAVAILABLE"),
            504 => ("timeout_error", "DEADLINE_EXCEEDED"),
            _ => ("api_error", "INTERNAL"),
        };
        let mut body = match dialect {
            Dialect::OpenAi => json!({"error": {
                "message": message,
                "type": if self.status.is_server_error() { "server_error" } else { "invalid_request_error" },
                "param": null,
                "code": self.reason,
            }}),
            Dialect::Anthropic => json!({
                "type": "error",
                "error": {"type": anthropic_type, "message": message},
                "request_id": null,
            }),
            Dialect::Google => json!({"error": {
                "code": self.status.as_u16(),
                "message": message,
                "status": google_status,
                "details": [{
                    "@type": "type.googleapis.com/google.rpc.ErrorInfo",
                    "reason": self.reason,
                    "domain": "evermint",
                }],
            }}),
        };
        if self.login.is_some() {
            self.describe(match dialect {
                Dialect::OpenAi | Dialect::Anthropic => &mut body["error"],
                Dialect::Google => &mut body["error"]["details"][0]["metadata"],
            });
        }
        body
    }
}

/// `Retry-After` of temporary errors.
const RETRY: Duration = Duration::from_secs(2);

/// A JSON response that must not be cached.
pub(crate) fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    typed(status, "application/json", value.to_string())
}

/// A plain text response that must not be cached.
pub(crate) fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    typed(status, "text/plain; charset=utf-8", text)
}

/// A response of this media type that must not be cached.
pub(crate) fn typed(
    status: StatusCode,
    media_type: &'static str,
    content: impl Into<Bytes>,
) -> Response<Body> {
    let mut response = Response::new(body::full(content));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_the_shape_that_the_callers_sdk_reads() {
        let error_response = ErrorResponse::temporary("no-token", "no token now");
        for (dialect, at, expected) in [
            (Dialect::OpenAi, "/error/message", json!("no token now")),
            (Dialect::OpenAi, "/error/code", json!("no-token")),
            (Dialect::Anthropic, "/type", json!("error")),
            (Dialect::Anthropic, "/error/type", json!("overloaded_error")),
            (Dialect::Anthropic, "/error/message", json!("no token now")),
            (Dialect::Google, "/error/status", json!("UNAVAILABLE")),
            (Dialect::Google, "/error/code", json!(503)),
        ] {
            assert_eq!(
                error_response.body(dialect).pointer(at),
                Some(&expected),
                "{at}"
            );
        }
    }

    #[test]
    fn a_grant_that_needs_a_new_login_is_not_reported_as_overload() {
        let why = Unusable::Unavailable(evermint_client::Unavailable {
            verdict: Some(Verdict::NeedsReauthorization),
            cause: String::new(),
        });
        let error = ErrorResponse::no_token(String::new(), Some(&why));

        assert_eq!((error.status.as_u16(), error.reason), (503, "no-token"));
        assert_eq!(
            error.body(Dialect::Anthropic)["error"]["type"],
            "authentication_error"
        );
        assert_eq!(
            error.body(Dialect::Google)["error"]["status"],
            "UNAUTHENTICATED"
        );
    }

    #[test]
    fn transient_errors_say_when_to_retry() {
        let temporary = ErrorResponse::temporary("no-token", "").response(Dialect::OpenAi);
        assert_eq!(temporary.headers()[RETRY_AFTER], "2");
        assert_eq!(temporary.headers()[REASON], "no-token");
        let refused = ErrorResponse::new(StatusCode::NOT_FOUND, "no-route", "");
        assert!(
            !refused
                .response(Dialect::OpenAi)
                .headers()
                .contains_key(RETRY_AFTER)
        );
    }
}
