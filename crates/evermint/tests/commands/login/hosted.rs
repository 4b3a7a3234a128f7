//! An operator logs in with the cluster's redirect URI.

use super::service::{Service, token};
use crate::test_env::TestEnv;

const GENERIC: &str = "--type=generic-oauth2 --config=client_id=app --token-url=URL/token --authorization-endpoint=URL/authorize";

#[tokio::test(flavor = "multi_thread")]
async fn a_hosted_login_creates_a_provider_and_is_remembered() {
    let (env, service) = (TestEnv::start().await, Service::start(|_| None).await);
    let said = service
        .log_in(&env, &format!("{GENERIC} --scope=read --hosted"))
        .await
        .unwrap();
    let callback = format!("{}/connect/callback", env.url);
    assert!(said.contains(&callback), "{said}");
    let first = token(&env).await;
    assert!(first.starts_with("at-"), "{first}");

    service.log_in(&env, "").await.unwrap();
    assert_ne!(token(&env).await, first);
    assert_eq!(
        service.received("/authorize", "redirect_uri"),
        [callback.clone(), callback]
    );
    assert_eq!(service.received("/authorize", "scope"), ["read", "read"]);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_accepts_only_https_gets_the_redirect_uri_of_the_cluster() {
    let (env, service) = (TestEnv::start().await, Service::start(|_| None).await);
    let profile = "\
id: strict
credentials:
  - name: access_token
    env_vars: [STRICT_TOKEN]
    refresh:
      strategy: oauth2-refresh-token
      token_url_from_operator: true
      login: {redirect_uris: [https]}
      material:
        - {name: client_id, required: true}
        - {name: refresh_token, required: true, secret: true}
endpoints:
  - {host: api.example, port: 443}
";
    env.run_ok(&[
        "provider",
        "profile",
        "import",
        &env.write("strict.yaml", profile),
    ]);
    service
        .log_in(&env, &GENERIC.replace("generic-oauth2", "strict"))
        .await
        .unwrap();
    let callback = format!("{}/connect/callback", env.url);
    assert_eq!(service.received("/authorize", "redirect_uri"), [callback]);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discovered_client_is_registered_with_the_redirect_uri_of_the_cluster() {
    let (env, service) = (TestEnv::start().await, Service::start(|_| None).await);
    service
        .log_in(&env, "--type=mcp --discover=URL/mcp --hosted")
        .await
        .unwrap();
    service.log_in(&env, "").await.unwrap();
    let [registration] = &service.requests("/register")[..] else {
        panic!("the second login has the client of the first");
    };
    assert!(
        registration.body.contains("/connect/callback"),
        "{registration:?}"
    );
    assert_eq!(
        service.received("/authorize", "client_id"),
        ["client-0", "client-0"]
    );
    assert!(token(&env).await.starts_with("at-"));
    env.stop().await;
}
