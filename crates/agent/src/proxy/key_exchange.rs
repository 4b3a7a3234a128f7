//! Responds in place of IBM's IAM when a program exchanges its placeholder there as if it were an API
//! key.
//!
//! Some classes for watsonx.ai take only a key. They get the same placeholder back as their access
//! token, and no request leaves the agent. No credential is bound to IAM's host, so any other request
//! to it is treated like one to any other host.

use std::time::UNIX_EPOCH;

use evermint_client::placeholder::as_default;
use evermint_environment::watsonx::{IAM_HOST, TOKEN};
use http::{Method, Response, StatusCode};
use percent_encoding::percent_decode;
use serde_json::json;

use crate::error_response::json_response;
use crate::metadata::placeholders::placeholder;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::telemetry::call_record::CallRecord;
use crate::upstream::body::Body;

/// The lifetime in the response, in seconds. It is that of IAM's own tokens.
const LIFETIME: u64 = 3_600;

/// Whether the agent has to intercept an endpoint in order to see the exchange.
pub(super) fn is_expected_at(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    endpoint.host == IAM_HOST
        && endpoint.port == 443
        && state.client.snapshot().credential(TOKEN).is_some()
}

/// Whether a request may be an exchange, so that its body has to be read.
pub(super) fn is_possible(
    state: &AgentState,
    endpoint: &ProxyTarget,
    method: &Method,
    path: &str,
) -> bool {
    is_expected_at(state, endpoint)
        && method == Method::POST
        && matches!(path, "/identity/token" | "/oidc/token")
}

/// The response to a form whose `apikey` is the placeholder; `None` for any other body.
pub(super) fn respond(
    state: &AgentState,
    form: &[u8],
    record: &mut CallRecord,
) -> Option<Response<Body>> {
    let snapshot = state.client.snapshot();
    let credential = snapshot.credential(TOKEN)?;
    let placeholder = placeholder(&snapshot, credential)?;

    let mut fields = form.split(|byte| *byte == b'&');
    let key = fields.find_map(|field| field.strip_prefix(b"apikey="))?;
    // A running program may have the placeholder with another release's text in front of it.
    let key = percent_decode(key).decode_utf8().ok()?;
    if as_default(&key)? != as_default(&placeholder)? {
        return None;
    }

    record.decide(|| format!("answered by the agent with the placeholder of {TOKEN}"));

    let token = json!({
        "access_token": placeholder,
        "refresh_token": "not_supported",
        "token_type": "Bearer",
        "expires_in": LIFETIME,
        "expiration": UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() + LIFETIME,
        "scope": "ibm openid",
    });
    Some(json_response(StatusCode::OK, &token))
}
