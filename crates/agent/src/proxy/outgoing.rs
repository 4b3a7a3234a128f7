//! Turns the head of a program's proxy request into the head that is sent to the API.

use std::sync::Arc;

use http::header::{COOKIE, HOST};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Request, Uri, Version};

use crate::error_response::ErrorResponse;
use crate::proxy::errors::bad_request;
use crate::proxy::target::{ProxyTarget, default_port};
use crate::quota::Slot;
use crate::upstream::strip;

/// The head for `endpoint`: with an absolute URL, and without hop-by-hop headers and those meant
/// for the agent. No token is inserted yet.
pub(super) fn outgoing_head(
    endpoint: &ProxyTarget,
    scheme: Scheme,
    head: &Parts,
) -> Result<Request<()>, ErrorResponse> {
    let mut outgoing = Request::from_parts(head.clone(), ());
    outgoing.extensions_mut().remove::<Arc<Slot>>();
    *outgoing.version_mut() = Version::HTTP_11;

    let headers = outgoing.headers_mut();
    strip::hop_by_hop(headers);
    strip::for_agent(headers);

    // `Host` keeps the program's spelling, but never names another endpoint.
    let is_own = |host: &&HeaderValue| parse_host(host).is_some_and(|a| endpoint.is(&a, &scheme));
    match head.headers.get(HOST).filter(is_own) {
        Some(host) if head.version != Version::HTTP_2 => headers.insert(HOST, host.clone()),
        _ => headers.remove(HOST),
    };
    if head.version == Version::HTTP_2 {
        join_cookies(headers);
    }

    let host_port = endpoint.to_string();
    let default_port = format!(":{}", default_port(&scheme));
    let path = head.uri.path_and_query().cloned();
    *outgoing.uri_mut() = Uri::builder()
        .scheme(scheme)
        .authority(host_port.strip_suffix(&default_port).unwrap_or(&host_port))
        .path_and_query(path.unwrap_or_else(|| PathAndQuery::from_static("/")))
        .build()
        .map_err(|_| bad_request("the URL is invalid"))?;
    Ok(outgoing)
}

/// HTTP/2 may split `Cookie`, and HTTP/1.1 may not
/// ([RFC 9113 §8.2.3](https://www.rfc-editor.org/rfc/rfc9113#section-8.2.3)).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<_> = headers
        .get_all(COOKIE)
        .iter()
        .map(|c| c.as_bytes())
        .collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

/// Parses a `Host` header, which must not contain user information.
pub(super) fn parse_host(host: &HeaderValue) -> Option<Authority> {
    host.to_str()
        .ok()
        .filter(|host| !host.contains('@'))?
        .parse()
        .ok()
}
