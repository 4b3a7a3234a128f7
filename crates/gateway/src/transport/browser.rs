//! Protects the API from requests that web pages cause (CSRF and DNS rebinding).
//!
//! No page needs the API, and a browser lends every page its access to loopback and its client
//! certificates.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::header;
use axum::http::uri::Authority;
use evermint_proto::reason::Reason;

use crate::error::{self, Error};

/// Refuses what a page of another origin has caused. Browsers send `Origin` with each `POST` and
/// each request whose answer a script can read, and `Sec-Fetch-Site` with the others
/// ([Fetch Metadata](https://www.w3.org/TR/fetch-metadata/#sec-fetch-site-header)).
///
/// # Errors
/// `PERMISSION_DENIED`.
pub(super) fn check_origin(request: &Request) -> Result<(), Error> {
    let headers = request.headers();
    let is_same_origin = headers.get(header::ORIGIN).is_none_or(|origin| {
        let origin = origin.to_str().ok().and_then(|text| text.split_once("://"));
        origin.is_some_and(|(_, origin)| Some(origin) == authority(request))
    });
    let site = headers.get("sec-fetch-site");

    if is_same_origin && site.is_none_or(|site| site == "none" || site == "same-origin") {
        Ok(())
    } else {
        Err(error::new(
            Reason::ForeignSite,
            "web pages of other origins may not call this API; call it from a program, without the header Origin",
        ))
    }
}

/// The host of a request in lower case, unless it is an IP address or a name that always means
/// loopback ([RFC 6761 §6.3](https://www.rfc-editor.org/rfc/rfc6761#section-6.3)).
pub(super) fn dns_name(request: &Request) -> Option<String> {
    let given = authority(request)?;
    let is_address = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if given
        .rsplit_once(':')
        .is_some_and(|(host, _)| is_address(host))
    {
        return None;
    }

    let parsed = given.parse::<Authority>().ok();
    let host = parsed
        .as_ref()
        .map_or(given, Authority::host)
        .to_ascii_lowercase();
    let is_local = host.trim_end_matches('.').rsplit('.').next() == Some("localhost");
    (!is_local && !is_address(&host)).then_some(host)
}

/// The host and port of a request: from the URI in HTTP/2, and from the `Host` header in HTTP/1.
fn authority(request: &Request) -> Option<&str> {
    if let Some(authority) = request.uri().authority() {
        return Some(authority.as_str());
    }
    let host = request.headers().get(header::HOST)?;
    Some(host.to_str().unwrap_or_default())
}
