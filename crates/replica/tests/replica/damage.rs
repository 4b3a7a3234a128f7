//! A replica repairs its data directory from what is intact, or from the others. It never starts or
//! votes with less.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use evermint_core::command::{Command, StaticValue};
use evermint_core::port::{Proposer, StateView};
use evermint_core::secret::Sealed;
use evermint_replica::{Config, Damage, Error, Impairment, Node};

use crate::support::*;

const WRITES: u128 = 60;

/// Returns a stopped replica whose data are partly in its checkpoint, and partly only in its log.
async fn stopped() -> Home {
    let home = Home::new();
    let node = start(Config {
        bootstrap: Some(bootstrap()),
        log_bytes: 2_000,
        ..home.config()
    })
    .await;
    for id in 0..WRITES / 2 {
        write(&node, id).await;
    }
    until("the log is purged", || async { node.status().log.purged }).await;
    node.shutdown().await;
    let config = || Config {
        log_bytes: u64::MAX,
        ..home.config()
    };
    let mut node = start(config()).await;
    for id in WRITES / 2..WRITES {
        write(&node, id).await;
    }
    // The leader also writes by itself. Sled lacks an entry that the stop has overtaken, and cannot
    // replace the log then.
    for _ in 0..50 {
        node.drain().await;
        until("the log is applied", || async {
            let log = node.status().log;
            (log.applied == log.last).then_some(())
        })
        .await;
        node.shutdown().await;
        let log = node.status().log;
        if log.applied == log.last {
            return home;
        }
        node = start(config()).await;
        node.read_index().await.unwrap();
    }
    panic!("each stop left an entry that is not applied");
}

/// A copy of a data directory.
struct Saved(tempfile::TempDir);

impl Saved {
    fn from_home(home: &Home) -> Self {
        let saved = Self(tempfile::tempdir().unwrap());
        copy(home.dir.path(), saved.0.path());
        saved
    }

    /// Puts a file or a directory back, and returns its path.
    fn put_back(&self, home: &Home, name: &str) -> PathBuf {
        let path = home.dir.path().join(name);
        remove(&path);
        copy(&self.0.path().join(name), &path);
        path
    }

    fn put_all_back(&self, home: &Home) {
        for name in ["raft", "checkpoint", "log", "guard", "identity", "member"] {
            self.put_back(home, name);
        }
    }
}

fn copy(from: &Path, to: &Path) {
    if !from.is_dir() {
        fs::copy(from, to).unwrap();
        return;
    }
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        copy(&entry.path(), &to.join(entry.file_name()));
    }
}

fn remove(path: &Path) {
    if path.is_dir() {
        fs::remove_dir_all(path).unwrap();
    } else if path.exists() {
        fs::remove_file(path).unwrap();
    }
}

/// Flips a bit, or cuts the file off, in the middle of the `part`-th of `parts` parts of its data.
fn spoil(path: &Path, part: usize, parts: usize) -> String {
    let mut bytes = fs::read(path).unwrap();
    let data = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let at = data * (2 * part + 1) / (2 * parts);
    match part % 3 {
        0 => bytes.truncate(at),
        _ => bytes[at] ^= 0x10,
    }
    fs::write(path, bytes).unwrap();
    format!("byte {at} of {}", path.display())
}

async fn damage(home: &Home) -> Damage {
    match Node::start(home.config()).await {
        Err(Error::Damaged(damage)) => damage,
        Err(e) => panic!("another error: {e}"),
        Ok(_) => panic!("it started"),
    }
}

async fn starts_whole(home: &Home, what: &str) {
    let node = Node::start(home.config()).await;
    let node = node.unwrap_or_else(|e| panic!("{what}: {e}"));
    assert!((0..WRITES).all(|id| has(&node, id)), "{what}: lost a write");
    assert_eq!(node.state().providers.len() as u128, WRITES);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undamaged_state_store_is_used_as_it_is() {
    let home = stopped().await;
    let witness = home.dir.path().join("raft/witness");
    fs::write(&witness, "").unwrap();
    starts_whole(&home, "no damage").await;
    assert!(witness.exists());
    fs::remove_file(home.dir.path().join("raft/closed")).unwrap();
    starts_whole(&home, "a crash").await;
    assert!(!witness.exists(), "sled was opened after a crash");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_piece_is_named() {
    let home = stopped().await;
    let saved = Saved::from_home(&home);
    for (files, record) in [
        (&["guard", "log"][..], "guard"),
        (&["log", "raft"], "log"),
        (&["identity", "member"], "identity"),
        (&["checkpoint", "raft"], "checkpoint"),
    ] {
        for file in files {
            remove(&home.dir.path().join(file));
        }
        assert_eq!(damage(&home).await.record, record, "{files:?}");
        saved.put_all_back(&home);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_the_store_is_refused() {
    let (home, node) = cluster(1).await.remove(0);
    write(&node, 0).await;
    node.shutdown().await;
    let older = Saved::from_home(&home);
    let node = home.restart().await;
    write(&node, 1).await;
    node.shutdown().await;
    older.put_back(&home, "raft");
    older.put_back(&home, "log");
    let damage = damage(&home).await;
    assert!(damage.problem.contains("guard knows"), "{damage}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_store_that_is_missing_older_or_foreign_is_rebuilt() {
    let (other, node) = cluster(1).await.remove(0);
    node.shutdown().await;
    let home = stopped().await;
    remove(&home.dir.path().join("raft"));
    starts_whole(&home, "missing").await;
    Saved::from_home(&other).put_back(&home, "raft");
    starts_whole(&home, "foreign").await;

    let older = Saved::from_home(&home);
    let node = start(Config {
        log_bytes: 1,
        ..home.config()
    })
    .await;
    node.read_index().await.unwrap();
    let last = node.status().log.last;
    until("all is purged", || async {
        (node.status().log.purged >= last).then_some(())
    })
    .await;
    node.shutdown().await;
    older.put_back(&home, "raft");
    starts_whole(&home, "older").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_state_store_is_rebuilt() {
    let home = stopped().await;
    let saved = Saved::from_home(&home);
    for part in 0..24 {
        saved.put_all_back(&home);
        let what = spoil(&home.dir.path().join("raft/db"), part, 24);
        starts_whole(&home, &what).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_checkpoint_is_written_again() {
    let home = stopped().await;
    for part in 0..4 {
        let what = spoil(&home.dir.path().join("checkpoint"), part, 4);
        starts_whole(&home, &what).await;
        remove(&home.dir.path().join("raft"));
        starts_whole(&home, &what).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sled_replaces_a_damaged_checkpoint_after_a_crash_that_follows_a_purge() {
    let home = Home::new();
    let node = start(Config {
        bootstrap: Some(bootstrap()),
        log_bytes: 1,
        ..home.config()
    })
    .await;

    // With 1,920 credentials, sled is written only every six seconds.
    let value = StaticValue {
        sealed: Sealed {
            key: node.state().data_keys.keys().copied().max().unwrap(),
            nonce: [0; 12],
            ciphertext: vec![0; 16],
        },
        expires_at: None,
    };
    for id in 0..WRITES {
        let Command::CreateProvider(mut provider) = create(id) else {
            unreachable!();
        };
        let keys = (0..32).map(|n| format!("KEY_{n}").parse().unwrap());
        provider.credentials = keys.map(|key| (key, value.clone())).collect();
        let answer = node.propose(Command::CreateProvider(provider)).await;
        answer.unwrap().outcome.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(1_500)).await;

    // These entries are refused, but fill the log between two of those writes.
    let written = node.status().log.last;
    for _ in 0..60 {
        let Command::CreateProvider(mut provider) = create(0) else {
            unreachable!();
        };
        provider.config.insert("note".into(), "x".repeat(20_000));
        let repeated = node.propose(Command::CreateProvider(provider)).await;
        repeated.unwrap();
    }
    until("newer entries are purged", || async {
        (node.status().log.purged > written).then_some(())
    })
    .await;

    let at_crash = tempfile::tempdir().unwrap();
    copy(&home.dir.path().join("raft"), &at_crash.path().join("raft"));
    node.shutdown().await;
    Saved(at_crash).put_back(&home, "raft");
    let what = spoil(&home.dir.path().join("checkpoint"), 1, 4);
    starts_whole(&home, &what).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_never_starts_with_less() {
    let home = stopped().await;
    let saved = Saved::from_home(&home);
    for part in 0..24 {
        saved.put_all_back(&home);
        let log = files(&saved.put_back(&home, "log"));
        let segment = log.iter().find(|path| path.extension().is_some()).unwrap();
        let what = spoil(segment, part, 24);
        remove(&home.dir.path().join("raft"));
        match Node::start(home.config()).await {
            Err(Error::Damaged(damage)) => {
                assert!(damage.record.starts_with("log entry"), "{what}")
            }
            // The checkpoint has that entry.
            started => started.unwrap().shutdown().await,
        }
        saved.put_back(&home, "raft");
        starts_whole(&home, &what).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_others_make_up_for_is_written_again() {
    let home = stopped().await;
    let saved = Saved::from_home(&home);
    for name in ["identity", "member", "guard", "log", "log/head"] {
        saved.put_all_back(&home);
        remove(&home.dir.path().join(name));
        starts_whole(&home, name).await;
    }
    let path = home.dir.path().join("identity");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("replica = 1", "replica = 3")).unwrap();
    starts_whole(&home, "another id").await;
    assert_eq!(fs::read_to_string(&path).unwrap(), text);
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_uses_the_entries_behind_a_damaged_one_and_says_what_is_missing() {
    let (home, new) = (stopped().await, Home::new());
    remove(&home.dir.path().join("raft"));
    let segment = &files(&home.dir.path().join("log"))[0];
    let mut bytes = fs::read(segment).unwrap();
    let at = bytes
        .windows(11)
        .position(|name| name == b"provider-45")
        .unwrap();
    bytes[at] ^= 1;
    fs::write(segment, bytes).unwrap();
    damage(&home).await;
    let config = new.config();
    let survivor = evermint_replica::Survivor::read(&config, home.dir.path()).await;
    let recovered = survivor.unwrap().recover(&config).await.unwrap();
    assert!(
        recovered.missing[0].contains(": 1 entries"),
        "{recovered:?}"
    );
    let node = new.restart().await;
    assert!((0..WRITES).all(|id| has(&node, id) == (id != 45)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_was_set_back_does_not_vote_until_it_has_its_entries_again() {
    let mut nodes = cluster(3).await;
    let (first_home, first) = nodes.remove(leader(&nodes).await);
    let ((home, node), (late_home, late)) = (nodes.remove(0), nodes.remove(0));
    node.shutdown().await;
    let older = Saved::from_home(&home);
    let node = home.restart().await;
    late.shutdown().await;
    write(&first, 1).await;
    node.shutdown().await;
    remove(home.dir.path());
    copy(older.0.path(), home.dir.path());
    let node = home.restart().await;
    until("it notices the loss", || async {
        home.dir.path().join("lost-data").exists().then_some(())
    })
    .await;

    // These two are a majority without the write.
    first.shutdown().await;
    node.shutdown().await;
    let (node, late) = (home.restart().await, late_home.restart().await);
    assert!(
        tokio::time::timeout(Duration::from_secs(4), late.read_index())
            .await
            .is_err()
    );
    assert_eq!(node.impairment(), Some(Impairment::LostData));

    let first = first_home.restart().await;
    until("it has recovered", || async {
        node.impairment().is_none().then_some(())
    })
    .await;
    first.shutdown().await;
    write(&node, 2).await;
    assert!(has(&node, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_only_voter_that_was_set_back_stops_if_its_standby_has_more() {
    let mut nodes = cluster(2).await;
    let (home, node) = nodes.remove(0);
    node.shutdown().await;
    let older = Saved::from_home(&home);
    let node = home.restart().await;
    write(&node, 1).await;
    all_equal([&node, &nodes[0].1]).await;
    node.shutdown().await;
    remove(home.dir.path());
    copy(older.0.path(), home.dir.path());
    let node = home.restart().await;
    let why = until("it stops", || async { node.status().stopped }).await;
    assert_eq!(why, Error::SetBack.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_running_replica_is_refused_whichever_starts_first() {
    let mut nodes = cluster(3).await;
    let ((home, node), twin) = (nodes.remove(2), Home::new());
    node.shutdown().await;
    copy(home.dir.path(), twin.dir.path());
    for (first, second) in [(&home, &twin), (&twin, &home)] {
        let node = first.restart().await;
        node.read_index().await.unwrap();
        assert!(matches!(
            Node::start(second.config()).await,
            Err(Error::Cloned(_))
        ));
        node.shutdown().await;
    }
}
