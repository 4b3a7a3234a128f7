//! A provider after the changeover to its second client secret.

use evermint_issuer::Client;

use crate::test_env::TestEnv;

#[tokio::test(flavor = "multi_thread")]
async fn the_second_secret_passes_a_test_and_hides_no_typo_in_a_new_first_one() {
    let env = TestEnv::start().await;
    let url = format!("--token-url={}", env.issuer.token_url());

    // A new secret is tested by a probe without a grant, and by a mint with one.
    for (name, has_grant) in [("batch", false), ("ann", true)] {
        let seeded = env.issuer().seed(Client::new(name).secret("first"));
        let client = format!("--config=client_id={name}");
        let grant = format!(
            "--credential=refresh_token={}",
            seeded.refresh_token.expose()
        );
        let mut create = vec![
            "provider",
            "create",
            name,
            "--type=generic-oauth2",
            &url,
            &client,
            "--credential=client_secret=first",
        ];
        if has_grant {
            create.push(&grant);
        }
        env.run_ok(&create);
        env.run_ok(&[
            "provider",
            "update",
            name,
            "--credential=client_secret_next=second",
        ]);
        env.issuer().register(Client::new(name).secret("second"));
        env.run_ok(&["provider", "rotate", name, "--wait"]);

        env.run_ok(&["provider", "test", name]);
        let typo = env.run(&[
            "provider",
            "update",
            name,
            "--credential=client_secret=thrid",
        ]);
        assert_eq!(typo.code, Some(1), "{typo:?}");

        env.issuer().register(Client::new(name).secret("third"));
        env.run_ok(&[
            "provider",
            "update",
            name,
            "--credential=client_secret=third",
        ]);
        env.run_ok(&["provider", "rotate", name, "--wait"]);
    }
    env.stop().await;
}
