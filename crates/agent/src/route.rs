//! Selects the route of a call:
//!
//! 1. The route named by the header `x-evermint-route: NAME` or by the path prefix `/route/NAME/`.
//! 2. Otherwise the first route with the call's protocol: `inference.local` first, then by name. A
//!    route without protocols accepts all.

use std::time::Duration;

use evermint_client::{Route, Snapshot};
use http::{HeaderName, StatusCode};

use crate::call::RoutableCall;
use crate::error_response::ErrorResponse;
use crate::rewrite::RouteTarget;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-evermint-route");

/// The route that is preferred.
const FIRST: &str = "inference.local";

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
    let speaks = |route: &Route<'_>| speaks(route.protocols(), protocol);
    if let Some(name) = named {
        let route = snapshot.route(name).ok_or_else(|| {
            ErrorResponse::new(
                StatusCode::NOT_FOUND,
                "no-route",
                format!(
                    "this sandbox has no route {name:?}; set one with `evermint inference set`, and attach its provider with `evermint sandbox attach`"
                ),
            )
        })?;
        return if speaks(&route) {
            Ok(route)
        } else {
            Err(ErrorResponse::new(
                StatusCode::NOT_FOUND,
                "no-route",
                format!("route {name:?} does not support {protocol}"),
            ))
        };
    }
    let mut routes: Vec<_> = snapshot.routes().filter(speaks).collect();
    routes.sort_by_key(|route| route.name() != FIRST);
    routes.first().copied().ok_or_else(|| {
        ErrorResponse::temporary(
            "no-route",
            format!(
                "no route of this sandbox supports {protocol}; set one with `evermint inference set`, and attach its provider with `evermint sandbox attach`"
            ),
        )
    })
}

fn speaks(protocols: &[String], protocol: &str) -> bool {
    protocols.is_empty() || protocols.iter().any(|p| p == protocol)
}

pub(crate) fn target<'a>(route: Route<'a>) -> RouteTarget<'a> {
    RouteTarget {
        base_url: route.base_url(),
        model: route.model(),
        model_in_path: route.model_in_path(),
        path_override: route.request_path_override(),
    }
}

/// The time limit of a call.
pub(crate) fn timeout(route: Route<'_>, default: Duration) -> Duration {
    route.timeout().unwrap_or(default)
}
