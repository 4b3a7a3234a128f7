//! Converts a data directory between the current format and [`LOG_IN_SLED`], the format of releases
//! up to 0.1.1.
//!
//! A replica upgrades the directory when it starts. While the cluster is below feature level 3, it
//! downgrades the directory again at a clean shutdown, so that an operator can return to the old
//! release.
//!
//! In both directions, the new files are complete before the `guard` file, which names the format,
//! is replaced. The old files are removed afterwards. So a crash at any point loses nothing.

use std::path::Path;

use bytes::Bytes;
use evermint_core::encoding::{decode, encode};
use evermint_core::id::InstallationId;
use serde::de::DeserializeOwned;

use crate::raft::Entry;
use crate::raft::stored::{StoredLogId, entry, payload_bytes};
use crate::storage::durable::{
    Damage, Hold, Store, StoreError, Table, copy, lock_shared, remove, slots,
};
use crate::storage::format::{CHECKPOINT, FORMAT, GUARD, LOG, LOG_IN_SLED, STORE};
use crate::storage::log::guard::GuardClaims;
use crate::storage::log::scan::{self, Head};
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::rebuild::StorePlace;
use crate::storage::state::tables::{self, FirstState, StoredState};

/// The copy of the old store. sled writes to every store that it opens, and a power cut then can
/// destroy it.
const COPY: &str = "raft.copy";

/// The table with the entries by index: term and leader (`u64`, big endian), and the payload.
const LOG_TABLE: &str = "log";
const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";

/// Maximum number of entries in one batch of sled.
const BATCH_ENTRIES: usize = 256;

/// Whether the data directory `dir` may have the old format.
pub(crate) fn is_used(dir: &Path) -> bool {
    let guarded = GuardClaims::read(&dir.join(GUARD));
    guarded.map_or(!dir.join(LOG).exists(), |claims| {
        claims.format == LOG_IN_SLED
    })
}

/// Gives the data directory `dir` the current format, if it has the old one. Blocks.
///
/// # Errors
/// [`StoreError::InUse`] if a replica of the old version runs. After any error, that version can
/// still open `dir`.
pub(crate) fn upgrade(dir: &Path, cache: u64, hold: &Hold) -> Result<(), StoreError> {
    let (old, scratch) = (dir.join(STORE), dir.join(COPY));
    remove(&scratch)?;
    let guarded = GuardClaims::read(&dir.join(GUARD))?;
    if guarded.format != LOG_IN_SLED {
        return Ok(());
    }
    if !old.join("db").exists() {
        return Err(Damage::new("store", "missing").into());
    }

    let _lock = lock_shared(&old.join("db"))?;
    tracing::info!("converting the data directory to format {FORMAT}");
    let converted = copy(&old, &scratch).and_then(|()| convert(dir, cache, &guarded, hold));
    remove(&scratch)?;
    converted?;

    Store::unmark(&old)?;
    slots::create(
        &dir.join(GUARD),
        &GuardClaims {
            format: FORMAT,
            ..guarded
        },
    )?;
    remove(&old)
}

/// Writes the log and the checkpoint from the copy of the old store.
fn convert(dir: &Path, cache: u64, guarded: &GuardClaims, hold: &Hold) -> Result<(), StoreError> {
    let store = Store::open(&dir.join(COPY), cache, hold.clone())?;
    let meta = store.meta()?;
    let head = Head {
        // The installation id is missing only if the first start was interrupted, and the store is
        // empty then.
        installation: tables::installation(&store)?.unwrap_or(InstallationId(0)),
        vote: read(&meta, VOTE)?,
        purged: read(&meta, PURGED)?,
    };

    let purged = head.purged.map(|id| id.index);
    let mut entries = Vec::new();
    for record in store.table(LOG_TABLE)?.all() {
        let (key, value) = record?;
        entries.push(parse(&key, value)?);
    }
    entries.retain(|entry| Some(entry.log_id.index) > purged);
    scan::create(&dir.join(LOG), &head, &entries)?;
    scan::scan(&dir.join(LOG), guarded, drop)?;

    let stored = StoredState::read(store)?;
    let checkpoint = Checkpoint::new(&dir.join(CHECKPOINT), head.installation, hold.clone());
    remove(&dir.join(CHECKPOINT))?;
    checkpoint.write(&stored.meta, &stored.state)?;
    checkpoint.check(purged).map(drop)
}

/// Gives the data directory `dir` the old format, so that release 0.1.1 can open it. Blocks.
pub(crate) fn downgrade(dir: &Path, cache: u64) -> Result<(), StoreError> {
    let hold = Hold::lock(dir)?;
    let guarded = GuardClaims::read(&dir.join(GUARD))?;

    let mut records = Vec::new();
    let log = scan::scan(&dir.join(LOG), &guarded, |entry| {
        let id = StoredLogId::from(entry.log_id);
        let leader = [id.term, id.leader].map(u64::to_be_bytes);
        let value = [leader.as_flattened(), &payload_bytes(&entry)].concat();
        records.push((id.index.to_be_bytes().to_vec(), value));
    })?;

    let (head, path) = (log.head, dir.join(STORE));
    let checkpoint = Checkpoint::new(&dir.join(CHECKPOINT), head.installation, hold.clone());
    let place = StorePlace {
        path: &path,
        cache,
        hold: &hold,
    };
    let store = match place.open(&checkpoint, &head)? {
        FirstState::Stored(stored) => stored,
        FirstState::Unwritten { meta, state } => place.create(head.installation, meta, state)?,
    }
    .store;

    // After a failure, the next start rebuilds the store without these tables.
    store.set_sound(false);
    store.drop_table(LOG_TABLE)?;
    for records in records.chunks(BATCH_ENTRIES) {
        store.table(LOG_TABLE)?.append(records.to_vec())?;
    }
    store.meta()?.apply(vec![
        (VOTE.to_vec(), head.vote.map(|vote| encode(&vote))),
        (PURGED.to_vec(), head.purged.map(|id| encode(&id))),
    ])?;
    store.set_sound(true);
    drop(store);

    if !Store::was_closed(&path) {
        return Err(Damage::new("state store", "could not be closed").into());
    }

    // Replacing the guard file switches the format. Only then are the newer files removed.
    Store::unmark(&path)?;
    let claims = GuardClaims {
        format: LOG_IN_SLED,
        committed: None,
        ..guarded
    };
    slots::create(&dir.join(GUARD), &claims)?;
    remove(&dir.join(LOG))?;
    remove(&dir.join(CHECKPOINT))
}

fn read<T: DeserializeOwned>(meta: &Table, key: &[u8]) -> Result<Option<T>, StoreError> {
    let record = format!("meta/{}", String::from_utf8_lossy(key));
    let value = meta.get(key)?.map(|bytes| decode(&bytes)).transpose();
    Ok(value.map_err(|e| Damage::new(record, e.to_string()))?)
}

fn parse(key: &[u8], value: Vec<u8>) -> Result<Entry, StoreError> {
    let (Ok(index), ([term, leader, ..], _)) = (<[u8; 8]>::try_from(key), value.as_chunks::<8>())
    else {
        return Err(Damage::new("log", "a record that is not an entry").into());
    };
    let [term, leader, index] = [*term, *leader, index].map(u64::from_be_bytes);
    let id = StoredLogId {
        term,
        leader,
        index,
    };
    entry(id.into(), Bytes::from(value).split_off(16))
        .map_err(|e| e.into_store_error(format!("log entry {index}")))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
    use openraft::{EntryPayload, RaftLogReader};

    use super::*;
    use crate::raft::{SnapshotMeta, Vote};
    use crate::storage::disk::DataDir;
    use crate::time::clock::{SharedClock, SystemClock};

    const CACHE: u64 = 1 << 20;

    async fn open(dir: &Path) -> DataDir {
        let clock = SharedClock::new(Arc::new(SystemClock));
        DataDir::open(dir, CACHE, clock).await.unwrap()
    }

    async fn close(disk: DataDir) {
        let released = disk.hold.released();
        drop(disk);
        released.await;
    }

    fn blank(index: u64) -> Entry {
        Entry {
            log_id: StoredLogId {
                term: 2,
                leader: 1,
                index,
            }
            .into(),
            payload: EntryPayload::Blank,
        }
    }

    async fn check(dir: &Path) {
        let mut disk = open(dir).await;
        let reader = &mut disk.log.reader;
        assert_eq!(reader.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
        let entries = reader.try_get_log_entries(..).await.unwrap();
        assert_eq!(entries, (4..10).map(blank).collect::<Vec<_>>());
        assert_eq!(disk.machine.next_index(), 6);
        close(disk).await;
        assert_eq!(GuardClaims::read(&dir.join(GUARD)).unwrap().format, FORMAT);
        let store = Store::open(&dir.join(STORE), CACHE, Hold::default()).unwrap();
        assert!(
            !store.table_names().contains(&LOG_TABLE.to_owned()),
            "old entries stay on the disk"
        );
        store.set_sound(true);
    }

    #[tokio::test]
    async fn a_conversion_that_is_interrupted_on_either_side_of_its_commit_loses_nothing() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (dir, old) = (dirs[0].path(), dirs[1].path());
        let mut disk = open(dir).await;
        disk.log.save_vote(&Vote::new(3, 1)).await.unwrap();
        disk.log.blocking_append((0..10).map(blank)).await.unwrap();
        disk.machine.try_apply((0..6).map(blank).collect()).unwrap();
        let meta = SnapshotMeta {
            last_log_id: Some(blank(5).log_id),
            ..SnapshotMeta::default()
        };
        let state = disk.machine.views.state();
        disk.machine.checkpoint.write(&meta, &state).unwrap();
        disk.log.purge(blank(3).log_id).await.unwrap();
        close(disk).await;

        downgrade(dir, CACHE).unwrap();
        assert_eq!(
            GuardClaims::read(&dir.join(GUARD)).unwrap().format,
            LOG_IN_SLED
        );
        copy(&dir.join(STORE), old).unwrap();

        // Before the commit, any of the new files may be incomplete.
        for name in [LOG, COPY] {
            fs::create_dir(dir.join(name)).unwrap();
        }
        for name in [
            "log/head",
            "log/00000000000000000002.log",
            "raft.copy/db",
            CHECKPOINT,
        ] {
            fs::write(dir.join(name), "incomplete").unwrap();
        }
        check(dir).await;

        // After it, the old store may still be there.
        remove(&dir.join(STORE)).unwrap();
        copy(old, &dir.join(STORE)).unwrap();
        check(dir).await;
    }
}
