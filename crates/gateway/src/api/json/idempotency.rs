//! The header `Idempotency-Key` of writes
//! ([draft](https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/)).

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::response::Response;
use evermint_core::id::Workspace;
use prost_reflect::DynamicMessage;
use tonic::{Code, Status};

use super::Grpc;
use super::answer::{self, Messages, REPLAYED};
use super::binding::Binding;
use crate::auth::caller::{Call, Caller};
use crate::error;
use crate::operations::Operations;
use crate::operations::idempotency::{Claim, Ending};
use crate::transport::message::{self, PREFIX_LENGTH};

/// The name of the header.
pub(super) const KEY: &str = "idempotency-key";

/// Maximum length of a key, in bytes.
pub(super) const KEY_MAX: usize = 255;

/// Passes an admitted gRPC request on, unless its key has an answer.
pub(super) async fn call(
    operations: Arc<Operations>,
    binding: &'static Binding,
    request: Request,
    grpc: Grpc,
) -> Response {
    let key = request.headers().get(KEY).cloned();
    let Some(key) = key.filter(|_| binding.is_write()) else {
        return grpc(request).await;
    };
    // In a task of its own, the call stores its answer also if the client is gone.
    let ended = tokio::spawn(call_once(operations, binding, key, request, grpc)).await;
    let ended = ended.unwrap_or_else(|_| Err(error::internal("the call has failed").into()));
    ended.unwrap_or_else(|status| status.into_http::<Body>())
}

/// Claims the key, runs the call and stores its response, or repeats the response that is stored
/// already.
async fn call_once(
    operations: Arc<Operations>,
    binding: &'static Binding,
    key: HeaderValue,
    request: Request,
    grpc: Grpc,
) -> Result<Response, Status> {
    if key.is_empty() || key.len() > KEY_MAX {
        let problem = format!("must have 1 to {KEY_MAX} characters");
        return Err(error::invalid_field("Idempotency-Key", &problem).into());
    }
    let unreadable = || error::internal("the admitted request cannot be read");
    let (head, body) = request.into_parts();
    let call = head
        .extensions
        .get::<Call>()
        .cloned()
        .ok_or_else(unreadable)?;
    let body = axum::body::to_bytes(body, usize::MAX).await;
    let body = body.map_err(|_| unreadable())?;
    let message = DynamicMessage::decode(binding.method.input(), body.slice(PREFIX_LENGTH..));
    let message = message.map_err(|_| unreadable())?;
    let request = Request::from_parts(head, Body::from(body));
    if !may_claim(&call.caller, binding, &message) {
        return Ok(grpc(request).await);
    }

    let canonical = format!("{} {}", binding.policy.path, answer::to_json(&message));
    let claim = operations.claim_key(&call, key.as_bytes(), canonical.as_bytes());
    let claimed = match claim.await? {
        Claim::First(claimed) => claimed,
        Claim::Answered(stored) => {
            let mut response = respond(stored.expose());
            let yes = HeaderValue::from_static("true");
            response.headers_mut().insert(REPLAYED, yes);
            return Ok(response);
        }
    };
    let result: Result<Bytes, Status> = match Messages::from_response(grpc(request).await) {
        Ok(mut messages) => messages.one().await,
        Err(status) => Err(status),
    };
    let ending = match &result {
        Ok(answer) => Ending::Answer(answer),
        Err(status) => match status.code() {
            Code::DeadlineExceeded | Code::Cancelled | Code::Internal | Code::Unknown => {
                Ending::Unknown
            }
            _ => Ending::Refused,
        },
    };
    operations.settle_key(&claimed, ending).await;
    Ok(respond(&result?))
}

/// Whether the caller may use an idempotency key. One who lacks the role must neither get a stored
/// response nor use up storage, and the calls of sandboxes are safe to repeat without a key.
fn may_claim(caller: &Caller, binding: &Binding, message: &DynamicMessage) -> bool {
    let named = message.get_field_by_name("workspace");
    let workspace = match named.as_deref().and_then(|value| value.as_str()) {
        None => None,
        Some("") => Some(Workspace::default_workspace()),
        // The method refuses a wrong name.
        Some(name) => name.parse().ok(),
    };
    !matches!(caller, Caller::Sandbox(_)) && caller.may(binding.policy.path, workspace.as_ref())
}

fn respond(answer: &[u8]) -> Response {
    Response::new(Body::from(message::framed(answer)))
}
