//! The output and the exit status of a command are true for each object, also when a script repeats
//! the command.

use evermint_issuer::{Client, Fault, Mode};
use serde_json::Value;

use crate::test_env::{CommandResult, TestEnv};

fn run(env: &TestEnv, line: &str) -> CommandResult {
    env.run(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn run_ok(env: &TestEnv, line: &str) -> CommandResult {
    env.run_ok(&Vec::from_iter(line.split(' ')))
}

/// Registers a provider whose client has the same name and the secret `one`.
fn create(env: &TestEnv, name: &str, has_grant: bool, revoke_url: &str) {
    let grant = env.issuer().seed(Client::new(name).secret("one"));
    let mut line = format!(
        "provider create {name} --type=generic-oauth2 --credential-key=TOKEN --config=client_id={name} \
         --credential=client_secret=one --token-url={} --revoke-url={revoke_url}",
        env.issuer.token_url()
    );
    if has_grant {
        line += &format!(
            " --credential=refresh_token={}",
            grant.refresh_token.expose()
        );
    }
    run_ok(env, &line);
}

fn status(env: &TestEnv, name: &str) -> Value {
    env.json(&["provider", "refresh", "status", name])["refreshes"][0].take()
}

/// The token that the sandbox with the provider's name gets.
fn token(env: &TestEnv, name: &str) -> String {
    let bundle = env.json(&["sandbox", "bundle", name, "--reveal"]);
    bundle["credentials"][0]["token"]["values"]["TOKEN"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn withdrawing_a_pending_secret_succeeds_however_often_it_is_repeated() {
    let env = TestEnv::start().await;
    for (name, has_grant) in [("user", true), ("machine", false)] {
        create(&env, name, has_grant, &env.issuer.revoke_url());
        env.issuer().fault(Fault::always(name, Mode::status(503)));

        let update = format!("provider update {name} --credential=client_secret");
        let configure = format!(
            "provider refresh configure {name} --credential-key=TOKEN --secret-material=client_secret"
        );
        for command in [update, configure] {
            for _ in 0..2 {
                let supplied = run(&env, &format!("{command}=two"));
                assert_eq!(supplied.code, Some(3), "{command}: {supplied:#?}");
            }
            assert!(
                run(&env, "doctor").out.contains("a change is pending"),
                "{command}"
            );

            let withdrawn = run_ok(&env, &format!("{command}=one"));
            assert!(
                withdrawn.err.contains("withdraws it"),
                "{command}: {withdrawn:#?}"
            );
            assert_eq!(status(&env, name)["change_pending"], false);

            let repeated = run_ok(&env, &format!("{command}=one"));
            assert!(
                !repeated.err.contains("withdraws it"),
                "{command}: {repeated:#?}"
            );
        }

        env.issuer().clear_faults();
        run_ok(&env, &format!("provider rotate {name} --wait"));
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_after_a_new_secret_includes_the_token_of_the_old_secret() {
    let env = TestEnv::start().await;
    for (name, revoke) in [
        ("rotated", "rotate rotated --revoke=0s"),
        ("deleted", "delete deleted --revoke"),
    ] {
        create(&env, name, false, &env.issuer.revoke_url());
        run_ok(&env, &format!("sandbox create {name} --provider {name}"));
        let leaked = token(&env, name);

        env.issuer().register(Client::new(name).secret("two"));
        run_ok(
            &env,
            &format!("provider update {name} --credential=client_secret=two"),
        );
        let replacement = token(&env, name);
        assert!(env.issuer().is_live(&leaked) && leaked != replacement);

        run_ok(&env, &format!("sandbox delete {name}"));
        let revoked = run_ok(&env, &format!("provider {revoke} --wait"));
        assert!(
            !env.issuer().is_live(&leaked) && !env.issuer().is_live(&replacement),
            "{revoked:#?}"
        );
        assert!(!revoked.err.contains("warning"), "{revoked:#?}");
    }

    // Evermint does not keep a token that an ordinary mint has replaced.
    run_ok(&env, "provider rotate rotated --wait");
    let revoked = run_ok(&env, "provider rotate rotated --revoke=0s --wait");
    assert!(
        revoked.out.contains("(generation 4)") && revoked.err.contains("may stay valid"),
        "{revoked:#?}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_that_fails_for_one_object_reports_the_others() {
    let env = TestEnv::start().await;
    create(&env, "crm", true, &env.issuer.revoke_url());
    run_ok(
        &env,
        "provider create key --type=openai --credential=OPENAI_API_KEY=key",
    );
    create(&env, "last", true, &env.issuer.revoke_url());

    for first_line in ["provider crm deleted", "there was no provider crm"] {
        let ran = run(&env, "provider delete crm key last --revoke --wait");
        assert_eq!(ran.code, Some(1), "{ran:#?}");
        assert_eq!(
            ran.out,
            format!("{first_line}\ngrant of crm/TOKEN was revoked at the issuer\n")
        );
        assert!(
            ran.err.contains("provider key (not attempted: last)"),
            "{ran:#?}"
        );
    }

    run_ok(&env, "sandbox create box --provider key");
    let ran = run(&env, "provider delete last key -o json");
    let reported: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(
        (ran.code, &reported["deletions"][0]["deleted"]),
        (Some(1), &true.into()),
        "{ran:#?}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_deletion_still_reports_a_grant_that_is_not_revoked() {
    let env = TestEnv::start().await;
    // Port 1 on loopback has no listener.
    create(&env, "down", true, "http://127.0.0.1:1/revoke");
    create(
        &env,
        "refusing",
        true,
        &format!("{}/no-such-endpoint", env.issuer.url()),
    );

    for (line, code) in [
        ("provider delete down --revoke --wait=1s", 3),
        (
            "provider refresh delete refusing --credential-key=TOKEN --revoke --wait",
            1,
        ),
    ] {
        for _ in 0..2 {
            let ran = run(&env, line);
            assert!(
                ran.code == Some(code) && ran.out.contains("not revoked"),
                "{line}: {ran:#?}"
            );
        }
    }

    create(&env, "machine", false, "http://127.0.0.1:1/revoke");
    let rotated = run(&env, "provider rotate machine --revoke=0s --wait=10s");
    assert_eq!(rotated.code, Some(3), "{rotated:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_trail_of_a_deleted_provider_is_found_by_its_last_name() {
    let env = TestEnv::start().await;
    create(&env, "old", false, &env.issuer.revoke_url());
    create(&env, "other", false, &env.issuer.revoke_url());
    run_ok(&env, "provider rename old crm");
    run_ok(&env, "provider delete crm");

    let records = env.json(&["audit", "--provider=crm"])["records"].take();
    let records = records.as_array().unwrap();
    let events = Vec::from_iter(
        records
            .iter()
            .map(|record| record["command"].as_str().unwrap_or("mint")),
    );
    assert_eq!(
        events,
        [
            "create-provider",
            "configure-refresh",
            "mint",
            "update-provider",
            "rename-provider",
            "delete-provider"
        ]
    );
    assert_eq!(records[5]["by"]["who"], "admin-token:admin");

    assert_eq!(run(&env, "audit --provider=never").code, Some(1));
    env.stop().await;
}
