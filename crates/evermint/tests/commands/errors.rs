//! Errors of refused commands contain the field and a remedy.

use crate::test_env::TestEnv;

#[tokio::test(flavor = "multi_thread")]
async fn every_wrong_field_has_a_line_of_its_own() {
    let env = TestEnv::start().await;
    env.run_ok(&["provider", "create", "crm", "--type=generic-oauth2"]);
    let refused = env.run(&[
        "provider",
        "refresh",
        "configure",
        "crm",
        "--credential-key=9",
        "--strategy=oauth2-client-credentials",
        "--token-url=ftp://nowhere",
        "--material=client_idd=x",
        "--yes",
    ]);
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    let line = |start: &str| {
        refused
            .err
            .lines()
            .any(|l| l.trim_start().starts_with(start))
    };
    for start in [
        "credential_key contains '9'",
        "token_url ",
        "material[\"client_idd\"] ",
        "material[\"client_id\"] is missing",
        "try: correct the named fields",
    ] {
        assert!(line(start), "{start}: {}", refused.err);
    }
    assert!(refused.err.starts_with("error: "), "{}", refused.err);
    env.stop().await;
}
