//! A small model gateway, which adds the live token of the default route to chat completions:
//!
//! ```text
//! cargo run --example gateway -- 127.0.0.1:8080 my-gateway https://a:7443 https://b:7443 …
//! ```
//!
//! `EVERMINT_TOKEN_FILE` names the file of the sandbox's token, and `EVERMINT_CA` that of the CA
//! certificate. `docs/guides/json-api.md` explains the set-up.

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use evermint_client::{BoxError, Client, Renewals};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use tokio::net::TcpListener;

const USAGE: &str = "usage: gateway ADDRESS SANDBOX URL…";

#[derive(Clone)]
struct Gateway {
    evermint: Client,
    http: reqwest::Client,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().ok_or(USAGE)?;
    let sandbox = arguments.next().ok_or(USAGE)?;

    let mut builder = Client::builder().sandbox(sandbox).endpoints(arguments);
    if let Ok(workspace) = std::env::var("EVERMINT_WORKSPACE") {
        builder = builder.workspace(workspace);
    }
    if let Some(path) = std::env::var_os("EVERMINT_TOKEN_FILE") {
        builder = builder.sandbox_token_file(path, Renewals::InFile);
    }
    if let Some(path) = std::env::var_os("EVERMINT_CA") {
        builder = builder.ca_certificate(std::fs::read(path)?);
    }
    let client = builder.build()?;
    client.wait_ready().await?;

    axum::serve(TcpListener::bind(address).await?, router(client)?).await?;
    Ok(())
}

pub(crate) fn router(evermint: Client) -> Result<Router, BoxError> {
    let http = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .build()?;
    let router = Router::new().route("/v1/chat/completions", post(forward));
    Ok(router.with_state(Gateway { evermint, http }))
}

async fn forward(
    State(gateway): State<Gateway>,
    body: Bytes,
) -> Result<Response, (StatusCode, String)> {
    // Each call takes a new snapshot, and so gets the newest token.
    let snapshot = gateway.evermint.snapshot();
    let route = snapshot.route("inference.local");
    let route = route.ok_or_else(|| {
        unavailable(
            snapshot
                .ended()
                .unwrap_or("the sandbox has no default route"),
        )
    })?;
    let token = route.token();
    token.usable().map_err(unavailable)?;
    let value = token.value().and_then(|value| value.expose_str());
    let value = value.ok_or_else(|| unavailable("the route has no bearer token"))?;

    let request = gateway
        .http
        .post(format!("{}/chat/completions", route.base_url()));
    let sent = request
        .bearer_auth(value)
        .header(CONTENT_TYPE, "application/json")
        .body(body)
        .send()
        .await;
    let upstream = sent.map_err(|error| (StatusCode::BAD_GATEWAY, error.to_string()))?;

    // The cluster replaces a rejected token, so that the caller's retry can succeed. The API's own
    // error is not passed on, because it may quote the token.
    if upstream.status() == StatusCode::UNAUTHORIZED
        && let Some(generation) = token.generation()
    {
        let report = gateway
            .evermint
            .report(route.provider(), token.key(), generation);
        report.await.map_err(unavailable)?;
        return Err(unavailable("the API has rejected the token"));
    }

    let mut response = Response::builder().status(upstream.status());
    if let Some(content_type) = upstream.headers().get(CONTENT_TYPE) {
        response = response.header(CONTENT_TYPE, content_type);
    }
    response
        .body(Body::from_stream(upstream.bytes_stream()))
        .map_err(unavailable)
}

fn unavailable(reason: impl ToString) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
}
