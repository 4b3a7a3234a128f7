//! `provider test`.

use evermint_issuer::Client;

use crate::test_env::TestEnv;

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_tells_lifetime_and_scopes_and_keeps_nothing() {
    let env = TestEnv::start().await;
    assert_eq!(env.create_crm_with_secret("crm-secret").code, Some(0));
    let before = env.json(&["provider", "refresh", "status", "crm"]);
    let tried = env.run_ok(&["provider", "test", "crm"]).out;
    for words in [
        "crm/CRM_TOKEN (oauth2-client-credentials), tried on replica 1",
        "passed   material",
        "passed   endpoint",
        "passed   mint",
        "lifetime: 60 min",
        "scopes: a\n",
    ] {
        assert!(tried.contains(words), "{words}: {tried}");
    }
    assert_eq!(env.issuer().history().records().count(), 2);
    let after = env.json(&["provider", "refresh", "status", "crm"]);
    let attempts = |status: &serde_json::Value| status["refreshes"][0]["attempt"].clone();
    assert_eq!(attempts(&before), attempts(&after));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_that_fails_says_what_to_do_and_a_refresh_token_is_not_sent() {
    let env = TestEnv::start().await;
    assert_eq!(env.create_crm_with_secret("wrong").code, Some(1));
    let tried = env.run(&["provider", "test", "crm", "--credential-key=CRM_TOKEN"]);
    assert_eq!(tried.code, Some(1), "{tried:#?}");
    assert!(tried.out.contains("failed   mint"), "{tried:?}");
    assert!(tried.out.contains("try: "), "{tried:?}");
    assert!(!format!("{tried:?}").contains("wrong"), "{tried:?}");

    let seeded = env.issuer().seed(Client::new("user"));
    let token = env.write("rt", seeded.refresh_token.expose());
    env.run_ok(&["provider", "create", "user", "--type=generic-oauth2"]);
    env.run_ok(&[
        "provider",
        "refresh",
        "configure",
        "user",
        "--credential-key=USER_TOKEN",
        "--strategy=oauth2-refresh-token",
        "--material=client_id=user",
        &format!("--secret-material=refresh_token=@{token}"),
        &format!("--token-url={}", env.issuer.token_url()),
        "--wait",
    ]);
    let tried = env.run_ok(&["provider", "test", "user"]).out;
    assert!(tried.contains("skipped  mint"), "{tried}");
    assert!(tried.contains("never sends it"), "{tried}");
    let presentations = env.issuer().history().presentations();
    assert!(presentations.values().all(|times| *times == 1));

    let nothing = env.run(&["provider", "test", "nowhere"]);
    assert_eq!(nothing.code, Some(1));
    assert!(
        nothing.err.contains("provider nowhere not found"),
        "{nothing:?}"
    );
    env.stop().await;
}
