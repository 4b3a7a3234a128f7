//! Providers without a stored key.

use serde_json::json;

use super::replica::Replica;

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_gets_an_identity_that_its_workspace_may_use() {
    let replica = Replica::start().await;
    let browser = replica.admin().await;
    browser
        .submit("/provider/new?type=aws&way=host-identity", &[])
        .await
        .shows(400, "--issuers-host-identity default");
    replica
        .post(
            "/v1/keys/identity",
            json!({"issuer": "https://id.example", "allow_workspaces": ["default"]}),
        )
        .await;

    // docs/guides/keyless.md names these values for Google.
    let form = browser
        .get("/provider/new?type=google-vertex-ai&way=cluster-identity")
        .await;
    form.shows(200, "choose host identity");
    let (visible, _) = form.html.split_once("More options").unwrap();
    for name in [
        "material.audience",
        "material.service_account_email",
        "config.VERTEX_AI_PROJECT_ID",
    ] {
        assert!(visible.contains(name), "{name}: {visible}");
    }
    assert!(!visible.contains("external_account_json"));

    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/token", silent.local_addr().unwrap());
    let values = [("name", "p"), ("token_url", &url)];
    browser
        .submit(
            "/provider/new?type=generic-oauth2&way=cluster-identity",
            &values,
        )
        .await
        .shows(200, "workspace:default:provider:p");
}
