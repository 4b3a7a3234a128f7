//! Connectors whose users bring their own API keys.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::backends::Product;
use super::*;
use crate::harness::seeds;

const KEYS: &str = "/v1/connectors/keys";

impl Product {
    async fn set_key(&self, user: &str, key: &str) -> (StatusCode, Value) {
        let path = format!("{KEYS}/connections/{user}");
        self.call(Method::PUT, &path, json!({"key": key})).await
    }

    /// Starts a task that has the name of its user.
    async fn start_task(&self, user: &str) {
        let body = json!({"name": user, "user": user, "providers": ["keys"], "ttl_ms": 3_600_000});
        done(self.call(Method::POST, "/v1/sandboxes", body).await);
    }

    /// The key that the agent of a user's task gets.
    async fn key_of_task(&self, user: &str) -> Option<String> {
        let mut credentials = self.bundle(user).await.credentials;
        let token = credentials.remove(0).restricted_token?;
        token.values.into_values().next()
    }

    /// The hosts to which the agent of a user's task may send its key.
    async fn hosts_of_task(&self, user: &str) -> BTreeSet<String> {
        let bundle = self.bundle(user).await;
        let endpoints = bundle.credentials.iter().flat_map(|c| &c.endpoints);
        let routes = bundle
            .routes
            .iter()
            .flat_map(|route| [&route.base_url, &route.fallback_base_url]);
        let routes = routes.filter_map(|url| Some(Url::parse(url).ok()?.host_str()?.to_owned()));
        endpoints
            .map(|endpoint| endpoint.host.clone())
            .chain(routes)
            .collect()
    }
}

fn profile(endpoint: &str, api: &str) -> Value {
    let yaml = format!(
        "{{id: openai, credentials: [{{name: key, env_vars: [OPENAI_API_KEY], auth_style: bearer}}], \
         endpoints: [{{host: {endpoint}, port: 443}}], \
         inference: [{{base_url: 'https://{api}/v1', protocols: [openai_responses]}}]}}"
    );
    json!({"source": "openai.yaml", "yaml": yaml})
}

#[tokio::test]
async fn a_running_task_gets_each_key_of_its_own_user_under_one_placeholder() {
    let p = Product::start().await;
    for user in ["ann", "bob"] {
        p.start_task(user).await;
    }
    let before = p.bundle("bob").await;
    assert_eq!(before.logins[0].grant, "missing");
    assert_eq!(p.key_of_task("bob").await, None);

    // Colleagues may share a key, and a removed key may come back.
    for key in ["live-key-of-ann", "live-second", "", "live-second"] {
        if key.is_empty() {
            let path = format!("{KEYS}/connections/bob");
            let deleted = done(p.call(Method::DELETE, &path, Value::Null).await);
            assert_eq!(
                (&deleted["deleted"], &deleted["revoking"]),
                (&json!(true), &json!(false))
            );
        } else {
            done(p.set_key("bob", &format!(" {key}\n")).await);
        }

        let now = p.bundle("bob").await;
        assert_eq!(p.key_of_task("bob").await.unwrap_or_default(), key);
        assert_eq!(
            now.credentials[0].variables,
            before.credentials[0].variables
        );
        assert_eq!(now.logins.is_empty(), !key.is_empty());
        assert_eq!(p.key_of_task("ann").await.unwrap(), "live-key-of-ann");
    }
}

#[tokio::test]
async fn a_malformed_key_is_refused_and_the_stored_one_stays() {
    let p = Product::start().await;
    p.start_task("ann").await;

    let oversized = format!("live-{}", "x".repeat(8_188));
    for key in [
        "",
        " \n",
        "live-a\nlive-b",
        "Bearer live-a",
        "live-\u{200b}a",
        &oversized,
    ] {
        let error = refused(p.set_key("ann", key).await, 400, "invalid-argument");
        assert!(!error.to_string().contains("live-"), "{error}");
    }

    assert_eq!(p.key_of_task("ann").await.unwrap(), "live-key-of-ann");
}

#[tokio::test]
async fn it_has_no_client_that_reads_no_logins_and_no_secret() {
    let p = Product::start().await;
    let user = json!({"user": "ann"});
    let grants = json!({"grants": [{"user": "bob", "refresh_token": "live-grant"}]});
    for (path, body, words) in [
        (
            "/v1/clients",
            json!({"name": "reader", "connector": "keys"}),
            "create a backend",
        ),
        ("/v1/connectors/keys/links", user.clone(), "no OAuth app"),
        (
            "/v1/connectors/keys/connections:rotate",
            user,
            "no OAuth app",
        ),
        (
            "/v1/connectors/keys/connections:import",
            grants,
            "no OAuth app",
        ),
        (
            "/v1/connectors",
            json!({"name": "more", "type": "openai", "credentials": {"OPENAI_API_KEY": {"value": "live-ours"}}}),
            "has no use",
        ),
        (
            "/v1/connectors",
            json!({"name": "more", "type": "openai", "scopes": ["read"]}),
            "has no use",
        ),
    ] {
        let (status, error) = p.world.admin(Method::POST, path, body).await;
        assert!(
            status.is_client_error() && error.to_string().contains(words),
            "{path}: {error}"
        );
    }

    let path = "/v1/connectors/calendar/connections/ann";
    let (_, error) = p.call(Method::PUT, path, json!({"key": "live-key"})).await;
    assert!(error.to_string().contains("takes no API keys"), "{error}");
}

#[tokio::test]
async fn each_type_with_one_static_key_can_be_a_connector() {
    let p = Product::start().await;
    for (kind, config, variable) in [
        ("anthropic", json!({}), Some("ANTHROPIC_API_KEY")),
        ("gemini", json!({}), Some("GEMINI_API_KEY")),
        ("github", json!({}), Some("GITHUB_TOKEN")),
        ("stripe", json!({}), Some("STRIPE_API_KEY")),
        (
            "azure-openai",
            json!({"resource": "acme"}),
            Some("AZURE_OPENAI_API_KEY"),
        ),
        (
            "aws-bedrock",
            json!({"AWS_REGION": "eu-west-1"}),
            Some("AWS_BEARER_TOKEN_BEDROCK"),
        ),
        ("datadog", json!({}), None),
        ("aws", json!({}), None),
    ] {
        let body = json!({"name": kind, "type": kind, "config": config});
        let (_, created) = p.world.admin(Method::POST, "/v1/connectors", body).await;
        assert_eq!(
            created["connector"]["credential_key"].as_str(),
            variable,
            "{created}"
        );
    }
}

#[tokio::test]
async fn the_server_can_change_only_while_no_key_is_stored() {
    let p = Product::start().await;
    p.start_task("ann").await;
    let to_gateway = json!({"config": {"base_url": "https://gateway.example/v1"}});

    let error = p.world.admin(Method::PATCH, KEYS, to_gateway.clone()).await;
    let error = refused(error, 409, "failed-precondition");
    assert!(
        error.to_string().contains("create another connector"),
        "{error}"
    );
    done(
        p.world
            .admin(
                Method::PATCH,
                KEYS,
                json!({"connect_url": "https://app.example/key"}),
            )
            .await,
    );

    done(
        p.call(
            Method::DELETE,
            &format!("{KEYS}/connections/ann"),
            Value::Null,
        )
        .await,
    );
    done(p.world.admin(Method::PATCH, KEYS, to_gateway).await);
    done(p.set_key("ann", "live-key-of-the-gateway").await);
    assert_eq!(
        p.hosts_of_task("ann").await,
        BTreeSet::from(["gateway.example".to_owned()])
    );
}

/// Two replicas can check and propose at the same time, so either entry can be first in the log.
#[tokio::test]
async fn a_move_that_was_checked_before_the_first_key_is_refused_after_it() {
    use evermint_core::command::{Command, Proposal, Refusal};
    use evermint_core::id::RequestId;

    let other = profile("other.example", "other.example");
    for (method, path, body) in [
        (
            Method::POST,
            "/v1/profiles:import",
            json!({"texts": [other]}),
        ),
        (
            Method::POST,
            "/v1/resources:apply",
            json!({"resources": [{"profile": other}]}),
        ),
        (
            Method::PATCH,
            KEYS,
            json!({"config": {"base_url": "https://other.example/v1"}}),
        ),
    ] {
        let p = Product::start().await;
        let cluster = &p.world.harness.cluster;
        let ann = format!("{KEYS}/connections/ann");
        done(p.call(Method::DELETE, &ann, Value::Null).await);
        let mut state = cluster.committed();

        done(p.world.admin(method, path, body).await);
        let to_other_server = cluster.log().pop().unwrap();
        done(p.set_key("ann", "live-key-of-the-vendor").await);
        let first_key = cluster.log().pop().unwrap();

        let mut apply = |id, command: Command| {
            let proposal = Proposal {
                request: RequestId(u128::MAX - id),
                by: None,
                command,
            };
            let now = state.meta.clock;
            evermint_core::apply::apply(&mut state, &proposal, now)
                .0
                .outcome
        };
        apply(0_u128, first_key).unwrap();
        let moved = apply(1, to_other_server);
        assert!(
            matches!(moved, Err(Refusal::VersionMismatch { .. })),
            "{path}: {moved:?}"
        );
    }
}

/// Checks the bundle after each step, and so needs no knowledge of which commands are refused.
#[tokio::test]
async fn no_sequence_of_commands_sends_a_stored_key_to_another_host() {
    const OTHER: &str = "https://other.example/v1";
    let setting = |name: &str, value: &str| (Method::PATCH, KEYS, json!({"config": {name: value}}));
    let route = |body: Value| (Method::PUT, "/v1/routes/main", body);
    let import = |endpoint, api, platform: bool| {
        let body = json!({"texts": [profile(endpoint, api)], "platform": platform});
        (Method::POST, "/v1/profiles:import", body)
    };
    let declare = |resource: Value| {
        (
            Method::POST,
            "/v1/resources:apply",
            json!({"resources": [resource]}),
        )
    };
    let steps = [
        setting("base_url", OTHER),
        setting("OPENAI_BASE_URL", "https://api.openai.com/v1"),
        setting("server.OPENAI_API_KEY", OTHER),
        setting("allow_vendor_hosts", "true"),
        setting("allow_vendor_hosts", "false"),
        (
            Method::PATCH,
            KEYS,
            json!({"delete_config": ["base_url", "allow_vendor_hosts"]}),
        ),
        route(json!({"provider": "keys", "model": "m"})),
        route(json!({"provider": "keys", "model": "m", "url": OTHER})),
        route(json!({"provider": "llm", "model": "m", "url": OTHER})),
        (Method::DELETE, "/v1/routes/main", Value::Null),
        import("other.example", "api.openai.com", false),
        import("other.example", "other.example", true),
        import("api.openai.com", "other.example", false),
        declare(json!({"profile": profile("other.example", "other.example")})),
        declare(json!({"connector": {"name": "keys", "type": "openai"}})),
        declare(
            json!({"connector": {"name": "keys", "type": "openai", "config": {"base_url": OTHER}}}),
        ),
    ];

    let mut accepted = BTreeSet::new();
    for seed in 0..seeds(2) {
        let p = Product::start().await;
        if seed % 2 == 1 {
            done(
                p.call(
                    Method::DELETE,
                    &format!("{KEYS}/connections/ann"),
                    Value::Null,
                )
                .await,
            );
            let (method, path, body) = setting("base_url", "https://gateway.example/v1");
            done(p.world.admin(method, path, body).await);
            done(p.set_key("ann", "live-key-of-the-gateway").await);
        }
        p.start_task("ann").await;
        let server = p.hosts_of_task("ann").await;

        for n in 0..60 {
            let mut hasher = DefaultHasher::new();
            (seed, n).hash(&mut hasher);
            let step = usize::try_from(hasher.finish() % 1_024).unwrap() % steps.len();
            let (method, path, body) = steps[step].clone();

            let (status, response) = p.world.admin(method, path, body).await;

            let what = format!("seed {seed}, {:?}: {response}", steps[step]);
            assert!(
                status.is_success() || status == StatusCode::CONFLICT,
                "{what}"
            );
            assert_eq!(p.hosts_of_task("ann").await, server, "{what}");
            if status.is_success() {
                accepted.insert(step);
            }
        }
    }
    assert!(
        accepted.len() >= 5,
        "only these steps were accepted: {accepted:?}"
    );
}

#[tokio::test]
async fn an_exported_connector_is_applied_without_a_change() {
    let p = Product::start().await;
    let path = "/v1/resources";
    let exported = done(p.world.admin(Method::GET, path, Value::Null).await);
    assert!(!exported.to_string().contains("live-"), "{exported}");
    let resources = exported["resources"].as_array().unwrap();
    let keys = resources.iter().find(|r| r["name"] == "keys").unwrap();

    let written = p.world.harness.cluster.log().len();
    let body = json!({"resources": [keys["resource"]]});
    let applied = done(
        p.world
            .admin(Method::POST, "/v1/resources:apply", body)
            .await,
    );

    assert_eq!(
        applied["results"][0]["action"], "ACTION_UNCHANGED",
        "{applied}"
    );
    assert_eq!(p.world.harness.cluster.log().len(), written, "{applied}");
}

#[tokio::test]
async fn a_setting_that_the_type_lacks_is_refused() {
    let p = Product::start().await;
    let config = json!({"API_HOST": "gateway.example"});
    for (method, path, body) in [
        (Method::PATCH, KEYS, json!({"config": config})),
        (
            Method::POST,
            "/v1/connectors",
            json!({"name": "more", "type": "openai", "config": config}),
        ),
    ] {
        let error = refused(
            p.world.admin(method, path, body).await,
            400,
            "invalid-argument",
        );
        assert!(error.to_string().contains("OPENAI_BASE_URL"), "{error}");
    }
}

#[tokio::test]
async fn a_connector_for_azure_keys_needs_one_server() {
    let p = Product::start().await;
    let create = async |name: &str, config: Value| {
        let body = json!({"name": name, "type": "azure-openai", "config": config});
        p.world.admin(Method::POST, "/v1/connectors", body).await
    };
    let error = refused(create("any", json!({})).await, 400, "invalid-argument");
    assert!(
        error.to_string().contains("set AZURE_OPENAI_RESOURCE"),
        "{error}"
    );

    for (name, config) in [
        ("named", json!({"resource": "acme"})),
        ("url", json!({"endpoint": "https://acme.openai.azure.us"})),
        ("gateway", json!({"endpoint": "https://acme.example/v1"})),
    ] {
        done(create(name, config).await);
        let path = format!("/v1/connectors/{name}/connections/ann");
        done(
            p.world
                .admin(Method::PUT, &path, json!({"key": "live-key"}))
                .await,
        );
        let task = json!({"name": name, "user": "ann", "providers": [name]});
        done(p.world.admin(Method::POST, "/v1/sandboxes", task).await);

        let hosts = p.hosts_of_task(name).await;
        assert!(
            !hosts.is_empty() && hosts.iter().all(|host| host.starts_with("acme.")),
            "{name}: {hosts:?}"
        );
    }

    done(create("empty", json!({"resource": "acme"})).await);
    for change in [
        json!({"delete_config": ["resource"]}),
        json!({"config": {"allow_vendor_hosts": "true"}}),
    ] {
        let response = p
            .world
            .admin(Method::PATCH, "/v1/connectors/empty", change)
            .await;
        let error = refused(response, 400, "invalid-argument");
        assert!(
            error.to_string().contains("must name one server"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn the_keys_of_an_azure_endpoint_stay_in_its_cloud() {
    let p = Product::start().await;
    let config = json!({"endpoint": "https://acme.openai.azure.com"});
    let body = json!({"name": "own", "type": "azure-openai", "config": config});
    done(p.world.admin(Method::POST, "/v1/connectors", body).await);
    let (path, key) = (
        "/v1/connectors/own/connections/ann",
        json!({"key": "live-key"}),
    );
    done(p.world.admin(Method::PUT, path, key).await);
    let task = json!({"name": "task", "user": "ann", "providers": ["own"]});
    done(p.world.admin(Method::POST, "/v1/sandboxes", task).await);

    let same = json!({"config": config});
    done(
        p.world
            .admin(Method::PATCH, "/v1/connectors/own", same)
            .await,
    );
    let hosts = p.hosts_of_task("task").await;
    let domains = ["cognitiveservices", "openai", "services.ai"];
    assert_eq!(
        hosts,
        domains.map(|name| format!("acme.{name}.azure.com")).into()
    );
}

#[tokio::test]
async fn a_server_setting_that_no_call_would_reach_gets_a_warning() {
    let p = Product::start().await;
    let (name, url) = ("server.OPENAI_API_KEY", "https://llm.corp.example/v1");
    let create = async |config: Value| {
        let body = json!({"name": "own", "type": "openai", "config": config});
        p.world.admin(Method::POST, "/v1/connectors", body).await
    };
    let update = async |change: Value| {
        let updated = p.world.admin(Method::PATCH, "/v1/connectors/own", change);
        done(updated.await)["warnings"].to_string()
    };
    let remedy = format!("connector update own --config OPENAI_BASE_URL={url}");
    let warnings = done(create(json!({name: url})).await)["warnings"].to_string();
    assert!(warnings.contains(&remedy), "{warnings}");

    let warnings = update(json!({"config": {"OPENAI_BASE_URL": url}})).await;
    assert!(!warnings.contains("reach no host"), "{warnings}");
    let warnings = update(json!({"delete_config": ["OPENAI_BASE_URL"]})).await;
    assert!(warnings.contains(&remedy), "{warnings}");
}

#[tokio::test]
async fn a_base_url_repairs_a_connector_whose_keys_reach_no_host_only_at_its_server() {
    use evermint_core::command::{Command, UpdateConnector};

    let p = Product::start().await;
    let (url, cluster) = ("https://llm.corp.example/v1", &p.world.harness.cluster);
    let state = cluster.committed();
    let stored = state.connectors().find(|c| c.takes_user_keys()).unwrap();
    let as_released = cluster.apply(Command::UpdateConnector(Box::new(UpdateConnector {
        id: stored.id,
        expected_version: stored.version,
        config: strings(&[("server.OPENAI_API_KEY", url)]),
        connector: stored.connector.as_deref().unwrap().clone(),
        template: None,
        resume: false,
    })));
    as_released.outcome.unwrap();
    p.start_task("ann").await;
    assert_eq!(p.hosts_of_task("ann").await, [].into());

    let update = async |body: Value| p.world.admin(Method::PATCH, KEYS, body).await;
    for elsewhere in [
        json!({"config": {"base_url": "https://other.example/v1"}}),
        json!({"config": {"base_url": "https://api.openai.com/v1"}}),
        json!({"delete_config": ["server.OPENAI_API_KEY"]}),
    ] {
        refused(update(elsewhere).await, 409, "failed-precondition");
    }

    done(update(json!({"config": {"base_url": url}})).await);
    let hosts = p.hosts_of_task("ann").await;
    assert_eq!(hosts, ["llm.corp.example".to_owned()].into());
    assert_eq!(p.key_of_task("ann").await.unwrap(), "live-key-of-ann");
}

#[tokio::test]
async fn a_backend_gets_the_same_error_for_a_mistyped_and_a_foreign_connector() {
    let p = Product::start().await;
    let message = async || {
        let path = "/v1/connectors/kyes/connections/ann";
        let response = p.call(Method::PUT, path, json!({"key": "live-key"})).await;
        refused(response, 403, "permission-denied").to_string()
    };
    let expected = "connector kyes does not exist, or this client may not";
    assert!(message().await.contains(expected));

    let body = json!({"name": "kyes", "type": "openai"});
    done(p.world.admin(Method::POST, "/v1/connectors", body).await);
    assert!(message().await.contains(expected));
}
