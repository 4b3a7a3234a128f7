//! Commands that write a file keep the user's keys, settings, backups and inputs.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use crate::docs::{blocks, shell};
use crate::test_env::{CommandResult, TestEnv, is_exhaustive, run_with_input};

const PRIVATE_KEY: &str = include_str!("../../../gateway/tests/tls/server.key");
const HEX: &str = "8f3a1c07b2e4d95f60718293a4b5c6d7e8f9011223344556677889900aabbccd";

/// The commands that replace `FILE`. `NAME` is new in each run.
const REPLACING: [&str; 11] = [
    "cluster backup --out FILE",
    "cluster join-token --out FILE",
    "sandbox token box --out FILE",
    "client create NAME --provider p --out FILE",
    "client rotate app --out FILE",
    "person add NAME --role admin --out FILE",
    "person update alice --out FILE",
    "credential file --provider p --once --out FILE",
    "credential file --provider p --once --format env --out FILE",
    "apply -f client.yaml",
    "apply -f webhook.yaml",
];

/// The commands that only create files, or append to them.
const OTHERS: [&str; 6] = [
    "keygen --out FILE",
    "cluster init --data-dir NAME --kek-out FILE",
    "cluster init --data-dir NAME --admin-token-out FILE",
    "audit export --out FILE",
    "support-bundle --out FILE",
    "agent run --sandbox box --call-log FILE -- true",
];

/// For `apply`, a path that cannot be written makes its file invalid.
fn code_of_refusal(command: &str) -> i32 {
    if command.starts_with("apply") { 2 } else { 1 }
}

struct Operator {
    env: TestEnv,
    runs: u32,
}

impl Operator {
    async fn start() -> Self {
        let env = TestEnv::start_with(Some(crate::test_env::ADMIN_TOKEN), |_, settings| {
            settings.peer_tls_required = true;
        })
        .await;
        env.run_ok(&[
            "provider",
            "create",
            "p",
            "--type=generic",
            &format!("--credential=KEY={HEX}"),
        ]);
        env.run_ok(&["sandbox", "create", "box", "--provider=p"]);
        env.run_ok(&["client", "create", "app", "--provider=p"]);
        env.run_ok(&["person", "add", "alice", "--role=admin", "--out=alice"]);
        Self { env, runs: 0 }
    }

    fn run(&mut self, command: &str, file: &str) -> CommandResult {
        self.runs += 1;
        let fill = |text: &str| {
            text.replace("NAME", &format!("n{}", self.runs))
                .replace("FILE", file)
        };
        self.env.write(
            "client.yaml",
            &fill("clients: [{name: NAME, providers: [p], secret_file: FILE}]"),
        );
        let webhook = format!(
            "webhooks: [{{name: NAME, url: '{}', secret_file: FILE}}]",
            self.env.issuer.token_url()
        );
        self.env.write("webhook.yaml", &fill(&webhook));
        self.env.run(&Vec::from_iter(fill(command).split(' ')))
    }

    fn read(&self, file: &str) -> Vec<u8> {
        fs::read(self.env.path().join(file)).unwrap()
    }

    /// Points the file `link` to `target`.
    fn link(&self, target: &str) {
        let link = self.env.path().join("link");
        let _ = fs::remove_file(&link);
        symlink(target, link).unwrap();
    }

    /// The operator's audit records, without reads.
    fn changes(&self) -> Vec<String> {
        let export = self.env.run_ok(&["audit", "export"]).out;
        let changes = export
            .lines()
            .filter(|line| line.contains("admin-token") && !line.contains("read-token"));
        changes.map(str::to_owned).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_overwrites_a_key_the_settings_a_backup_or_its_login() {
    let mut operator = Operator::start().await;
    operator.env.run_ok(&["cluster", "backup", "--out=backup"]);
    operator.env.run_ok(&["keygen", "--out=other-key"]);
    operator.env.run_ok(&["audit", "export", "--out=trail"]);
    let mut files = vec!["kek", "other-key", "admin", "backup", "trail"];
    for (name, content) in [
        ("key-without-line-break", operator.read("kek").trim_ascii()),
        ("hex-key", format!("{}\n", HEX.replace('8', "7")).as_bytes()),
        ("raw-key", &Vec::from_iter(200..232)),
        ("tls-key", PRIVATE_KEY.as_bytes()),
        ("settings", b"[api]\nlisten = \"127.0.0.1:1\"\n"),
        ("evermint.toml", b"# Only defaults.\n"),
    ] {
        fs::write(operator.env.path().join(name), content).unwrap();
        files.push(name);
    }
    let changes = operator.changes();

    for file in files {
        let before = operator.read(file);
        operator.link(file);
        for command in REPLACING.into_iter().chain(OTHERS) {
            if file == "backup" && command.contains("backup") {
                continue;
            }
            // The sample follows a link to only one of the files.
            let link = (is_exhaustive() || file == "kek").then_some("link");
            for path in std::iter::once(file).chain(link) {
                let ran = operator.run(command, path);
                let is_refused = ran.err.contains("not overwritten") || ran.err.contains("exists");
                assert!(
                    ran.code == Some(code_of_refusal(command)) && is_refused,
                    "{command}, {file}: {ran:?}"
                );
                assert!(operator.read(path) == before, "{command}, {file}");
            }
        }
    }
    for command in REPLACING {
        // `apply` first tries to create a missing directory.
        let below_file = if command.starts_with("apply") {
            "cannot create ./kek"
        } else {
            "Not a directory"
        };
        for (path, reason) in [("data", "is a directory"), ("kek/below", below_file)] {
            operator
                .run(command, path)
                .fails_with(code_of_refusal(command), reason);
        }
    }
    assert_eq!(operator.changes(), changes);
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_replaces_a_placeholder_and_its_own_output() {
    let mut operator = Operator::start().await;
    for command in REPLACING {
        for (placeholder, path) in [
            ("", "out"),
            ("token = \"none\"\n", "link"),
            ("32 bytes, as many as a raw key.\n", "out"),
        ] {
            operator.env.write("out", placeholder);
            operator.link("out");

            for _ in 0..2 {
                let before = operator.read(path);
                if command.starts_with("credential") {
                    // Each token has the form of a key.
                    let token = format!("--credential=KEY={:04}{}", operator.runs, &HEX[4..]);
                    operator.env.run_ok(&["provider", "update", "p", &token]);
                }

                let ran = operator.run(command, path);
                assert_eq!(ran.code, Some(0), "{command}, {placeholder}: {ran:?}");
                assert!(operator.read(path) != before, "{command}");
                let written = operator.env.path().join(path).metadata().unwrap();
                assert_eq!(written.permissions().mode() & 0o777, 0o600);
            }
        }
    }
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_token_replaces_a_file_in_the_directory_of_a_prepared_cluster() {
    let mut operator = Operator::start().await;
    fs::create_dir(operator.env.path().join("prod")).unwrap();
    operator.env.write("prod/admin-token", HEX);
    for file in ["prod/rclone.conf", "prod/ca.crt"] {
        operator.env.write(file, "the only copy");
        let ran = operator.run("sandbox token box --out FILE", file);
        assert!(ran.err.contains("not overwritten"), "{ran:?}");
        assert_eq!(operator.read(file), b"the only copy");
    }
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_writes_no_secret_to_a_file_that_it_reads() {
    let operator = Operator::start().await;
    let env = &operator.env;
    env.write("key", "the-only-copy");
    operator.link("key");
    let changes = operator.changes();

    for (source, output) in [
        ("{file: key}", "./key"),
        ("{file: key}", "link"),
        ("{file: link}", "key"),
        ("{file: key}", "new/../key"),
        ("{file: key}", "all.yaml"),
        ("{command: [cat, key]}", "key"),
        ("{file: later/key, optional: true}", "later/key"),
    ] {
        let provider =
            format!("providers: [{{name: p, type: generic, credentials: {{KEY: {source}}}}}]");
        let client = format!("clients: [{{name: new, providers: [p], secret_file: {output}}}]");
        env.write("all.yaml", &format!("{provider}\n{client}\n"));

        let ran = env.run(&["apply", "-f", "all.yaml"]);
        assert!(
            ran.code != Some(0) && ran.err.contains("is an input"),
            "{source}, {output}: {ran:?}"
        );
    }
    assert_eq!(operator.read("key"), b"the-only-copy");
    assert_eq!(operator.changes(), changes);
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipe_gets_the_output_and_stays_a_pipe() {
    let mut operator = Operator::start().await;
    let pipe = operator.env.path().join("pipe");
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );

    for command in ["cluster backup --out FILE", "client rotate app --out FILE"] {
        let path = pipe.clone();
        let reader = std::thread::spawn(move || fs::read(path).unwrap());
        assert_eq!(operator.run(command, "pipe").code, Some(0), "{command}");
        assert!(!pipe.is_file(), "{command}");
        assert!(!reader.join().unwrap().is_empty(), "{command}");
    }
    operator.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_audit_export_leaves_no_file() {
    let env = TestEnv::start().await;
    // The replica follows the file `admin`, and would accept a token that is written there.
    env.write("wrong", "not-the-token-of-this-cluster");
    let refused = env.run(&["audit", "export", "--out=trail", "--admin-token-file=wrong"]);
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    assert!(!env.path().join("trail").exists());

    env.run_ok(&["audit", "export", "--out=trail"]);
    env.stop().await;
}

#[test]
fn the_certificate_commands_of_the_manual_change_nothing_if_half_of_the_ca_is_missing() {
    let page = include_str!("../../../../docs/guides/run-a-cluster.md");
    let commands = blocks(page, "Certificates for the API")[0];

    for missing in ["ca.key", "ca.crt"] {
        let dir = tempfile::tempdir().unwrap();
        let run = || run_with_input(shell(dir.path(), &[]).args(["-c", commands]), "");
        let files = || {
            ["ca.key", "ca.crt", "a/api.key", "a/api.crt"]
                .map(|name| fs::read(dir.path().join(name)).ok())
        };
        run();
        assert!(files().iter().all(Option::is_some));

        fs::remove_file(dir.path().join(missing)).unwrap();
        let before = files();
        assert!(run().err.contains(missing));
        assert!(files() == before, "{missing}");
    }
}
