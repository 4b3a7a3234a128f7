//! The log in files: appends, purges, and what a crash leaves.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use evermint_core::command::Batch;
use evermint_core::id::InstallationId;
use evermint_core::time::UnixMs;
use openraft::EntryPayload;
use openraft::storage::RaftLogStorageExt;

use super::*;
use crate::raft::stored::EncodedBatch;
use crate::storage::disk;

/// The length of an entry's payload, unless a test needs another, and of its frame.
const SMALL: usize = 100;
const FRAME: usize = SMALL + 32;

/// The length of a payload of which four fill a segment.
const LARGE: usize = 1024 * 1024;

struct Disk {
    dir: tempfile::TempDir,
    hold: Hold,
}

impl Disk {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let head = Head {
            installation: InstallationId(1),
            vote: None,
            purged: None,
        };
        disk::create(dir.path(), &head).unwrap();
        Self {
            dir,
            hold: Hold::default(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn segment(&self, first: u64) -> PathBuf {
        self.path(&format!("log/{first:020}.log"))
    }

    fn try_log(&self) -> Result<LogStore, StoreError> {
        LogStore::open(&self.path("log"), &self.path("guard"), self.hold.clone())
    }

    fn log(&self) -> LogStore {
        self.try_log().unwrap()
    }

    async fn close(&mut self, log: LogStore) {
        let released = std::mem::take(&mut self.hold).released();
        drop(log);
        released.await;
    }

    fn damage(&self) -> String {
        match self.try_log() {
            Err(StoreError::Damaged(damage)) => damage.to_string(),
            Err(e) => panic!("{e}"),
            Ok(_) => panic!("the damage went unnoticed"),
        }
    }

    /// The first index of each segment.
    fn segments(&self) -> Vec<u64> {
        (0..40)
            .filter(|first| self.segment(*first).exists())
            .collect()
    }
}

fn id(term: u64, index: u64) -> LogId {
    StoredLogId {
        term,
        leader: 1,
        index,
    }
    .into()
}

async fn append_sized(log: &mut LogStore, term: u64, indices: Range<u64>, len: usize) {
    let batch = Batch {
        at: UnixMs(1),
        proposals: vec![],
    };
    for index in indices {
        let entry = Entry {
            log_id: id(term, index),
            payload: EntryPayload::Normal(EncodedBatch::padded(&batch, len)),
        };
        log.blocking_append([entry]).await.unwrap();
    }
}

async fn append(log: &mut LogStore, term: u64, indices: Range<u64>) {
    append_sized(log, term, indices, SMALL).await;
}

async fn indices(log: &mut LogStore) -> Vec<u64> {
    let entries = log.reader.try_get_log_entries(..).await.unwrap();
    entries.iter().map(|entry| entry.log_id.index).collect()
}

/// A closed log with the entries 0 to 9 in one segment.
async fn ten_entries() -> Disk {
    let mut disk = Disk::new();
    let mut log = disk.log();
    append(&mut log, 1, 0..10).await;
    disk.close(log).await;
    disk
}

#[tokio::test]
async fn a_log_is_there_again_after_a_restart() {
    let mut disk = Disk::new();
    let mut log = disk.log();
    log.save_vote(&Vote::new(3, 7)).await.unwrap();
    append(&mut log, 1, 0..10).await;
    append(&mut log, 2, 10..20).await;
    log.truncate_after(Some(id(2, 14))).await.unwrap();
    log.purge(id(1, 4)).await.unwrap();
    append(&mut log, 3, 15..17).await;
    log.save_committed(Some(id(2, 12))).await.unwrap();
    disk.close(log).await;

    let mut log = disk.log();
    assert_eq!(log.reader.read_vote().await.unwrap(), Some(Vote::new(3, 7)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(id(3, 16)));
    assert_eq!(state.last_purged_log_id, Some(id(1, 4)));
    assert_eq!(log.committed, Some(12));
    assert_eq!(indices(&mut log).await, (5..17).collect::<Vec<_>>());
}

#[tokio::test]
async fn segments_are_read_truncated_and_purged_without_a_rest() {
    let mut disk = Disk::new();
    let mut log = disk.log();
    append_sized(&mut log, 1, 0..14, LARGE).await;
    assert_eq!(disk.segments(), [0, 4, 8, 12]);
    assert_eq!(indices(&mut log).await, (0..14).collect::<Vec<_>>());
    for start in [0, 12] {
        let limited = log.reader.limited_get_log_entries(start, 14).await;
        assert_eq!(limited.unwrap().len(), 1);
    }
    log.truncate_after(Some(id(1, 9))).await.unwrap();
    log.purge(id(1, 5)).await.unwrap();
    log.queue.flush().await.unwrap();
    assert_eq!(disk.segments(), [6, 8]);
    let len = fs::metadata(disk.segment(6)).unwrap().len();
    assert_eq!(len as usize, 2 * (LARGE + 32));
    assert_eq!(indices(&mut log).await, [6, 7, 8, 9]);

    log.purge(id(2, 20)).await.unwrap();
    append(&mut log, 2, 21..22).await;
    disk.close(log).await;
    assert_eq!(disk.segments(), [21]);
    assert_eq!(indices(&mut disk.log()).await, [21]);
}

#[tokio::test]
async fn an_interrupted_purge_is_completed() {
    for has_copy in [false, true] {
        let mut disk = ten_entries().await;
        let whole = fs::read(disk.segment(0)).unwrap();
        let mut log = disk.log();
        log.purge(id(1, 4)).await.unwrap();
        disk.close(log).await;
        fs::write(disk.segment(0), whole).unwrap();
        if !has_copy {
            fs::remove_file(disk.segment(5)).unwrap();
        }
        assert_eq!(indices(&mut disk.log()).await, [5, 6, 7, 8, 9]);
        assert_eq!(disk.segments(), [5]);
    }
}

#[tokio::test]
async fn entries_behind_an_incomplete_write_never_return() {
    let mut disk = ten_entries().await;
    let guard = fs::read(disk.path("guard")).unwrap();
    let mut log = disk.log();
    append(&mut log, 1, 10..13).await;
    disk.close(log).await;
    // The disk has kept the later blocks of the write only.
    fs::write(disk.path("guard"), guard).unwrap();
    let mut bytes = fs::read(disk.segment(0)).unwrap();
    bytes[10 * FRAME..11 * FRAME].fill(0);
    fs::write(disk.segment(0), bytes).unwrap();

    let mut log = disk.log();
    assert_eq!(log.reader.last(), Some(id(1, 9).into()));
    append(&mut log, 1, 10..11).await;
    disk.close(log).await;
    assert_eq!(disk.log().reader.last(), Some(id(1, 10).into()));
}

#[tokio::test]
async fn entries_that_the_checkpoint_lacks_are_not_purged() {
    let disk = ten_entries().await;
    let mut log = disk.log();
    let (covered, checkpoint) = watch::channel(Some(3));
    log.follow(checkpoint);
    {
        let mut purge = std::pin::pin!(log.purge(id(1, 4)));
        assert!(futures::poll!(purge.as_mut()).is_pending());
        covered.send_replace(Some(4));
        purge.await.unwrap();
    }
    drop(covered);
    log.purge(id(1, 5)).await.unwrap_err();
    assert_eq!(log.head().purged, Some(id(1, 4).into()));
}

#[tokio::test]
async fn a_damaged_entry_is_refused_and_not_cut_off() {
    let disk = ten_entries().await;
    let mut bytes = fs::read(disk.segment(0)).unwrap();
    bytes[4 * FRAME + 50] ^= 1;
    fs::write(disk.segment(0), &bytes).unwrap();
    assert_eq!(
        disk.damage(),
        "log entry 9: acknowledged, but the log ends at 3"
    );
    assert_eq!(fs::read(disk.segment(0)).unwrap(), bytes);
}

#[tokio::test]
async fn a_log_whose_last_entry_is_another_one_is_refused() {
    let mut disk = ten_entries().await;
    let older = fs::read(disk.segment(0)).unwrap();
    let mut log = disk.log();
    log.truncate_after(Some(id(1, 7))).await.unwrap();
    append(&mut log, 2, 8..10).await;
    disk.close(log).await;
    fs::write(disk.segment(0), older).unwrap();
    assert_eq!(
        disk.damage(),
        "log entry 9: not the one that was acknowledged"
    );
}

#[tokio::test]
async fn a_hole_in_the_log_is_named() {
    let mut disk = Disk::new();
    let mut log = disk.log();
    append_sized(&mut log, 1, 0..5, 2 * LARGE).await;
    disk.close(log).await;
    fs::remove_file(disk.segment(2)).unwrap();
    assert_eq!(disk.damage(), "log entry 2: missing");
}

#[tokio::test]
async fn a_vote_that_went_back_or_a_missing_guard_is_refused() {
    let mut disk = Disk::new();
    let mut log = disk.log();
    log.save_vote(&Vote::new(2, 7)).await.unwrap();
    let older = fs::read(disk.path("log/head")).unwrap();
    log.save_vote(&Vote::new(3, 7)).await.unwrap();
    disk.close(log).await;
    fs::write(disk.path("log/head"), older).unwrap();
    assert_eq!(
        disk.damage(),
        "vote: the guard knows a later vote, in term 3"
    );
    fs::remove_file(disk.path("guard")).unwrap();
    assert_eq!(disk.damage(), "guard: missing");
}

#[tokio::test]
async fn a_gap_is_neither_sent_nor_stored() {
    let disk = Disk::new();
    let mut log = disk.log();
    append_sized(&mut log, 1, 0..6, SMALL).await;
    log.purge(id(1, 2)).await.unwrap();
    assert!(
        log.reader
            .limited_get_log_entries(1, 6)
            .await
            .unwrap()
            .is_empty()
    );
    assert_eq!(
        log.reader
            .limited_get_log_entries(3, 6)
            .await
            .unwrap()
            .len(),
        3
    );
    for indexes in [[7, 8], [6, 8], [5, 6]] {
        let entries = indexes.map(|index| Entry {
            log_id: id(1, index),
            payload: EntryPayload::Blank,
        });
        assert!(log.blocking_append(entries).await.is_err(), "{indexes:?}");
    }
    append_sized(&mut log, 1, 6..7, SMALL).await;
}
