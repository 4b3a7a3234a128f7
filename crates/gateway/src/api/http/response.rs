//! Builds the responses of the HTTP API. No other module converts an [`Error`] to one.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use evermint_core::secret::Secret;
use evermint_core::suggestion::quoted;
use evermint_proto::reason::Reason;
use serde::Serialize;
use tonic::Code;

use crate::error::Error;

/// The `WWW-Authenticate` header of responses with status 401.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"evermint\", Bearer");

/// Initial size of the buffer for a response, in bytes. Most tokens fit.
const INITIAL_CAPACITY: usize = 2_048;

/// An error in the form of [RFC 6749 §5.2](https://www.rfc-editor.org/rfc/rfc6749#section-5.2).
#[derive(Serialize)]
struct ErrorBody<'a> {
    error: &'a str,
    error_description: String,
    #[serde(flatten)]
    login: Option<Login<'a>>,
}

/// The login that a user has to make.
#[derive(Serialize)]
struct Login<'a> {
    connector: &'a str,
    user: &'a str,
    grant: &'a str,
    link_path: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    connect_url: &'a str,
}

/// The status of an error with this code.
pub(crate) fn status(code: Code) -> StatusCode {
    match code {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound | Code::Unimplemented => StatusCode::NOT_FOUND,
        Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::OutOfRange => StatusCode::PAYLOAD_TOO_LARGE,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

/// Refuses a request. `oauth_error` is the OAuth error code.
pub(crate) fn refuse(error: &Error, status: StatusCode, oauth_error: &str) -> Response {
    let body = ErrorBody {
        error: oauth_error,
        error_description: description(error),
        login: error.login.as_deref().map(|login| Login {
            connector: &login.connector,
            user: &login.user,
            grant: &login.grant,
            link_path: &login.link_path,
            connect_url: &login.connect_url,
        }),
    };
    let mut response = json(status, &body);
    let headers = response.headers_mut();
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(header::WWW_AUTHENTICATE, CHALLENGE);
    }
    let is_temporary = status == StatusCode::SERVICE_UNAVAILABLE;
    if let Some(delay) = error
        .retry_after
        .or(is_temporary.then_some(Duration::from_secs(1)))
    {
        let secs = delay.as_millis().div_ceil(1_000).max(1);
        if let Ok(secs) = HeaderValue::from_str(&secs.to_string()) {
            headers.insert(header::RETRY_AFTER, secs);
        }
    }
    response
}

/// The answer to a path that does not exist.
pub(crate) fn not_found() -> Response {
    let body = ErrorBody {
        error: Reason::NotFound.as_str(),
        error_description: "unknown path; /openapi.json lists the paths of this server".to_owned(),
        login: None,
    };
    json(StatusCode::NOT_FOUND, &body)
}

/// An answer in JSON, which no cache may keep.
pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    let mut buffer = SecretBuffer(Secret::new(Vec::with_capacity(INITIAL_CAPACITY)));
    let _ = serde_json::to_writer(&mut buffer, body);
    let json = HeaderValue::from_static("application/json");
    secret(status, json, buffer.0)
}

/// The body of a response. Its memory is overwritten when it grows and when it is freed.
struct SecretBuffer(Secret);

impl AsRef<[u8]> for SecretBuffer {
    fn as_ref(&self) -> &[u8] {
        self.0.expose()
    }
}

impl io::Write for SecretBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An answer that may contain a secret. Its memory is overwritten when it is freed.
pub(crate) fn secret(status: StatusCode, content_type: HeaderValue, body: Secret) -> Response {
    let mut response = Response::new(Body::from(Bytes::from_owner(SecretBuffer(body))));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, content_type);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The message of an error for `error_description`.
fn description(error: &Error) -> String {
    let mut message = error.message.clone();

    // With some characters replaced, the suggested command would name another user.
    if let Some(login) = &error.login {
        let option = format!("--user {}", quoted(&login.user));
        if printable(&option) != option {
            message = message.replace(&option, "--user USER");
        }
    }
    printable(&message)
}

/// Replaces the characters that RFC 6749 §5.2 does not allow in `error_description`.
fn printable(text: &str) -> String {
    let allowed = |c: char| match c {
        '"' | '\\' => '\'',
        ' '..='~' => c,
        _ => '?',
    };
    text.chars().map(allowed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_answer_is_complete() {
        let body = vec![
            "\"".repeat(INITIAL_CAPACITY),
            "b".repeat(3 * INITIAL_CAPACITY),
        ];
        let mut buffer = SecretBuffer(Secret::new(Vec::with_capacity(INITIAL_CAPACITY)));
        serde_json::to_writer(&mut buffer, &body).unwrap();
        assert_eq!(buffer.as_ref(), serde_json::to_vec(&body).unwrap());
    }

    #[test]
    fn a_description_never_suggests_a_link_for_another_user() {
        for (user, shown) in [("ann b", "'ann b'"), ("o'neil", "USER"), ("josé", "USER")] {
            let login = evermint_proto::v1::LoginRequired {
                user: user.to_owned(),
                ..Default::default()
            };
            let text = description(&crate::error::login_required(
                login,
                &"sales".parse().unwrap(),
            ));
            assert!(
                text.contains(&format!("--user {shown} --workspace sales")),
                "{text}"
            );
        }
    }

    #[test]
    fn a_description_has_only_the_characters_of_the_rfc() {
        assert_eq!(printable("no \"ü\"\n\\ token"), "no '?'?' token");
    }
}
