//! The public documents of the cluster's OpenID issuer.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use evermint_core::cluster_issuer::{DISCOVERY_PATH, JWKS_PATH};

use super::response;
use crate::operations::cluster::identity::{discovery, jwks};
use crate::transport::http::HttpServer;

/// Serves the discovery document and the key set, both at the root and below the path of the
/// issuer's URL, because a proxy may keep or remove that path. Any other path gets a 404.
pub(super) async fn document(State(server): State<Arc<HttpServer>>, request: Request) -> Response {
    let replica = &server.operations.replica;
    let state = replica.latest();
    let Some(issuer) = &state.issuer else {
        return response::not_found();
    };
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return response::not_found();
    }

    let issuer_path = issuer
        .url
        .splitn(4, '/')
        .nth(3)
        .map_or_default(|path| format!("/{path}"));
    let path = request.uri().path();
    let (name, body) = match path.strip_prefix(&issuer_path).unwrap_or(path) {
        DISCOVERY_PATH => ("GET /.well-known/openid-configuration", discovery(issuer)),
        JWKS_PATH => ("GET /.well-known/jwks.json", jwks(issuer, replica.now())),
        _ => return response::not_found(),
    };
    // A replica that is cut off would go on publishing a revoked key.
    let answer = replica
        .check_staleness()
        .map(|_| response::json(StatusCode::OK, &body));
    server.begin(name, &request).end(answer, |error| {
        response::refuse(
            error,
            StatusCode::SERVICE_UNAVAILABLE,
            error.reason.as_str(),
        )
    })
}
