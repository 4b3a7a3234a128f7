//! Repeated and mistaken commands against an issuer that revokes a grant when a refresh token is
//! used twice.

use std::time::Duration;

use evermint_issuer::{Client, Fault, Mode, Release, Rotation, Seeded};
use serde_json::{Value, json};

use crate::test_env::{CommandResult, TestEnv, test_output};

const CONFIGURE: [&str; 5] = [
    "provider",
    "refresh",
    "configure",
    "app",
    "--credential-key=T",
];

fn create(env: &TestEnv, name: &str, grant: &Seeded, more: &[&str]) -> CommandResult {
    let url = format!("--token-url={}", env.issuer.token_url());
    let token = format!(
        "--credential=refresh_token={}",
        grant.refresh_token.expose()
    );
    let words = [
        "provider",
        "create",
        name,
        "--type=generic-oauth2",
        "--credential-key=T",
        "--config=client_id=app",
        "--credential=client_secret=app-secret",
        &url,
        &token,
    ];
    env.run(&[&words, more].concat())
}

/// Starts a test environment whose provider `app` has minted once.
async fn start(client: Client, more: &[&str]) -> (TestEnv, Seeded) {
    let env = TestEnv::start().await;
    let grant = env.issuer().seed(client.secret("app-secret"));
    let created = create(&env, "app", &grant, more);
    assert_eq!(created.code, Some(0), "{created:#?}");
    (env, grant)
}

fn update(env: &TestEnv, name: &str, value: &str) -> CommandResult {
    env.run(&[
        "provider",
        "update",
        "app",
        &format!("--credential={name}={value}"),
    ])
}

/// A complete `refresh configure`, as in a provisioning script.
fn configure(env: &TestEnv, token: &str, more: &[&str]) -> CommandResult {
    let url = format!("--token-url={}", env.issuer.token_url());
    let token = format!("--secret-material=refresh_token={token}");
    let words = [
        "--strategy=oauth2-refresh-token",
        "--material=client_id=app",
        "--secret-material=client_secret=app-secret",
        &url,
        &token,
    ];
    env.run(&[&CONFIGURE[..], &words, more].concat())
}

fn status(env: &TestEnv) -> Value {
    env.json(&["provider", "refresh", "status", "app"])["refreshes"][0].clone()
}

/// Mints once more, and checks that this grant gave the token.
#[track_caller]
fn assert_mints(env: &TestEnv, grant: &Seeded) {
    let rotated = env.json(&["provider", "rotate", "app", "--wait"]);
    assert_eq!(rotated["refresh"]["verdict"], "fresh", "{rotated}");
    let history = env.issuer().history();
    assert_eq!(history.reuse_detected(), 0);
    let newest = history.records().next_back().unwrap();
    assert_eq!(newest.grant_id.as_ref(), Some(&grant.grant_id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_token_is_never_sent_again_by_any_command() {
    let (env, grant) = start(Client::new("app"), &[]).await;
    let first = grant.refresh_token.expose();
    env.run_ok(&["keys", "rotate"]);
    assert_mints(&env, &grant);
    let requests = env.issuer().history().records().count();
    for again in [
        update(&env, "refresh_token", first),
        configure(&env, first, &[]),
        configure(&env, first, &["--refresh-before=7m", "--wait"]),
    ] {
        assert_eq!(again.code, Some(0), "{again:#?}");
        assert!(again.err.contains("given or used before"), "{again:#?}");
    }
    assert_eq!(status(&env)["refresh_before_ms"], 420_000);
    assert_eq!(create(&env, "app", &grant, &[]).code, Some(1));
    let copy = create(&env, "copy", &grant, &[]);
    assert!(copy.err.contains("provider app has used up"), "{copy:#?}");
    assert_eq!(env.issuer().history().records().count(), requests);
    assert_mints(&env, &grant);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_token_in_gclouds_file_is_not_sent_again() {
    let env = TestEnv::start().await;
    let grant = env.issuer().seed(Client::new("app").secret("app-secret"));
    let file = json!({
        "type": "authorized_user",
        "client_id": "app",
        "client_secret": "app-secret",
        "refresh_token": grant.refresh_token.expose(),
    });
    let file = env.write("adc.json", &file.to_string());
    env.run_ok(&[
        "provider",
        "create",
        "app",
        "--type=vertex",
        "--config=project_id=project-1",
    ]);
    let material = format!("--secret-material=authorized_user_json=@{file}");
    let words = [
        "provider",
        "refresh",
        "configure",
        "app",
        "--credential-key=VERTEX_AI_TOKEN",
        "--strategy=google-authorized-user",
        &material,
        "--wait",
    ];
    env.run_ok(&words);
    let file = format!("@{file}");
    for again in [env.run(&words), update(&env, "authorized_user_json", &file)] {
        assert!(again.err.contains("given or used before"), "{again:#?}");
    }
    env.run_ok(&[&words[..5], &["--refresh-before=9m"]].concat());
    assert_mints(&env, &grant);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mistyped_material_fails_the_command_and_the_grant_stays() {
    let (env, grant) = start(Client::new("app").scopes(&["a"]), &[]).await;
    let amend = |flag| env.run(&[&CONFIGURE[..], &[flag]].concat());
    let commands: [(&dyn Fn() -> CommandResult, &str); 5] = [
        (&|| update(&env, "refresh_token", "typo"), "invalid_grant"),
        (&|| configure(&env, "typo", &[]), "invalid_grant"),
        (&|| update(&env, "client_secret", "typo"), "invalid_client"),
        (&|| amend("--material=client_id=typo"), "invalid_client"),
        (&|| amend("--scope=typo"), "invalid_scope"),
    ];
    for (command, cause) in commands {
        let ran = command();
        assert_eq!(ran.code, Some(1), "{ran:#?}");
        let said = format!("{}{}", ran.out, ran.err);
        assert!(
            said.contains("was not changed") && said.contains(cause),
            "{ran:#?}"
        );
        assert_mints(&env, &grant);
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_grant_that_is_given_twice_during_a_mint_is_sent_once() {
    let (env, old) = start(Client::new("app"), &[]).await;
    let new = env.issuer().seed_again("app").unwrap();
    env.issuer().fault(Fault::once("app", Mode::HoldAfter));
    env.run_ok(&["provider", "rotate", "app"]);
    env.issuer().held("app").await;
    let token = format!("--credential=refresh_token={}", new.refresh_token.expose());
    let spawn = |_| {
        env.command(&["provider", "update", "app", &token])
            .stdout(test_output())
            .stderr(test_output())
            .spawn()
    };
    let updates = [1, 2].map(spawn);
    let on_trial = |ran: &CommandResult| ran.out.contains("\"on_trial\": true");
    env.run_until(&["provider", "refresh", "status", "-o=json"], on_trial)
        .await;
    env.issuer().release("app", Release::Answer);
    for update in updates {
        assert!(update.unwrap().wait().unwrap().success());
    }
    assert_mints(&env, &new);
    env.run_ok(&["provider", "update", "app", &token]);
    assert_eq!(
        update(&env, "refresh_token", old.refresh_token.expose()).code,
        Some(0)
    );
    assert_mints(&env, &new);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_the_issuer_does_not_replace_can_be_returned_to() {
    let (env, first) = start(Client::new("app").rotation(Rotation::Off), &[]).await;
    let second = env.issuer().seed_again("app").unwrap();
    for grant in [&second, &first] {
        let updated = update(&env, "refresh_token", grant.refresh_token.expose());
        assert_eq!(updated.code, Some(0), "{updated:#?}");
        assert_mints(&env, grant);
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_change_without_material_but_endpoints_do_not() {
    let (env, grant) = start(Client::new("app"), &["--scope=a"]).await;
    for flag in [
        "--refresh-before=10m",
        "--replay-policy=grace=45s",
        "--not-before=1s",
    ] {
        env.run_ok(&[&CONFIGURE[..], &[flag]].concat());
    }
    let now = status(&env);
    assert_eq!(now["generation"], 1);
    assert_eq!(
        (&now["refresh_before_ms"], &now["not_before_ms"]),
        (&json!(600_000), &json!(1_000))
    );
    assert_eq!(
        (&now["replay"]["grace_ms"], &now["scopes"]),
        (&json!(45_000), &json!(["a"]))
    );
    let shown = env.run_ok(&["provider", "refresh", "status", "app"]).out;
    assert!(
        shown.contains("10 min") && shown.contains("grace=45s"),
        "{shown}"
    );

    let elsewhere = format!("{}/elsewhere", env.issuer().url());
    let spent = format!(
        "--secret-material=refresh_token={}",
        grant.refresh_token.expose()
    );
    for flags in [
        &["--token-url", &elsewhere][..],
        &["--revoke-url", &elsewhere],
        &[
            "--token-url",
            &elsewhere,
            "--secret-material=client_secret=x",
            &spent,
        ],
    ] {
        let moved = env.run(&[&CONFIGURE[..], flags].concat());
        assert_eq!(moved.code, Some(1), "{moved:#?}");
        assert!(moved.err.contains("another endpoint"), "{moved:#?}");
    }
    assert_mints(&env, &grant);

    assert_eq!(env.create_crm_with_secret("crm-secret").code, Some(0));
    let crm = [
        "provider",
        "refresh",
        "configure",
        "crm",
        "--credential-key=CRM_TOKEN",
    ];
    env.run_ok(&[&crm[..], &["--max-lifetime=20m"]].concat());
    let changed = env.json(&[&crm[..], &["--scope=b", "--wait"]].concat())["refresh"].clone();
    assert_eq!(
        (&changed["scopes"], &changed["max_lifetime_ms"]),
        (&json!(["b"]), &json!(1_200_000))
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_that_is_lost_or_hangs_is_fetched_again_within_the_grace_period() {
    for mode in [Mode::DropAfter, Mode::Torn, Mode::HoldAfter] {
        let client = Client::new("app").grace(Duration::from_secs(20));
        let (env, grant) = start(client, &["--replay-policy=grace=20s"]).await;
        env.issuer().fault(Fault::once("app", mode));
        env.run_ok(&["provider", "rotate", "app"]);
        let minted = |ran: &CommandResult| ran.out.contains("\"generation\": 2");
        env.run_until(&["provider", "refresh", "status", "-o=json"], minted)
            .await;
        env.issuer().release("app", Release::Drop);
        assert_mints(&env, &grant);
        env.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_error_page_the_retry_is_before_the_expiry_and_no_replica_is_blamed() {
    let client = Client::new("app").access_ttl(Duration::from_secs(100));
    let (env, _) = start(client, &[]).await;
    let page = Mode::Status {
        status: 502,
        headers: [].into(),
        body: json!("<html>Bad Gateway</html>"),
    };
    env.issuer().fault(Fault::once("app", page));
    assert_eq!(
        env.run(&["provider", "rotate", "app", "--wait"]).code,
        Some(3)
    );
    let now = status(&env);
    let (retry, expiry) = (now["doubt"]["until"].as_str(), now["expires_at"].as_str());
    assert!(retry.is_some() && retry < expiry, "{now}");
    let explained = env.run_ok(&["explain", "app"]).out;
    assert!(
        !explained.contains("start replica") && !explained.contains("disk"),
        "{explained}"
    );
    env.stop().await;
}
