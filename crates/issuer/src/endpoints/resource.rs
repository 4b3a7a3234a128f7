//! Endpoints of the test issuer that show whether an access token works: two resources that require
//! one.
//!
//! Each reports the token's *generation*, which grows by one with each new token of a grant. So a
//! test can see which token a caller used.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::desk::Desk;
use crate::ledger::AccessToken;

/// `GET /resource`: returns the client and the generation of the bearer token.
pub(crate) async fn resource(
    State(desk): State<Arc<Desk>>,
    headers: HeaderMap,
) -> Result<Json<AccessToken>, InvalidToken> {
    bearer(&desk, &headers).map(Json)
}

/// `POST /v1/chat/completions`: returns the generation of the caller's token as the text of a
/// model, in the format of OpenAI's API.
pub(crate) async fn model(
    State(desk): State<Arc<Desk>>,
    headers: HeaderMap,
) -> Result<Json<Value>, InvalidToken> {
    let token = bearer(&desk, &headers)?;
    let content = format!(
        "Your token is live. Its generation is {}.",
        token.generation
    );
    Ok(Json(json!({
        "id": "chatcmpl-1",
        "object": "chat.completion",
        "created": desk.now().unix_ms / 1000,
        "model": "test-model",
        "choices": [{
            "index": 0,
            "message": {"role": "assistant", "content": content},
            "finish_reason": "stop",
        }],
        "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2},
    })))
}

/// The error for a request without a valid access token ([RFC 6750 §3.1]).
///
/// [RFC 6750 §3.1]: https://www.rfc-editor.org/rfc/rfc6750#section-3.1
pub(crate) struct InvalidToken {
    challenge: &'static str,
}

impl IntoResponse for InvalidToken {
    fn into_response(self) -> Response {
        let headers = [(header::WWW_AUTHENTICATE, self.challenge)];
        let body = Json(json!({ "error": "invalid_token" }));
        (StatusCode::UNAUTHORIZED, headers, body).into_response()
    }
}

/// Returns the valid access token of the `Authorization` header.
fn bearer(desk: &Desk, headers: &HeaderMap) -> Result<AccessToken, InvalidToken> {
    let token = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok())
        .and_then(|value| value.split_once(' '))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        .map(|(_, token)| token.trim())
        .ok_or(InvalidToken {
            challenge: "Bearer",
        })?;
    let state = desk.lock();
    let now = state.ledger_time(desk.now());
    let live = state.ledger.active(now, token).cloned();
    live.ok_or(InvalidToken {
        challenge: "Bearer error=\"invalid_token\"",
    })
}
