//! Gives the SDKs of Google and Azure a placeholder as their default credentials.
//!
//! The program then calls the cloud's usual host through the proxy, which enforces the rules and
//! inserts the token. No response of this module contains a live token.

use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use evermint_client::{Credential, Snapshot};
use evermint_environment::{azure, vertex};
use http::{Method, Request, Response, StatusCode};
use serde_json::json;

use crate::error_response::json_response;
use crate::metadata::request::MetadataRequest;
use crate::metadata::{DEFAULT_LIFETIME, ProviderCredentials, audience, google};
use crate::state::AgentState;
use crate::upstream::body::Body;

/// The path for tokens in Azure's instance metadata service.
const AZURE_PATH: &str = "/metadata/identity/oauth2/token";

/// Whether the sandbox has a credential that either cloud's SDKs can ask for.
pub(crate) fn has_any(state: &AgentState) -> bool {
    let snapshot = state.client.snapshot();
    vertex::credential(&snapshot).is_some() || entra_credential(state, &snapshot).is_some()
}

/// Answers a request for a metadata service. `None` if the sandbox has no credential for it.
pub(crate) fn serve<B>(state: &AgentState, request: &Request<B>) -> Option<Response<Body>> {
    if request.method() != Method::GET {
        return None;
    }
    let request = MetadataRequest {
        path: request.uri().path(),
        query: request.uri().query(),
        headers: request.headers(),
    };
    let snapshot = state.client.snapshot();

    if request.path.trim_end_matches('/') == AZURE_PATH {
        let credential = entra_credential(state, &snapshot)?;
        let placeholder = placeholder(&snapshot, credential)?;
        return Some(azure_token(credential, &placeholder, &request));
    }
    if !google::is_path(request.path) {
        return None;
    }

    let credential = vertex::credential(&snapshot)?;
    let provider = ProviderCredentials::with_placeholder(
        &snapshot,
        credential.provider(),
        placeholder(&snapshot, credential)?,
        &state.target,
    );
    if request.path.ends_with("/token") {
        state.uses_google_defaults.store(true, Ordering::Relaxed);
    }
    Some(google::serve(Ok(provider), &request))
}

fn entra_credential<'a>(state: &AgentState, snapshot: &'a Snapshot) -> Option<Credential<'a>> {
    if state
        .program
        .get()
        .is_some_and(|p| p.has_own_azure_identity)
    {
        return None;
    }
    azure::entra_credential(snapshot)
}

/// The value of the credential's variable in the program's environment.
pub(crate) fn placeholder(snapshot: &Snapshot, credential: Credential<'_>) -> Option<String> {
    snapshot.lasting_environment().remove(credential.key())
}

/// Responds as Azure's service does
/// ([reference](https://learn.microsoft.com/entra/identity/managed-identities-azure-resources/how-to-use-vm-token)).
fn azure_token(
    credential: Credential<'_>,
    placeholder: &str,
    request: &MetadataRequest<'_>,
) -> Response<Body> {
    // After status 400, `DefaultAzureCredential` tries its next source.
    let refuse = |description: String| {
        let error = json!({"error": "invalid_request", "error_description": description});
        json_response(StatusCode::BAD_REQUEST, &error)
    };
    if request.header("metadata") != Some("true") {
        return refuse("Required metadata header not specified".to_owned());
    }
    let resource = request.decoded_parameter("resource");
    if !audience::is_for_azure_openai(credential, &resource) {
        return refuse(format!(
            "Identity not found: the token of provider {} is for Azure OpenAI, not for {resource}",
            credential.provider()
        ));
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let expiry = now.unwrap_or_default() + DEFAULT_LIFETIME;
    let token = json!({
        "access_token": placeholder,
        "expires_in": DEFAULT_LIFETIME.as_secs().to_string(),
        "expires_on": expiry.as_secs().to_string(),
        "resource": resource,
        "token_type": "Bearer",
    });
    json_response(StatusCode::OK, &token)
}
