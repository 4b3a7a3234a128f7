//! Answers an MCP request that the agent refuses or cannot deliver, as its server would: with a JSON-RPC
//! error that has the request's id.
//!
//! Clients treat an HTTP error as the end of their session, or keep waiting for the id. So the status
//! is 200, except where a client has to fall back to another revision. A notification has no reply, and
//! gets the HTTP error. So does a script or a probe whose server is down, because it has no session to
//! lose, and looks at the status.

use http::header::USER_AGENT;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use serde_json::{Value, json};

use crate::access::mcp::{self, DEFAULT_VERSION, VERSION_HEADER};
use crate::error_response::{ErrorResponse, json_response, text};
use crate::proxy::errors::{add_general_members, json_rpc_error};
use crate::proxy::program_body::ProgramBody;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::upstream::body::Body;

/// The error code for a revision that a server does not support.
const UNSUPPORTED_PROTOCOL_VERSION: i32 = -32022;
/// The request with which a client finds out whether it has to use `initialize` instead.
const DISCOVER: &str = "server/discover";

/// How the `User-Agent` begins for commands whose exit status follows the response's status.
const COMMANDS: [&str; 2] = ["curl/", "Wget/"];
/// How it begins for HTTP libraries that scripts use, and no SDK of MCP does.
const SCRIPT_LIBRARIES: [&str; 2] = ["python-requests/", "Python-urllib/"];

/// Whether a request is known to come from a program that writes its own JSON-RPC.
///
/// In doubt, it is not: at an HTTP error, version 1 of the SDK for Python cancels the task that has
/// opened the client, and with it the sessions at other servers. That includes an `initialize`, and
/// a program may give the SDK any `User-Agent`.
fn is_from_script(head: &Parts, content: &Value) -> bool {
    let is_bare_ping = content["method"] == "ping" && !has_mcp_header(head);
    is_bare_ping || is_from(head, &COMMANDS) || is_from(head, &SCRIPT_LIBRARIES)
}

/// An SDK sends one of these headers with each request after `initialize`, unless its revision is
/// 2025-03-26 and its server has no sessions.
fn has_mcp_header(head: &Parts) -> bool {
    [VERSION_HEADER, "mcp-session-id"]
        .iter()
        .any(|name| head.headers.contains_key(*name))
}

fn is_from(head: &Parts, user_agents: &[&str]) -> bool {
    let client = head.headers.get(USER_AGENT).map(HeaderValue::as_bytes);
    let mut starts = user_agents.iter().map(|start| start.as_bytes());
    client.is_some_and(|client| starts.any(|start| client.starts_with(start)))
}

/// Whether a request may have MCP messages. Those of the HTTP+SSE transport have no header of MCP.
pub(super) fn has_messages(state: &AgentState, endpoint: &ProxyTarget, head: &Parts) -> bool {
    head.method == Method::POST
        && (mcp::is_from_client(&head.headers)
            || state.event_streams.find(endpoint, &head.uri).is_some())
}

/// The response to a failed request; `None` unless its body has a JSON-RPC request.
pub(super) async fn respond(
    state: &AgentState,
    endpoint: &ProxyTarget,
    head: &Parts,
    body: ProgramBody,
    error: &ErrorResponse,
) -> Option<Response<Body>> {
    if !has_messages(state, endpoint, head) {
        return None;
    }
    let content = body.into_whole(state.limits.body_max).await?;
    let content = serde_json::from_slice(&content).ok()?;
    let (mut status, mut reply) = reply(head, &content, error)?;

    let mut response = match state.event_streams.find(endpoint, &head.uri) {
        Some(stream) => {
            stream.send(&reply).await?;
            text(StatusCode::ACCEPTED, "")
        }
        None => {
            let is_script = is_from_script(head, &content);
            let is_server_down = matches!(
                error.status,
                StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT
            );
            // A program that speaks the protocol in full reads the error in the reply.
            let reads_status = is_from(head, &COMMANDS) || (is_script && !has_mcp_header(head));
            if is_server_down && reads_status {
                status = error.status;
            }

            // The SDK for TypeScript refuses a reply with further members. Those for Python do not.
            let takes_members = is_script || is_from(head, &["python-httpx"]);
            if takes_members && reply.is_object() {
                add_general_members(error, &mut reply);
            }
            json_response(status, &reply)
        }
    };
    error.mark(response.headers_mut());
    Some(response)
}

/// Reports a server's HTTP error on the event stream of the HTTP+SSE transport, where some clients
/// would otherwise wait for ever. `content` is the body of a request that had a provider's token.
///
/// Returns the client's response. A 401 becomes 202, so that the session is still open when the
/// provider has a new token. Other responses stay as they are, because a client may act on them.
pub(super) async fn report_server_error(
    state: &AgentState,
    endpoint: &ProxyTarget,
    head: &Parts,
    content: &[u8],
    response: Response<Body>,
) -> Response<Body> {
    let Some(stream) = state.event_streams.find(endpoint, &head.uri) else {
        return response;
    };

    let status = response.status();
    let is_token_refused = status == StatusCode::UNAUTHORIZED;
    let message = if is_token_refused {
        format!("{endpoint} refused the provider's token with status {status}")
    } else {
        format!("{endpoint} responded with status {status}")
    };
    let error = ErrorResponse::new(status, "upstream-error", message);
    let messages = serde_json::from_slice(content).unwrap_or(Value::Null);
    let Some((_, reply)) = reply(head, &messages, &error) else {
        return response;
    };

    let is_delivered = stream.send(&reply).await.is_some();
    if is_delivered && is_token_refused {
        text(StatusCode::ACCEPTED, "")
    } else {
        response
    }
}

/// The status and the reply for one message or a batch.
fn reply(head: &Parts, content: &Value, error: &ErrorResponse) -> Option<(StatusCode, Value)> {
    if let Value::Array(batch) = content {
        let ids = batch.iter().filter_map(request_id);
        let replies = Vec::from_iter(ids.map(|id| json_rpc_error(error, id)));
        return (!replies.is_empty()).then(|| (StatusCode::OK, replies.into()));
    }

    let mut reply = json_rpc_error(error, request_id(content)?);
    if !error.mcp_revisions.is_empty() {
        let requested = head
            .headers
            .get(VERSION_HEADER)
            .and_then(|v| v.to_str().ok());
        reply["error"]["code"] = UNSUPPORTED_PROTOCOL_VERSION.into();
        reply["error"]["data"]["supported"] = json!(error.mcp_revisions);
        reply["error"]["data"]["requested"] = requested.unwrap_or(DEFAULT_VERSION).into();
        return Some((StatusCode::BAD_REQUEST, reply));
    }
    if content["method"] == DISCOVER && error.reason == "rule-refused" {
        return Some((StatusCode::BAD_REQUEST, reply));
    }
    Some((StatusCode::OK, reply))
}

/// `None` for a notification, a client's response, and anything that is not JSON-RPC.
fn request_id(message: &Value) -> Option<&Value> {
    let id = message.get("id")?;
    let is_request = message["jsonrpc"] == "2.0" && message.get("method").is_some();
    (is_request && (id.is_string() || id.is_number())).then_some(id)
}
