//! Serves the requests to the agent's own URL that go to a key's server instead of a route.
//!
//! [`evermint_environment::gateway_urls`] leads the calls for a model gateway to a path at the agent.
//! They go on like any other request to the gateway, but only with a placeholder: the agent has chosen
//! that server, so a program's own key may be for another.

use std::sync::Arc;

use bytes::Bytes;
use evermint_core::suggest;
use evermint_environment::gateway_urls::PREFIXES;
use http::header::{HOST, LOCATION, SET_COOKIE};
use http::request::Parts;
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri};

use crate::error_response::ErrorResponse;
use crate::proxy::placeholder::unreadable_body;
use crate::proxy::program_body::ProgramBody;
use crate::proxy::target::{ProxyTarget, default_port};
use crate::proxy::{begin_record, fail, forward, is_bound};
use crate::router::inference;
use crate::router::vendor_key::KeyedCall;
use crate::state::AgentState;
use crate::upstream::body::{self, Body};
use crate::upstream::request_body::RequestBody;

/// Marks a request whose server the agent has chosen.
#[derive(Clone, Copy)]
pub(super) struct ChosenByAgent;

/// Responds to a request for the agent's own model API.
pub(crate) async fn serve_or_route(
    state: &Arc<AgentState>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    if let Some((url, prefix)) = gateway_in_path(&head.uri) {
        let mut response = Box::pin(send(state, &url, head, body)).await;
        keep_at_agent(response.headers_mut(), &url, prefix);
        return response;
    }

    match KeyedCall::from_request(&state.client.snapshot(), &head) {
        Some(call) => Box::pin(serve_keyed(state, call, head, body)).await,
        None => inference::serve(state, Request::from_parts(head, body)).await,
    }
}

/// The gateway's URL in a path at the agent, and the beginning of that path.
fn gateway_in_path(uri: &Uri) -> Option<(Uri, &'static str)> {
    let target = uri.path_and_query()?.as_str();
    PREFIXES.into_iter().find_map(|(scheme, prefix)| {
        let url = format!("{scheme}{}", target.strip_prefix(prefix)?);
        Some((url.parse().ok()?, prefix))
    })
}

async fn serve_keyed(
    state: &Arc<AgentState>,
    call: KeyedCall,
    head: Parts,
    mut body: RequestBody,
) -> Response<Body> {
    let mut content = Bytes::new();
    if call.needs_body() {
        content = match body::read(body, state.limits.body_max).await {
            Ok(content) => content,
            Err(error) => return crate::proxy::errors::refuse(&unreadable_body(&error)),
        };
        body = RequestBody::from_bytes(content.clone());
    }
    if !call.takes_route(&state.client.snapshot(), &head, &content) {
        return send(state, &call.url, head, body).await;
    }

    // The key's server may have a stored object that no route has.
    let is_lookup = !head.method.as_str().starts_with('P');
    let response = inference::serve(state, Request::from_parts(head.clone(), body)).await;
    if is_lookup && response.status() == StatusCode::NOT_FOUND {
        return send(state, &call.url, head, RequestBody::from_bytes(content)).await;
    }
    response
}

/// Sends a request to `url`, if a credential of the sandbox is for that server.
async fn send(
    state: &Arc<AgentState>,
    url: &Uri,
    mut head: Parts,
    body: RequestBody,
) -> Response<Body> {
    let scheme = url.scheme().unwrap_or(&Scheme::HTTPS);
    let target = url.authority().and_then(|authority| {
        let endpoint = ProxyTarget::from_authority(authority, Some(default_port(scheme)))?;
        Some((endpoint, HeaderValue::from_str(authority.as_str()).ok()?))
    });
    let Some((endpoint, host)) = target else {
        return inference::serve(state, Request::from_parts(head, body)).await;
    };

    let snapshot = state.client.snapshot();
    let mut credentials = snapshot.credentials();
    if !is_bound(state, &endpoint)
        && !credentials.any(|c| c.has_local_gateway(&endpoint.host, endpoint.port))
    {
        let text = format!(
            "no key of this sandbox may be sent to {endpoint} without a route; set one with {}, and \
             start the program again",
            suggest!("inference set --provider PROVIDER --model MODEL")
        );
        let error = ErrorResponse::new(StatusCode::FORBIDDEN, "unbound", text);
        let record = begin_record(state, &head.method, &endpoint);
        return fail(
            state,
            &endpoint,
            &head,
            ProgramBody::Unread(body),
            &error,
            record,
        )
        .await;
    }

    head.headers.insert(HOST, host);
    head.uri = url.clone();
    head.extensions.insert(ChosenByAgent);
    forward(
        state,
        &endpoint,
        scheme.clone(),
        None,
        Request::from_parts(head, body),
    )
    .await
}

/// The response to such a request without a placeholder.
pub(super) fn without_placeholder(endpoint: &ProxyTarget) -> ErrorResponse {
    let text = format!(
        "the call was not sent to {}, because it has no placeholder, and Evermint has chosen that \
         gateway for the program; use the key in the provider's variable, give the client the \
         gateway's own URL together with its own key, or set a route for a dummy key",
        endpoint.host
    );
    ErrorResponse::new(StatusCode::FORBIDDEN, "foreign-credential", text)
}

/// Rewrites the redirects and cookies of a gateway for its path at the agent. Clients drop their key
/// when the origin changes, and return a cookie only within its domain, path and scheme.
fn keep_at_agent(headers: &mut HeaderMap, url: &Uri, prefix: &str) {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let origin = format!("{}://{authority}", url.scheme_str().unwrap_or_default());
    let at_agent = |path: &str| format!("{prefix}{authority}{path}");

    for (name, value) in headers.iter_mut() {
        let Ok(text) = value.to_str() else { continue };
        let rewritten = if name == LOCATION {
            let path = text.strip_prefix(&origin).unwrap_or(text);
            (path.starts_with('/') && !path.starts_with("//")).then(|| at_agent(path))
        } else if name == SET_COOKIE {
            let parts = text.split(';').enumerate().filter_map(|(at, part)| {
                let (attribute, value) = part.split_once('=').unwrap_or((part, ""));
                match attribute.trim().to_ascii_lowercase().as_str() {
                    "secure" | "domain" if at > 0 => None,
                    "path" if at > 0 => Some(format!(" Path={}", at_agent(value.trim()))),
                    _ => Some(part.to_owned()),
                }
            });
            Some(Vec::from_iter(parts).join(";"))
        } else {
            None
        };
        if let Some(Ok(rewritten)) = rewritten.map(HeaderValue::try_from) {
            *value = rewritten;
        }
    }
}
