//! `/admin`: the functions of [`Handle`] that the tests of a cluster call over HTTP. There is no
//! authentication. Times are seconds in the configuration of clients, and milliseconds elsewhere.
//!
//! The tests' other issuer, which is built on the `oidc-provider` library, has these calls too,
//! so that one test client controls both. A *family* is one refresh token with all the tokens that
//! descend from it. A *held* request is one that a scripted fault has paused until it is released.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::desk::Desk;
use crate::{Client, Family, Fault, Handle, History, Overlap, Release};

/// Maximum wait of `GET /admin/held`, in milliseconds.
const HELD_WAIT_MS_MAX: u64 = 60_000;
/// Maximum number of families that one `POST /admin/seed` creates.
const SEED_MAX: u32 = 100_000;

/// Extracts the issuer's shared state.
type Desks = State<Arc<Desk>>;

pub(crate) fn router() -> Router<Arc<Desk>> {
    Router::new()
        .route("/health", get(health))
        .route("/client", post(client))
        .route("/seed", post(seed))
        .route("/ttl", post(ttl))
        .route("/latency", post(latency))
        .route("/revoke", post(revoke))
        .route("/fault", post(fault).delete(clear_faults))
        .route("/held", get(held))
        .route("/release", post(release))
        .route("/history", get(history))
        .route("/overlaps", get(overlaps))
        .route("/families", get(families))
}

fn handle(State(desk): Desks) -> Handle {
    Handle::new(desk)
}

fn not_found(what: &str) -> Response {
    (StatusCode::NOT_FOUND, Json(json!({ "error": what }))).into_response()
}

async fn health(desk: Desks) -> Json<Value> {
    Json(json!({ "ok": true, "issuer": handle(desk).url() }))
}

/// Registers or replaces a client.
async fn client(desk: Desks, Json(client): Json<Client>) -> Json<Value> {
    let registered = json!({ "registered": client.id });
    handle(desk).register(client);
    Json(registered)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Seed {
    client_id: String,
    /// Number of families to create.
    #[serde(default = "one")]
    n: u32,
}

fn one() -> u32 {
    1
}

/// Creates families and returns their first refresh tokens. Registers an unknown client with the
/// secret `<client_id>-secret`.
async fn seed(desk: Desks, Json(seed): Json<Seed>) -> Response {
    let is_registered = desk.lock().ledger.client(&seed.client_id).is_some();
    let handle = handle(desk);
    if seed.n > SEED_MAX {
        return (
            StatusCode::BAD_REQUEST,
            Json(json!({ "error": "n is too large" })),
        )
            .into_response();
    }
    if !is_registered {
        let secret = format!("{}-secret", seed.client_id);
        handle.register(Client::new(&seed.client_id).secret(secret));
    }
    let seeded: Vec<_> = (0..seed.n)
        .filter_map(|_| handle.seed_again(&seed.client_id))
        .collect();
    Json(seeded).into_response()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ttl {
    client_id: String,
    access: Option<f64>,
    refresh: Option<f64>,
}

/// Sets the lifetimes of a client's next access and refresh tokens.
async fn ttl(desk: Desks, Json(ttl): Json<Ttl>) -> Response {
    let seconds = |value: Option<f64>| value.map(Duration::try_from_secs_f64).transpose();
    let (Ok(access), Ok(refresh)) = (seconds(ttl.access), seconds(ttl.refresh)) else {
        return (
            StatusCode::BAD_REQUEST,
            Json(json!({ "error": "not a duration" })),
        )
            .into_response();
    };
    if handle(desk).ttl(&ttl.client_id, access, refresh) {
        Json(json!({ "ok": true })).into_response()
    } else {
        not_found("no such client")
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Milliseconds {
    ms: u64,
}

async fn latency(desk: Desks, Json(time): Json<Milliseconds>) -> Json<Value> {
    handle(desk).latency(Duration::from_millis(time.ms));
    Json(json!({ "ok": true }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Revoke {
    grant_id: String,
}

async fn revoke(desk: Desks, Json(revoke): Json<Revoke>) -> Response {
    if handle(desk).revoke(&revoke.grant_id) {
        Json(json!({ "revoked": revoke.grant_id })).into_response()
    } else {
        not_found("no such family")
    }
}

async fn fault(desk: Desks, Json(fault): Json<Fault>) -> Json<Value> {
    handle(desk).fault(fault);
    Json(json!({ "ok": true }))
}

async fn clear_faults(desk: Desks) -> Json<Value> {
    handle(desk).clear_faults();
    Json(json!({ "ok": true }))
}

#[derive(Deserialize)]
struct Waiting {
    client: Option<String>,
    /// With `client`: maximum wait for a held request.
    #[serde(default)]
    wait_ms: u64,
}

/// Lists the held requests. With `client`, lists only those of that client, and first waits for
/// one.
async fn held(desk: Desks, Query(waiting): Query<Waiting>) -> Json<Value> {
    let handle = handle(desk);
    let Some(client) = waiting.client else {
        return Json(json!(handle.holding()));
    };
    let bound = Duration::from_millis(waiting.wait_ms.min(HELD_WAIT_MS_MAX));
    // The returned list shows whether the request came in time.
    let _ = tokio::time::timeout(bound, handle.held(&client)).await;
    let held: Vec<_> = handle
        .holding()
        .into_iter()
        .filter(|held| held.client.as_deref() == Some(&client))
        .collect();
    Json(json!(held))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Releasing {
    client: Option<String>,
    /// Whether the requests continue or their connections are closed.
    #[serde(default, rename = "as")]
    how: Release,
}

async fn release(desk: Desks, Json(releasing): Json<Releasing>) -> Json<Value> {
    let handle = handle(desk);
    let released = match &releasing.client {
        Some(client) => handle.release(client, releasing.how),
        None => handle.release_all(releasing.how),
    };
    Json(json!({ "released": released }))
}

async fn history(desk: Desks) -> Json<History> {
    Json(handle(desk).history())
}

/// Lists the pairs of token requests of one client that were open at the same time.
async fn overlaps(desk: Desks) -> Json<Vec<Overlap>> {
    Json(handle(desk).history().overlaps())
}

async fn families(desk: Desks) -> Json<Vec<Family>> {
    Json(handle(desk).families())
}
