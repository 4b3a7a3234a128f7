//! `evermint agent` with a sandbox token.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, ChildStdin, Stdio};
use std::time::{Duration, Instant};

use crate::test_env::{TIMEOUT, TestEnv};

/// An agent whose command prints `ready` and its environment, and ends when its standard input
/// closes.
struct Agent {
    process: Child,
    input: Option<ChildStdin>,
    environment: String,
}

impl Agent {
    fn start(env: &TestEnv, options: &[&str], token: Option<&str>) -> Self {
        let script = "echo ready; env; echo; exec cat";
        let command = ["--", "sh", "-c", script];
        let mut command =
            env.command(&[&["agent", "run", "--sandbox", "agent-1"], options, &command].concat());
        if let Some(token) = token {
            command.env("EVERMINT_SANDBOX_TOKEN", token);
        }
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let first = lines.next().map(Result::unwrap);
        if first.as_deref() != Some("ready") {
            let mut err = String::new();
            let _ = process.stderr.take().unwrap().read_to_string(&mut err);
            panic!("{first:?}: {err}");
        }
        let environment = lines.map(Result::unwrap).take_while(|l| !l.is_empty());
        let environment = environment.collect::<Vec<_>>().join("\n");
        Self {
            input: process.stdin.take(),
            process,
            environment,
        }
    }

    fn end(mut self) {
        self.input = None;
        assert!(self.process.wait().unwrap().success());
    }
}

/// A sandbox, and its first token, which expires soon.
async fn test_env() -> (TestEnv, String) {
    let env = TestEnv::start().await;
    env.run_ok(&["sandbox", "create", "agent-1"]);
    let issue = ["sandbox", "token", "agent-1", "--ttl=5s", "--out"];
    env.run_ok(&[&issue[..], &["token"]].concat());
    let first = fs::read_to_string(env.path().join("token")).unwrap();
    env.write("first", &first);
    (env, first)
}

/// Waits until the first token has expired.
async fn over(env: &TestEnv) {
    let read = ["--admin-token-file=first", "sandbox", "bundle", "agent-1"];
    env.run_until(&read, |ran| ran.code != Some(0)).await;
}

async fn until(what: &str, test: impl Fn() -> bool) {
    let started = Instant::now();
    while !test() {
        assert!(started.elapsed() < TIMEOUT, "never: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_keeps_its_token_in_the_file_and_the_next_one_goes_on_from_it() {
    let (env, first) = test_env().await;
    let options = ["--sandbox-token-file=token", "--keep-sandbox-token"];
    let agent = Agent::start(&env, &options, None);
    let path = env.path().join("token");
    let held = || fs::read_to_string(&path).unwrap();
    until("a new token in the file", || held() != first).await;
    let mode = fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    over(&env).await;
    agent.end();
    Agent::start(&env, &options, None).end();
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_writes_no_token_unless_it_is_asked_to_and_its_command_is_told_none() {
    let (env, first) = test_env().await;
    let by_file = Agent::start(&env, &["--sandbox-token-file=token"], None);
    let by_variable = Agent::start(&env, &["--state-dir=other"], Some(&first));
    for agent in [&by_file, &by_variable] {
        assert!(!agent.environment.contains("EVERMINT_"));
        assert!(!agent.environment.contains(&first));
        assert!(agent.environment.contains("HTTPS_PROXY="));
    }
    over(&env).await;
    by_file.end();
    by_variable.end();
    assert_eq!(fs::read_to_string(env.path().join("token")).unwrap(), first);
    let both = env
        .command(&[
            "agent",
            "run",
            "--sandbox=agent-1",
            "--sandbox-token-file=token",
        ])
        .env("EVERMINT_SANDBOX_TOKEN", &first)
        .args(["--", "true"])
        .output()
        .unwrap();
    assert_eq!(both.status.code(), Some(2), "{both:?}");
    let alone = env.run(&[
        "agent",
        "run",
        "--sandbox=a",
        "--keep-sandbox-token",
        "--",
        "true",
    ]);
    assert_eq!(alone.code, Some(2), "{alone:?}");
    env.stop().await;
}
