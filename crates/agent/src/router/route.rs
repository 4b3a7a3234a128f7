//! Selects the route of a call to a model. A route has a list of *protocols*, such as
//! `anthropic_messages`. A sandbox can have several routes, and a call takes:
//!
//! 1. The route named by the header `x-evermint-route: NAME` or by the path prefix `/route/NAME/`.
//! 2. Otherwise the route whose model the call names.
//! 3. Otherwise the first route that serves the call: `inference.local` first, then by name. A
//!    route without protocols serves all. Routes whose model is plainly of another kind come last.

use std::time::Duration;

use evermint_client::{Auth, Route, Snapshot};
use evermint_core::suggest;
use evermint_environment::protocols::{declares, further, serves};
use evermint_environment::route_api::ApiForm;
use http::{HeaderName, StatusCode};

use crate::error_response::ErrorResponse;
use crate::model_api::call::RoutableCall;
use crate::model_api::model_name::{is_chat, is_embedding, is_realtime, likeness, published};
use crate::vendor::target::{alternative, root_url};

/// The request header that names a route.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-evermint-route");

/// The name of the default route.
const FIRST: &str = "inference.local";

/// The name with which a program leaves the model to the route.
pub(super) const ANY_MODEL: &str = "any";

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

/// Whether a route can serve a call: it has the call's protocol, and is not tied to one path if the
/// call needs its own.
pub(crate) fn takes(route: Route<'_>, call: &RoutableCall) -> bool {
    let has_one_path = route.model_in_path()
        || route.request_path_override().is_some()
        || matches!(route.auth(), Auth::Path { .. });
    let has_any_path = !has_one_path || ApiForm::at(route.base_url()).has_all_paths();
    if call.is_at_root() && root_url(route.base_url(), call).is_none() {
        return false;
    }
    serves(route, call.protocol()) && (has_any_path || !call.needs_own_path())
}

/// Selects the route of a call that asks for `model`.
///
/// # Errors
/// An error response that names the missing route or protocol.
pub(crate) fn choose<'a>(
    snapshot: &'a Snapshot,
    named: Option<&str>,
    call: &RoutableCall,
    model: Option<&str>,
) -> Result<Route<'a>, ErrorResponse> {
    if !snapshot.is_ready() {
        return Err(ErrorResponse::temporary(
            "not-ready",
            "no gateway has sent this sandbox's bundle yet",
        ));
    }

    if let Some(name) = named {
        return by_name(snapshot, name, call);
    }

    // If any route serves the requested model, only such routes are candidates.
    let alike = |route: &Route<'_>| likeness(model?, route.model());
    let is_asked_for = snapshot.routes().any(|route| alike(&route).is_some());
    let candidates = || {
        let routes = snapshot.routes();
        routes.filter(|route| !is_asked_for || alike(route).is_some())
    };

    // The lowest rank wins. In order: the closest match of the model, a model of the right kind, a
    // protocol that the route declares rather than one that is only assumed, and the default route.
    let rank = |route: &Route<'_>| {
        let is_further = !declares(*route, call.protocol());
        let is_unfit = is_unfit(route.model(), call);
        (alike(route), is_unfit, is_further, route.name() != FIRST)
    };
    let routes = candidates().filter(|route| takes(*route, call));
    routes.min_by_key(rank).ok_or_else(|| {
        if candidates().next().is_none() {
            let text = format!("this sandbox has no route; {}", remedy(snapshot));
            return ErrorResponse::temporary("no-route", text);
        }
        // The status is 400, because SDKs repeat a call after 503, and coding agents show no text
        // for 404.
        let text = unserved(call, candidates());
        ErrorResponse::new(StatusCode::BAD_REQUEST, "no-route", text)
    })
}

/// The route with this name, if it takes the call.
pub(crate) fn by_name<'a>(
    snapshot: &'a Snapshot,
    name: &str,
    call: &RoutableCall,
) -> Result<Route<'a>, ErrorResponse> {
    let text = match snapshot.route(name) {
        Some(route) if takes(route, call) => return Ok(route),
        Some(route) => unserved(call, [route]),
        None => format!("this sandbox has no route {name:?}; {}", remedy(snapshot)),
    };
    Err(ErrorResponse::new(StatusCode::NOT_FOUND, "no-route", text))
}

/// How to give the sandbox a route.
fn remedy(snapshot: &Snapshot) -> String {
    let sandbox = match snapshot.sandbox_name() {
        "" => "SANDBOX",
        name => name,
    };
    format!(
        "set one with {}, and attach its provider with {}",
        suggest!("inference set --provider PROVIDER --model MODEL"),
        suggest!("sandbox attach {} PROVIDER", sandbox)
    )
}

/// The time for reading the body of a call, whose route is not known before that. `None` if a
/// possible route has no timeout.
pub(crate) fn longest_timeout(
    snapshot: &Snapshot,
    named: Option<&str>,
    call: &RoutableCall,
) -> Option<Duration> {
    let is_possible =
        |route: &Route<'_>| named.is_none_or(|name| route.name() == name) && takes(*route, call);
    let timeouts = snapshot.routes().filter(is_possible).map(Route::timeout);
    timeouts.reduce(|longest, next| Some(longest?.max(next?)))?
}

/// One route of each other provider that takes the call.
pub(crate) fn other_providers<'a>(
    snapshot: &'a Snapshot,
    chosen: Route<'_>,
    call: &RoutableCall,
) -> Vec<Route<'a>> {
    let mut others: Vec<Route<'a>> = Vec::new();
    for route in snapshot.routes().filter(|route| takes(*route, call)) {
        let is_known = others.iter().any(|r| r.provider() == route.provider());
        if !is_known && route.provider() != chosen.provider() {
            others.push(route);
        }
    }
    others
}

/// The model that a call on `route` gets: the route's, unless that is a chat model and the program
/// has named a model for embeddings. Vectors of another model would not fit those that it has.
pub(crate) fn model_for<'a>(
    route: Route<'a>,
    call: &RoutableCall,
    requested: Option<&'a str>,
) -> &'a str {
    match requested {
        Some(requested)
            if call.is_embedding()
                && is_chat(route.model())
                && published(requested).1 != ANY_MODEL
                && likeness(requested, route.model()).is_none() =>
        {
            requested
        }
        _ => route.model(),
    }
}

/// Whether the name of a model shows that it cannot answer a call.
fn is_unfit(model: &str, call: &RoutableCall) -> bool {
    match call {
        _ if call.is_interaction() => is_embedding(model),
        RoutableCall::Other { rest, .. } => rest.starts_with("realtime") && !is_realtime(model),
        _ if call.is_embedding() => is_chat(model),
        _ => is_embedding(model) || is_realtime(model),
    }
}

/// Explains that none of these routes takes a call.
pub(super) fn unserved<'a>(
    call: &RoutableCall,
    routes: impl IntoIterator<Item = Route<'a>>,
) -> String {
    let routes = Vec::from_iter(routes);
    if let Some(advice) = routes.iter().find_map(|route| alternative(*route, call)) {
        return advice.to_owned();
    }

    let offers = routes.into_iter().map(|route| {
        let further = further(route);
        let declared = route.protocols().iter().map(String::as_str);
        let further = further.iter().copied().filter(|p| !declares(route, p));
        let all: Vec<&str> = declared.chain(further).collect();
        let all = if all.is_empty() {
            "one path only".to_owned()
        } else {
            all.join(", ")
        };
        format!("route {:?} ({}) serves {all}", route.name(), route.model())
    });
    let what = match call {
        RoutableCall::Other { rest, .. } if call.is_at_root() => format!("/{rest}"),
        RoutableCall::Other { version, rest, .. } => format!("/{version}/{rest}"),
        RoutableCall::OpenAi(tail) if call.needs_own_path() => format!("/v1/{tail}"),
        _ => call.protocol().to_owned(),
    };
    format!(
        "no route supports {what} for this call, and Evermint does not translate between \
         protocols: {}; use an SDK for one of these protocols, or the vendor's own, or add a route \
         to a provider whose API has this one, with {}",
        offers.collect::<Vec<_>>().join("; "),
        suggest!("inference set NAME --provider PROVIDER --model MODEL")
    )
}

/// The response for a route whose settings do not result in a valid request.
pub(super) fn unusable(route: Route<'_>, problem: &str) -> ErrorResponse {
    let text = format!("route {:?} cannot be used: {problem}", route.name());
    ErrorResponse::new(StatusCode::BAD_GATEWAY, "bad-route", text)
}
