//! Writes that are repeated with an idempotency key.

use std::time::Duration;

use evermint_core::command::Command;
use evermint_core::idempotency::KEY_LIFETIME;
use evermint_core::port::ProposeError;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};

use super::{ok, send, write};
use crate::access::guarded;
use crate::clients::start;
use crate::harness::Harness;
use crate::idp::claims;

fn post(harness: &Harness, key: &str, path: &str, body: &Value) -> RequestBuilder {
    write(harness, Method::POST, path, body).header("idempotency-key", key)
}

fn client(harness: &Harness, key: &str, name: &str) -> RequestBuilder {
    let body = json!({"name": name, "credentials": ["crm"]});
    post(harness, key, "/v1/clients", &body)
}

#[tokio::test]
async fn a_repeated_write_gets_the_first_answer_from_any_replica() {
    let (harness, _) = start().await;
    let first = ok(client(&harness, "k", "ci")).await;
    let writes = harness.cluster.log().len();
    let other = harness.beside().await;
    let again = client(&other, "k", "ci").send().await.unwrap();
    assert_eq!(again.headers()["idempotent-replayed"], "true");
    assert_eq!(again.text().await.unwrap(), first.to_string());
    assert_eq!(harness.cluster.log().len(), writes);

    let secret = first["secret"].as_str().unwrap().as_bytes();
    for (key, record) in harness.cluster.committed().records() {
        let has_secret = record.windows(secret.len()).any(|part| part == secret);
        assert!(!has_secret, "{key:?}");
    }
    let (status, error) = send(client(&harness, "k", "another")).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert_eq!(error["error"], "idempotency-key-reused");

    harness.cluster.push_clock(KEY_LIFETIME);
    ok(client(&harness, "k", "another")).await;
    assert_eq!(harness.cluster.committed().clients.len(), 2);
}

#[tokio::test]
async fn the_order_of_fields_and_entries_does_not_make_another_request() {
    let (harness, _) = start().await;
    let entries: Vec<_> = (0..20).map(|n| format!(r#""x-{n}": "v""#)).collect();
    let reversed: Vec<_> = entries.iter().rev().cloned().collect();
    let mut answers = Vec::new();
    for config in [entries.join(","), reversed.join(", ")] {
        let body = format!(
            r#"{{"name": "p", "type": "generic", "config": {{{config}}}, "credentials": {{"K": {{"value": "v"}}}}}}"#
        );
        answers.push(ok(post(&harness, "k", "/v1/providers", &Value::Null).body(body)).await);
    }
    assert_eq!(answers[0], answers[1]);
}

#[tokio::test]
async fn simultaneous_requests_with_one_key_write_once() {
    let (harness, _) = start().await;
    let other = harness.beside().await;
    ok(client(&harness, "create", "ci")).await;
    let rotate = |at: &Harness| {
        send(post(
            at,
            "k",
            "/v1/clients/ci:rotate",
            &json!({"keep_old_ms": 0}),
        ))
    };
    let replicas = [&harness, &other].repeat(8);
    let answers = futures::future::join_all(replicas.into_iter().map(rotate)).await;
    let (_, expected) = rotate(&harness).await;
    assert!(expected["secret"].is_string());
    for (_, answer) in answers {
        let is_early = answer["error"] == "idempotency-key-in-use";
        assert!(is_early || answer == expected, "{answer}");
    }
    let log = harness.cluster.log();
    let is_rotation = |command: &&Command| matches!(command, Command::RotateClientSecret(_));
    assert_eq!(log.iter().filter(is_rotation).count(), 1);
}

#[tokio::test]
async fn a_request_that_changed_nothing_frees_its_key() {
    let (harness, _) = start().await;
    let body = json!({"name": "box", "providers": ["later"]});
    let create = || post(&harness, "k", "/v1/sandboxes", &body);
    assert_eq!(send(create()).await.0, StatusCode::NOT_FOUND);
    harness.provider("later", "KEY", "value").await;
    let lost = ProposeError::Unknown("the leader was killed".to_owned());
    harness.cluster.fail_next(lost);
    assert_eq!(send(create()).await.1["error"], "no-leader");
    ok(create()).await;
}

#[tokio::test]
async fn a_write_whose_replica_failed_before_its_answer_was_stored_is_not_run_again() {
    let (harness, _) = start().await;
    ok(client(&harness, "k", "ci")).await;
    harness.cluster.push_clock(KEY_LIFETIME);
    let mut log = harness.cluster.log().into_iter();
    let claim = log.find(|command| matches!(command, Command::ClaimIdempotencyKey(_)));
    harness.cluster.apply(claim.unwrap()).outcome.unwrap();

    let (_, error) = send(client(&harness, "k", "ci")).await;
    assert_eq!(error["error"], "idempotency-key-in-use");
    harness.cluster.push_clock(Duration::from_secs(600));
    let (status, error) = send(client(&harness, "k", "ci")).await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert_eq!(error["error"], "idempotency-key-unanswered");
}

#[tokio::test]
async fn an_answer_is_repeated_only_for_its_caller_while_it_has_the_role() {
    let (harness, signer) = guarded().await;
    let body = json!({"workspace": "team-a", "name": "box"});
    let create = |token: &str| send(post(&harness, "k", "/v1/sandboxes", &body).bearer_auth(token));
    let (editor, moved) = (claims("editor-a"), claims("editor-b"));
    assert_eq!(editor["sub"], moved["sub"]);
    assert_eq!(create(&signer.sign(&editor)).await.0, StatusCode::OK);
    assert_eq!(create("the-operator").await.1["error"], "already-exists");
    assert_eq!(
        create(&signer.sign(&moved)).await.1["error"],
        "role-missing"
    );
    assert_eq!(create(&signer.sign(&editor)).await.0, StatusCode::OK);
}
