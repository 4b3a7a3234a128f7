//! The error responses of the forward proxy.

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::ext::ReasonPhrase;
use percent_encoding::{CONTROLS, utf8_percent_encode};
use serde_json::{Value, json};

use crate::error_response::ErrorResponse;
use crate::model_api::call::Dialect;
use crate::proxy::destination::NoConnection;
use crate::proxy::hints::BlockedBy;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::upstream::body::{self, Body};

/// The status and the reason code for a host that cannot be reached.
pub(super) const UNREACHABLE: (StatusCode, &str) =
    (StatusCode::BAD_GATEWAY, "upstream-unreachable");

/// The most characters of a message in a status line.
const PHRASE_MAX: usize = 300;

/// The error for a connection that failed or is forbidden. A forbidden host is also remembered, so
/// that the user can be told how to allow it.
pub(super) fn connection_error(
    state: &AgentState,
    endpoint: &ProxyTarget,
    error: &NoConnection,
) -> ErrorResponse {
    if let NoConnection::Local(_) = error {
        state
            .hints
            .record_blocked(endpoint, BlockedBy::LocalAddress);
    }

    let (status, reason) = match error {
        NoConnection::Unreachable(_) => UNREACHABLE,
        NoConnection::Unlisted => return host_not_allowed(state, endpoint),
        NoConnection::Local(_) | NoConnection::Own => (StatusCode::FORBIDDEN, "local-address"),
    };
    let hint = match error {
        // Servers print this address when they start, so programs copy it.
        NoConnection::Local(ip) if ip.is_unspecified() => {
            "; for a server that the program has started itself, use localhost instead"
        }
        _ => "",
    };
    ErrorResponse::new(status, reason, format!("{endpoint}: {error}{hint}"))
}

/// The error for a host that is not on the agent's list of allowed hosts. The host is remembered in
/// the same way.
pub(super) fn host_not_allowed(state: &AgentState, endpoint: &ProxyTarget) -> ErrorResponse {
    state.hints.record_blocked(endpoint, BlockedBy::AgentHosts);

    let text = format!(
        "no credential is bound to {endpoint}, and the settings forbid other destinations; --allow-host allows one"
    );
    ErrorResponse::new(StatusCode::FORBIDDEN, "unbound", text)
}

pub(super) fn bad_request(text: &str) -> ErrorResponse {
    ErrorResponse::new(StatusCode::BAD_REQUEST, "bad-request", text)
}

/// An error response in a general format, since the caller's SDK is unknown.
pub(crate) fn refuse(error_response: &ErrorResponse) -> Response<Body> {
    refuse_with_body(error_response, json!({"error": error_response.reason}))
}

/// Like [`refuse`], unless the request's `headers` are those of a library that cannot read the general
/// format. Google's client libraries crash or lose the message unless `error` is an object.
pub(super) fn refuse_for_caller(
    error_response: &ErrorResponse,
    headers: &HeaderMap,
) -> Response<Body> {
    if is_from_google_library(headers) {
        refuse_with_body(error_response, error_response.body(Dialect::Google))
    } else {
        refuse(error_response)
    }
}

/// The header alone is not enough: Google's authentication libraries also add it to requests whose
/// responses the program parses itself.
fn is_from_google_library(headers: &HeaderMap) -> bool {
    /// The handwritten, generated and discovery-based clients, and the Gen AI SDK.
    const LIBRARIES: [&str; 4] = ["gccl", "gapic", "gdcl", "google-genai-sdk"];

    headers
        .get_all("x-goog-api-client")
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(str::split_whitespace)
        .filter_map(|product| product.split_once('/'))
        .any(|(name, _version)| LIBRARIES.contains(&name))
}

/// Adds `message` and the fields of a required login, which programs read at the top level of a body.
pub(super) fn add_general_members(error_response: &ErrorResponse, body: &mut Value) {
    body["message"] = error_response.message.as_str().into();
    error_response.describe(body);
}

fn refuse_with_body(error_response: &ErrorResponse, mut body: Value) -> Response<Body> {
    add_general_members(error_response, &mut body);
    error_response.response_with(&body)
}

/// Like [`refuse`], for a request that may be a `CONNECT`. Clients discard the headers and the body
/// of that response, but many show its status line, so that has the cause too.
pub(crate) fn refuse_with_phrase(error_response: &ErrorResponse) -> Response<Body> {
    let usual = error_response.status.canonical_reason().unwrap_or_default();
    let message: String = error_response
        .message
        .chars()
        .filter(|c| c.is_ascii_graphic() || *c == ' ')
        .take(PHRASE_MAX)
        .collect();
    let phrase = format!("{usual} (evermint: {message})");

    let mut response = refuse(error_response);
    let phrase = ReasonPhrase::try_from(phrase).expect("it has only printable ASCII");
    response.extensions_mut().insert(phrase);
    response
}

/// An HTTP error for an MCP client whose message has no id, or none that the agent can read. Clients show
/// the message of a JSON-RPC error, and hide that of any other body.
pub(super) fn refuse_mcp(error_response: &ErrorResponse) -> Response<Body> {
    refuse_with_body(error_response, json_rpc_error(error_response, &Value::Null))
}

/// The reply to the request with this id. It has no other members, because some clients refuse them.
pub(super) fn json_rpc_error(error_response: &ErrorResponse, id: &Value) -> Value {
    /// An application's code, outside of the range that JSON-RPC and MCP reserve. MCP's SDKs use the
    /// first codes of that range for their own errors, such as -32000 for a closed connection.
    const AGENT_ERROR: i32 = -31000;

    let (reason, message) = (error_response.reason, &error_response.message);
    let mut data = json!({"reason": reason});
    error_response.describe(&mut data);
    let mut text = format!("{reason}: {message}");
    if let Some(link) = data["connect_url"]
        .as_str()
        .filter(|link| !text.contains(*link))
    {
        text = format!("{text}; connect the account at {link}");
    }

    let error = json!({"code": AGENT_ERROR, "message": text, "data": data});
    json!({"jsonrpc": "2.0", "id": id, "error": error})
}

/// An error as the [status](https://grpc.io/docs/guides/status-codes/) of a gRPC call. Clients show
/// no other text.
pub(super) fn refuse_grpc(error_response: &ErrorResponse) -> Response<Body> {
    let code = match error_response.status.as_u16() {
        403 => 7,       // PERMISSION_DENIED
        408 | 504 => 4, // DEADLINE_EXCEEDED
        413 => 8,       // RESOURCE_EXHAUSTED
        400..500 => 3,  // INVALID_ARGUMENT
        _ => 14,        // UNAVAILABLE
    };
    let escaped = const { &CONTROLS.add(b'%') };
    let message = utf8_percent_encode(&error_response.message, escaped).to_string();

    let mut response = Response::new(body::empty());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    error_response.mark(headers);
    headers.insert("grpc-status", HeaderValue::from(code));
    let message = message.parse().expect("it has only printable ASCII");
    headers.insert("grpc-message", message);
    response
}
