//! The HTTP API, on the same port as gRPC: OAuth 2.0, reads of single tokens, and the pages of
//! logins.

mod issuer;
pub(crate) mod login_pages;
mod login_view;
pub(crate) mod response;
pub(crate) mod tokens;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};

use crate::api::{json, oauth};
use crate::auth::client::TOKEN_PATH;
use crate::transport::http::HttpServer;

/// Routes the paths of OAuth, of token reads and of the OpenAPI document. Other paths can be
/// documents of the cluster's OpenID issuer.
pub(crate) fn router(server: Arc<HttpServer>) -> Router {
    Router::new()
        .route(TOKEN_PATH, post(oauth::token))
        .route(oauth::METADATA_PATH, get(oauth::metadata))
        .route("/v1/token", get(tokens::read))
        .route("/v1/token/{provider}", get(tokens::read))
        .route("/v1/token/{provider}/{key}", get(tokens::read))
        .route(json::OPENAPI_PATH, get(json::openapi))
        .fallback(issuer::document)
        .with_state(server)
}
