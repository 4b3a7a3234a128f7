//! Keeps the calls of models in the region that was given for their provider, at Vertex AI and at
//! Bedrock. The clouds' other services keep their own regions.

use evermint_client::{Credential, Snapshot};
use evermint_core::suggest;
use evermint_environment::place::given_setting;
use evermint_environment::{aws, vertex};
use http::header::{HOST, UPGRADE};
use http::{Method, Request, StatusCode};

use crate::error_response::ErrorResponse;
use crate::model_api::call::RoutableCall;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::vendor::{bedrock, vertex_region};

/// The collections of Vertex AI that are not about calling a model.
#[rustfmt::skip]
const OTHER_SERVICES: [&str; 10] = [
    "customJobs", "datasets", "featureGroups", "featureOnlineStores", "featurestores", "indexEndpoints", "indexes",
    "metadataStores", "pipelineJobs", "tensorboards",
];

/// Whether the agent has to intercept a host without a credential, because a tunnel would carry a
/// prompt to another region before Bedrock refuses its placeholder.
pub(super) fn is_watched(snapshot: &Snapshot, endpoint: &ProxyTarget) -> bool {
    let is_for_bedrock = |credential: Credential<'_>| {
        let mut endpoints = credential.endpoints().iter();
        endpoints.any(|own| bedrock::region_of_host(&own.host).is_some())
    };
    bedrock::region_of_host(&endpoint.host).is_some() && snapshot.credentials().any(is_for_bedrock)
}

/// Moves a call of a model to the provider's region, and returns the endpoint there. Returns `None`
/// if the request stays as it is.
///
/// # Errors
/// If the request would send data to another region, and cannot be moved.
pub(super) fn confine<B>(
    state: &AgentState,
    endpoint: &ProxyTarget,
    request: &mut Request<B>,
) -> Result<Option<ProxyTarget>, ErrorResponse> {
    // A GET sends no prompt unless it opens a WebSocket.
    if request.method() == Method::GET && !request.headers().contains_key(UPGRADE) {
        return Ok(None);
    }
    if let Some(chosen) = bedrock::region_of_host(&endpoint.host) {
        return check_bedrock(&state.client.snapshot(), endpoint, chosen, request).map(|()| None);
    }
    let Some(of_host) = vertex_region::of_host(&endpoint.host) else {
        return Ok(None);
    };

    let snapshot = state.client.snapshot();
    let given = providers(&snapshot, request)
        .into_iter()
        .find_map(|credential| {
            let provider = credential.provider();
            Some((
                provider,
                given_setting(&snapshot, provider, vertex::REGION)?,
            ))
        });
    let Some((provider, region)) = given else {
        return Ok(None);
    };

    let path = request.uri().path();
    let in_path = vertex_region::in_path(path).filter(|chosen| *chosen != region);
    let chosen = in_path.unwrap_or(of_host);
    if chosen == region {
        return Ok(None);
    }
    let below_location = path.split_once("/locations/").map(|(_, rest)| rest);
    let collection = below_location.and_then(|rest| rest.split(['/', ':']).nth(1));
    if collection.is_some_and(|name| OTHER_SERVICES.contains(&name)) && !path.contains("..") {
        return Ok(None);
    }

    // Other objects, such as caches and batches, exist only in their own region. A gRPC call and a
    // live session have their region in their messages.
    let is_movable = request.method() == Method::POST
        && (RoutableCall::from_request(request.method(), path).is_some()
            || path.ends_with("/openapi/chat/completions"));
    let target = request.uri().path_and_query();
    let target = target.map_or(path, |target| target.as_str());
    let moved = vertex_region::with_location(target, region).parse().ok();
    let Some(moved) = moved.filter(|_| is_movable) else {
        return Err(other_region(provider, vertex::REGION, region, chosen));
    };

    let text = format!(
        "{}, so its calls of models go to {region}",
        conflict(provider, region, chosen)
    );
    state.hints.warn_once(&text);
    *request.uri_mut() = moved;
    request.headers_mut().remove(HOST);
    Ok(Some(ProxyTarget {
        host: vertex_region::host(region),
        port: endpoint.port,
    }))
}

/// No call to Bedrock is moved, because the ids of its models name their geography.
fn check_bedrock<B>(
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    chosen: &str,
    request: &Request<B>,
) -> Result<(), ErrorResponse> {
    for credential in providers(snapshot, request) {
        let provider = credential.provider();

        // The endpoints of a provider for Bedrock alone are in one region, also if that is a default.
        let mut endpoints = credential.endpoints().iter();
        let only = endpoints.find_map(|own| bedrock::region_of_host(&own.host));
        let only = only.filter(|_| credential.endpoint(&endpoint.host, endpoint.port).is_none());

        if let Some(region) = only.or(given_setting(snapshot, provider, aws::REGION))
            && region != chosen
        {
            return Err(other_region(provider, aws::REGION, region, chosen));
        }
    }
    Ok(())
}

/// The credentials whose placeholders may be in a request's head. A placeholder has the name of its
/// variable.
fn providers<'a, B>(snapshot: &'a Snapshot, request: &Request<B>) -> Vec<Credential<'a>> {
    let is_named = |credential: &Credential<'_>| {
        let query = request.uri().query().unwrap_or_default().as_bytes();
        let headers = request.headers().values().map(|value| value.as_bytes());
        let key = credential.key().as_bytes();
        headers
            .chain([query])
            .any(|text| memchr::memmem::find(text, key).is_some())
    };
    snapshot.credentials().filter(is_named).collect()
}

fn conflict(provider: &str, region: &str, chosen: &str) -> String {
    format!(
        "the program has chosen the region {chosen}, but provider {provider} has the region {region}"
    )
}

fn other_region(provider: &str, setting: &str, region: &str, chosen: &str) -> ErrorResponse {
    let text = format!(
        "{}; choose {region} in the program, or run {}",
        conflict(provider, region, chosen),
        suggest!(
            "provider update {} --config {}={}",
            provider,
            setting,
            chosen
        )
    );
    ErrorResponse::new(StatusCode::FORBIDDEN, "other-region", text)
}
