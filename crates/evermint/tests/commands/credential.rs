//! `evermint credential`, called as each program calls it, with simulated replicas.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path as Captured, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::test_env::{CommandResult, TestEnv, cli, run_with_input};

/// `ci:secret`.
const LOGIN: &str = "Basic Y2k6c2VjcmV0";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Expiry of the tokens, as text and in seconds since 1970.
const END: (&str, i64) = ("2100-01-01T00:00:00Z", 4_102_444_800);

/// The answer of a simulated replica.
type Served = Arc<Mutex<(StatusCode, Value)>>;

/// A simulated replica.
struct Replica {
    url: String,
    served: Served,
}

async fn token(
    State(served): State<Served>,
    Captured(path): Captured<String>,
    Query(query): Query<BTreeMap<String, String>>,
    headers: HeaderMap,
) -> Response {
    let is = |name, expected: &str| headers.get(name).is_some_and(|value| value == expected);
    if !is(header::AUTHORIZATION, LOGIN) {
        let body = json!({ "error": "invalid_client", "error_description": "wrong secret" });
        return (StatusCode::UNAUTHORIZED, body.to_string()).into_response();
    }
    assert_eq!(
        (path.as_str(), query["workspace"].as_str()),
        ("crm/T", "default")
    );
    let asked = Instant::now();
    let wait = query.get("wait").map_or(0, |wait| wait.parse().unwrap());
    loop {
        let (status, body) = served.lock().unwrap().clone();
        let tag = format!("\"{}\"", body["generation"]);
        if !is(header::IF_NONE_MATCH, &tag) {
            return (status, [(header::ETAG, tag)], body.to_string()).into_response();
        }
        if asked.elapsed() >= Duration::from_secs(wait) {
            return StatusCode::NOT_MODIFIED.into_response();
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl Replica {
    async fn start(body: Value) -> Self {
        let served = Served::new(Mutex::new((StatusCode::OK, body)));
        let router = Router::new()
            .route("/v1/token/{*path}", get(token))
            .with_state(Arc::clone(&served));
        let url = format!("http://{}", evermint_mocks::serve(router).await);
        Self { url, served }
    }

    fn serve(&self, status: StatusCode, body: Value) {
        *self.served.lock().unwrap() = (status, body);
    }
}

fn minted(generation: u64, value: &str) -> Value {
    json!({ "provider": "crm", "key": "T", "value": value, "expires_at": END.0, "generation": generation })
}

/// A home directory with the client's secret.
fn home() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("secret"), "secret\n").unwrap();
    home
}

fn clean(program: &str, home: &Path) -> Command {
    cli().at_home(home).other(program)
}

fn evermint(home: &Path, gateways: &str, line: &str) -> Command {
    let mut command = cli().at_home(home).command(format!("credential {line}"));
    command.args(["--client-id", "ci", "--client-secret-file", "secret"]);
    command.args([
        "--provider",
        "crm",
        "--credential-key",
        "T",
        "--gateway",
        gateways,
    ]);
    command
}

/// Runs a program outside of the runtime, which serves the replicas.
async fn run(mut command: Command, input: &str) -> CommandResult {
    let input = input.to_owned();
    let run = move || run_with_input(&mut command, &input);
    tokio::task::spawn_blocking(run).await.unwrap()
}

/// The output of a command that has to succeed without any message.
#[track_caller]
fn succeeded(ran: &CommandResult) -> String {
    assert!(ran.code == Some(0) && ran.err.is_empty(), "{ran:#?}");
    ran.out.clone()
}

async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < TIMEOUT, "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn git_gets_a_password_for_its_host_and_nothing_else() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    let ask = async |operation: &str, input: &str| {
        let line = format!("git --host git.test {operation}");
        succeeded(&run(evermint(home.path(), &replica.url, &line), input).await)
    };
    let request = "protocol=https\nhost=git.test\n\n";
    let expected = format!(
        "username=x-access-token\npassword=t-1\npassword_expiry_utc={}\n",
        END.1
    );
    assert_eq!(ask("get", request).await, expected);
    for (operation, input) in [
        ("get", "protocol=https\nhost=other.test\n"),
        ("get", "protocol=http\nhost=git.test\n"),
        ("store", request),
        ("erase", request),
        ("an-operation-of-the-future", request),
    ] {
        assert_eq!(ask(operation, input).await, "", "{operation} {input}");
    }
}

#[tokio::test]
async fn docker_gets_the_answers_of_its_protocol() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    for (operation, input, is_good, expected) in [
        (
            "get",
            "https://r.test/v1/",
            true,
            "{\"Secret\":\"t-1\",\"ServerURL\":\"https://r.test/v1/\",\"Username\":\"x-access-token\"}\n",
        ),
        (
            "get",
            "other.test",
            false,
            "credentials not found in native keychain\n",
        ),
        ("get", "", false, "no credentials server URL\n"),
        ("list", "unused", true, "{\"r.test\":\"x-access-token\"}\n"),
        (
            "store",
            "{\"ServerURL\":\"r.test\",\"Username\":\"u\",\"Secret\":\"s\"}",
            true,
            "",
        ),
        ("erase", "r.test", true, ""),
    ] {
        let line = format!("docker --host r.test {operation}");
        let output = run(evermint(home.path(), &replica.url, &line), input).await;
        assert_eq!(
            (output.code == Some(0), output.out.clone()),
            (is_good, expected.to_owned())
        );
    }
}

#[tokio::test]
async fn aws_kubectl_and_google_get_their_json() {
    let mut body = minted(1, "t-1");
    body["values"] = json!({
        "AWS_ACCESS_KEY_ID": "AKIA", "AWS_SECRET_ACCESS_KEY": "s", "AWS_SESSION_TOKEN": "session",
    });
    let (home, replica) = (home(), Replica::start(body).await);
    let ask = async |line: &str, variables: &[(&str, &str)]| {
        let mut command = evermint(home.path(), &replica.url, line);
        command.envs(variables.iter().copied());
        let out = succeeded(&run(command, "").await);
        serde_json::from_str::<Value>(&out).unwrap()
    };
    let expected = json!({
        "Version": 1, "AccessKeyId": "AKIA", "SecretAccessKey": "s", "SessionToken": "session",
        "Expiration": END.0,
    });
    assert_eq!(ask("aws", &[]).await, expected);

    let version = "client.authentication.k8s.io/v1beta1";
    let info = json!({ "apiVersion": version, "kind": "ExecCredential", "spec": {} }).to_string();
    let expected = json!({
        "apiVersion": version, "kind": "ExecCredential",
        "status": { "token": "t-1", "expirationTimestamp": END.0 },
    });
    assert_eq!(
        ask("kubectl", &[("KUBERNETES_EXEC_INFO", &info)]).await,
        expected
    );

    let kind = "urn:ietf:params:oauth:token-type:id_token";
    let file = home.path().join("response");
    let variables = [
        ("GOOGLE_EXTERNAL_ACCOUNT_TOKEN_TYPE", kind),
        (
            "GOOGLE_EXTERNAL_ACCOUNT_OUTPUT_FILE",
            file.to_str().unwrap(),
        ),
    ];
    let expected = json!({
        "version": 1, "success": true, "token_type": kind, "id_token": "t-1", "expiration_time": END.1,
    });
    assert_eq!(ask("gcloud", &variables).await, expected);
    let saved: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!(saved, expected);
    replica.serve(
        StatusCode::NOT_FOUND,
        json!({ "error": "no such provider" }),
    );
    let failure = ask("gcloud", &[]).await;
    let message = failure["message"].as_str().unwrap();
    assert!(
        failure["success"] == false && message.contains("no such provider"),
        "{failure}"
    );
}

#[tokio::test]
async fn another_replica_is_asked_when_one_fails() {
    let (home, good) = (home(), Replica::start(minted(1, "it's")).await);
    let behind = Replica::start(Value::Null).await;
    behind.serve(
        StatusCode::NOT_FOUND,
        json!({ "error": "no such provider" }),
    );
    let ill = Replica::start(Value::Null).await;
    ill.serve(StatusCode::SERVICE_UNAVAILABLE, Value::Null);
    let gateways = format!("http://127.0.0.1:1,{},{},{}", behind.url, ill.url, good.url);
    let output = run(evermint(home.path(), &gateways, "env --export"), "").await;
    assert_eq!(succeeded(&output), "export T='it'\\''s'\n");
}

#[tokio::test]
async fn a_refusal_is_explained_on_standard_error() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    fs::write(home.path().join("secret"), "wrong").unwrap();
    let refused = run(evermint(home.path(), &replica.url, "env"), "")
        .await
        .fails_with(1, "wrong secret");
    assert!(
        refused.out.is_empty() && refused.err.contains("--client-secret-file"),
        "{refused:#?}"
    );

    let plain = evermint(home.path(), "http://evermint.test:7443", "env");
    let refused = run(plain, "").await.fails_with(2, "clear text");
    assert!(refused.out.is_empty(), "{refused:#?}");
}

#[tokio::test]
async fn a_file_follows_the_token_until_it_is_told_to_stop() {
    let home = home();
    let (first, second) = (
        Replica::start(minted(7, "t-7")).await,
        Replica::start(minted(7, "t-7")).await,
    );
    let gateways = format!("{},{}", first.url, second.url);
    let mut command = evermint(home.path(), &gateways, "file --out token");
    command.args(["--exec", "cat token >> seen; echo >> seen"]);
    let mut child = command.spawn().unwrap();
    let (token, seen) = (home.path().join("token"), home.path().join("seen"));
    let has = |expected: &str| fs::read_to_string(&seen).is_ok_and(|seen| seen == expected);
    until("the first token", || has("t-7\n")).await;
    assert_eq!(
        fs::metadata(&token).unwrap().permissions().mode() & 0o777,
        0o600
    );

    // The second replica has not caught up when the first one fails.
    first.serve(StatusCode::OK, minted(8, "t-8"));
    until("the second token", || has("t-7\nt-8\n")).await;
    first.serve(StatusCode::SERVICE_UNAVAILABLE, Value::Null);
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(has("t-7\nt-8\n"), "an older token replaced a newer one");
    second.serve(StatusCode::OK, minted(9, "t-9"));
    until("the third token", || has("t-7\nt-8\nt-9\n")).await;

    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    let mut ended = None;
    until("the end", || {
        ended = child.try_wait().unwrap();
        ended.is_some()
    })
    .await;
    assert!(ended.unwrap().success());
    assert_eq!(fs::read_to_string(&token).unwrap(), "t-9");
}

#[tokio::test]
async fn a_failed_command_is_repeated_without_a_new_token() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    let mut command = evermint(home.path(), &replica.url, "file --out token");
    command.args(["--exec", "mkdir failed && exit 1; cp token seen"]);
    let mut child = command.spawn().unwrap();
    until("the second run", || {
        fs::read_to_string(home.path().join("seen")).is_ok_and(|seen| seen == "t-1")
    })
    .await;
    child.kill().unwrap();
    child.wait().unwrap();
}

#[tokio::test]
async fn the_program_that_reads_the_file_gets_a_signal() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    let mut program = clean("sh", home.path());
    program.args([
        "-c",
        "trap 'kill $!; exit 7' USR1; sleep 60 & touch ready; wait",
    ]);
    let mut program = program.spawn().unwrap();
    fs::write(home.path().join("pid"), program.id().to_string()).unwrap();
    until("the trap", || home.path().join("ready").exists()).await;
    let line = "file --out token --once --signal USR1 --pid-file pid";
    succeeded(&run(evermint(home.path(), &replica.url, line), "").await);
    let mut ended = None;
    until("the signal", || {
        ended = program.try_wait().unwrap();
        ended.is_some()
    })
    .await;
    assert_eq!(ended.unwrap().code(), Some(7));
}

#[tokio::test]
async fn git_is_configured_once_and_then_asks_the_helper() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    fs::write(home.path().join(".gitconfig"), "[user]\n\tname = Me\n").unwrap();
    let config = || fs::read_to_string(home.path().join(".gitconfig")).unwrap();
    let install = async |more: &str| {
        let line = format!("install git --host git.test {more}");
        succeeded(&run(evermint(home.path(), &replica.url, &line), "").await)
    };
    assert!(install("--dry-run").await.contains("git config --global"));
    assert_eq!(config(), "[user]\n\tname = Me\n");
    install("").await;
    let written = config();
    assert!(written.contains("name = Me"), "{written}");
    assert!(install("").await.contains("already"));
    assert_eq!(config(), written);
    // Other options replace the helper.
    let gateways = format!("{0},{0}", replica.url);
    let line = "install git --host git.test";
    succeeded(&run(evermint(home.path(), &gateways, line), "").await);
    assert_eq!(config().matches("credential git").count(), 1);

    let mut git = clean("git", home.path());
    git.args(["credential", "fill"])
        .env("GIT_TERMINAL_PROMPT", "0");
    let filled = succeeded(&run(git, "protocol=https\nhost=git.test\n\n").await);
    assert!(filled.contains("password=t-1\n"), "{filled}");
}

#[tokio::test]
async fn docker_and_aws_are_configured_and_keep_the_rest() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    let path = |name: &str| home.path().join(name);
    fs::create_dir_all(path(".docker")).unwrap();
    fs::write(
        path(".docker/config.json"),
        "{\"auths\": {\"a.test\": {}}, \"credHelpers\": {\"b.test\": \"x\"}}",
    )
    .unwrap();
    for _ in 0..2 {
        for line in ["install docker --host r.test", "install aws --profile p"] {
            let output = run(evermint(home.path(), &replica.url, line), "").await;
            output.succeeds();
        }
    }
    let config: Value =
        serde_json::from_slice(&fs::read(path(".docker/config.json")).unwrap()).unwrap();
    let expected = json!({
        "auths": { "a.test": {} }, "credHelpers": { "b.test": "x", "r.test": "evermint-r.test" },
    });
    assert_eq!(config, expected);
    let shim = path(".local/bin/docker-credential-evermint-r.test");
    let mut docker = clean(shim.to_str().unwrap(), home.path());
    docker.arg("get");
    let answer = succeeded(&run(docker, "r.test").await);
    assert!(answer.contains("\"Secret\":\"t-1\""), "{answer}");
    let aws = fs::read_to_string(path(".aws/config")).unwrap();
    assert_eq!(aws.matches("credential_process").count(), 1, "{aws}");
}

#[tokio::test]
async fn files_are_replaced_with_their_mode_and_not_in_a_dry_run() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    let path = home.path().join(".aws/config");
    let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    let install = async |options: &str| {
        let line = format!("install aws {options}");
        let output = run(evermint(home.path(), &replica.url, &line), "").await;
        output.succeeds();
    };

    install("--profile a --dry-run").await;
    assert!(!path.exists());

    install("--profile a").await;
    assert_eq!(mode(), 0o600);

    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    install("--profile b").await;
    assert_eq!(mode(), 0o640);
    assert!(fs::read_to_string(&path).unwrap().contains("[profile b]"));
}

#[tokio::test]
async fn google_is_configured_and_other_credentials_stay() {
    let (home, replica) = (home(), Replica::start(minted(1, "t-1")).await);
    let audience =
        "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/p/providers/x";
    let line = format!("install gcloud --audience {audience} --service-account robot@p.test");
    let install = async || run(evermint(home.path(), &replica.url, &line), "").await;
    for _ in 0..2 {
        install().await.succeeds();
    }
    let path = home
        .path()
        .join(".config/gcloud/application_default_credentials.json");
    let account: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    assert_eq!(
        (&account["type"], &account["audience"]),
        (&json!("external_account"), &json!(audience))
    );
    let url = account["service_account_impersonation_url"].as_str();
    assert!(url.unwrap().ends_with("/robot@p.test:generateAccessToken"));
    let command = &account["credential_source"]["executable"]["command"];
    let mut helper = clean("sh", home.path());
    helper.args(["-c", command.as_str().unwrap()]);
    let answer = succeeded(&run(helper, "").await);
    assert!(answer.contains("\"id_token\":\"t-1\""), "{answer}");

    let other = "{\"type\": \"authorized_user\"}";
    fs::write(&path, other).unwrap();
    install()
        .await
        .fails_with(1, "application_default_credentials.json");
    assert_eq!(fs::read_to_string(&path).unwrap(), other);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_token_may_have_letters_outside_ascii() {
    let env = TestEnv::start_with(
        Some("ein-schlüssel-that-is-long-enough-for-an-admin"),
        |_, _| (),
    )
    .await;
    env.run_ok(&[
        "provider",
        "create",
        "api",
        "--type=generic",
        "--credential=KEY=a-key",
    ]);

    let printed = env.run_ok(&["credential", "env", "--provider=api"]);
    assert!(printed.out.contains("a-key"), "{printed:?}");
    env.run_ok(&["agent", "run", "--provider=api", "--", "true"]);
    env.stop().await;
}
