//! `--revoke`: the issuer receives the revocation, and the command shows the result.

use evermint_issuer::{Client, Fault, Mode};

use crate::test_env::TestEnv;

impl TestEnv {
    /// Registers a provider with a refresh token, revoked at `path` of the issuer.
    fn user(&self, name: &str, path: &str) {
        let seeded = self.issuer().seed(Client::new(name));
        let token = self.write("rt", seeded.refresh_token.expose());
        self.run_ok(&["provider", "create", name, "--type=generic-oauth2"]);
        self.run_ok(&[
            "provider",
            "refresh",
            "configure",
            name,
            "--credential-key=USER_TOKEN",
            "--strategy=oauth2-refresh-token",
            &format!("--material=client_id={name}"),
            &format!("--secret-material=refresh_token=@{token}"),
            &format!("--token-url={}", self.issuer.token_url()),
            &format!("--revoke-url={}/{path}", self.issuer.url()),
            "--wait",
        ]);
    }

    fn is_alive(&self, client: &str) -> bool {
        let families = self.issuer().families();
        let mut of_client = families.iter().filter(|family| family.client == client);
        of_client.any(|family| family.is_alive())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_is_revoked_with_its_refresh_or_its_provider() {
    let env = TestEnv::start().await;
    for (name, delete) in [
        (
            "ann",
            &[
                "provider",
                "refresh",
                "delete",
                "ann",
                "--credential-key=USER_TOKEN",
            ][..],
        ),
        ("bob", &["provider", "delete", "bob"]),
    ] {
        env.user(name, "revoke");
        assert!(env.is_alive(name));
        let deleted = env.run_ok(&[delete, &["--revoke", "--wait", "--wait-erased"]].concat());
        let told = format!("grant of {name}/USER_TOKEN was revoked at the issuer");
        assert!(deleted.out.contains(&told), "{deleted:?}");
        assert!(deleted.err.contains("erased from the logs"), "{deleted:?}");
        assert!(!env.is_alive(name));
    }
    let listed = env.json(&["provider", "refresh", "revocations", "bob"]);
    let bob = &listed["revocations"][0];
    assert_eq!(
        (&bob["state"], &bob["tries"]),
        (&"revoked".into(), &1.into())
    );
    let audit = env.run_ok(&["audit"]).out;
    assert!(audit.contains("revocation (grant)"), "{audit}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_refusal_for_a_provider_in_use_names_a_command_that_revokes_its_grant() {
    let env = TestEnv::start().await;
    env.user("ann", "revoke");
    for number in 0..7 {
        env.run_ok(&[
            "sandbox",
            "create",
            &format!("task-{number}"),
            "--provider=ann",
        ]);
    }

    let refused = env
        .run(&["provider", "delete", "ann", "--revoke"])
        .fails_with(1, ", and 2 more; nothing was revoked");
    assert!(env.is_alive("ann"));

    let suggested = refused.err.split('`').nth(1).unwrap();
    let mut arguments = Vec::from_iter(suggested.split(' ').skip(1));
    arguments.push("--wait");
    env.run_ok(&arguments);
    assert!(!env.is_alive("ann"));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_that_was_not_told_is_said_and_the_material_is_gone() {
    let env = TestEnv::start().await;
    env.user("ann", "nowhere");
    let deleted = env.run(&["provider", "delete", "ann", "--revoke", "--wait"]);
    assert_eq!(deleted.code, Some(1), "{deleted:?}");
    for words in ["provider ann deleted", "was not revoked: HTTP 404", "try: "] {
        assert!(deleted.out.contains(words), "{words}: {deleted:?}");
    }
    assert!(env.is_alive("ann"));
    let gone = env.run(&["provider", "get", "ann"]);
    assert_eq!(gone.code, Some(1));

    // If the issuer does not answer, the revocation stays open, and the command does not wait.
    env.user("bob", "revoke");
    let dark = "--revoke-url=http://127.0.0.1:9/revoke";
    let url = format!("--token-url={}", env.issuer.token_url());
    let seeded = env.issuer().seed(Client::new("bob"));
    let token = env.write("rt", seeded.refresh_token.expose());
    env.run_ok(&[
        "provider",
        "refresh",
        "configure",
        "bob",
        "--credential-key=USER_TOKEN",
        "--material=client_id=bob",
        &format!("--secret-material=refresh_token=@{token}"),
        "--strategy=oauth2-refresh-token",
        &url,
        dark,
    ]);
    let deleted = env.run(&["provider", "delete", "bob", "--revoke", "--wait=1s"]);
    assert_eq!(deleted.code, Some(3), "{deleted:?}");
    assert!(deleted.out.contains("is not revoked yet"), "{deleted:?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_revokes_the_old_value_and_never_a_grant() {
    let env = TestEnv::start().await;
    env.run_ok(&["provider", "create", "crm", "--type=generic-oauth2"]);
    let secret = env.write("secret", "crm-secret");
    env.run_ok(&[
        "provider",
        "refresh-config",
        "crm",
        "--credential-key=CRM_TOKEN",
        "--strategy=oauth2-client-credentials",
        "--material=client_id=crm",
        &format!("--token-url={}", env.issuer.token_url()),
        &format!("--revoke-url={}", env.issuer.revoke_url()),
        &format!("--secret-material=client_secret=@{secret}"),
        "--wait",
    ]);
    let rotated = env.run_ok(&["provider", "rotate", "crm", "--revoke=1s", "--wait"]);
    let told = "value of crm/CRM_TOKEN was revoked at the issuer";
    assert!(rotated.out.contains(told), "{rotated:?}");
    let later = env.run_ok(&["provider", "rotate", "crm", "--revoke", "--wait"]);
    assert!(
        later.out.contains("is not revoked yet; next attempt in"),
        "{later:?}"
    );

    env.user("ann", "revoke");
    let refused = env.run(&["provider", "rotate", "ann", "--revoke", "--wait"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("come from one grant"), "{refused:?}");
    assert!(env.is_alive("ann"));

    assert_eq!(env.crm_without_revocation(), Some(1));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_was_not_revoked_is_never_reported_as_revoked() {
    let env = TestEnv::start().await;
    env.run_until(&["audit"], |ran| ran.out.contains("raise-feature-level"))
        .await;
    env.run_ok(&["provider", "create", "crm", "--type=generic-oauth2"]);
    let configure = |secret: &str, token_path: &str| {
        env.run(&[
            "provider",
            "refresh-config",
            "crm",
            "--credential-key=CRM_TOKEN",
            "--strategy=oauth2-client-credentials",
            "--material=client_id=crm",
            &format!("--token-url={}/{token_path}", env.issuer.url()),
            &format!("--revoke-url={}/nowhere", env.issuer.url()),
            &format!(
                "--secret-material=client_secret=@{}",
                env.write("secret", secret)
            ),
            "--wait=20s",
        ])
    };
    assert_eq!(configure("crm-secret", "token").code, Some(0));
    let rotated = env.run(&["provider", "rotate", "crm", "--revoke=1s", "--wait"]);
    assert_eq!(rotated.code, Some(1), "{rotated:?}");

    configure("another-secret", "elsewhere").fails_with(1, "crm/CRM_TOKEN was not changed");
    env.run_ok(&["sandbox", "create", "box", "--provider=crm"]);
    let delete = [
        "provider",
        "refresh",
        "delete",
        "crm",
        "--credential-key=CRM_TOKEN",
        "--revoke",
        "--wait",
    ];
    let deleted = env.run(&delete);
    assert_eq!(deleted.code, Some(1), "{deleted:?}");
    assert!(deleted.out.contains("was not revoked"), "{deleted:?}");
    let bundle = env.json(&["sandbox", "bundle", "box", "--reveal"]);
    assert!(bundle["credentials"][0]["token"].is_null(), "{bundle:#}");
    env.stop().await;
}

impl TestEnv {
    /// The exit code of `--revoke` without a revocation endpoint.
    fn crm_without_revocation(&self) -> Option<i32> {
        self.run_ok(&["provider", "delete", "crm"]);
        assert_eq!(self.create_crm_with_secret("crm-secret").code, Some(0));
        let refused = self.run(&["provider", "delete", "crm", "--revoke"]);
        assert!(refused.err.contains("--revoke-url"), "{refused:?}");
        self.run_ok(&["provider", "get", "crm"]);
        refused.code
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_revocation_of_an_earlier_namesake_is_not_reported_for_a_valid_grant() {
    let env = TestEnv::start().await;
    let revoke = ["provider", "delete", "ann", "--revoke", "--wait"];
    env.user("ann", "revoke");
    env.run_ok(&revoke);
    assert!(
        env.run_ok(&revoke)
            .out
            .contains("was revoked at the issuer")
    );

    env.user("ann", "revoke");
    env.run_ok(&["provider", "delete", "ann"]);
    let repeated = env.run(&revoke);

    assert!(env.is_alive("ann"));
    assert_eq!(repeated.code, Some(1), "{repeated:?}");
    assert!(
        repeated.err.contains("not known to be revoked"),
        "{repeated:?}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_warns_of_a_mint_in_doubt_and_leaves_no_fresh_credential() {
    let env = TestEnv::start().await;
    env.user("ann", "revoke");
    env.issuer().fault(Fault::once("ann", Mode::DropAfter));
    env.run_ok(&["provider", "rotate", "ann"]);
    env.run_until(&["provider", "refresh", "status", "ann"], |ran| {
        ran.out.contains("in-doubt")
    })
    .await;

    let revoked = env.run_ok(&[
        "provider",
        "refresh",
        "delete",
        "ann",
        "--credential-key=USER_TOKEN",
        "--revoke",
        "--wait",
    ]);

    assert!(
        revoked
            .out
            .contains("may have produced a newer refresh token"),
        "{revoked:?}"
    );
    let listed = env.json(&["provider", "list"]);
    assert_eq!(
        listed["providers"][0]["credentials"][0]["verdict"],
        "expired"
    );
    assert!(
        env.run(&["doctor", "--problems"])
            .out
            .contains("default/ann/USER_TOKEN")
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_deletion_waits_for_the_erasure_of_the_first() {
    let env = TestEnv::start().await;
    env.user("ann", "revoke");
    env.run_ok(&["provider", "delete", "ann", "--yes"]);

    let repeated = env.run_ok(&["provider", "delete", "ann", "--wait-erased"]);
    assert!(repeated.err.contains("erased from"), "{repeated:?}");
    let status = env.json(&["cluster", "status"]);
    let erased = status["replicas"][0]["erased_position"].as_u64().unwrap();
    assert!(erased >= status["deleted_position"].as_u64().unwrap());
    env.stop().await;
}
