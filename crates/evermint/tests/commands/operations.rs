//! The commands of docs/guides/operations.md, run as they are written.

use std::path::Path;
use std::process::Stdio;

use evermint_ports::free_port;
use evermint_seal::{FileAccess, Kek};

use crate::docs::{Serving, blocks, shell};
use crate::test_env::run_with_input;

const PAGE: &str = include_str!("../../../../docs/guides/operations.md");
const SETTINGS: &str = include_str!("../../../../docs/reference/settings.md");

pub(crate) struct Host {
    dir: tempfile::TempDir,
    environment: Vec<(&'static str, String)>,
}

impl Host {
    pub(crate) fn new() -> Self {
        let api = format!("127.0.0.1:{}", free_port());
        let environment = vec![
            ("EVERMINT_API_LISTEN", api.clone()),
            ("EVERMINT_PEER_LISTEN", "127.0.0.1:0".to_owned()),
            ("EVERMINT_ADMIN_LISTEN", "127.0.0.1:0".to_owned()),
            ("EVERMINT_GATEWAY", format!("http://{api}")),
            ("EVERMINT_INSECURE_LOOPBACK", "true".to_owned()),
        ];
        Self {
            dir: tempfile::tempdir().unwrap(),
            environment,
        }
    }

    /// Sets a variable for the replica and all commands.
    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.environment.push((name, value.to_owned()));
        self
    }

    /// Runs shell commands that have to succeed, and returns their output.
    #[track_caller]
    pub(crate) fn run(&self, commands: &str) -> String {
        let ran = run_with_input(
            shell(self.dir.path(), &self.environment).args(["-exc", commands]),
            "",
        );
        assert_eq!(ran.code, Some(0), "{commands}: {ran:#?}\n{}", self.log());
        ran.out
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// A replica that can be asked.
    pub(crate) fn serve(&self, arguments: &str) -> Serving {
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let serving = shell(self.dir.path(), &self.environment)
            .args([
                "-ec",
                &format!("exec evermint serve --kek-file kek {arguments}"),
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        let serving = Serving(serving.unwrap());
        self.run("timeout 60 sh -c 'until evermint provider list; do sleep 0.2; done'");
        serving
    }

    /// Runs a shell command that has to fail, and returns its error output.
    #[track_caller]
    pub(crate) fn refused(&self, command: &str) -> String {
        self.run(&format!("if {command} 2>&1; then exit 1; fi"))
    }

    pub(crate) fn wait_for(&self, condition: &str) {
        self.run(&format!(
            "timeout 60 sh -c 'until {condition}; do sleep 0.2; done'"
        ));
    }

    fn is_there(&self, path: &str) -> bool {
        Path::new(self.dir.path()).join(path).exists()
    }
}

/// The command of a section with one block.
fn command(section: &str) -> &'static str {
    let blocks = blocks(PAGE, section);
    let [command] = blocks.as_slice() else {
        panic!("{section}: {blocks:?}");
    };
    command
}

#[test]
fn a_cluster_is_backed_up_restored_and_recovered() {
    let host = Host::new();
    host.run("evermint keygen --out kek");
    host.run("evermint cluster init --data-dir lost");
    let lost = host.serve("--data-dir lost");
    host.run("evermint provider create before --type generic");
    host.run(command("Back up"));
    host.run("evermint provider create after --type generic");
    let changed = host.run(&blocks(SETTINGS, "Change the settings of the cluster").concat());
    let is_margin = |line: &str| line.starts_with("ticket_margin") && line.ends_with(" 20 s");
    assert!(changed.lines().any(is_margin), "{changed}");
    drop(lost);

    host.run(command("Restore a lost cluster"));
    let restored = host.serve("--data-dir restored");
    let providers = host.run("evermint provider list");
    assert!(
        providers.contains("before") && !providers.contains("after"),
        "{providers}"
    );
    drop(restored);

    host.run("mv lost evermint-data");
    host.run(command("Recover after the majority is lost"));
    assert!(
        host.is_there("evermint-data/identity"),
        "the old directory stays"
    );
    let _recovered = host.serve("--data-dir recovered");
    let providers = host.run("evermint provider list");
    assert!(
        providers.contains("before") && providers.contains("after"),
        "{providers}"
    );
}

/// A stopped cluster in `old` with one credential, its key `kek`, and its backup `evermint.backup`.
fn lost_cluster() -> Host {
    let host = Host::new();
    host.run("evermint cluster init --data-dir old --kek-out kek");
    let _serving = host.serve("--data-dir old");
    host.run("evermint provider create saved --type generic --credential KEY=value");
    host.run(command("Back up"));
    host
}

#[test]
fn a_backup_of_an_empty_cluster_does_not_replace_the_earlier_one() {
    let host = lost_cluster();
    host.run("cp evermint.backup expected; evermint cluster init --data-dir empty");
    let _serving = host.serve("--data-dir empty");
    host.run(command("Back up"));
    host.run(command("Back up"));
    host.run("cmp expected evermint.backup.1; [ $(ls evermint.backup* | wc -l) = 2 ]");
}

#[test]
fn an_operators_change_is_backed_up_by_default_with_the_settings() {
    let host = Host::new();
    host.run("evermint cluster init --data-dir lost --kek-out kek");
    let lost = host.serve("--data-dir lost --limit-users 77");
    host.wait_for("ls lost/backups/*.backup");
    host.run("evermint provider create saved --type generic --credential KEY=value");
    host.wait_for(
        "evermint cluster restore lost/backups --kek-file kek --dry-run | grep \"1 credential\"",
    );
    host.run("[ $(ls lost/backups | wc -l) -ge 2 ]");

    let told = host.run("evermint provider delete saved --wait-erased 2>&1");
    assert!(told.contains("on the replicas for up to 7 d"), "{told}");
    drop(lost);

    let told = host.run("evermint cluster restore lost/backups --kek-file kek --data-dir new 2>&1");
    assert!(told.contains("other settings (limit_users)"), "{told}");
    assert_eq!(
        host.run("grep -x 'users = 77' new/settings-of-backup.toml"),
        "users = 77\n"
    );
}

#[test]
fn no_cluster_is_founded_beside_the_backups_of_a_lost_one() {
    let host = Host::new().with("EVERMINT_BACKUP_DIRECTORY", "backups");
    host.run("mkdir backups; evermint cluster init --data-dir lost --kek-out kek");
    let lost = host.serve("--data-dir lost");
    host.wait_for("ls backups/*.backup");
    drop(lost);

    let told = host.refused("evermint cluster init --data-dir empty");
    assert!(told.contains("has backups of an earlier cluster"), "{told}");
    assert!(!host.is_there("empty"));

    // The first of the two would start the cluster, and has no backups itself.
    let mut peers = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    peers.sort();
    let [first, second] = &peers;
    let serve = format!(
        "timeout 8 evermint serve --kek-file kek --api-listen 127.0.0.1:0 --peers {first},{second} --bootstrap-expect 2"
    );
    let log = host.run(&format!(
        "{serve} --peer-listen {first} --data-dir a --backup-directory none 2>&1 &
         {serve} --peer-listen {second} --data-dir b 2>&1 || wait"
    ));
    assert!(log.contains("starts none, because backups has"), "{log}");
    assert!(!log.contains("replica started"), "{log}");
}

#[test]
fn a_wrong_key_or_a_truncated_backup_is_refused_before_anything_is_written() {
    let host = lost_cluster();
    host.run("evermint keygen --out wrong; head -c -1 evermint.backup > cut.backup");
    let listing = "find . -type d | sort; find . -type f | sort | xargs cksum";
    let before = host.run(listing);

    for (arguments, problem) in [
        ("recover old --kek-file wrong", "was wrapped with KEK"),
        (
            "restore evermint.backup --kek-file wrong",
            "was wrapped with KEK",
        ),
        (
            "restore evermint.backup --kek-file wrong --dry-run",
            "was wrapped with KEK",
        ),
        ("restore cut.backup --kek-file kek", "damaged or incomplete"),
        (
            "restore cut.backup --kek-file kek --dry-run",
            "damaged or incomplete",
        ),
    ] {
        let told = host.refused(&format!("evermint cluster {arguments} --data-dir new"));
        assert!(told.contains(problem), "{arguments}: {told}");
        assert_eq!(host.run(listing), before, "{arguments}");
    }

    let told = host.run("evermint cluster restore evermint.backup --kek-file kek --dry-run");
    assert!(told.contains("it has 1 credential,"), "{told}");
    assert_eq!(host.run(listing), before);
}

#[test]
fn commands_on_a_replicas_files_take_the_flags_and_variables_of_serve() {
    let host = lost_cluster();
    host.run("evermint keygen --out next; chmod 440 kek");
    host.refused("evermint cluster restore evermint.backup --kek-file kek --dry-run");

    for (n, (variables, flags)) in [
        ("EVERMINT_KEK_FILE=kek EVERMINT_KEK_ANY_MODE=true", ""),
        ("", "--kek-file kek --kek-any-mode"),
        ("EVERMINT_KEK_COMMAND='cat kek'", ""),
        ("EVERMINT_KEK_FORMER_COMMAND='cat kek'", "--kek-file next"),
    ]
    .into_iter()
    .enumerate()
    {
        let evermint = format!("{variables} evermint");
        host.run(&format!(
            "{evermint} cluster restore evermint.backup {flags} --data-dir restored-{n}
             {evermint} cluster recover old {flags} --data-dir recovered-{n}"
        ));
        let told = host.refused(&format!(
            "{evermint} connector export none --backup evermint.backup --out users {flags}"
        ));
        assert!(told.contains("the backup has no connector"), "{told}");
    }
}

#[test]
fn after_a_restart_the_record_of_calls_says_when_it_begins() {
    let host = Host::new();
    host.run("evermint cluster init --data-dir data --kek-out kek");
    let first = host.serve("--data-dir data");
    host.wait_for("evermint sandbox create old");
    assert!(
        !host
            .run("evermint sandbox calls old 2>&1")
            .contains("since")
    );
    drop(first);

    let _second = host.serve("--data-dir data");
    host.wait_for("evermint sandbox create new");

    let told = host.run("evermint sandbox calls old 2>&1 >/dev/null");
    assert!(
        told.contains("the record is complete only since 2"),
        "{told}"
    );
    assert!(
        !host
            .run("evermint sandbox calls new 2>&1")
            .contains("since")
    );
}

#[test]
fn a_cluster_that_starts_empty_keeps_and_reports_the_backups_of_the_lost_one() {
    let host = Host::new();
    let schedule = "--backup-directory backups --backup-every 1s --backup-keep 1";
    let count = "$(ls backups/*.backup | wc -l)";
    host.run("mkdir backups; evermint cluster init --data-dir lost --kek-out kek");
    let lost = host.serve(&format!("--data-dir lost {schedule}"));
    host.wait_for("ls backups/*.backup");
    drop(lost);
    let saved = host.run("ls backups/*.backup | tail -n 1 | tee saved");
    let (_, name) = saved.trim().split_once('/').unwrap();

    host.run("evermint cluster init --data-dir empty; ls backups/*.backup > before");
    let empty = host.serve(&format!("--data-dir empty {schedule}"));
    host.wait_for("[ $(grep -c \"made a scheduled backup\" log) -ge 3 ]");
    host.run("xargs ls < before");
    host.wait_for("evermint doctor | grep foreign-backups:");
    let told = host.refused("evermint doctor --problems");
    assert!(
        told.contains("started empty") && told.contains(name),
        "{told}"
    );

    // A replica reports only its own files, so `doctor` has to ask each gateway, also after one
    // that is down.
    let other = Host::new();
    other.run("evermint cluster init --data-dir other --kek-out kek");
    let _other = other.serve("--data-dir other");
    let [with_backups, without] = [&host, &other].map(|host| host.run("printf $EVERMINT_GATEWAY"));
    let down = format!("http://127.0.0.1:{}", free_port());
    for gateways in [
        format!("{without},{down},{with_backups}"),
        format!("{down},{without},{with_backups},{down}"),
    ] {
        let told = host.refused(&format!("evermint doctor --problems --gateway {gateways}"));
        assert_eq!(told.matches("started empty").count(), 1, "{told}");
    }
    drop(empty);

    let told = host.refused("evermint cluster restore backups --kek-file kek --data-dir restored");
    assert!(
        told.contains("started empty") && told.contains(name),
        "{told}"
    );

    host.run("evermint cluster restore $(cat saved) --kek-file kek --data-dir restored");
    let files = host.run(&format!("echo {count}"));
    let _restored = host.serve(&format!("--data-dir restored {schedule}"));
    host.wait_for("[ $(grep -c \"made a scheduled backup\" log) -ge 4 ]");
    host.run(&format!("[ {count} -gt {} ]", files.trim()));
    let told = host.run("evermint doctor || true");
    assert!(!told.contains("started empty"), "{told}");
}

#[test]
fn doctor_and_support_bundle_need_no_temporary_directory() {
    let host = lost_cluster();
    let evermint = "TMPDIR=/missing EVERMINT_DATA_DIR=old EVERMINT_KEK_FILE=kek evermint";
    let told = host.run(&format!("{evermint} doctor --deadline 1s || true"));
    assert!(told.contains("the store in old opens"), "{told}");

    let _serving = host.serve("--data-dir old");
    let findings = host.run(&format!(
        "{evermint} support-bundle --out - | tar -xzO evermint-support/doctor.json"
    ));
    assert!(
        findings.contains("a replica is running on old"),
        "{findings}"
    );

    let told = host.refused(&format!("{evermint} doctor --backup-directory missing"));
    assert!(told.contains("there is no directory missing"), "{told}");
}

#[test]
fn a_replica_serves_but_is_not_ready_during_its_shutdown_delay() {
    let host = Host::new();
    let admin = format!("127.0.0.1:{}", free_port());
    host.run("evermint cluster init --kek-out kek");
    let mut serving = host.serve(&format!("--shutdown-delay 10m --admin-listen {admin}"));
    host.wait_for(&format!("curl -f {admin}/readyz"));

    let terminate = format!("kill {}", serving.0.id());
    host.run(&terminate);
    host.wait_for(&format!("curl {admin}/readyz | grep stopping"));
    host.run("evermint provider create late --type generic");

    host.run(&terminate);
    serving.0.wait().unwrap();
    assert!(host.log().contains("stopped immediately"), "{}", host.log());
}

#[test]
fn a_key_is_made_once_and_can_be_read_by_serve() {
    let host = Host::new();
    host.run("evermint keygen --out kek");
    Kek::from_file(&host.dir.path().join("kek"), FileAccess::OwnerOnly).unwrap();

    let error = host.refused("evermint keygen --out kek");
    assert!(error.contains("already exists"), "{error}");
}
