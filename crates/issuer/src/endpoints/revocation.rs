//! The revocation endpoint ([RFC 7009](https://www.rfc-editor.org/rfc/rfc7009)). It has the same
//! client authentication as the token endpoint, and accepts unknown tokens.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::desk::Desk;
use crate::endpoints::refusal::{Code, Refusal};
use crate::endpoints::request::TokenRequest;

/// `POST /revoke`: revokes a refresh token with all other tokens of its grant, or a single access
/// token.
pub(crate) async fn revoke(
    State(desk): State<Arc<Desk>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let request = TokenRequest::parse(&headers, &body);
    match decide(&desk, &request) {
        Ok(()) => StatusCode::OK.into_response(),
        Err(refusal) => {
            let status = StatusCode::from_u16(refusal.code.status());
            let error = json!({
                "error": refusal.code.name(),
                "error_description": refusal.description,
            });
            (status.unwrap_or(StatusCode::BAD_REQUEST), Json(error)).into_response()
        }
    }
}

/// Authenticates the client, and revokes the token if it belongs to that client.
fn decide(desk: &Desk, request: &TokenRequest) -> Result<(), Refusal> {
    let claimed = request.claimed_client();
    let claimed =
        claimed.ok_or(Code::InvalidClient { challenge: false }.because("client_id is missing"))?;
    let token = request.field("token");
    let token = token.ok_or(Code::InvalidRequest.because("token is missing"))?;
    desk.change(|state| {
        request.authenticate(state.ledger.client(&claimed))?;
        let unix_ms = desk.now().unix_ms;
        state.ledger.end(unix_ms, &claimed, token);
        Ok(())
    })
}
