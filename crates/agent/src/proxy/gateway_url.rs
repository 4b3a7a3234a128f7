//! Keeps a program's own key from a model gateway that only the agent has chosen.
//!
//! [`evermint_environment::gateway_urls`] leads such calls to a path at the agent. They then go on
//! like any other request to the gateway, but always with the provider's key, as along a route.

use std::sync::Arc;

use evermint_client::{Auth, Snapshot};
use evermint_environment::gateway_urls::{GatewayUrl, PATH_PREFIX, gateway_urls};
use http::header::{AUTHORIZATION, HOST, LOCATION};
use http::uri::Scheme;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};

use crate::error_response::ErrorResponse;
use crate::metadata::placeholders::placeholder;
use crate::proxy::target::ProxyTarget;
use crate::proxy::{confinement, forward};
use crate::router::inference;
use crate::state::AgentState;
use crate::upstream::body::Body;
use crate::upstream::request_body::RequestBody;

/// The headers in which the SDKs of OpenAI, Anthropic and NVIDIA send their key.
const KEY_HEADERS: [HeaderName; 2] = [AUTHORIZATION, HeaderName::from_static("x-api-key")];

const AZURE_KEY: &str = "api-key";

/// Responds to a request for the agent's own model API.
pub(crate) async fn serve_or_route(
    state: &Arc<AgentState>,
    mut request: Request<RequestBody>,
) -> Response<Body> {
    let Some((endpoint, authority)) = redirect(state, &mut request) else {
        return inference::serve(state, request).await;
    };
    let mut response = Box::pin(forward(state, &endpoint, Scheme::HTTPS, None, request)).await;
    keep_at_agent(response.headers_mut(), &authority);
    response
}

/// Addresses a request to the gateway that its path names. Returns that gateway, and its spelling in
/// the path.
fn redirect<B>(state: &AgentState, request: &mut Request<B>) -> Option<(ProxyTarget, String)> {
    let target = request.uri().path_and_query()?.as_str();
    let url: Uri = format!("https://{}", target.strip_prefix(PATH_PREFIX)?)
        .parse()
        .ok()?;
    let authority = url.authority()?.clone();
    let endpoint = ProxyTarget::from_authority(&authority, Some(443))?;

    let snapshot = state.client.snapshot();
    let gateway = gateway_urls(&snapshot).find(|gateway| is_at(gateway, &endpoint))?;
    replace_own_keys(
        &snapshot,
        &gateway,
        &endpoint,
        url.path(),
        request.headers_mut(),
    );
    let host = HeaderValue::from_str(authority.as_str()).ok()?;
    request.headers_mut().insert(HOST, host);
    *request.uri_mut() = url;
    Some((endpoint, authority.to_string()))
}

fn is_at(gateway: &GatewayUrl<'_>, endpoint: &ProxyTarget) -> bool {
    let authority = gateway.authority.parse();
    authority.is_ok_and(|authority| endpoint.is(&authority, &Scheme::HTTPS))
}

/// Removes each key that is no placeholder, and adds the provider's unless one remains.
fn replace_own_keys(
    snapshot: &Snapshot,
    gateway: &GatewayUrl<'_>,
    endpoint: &ProxyTarget,
    path: &str,
    headers: &mut HeaderMap,
) {
    // Without a resolver, the request is refused later, with the reason.
    let Ok(resolver) = snapshot.resolver(&endpoint.host, endpoint.port, path) else {
        return;
    };
    let mut has_removed = false;
    for name in KEY_HEADERS {
        let is_own =
            |key: &HeaderValue| matches!(resolver.header(name.as_str(), key.as_bytes()), Ok(None));
        if headers.get_all(&name).iter().any(is_own) {
            headers.remove(&name);
            has_removed = true;
        }
    }
    if KEY_HEADERS.iter().any(|name| headers.contains_key(name)) {
        return;
    }

    // OpenAI's classes for Azure read the variable too. Beside a placeholder, this header is meant
    // for the gateway.
    if headers
        .get(AZURE_KEY)
        .is_some_and(|key| matches!(resolver.header(AZURE_KEY, key.as_bytes()), Ok(None)))
    {
        headers.remove(AZURE_KEY);
    } else if !has_removed {
        return;
    }

    let credential = gateway.credential;
    let (name, prefix) = match credential
        .variables()
        .first()
        .map(|variable| &variable.auth)
    {
        Some(Auth::Header { name, prefix }) => (name.as_str(), prefix.as_str()),
        _ => (AUTHORIZATION.as_str(), "Bearer "),
    };
    if let Some(placeholder) = placeholder(snapshot, credential)
        && let Ok(name) = HeaderName::try_from(name)
        && let Ok(value) = HeaderValue::try_from(format!("{prefix}{placeholder}"))
    {
        headers.insert(name, value);
    }
}

/// Rewrites a redirect within the gateway, because clients drop their key when the origin changes.
fn keep_at_agent(headers: &mut HeaderMap, authority: &str) {
    let Some(location) = headers.get(LOCATION).and_then(|value| value.to_str().ok()) else {
        return;
    };
    let path = location
        .strip_prefix(&format!("https://{authority}"))
        .unwrap_or(location);
    if path.starts_with('/')
        && !path.starts_with("//")
        && let Ok(moved) = HeaderValue::try_from(format!("{PATH_PREFIX}{authority}{path}"))
    {
        headers.insert(LOCATION, moved);
    }
}

/// Checks a request without a placeholder from a program that the agent has not started. Its variables
/// have to suit older agents too, so they name the gateway itself.
pub(super) fn check_remote<B>(
    state: &AgentState,
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    request: &Request<B>,
) -> Result<(), ErrorResponse> {
    let is_below = |gateway: &GatewayUrl<'_>| {
        let base_path = &gateway.address[gateway.authority.len()..];
        is_at(gateway, endpoint) && request.uri().path().starts_with(base_path)
    };
    if state.program.get().is_none()
        && let Some(gateway) = gateway_urls(snapshot).find(is_below)
        && confinement::has_foreign_credential(snapshot, endpoint, request)?
    {
        let text = format!(
            "the program's own key was not sent to {host}, because Evermint has set {} to that \
             gateway and the key may be the vendor's; use the placeholder in {}, or if the key is \
             for {host}, list that host in --allow-host",
            gateway.variable,
            gateway.credential.key(),
            host = endpoint.host
        );
        return Err(ErrorResponse::new(
            StatusCode::FORBIDDEN,
            "foreign-credential",
            text,
        ));
    }
    Ok(())
}
