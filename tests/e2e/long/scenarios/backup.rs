//! A cluster is restored from a backup or recovered from one data directory, also from those of
//! earlier versions.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use evermint_harness::launch;
use evermint_harness::{
    Admin, Cli, Cluster, Grant, Idp, Mints, Options, Process, Refreshing, eventually, free_port,
    run_with_input, say,
};
use evermint_proto::v1::Verdict;

use super::cold_restart::{list, write};

const BOUND: Duration = Duration::from_secs(30);
const CLIENT: &str = "rt-000";
const WRITERS: usize = 4;

fn run(command: &mut Command) {
    run_with_input(command, "").succeeds();
}

fn backup(cluster: &Cluster, file: &Path) {
    run(cluster
        .cli_at([0])
        .command("cluster backup --out")
        .arg(file));
}

/// Creates a new cluster of one replica with `restore` or `recover`, and starts it.
async fn new_cluster(dir: &Path, how: &str, from: &Path, kek: &Path) -> (Process, Admin) {
    let data_dir = dir.join(how);
    run(Cli::default()
        .command(["cluster", how])
        .arg(from)
        .arg("--kek-file")
        .arg(kek)
        .arg("--data-dir")
        .arg(&data_dir));
    let api = free_port();
    let mut command = launch::replica(dir);
    command
        .args(["--insecure-loopback", "--issuers-allow-loopback"])
        .arg(format!("--api-listen=127.0.0.1:{api}"))
        .arg(format!("--peer-listen=127.0.0.1:{}", free_port()))
        .arg(format!("--admin-listen=127.0.0.1:{}", free_port()))
        .arg("--kek-file")
        .arg(kek)
        .arg("--data-dir")
        .arg(&data_dir);
    let process = Process::spawn(&mut command, &dir.join(format!("{how}.log")));
    let admin = Admin::new([format!("http://127.0.0.1:{api}")]);
    admin.mark(0, true);
    (process, admin)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_cluster_under_load_is_restored_elsewhere() {
    let dir = tempfile::tempdir().expect("a directory");
    let idp = Idp::built_in(Duration::from_secs(20)).await;
    let mut cluster = Cluster::start(Options::default()).await;
    let admin = cluster.admin().clone();
    let credential = Refreshing::register(&admin, &idp, CLIENT, &Mints::default()).await;
    credential.minted_after(&admin, 0).await;
    let counters: Vec<Arc<AtomicU64>> = (0..WRITERS).map(|_| Arc::default()).collect();
    let writers: Vec<_> = (0..WRITERS)
        .map(|n| tokio::spawn(write(admin.clone(), n, Arc::clone(&counters[n]))))
        .collect();
    eventually("the writers write", BOUND, async || {
        let least = counters.iter().map(|c| c.load(Ordering::Relaxed)).min();
        (least >= Some(20))
            .then_some(())
            .ok_or(format!("{least:?}"))
    })
    .await;

    let acknowledged: Vec<u64> = counters.iter().map(|c| c.load(Ordering::Relaxed)).collect();
    let file = dir.path().join("backup");
    backup(&cluster, &file);
    // The refresh token in the backup is spent now.
    let generation = credential.status(&admin).await.generation;
    credential.rotate(&admin).await;
    credential.minted_after(&admin, generation).await;
    cluster.kill_all();
    for writer in writers {
        writer.await.expect("a writer does not panic");
    }

    let kek = cluster.kek();
    let (_process, admin) = new_cluster(dir.path(), "restore", &file, &kek).await;
    let wait = |status: &evermint_proto::v1::RefreshStatus| {
        (status.verdict() == Verdict::NeedsReauthorization).then_some(())
    };
    credential
        .until(&admin, "waits for an operator", BOUND, wait)
        .await;
    let providers = list(&admin, 0).await;
    for (writer, acknowledged) in acknowledged.iter().enumerate() {
        let name = format!("writer-{writer}");
        let provider = providers.iter().find(|p| p.name == name);
        let value: Option<u64> = provider.and_then(|p| p.config.get("x-n")?.parse().ok());
        assert!(
            value.is_some_and(|value| value + 1 >= *acknowledged),
            "{name} has {value:?} after {acknowledged} acknowledged writes"
        );
    }
    // Wait for longer than the token is valid: the old refresh token must not be used.
    tokio::time::sleep(Duration::from_secs(21)).await;
    let family = idp.family(&credential.grant).await;
    assert!(
        family.is_alive() && family.reuse_detected == 0,
        "{family:?}"
    );
    say(&format!(
        "{acknowledged:?} writes were acknowledged before the backup"
    ));
}

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_every_released_format_are_read() {
    let archives: Vec<_> = std::fs::read_dir(golden())
        .expect("the directory of golden files")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "gz"))
        .collect();
    assert!(!archives.is_empty(), "no golden files");
    let credential = Refreshing {
        provider: CLIENT.to_owned(),
        key: "RT_000".to_owned(),
        grant: Grant {
            client: CLIENT.to_owned(),
            secret: String::new(),
            refresh_token: String::new(),
            id: String::new(),
        },
    };
    for archive in archives {
        say(&format!("{}", archive.display()));
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name| dir.path().join(name);
        run(Command::new("tar")
            .arg("-C")
            .arg(dir.path())
            .arg("-xzf")
            .arg(&archive));
        // The data directory has a log, a snapshot and a store; the journal has the response to the
        // second mint.
        let (_process, admin) =
            new_cluster(dir.path(), "recover", &path("data"), &path("kek")).await;
        assert_eq!(credential.minted_after(&admin, 1).await, 2);
        assert_eq!(list(&admin, 0).await.len(), 2);

        let (_process, admin) =
            new_cluster(dir.path(), "restore", &path("backup"), &path("kek")).await;
        assert_eq!(credential.status(&admin).await.generation, 1);
        assert_eq!(list(&admin, 0).await.len(), 2);
    }
}
