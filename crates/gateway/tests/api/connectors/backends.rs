//! Backends: clients that start their users' tasks, and read no token.

use evermint_core::command::Command;
use prost::Message as _;

use super::*;

/// A cluster with the backend `app`. Each token and key in it begins with `live-`.
pub(super) struct Product {
    pub(super) world: World,
    pub(super) backend: Created,
}

impl Product {
    /// The backend may attach `calendar`, `keys`, `llm` and `acme`, but not `mail` or `private`. The
    /// user `ann` has connected all three connectors, and an operator has the sandbox `theirs`.
    pub(super) async fn start() -> Self {
        let mut config = config();
        config.bounds.failed_logins_burst = 100_000;
        config.bounds.calls_burst = 100_000;
        let world = World::with(request("calendar"), config).await;
        add_app(&world.harness, request("mail")).await;
        let post = async |path: &str, body| done(world.admin(Method::POST, path, body).await);

        for (name, kind) in [("llm", "shared"), ("acme", "customer"), ("private", "ours")] {
            let key = format!("{}_KEY", name.to_uppercase());
            let credentials = json!({&key: {"value": format!("live-key-of-{name}")}});
            let provider = json!({"name": name, "type": "openai", "credentials": credentials, "extra_credentials": [key], "labels": {"kind": kind}});
            post("/v1/providers", provider).await;
        }
        for connector in ["calendar", "mail"] {
            let grant =
                json!({"user": "ann", "refresh_token": format!("live-grant-of-{connector}")});
            post(
                &format!("/v1/connectors/{connector}/connections:import"),
                json!({"grants": [grant]}),
            )
            .await;
        }
        post("/v1/connectors", json!({"name": "keys", "type": "openai"})).await;
        let (path, key) = (
            "/v1/connectors/keys/connections/ann",
            json!({"key": "live-key-of-ann"}),
        );
        done(world.admin(Method::PUT, path, key).await);
        world.token("ann").await;
        post(
            "/v1/sandboxes",
            json!({"name": "theirs", "user": "ann", "providers": ["private", "mail"]}),
        )
        .await;

        let attachable = json!({"connectors": ["calendar", "keys"], "providers": ["llm"], "labels": {"kind": "customer"}});
        let backend = add_backend(&world, "app", attachable).await;
        Self { world, backend }
    }

    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Value,
    ) -> (StatusCode, Value) {
        self.world.by(&self.backend, method, path, body).await
    }

    async fn create(&self, name: &str, providers: &[&str]) -> (StatusCode, Value) {
        let body =
            json!({"name": name, "providers": providers, "user": "ann", "ttl_ms": 3_600_000});
        self.call(Method::POST, "/v1/sandboxes", body).await
    }

    async fn listed(&self, query: &str) -> Vec<String> {
        let page = done(
            self.call(Method::GET, &format!("/v1/sandboxes{query}"), Value::Null)
                .await,
        );
        let sandboxes = page["sandboxes"].as_array().into_iter().flatten();
        sandboxes
            .map(|sandbox| sandbox["name"].as_str().unwrap().to_owned())
            .collect()
    }

    pub(super) async fn bundle(&self, sandbox: &str) -> v1::Bundle {
        let request = v1::GetBundleRequest {
            sandbox: sandbox.to_owned(),
            ..Default::default()
        };
        let answer = self
            .world
            .harness
            .bundles()
            .get_bundle(by(ADMIN, request))
            .await;
        answer.unwrap().into_inner().bundle.unwrap()
    }
}

pub(super) async fn add_backend(world: &World, name: &str, attachable: Value) -> Created {
    let body = json!({"name": name, "backend": attachable});
    let created = done(world.admin(Method::POST, "/v1/clients", body).await);
    Created {
        id: created["client"]["id"].as_str().unwrap().to_owned(),
        secret: created["secret"].as_str().unwrap().to_owned(),
    }
}

#[tokio::test]
async fn a_backend_attaches_only_what_it_names_or_selects() {
    let p = Product::start().await;
    let created = done(p.create("task", &["calendar", "llm", "acme"]).await);
    assert_eq!(created["sandbox"]["backend"], "app");

    for other in ["private", "mail"] {
        refused(p.create("second", &[other]).await, 403, "permission-denied");

        // An editor cannot do it either, because the backend may have taken the name of their sandbox.
        let (path, body) = ("/v1/sandboxes/task:attach", json!({"provider": other}));
        refused(
            p.call(Method::POST, path, body.clone()).await,
            403,
            "permission-denied",
        );
        refused(
            p.world.admin(Method::POST, path, body).await,
            403,
            "permission-denied",
        );
    }

    let change = json!({"add_credentials": ["mail"], "remove_credentials": ["calendar"], "delete_labels": ["kind"]});
    let changed = done(
        p.world
            .admin(Method::PATCH, "/v1/clients/app", change)
            .await,
    );
    assert_eq!(
        changed["client"]["backend"]["connectors"],
        json!(["keys", "mail"])
    );
    done(p.create("second", &["mail", "llm"]).await);
    for lost in ["calendar", "acme"] {
        refused(p.create("third", &[lost]).await, 403, "permission-denied");
    }
    for path in ["/v1/token/mail?user=ann", "/v1/token/llm"] {
        refused(
            p.call(Method::GET, path, Value::Null).await,
            403,
            "permission-denied",
        );
    }
}

#[tokio::test]
async fn it_can_only_tighten_an_attachment_that_it_may_no_longer_make() {
    let p = Product::start().await;
    done(p.create("task", &["llm"]).await);
    let change = json!({"remove_credentials": ["llm"]});
    done(
        p.world
            .admin(Method::PATCH, "/v1/clients/app", change)
            .await,
    );

    for (mut terms, is_tighter) in [
        (json!({"access": "read-write"}), true),
        (json!({"access": "full"}), false),
        (
            json!({"access": "read-write", "deny_rules": ["POST /v1/files"]}),
            true,
        ),
        (json!({"access": "read-only"}), false),
        (json!({"deny_rules": ["POST /v1/files"]}), false),
        (
            json!({"access": "read-only", "deny_rules": ["POST /v1/files"]}),
            true,
        ),
        (
            json!({"access": "read-only", "rules": ["POST /**"], "deny_rules": ["POST /v1/files"]}),
            false,
        ),
        (
            json!({"deny_rules": ["* /**"], "variables": {"LLM_KEY": "OTHER"}}),
            false,
        ),
        (json!({"deny_rules": ["* /**"]}), true),
        (json!({"access": "read-only"}), false),
    ] {
        terms["provider"] = json!("llm");
        let path = "/v1/sandboxes/task:setAttachment";
        let (status, body) = p
            .call(Method::POST, path, json!({"attachment": terms}))
            .await;
        assert_eq!(
            status.as_u16(),
            if is_tighter { 200 } else { 403 },
            "{terms}: {body}"
        );
    }
}

#[tokio::test]
async fn its_sandbox_needs_a_lifetime_and_cannot_have_an_identity_rule() {
    let p = Product::start().await;
    refused(
        p.call(Method::POST, "/v1/sandboxes", json!({"name": "task"}))
            .await,
        400,
        "invalid-argument",
    );

    let identity = json!({"issuer": "https://id.example", "audience": "a", "claims": {"sub": "s"}});
    let body = json!({"name": "task", "ttl_ms": 60_000, "identity": identity});
    refused(
        p.call(Method::POST, "/v1/sandboxes", body).await,
        403,
        "permission-denied",
    );
}

#[tokio::test]
async fn agents_treat_the_tokens_of_its_sandboxes_as_tokens_with_rules() {
    let p = Product::start().await;
    done(p.create("task", &["calendar", "llm"]).await);

    let credentials = p.bundle("task").await.credentials;
    assert_eq!(credentials.len(), 2);
    for credential in credentials {
        assert!(
            credential.token.is_none() && credential.restricted_token.is_some(),
            "{credential:?}"
        );
        assert_eq!(
            credential.access.unwrap().attachment.unwrap().access,
            "full"
        );
    }
    assert!(p.bundle("theirs").await.credentials[0].access.is_none());
}

#[tokio::test]
async fn it_sees_the_calls_of_only_its_own_sandboxes_also_after_their_deletion() {
    let p = Product::start().await;
    let rival = add_backend(&p.world, "rival", json!({"providers": ["llm"]})).await;
    done(p.create("task", &["llm"]).await);
    assert_eq!(p.listed("").await, ["task"]);
    assert_eq!(p.listed("?user=ann").await, ["task"]);
    assert_eq!(p.listed("?user=bob").await, [""; 0]);
    let empty = p.call(Method::GET, "/v1/sandboxes?user=", Value::Null);
    assert_eq!(empty.await.0, StatusCode::BAD_REQUEST);

    for sandbox in ["task", "theirs"] {
        let report = v1::ReportCallsRequest {
            sandbox: sandbox.to_owned(),
            report: Some(v1::CallReport {
                count: 1,
                calls: vec![v1::Call::default()],
                ..Default::default()
            }),
            ..Default::default()
        };
        let (path, admin) = (
            "/evermint.v1.Calls/ReportCalls",
            crate::calls::bearer(ADMIN),
        );
        let reported = crate::calls::call_with(
            &p.world.harness.channel,
            path,
            Some(&admin),
            report.encode_to_vec(),
        );
        reported.await.unwrap();
        done(
            p.world
                .admin(
                    Method::DELETE,
                    &format!("/v1/sandboxes/{sandbox}"),
                    Value::Null,
                )
                .await,
        );
    }

    let own = done(
        p.call(Method::GET, "/v1/sandboxes/task/calls", Value::Null)
            .await,
    );
    assert_eq!(
        (own["calls"].as_array().unwrap().len(), &own["deleted"]),
        (1, &json!(true))
    );
    refused(
        p.call(Method::GET, "/v1/sandboxes/theirs/calls", Value::Null)
            .await,
        403,
        "permission-denied",
    );
    let by_rival = p
        .world
        .by(&rival, Method::GET, "/v1/sandboxes/task/calls", Value::Null);
    refused(by_rival.await, 403, "permission-denied");
}

#[tokio::test]
async fn deleting_a_backend_deletes_its_sandboxes_and_no_others() {
    let p = Product::start().await;
    done(p.create("task", &["llm"]).await);
    refused(
        p.world
            .admin(Method::DELETE, "/v1/providers/llm", Value::Null)
            .await,
        409,
        "in-use",
    );

    done(
        p.world
            .admin(Method::DELETE, "/v1/clients/app", Value::Null)
            .await,
    );
    let cluster = &p.world.harness.cluster;
    let expire = Command::ExpireSandboxes(evermint_core::command::ExpireSandboxes {});
    cluster.apply(expire).outcome.unwrap();

    let state = cluster.state();
    assert_eq!(
        Vec::from_iter(state.sandboxes.values().map(|s| s.name.as_str())),
        ["theirs"]
    );
}

#[tokio::test]
async fn a_backend_cannot_be_combined_with_any_way_to_read() {
    let p = Product::start().await;
    let backend = json!({"providers": ["llm"]});
    for (field, value) in [
        ("credentials", json!(["llm"])),
        ("labels", json!({"kind": "ours"})),
        ("connector", json!("calendar")),
        ("agent", json!(true)),
    ] {
        let body = json!({"name": "both", "backend": backend, field: value});
        refused(
            p.world.admin(Method::POST, "/v1/clients", body).await,
            400,
            "invalid-argument",
        );
    }
}

#[tokio::test]
async fn a_backend_of_another_workspace_needs_no_workspace_in_its_requests() {
    let p = Product::start().await;
    let body =
        json!({"workspace": "team", "name": "app", "backend": {"labels": {"kind": "customer"}}});
    let created = done(p.world.admin(Method::POST, "/v1/clients", body).await);
    let team = Created {
        id: created["client"]["id"].as_str().unwrap().to_owned(),
        secret: created["secret"].as_str().unwrap().to_owned(),
    };
    let create = async |body| p.world.by(&team, Method::POST, "/v1/sandboxes", body).await;

    let own = done(create(json!({"name": "task", "ttl_ms": 60_000})).await);
    assert_eq!(own["sandbox"]["workspace"], "team");
    let foreign =
        json!({"workspace": "default", "name": "task", "ttl_ms": 60_000, "providers": ["acme"]});
    refused(create(foreign).await, 403, "permission-denied");
}

#[tokio::test]
async fn tasks_add_nothing_to_the_records_of_changes() {
    let p = Product::start().await;
    let heads = || {
        let meta = &p.world.harness.cluster.state().meta;
        (meta.audit_head, meta.routine_head)
    };
    let before = heads();

    done(p.create("task", &["calendar"]).await);
    for (action, body) in [
        (":attach", json!({"provider": "llm"})),
        (
            ":setAttachment",
            json!({"attachment": {"provider": "llm", "access": "read-only"}}),
        ),
        ("/environment", json!({"url": "http://agent:7480"})),
        (":detach", json!({"provider": "llm"})),
    ] {
        done(
            p.call(Method::POST, &format!("/v1/sandboxes/task{action}"), body)
                .await,
        );
    }
    done(
        p.call(Method::DELETE, "/v1/sandboxes/task", Value::Null)
            .await,
    );

    let after = heads();
    assert_eq!(after.0, before.0);
    assert_ne!(after.1, before.1);
}
