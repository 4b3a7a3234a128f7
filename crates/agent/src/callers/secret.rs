//! Finds the sandbox secret in a request.
//!
//! A program sends it as its proxy password, or in place of the API key of a model's SDK. The agent
//! removes all of these before it forwards a request.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::provider::SANDBOX_SECRET_PREFIX;
use evermint_core::secret::Secret;
use http::header::PROXY_AUTHORIZATION;
use http::{HeaderValue, Request, StatusCode};

use crate::error_response::ErrorResponse;

/// Longest secret, in bytes.
const LENGTH_MAX: usize = 128;
/// The headers in which the SDKs of model APIs send their key.
pub(crate) const KEY_HEADERS: [&str; 4] =
    ["authorization", "x-api-key", "x-goog-api-key", "api-key"];

/// The secret in a request, if there is one. In a request to the forward proxy, only
/// `Proxy-Authorization` counts, because the other headers are meant for the API.
pub(crate) fn shown<B>(request: &Request<B>, is_for_proxy: bool) -> Option<Secret> {
    let headers = request.headers();
    let of_proxy = headers.get(PROXY_AUTHORIZATION).and_then(in_header);
    if is_for_proxy || of_proxy.is_some() {
        return of_proxy;
    }
    let in_query = || {
        request
            .uri()
            .query()?
            .split('&')
            .find_map(|pair| parse(pair.strip_prefix("key=")?))
    };
    KEY_HEADERS
        .iter()
        .find_map(|name| in_header(headers.get(*name)?))
        .or_else(in_query)
}

/// Accepts Basic authentication with the secret as user or password, another scheme such as
/// `Bearer`, or the bare secret.
fn in_header(value: &HeaderValue) -> Option<Secret> {
    let value = value.to_str().ok()?;
    match value.split_once(' ') {
        Some((scheme, pair)) if scheme.eq_ignore_ascii_case("basic") => {
            let pair = Secret::new(STANDARD.decode(pair.trim()).ok()?);
            pair.expose_str()?.split(':').find_map(parse)
        }
        Some((_, token)) => parse(token.trim()),
        None => parse(value),
    }
}

/// Accepts only text that has the form of a sandbox secret. Anything else may be somebody's API
/// key, and must not be sent to the cluster.
fn parse(text: &str) -> Option<Secret> {
    let rest = text.strip_prefix(SANDBOX_SECRET_PREFIX)?;
    let is_plain = rest.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    (is_plain && !rest.is_empty() && text.len() <= LENGTH_MAX).then(|| text.into())
}

pub(crate) fn missing() -> ErrorResponse {
    let text = "the request has no sandbox secret; send it as the proxy password or as the API key, \
         using the sandbox's variables (see `evermint agent env --help`)";
    ErrorResponse::new(StatusCode::UNAUTHORIZED, "secret-missing", text)
}

pub(crate) fn refused(cause: &str) -> ErrorResponse {
    ErrorResponse::new(
        StatusCode::UNAUTHORIZED,
        "secret-refused",
        format!("the sandbox's secret is refused: {cause}"),
    )
}
