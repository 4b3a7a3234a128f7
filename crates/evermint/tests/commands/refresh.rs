//! The refresh commands, from configuration to deletion, and commands that wait.

use std::time::{Duration, Instant};

use evermint_issuer::{Fault, Mode, Release};

use crate::test_env::{CommandResult, TIMEOUT, TestEnv};

#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_is_configured_shown_rotated_and_deleted() {
    let env = TestEnv::start().await;
    let configured = env.create_crm_with_secret("crm-secret\n");
    assert_eq!(configured.code, Some(0), "{configured:#?}");
    assert!(
        configured.out.starts_with("crm/CRM_TOKEN minted\n"),
        "{configured:?}"
    );
    assert!(!configured.err.contains("warning"), "{configured:?}");

    let status = env.json(&["provider", "refresh-status", "crm"]);
    let status = &status["refreshes"][0];
    assert_eq!(
        (&status["verdict"], &status["generation"]),
        (&"fresh".into(), &1.into())
    );
    let rotated = env.json(&["provider", "rotate", "crm", "--wait"]);
    assert_eq!(rotated["outcome"], "minted");
    assert_eq!(rotated["refresh"]["generation"], 2);
    let rotated = env.json(&["provider", "refresh", "rotate", "crm"]);
    assert_eq!(rotated["outcome"], "due");

    let deleted = [
        "provider",
        "refresh",
        "delete",
        "crm",
        "--credential-key=CRM_TOKEN",
    ];
    let first = env.run_ok(&deleted).out;
    assert_eq!(first, "refresh of crm/CRM_TOKEN deleted\n");
    let second = env.run_ok(&deleted).out;
    assert_eq!(second, "there was no refresh of crm/CRM_TOKEN\n");
    let gone = env.run(&["provider", "rotate", "crm"]);
    assert_eq!(gone.code, Some(1));
    assert!(gone.err.contains("refresh configure"), "{gone:?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_waits_tells_the_outcome_by_its_exit_code() {
    let env = TestEnv::start().await;
    let refused = env.create_crm_with_secret("wrong");
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    for words in [
        "could not be minted",
        "misconfigured",
        "invalid_client",
        "try: ",
    ] {
        assert!(refused.out.contains(words), "{words}: {refused:?}");
    }

    env.run_ok(&["provider", "delete", "crm"]);
    assert_eq!(env.create_crm_with_secret("crm-secret").code, Some(0));
    env.issuer().fault(Fault::once("crm", Mode::HoldBefore));
    let late = env.run(&["provider", "rotate", "crm", "--wait=1s", "-o=json"]);
    assert_eq!(late.code, Some(3), "{late:#?}");
    assert!(late.out.contains("\"outcome\": \"due\""), "{late:?}");
    let started = Instant::now();
    while env.issuer().release("crm", Release::Answer) == 0 {
        assert!(started.elapsed() < TIMEOUT, "the mint did not come");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let status = ["provider", "refresh", "status", "crm", "-o=json"];
    env.run_until(&status, |ran| ran.out.contains("\"generation\": 2"))
        .await;
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mint_gets_a_ticket_only_when_its_issuer_admits_a_request() {
    // Connections are established, and nobody answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/token", silent.local_addr().unwrap());
    let env = TestEnv::start_without_auth(|_, settings| settings.issuers_concurrency = 2).await;
    let secret = env.write("secret", "s");
    for n in 0..6 {
        let (name, secret) = (format!("p{n}"), format!("client_secret=@{secret}"));
        env.run_ok(&[
            "provider",
            "create",
            &name,
            "--type=generic-oauth2",
            "--token-url",
            &url,
            "--config=client_id=c",
            "--credential",
            &secret,
            "--no-wait",
        ]);
    }
    let minting = |ran: &CommandResult| ran.out.contains("(2 minting)");
    env.run_until(&["cluster", "status"], minting).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let later = env.run_ok(&["cluster", "status"]);
    assert!(minting(&later), "{later:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_token_endpoint_takes_the_same_secret_as_its_refusal_says() {
    let env = TestEnv::start().await;
    env.create_crm_with_secret("crm-secret").succeeds();
    env.write("secret", "crm-secret");
    let url = env.issuer.token_url().replace("127.0.0.1", "localhost");
    let configure =
        format!("provider refresh configure crm --credential-key=CRM_TOKEN --token-url={url}");

    env.cli()
        .run(configure.as_str())
        .fails_with(1, "the same values will do");
    env.cli()
        .run(format!("{configure} --secret-material=client_secret=@secret").as_str())
        .succeeds();
    env.stop().await;
}
