//! Gives the SDKs of Google and Azure a placeholder as their default credentials.
//!
//! The program then calls the cloud's usual host through the proxy, which enforces the rules and
//! inserts the token. No response of this module contains a live token.

use std::time::UNIX_EPOCH;

use evermint_client::placeholder::{as_default, with_tenant};
use evermint_client::{Credential, Snapshot};
use evermint_environment::{DECISIONS, azure, vertex};
use http::{Method, Request, Response, StatusCode};
use serde_json::json;

use crate::error_response::{json_response, text};
use crate::metadata::request::MetadataRequest;
use crate::metadata::{
    DEFAULT_LIFETIME, MetadataProblem, ProviderCredentials, audience, google, google_scopes,
};
use crate::state::AgentState;
use crate::upstream::body::Body;

/// The path for tokens in Azure's instance metadata service.
const AZURE_PATH: &str = "/metadata/identity/oauth2/token";

const OWN_AZURE_LOGIN: &str =
    "to use your own login instead, put `env AZURE_TOKEN_CREDENTIALS=dev` in front of the program";
const OWN_GOOGLE_LOGIN: &str = "to use your own login instead, put `env GOOGLE_APPLICATION_CREDENTIALS=\
    $HOME/.config/gcloud/application_default_credentials.json` in front of the program";

/// Whether the sandbox has a credential that either cloud's SDKs can ask for.
pub(crate) fn has_any(state: &AgentState) -> bool {
    let snapshot = state.client.snapshot();
    vertex::credential(&snapshot).is_some() || azure::has_default_credentials(&snapshot)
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
        return azure::has_default_credentials(&snapshot).then(|| azure_token(&snapshot, &request));
    }
    if !google::is_path(request.path) {
        return None;
    }

    let default = vertex::credential(&snapshot)?;
    let mut token = default;
    if request.path.ends_with("/token") {
        let scopes = request.decoded_parameter("scopes");
        let chosen = google_scopes::choose(state, &snapshot, default, &scopes);
        log_choice("Google", &scopes, &chosen);
        match chosen {
            Ok(chosen) => token = chosen,
            Err(problem) => {
                let reason = format!("{problem}; {OWN_GOOGLE_LOGIN}\n");
                return Some(google::flavored(text(problem.status(), reason)));
            }
        }
    }

    let provider = ProviderCredentials::with_placeholder(
        &snapshot,
        default.provider(),
        as_default(&placeholder(&snapshot, token)?)?,
        &state.target,
    );
    Some(google::serve(Ok(provider), &request))
}

fn log_choice(cloud: &str, requested: &str, chosen: &Result<Credential<'_>, MetadataProblem>) {
    match chosen {
        Ok(token) => tracing::debug!(
            target: DECISIONS,
            "{cloud}'s default credentials for {requested:?}: the placeholder of provider {}",
            token.provider()
        ),
        Err(problem) => tracing::debug!(
            target: DECISIONS,
            "{cloud}'s default credentials for {requested:?} are refused: {}",
            problem.to_string().replace(char::is_control, " ")
        ),
    }
}

/// The value of the credential's variable in the program's environment.
pub(crate) fn placeholder(snapshot: &Snapshot, credential: Credential<'_>) -> Option<String> {
    snapshot.lasting_environment().remove(credential.key())
}

/// Responds as Azure's service does
/// ([reference](https://learn.microsoft.com/entra/identity/managed-identities-azure-resources/how-to-use-vm-token)).
fn azure_token(snapshot: &Snapshot, request: &MetadataRequest<'_>) -> Response<Body> {
    let refuse = |description: String| {
        let error = json!({"error": "invalid_request", "error_description": description});
        json_response(StatusCode::BAD_REQUEST, &error)
    };
    if request.header("metadata") != Some("true") {
        return refuse("Required metadata header not specified".to_owned());
    }
    let resource = request.decoded_parameter("resource");
    let chosen = audience::choose_azure(snapshot, &resource);
    log_choice("Azure", &resource, &chosen);
    let placeholder = match chosen {
        // `az login --identity` takes the tenant from the token.
        Ok(token) => {
            let plain = placeholder(snapshot, token).unwrap_or_default();
            let tenant = audience::tenant(token);
            tenant
                .and_then(|tenant| with_tenant(&plain, &tenant))
                .unwrap_or(plain)
        }
        Err(problem) => return refuse(format!("Identity not found: {problem}; {OWN_AZURE_LOGIN}")),
    };

    let expiry = UNIX_EPOCH.elapsed().unwrap_or_default() + DEFAULT_LIFETIME;
    let token = json!({
        "access_token": placeholder,
        "expires_in": DEFAULT_LIFETIME.as_secs().to_string(),
        "expires_on": expiry.as_secs().to_string(),
        "resource": resource,
        "token_type": "Bearer",
    });
    json_response(StatusCode::OK, &token)
}
