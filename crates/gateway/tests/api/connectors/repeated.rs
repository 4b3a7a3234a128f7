//! No call that a backend, a task or a user can repeat writes a security record.
//!
//! A refused call and a copied sandbox token do. The state machine's tests show that those displace
//! no other record.

use std::collections::BTreeSet;

use evermint_core::audit::AuditEvent;
use evermint_gateway::{AllowedCallers, METHODS};
use prost::Message as _;

use super::backends::Product;
use super::*;
use crate::calls::{bearer, call_with};
use crate::server::soon;

/// Fails if the security chain grows, and remembers the methods that were called.
struct Auditor<'p> {
    cluster: &'p FakeCluster,
    head: u64,
    called: BTreeSet<&'static str>,
}

impl Auditor<'_> {
    #[track_caller]
    fn after(&mut self, call: &'static str) {
        let state = self.cluster.committed();
        let newest = &state.audit[&state.meta.audit_head.number];
        assert_eq!(newest.number, self.head, "{call}: {newest:?}");
        self.called.insert(call);
    }
}

#[tokio::test]
async fn nothing_that_a_backend_a_task_or_a_user_repeats_is_a_security_record() {
    let p = Product::start().await;
    let world = &p.world;
    let task_token = world.sandbox("own", "ann").await;
    let (login, secret) = (p.add_agent().await, p.secret("own").await);

    let cluster = &world.harness.cluster;
    let mut auditor = Auditor {
        cluster,
        head: cluster.committed().meta.audit_head.number,
        called: BTreeSet::new(),
    };
    call_as_task(&p, &task_token, &mut auditor).await;
    call_as_backend(&p, &mut auditor).await;
    call_as_user(world, &mut auditor).await;
    let check_in = world
        .call(Method::POST, "/v1/agents:checkIn", &json!({}))
        .header("evermint-agent-id", &login.id)
        .header("evermint-agent-proof", &login.secret);
    done(send(check_in).await);
    auditor.after("CheckIn");
    let mut following = subscriptions::Agent::open(&p, &login).await;
    following.subscribe(&secret);
    following.catch_up().await;
    auditor.after("Follow");

    // A new method for these callers needs a call above.
    for method in METHODS {
        let name = method.path.rsplit('/').next().unwrap();
        let is_exempt = matches!(
            method.callers,
            AllowedCallers::Operator(_) | AllowedCallers::Anyone
        );
        assert!(is_exempt || auditor.called.contains(name), "{name}");
    }
}

async fn call_as_task(p: &Product, token: &str, auditor: &mut Auditor<'_>) {
    let credential = p.bundle_as_task(token).await.credentials.remove(0);
    let report = v1::ReportTokenRequest {
        sandbox: "own".to_owned(),
        provider: credential.provider,
        credential_key: credential.key,
        generation: credential.token.unwrap().generation,
        ..Default::default()
    };
    let own = v1::GetBundleRequest {
        sandbox: "own".to_owned(),
        ..Default::default()
    };

    // A token that is too young is not replaced. The requests of `own` all begin with the sandbox.
    p.world.pass(Duration::from_secs(600));
    for (service, method, request) in [
        ("Bundles", "GetBundle", own.encode_to_vec()),
        ("Bundles", "WatchBundle", own.encode_to_vec()),
        ("Bundles", "ReportToken", report.encode_to_vec()),
        ("Calls", "ReportCalls", own.encode_to_vec()),
        ("SandboxTokens", "RenewSandboxToken", Vec::new()),
    ] {
        let path = format!("/evermint.v1.{service}/{method}");
        let channel = &p.world.harness.channel;
        let called = call_with(channel, &path, Some(&bearer(token)), request).await;
        called.unwrap_or_else(|status| panic!("{method}: {status}"));
        auditor.after(method);
    }

    // A renewal is recorded after its response.
    for name in ["mint-early", "renew-sandbox-token"] {
        soon(name, async || {
            let state = auditor.cluster.committed();
            let mut events = state.audit.values().map(|record| &record.event);
            events
                .any(|e| matches!(e, AuditEvent::Change { command, .. } if command == name))
                .then_some(())
        })
        .await;
        auditor.after(name);
    }
}

async fn call_as_backend(p: &Product, auditor: &mut Auditor<'_>) {
    let attachment = json!({"attachment": {"provider": "llm", "deny_rules": ["* /**"]}});
    let task = json!({"name": "task", "user": "ann", "providers": ["keys"], "ttl_ms": 3_600_000});
    let none = || Value::Null;
    #[rustfmt::skip]
    let calls = [
        ("SetUserKey", Method::PUT, "/v1/connectors/keys/connections/bob", json!({"key": "live-first"})),
        ("SetUserKey", Method::PUT, "/v1/connectors/keys/connections/bob", json!({"key": "live-second"})),
        ("GetConnection", Method::GET, "/v1/connectors/keys/connections/bob", none()),
        ("ListConnections", Method::GET, "/v1/connectors/keys/connections", none()),
        ("CreateLink", Method::POST, "/v1/connectors/calendar/links", json!({"user": "bob"})),
        ("CreateSandbox", Method::POST, "/v1/sandboxes", task),
        ("GetSandbox", Method::GET, "/v1/sandboxes/task", none()),
        ("ListSandboxes", Method::GET, "/v1/sandboxes", none()),
        ("AttachProvider", Method::POST, "/v1/sandboxes/task:attach", json!({"provider": "llm"})),
        ("SetAttachment", Method::POST, "/v1/sandboxes/task:setAttachment", attachment),
        ("IssueSandboxSecret", Method::POST, "/v1/sandboxes/task/secret", json!({})),
        ("IssueSandboxEnvironment", Method::POST, "/v1/sandboxes/task/environment", json!({"url": "http://agent:7480"})),
        ("ListCalls", Method::GET, "/v1/sandboxes/task/calls", none()),
        ("DetachProvider", Method::POST, "/v1/sandboxes/task:detach", json!({"provider": "llm"})),
        ("DeleteSandbox", Method::DELETE, "/v1/sandboxes/task", none()),
        ("DeleteConnection", Method::DELETE, "/v1/connectors/keys/connections/bob", none()),
        ("DeleteConnection", Method::DELETE, "/v1/connectors/calendar/connections/ann", none()),
    ];
    for (name, method, path, body) in calls {
        done(p.call(method, path, body).await);
        auditor.after(name);
    }
}

async fn call_as_user(world: &World, auditor: &mut Auditor<'_>) {
    // The issuer refuses the first login, and the third replaces a working grant.
    for (code, is_accepted) in [("bad", false), ("first", true), ("second", true)] {
        let (status, body) = world.connect("eve", code).await;
        assert_eq!(status.is_success(), is_accepted, "{body}");
        auditor.after("ConfirmLink");
    }
    world.token("eve").await;
    auditor.after("the app's read of a token");
}

impl Product {
    async fn bundle_as_task(&self, token: &str) -> v1::Bundle {
        let request = v1::GetBundleRequest {
            sandbox: "own".to_owned(),
            ..Default::default()
        };
        let mut bundles = self.world.harness.bundles();
        let answer = bundles.get_bundle(by(token, request)).await;
        answer.unwrap().into_inner().bundle.unwrap()
    }
}
