//! Keyless providers after their first day. `tests/e2e/platforms` has the clouds' verifiers.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use evermint_harness::eventually;

use crate::registration::Cloud;
use crate::test_env::TestEnv;

const ROLE: &str = "arn:aws:iam::123456789012:role/agent";
const POOL: &str = "//iam.googleapis.com/projects/1234/locations/global/workloadIdentityPools/agents/providers/evermint";

const SESSION: &str = "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ASIANAME</AccessKeyId>\
    <SecretAccessKey>secret-NAME</SecretAccessKey><SessionToken>token-NAME</SessionToken>\
    <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>";

/// A replica with both identities. The endpoints of the clouds lead to a mock that only knows AWS's
/// `AssumeRole`. It numbers its narrowed sessions.
async fn start() -> TestEnv {
    let narrowed = AtomicUsize::new(1);
    let cloud = Cloud::start(move |request| {
        let name = if request.contains("Policy=") {
            format!("NARROW{}", narrowed.fetch_add(1, Ordering::Relaxed))
        } else {
            "WIDE".to_owned()
        };
        ("200 OK", "text/xml", SESSION.replace("NAME", &name))
    });
    let env = TestEnv::start_without_auth(|_, settings| {
        settings.issuers_host_identity = vec!["default".parse().unwrap()];
        settings.issuers_endpoint_overrides = [
            "https://sts.us-east-1.amazonaws.com/",
            "https://sts.googleapis.com/v1/token",
        ]
        .map(|url| format!("{url}=http://{cloud}/").parse().unwrap())
        .into();
    })
    .await;
    run(
        &env,
        0,
        "cluster identity set --issuer=https://id.example --allow-workspace=default",
    );
    env
}

/// Returns both outputs of a command that has to exit with `code`.
#[track_caller]
fn run(env: &TestEnv, code: i32, line: &str) -> String {
    let ran = env.run(&Vec::from_iter(line.split_whitespace()));
    assert_eq!(ran.code, Some(code), "{line}: {ran:#?}");
    ran.out + &ran.err
}

fn create_vertex(env: &TestEnv) {
    let settings = format!("--config=audience={POOL} --config=project=models");
    run(
        env,
        0,
        &format!("provider create old --type=vertex --identity=cluster --no-wait {settings}"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misnamed_role_never_falls_back_to_the_host() {
    let env = start().await;
    for option in ["--config=role", "--config=target", "--credential=ROLE"] {
        let said = run(
            &env,
            1,
            &format!("provider create aws --type=aws --identity=host {option}={ROLE}"),
        );
        assert!(
            said.contains("is no setting of the type aws") || said.contains("is no credential"),
            "{said}"
        );
    }
    env.stop().await;
}

/// A replica whose provider `aws` has a key, and is attached to `task` with a narrowing.
async fn start_with_narrowed_task() -> TestEnv {
    let env = start().await;
    let key = "--credential=AWS_ACCESS_KEY_ID=AKIATEST --credential=AWS_SECRET_ACCESS_KEY=made-up";
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"s3:Get*","Resource":"*"}]}"#;
    run(
        &env,
        0,
        &format!("provider create aws --type=aws --config=AWS_ROLE_ARN={ROLE} {key}"),
    );
    run(&env, 0, "sandbox create task");
    run(
        &env,
        0,
        &format!("sandbox attach task aws --narrow=policy={policy}"),
    );
    env
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_replaces_the_narrowed_tokens_too() {
    let env = start_with_narrowed_task().await;
    let reveal = || run(&env, 0, "sandbox bundle task --reveal");
    assert!(reveal().contains("secret-NARROW1"));

    run(&env, 0, "provider rotate aws --wait");

    eventually("a new session", Duration::from_secs(30), async || {
        let bundle = reveal();
        bundle
            .contains("secret-NARROW2")
            .then_some(())
            .ok_or(bundle)
    })
    .await;
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_stays_while_a_narrowed_sandbox_needs_it() {
    let env = start_with_narrowed_task().await;

    let said = run(&env, 1, "provider update aws --identity=cluster");

    assert!(
        said.contains("the narrowed tokens of sandbox task"),
        "{said}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_names_the_subject_that_a_renamed_provider_has_kept() {
    let env = start().await;
    create_vertex(&env);
    run(&env, 0, "provider rename old new");

    let said = run(&env, 0, "export");

    assert!(said.contains("workspace:default:provider:old"), "{said}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_never_exported_does_not_begin_to_sign() {
    let env = start().await;
    run(&env, 0, "cluster identity export --out=bucket");
    run(&env, 0, "cluster identity rotate");

    let said = run(&env, 1, "cluster identity activate");
    assert!(said.contains("--force"), "{said}");

    run(&env, 0, "cluster identity export --out=bucket");
    run(&env, 0, "cluster identity activate");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn google_gets_the_role_in_the_providers_project_and_a_way_to_replace_the_keys() {
    let env = start().await;
    create_vertex(&env);
    run(&env, 0, "cluster identity export --out=bucket");

    let script = run(&env, 0, "integrate google --provider=old");

    let grant = script
        .lines()
        .find(|line| line.contains("add-iam-policy-binding"));
    assert!(
        grant.is_some_and(|line| line.contains("models")),
        "{script}"
    );
    assert!(script.contains("update-oidc"), "{script}");
    env.stop().await;
}
