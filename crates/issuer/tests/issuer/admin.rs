//! Tests of the HTTP API that controls the issuer.

use std::time::Duration;

use evermint_issuer::{Config, End, History, Issuer};
use serde_json::{Value, json};

use crate::support::*;

async fn get(url: &str, path: &str) -> Value {
    reply(http().get(format!("{url}/admin{path}")))
        .await
        .unwrap()
        .body
}

async fn posted(url: &str, path: &str, body: Value) -> Reply {
    let request = http()
        .post(format!("{url}/admin{path}"))
        .header("content-type", "application/json");
    reply(request.body(body.to_string())).await.unwrap()
}

async fn tell(url: &str, path: &str, body: Value) -> Value {
    let answer = posted(url, path, body).await;
    assert_eq!(answer.status, 200, "{path} {:?}", answer.body);
    answer.body
}

/// Refreshes as `rt-007` with the secret from `/admin/seed`.
async fn refresh_as_seeded(url: &str, token: &str) -> reqwest::Result<Reply> {
    let form = [("grant_type", "refresh_token"), ("refresh_token", token)];
    reply(
        http()
            .post(format!("{url}/token"))
            .basic_auth("rt-007", Some("rt-007-secret"))
            .form(&form),
    )
    .await
}

#[tokio::test]
async fn a_test_out_of_process_seeds_faults_releases_and_reads_the_evidence() {
    let (issuer, _) = issuer().await;
    let url = issuer.url().to_owned();
    let seeded = tell(&url, "/seed", json!({ "client_id": "rt-007", "n": 2 })).await;
    let token = seeded[0]["refresh_token"].as_str().unwrap().to_owned();
    tell(&url, "/ttl", json!({ "client_id": "rt-007", "access": 2 })).await;
    tell(
        &url,
        "/fault",
        json!({ "client": "rt-007", "grant": "refresh_token", "mode": "hold_after", "count": 1 }),
    )
    .await;

    let request = tokio::spawn({
        let (url, token) = (url.clone(), token.clone());
        async move { refresh_as_seeded(&url, &token).await }
    });
    let held = get(&url, "/held?client=rt-007&wait_ms=10000").await;
    assert_eq!(held[0]["mode"], "hold_after");
    let reused = refresh_as_seeded(&url, &token).await.unwrap();
    assert_eq!(reused.status, 400);
    assert_eq!(
        tell(&url, "/release", json!({ "client": "rt-007" })).await,
        json!({ "released": 1 })
    );
    assert_eq!(request.await.unwrap().unwrap().body["expires_in"], 2);

    let overlaps = get(&url, "/overlaps").await;
    assert_eq!(
        overlaps,
        json!([{ "of": "rt-007", "first": 1, "second": 2 }])
    );
    let families = get(&url, "/families").await;
    let seeded = families.as_array().unwrap().iter();
    assert_eq!(seeded.filter(|f| f["client"] == "rt-007").count(), 2);
    assert_eq!(
        issuer
            .handle()
            .history()
            .presentations()
            .into_values()
            .next(),
        Some(2)
    );

    let history: History = serde_json::from_value(get(&url, "/history").await).unwrap();
    assert_eq!(history.overlaps().len(), 1);
    assert!(
        history
            .records()
            .all(|record| record.end == Some(End::Answered))
    );
}

#[tokio::test]
async fn a_client_can_be_made_over_http() {
    let (issuer, _) = issuer().await;
    let url = issuer.url();
    let client = json!({ "client_id": "rt-007", "client_secret": "rt-007-secret", "grace": 30, "expires_in": "text" });
    tell(url, "/client", client).await;
    let seeded = tell(url, "/seed", json!({ "client_id": "rt-007" })).await;
    let token = seeded[0]["refresh_token"].as_str().unwrap();
    assert_eq!(
        refresh_as_seeded(url, token).await.unwrap().body["expires_in"],
        "60"
    );
    assert_eq!(
        refresh_as_seeded(url, token).await.unwrap().status,
        200,
        "within grace"
    );
    issuer.handle().advance(Duration::from_millis(30_001));
    assert_eq!(refresh_as_seeded(url, token).await.unwrap().status, 400);

    let grant_id = seeded[0]["grant_id"].clone();
    tell(url, "/revoke", json!({ "grant_id": grant_id })).await;
    let unknown = posted(url, "/revoke", json!({ "grant_id": "none" })).await;
    assert_eq!(unknown.status, 404);
}

#[tokio::test]
async fn admin_is_absent_unless_asked_for() {
    let issuer = Issuer::start(Config::default()).await.unwrap();
    assert_eq!(
        reply(http().get(format!("{}/admin/health", issuer.url())))
            .await
            .unwrap()
            .status,
        404
    );
}
