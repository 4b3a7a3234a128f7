//! Keeps a confined program from using a provider's host with somebody else's account.
//!
//! A program is *confined* at a host that it may reach only because a credential is bound to it. With
//! another key, or with none, it could upload data there that the rules forbid. So the agent removes
//! credentials that are not placeholders, and applies the rules to requests without a token too.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_client::placeholder::Resolver;
use evermint_client::{Auth, Credential, Snapshot};
use evermint_core::upstream::{CREDENTIAL_HEADERS, parameter_name};
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri};

use crate::access::{self, AccessRequest};
use crate::error_response::ErrorResponse;
use crate::proxy::errors::bad_request;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::telemetry::call_record::CallRecord;
use crate::upstream::{explain, strip};

/// Query parameters that carry a credential at any API that knows them.
#[rustfmt::skip]
const KEY_PARAMETERS: [&str; 9] = [
    "access_token", "api-key", "api_key", "apikey", "bearer_token", "job_token", "oauth_token", "private_token", "subscription-key",
];
/// The parameters of signed URLs at AWS, Google Cloud and Azure.
#[rustfmt::skip]
const SIGNATURE_PARAMETERS: [&str; 9] = [
    "awsaccesskeyid", "googleaccessid", "sig", "signature", "x-amz-credential", "x-amz-security-token", "x-amz-signature",
    "x-goog-credential", "x-goog-signature",
];
/// GitLab's headers for tokens, which `CREDENTIAL_HEADERS` does not cover.
const TOKEN_HEADERS: [&str; 3] = ["private-token", "job-token", "deploy-token"];

/// A user name of this length may be a key, which some APIs take in that place.
const KEY_LENGTH_MIN: usize = 24;

/// Whether only the sandbox's credential lets programs reach this endpoint.
pub(super) fn applies(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    let snapshot = state.client.snapshot();
    let is_open =
        state.destinations.is_open(endpoint) && snapshot.allows_host(&endpoint.host, endpoint.port);
    !is_open && snapshot.binds(&endpoint.host, endpoint.port)
}

/// Removes each credential that is not a placeholder, and warns once per host. Returns whether there
/// was one.
///
/// # Errors
/// If the API takes its token in the path, from which it cannot be removed.
pub(super) fn remove_foreign_credentials(
    state: &AgentState,
    snapshot: &Snapshot,
    resolver: &Resolver<'_>,
    endpoint: &ProxyTarget,
    head: &mut Request<()>,
) -> Result<bool, ErrorResponse> {
    let places = token_places(snapshot, endpoint);
    let takes_token_in_path = places
        .iter()
        .any(|place| matches!(place, Auth::Path { .. }));
    if takes_token_in_path && matches!(resolver.target(head.uri().path()), Ok(None)) {
        return Err(foreign_credential(endpoint));
    }

    // A cookie can be a session. Most are a load balancer's, so they cause no warning.
    head.headers_mut().remove(COOKIE);
    strip::subprotocol_credentials(head.headers_mut());

    let is_read = matches!(*head.method(), Method::GET | Method::HEAD);
    let keeps_bearer = is_read && is_registry_download(head.uri().path());
    let in_headers = remove_from_headers(resolver, &places, keeps_bearer, head.headers_mut());
    let in_query = remove_from_query(resolver, &places, endpoint, is_read, head.uri_mut())?;
    if in_headers || in_query {
        let text = removal(endpoint);
        state.hints.warn_once(&text);
    }
    Ok(in_headers || in_query)
}

/// Describes what [`remove_foreign_credentials`] has done.
pub(super) fn removal(endpoint: &ProxyTarget) -> String {
    format!(
        "removed a credential that is not the sandbox's from a request to {endpoint}; if the program \
         needs it, add --allow-host {}",
        endpoint.host
    )
}

/// Whether a request has a credential that [`remove_foreign_credentials`] would warn about.
pub(super) fn has_foreign_credential<B>(
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    request: &Request<B>,
) -> Result<bool, ErrorResponse> {
    let resolver = snapshot.resolver(&endpoint.host, endpoint.port, request.uri().path())?;
    let places = token_places(snapshot, endpoint);
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);

    let (mut headers, mut uri) = (request.headers().clone(), request.uri().clone());
    Ok(remove_from_headers(&resolver, &places, false, &mut headers)
        || remove_from_query(&resolver, &places, endpoint, is_read, &mut uri)?)
}

/// Applies the rules of the endpoint's credentials to a request that has none of their tokens. It passes
/// if those of any one credential allow it.
pub(super) fn check_anonymous(
    state: &AgentState,
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    request: &AccessRequest<'_>,
    record: &mut CallRecord,
) -> Result<(), ErrorResponse> {
    let mut refusal = None;
    for credential in endpoint.credentials(snapshot) {
        let violation = credential
            .access()
            .and_then(|policy| access::check_anonymous(policy, request));
        match violation {
            Some(violation) if !violation.is_audit => {
                refusal.get_or_insert((credential.provider(), violation));
            }
            _ => return Ok(()),
        }
    }

    let Some((provider, violation)) = refusal else {
        return Ok(());
    };
    explain::violation(state, record, provider, request, &violation);
    Err(violation.refusal(provider, "this request to its host"))
}

pub(super) fn foreign_credential(endpoint: &ProxyTarget) -> ErrorResponse {
    let text = format!(
        "{endpoint} may be used only with the sandbox's placeholder; --allow-host allows other credentials"
    );
    ErrorResponse::new(StatusCode::FORBIDDEN, "foreign-credential", text)
}

/// The parts of a request in which the endpoint's credentials are sent.
fn token_places<'a>(snapshot: &'a Snapshot, endpoint: &'a ProxyTarget) -> Vec<&'a Auth> {
    let variables = endpoint
        .credentials(snapshot)
        .flat_map(Credential::variables);
    variables.map(|variable| &variable.auth).collect()
}

/// A container registry exchanges the placeholder for a token of its own, which the client then sends.
fn is_registry_download(path: &str) -> bool {
    let mut segments = path.rsplit('/');
    let is_plain = !path.contains(['%', ';', '\\']) && !path.contains("/.");
    is_plain && path.starts_with("/v2/") && matches!(segments.nth(1), Some("manifests" | "blobs"))
}

/// Returns whether it has removed a header.
fn remove_from_headers(
    resolver: &Resolver<'_>,
    places: &[&Auth],
    keeps_bearer: bool,
    headers: &mut HeaderMap,
) -> bool {
    let is_for_credentials = |name: &HeaderName| {
        let name = name.as_str();
        let is_of_profile = |place: &&Auth| matches!(place, Auth::Header { name: own, .. } if own.eq_ignore_ascii_case(name));
        CREDENTIAL_HEADERS.iter().any(|word| name.contains(word))
            || TOKEN_HEADERS.contains(&name)
            || places.iter().any(is_of_profile)
    };
    let takes_basic = places
        .iter()
        .any(|place| matches!(place, Auth::Basic { .. }));
    let is_foreign = |name: &HeaderName, value: &HeaderValue| {
        if keeps_bearer && name == AUTHORIZATION {
            return false;
        }
        // An invalid placeholder is refused later, with its reason.
        matches!(resolver.header(name.as_str(), value.as_bytes()), Ok(None))
            || (!takes_basic && has_key_as_user(value))
    };

    let foreign = headers
        .iter()
        .filter(|(name, value)| is_for_credentials(name) && is_foreign(name, value));
    let names = Vec::from_iter(foreign.map(|(name, _)| name.clone()));
    for name in &names {
        let values = headers.get_all(name).iter();
        let own = Vec::from_iter(values.filter(|value| !is_foreign(name, value)).cloned());
        headers.remove(name);
        for value in own {
            headers.append(name, value);
        }
    }
    !names.is_empty()
}

/// Whether Basic authentication has a possible key as its user, beside a placeholder as its password.
fn has_key_as_user(value: &HeaderValue) -> bool {
    let Some((scheme, encoded)) = value.to_str().ok().and_then(|text| text.split_once(' ')) else {
        return false;
    };
    let Ok(pair) = STANDARD.decode(encoded.trim()) else {
        return false;
    };
    let user = pair.split(|byte| *byte == b':').next().unwrap_or_default();

    // A placeholder has colons, so one in the user's place leaves only its first part.
    let is_name = user.len() < KEY_LENGTH_MIN
        || user.contains(&b'@')
        || user.iter().all(|byte| b"0-".contains(byte))
        || user.ends_with(b"openshell");
    scheme.eq_ignore_ascii_case("basic") && !is_name
}

/// Returns whether it has removed a parameter.
fn remove_from_query(
    resolver: &Resolver<'_>,
    places: &[&Auth],
    endpoint: &ProxyTarget,
    is_read: bool,
    uri: &mut Uri,
) -> Result<bool, ErrorResponse> {
    let Some(query) = uri.query() else {
        return Ok(false);
    };
    let token_fields = resolver.token_fields();
    let is_for_credentials = |name: &str| {
        let is_of_profile = |place: &&Auth| matches!(place, Auth::Query { param } if param.eq_ignore_ascii_case(name));
        // At other APIs, `key` and `token` are ordinary parameters.
        KEY_PARAMETERS.contains(&name)
            || places.iter().any(is_of_profile)
            || token_fields.contains(name)
            || (name == "key" && endpoint.host.ends_with(".googleapis.com"))
            || (!is_read && SIGNATURE_PARAMETERS.contains(&name))
    };
    let is_foreign = |parameter: &&str| {
        let name = parameter_name(parameter);
        is_for_credentials(name.strip_prefix('$').unwrap_or(&name))
            && matches!(resolver.target(&format!("/?{parameter}")), Ok(None))
    };

    // Some servers also separate parameters with `;`.
    let has_foreign = |parameter: &&str| parameter.split(';').any(|part| is_foreign(&part));
    let (foreign, kept): (Vec<_>, Vec<_>) = query.split('&').partition(has_foreign);
    if foreign.is_empty() {
        return Ok(false);
    }

    let separator = if kept.is_empty() { "" } else { "?" };
    let target = format!("{}{separator}{}", uri.path(), kept.join("&"));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = target.parse().ok();
    *uri = Uri::from_parts(parts).map_err(|_| bad_request("the URL is invalid"))?;
    Ok(true)
}
