//! Converts a data directory from [`LOG_IN_SLED`], the format of releases up to 0.1.1.
//!
//! The new files are complete before the `guard` file, which names the format,
//! is replaced. The old files are removed afterwards. So a crash at any point loses nothing.

use std::path::Path;

use bytes::Bytes;
use evermint_core::encoding::decode;
use evermint_core::id::InstallationId;
use serde::de::DeserializeOwned;

use crate::raft::Entry;
use crate::raft::stored::{StoredLogId, entry};
use crate::storage::durable::{
    Damage, Hold, Store, StoreError, Table, copy, lock_shared, remove, slots,
};
use crate::storage::format::{CHECKPOINT, FORMAT, GUARD, LOG, LOG_IN_SLED, STORE};
use crate::storage::log::guard::GuardClaims;
use crate::storage::log::scan::{self, Head};
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::tables::{self, StoredState};

/// The copy of the old store. sled writes to every store that it opens, and a power cut then can
/// destroy it.
const COPY: &str = "raft.copy";

/// The table with the entries by index: term and leader (`u64`, big endian), and the payload.
const LOG_TABLE: &str = "log";
const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";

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
    let claims = GuardClaims {
        format: FORMAT,
        ..guarded
    };
    slots::create(&dir.join(GUARD), &claims)?;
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
