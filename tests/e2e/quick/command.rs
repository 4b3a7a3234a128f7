//! `evermint agent run`: environment, signals and exit status of the command.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use evermint_harness::{Canary, Cli};
use evermint_mocks::{Api, BOUND, Gateway, bundle, credential, route, token, within};
use evermint_proto::v1;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

/// Starts the servers for a sandbox with one route and one credential.
async fn start() -> (Gateway, Api, TempDir) {
    let (gateway, api) = (Gateway::start().await, Api::start().await);
    api.accept(&["live-secret"]);
    let live = || token("API_TOKEN", "live-secret", 1, None);
    let routes = vec![route("inference.local", &api.url(), live())];
    gateway.serve(bundle(
        1,
        routes,
        vec![credential("test", "API_TOKEN", live())],
    ));
    (gateway, api, TempDir::new().unwrap())
}

fn agent(gateway: &Gateway, state: &Path, options: &[&str], command: &[&str]) -> Command {
    let mut agent = Cli::default().async_command("agent run --sandbox agent-7");
    agent
        .args(["--gateway", &gateway.url()])
        .args(options)
        .arg("--")
        .args(command)
        .env("TMPDIR", state)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    agent
}

async fn shell(gateway: &Gateway, state: &Path, script: &str) -> (Option<i32>, String) {
    let output = agent(gateway, state, &[], &["sh", "-c", script]).output();
    let output = within("the command ends", output).await.unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (
        output.status.code(),
        text + &String::from_utf8_lossy(&output.stderr),
    )
}

#[tokio::test]
async fn a_command_finds_the_agent_in_its_environment_and_no_secret() {
    let (gateway, api, state) = start().await;
    let script = r#"env; tr '\0' '\n' </proc/$PPID/environ; curl -sS "$OPENAI_BASE_URL/chat/completions" -d '{}'"#;
    let (status, text) = shell(&gateway, state.path(), script).await;
    assert_eq!(status, Some(0), "{text}");
    for name in [
        "HTTPS_PROXY=http://127.0.0.1:",
        "NO_PROXY=localhost",
        "SSL_CERT_FILE=/",
        "NODE_EXTRA_CA_CERTS=/",
        "ANTHROPIC_BASE_URL=http://",
    ] {
        assert!(text.contains(name), "{name} is not in {text}");
    }
    assert!(
        !text.contains("live-secret") && !text.contains("EVERMINT_"),
        "{text}"
    );
    assert!(text.contains("hello"), "{text}");
    assert_eq!(api.last().token, "live-secret");
}

/// The environment of a command in a sandbox with `routes`, of a user who has the variables
/// `users`.
async fn variables(
    routes: Vec<v1::ResolvedRoute>,
    users: &[(&str, &str)],
) -> BTreeMap<String, String> {
    let gateway = Gateway::start().await;
    gateway.serve(bundle(1, routes, Vec::new()));
    let state = TempDir::new().unwrap();
    let mut agent = agent(&gateway, state.path(), &[], &["/usr/bin/env"]);
    agent.env_clear().envs(users.iter().copied());
    let output = within("the command ends", agent.output()).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(n, v)| (n.to_owned(), v.to_owned())).collect()
}

#[tokio::test]
async fn only_the_variables_of_an_api_with_a_route_are_set() {
    let users = [("ANTHROPIC_API_KEY", "own"), ("OPENAI_API_KEY", "own")];
    let of_models = |all: &BTreeMap<String, String>| -> Vec<String> {
        let apis = ["ANTHROPIC_", "OPENAI_", "GOOGLE_", "GEMINI_", "CODEX_API"];
        let names = all.keys().cloned();
        names
            .filter(|name| apis.iter().any(|api| name.starts_with(api)))
            .collect()
    };
    let without = variables(Vec::new(), &users).await;
    assert_eq!(of_models(&without), users.map(|(name, _)| name));
    assert!(users.iter().all(|(name, value)| without[*name] == *value));

    let claude = |name: &str, model: &str| v1::ResolvedRoute {
        model: model.to_owned(),
        protocols: vec!["anthropic_messages".to_owned()],
        ..route(
            name,
            "https://api.example/v1",
            token("KEY", "live", 1, None),
        )
    };
    let routes = vec![
        claude("fast", "claude-haiku-7"),
        claude("inference.local", "anthropic/claude-sonnet-7"),
    ];
    let with = variables(routes, &users).await;
    assert_eq!(with["ANTHROPIC_BASE_URL"], with["HTTPS_PROXY"]);
    for (name, value) in [
        ("ANTHROPIC_API_KEY", "evermint-agent"),
        ("ANTHROPIC_MODEL", "claude-sonnet-7"),
        ("ANTHROPIC_DEFAULT_OPUS_MODEL", "claude-sonnet-7"),
        ("ANTHROPIC_DEFAULT_HAIKU_MODEL", "claude-haiku-7"),
        ("OPENAI_API_KEY", "own"),
    ] {
        assert_eq!(with[name], value, "{name}");
    }
    let mut others = of_models(&with);
    others.retain(|name| !name.starts_with("ANTHROPIC_"));
    assert_eq!(others, ["OPENAI_API_KEY"]);
}

#[tokio::test]
async fn the_users_options_of_runtimes_stay() {
    let users = [
        ("NODE_OPTIONS", "--max-old-space-size=99"),
        ("JAVA_TOOL_OPTIONS", "-Djavax.net.ssl.trustStore=/own.p12"),
    ];
    let found = variables(Vec::new(), &users).await;
    for (name, value) in users {
        assert!(found[name].starts_with(&format!("{value} -")), "{found:?}");
    }
    assert_eq!(found["JAVA_TOOL_OPTIONS"].matches("trustStore").count(), 1);
}

/// SDKs prefer these variables to the metadata endpoint.
#[tokio::test]
async fn a_command_does_not_inherit_the_variables_of_a_metadata_endpoint() {
    let gateway = Gateway::start().await;
    let session = token("AWS_ACCESS_KEY_ID", "AKIA", 1, None);
    let credentials = vec![credential("prod", "AWS_ACCESS_KEY_ID", session)];
    gateway.serve(bundle(1, Vec::new(), credentials));
    let state = TempDir::new().unwrap();
    let mut agent = agent(&gateway, state.path(), &["--metadata=aws"], &["env"]);
    agent.env("AWS_ACCESS_KEY_ID", "of-the-operator");
    let output = within("the command ends", agent.output()).await.unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("\nAWS_CONTAINER_CREDENTIALS_FULL_URI="),
        "{text}"
    );
    assert!(!text.contains("AWS_ACCESS_KEY_ID"), "{text}");
}

#[tokio::test]
async fn the_authority_of_a_command_ends_with_it() {
    let (gateway, _api, state) = start().await;
    let script = r#"ls "$(dirname "$SSL_CERT_FILE")""#;
    let (status, text) = shell(&gateway, state.path(), script).await;
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("ca.pem"), "{text}");
    assert_eq!(std::fs::read_dir(state.path()).unwrap().count(), 0);
}

/// At the level `trace`, all libraries of the agent write logs too.
#[tokio::test]
async fn an_agent_that_logs_everything_tells_no_secret() {
    const LIVE: &str = "marked-live-value-9d1f0b5e7a";
    const SANDBOX: &str = "marked-sandbox-token-4c2ae81f63";
    let (gateway, api) = (Gateway::start().await, Api::start().await);
    api.accept(&[LIVE]);
    let live = || token("API_TOKEN", LIVE, 1, None);
    let routes = vec![route("inference.local", &api.url(), live())];
    gateway.serve(bundle(
        1,
        routes,
        vec![credential("test", "API_TOKEN", live())],
    ));
    let state = TempDir::new().unwrap();
    let script = r#"curl -sS "$OPENAI_BASE_URL/chat/completions" -d '{}'
        curl -sS -x "$HTTP_PROXY" "http://elsewhere.test/" -H "Authorization: Bearer $API_TOKEN""#;
    let options = ["--log-filter=trace"];
    let mut agent = agent(&gateway, state.path(), &options, &["sh", "-c", script]);
    agent.env("EVERMINT_SANDBOX_TOKEN", SANDBOX);
    let output = within("the command ends", agent.output()).await.unwrap();
    let told = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&told);
    assert_eq!(api.last().token, LIVE);
    assert!(text.contains("hello") && text.contains("TRACE"), "{text}");
    let mut canary = Canary::default();
    canary.plant("live value", LIVE);
    canary.plant("sandbox token", SANDBOX);
    let found = canary.find_in(&told);
    assert!(found.is_empty(), "{found:?} in {text}");
}

#[tokio::test]
async fn an_echoed_token_reaches_neither_the_program_nor_the_log() {
    let (gateway, _api, state) = start().await;
    let script = r#"curl -sS "$OPENAI_BASE_URL/chat/completions" -H 'x-test: echo' -d '{}'"#;
    for (option, is_complete) in [
        ("--echoed-tokens=replace", true),
        ("--echoed-tokens=block", false),
    ] {
        let mut agent = agent(&gateway, state.path(), &[option], &["sh", "-c", script]);
        let output = within("the command ends", agent.output()).await.unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        let answer = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.success(), is_complete, "{log}");
        assert!(!answer.contains("live-secret"), "{answer}");
        assert!(!log.contains("live-secret"), "{log}");
    }
}

#[tokio::test]
async fn its_exit_status_is_the_commands() {
    let (gateway, _api, state) = start().await;
    for (script, expected) in [
        ("exit 0", 0),
        ("exit 7", 7),
        ("kill -TERM $$", 128 + 15),
        ("kill -KILL $$", 128 + 9),
    ] {
        let (status, text) = shell(&gateway, state.path(), script).await;
        assert_eq!(status, Some(expected), "{script}: {text}");
    }
    let missing = agent(&gateway, state.path(), &[], &["/no/such/program"]).output();
    let missing = within("its end", missing).await.unwrap();
    assert_eq!(missing.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&missing.stderr).contains("/no/such/program"));
}

/// Starts a command, waits for its first line, and returns the rest of its output.
async fn speaking(mut command: Command) -> (Child, BufReader<tokio::process::ChildStdout>, String) {
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    within("its first line", lines.read_line(&mut line))
        .await
        .unwrap();
    (child, lines, line.trim().to_owned())
}

fn signal(child: &Child, signal: Signal) {
    let pid = i32::try_from(child.id().unwrap()).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

#[tokio::test]
async fn signals_are_passed_on() {
    let (gateway, _api, state) = start().await;
    for (name, number) in [
        ("TERM", Signal::TERM),
        ("INT", Signal::INT),
        ("HUP", Signal::HUP),
        ("USR1", Signal::USR1),
        ("USR2", Signal::USR2),
        ("WINCH", Signal::WINCH),
    ] {
        let script = format!(
            "trap 'echo got {name}; exit 3' {name}; echo ready; while :; do sleep 0.05; done"
        );
        let command = agent(&gateway, state.path(), &[], &["sh", "-c", &script]);
        let (mut child, mut lines, line) = speaking(command).await;
        assert_eq!(line, "ready");
        signal(&child, number);
        let mut rest = String::new();
        within("the rest", lines.read_to_string(&mut rest))
            .await
            .unwrap();
        let status = within("its end", child.wait()).await.unwrap();
        assert_eq!(
            (rest.trim(), status.code()),
            (&*format!("got {name}"), Some(3))
        );
    }
}

#[tokio::test]
#[ignore = "depends on timing: the response has to begin within 1 s"]
async fn a_cut_stream_is_logged_with_the_option_that_cut_it() {
    let (gateway, _api, state) = start().await;
    let script = r#"curl -sS -H 'x-test: stall' "$OPENAI_BASE_URL/chat/completions" -d '{}'"#;
    for option in ["--idle-timeout", "--call-timeout"] {
        let mut command = agent(
            &gateway,
            state.path(),
            &[option, "1s"],
            &["sh", "-c", script],
        );
        let output = within("the command ends", command.output()).await.unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains("WARN") && log.contains(option), "{log}");
    }
}

#[tokio::test]
async fn orphans_of_a_command_are_reaped() {
    let (gateway, _api, state) = start().await;
    // The grandchild's parent ends first, so the agent has to reap the grandchild.
    let script = "(sleep 0.1 & echo $!) ; while kill -0 $PPID; do sleep 0.05; done";
    let command = agent(&gateway, state.path(), &[], &["sh", "-c", script]);
    let (mut child, _lines, grandchild) = speaking(command).await;
    let gone = async {
        while Path::new(&format!("/proc/{grandchild}")).exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within("it is reaped", gone).await;
    assert!(
        child.try_wait().unwrap().is_none(),
        "the command still runs"
    );
}

#[tokio::test]
async fn a_command_is_not_started_before_there_is_a_bundle() {
    let gateway = Gateway::start().await;
    let state = TempDir::new().unwrap();
    let late = agent(
        &gateway,
        state.path(),
        &["--ready-timeout", "300ms"],
        &["echo", "started"],
    );
    let output = within("it gives up", { late }.output()).await.unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(
        (output.status.code(), &*output.stdout),
        (Some(1), &b""[..]),
        "{text}"
    );
    assert!(text.contains("not ready"), "{text}");

    let mut waiting = agent(&gateway, state.path(), &[], &["echo", "started"])
        .spawn()
        .unwrap();
    let mut out = waiting.stdout.take().unwrap();
    gateway.serve(bundle(1, Vec::new(), Vec::new()));
    let mut text = String::new();
    within("it starts", out.read_to_string(&mut text))
        .await
        .unwrap();
    assert_eq!(text, "started\n");
    assert!(
        tokio::time::timeout(BOUND, waiting.wait())
            .await
            .unwrap()
            .unwrap()
            .success()
    );
}
