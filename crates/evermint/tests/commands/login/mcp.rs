//! Logins at MCP servers. The official conformance suite is in `tests/e2e/mcp`.

use axum::response::Response;
use serde_json::{Value, json};

use super::connector::App;
use super::service::{Request, Service, answer, metadata, redirect, token, tokens};
use crate::test_env::TestEnv;

const DISCOVER: &str = "--type=mcp --discover=URL/mcp";
const METADATA: &str = "/.well-known/oauth-authorization-server";

/// Many servers compare redirect URIs as text (getsentry/sentry-mcp#1190).
#[tokio::test(flavor = "multi_thread")]
async fn a_dynamic_client_is_registered_with_its_port_and_kept_until_a_step_up() {
    let (env, service) = (TestEnv::start().await, Service::start(|_| None).await);
    for options in [DISCOVER, "", "--scope=write"] {
        service.log_in(&env, options).await.unwrap();
    }
    let clients = service.received("/authorize", "client_id");
    assert_eq!(clients, ["client-0", "client-0", "client-1"]);
    let scopes = service.received("/authorize", "scope");
    assert_eq!(scopes, ["read", "read", "read write"]);
    let registered = service.requests("/register");
    let used = service.received("/authorize", "redirect_uri");
    for (uri, client) in used.iter().zip([0, 0, 1]) {
        let client: Value = serde_json::from_str(&registered[client].body).unwrap();
        assert_eq!(client["redirect_uris"], json!([uri]));
    }
    assert_eq!(token(&env).await, "at-5");
    env.stop().await;
}

/// Entra refuses a refresh without scopes (punkpeye/mcp-remote#357), Salesforce one with them
/// (danny-avila/LibreChat#13412).
#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_has_the_scopes_of_the_login_only_if_the_issuer_needs_them() {
    let entra = Service::start(|r| {
        let lacks_scope = r.get("grant_type") == "refresh_token" && r.get("scope").is_empty();
        let error = json!({"error": "invalid_request", "error_description": "AADSTS90009"});
        lacks_scope.then(|| answer(400, &error))
    });
    for (service, scopes) in [
        (entra.await, &["", "", "read", "read"][..]),
        (Service::start(|_| None).await, &["", "", ""][..]),
    ] {
        let env = TestEnv::start().await;
        service.log_in(&env, DISCOVER).await.unwrap();
        env.run_ok(&["provider", "rotate", "p", "--wait"]);
        assert_eq!(service.received("/token", "scope"), scopes);
        env.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_without_a_refresh_token_is_served_until_the_next_login() {
    let env = TestEnv::start().await;
    let service = Service::start(|r| {
        let alone = json!({"refresh_token": null, "expires_in": 31_536_000});
        (r.path == "/token" && r.count == 0).then(|| tokens(r, &alone))
    })
    .await;
    service.log_in(&env, DISCOVER).await.unwrap();
    let rotated = env.run(&["provider", "rotate", "p", "--wait"]);
    assert!(rotated.err.contains("no refresh token"), "{rotated:#?}");
    assert_eq!(token(&env).await, "at-0");
    let status = || env.json(&["provider", "refresh", "status", "p"])["refreshes"][0].clone();
    assert!(status()["login_expires_at"].is_string(), "{}", status());
    assert!(!status().to_string().contains("at-0"));

    service.log_in(&env, "").await.unwrap();
    assert_eq!(token(&env).await, "at-2");
    assert!(status()["login_expires_at"].is_null(), "{}", status());
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remedy_for_a_login_that_ends_with_its_token_names_the_scope() {
    let env = TestEnv::start().await;
    let service = Service::start(|r| {
        let alone = json!({"refresh_token": null, "expires_in": 3_600});
        (r.path == "/token" && r.count == 0).then(|| tokens(r, &alone))
    })
    .await;
    let explained = || env.run(&["explain", "p"]).out;

    service.log_in(&env, DISCOVER).await.unwrap();
    assert!(explained().contains("offline_access"), "{}", explained());

    service.log_in(&env, "").await.unwrap();
    assert!(!explained().contains("offline_access"), "{}", explained());
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_outlasts_a_passing_error_of_each_endpoint() {
    let env = TestEnv::start().await;
    let service = Service::start(|r| {
        (r.count == 0 && r.path != "/authorize").then(|| answer(503, &json!({})))
    })
    .await;
    service.log_in(&env, DISCOVER).await.unwrap();
    assert_eq!(
        service.received("/token", "code"),
        ["the-code", "the-code", ""]
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_code_is_used_at_a_server_that_fails_a_check_of_the_specification() {
    let env = TestEnv::start().await;
    let other_resource = Service::start(|r| {
        let about =
            json!({"resource": "https://other.example/mcp", "authorization_servers": [r.base]});
        (r.path == "/about").then(|| answer(200, &about))
    });
    let other_issuer = Service::start(|r| {
        (r.path == METADATA).then(|| metadata(r, &json!({"issuer": "https://other.example"})))
    });
    let other_redirect = Service::start(|r| {
        (r.path == "/authorize").then(|| redirect(r, "&iss=https://other.example"))
    });
    let without_pkce = Service::start(|r| {
        let changes = json!({"code_challenge_methods_supported": null});
        (r.path == METADATA).then(|| metadata(r, &changes))
    })
    .await;
    for (service, expected) in [
        (&other_resource.await, "another server"),
        (&other_issuer.await, "RFC 8414"),
        (&other_redirect.await, "RFC 9207"),
        (&without_pkce, "--assume-pkce"),
    ] {
        let said = service.log_in(&env, DISCOVER).await.unwrap_err();
        assert!(said.contains(expected), "{said}");
        assert!(service.requests("/token").is_empty());
    }
    let assumed = format!("{DISCOVER} --assume-pkce");
    without_pkce.log_in(&env, &assumed).await.unwrap();
    without_pkce.log_in(&env, "").await.unwrap();
    env.stop().await;
}

/// The requests of draft-ietf-oauth-identity-assertion-authz-grant, §4.
#[tokio::test(flavor = "multi_thread")]
async fn a_login_at_the_identity_provider_gives_tokens_for_the_server() {
    let (env, server) = (TestEnv::start().await, Service::start(|_| None).await);
    let provider = Service::start(|r| match r.get("grant_type") {
        "" => None,
        "authorization_code" => Some(tokens(r, &json!({"id_token": "an-id-token"}))),
        _ => Some(answer(
            200,
            &json!({"access_token": "an-id-jag", "token_type": "N_A"}),
        )),
    })
    .await;
    let clients = "--config=client_id=app --config=idp_client_id=at-idp";
    let options = format!("{DISCOVER} {clients} --identity-provider={}", provider.url);
    server.log_in(&env, &options).await.unwrap();
    let exchange = provider.requests("/token").pop().unwrap();
    for (name, value) in [
        (
            "requested_token_type",
            "urn:ietf:params:oauth:token-type:id-jag",
        ),
        (
            "subject_token_type",
            "urn:ietf:params:oauth:token-type:refresh_token",
        ),
        ("subject_token", "rt-0"),
        ("client_id", "at-idp"),
        ("audience", server.url.as_str()),
        ("scope", "read"),
    ] {
        assert_eq!(exchange.get(name), value);
    }
    let grant = server.requests("/token").pop().unwrap();
    assert_eq!(
        (grant.get("assertion"), grant.get("client_id")),
        ("an-id-jag", "app")
    );

    server.log_in(&env, "").await.unwrap();
    assert_eq!(provider.requests("/authorize").len(), 2);
    assert_ne!(
        provider.received("/token", "subject_token").pop().unwrap(),
        "rt-0"
    );
    assert!(server.requests("/authorize").is_empty());
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_leaves_the_login_of_a_declared_provider_as_it_is() {
    let (env, service) = (TestEnv::start().await, Service::start(|_| None).await);
    let bare = "providers:\n- name: p\n  type: mcp\n  config: {MCP_HOST: 127.0.0.1}\n";
    env.write("e.yaml", bare);
    env.run_ok(&["apply", "-f", "e.yaml"]);
    service.log_in(&env, DISCOVER).await.unwrap();
    let url = &service.url;
    let with_client = format!(
        "{bare}  refresh: {{credential_key: MCP_ACCESS_TOKEN, token_url: '{url}/token', \
         material: {{client_id: client-0, resource: '{url}/mcp'}}}}"
    );
    for text in [bare, &with_client] {
        env.write("e.yaml", text);
        assert_eq!(env.run_ok(&["diff", "-f", "e.yaml"]).out, "");
        env.run_ok(&["apply", "-f", "e.yaml"]);
    }
    service.log_in(&env, "").await.unwrap();
    assert_eq!(service.received("/authorize", "client_id"), ["client-0"; 2]);
    env.stop().await;
}

/// An issuer that deletes its first client after `ALLOWED` requests for tokens.
fn deletes_client<const ALLOWED: usize>(request: &Request) -> Option<Response> {
    let is_deleted = request.path == "/token"
        && request.count >= ALLOWED
        && request.get("client_id") == "client-0";
    is_deleted.then(|| answer(401, &json!({"error": "invalid_client"})))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_registers_again_after_the_issuer_has_deleted_the_client() {
    let (env, service) = (
        TestEnv::start().await,
        Service::start(deletes_client::<2>).await,
    );
    service.log_in(&env, DISCOVER).await.unwrap();
    assert_eq!(
        env.run(&["provider", "rotate", "p", "--wait"]).code,
        Some(1)
    );

    service.log_in(&env, "").await.unwrap();

    assert_eq!(
        service.received("/authorize", "client_id"),
        ["client-0", "client-1"]
    );
    env.run_ok(&["provider", "rotate", "p", "--wait"]);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_registers_again_once_after_the_issuer_has_deleted_the_client() {
    let app = App {
        env: TestEnv::start().await,
        service: Service::start(deletes_client::<2>).await,
    };
    app.run_ok(&format!("connector create calendar {DISCOVER}"));
    app.connect("ann").await;
    app.connect("bob").await;
    let refused = app.run("connector rotate calendar --user ann");
    assert!(refused.out.contains("has to log in again"), "{refused:#?}");

    for user in ["ann", "bob"] {
        app.connect(user).await;
        app.run_ok(&format!("connector rotate calendar --user {user}"));
    }

    assert_eq!(app.service.requests("/register").len(), 2);
    app.env.stop().await;
}
