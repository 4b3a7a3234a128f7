//! The reads of OAuth clients: checks after a wait, used assertions, and audit records.

use std::time::Duration;

use evermint_core::audit::{AuditEvent, Trail};
use evermint_core::command::{Command, DeleteClient};
use evermint_gateway::testing::START;
use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use reqwest::StatusCode;
use serde_json::json;

use crate::clients::{ASSERTION, GRANT, HOUR, create, post, request, start};
use crate::harness::Harness;

/// Creates a client with a key, and returns a function that signs assertions with a lifetime and a
/// `jti`.
async fn signer(harness: &Harness) -> impl Fn(u64, Option<&str>) -> String + use<> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let login = Some(Login::PublicKey(v1::PublicKeyLogin {
        keys: vec![pair.public_key_pem()],
        audience: "evermint".to_owned(),
    }));
    let id = create(
        harness,
        v1::CreateClientRequest {
            login,
            ..request("signer")
        },
    )
    .await
    .id;
    let key = EncodingKey::from_ec_der(pair.serialized_der());
    move |seconds, jti| {
        let mut claims =
            json!({"iss": id, "sub": id, "aud": "evermint", "exp": START.0 / 1_000 + seconds});
        if let Some(jti) = jti {
            claims["jti"] = json!(jti);
        }
        jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap()
    }
}

async fn works(replica: &Harness, assertion: &str) -> bool {
    let (status, body) = post(
        replica,
        None,
        &[GRANT, ASSERTION, ("client_assertion", assertion)],
    )
    .await;
    assert!(
        status == StatusCode::OK || body["error"] == "invalid_client",
        "{body}"
    );
    status == StatusCode::OK
}

#[tokio::test]
async fn an_assertion_is_short_lived_and_works_once_in_the_whole_cluster() {
    let (first, _) = start().await;
    let (second, sign) = (first.beside().await, signer(&first).await);
    assert!(!works(&first, &sign(10 * 365 * 86_400, Some("decade"))).await);
    assert!(!works(&first, &sign(2 * 3_600, Some("two hours"))).await);
    // An hour is the default of Authlib's `sign_jwt_bearer_assertion`. RFC 7523 does not require a
    // `jti`.
    for (seconds, jti) in [
        (3_600, Some("a")),
        (60, Some("b")),
        (300, None),
        (301, None),
    ] {
        let assertion = sign(seconds, jti);
        assert!(works(&first, &assertion).await, "{seconds} {jti:?}");
        for replica in [&second, &first] {
            assert!(!works(replica, &assertion).await, "{seconds} {jti:?}");
            // ECDSA gives the same claims another signature.
            assert!(
                !works(replica, &sign(seconds, jti)).await,
                "{seconds} {jti:?}"
            );
        }
    }
    assert!(!works(&second, &sign(120, Some("b"))).await);
}

#[tokio::test]
async fn without_the_log_an_assertion_works_once_on_a_replica() {
    let (harness, _) = start().await;
    let sign = signer(&harness).await;
    harness.cluster.cut_off();
    let leaderless = sign(300, Some("leaderless"));
    assert!(works(&harness, &leaderless).await && !works(&harness, &leaderless).await);
}

/// Waits for `count` records of reads, and returns their objects.
async fn recorded(harness: &Harness, count: usize) -> Vec<String> {
    for _ in 0..600 {
        let state = harness.cluster.committed();
        let reads = state
            .audit
            .values()
            .filter_map(|record| match &record.event {
                AuditEvent::Change { command, object } if command == "read-token" => {
                    let by = record.by.as_ref().unwrap();
                    assert_eq!((&*by.who, &*by.from), ("client:default/ci", "127.0.0.1"));
                    assert_eq!(record.trail, Trail::Routine);
                    Some(object.clone())
                }
                _ => None,
            });
        let reads: Vec<_> = reads.collect();
        if reads.len() >= count {
            return reads;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("fewer than {count} records");
}

#[tokio::test]
async fn reads_of_a_client_are_all_counted_in_a_few_records() {
    let (harness, _) = start().await;
    let client = create(&harness, request("ci")).await;
    let read = async |times: usize| {
        for _ in 0..times {
            assert_eq!(
                post(&harness, Some(&client), &[GRANT]).await.0,
                StatusCode::OK
            );
        }
    };
    read(1).await;
    recorded(&harness, 1).await;
    let writes = harness.cluster.log().len();
    read(50).await;
    assert_eq!(harness.cluster.log().len(), writes);
    harness.cluster.push_clock(Duration::from_secs(600));
    recorded(&harness, 2).await;

    let of_crm = v1::ListAuditRequest {
        provider: "crm".to_owned(),
        who: "client:".to_owned(),
        ..Default::default()
    };
    let listed = harness.audit().list_audit(of_crm).await.unwrap();
    assert_eq!(listed.get_ref().records.len(), 2);

    read(3).await;
    harness.shutdown.cancel();
    let expected = [1, 50, 3].map(|count| format!("default/crm CRM_TOKEN reads={count}"));
    assert_eq!(recorded(&harness, 3).await, expected);
}

#[tokio::test]
async fn a_read_that_waited_is_answered_by_the_state_after_the_wait() {
    let (harness, token) = start().await;
    let client = create(&harness, request("ci")).await;
    let replace = || drop(harness.cluster.mint(&token, "at-2", HOUR));
    let delete = || {
        let id = client.id.parse().unwrap();
        let command = Command::DeleteClient(DeleteClient { id });
        harness.cluster.apply(command).outcome.unwrap();
    };
    let changes: [(&dyn Fn(), _); 2] = [(&replace, "at-2"), (&delete, "invalid_client")];
    for (change, expected) in changes {
        harness.cluster.others_know(false);
        let meanwhile = async {
            harness.cluster.until_calls_wait(1).await;
            change();
            harness.cluster.others_know(true);
        };
        let form = [GRANT];
        let ((_, body), ()) = tokio::join!(post(&harness, Some(&client), &form), meanwhile);
        let said = body.get("access_token").unwrap_or(&body["error"]);
        assert_eq!(said, expected);
    }
}

#[tokio::test]
async fn a_replica_that_stays_behind_a_reachable_leader_serves_nothing() {
    let (harness, _) = start().await;
    let client = create(&harness, request("ci")).await;
    harness.cluster.hold();
    let id = client.id.parse().unwrap();
    let deleted = Command::DeleteClient(DeleteClient { id });
    harness.cluster.apply(deleted).outcome.unwrap();
    tokio::time::sleep(evermint_protocol::progress::STALL).await;
    let (status, body) = post(&harness, Some(&client), &[GRANT]).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{body}");
}
