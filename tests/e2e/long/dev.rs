//! `evermint dev` as a process without a terminal, and errors that say what to do.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use evermint_harness::launch;
use rustix::process::{Pid, Signal, kill_process};

fn program(name: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(name);
    launch::isolate(&mut command, env!("CARGO_TARGET_TMPDIR").as_ref());
    command
}

fn evermint(args: &[&str]) -> Output {
    let mut command = program(evermint_harness::evermint());
    command.args(args).output().expect("evermint runs")
}

/// The seconds in the lines of `dev` that contain this event.
fn time_of(text: &str, event: &str) -> f64 {
    let line = text.lines().find(|line| line.contains(event));
    let line = line.unwrap_or_else(|| panic!("no line has {event:?}: {text}"));
    let time = line.trim_start().split(' ').next();
    time.and_then(|time| time.parse().ok())
        .unwrap_or_else(|| panic!("{line:?} begins with no time"))
}

#[test]
fn dev_refreshes_tokens_and_loses_no_call_while_the_leader_is_killed() {
    let output = evermint(&["dev", "--for", "30s"]);
    let text = String::from_utf8_lossy(&output.stdout);
    let shown = format!("{text}\n{}", String::from_utf8_lossy(&output.stderr));
    // The exit code covers failed calls, generations after the kill, and the issuer's history.
    assert!(output.status.success(), "{shown}");
    assert!(time_of(&text, "generation 1,") < 10.0, "{shown}");
    let killed = time_of(&text, "the leader, was killed");
    for credential in ["model-api/MODEL_TOKEN", "crm/CRM_TOKEN"] {
        let mints = text.lines().filter(|line| {
            line.contains(&format!("{credential}: generation")) && time_of(line, "") > killed
        });
        assert!(mints.count() >= 2, "{credential}: {shown}");
    }
    assert!(text.contains("succeeded and none failed"), "{shown}");
    // The test issuer's tokens start with this text, and are long.
    let is_part = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    for word in shown.split(|c| !is_part(c)) {
        let is_token = word.starts_with("at-") || word.starts_with("rt-");
        assert!(!is_token || word.len() < 16, "a token is shown: {shown}");
    }
}

/// A process that is killed with its test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It has ended already if the test passed.
        let _ = self.0.kill();
    }
}

#[test]
fn dev_suggests_commands_that_work_and_ends_with_a_signal() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut dev = program(evermint_harness::evermint());
        let dev = dev.arg("dev").stdout(Stdio::piped()).spawn();
        let mut dev = Running(dev.expect("evermint runs"));
        let mut lines = BufReader::new(dev.0.stdout.take().expect("it is piped"));
        let mut commands = String::new();
        while !commands.ends_with("\n\n") {
            let read = lines.read_line(&mut commands).expect("text");
            assert!(read > 0, "dev ended early: {commands}");
        }
        let (head, commands) = commands.split_once('\n').expect("a line");
        assert!(head.ends_with("another terminal:"), "{head}");
        assert!(commands.matches("evermint ").count() >= 5, "{commands}");
        for command in commands.lines().skip(1).filter(|line| !line.is_empty()) {
            let setup = commands.lines().next().expect("the first command");
            let ran = program("sh")
                .args(["-e", "-c", &format!("{setup}\n{command}")])
                .output()
                .expect("a shell runs");
            assert!(ran.status.success(), "{command}: {ran:?}");
            let shown = String::from_utf8_lossy(&ran.stdout).to_lowercase();
            for word in ["problem", "warning", "error", "expired"] {
                assert!(!shown.contains(word), "{command}: {shown}");
            }
            assert!(!shown.is_empty() && ran.stderr.is_empty(), "{ran:?}");
        }
        let asked = Instant::now();
        kill_process(Pid::from_child(&dev.0), signal).expect("it runs");
        let mut events = String::new();
        lines.read_to_string(&mut events).expect("text");
        assert!(dev.0.wait().expect("it ends").success(), "{events}");
        assert!(asked.elapsed() < Duration::from_secs(20), "{events}");
    }
}

#[test]
fn a_failed_command_says_what_to_do() {
    for (args, code, words) in [
        (
            &["--gateway", "http://127.0.0.1:1", "provider", "list"][..],
            1,
            "evermint dev",
        ),
        (&["serve"], 1, "evermint keygen --out"),
        (
            &[
                "serve",
                "--insecure-loopback",
                "--kek-file",
                "/nonexistent/kek",
            ],
            1,
            "evermint keygen --out",
        ),
        (
            &["serve", "--kek-file", "/nonexistent/kek"],
            1,
            "--insecure-loopback",
        ),
        (
            &["serve", "--config", "/nonexistent/evermint.toml"],
            2,
            "cannot read",
        ),
        (&["provider", "update", "p"], 2, "nothing to change"),
        (&["nonsense"], 2, "--help"),
    ] {
        let output = evermint(args);
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {error}");
        assert!(error.contains(words), "{args:?}: {error}");
    }
}
