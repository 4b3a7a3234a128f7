//! Local and hosted logins follow the same rules, also for a provider that a file declares.

use serde_json::json;

use super::service::{Request, Service, answer, redirect, token, tokens};
use crate::test_env::TestEnv;

const NEW: &str = "--type=generic-oauth2 --config=client_id=app --token-url=URL/token --authorization-endpoint=URL/authorize";

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_app_waits_for_its_login_and_then_matches_its_file() {
    let (env, service) = (TestEnv::start().await, Service::start(|_| None).await);
    env.write("secret.txt", "app-secret");
    let text = "providers:
      - name: p
        type: generic-oauth2
        config: {client_id: app, authorization_endpoint: 'URL/authorize'}
        credentials: {client_secret: {file: secret.txt}}
        refresh: {token_url: 'URL/token'}";
    env.write("e.yaml", &text.replace("URL", &service.url));
    assert!(
        env.run_ok(&["apply", "-f=e.yaml", "--wait"])
            .err
            .contains("waits for its first login")
    );
    env.write("exported.yaml", &env.run_ok(&["export"]).out);
    assert!(service.requests("/token").is_empty());
    for options in ["--scope=read", "--hosted"] {
        env.run_ok(&["diff", "-f=e.yaml"]);
        env.run_ok(&["diff", "-f=exported.yaml"]);
        service.log_in(&env, options).await.unwrap();
    }
    assert_eq!(
        service.received("/token", "client_secret"),
        ["app-secret"; 3]
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_without_a_refresh_token_does_not_replace_one_that_works() {
    let play = |request: &Request| {
        let is_later_login = request.count > 0 && !request.get("code").is_empty();
        is_later_login.then(|| tokens(request, &json!({"refresh_token": null})))
    };
    let (env, service) = (TestEnv::start().await, Service::start(play).await);
    service.log_in(&env, NEW).await.unwrap();
    let before = (token(&env).await, env.run_ok(&["export"]).out);
    for options in ["--scope=other", "--scope=other --hosted"] {
        let said = service.log_in(&env, options).await.unwrap_err();
        assert!(said.contains("no refresh token"), "{said}");
        assert_eq!((token(&env).await, env.run_ok(&["export"]).out), before);
    }
    env.run_ok(&["provider", "rotate", "p", "--wait"]);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_at_a_third_host_has_to_be_named() {
    let play = |request: &Request| {
        (request.path == "/authorize").then(|| redirect(request, "&iss=https://id.example"))
    };
    let (env, service) = (TestEnv::start().await, Service::start(play).await);
    let said = service.log_in(&env, NEW).await.unwrap_err();
    assert!(said.contains("authorization_issuer"), "{said}");
    service
        .log_in(
            &env,
            &format!("{NEW} --config=authorization_issuer=https://id.example"),
        )
        .await
        .unwrap();
    service.log_in(&env, "--hosted").await.unwrap();
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_login_that_fails_leaves_no_provider() {
    let play = |request: &Request| {
        (request.path == "/token").then(|| answer(401, &json!({"error": "invalid_client"})))
    };
    let (env, service) = (TestEnv::start().await, Service::start(play).await);
    for way in ["", "--hosted"] {
        let said = service
            .log_in(&env, &format!("{NEW} {way}"))
            .await
            .unwrap_err();
        assert!(said.contains("invalid_client"), "{said}");
        assert_eq!(env.run(&["provider", "get", "p"]).code, Some(1), "{way}");
    }
    env.stop().await;
}
