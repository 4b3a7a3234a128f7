//! Reads and writes the records of the state in sled.
//!
//! All records are in one table. Writing the whole state creates a new table with the next number,
//! and a pointer is switched to that table once it is complete. The table has a summary with the
//! position in the log, the membership and a [`Digest`] of all records, so that missing and
//! outdated ones are noticed when the table is read.

use std::ops::Bound;
use std::sync::Arc;

use evermint_core::encoding::{decode, encode};
use evermint_core::id::InstallationId;
use evermint_core::record::BadRecord;
use evermint_core::state::State;
use serde::{Deserialize, Serialize};

use super::layout;
use crate::raft::stored::{Members, StoredLogId};
use crate::raft::{LogId, SnapshotMeta};
use crate::storage::durable::{Damage, Digest, Store, StoreError, Table, TableChange};

/// Maximum number of rows in one batch. sled copies a page for each row, and frees no copy before
/// the batch ends.
const BATCH_ROWS: usize = 256;

/// A long write is synced after this many bytes, so that syncs of the log do not wait for all of
/// it.
const SYNC_BYTES: usize = 2 * 1024 * 1024;

/// The beginning of each table's name, which the checksums of its rows cover.
pub(super) const TABLE_LABEL: &str = "sm";

const TABLE_NUMBER: &[u8] = b"machine";
const INSTALLATION: &[u8] = b"installation";
/// This key sorts before the keys of all [rows](layout).
const SUMMARY_KEY: &[u8] = b"!seal";

/// A state, and the table that has it.
pub(crate) struct StoredState {
    pub(crate) table: Table,
    pub(crate) store: Store,
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: Arc<State>,
    /// The digest of all records in the table.
    pub(crate) digest: Digest,
}

/// The state with which a replica starts.
pub(crate) enum FirstState {
    /// The store has it.
    Stored(StoredState),
    /// Only the checkpoint has it. It is written into the store while the replica is serving.
    Unwritten {
        meta: SnapshotMeta,
        state: Arc<State>,
    },
}

impl FirstState {
    pub(crate) fn meta(&self) -> &SnapshotMeta {
        match self {
            Self::Stored(StoredState { meta, .. }) | Self::Unwritten { meta, .. } => meta,
        }
    }

    pub(crate) fn state(&self) -> &Arc<State> {
        match self {
            Self::Stored(StoredState { state, .. }) | Self::Unwritten { state, .. } => state,
        }
    }

    /// The index of the last entry in the state.
    pub(crate) fn index(&self) -> Option<u64> {
        self.meta().last_log_id.map(|id| id.index)
    }
}

/// The summary of a table of records.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct TableSummary {
    applied: Option<StoredLogId>,
    members: Members,
    digest: Digest,
}

impl StoredState {
    /// Reads the state from the store. Blocks.
    ///
    /// # Errors
    /// [`Damage`] names the record, or the table, that is damaged.
    pub(crate) fn read(store: Store) -> Result<Self, StoreError> {
        let table = store.table(&table_name(table_number(&store)?))?;
        let (state, summary) = read_rows(&table)?;
        let meta = SnapshotMeta {
            last_log_id: summary.applied.map(LogId::from),
            last_membership: summary.members.into(),
        };
        Ok(Self {
            table,
            store,
            meta,
            state: Arc::new(state),
            digest: summary.digest,
        })
    }

    /// Replaces the state in the store. Blocks.
    pub(super) fn write(
        store: Store,
        meta: SnapshotMeta,
        state: Arc<State>,
    ) -> Result<Self, StoreError> {
        store.set_sound(false);
        let old = table_number(&store)?;

        // Remove what an interrupted write may have left.
        store.drop_table(&table_name(old + 1))?;
        let table = store.table(&table_name(old + 1))?;
        let mut digest = Digest::default();
        if let Some(applied) = meta.last_log_id {
            let changes = layout::changes(&state, applied.index, layout::rows(&state));
            write_rows(&store, &table, changes, &meta, &mut digest)?;
        }

        store.meta()?.put(TABLE_NUMBER, &(old + 1).to_be_bytes())?;
        store.drop_table(&table_name(old))?;
        store.set_sound(true);
        Ok(Self {
            table,
            store,
            meta,
            state,
            digest,
        })
    }

    /// The index of the last entry in the state.
    pub(crate) fn index(&self) -> Option<u64> {
        self.meta.last_log_id.map(|id| id.index)
    }
}

/// The data directory that a store belongs to.
pub(crate) fn installation(store: &Store) -> Result<Option<InstallationId>, StoreError> {
    let bytes = store.meta()?.get(INSTALLATION)?;
    let bytes = bytes.and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
    Ok(bytes.map(|bytes| InstallationId(u128::from_be_bytes(bytes))))
}

pub(crate) fn set_installation(
    store: &Store,
    installation: InstallationId,
) -> Result<(), StoreError> {
    let bytes = installation.0.to_be_bytes();
    store.meta()?.put(INSTALLATION, &bytes)
}

fn table_number(store: &Store) -> Result<u64, StoreError> {
    let Some(bytes) = store.meta()?.get(TABLE_NUMBER)? else {
        return Ok(0);
    };
    let number = bytes.try_into().map(u64::from_be_bytes);
    Ok(number.map_err(|_| Damage::new("meta/machine", "not a number"))?)
}

fn table_name(table_number: u64) -> String {
    format!("{TABLE_LABEL}-{table_number}")
}

/// Writes rows, and then their summary. After an interruption, the table does not match its
/// summary.
pub(super) fn write_rows(
    store: &Store,
    table: &Table,
    rows: impl IntoIterator<Item = TableChange>,
    meta: &SnapshotMeta,
    digest: &mut Digest,
) -> Result<(), StoreError> {
    let (mut batch, mut unsynced) = (Vec::new(), 0);
    for (key, value) in rows {
        unsynced += value.as_ref().map_or(0, Vec::len);
        batch.push((key, value));
        if batch.len() == BATCH_ROWS || unsynced >= SYNC_BYTES {
            table.commit(table.stage(std::mem::take(&mut batch), digest)?)?;
        }
        if unsynced >= SYNC_BYTES {
            store.sync()?;
            unsynced = 0;
        }
    }
    let mut staged = table.stage(batch, digest)?;
    let summary = TableSummary {
        applied: meta.last_log_id.map(StoredLogId::from),
        members: (&meta.last_membership).into(),
        digest: *digest,
    };
    staged.add_summary(table, SUMMARY_KEY, &encode(&summary));
    table.commit(staged)
}

/// Reads all records back.
fn read_rows(table: &Table) -> Result<(State, TableSummary), StoreError> {
    let damage = |problem: String| Damage::new(format!("table {}", table.name()), problem);
    let summary = match table.get(SUMMARY_KEY)? {
        None => TableSummary::default(),
        Some(bytes) => decode(&bytes)
            .map_err(|e| Damage::new(format!("{}/!seal", table.name()), e.to_string()))?,
    };

    let start = [layout::SINGLE];
    let mut records = table.range(Bound::Included(&start), Bound::Unbounded);
    let mut loader = layout::Loader::default();
    for record in &mut records {
        let (key, value) = record?;
        loader.add(&key, &value).map_err(|e| match e {
            BadRecord::Newer(newer) => newer.into(),
            BadRecord::Damaged(problem) => StoreError::from(damage(problem)),
        })?;
    }

    let found = records.digest();
    if found.chunks != summary.digest.chunks {
        let problem = format!(
            "{} chunks of records are there, {} must be",
            found.chunks, summary.digest.chunks
        );
        return Err(damage(problem).into());
    }
    if found != summary.digest {
        return Err(damage("a record is stale".to_owned()).into());
    }
    Ok((loader.state, summary))
}
