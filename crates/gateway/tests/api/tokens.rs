//! Sandbox tokens: creation, renewal, revocation, and misuse.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::secret::Secret;
use evermint_gateway::testing::START;
use evermint_gateway::{AdminToken, Config, REASON};
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::sandbox_tokens_client::SandboxTokensClient;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::calls::{by, call};
use crate::harness::{Harness, config, strings};
use crate::idp::{ISSUER, Idp, Signer};
use crate::server::soon;

const ADMIN: &str = "the-operator";
const DAY: Duration = Duration::from_secs(24 * 3_600);

async fn guarded() -> Harness {
    let admin = Some(AdminToken::new(&Secret::from(ADMIN)));
    let mut config = Config { admin, ..config() };
    config.limits.heartbeat = Duration::from_millis(300);
    Harness::with(config).await
}

fn tokens(harness: &Harness) -> SandboxTokensClient<Channel> {
    SandboxTokensClient::new(harness.channel.clone())
}

async fn sandbox(harness: &Harness, name: &str) -> v1::Sandbox {
    let create = v1::CreateSandboxRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    let mut sandboxes = SandboxesClient::new(harness.channel.clone());
    let created = sandboxes.create_sandbox(by(ADMIN, create)).await.unwrap();
    created.into_inner().sandbox.unwrap()
}

async fn issue(harness: &Harness, name: &str) -> v1::IssueSandboxTokenResponse {
    let issue = v1::IssueSandboxTokenRequest {
        sandbox: name.to_owned(),
        ..Default::default()
    };
    let issued = tokens(harness).issue_sandbox_token(by(ADMIN, issue)).await;
    issued.unwrap().into_inner()
}

async fn read(harness: &Harness, token: &str, name: &str) -> Result<v1::Bundle, Status> {
    let get = v1::GetBundleRequest {
        sandbox: name.to_owned(),
        ..Default::default()
    };
    let mut bundles = BundlesClient::new(harness.channel.clone());
    let got = bundles.get_bundle(by(token, get)).await?;
    Ok(got.into_inner().bundle.unwrap())
}

#[tokio::test]
async fn the_authorization_header_is_a_bearer_token_to_the_letter() {
    let harness = guarded().await;
    let path = "/evermint.v1.Providers/ListProviders";
    for (header, message) in [
        (Some("Bearer the-operator"), None),
        (None, Some("missing authorization header")),
        (Some("Bearer the-operato"), Some("invalid token")),
        (Some("Bearer the-operatorr"), Some("invalid token")),
        (Some("Bearer "), Some("invalid token")),
        (Some("Bearer a.b.c"), Some("invalid token")),
        (
            Some("bearer the-operator"),
            Some("the authorization header is not a bearer token"),
        ),
        (
            Some("Basic dGhlLW9wZXJhdG9y"),
            Some("the authorization header is not a bearer token"),
        ),
    ] {
        let refused = call(&harness, path, header).await.err();
        let said = refused.as_ref().map(Status::message);
        assert_eq!(said, message, "{header:?}");
    }
}

#[tokio::test]
async fn a_sandbox_reads_its_own_bundle_by_any_name_and_no_other() {
    let harness = guarded().await;
    let (own, other) = (
        sandbox(&harness, "own").await,
        sandbox(&harness, "other").await,
    );
    let token = issue(&harness, "own").await.token;
    for name in ["", "own", own.id.as_str()] {
        read(&harness, &token, name).await.unwrap();
    }
    for name in ["other", other.id.as_str(), "nowhere"] {
        let refused = read(&harness, &token, name).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{name}");
        assert_eq!(
            refused.message(),
            "a sandbox may read its own bundle, and no other"
        );
    }
}

#[tokio::test]
async fn a_token_is_renewed_while_it_is_good() {
    let harness = guarded().await;
    sandbox(&harness, "box").await;
    let first = issue(&harness, "box").await;
    assert_eq!(
        first.expires_at_ms / 1_000,
        first.server_time_ms / 1_000 + 3_600
    );
    let renew = |token: String| {
        let mut tokens = tokens(&harness);
        async move {
            let renew = by(&token, v1::RenewSandboxTokenRequest {});
            tokens.renew_sandbox_token(renew).await
        }
    };
    harness.cluster.push_clock(Duration::from_secs(3_000));
    let second = renew(first.token.clone()).await.unwrap().into_inner();
    assert!(second.expires_at_ms > first.expires_at_ms);
    harness.cluster.push_clock(Duration::from_secs(601));
    let late = renew(first.token.clone()).await.unwrap_err();
    assert_eq!(late.code(), Code::Unauthenticated);
    assert_eq!(late.message(), "the token has expired");
    assert_eq!(late.metadata().get(REASON).unwrap(), "token-expired");
    read(&harness, &second.token, "").await.unwrap();
}

#[tokio::test]
async fn a_stolen_token_cannot_be_renewed_for_ever() {
    let harness = guarded().await;
    sandbox(&harness, "box").await;
    let mut token = issue(&harness, "box").await.token;
    let mut passed = Duration::ZERO;
    let refused = loop {
        let renew = by(&token, v1::RenewSandboxTokenRequest {});
        match tokens(&harness).renew_sandbox_token(renew).await {
            Ok(renewed) => token = renewed.into_inner().token,
            Err(refused) => break refused,
        }
        let pause = Duration::from_secs(3_500);
        harness.cluster.push_clock(pause);
        passed += pause;
        assert!(passed < DAY * 31, "renewed for {passed:?}");
    };
    assert_eq!(refused.metadata().get(REASON).unwrap(), "token-expired");
    assert!(passed > DAY * 29, "renewed for {passed:?}");
}

#[tokio::test]
async fn a_thief_who_renews_a_token_beside_its_sandbox_is_recorded() {
    let harness = guarded().await;
    sandbox(&harness, "box").await;
    let stolen = issue(&harness, "box").await.token;
    let mut holders = [stolen.clone(), stolen];
    let recorded = soon("a record of two holders", async || {
        for token in &mut holders {
            let renew = by(token, v1::RenewSandboxTokenRequest {});
            let renewed = tokens(&harness).renew_sandbox_token(renew).await;
            *token = renewed.unwrap().into_inner().token;
        }
        let list = by(ADMIN, v1::ListAuditRequest::default());
        let trail = harness.audit().list_audit(list).await.unwrap();
        let mut records = trail.into_inner().records.into_iter();
        records.find(|record| {
            let command = record.fields.get("command");
            command.is_some_and(|command| command == "two-holders-of-a-sandbox-token")
        })
    });
    assert_eq!(recorded.await.fields["object"], "default/box");
}

#[tokio::test]
async fn revoked_tokens_open_nothing_and_end_their_streams() {
    let harness = guarded().await;
    sandbox(&harness, "box").await;
    let old = issue(&harness, "box").await.token;
    let mut bundles = BundlesClient::new(harness.channel.clone());
    let watch = by(&old, v1::WatchBundleRequest::default());
    let mut stream = bundles.watch_bundle(watch).await.unwrap().into_inner();
    assert!(stream.message().await.unwrap().is_some());

    let revoke = v1::RevokeSandboxTokensRequest {
        sandbox: "box".to_owned(),
        ..Default::default()
    };
    let mut tokens = tokens(&harness);
    tokens
        .revoke_sandbox_tokens(by(ADMIN, revoke))
        .await
        .unwrap();
    let refused = read(&harness, &old, "").await.unwrap_err();
    assert_eq!(refused.message(), "the token was revoked");
    let ended = stream.message().await.unwrap_err();
    assert_eq!(ended.metadata().get(REASON).unwrap(), "token-revoked");

    let new = issue(&harness, "box").await.token;
    read(&harness, &new, "").await.unwrap();
}

#[tokio::test]
async fn a_deleted_sandbox_is_let_in_no_more() {
    let harness = guarded().await;
    sandbox(&harness, "box").await;
    let token = issue(&harness, "box").await.token;
    let delete = v1::DeleteSandboxRequest {
        name: "box".to_owned(),
        ..Default::default()
    };
    let mut sandboxes = SandboxesClient::new(harness.channel.clone());
    sandboxes.delete_sandbox(by(ADMIN, delete)).await.unwrap();
    // A new sandbox with the same name is a different one.
    sandbox(&harness, "box").await;
    let refused = read(&harness, &token, "").await.unwrap_err();
    assert_eq!(
        refused.message(),
        "the token's sandbox has expired or was deleted"
    );
}

#[tokio::test]
async fn without_an_operators_token_a_sandboxs_token_still_binds_its_bearer() {
    let harness = Harness::start().await;
    sandbox(&harness, "own").await;
    sandbox(&harness, "other").await;
    let token = issue(&harness, "own").await.token;
    read(&harness, "", "other").await.unwrap();
    let refused = read(&harness, &token, "other").await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let forged = format!("{}x", &token[..token.len() - 4]);
    let refused = read(&harness, &forged, "own").await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
}

#[tokio::test]
async fn a_sandbox_logs_in_with_the_identity_token_of_its_platform() {
    let signer = Signer::new("k");
    let idp = Idp::new(&[&signer]);
    let admin = Some(AdminToken::new(&Secret::from(ADMIN)));
    let guarded = Config { admin, ..config() };
    let harness = Harness::with_web(guarded, Arc::clone(&idp) as Arc<_>).await;
    for (name, account) in [("box", "agents:box"), ("other", "agents:other")] {
        let create = v1::CreateSandboxRequest {
            name: name.to_owned(),
            identity: Some(v1::IdentityLogin {
                require_workspace: false,
                issuer: ISSUER.to_owned(),
                audience: "evermint".to_owned(),
                claims: strings(&[("sub", &format!("system:serviceaccount:{account}"))]),
            }),
            ..Default::default()
        };
        let created = harness.sandboxes().create_sandbox(by(ADMIN, create)).await;
        let sandbox = created.unwrap().into_inner().sandbox.unwrap();
        assert_eq!(sandbox.identity.unwrap().issuer, ISSUER);
    }
    let pod = |account: &str, audience: &str, seconds: u64| {
        signer.sign(&json!({
            "iss": ISSUER,
            "aud": [audience],
            "sub": format!("system:serviceaccount:{account}"),
            "exp": START.0 / 1_000 + seconds,
        }))
    };
    let good = pod("agents:box", "evermint", 600);
    read(&harness, &good, "box").await.unwrap();
    let code = |answer: Result<v1::Bundle, Status>| answer.unwrap_err().code();
    assert_eq!(
        code(read(&harness, &good, "other").await),
        Code::PermissionDenied
    );
    for token in [
        pod("agents:another", "evermint", 600),
        pod("agents:box", "kubernetes", 600),
        Signer::new("k").sign(&json!({"iss": ISSUER, "aud": "evermint", "sub": "x", "exp": 9})),
    ] {
        assert_eq!(
            code(read(&harness, &token, "box").await),
            Code::Unauthenticated
        );
    }
    // The platform renews it.
    let renew = by(&good, v1::RenewSandboxTokenRequest {});
    let renewed = tokens(&harness).renew_sandbox_token(renew).await;
    assert_eq!(renewed.unwrap_err().code(), Code::PermissionDenied);
    harness.cluster.push_clock(Duration::from_secs(700));
    assert_eq!(
        code(read(&harness, &good, "box").await),
        Code::Unauthenticated
    );
}

#[tokio::test]
#[ignore = "depends on timing: compares the durations of requests"]
async fn logins_and_pages_take_no_longer_beside_thousands_of_sandboxes() {
    let signer = Signer::new("k");
    let admin = Some(AdminToken::new(&Secret::from(ADMIN)));
    let mut guarded = Config { admin, ..config() };
    guarded.bounds.calls_burst = 100_000;
    let harness = Harness::with_web(guarded, Idp::new(&[&signer]) as Arc<_>).await;
    let pod = signer.sign(&json!({
        "iss": ISSUER,
        "aud": "evermint",
        "sub": "pod-0",
        "exp": START.0 / 1_000 + 600,
    }));

    let create = async |number: u32| {
        let request = v1::CreateSandboxRequest {
            name: format!("box-{number}"),
            identity: Some(v1::IdentityLogin {
                require_workspace: false,
                issuer: ISSUER.to_owned(),
                audience: "evermint".to_owned(),
                claims: strings(&[("sub", &format!("pod-{number}"))]),
            }),
            ..Default::default()
        };
        let created = harness.sandboxes().create_sandbox(by(ADMIN, request)).await;
        created.unwrap();
    };
    let log_in = async || drop(read(&harness, &pod, "box-0").await.unwrap());
    let list = async || {
        let request = v1::ListSandboxesRequest {
            page_size: 1,
            ..Default::default()
        };
        let listed = harness.sandboxes().list_sandboxes(by(ADMIN, request)).await;
        listed.unwrap();
    };

    create(0).await;
    let alone = [fastest(log_in).await, fastest(list).await];
    for number in 1..4_000 {
        create(number).await;
    }
    let crowded = [fastest(log_in).await, fastest(list).await];

    for (alone, crowded) in alone.into_iter().zip(crowded) {
        assert!(crowded < alone * 2, "{crowded:?} instead of {alone:?}");
    }
}

/// The duration of the fastest of many requests, which other work has delayed least.
async fn fastest(request: impl AsyncFn()) -> Duration {
    let mut fastest = Duration::MAX;
    for _ in 0..50 {
        let began = std::time::Instant::now();
        request().await;
        fastest = fastest.min(began.elapsed());
    }
    fastest
}
