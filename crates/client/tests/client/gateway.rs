//! The example gateway of `docs/guides/json-api.md`.
#![allow(clippy::unwrap_used, reason = "tests")]

#[allow(dead_code, reason = "the test does not call its `main`")]
#[path = "../../examples/gateway.rs"]
mod example;

use axum::Router;
use axum::routing::post;
use http::{HeaderMap, StatusCode};
use tokio::net::TcpListener;

use crate::support::{ManualClock, Replica, builder, bundle, ready, until_value};

/// Returns the base URL of the server.
async fn serve(router: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v1", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

async fn echo_for_new_token(headers: HeaderMap, body: String) -> Result<String, StatusCode> {
    if headers["authorization"] == "Bearer new" {
        Ok(body)
    } else {
        Err(StatusCode::UNAUTHORIZED)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_gateway_reports_a_rejected_token_and_uses_the_next() {
    let api = serve(Router::new().route("/v1/chat/completions", post(echo_for_new_token))).await;
    let routed_bundle = |generation, token| {
        let mut bundle = bundle(generation, token);
        bundle.routes[0].base_url.clone_from(&api);
        bundle
    };
    let clock = ManualClock::new();
    let replica = Replica::start(&clock, routed_bundle(7, "old"));
    let (client, mut changes) = ready(builder(&clock, &[&replica])).await;

    let gateway = serve(example::router(client.clone()).unwrap()).await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let call = || {
        http.post(format!("{gateway}/chat/completions"))
            .body("hello")
            .send()
    };

    assert_eq!(
        call().await.unwrap().status(),
        StatusCode::SERVICE_UNAVAILABLE
    );
    assert_eq!(replica.reported()[0].generation, 7);

    replica.serve(routed_bundle(8, "new"));
    until_value(&client, &mut changes, "new").await;
    assert_eq!(call().await.unwrap().text().await.unwrap(), "hello");
}
