//! Events reach their receiver through a failover, and a receiver that hangs delays nobody.

use std::collections::BTreeSet;
use std::time::Duration;

use aws_lc_rs::hmac;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_harness::{Cluster, Idp, Mints, Options, Refreshing, eventually};
use evermint_mocks::{Received, Recorder};
use evermint_proto::v1::webhooks_client::WebhooksClient;
use evermint_proto::v1::{CreateWebhookRequest, ListWebhooksRequest, UpdateWebhookRequest};
use http::StatusCode;
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(40);

/// `/app` does not answer its first request, and refuses its second one.
fn respond(request: &Received, earlier: usize) -> Option<Response> {
    let status = match (request.path.as_str(), earlier) {
        ("/gone", _) => StatusCode::GONE,
        ("/hangs", _) | (_, 0) => return None,
        (_, 1) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::NO_CONTENT,
    };
    Some(status.into_response())
}

fn is_signed(secret: &str, request: &Received) -> bool {
    let header = |name| request.headers[name].to_str().unwrap();
    let body = str::from_utf8(&request.body).unwrap();
    let key = STANDARD.decode(&secret["whsec_".len()..]).unwrap();
    let signed = [header("webhook-id"), header("webhook-timestamp"), body].join(".");
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), signed.as_bytes());
    let expected = format!("v1,{}", STANDARD.encode(tag));
    header("webhook-signature")
        .split(' ')
        .any(|s| s == expected)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_survives_the_leader_that_was_sending_it() {
    let receiver = Recorder::responding(respond).await;
    let address = receiver.address();
    let requests = async |count: usize| {
        eventually("the receiver is called", BOUND, async || {
            let all = receiver.received_at("/app");
            let problem = format!("{all:?}");
            (all.len() >= count).then_some(all).ok_or(problem)
        })
        .await
    };

    let idp = Idp::built_in(Duration::from_secs(600)).await;
    let mut cluster = Cluster::start(Options::default()).await;
    let mut secret = String::new();
    for name in ["hangs", "gone", "app"] {
        let request = CreateWebhookRequest {
            name: name.to_owned(),
            url: format!("http://{address}/{name}?key=in-the-query"),
            ..Default::default()
        };
        let create = async |to| {
            WebhooksClient::new(to)
                .create_webhook(request.clone())
                .await
        };
        secret = cluster.admin().call("create", create).await.secret;
    }
    let credential = Refreshing::register(cluster.admin(), &idp, "rt-1", &Mints::default()).await;
    requests(1).await;
    credential.rotate(cluster.admin()).await;
    credential.minted_after(cluster.admin(), 1).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);

    let attempts = requests(3).await;
    let same = |request: &Received| (request.headers["webhook-id"].clone(), request.body.clone());
    assert_eq!(BTreeSet::from_iter(attempts.iter().map(same)).len(), 1);
    assert!(attempts.iter().all(|attempt| is_signed(&secret, attempt)));
    let event: Value = serde_json::from_slice(&attempts[0].body).unwrap();
    assert_eq!(event["type"], "credential.connected");
    assert_eq!(event["data"]["provider"], credential.provider);

    let rotation = UpdateWebhookRequest {
        name: "app".to_owned(),
        rotate_secret: true,
        grace_ms: Some(600_000),
        ..Default::default()
    };
    let update = async |to| {
        WebhooksClient::new(to)
            .update_webhook(rotation.clone())
            .await
    };
    let next = cluster.admin().call("update", update).await.secret;
    idp.revoke(&credential.grant).await;
    credential.rotate(cluster.admin()).await;
    let ended = &requests(4).await[3];
    let event: Value = serde_json::from_slice(&ended.body).unwrap();
    assert_eq!(event["type"], "credential.needs_reauthorization");
    assert!(is_signed(&secret, ended) && is_signed(&next, ended) && secret != next);

    let listed = eventually("the deliveries are recorded", BOUND, async || {
        let request = ListWebhooksRequest::default;
        let list = async |to| WebhooksClient::new(to).list_webhooks(request()).await;
        let all = cluster.admin().call("list", list).await.webhooks;
        let states = Vec::from_iter(all.iter().map(|w| (w.waiting, w.disabled)));
        let text = format!("{all:?}");
        if states == [(0, false), (1, true), (2, false)] {
            Ok(text)
        } else {
            Err(text)
        }
    })
    .await;
    for text in (0..3).map(|n| cluster.replica(n).log()).chain([listed]) {
        assert!(!text.contains("in-the-query") && !text.contains("whsec_"));
    }
}
