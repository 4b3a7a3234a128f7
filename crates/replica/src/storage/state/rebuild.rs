//! Opens the state store, or rebuilds it from the checkpoint.
//!
//! The sled database is not opened after a crash, because a power cut can leave a file on which
//! sled hangs, aborts the process, or fails only later. It is tried after a crash only as a last
//! resort, if the checkpoint is damaged.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use evermint_core::id::InstallationId;
use evermint_core::state::State;

use super::checkpoint::Checkpoint;
use super::tables::{self, FirstState, StoredState};
use crate::raft::SnapshotMeta;
use crate::storage::durable::{Damage, Hold, Store, StoreError, remove};
use crate::storage::format::STORE;
use crate::storage::log::scan::Head;

/// The data directory in which the state store is kept.
pub(crate) struct StoreHome {
    pub(crate) data_dir: PathBuf,
    pub(crate) installation: InstallationId,
    pub(crate) cache: u64,
    pub(crate) hold: Hold,
}

impl StoreHome {
    /// The directory of the store.
    pub(crate) fn path(&self) -> PathBuf {
        self.data_dir.join(STORE)
    }

    /// Returns the state from which the log with `head` continues: that of the store if it was
    /// closed cleanly, and otherwise that of the checkpoint. Rewrites a damaged checkpoint from the
    /// store. Blocks.
    ///
    /// # Errors
    /// The [`Damage`] of the checkpoint, if the store cannot replace it.
    pub(crate) fn open(
        &self,
        checkpoint: &Checkpoint,
        head: &Head,
    ) -> Result<FirstState, StoreError> {
        let purged = head.purged.map(|id| id.index);
        let covered = match checkpoint.check(purged) {
            Ok(meta) => meta.last_log_id.map(|id| id.index),
            Err(StoreError::Damaged(damage)) => {
                let Ok(stored) = self.read(purged) else {
                    return Err(damage.into());
                };
                tracing::warn!(%damage, "writing the checkpoint again, from the state store");
                checkpoint.write(&stored.meta, &stored.state)?;
                return Ok(FirstState::Stored(stored));
            }
            Err(error) => return Err(error),
        };

        let reason = if Store::was_closed(&self.path()) {
            match self.read(covered) {
                Ok(stored) => return Ok(FirstState::Stored(stored)),
                Err(StoreError::Newer(newer)) => return Err(newer.into()),
                Err(error) => error.to_string(),
            }
        } else if self.path().exists() {
            "the replica did not stop in good order".to_owned()
        } else {
            "there is none".to_owned()
        };

        // A new replica has never voted, and has nothing to rebuild.
        if head.vote.is_some() {
            tracing::warn!(
                reason,
                "rebuilding the state store from the checkpoint and the log"
            );
        }

        let (meta, state) = checkpoint.read()?;
        remove(&self.path())?;
        let state = Arc::new(state);
        Ok(FirstState::Unwritten { meta, state })
    }

    /// Replaces the store, which must not be open, by new files that contain `state`. Blocks.
    pub(crate) fn create(
        &self,
        meta: SnapshotMeta,
        state: Arc<State>,
    ) -> Result<StoredState, StoreError> {
        remove(&self.path())?;
        let store = Store::open(&self.path(), self.cache, self.hold.clone())?;
        tables::set_installation(&store, self.installation)?;
        let stored = StoredState::write(store, meta, state)?;

        // Until this sync, the checkpoint is the only copy of the state on the disk.
        stored.store.sync()?;
        Ok(stored)
    }

    /// Reads the store, which has to have the entries up to `needed`.
    pub(crate) fn read(&self, needed: Option<u64>) -> Result<StoredState, StoreError> {
        let damage = |problem: &str| StoreError::from(Damage::new("state store", problem));
        let read = || {
            let store = Store::open(&self.path(), self.cache, self.hold.clone())?;
            if tables::installation(&store)? != Some(self.installation) {
                return Err(damage("empty, or of another installation"));
            }
            let stored = StoredState::read(store)?;
            if stored.index() < needed {
                return Err(damage("older than the checkpoint"));
            }
            stored.store.set_sound(true);
            Ok(stored)
        };

        catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| Err(damage("sled panicked on it")))
    }
}
