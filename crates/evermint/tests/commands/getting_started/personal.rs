//! `evermint up` and `evermint down`, in a temporary home.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use evermint_ports::free_port;
use serde_json::Value;
use tempfile::TempDir;

use crate::docs::{Serving, shell};
use crate::test_env::run_with_input;

pub(super) const FREE_PORTS: &str = "--peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0";
const CREATE: &str =
    "evermint provider create kept --type openai --credential OPENAI_API_KEY=made-up";

/// Stops its replica at the end of the test, even after a failure.
pub(crate) struct User {
    pub(crate) home: TempDir,
}

impl User {
    pub(crate) fn new() -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
        }
    }

    pub(super) fn shell(&self, script: &str) -> Command {
        let home = self.home.path();
        let mut shell = shell(home, &[("HOME", home.display().to_string())]);
        shell.args(["-ec", &format!("exec 2>&1; {script}")]);
        shell
    }

    #[track_caller]
    pub(super) fn expect(&self, script: &str, code: i32, words: &str) {
        let done = run_with_input(&mut self.shell(script), "");
        assert!(
            done.code == Some(code) && done.out.contains(words),
            "{script}: {done:#?}"
        );
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.home.path().join(".evermint").join(name)).unwrap()
    }

    fn pid(&self) -> Value {
        serde_json::from_str::<Value>(&self.read("process.json")).unwrap()["pid"].take()
    }

    /// Starts a replica in the foreground, and waits until it serves.
    fn serve(&self, script: &str) -> Serving {
        let serving = Serving(self.shell(script).stdout(Stdio::null()).spawn().unwrap());
        self.expect(
            "timeout 60 sh -c 'until evermint health; do sleep 0.1; done'",
            0,
            "",
        );
        serving
    }
}

impl Drop for User {
    fn drop(&mut self) {
        run_with_input(&mut self.shell("evermint down"), "");
    }
}

#[test]
fn up_is_safe_to_repeat_and_brings_a_killed_replica_back() {
    let user = User::new();
    let api = format!("127.0.0.1:{}", free_port());
    let up = format!("evermint up --api-listen {api} {FREE_PORTS}");
    user.expect(
        &format!("{up} & {up}; wait $!; {CREATE}"),
        0,
        "already running",
    );
    user.expect(
        &format!("evermint provider list --gateway http://{api}"),
        1,
        "authorization",
    );
    assert!(!user.read("replica.log").contains("no mutual TLS"));
    user.expect(
        "evermint doctor --config .evermint/evermint.toml | grep -A 1 store:",
        0,
        "a replica is running",
    );

    user.expect(
        &format!(
            "kill -KILL {}; cd /; evermint up; evermint provider list",
            user.pid()
        ),
        0,
        "kept",
    );

    user.expect("evermint down", 0, "stopped");
    user.expect("evermint down", 0, "not running");
    for command in ["provider list", "agent run --sandbox any -- true"] {
        user.expect(
            &format!("evermint {command}"),
            1,
            "start it with `evermint up`",
        );
    }

    user.expect("rm .evermint/kek; evermint up", 1, "restore the key");
    assert!(!user.home.path().join(".evermint/kek").exists());
}

#[test]
fn up_saves_only_options_that_work_and_leaves_other_contexts_alone() {
    let user = User::new();
    user.expect(
        "evermint context set local --gateway http://127.0.0.1:1",
        0,
        "",
    );
    user.expect(r"mkdir .evermint; printf '# mine\n[api]\nlisten = '\''127.0.0.1:1'\''\n' > .evermint/evermint.toml", 0, "");

    let up =
        format!("EVERMINT_DATA_DIR=$PWD/other evermint up --api-listen 127.0.0.1:0 {FREE_PORTS}");
    user.expect(&format!("{up}; test ! -e other"), 0, "context use local-2");
    user.expect("evermint whoami", 1, "http://127.0.0.1:1\n");
    let settings = user.read("evermint.toml");
    assert!(settings.contains("# mine"), "{settings}");

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    user.expect(
        &format!("evermint up --api-listen {}", taken.local_addr().unwrap()),
        1,
        "cannot listen",
    );
    user.expect("evermint up --data-dir other", 2, "evermint serve");
    assert_eq!(user.read("evermint.toml"), settings);
    user.expect(
        "evermint whoami --context local-2",
        0,
        "admin in all workspaces",
    );
}

#[test]
fn up_adopts_a_replica_that_was_set_up_with_init_and_serve() {
    let user = User::new();
    let api = format!("127.0.0.1:{}", free_port());
    let init = "mkdir .evermint; cd .evermint; evermint cluster init --kek-out kek --admin-token-out admin-token";
    user.expect(&format!("{init}; evermint context set mine --gateway http://{api} --admin-token-file admin-token"), 0, "");

    let keys = "--kek-file ~/.evermint/kek --admin-token-file ~/.evermint/admin-token";
    let serve =
        format!("evermint serve {keys} --insecure-loopback --api-listen {api} {FREE_PORTS}");
    user.expect(&serve, 2, "--data-dir");
    assert!(!user.home.path().join("evermint-data").exists());

    let serving = user.serve(&format!("cd .evermint; exec {serve}"));
    user.expect(&format!("evermint up; {CREATE}"), 0, "already running");
    user.expect("evermint down", 1, "evermint serve");
    drop(serving);

    let mut service = user.serve(&format!("exec evermint up --foreground {FREE_PORTS}"));
    user.expect("evermint up", 0, &api);
    user.expect("evermint provider list; evermint down", 0, "kept");
    assert!(service.0.wait().unwrap().success());
}

#[test]
fn a_replica_that_follows_the_proxy_variable_also_starts_without_one() {
    let user = User::new();
    let options = format!("--api-listen 127.0.0.1:{} {FREE_PORTS}", free_port());
    user.expect(
        &format!(
            "HTTPS_PROXY=http://127.0.0.1:9 evermint up {options} --issuers-proxies environment; evermint down"
        ),
        0,
        "stopped",
    );

    user.expect("evermint up", 0, "started");
}
