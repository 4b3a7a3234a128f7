//! The problems on the start page, which are those of `doctor`.

use evermint_harness::Cli;
use serde_json::json;

use super::connectors;
use super::replica::Replica;

/// Creates the provider `crm`, whose issuer answers 500.
async fn create_failing(replica: &Replica) {
    let provider = json!({
        "name": "crm", "type": "generic-oauth2", "config": {"client_id": "old-app"},
        "credentials": {"client_secret": {"value": "old-secret"}},
        "refresh": {"strategy": "oauth2-client-credentials", "token_url": format!("{}/down", replica.issuer.url)},
    });
    replica.post("/v1/providers", provider).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_that_has_never_minted_is_a_problem_as_in_doctor_and_is_listed_first() {
    let replica = Replica::start().await;
    create_failing(&replica).await;
    replica.provider("default", "newer").await;
    let admin = replica.admin().await;

    let overview = admin.until("/", "1 problem needs attention").await;
    overview
        .shows(200, "Problems 1")
        .shows(200, "(1) Credentials");

    let doctor = format!(
        "doctor -o json --gateway {} --admin-token-file token",
        replica.api
    );
    let findings = Cli::default()
        .in_dir(&replica.dir)
        .run_async(doctor)
        .await
        .out;
    let findings: Vec<serde_json::Value> = serde_json::from_str(&findings).unwrap();
    let problems = Vec::from_iter(findings.iter().filter(|f| f["level"] == "problem"));
    assert_eq!(problems.len(), 1, "{findings:?}");
    overview.shows(200, problems[0]["finding"].as_str().unwrap());

    let providers = admin.get("/providers").await.text();
    assert!(
        providers.find("crm") < providers.find("newer"),
        "{providers}"
    );
}

#[tokio::test]
async fn a_refused_client_has_a_remedy_that_the_settings_can_follow() {
    let replica = Replica::start().await;
    let provider = json!({
        "name": "crm", "type": "generic-oauth2", "config": {"client_id": "old-app"},
        "credentials": {"refresh_token": {"value": "first"}},
        "refresh": {"token_url": format!("{}/token", replica.issuer.url)},
    });
    replica.post("/v1/providers", provider).await;
    let admin = replica.admin().await;
    admin.until("/", "Fresh 1").await;
    *replica.issuer.refusal.lock().unwrap() = Some("invalid_client");
    replica.post("/v1/providers/crm:rotate", json!({})).await;

    let overview = admin.until("/", "To do:").await;
    let credential = admin.get(&overview.target("Show the credential")).await;
    credential.shows(200, "client_id=old-app");

    *replica.issuer.refusal.lock().unwrap() = None;
    let values = [
        ("config.client_id", "new-app"),
        ("secret.client_secret", "new-secret"),
    ];
    let saved = admin.submit("/provider/edit?provider=crm", &values).await;
    saved.shows(200, "client_id=new-app");
}

#[tokio::test]
async fn a_refused_revocation_names_its_user_to_those_who_may_read_it() {
    let replica = Replica::start().await;
    connectors::create(&replica, &["ann"]).await;
    let admin = replica.admin().await;
    admin
        .submit("/connection/delete?connector=calendar&user=ann", &[])
        .await
        .shows(200, "Deleted");

    let overview = admin.until("/", "revocations fail").await;
    overview.shows(200, "may still be valid; calendar of ann");
    admin
        .until("/audit?kind=revocation&q=ann", "calendar of ann")
        .await;

    let other = replica.operator("other").await.get("/").await;
    assert!(
        !other
            .shows(200, "revocations fail")
            .text()
            .contains("of ann")
    );
}
