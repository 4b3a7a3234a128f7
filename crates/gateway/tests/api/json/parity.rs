//! Both APIs have the same methods, errors, limits and audit records.

use std::collections::BTreeSet;

use evermint_core::audit::AuditEvent;
use evermint_core::secret::Secret;
use evermint_gateway::{AdminToken, Bounds, Config, METHODS, REASON};
use prost_reflect::{DynamicMessage, Kind, Value};
use reqwest::{Method, StatusCode};
use serde_json::json;
use tonic::Status;

use super::{JsonApi, ok, send, write};
use crate::access::guarded;
use crate::calls::{answer, bearer, call, sandbox_token};
use crate::clients::http;
use crate::harness::{Harness, config};
use crate::idp::claims;

/// A stream in both directions has no form in JSON.
fn grpc_methods() -> impl Iterator<Item = &'static str> {
    let paths = METHODS.iter().map(|method| method.path);
    paths.filter(|path| path.starts_with("/evermint.") && !path.ends_with("Subscriptions/Follow"))
}

#[tokio::test]
async fn the_document_has_each_grpc_method_and_otherwise_only_reads_of_tokens() {
    let harness = Harness::start().await;
    let api = JsonApi::of(&harness).await;
    let operations = api.operations();
    let operations = operations.filter(|(path, ..)| !path.starts_with("/v1/token/"));
    let documented = operations.map(|(path, _, o)| o["x-grpc-method"].as_str().unwrap_or(path));
    let documented: BTreeSet<&str> = documented.collect();
    assert_eq!(documented, grpc_methods().collect::<BTreeSet<_>>());
}

/// A request about objects of `team-b` that do not exist.
fn about_nothing(api: &JsonApi, grpc: &str) -> Vec<u8> {
    let (service, name) = grpc[1..].split_once('/').unwrap();
    let service = api.pool.get_service_by_name(service).unwrap();
    let input = service
        .methods()
        .find(|m| m.name() == name)
        .unwrap()
        .input();
    let mut message = DynamicMessage::new(input.clone());
    for field in input.fields().filter(|f| !f.is_list()) {
        let value = match (field.name(), field.kind()) {
            ("workspace", _) => Value::String("team-b".to_owned()),
            (
                "name" | "id" | "provider" | "sandbox" | "credential_key" | "connector" | "user",
                Kind::String,
            ) => Value::String("x".to_owned()),
            ("replica", _) => Value::U64(9),
            _ => continue,
        };
        message.set_field(&field, value);
    }
    prost::Message::encode_to_vec(&message)
}

#[tokio::test]
async fn each_caller_gets_the_same_error_from_each_method_in_both_apis() {
    let (harness, signer) = guarded().await;
    let api = JsonApi::of(&harness).await;
    let sandbox = sandbox_token(&harness, "the-operator", "box").await;
    let operators = ["nothing", "editor-a", "reader-all"].map(|c| signer.sign(&claims(c)));
    let tokens = operators.into_iter().chain([sandbox, "wrong".to_owned()]);
    let logins: Vec<_> = tokens.map(|t| Some(bearer(&t))).chain([None]).collect();
    let error = |result: Result<Vec<u8>, Status>| {
        let status = result.err()?;
        let reason = status.metadata().get(REASON)?.to_str().unwrap().to_owned();
        Some((reason, status.message().to_owned()))
    };
    let mut reasons = BTreeSet::new();
    for path in grpc_methods() {
        let message = about_nothing(&api, path);
        for login in &logins {
            let login = login.as_deref();
            let json = error(api.answer(path, login, &message).await);
            let grpc = error(answer(&harness.channel, path, login, message.clone()).await);
            assert_eq!(json, grpc, "{path}");
            reasons.insert(json.map(|(reason, _)| reason).unwrap_or_default());
        }
    }
    for reason in ["", "unauthenticated", "role-missing", "not-found"] {
        assert!(reasons.contains(reason), "{reason:?} in {reasons:?}");
    }
}

#[tokio::test]
async fn a_change_has_the_same_audit_record() {
    let (harness, _) = guarded().await;
    let create = write(
        &harness,
        Method::POST,
        "/v1/sandboxes",
        &json!({"name": "a"}),
    );
    ok(create.bearer_auth("the-operator")).await;
    sandbox_token(&harness, "the-operator", "b").await;
    let state = harness.cluster.committed();
    let records = state.audit.values().filter(
        |r| matches!(&r.event, AuditEvent::Change { command, .. } if command == "create-sandbox"),
    );
    let callers: Vec<_> = records.map(|record| record.by.clone().unwrap()).collect();
    assert_eq!(callers.len(), 2);
    assert_eq!(callers[0], callers[1]);
    assert_eq!(callers[0].from, "127.0.0.1");
}

#[tokio::test]
async fn both_apis_share_the_limits() {
    let bounds = Bounds {
        request_bytes: 1_000,
        calls_per_second: 1,
        calls_burst: 3,
        ..Bounds::default()
    };
    // Only callers with a login are counted.
    let admin = Some(AdminToken::new(&Secret::from("the-operator")));
    let harness = Harness::with(Config {
        bounds,
        admin,
        ..config()
    })
    .await;
    let long = json!({"name": "x".repeat(2_000)});
    let create = write(&harness, Method::POST, "/v1/sandboxes", &long);
    let (status, _) = send(create.bearer_auth("the-operator")).await;
    assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);

    // A slow machine earns calls meanwhile.
    for _ in 0..20 {
        let list = http(&harness, Method::GET, "/v1/providers").bearer_auth("the-operator");
        let (path, login) = (
            "/evermint.v1.Providers/ListProviders",
            bearer("the-operator"),
        );
        let calls = (0..10).map(|_| call(&harness, path, Some(&login)));
        futures::future::join_all(calls).await;
        let answer = list.send().await.unwrap();
        if answer.status() == StatusCode::TOO_MANY_REQUESTS {
            assert!(answer.headers().contains_key("retry-after"));
            return;
        }
        // Requests of the JSON API alone stay within the limit.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    panic!("calls over gRPC do not count for the JSON API");
}
