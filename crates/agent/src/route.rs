//! Selects the route of a call:
//!
//! 1. The route named by the header `x-evermint-route: NAME` or by the path prefix `/route/NAME/`.
//! 2. Otherwise the first route with the call's protocol: `inference.local` first, then by name. A
//!    route without protocols accepts all.

use evermint_client::{Route, Snapshot};
use http::{HeaderName, StatusCode};

use crate::call::RoutableCall;
use crate::error_response::ErrorResponse;
use crate::rewrite::RouteTarget;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-evermint-route");

/// The route that is preferred.
const FIRST: &str = "inference.local";
/// The remedy for a missing route.
const REMEDY: &str =
    "set one with `evermint inference set`, and attach its provider with `evermint sandbox attach`";

/// Splits `/route/NAME/rest` into the name and `/rest`.
pub(crate) fn prefix(path: &str) -> (Option<&str>, &str) {
    let named = path.strip_prefix("/route/").and_then(|rest| {
        let end = rest.find('/')?;
        Some((&rest[..end], &rest[end..]))
    });
    match named {
        Some((name, rest)) if !name.is_empty() => (Some(name), rest),
        _ => (None, path),
    }
}

/// Selects the route of a call.
///
/// # Errors
/// An error response that names the missing route or protocol.
pub(crate) fn choose<'a>(
    snapshot: &'a Snapshot,
    named: Option<&str>,
    call: &RoutableCall,
) -> Result<Route<'a>, ErrorResponse> {
    if !snapshot.is_ready() {
        return Err(ErrorResponse::temporary(
            "not-ready",
            "no gateway has sent this sandbox's bundle yet",
        ));
    }
    let protocol = call.protocol();
    let speaks = |route: &Route<'_>| {
        route.protocols().is_empty() || route.protocols().iter().any(|p| p == protocol)
    };
    if let Some(name) = named {
        let text = match snapshot.route(name) {
            Some(route) if speaks(&route) => return Ok(route),
            Some(_) => format!("route {name:?} does not support {protocol}"),
            None => format!("this sandbox has no route {name:?}; {REMEDY}"),
        };
        return Err(ErrorResponse::new(StatusCode::NOT_FOUND, "no-route", text));
    }
    let routes = snapshot.routes().filter(speaks);
    let route = routes.min_by_key(|route| route.name() != FIRST);
    route.ok_or_else(|| {
        let text = format!("no route of this sandbox supports {protocol}; {REMEDY}");
        ErrorResponse::temporary("no-route", text)
    })
}

pub(crate) fn target<'a>(route: Route<'a>) -> RouteTarget<'a> {
    RouteTarget {
        base_url: route.base_url(),
        model: route.model(),
        model_in_path: route.model_in_path(),
        path_override: route.request_path_override(),
    }
}
