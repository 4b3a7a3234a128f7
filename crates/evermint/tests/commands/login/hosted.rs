//! An operator logs in with the cluster's redirect URI.

use super::service::{Service, token};
use crate::site::Site;

const GENERIC: &str = "--type=generic-oauth2 --config=client_id=app --token-url=URL/token --authorization-endpoint=URL/authorize";

#[tokio::test(flavor = "multi_thread")]
async fn a_hosted_login_creates_a_provider_and_is_remembered() {
    let (site, service) = (Site::start().await, Service::start(|_| None).await);
    let said = service
        .log_in(&site, &format!("{GENERIC} --scope=read --hosted"))
        .await
        .unwrap();
    let callback = format!("{}/connect/callback", site.url);
    assert!(said.contains(&callback), "{said}");
    let first = token(&site).await;
    assert!(first.starts_with("at-"), "{first}");

    service.log_in(&site, "").await.unwrap();
    assert_ne!(token(&site).await, first);
    assert_eq!(
        service.received("/authorize", "redirect_uri"),
        [callback.clone(), callback]
    );
    assert_eq!(service.received("/authorize", "scope"), ["read", "read"]);
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_accepts_only_https_gets_the_redirect_uri_of_the_cluster() {
    let (site, service) = (Site::start().await, Service::start(|_| None).await);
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
    site.done(&[
        "provider",
        "profile",
        "import",
        &site.write("strict.yaml", profile),
    ]);
    service
        .log_in(&site, &GENERIC.replace("generic-oauth2", "strict"))
        .await
        .unwrap();
    let callback = format!("{}/connect/callback", site.url);
    assert_eq!(service.received("/authorize", "redirect_uri"), [callback]);
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discovered_client_is_registered_with_the_redirect_uri_of_the_cluster() {
    let (site, service) = (Site::start().await, Service::start(|_| None).await);
    service
        .log_in(&site, "--type=mcp --discover=URL/mcp --hosted")
        .await
        .unwrap();
    service.log_in(&site, "").await.unwrap();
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
    assert!(token(&site).await.starts_with("at-"));
    site.stop().await;
}
