//! Copies the changed records of the state into the *store*, the sled database, on a background
//! thread.
//!
//! Nothing waits for these writes: after a crash, the log is applied again from the checkpoint. So
//! the changes of many entries are written together, each record once. After each write, the digest
//! of the store is published, so that replicas can compare their states.
//!
//! A failure of the store does not stop the replica either. The store is deleted, which leaves the
//! space on a full disk to the log, and it is written again from memory when there is room.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::id::InstallationId;
use evermint_core::port::Touched;
use evermint_core::state::State;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::layout;
use super::rebuild::StorePlace;
use super::tables::{FirstState, StoredState, write_rows};
use crate::mutex::lock;
use crate::raft::SnapshotMeta;
use crate::raft::digests::StateDigest;
use crate::storage::durable::{Damage, Hold, StoreError, bytes_in, remove};
use crate::storage::format::STORE;
use crate::storage::probe::has_room_for;
use crate::storage::view::Views;

/// Minimum time between a failure of the store and the attempt to write it again.
const REBUILD_DELAY: Duration = Duration::from_secs(5);

/// Minimum time between two writes. A record that changes several times in this time is written
/// once. The store is also synced at this interval, so that its dirty pages do not pile up in front
/// of a sync of the log.
const WRITE_EVERY: Duration = Duration::from_secs(1);

/// The records are also written when the index of the newest entry is a multiple of this: replicas
/// can compare only digests of the same state.
const DIGEST_EVERY: u64 = 64;

/// The newest state, and the records that changed since the last write.
pub(crate) struct RecordChanges {
    pub(crate) state: Arc<State>,
    pub(crate) touched: Touched,
    pub(crate) meta: SnapshotMeta,
}

/// The changes of one write, until the writer takes them. Newer changes are added, so the states
/// between two writes do not stay in memory while the writer is behind.
#[derive(Default)]
struct PendingWrite {
    changes: Mutex<Option<RecordChanges>>,
    /// Cancelled once no more changes will be added. Only that wakes the writer early, so its
    /// thread is not woken for each entry.
    collecting: CancellationToken,
}

/// The recorder's right to add changes to a write. Dropping it completes the write.
#[derive(Default)]
struct OpenWrite(Arc<PendingWrite>);

impl Drop for OpenWrite {
    fn drop(&mut self) {
        self.0.collecting.cancel();
    }
}

/// Interval at which an idle writer checks for a [`Rewrite`].
const IDLE_POLL: Duration = Duration::from_millis(250);

/// A request to rebuild the store in new files, which erases deleted secrets, once the writer has
/// the entry at `index`.
pub(crate) struct Rewrite {
    pub(crate) index: u64,
    pub(crate) done: oneshot::Sender<()>,
}

/// The waiting request.
pub(crate) type Rewrites = Arc<Mutex<Option<Rewrite>>>;

/// The data directory in which a recorder keeps the store.
pub(crate) struct StoreHome {
    pub(crate) data_dir: PathBuf,
    pub(crate) installation: InstallationId,
    pub(crate) cache: u64,
    pub(crate) hold: Hold,
}

/// The handle of the thread that writes the store. The thread exits when this is dropped, after all
/// changes are written.
pub(crate) struct Recorder {
    queue: mpsc::UnboundedSender<Arc<PendingWrite>>,
    /// The last write in the queue, while newer changes may still be added to it.
    open: Option<OpenWrite>,
}

impl Recorder {
    /// Starts the thread. Changes wait in its queue until the store has the `first` state.
    ///
    /// # Errors
    /// [`StoreError::Io`] if there are too many threads.
    pub(crate) fn start(
        first: FirstState,
        home: StoreHome,
        views: Arc<Views>,
        rewrites: Rewrites,
    ) -> Result<Self, StoreError> {
        let writer = Writer {
            meta: first.meta().clone(),
            state: first.state().clone(),
            stored: match first {
                FirstState::Stored(stored) => Some(stored),
                FirstState::Unwritten { .. } => None,
            },
            failure: None,
            synced_at: None,
            home,
            views,
        };

        let (queue, changes) = mpsc::unbounded_channel();
        evermint_runtime::spawn_worker("evermint-records", writer.run(changes, rewrites))
            .map_err(StoreError::io("start the thread that writes records"))?;
        Ok(Self { queue, open: None })
    }

    /// Queues changes for the writer, and merges them into the last queued write if that is still
    /// open.
    pub(crate) fn write(&mut self, changes: RecordChanges) {
        let open = self.open.take().unwrap_or_default();
        let pending = Arc::clone(&open.0);
        if !changes.are_compared() {
            self.open = Some(open);
        }

        let mut content = lock(&pending.changes);
        if let Some(earlier) = content.take() {
            *content = Some(earlier.then(changes));
            return;
        }
        *content = Some(changes);
        drop(content);

        // The thread runs for as long as this handle exists.
        drop(self.queue.send(pending));
    }
}

/// Keeps the store up to date.
struct Writer {
    /// The newest state that it was given.
    meta: SnapshotMeta,
    state: Arc<State>,
    /// `None` while the store has to be written from scratch.
    stored: Option<StoredState>,
    /// The time of the last failure, and the size of the store then.
    failure: Option<(Instant, u64)>,
    synced_at: Option<Instant>,
    home: StoreHome,
    views: Arc<Views>,
}

impl Writer {
    async fn run(
        mut self,
        mut queue: mpsc::UnboundedReceiver<Arc<PendingWrite>>,
        rewrites: Rewrites,
    ) {
        self.publish_digest();
        let mut next_write = Instant::now();
        loop {
            // sled keeps removed records in its free space, so only new files are free of deleted
            // secrets.
            let index = self.meta.last_log_id.map(|id| id.index);
            let rewrite = lock(&rewrites).take_if(|rewrite| Some(rewrite.index) <= index);
            if rewrite.is_some() {
                self.close();
            }
            if self.stored.is_none() && self.may_rebuild() {
                self.attempt(Self::rebuild);
            }
            if let Some(rewrite) = rewrite
                && self.stored.is_some()
            {
                // The replica may be stopping.
                let _ = rewrite.done.send(());
            }

            let pending = match timeout(IDLE_POLL, queue.recv()).await {
                Ok(Some(pending)) => pending,
                Ok(None) => return,
                Err(_) => continue,
            };

            let _ = timeout_at(next_write, pending.collecting.cancelled()).await;
            next_write = Instant::now() + WRITE_EVERY;

            let changes = lock(&pending.changes).take();
            if let Some(changes) = changes {
                self.attempt(|writer| writer.write(changes));
            }
        }
    }

    /// Runs `step`, and deletes the store if that fails.
    fn attempt(&mut self, step: impl FnOnce(&mut Self) -> Result<(), StoreError>) {
        let panicked = |_| Err(Damage::new("state store", "sled panicked").into());
        let Err(error) = catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(panicked)
        else {
            self.publish_digest();
            return;
        };

        tracing::error!(%error, "cannot write the state store; the log still has all data, and the store will be rebuilt");
        let path = self.home.data_dir.join(STORE);
        self.failure = Some((Instant::now(), bytes_in(&path)));
        if let Err(error) = remove(&path) {
            tracing::warn!(%error, "cannot remove the failed state store");
        }
    }

    fn may_rebuild(&self) -> bool {
        self.failure.is_none_or(|(at, bytes)| {
            at.elapsed() >= REBUILD_DELAY && has_room_for(&self.home.data_dir, bytes)
        })
    }

    fn rebuild(&mut self) -> Result<(), StoreError> {
        let place = StorePlace {
            path: &self.home.data_dir.join(STORE),
            cache: self.home.cache,
            hold: &self.home.hold,
        };
        self.stored = Some(place.create(
            self.home.installation,
            self.meta.clone(),
            self.state.clone(),
        )?);
        self.failure = None;
        Ok(())
    }

    /// Closes a store that is about to be replaced.
    fn close(&mut self) {
        if let Some(stored) = self.stored.take() {
            stored.store.set_sound(false);
        }
    }

    fn write(&mut self, changes: RecordChanges) -> Result<(), StoreError> {
        self.meta = changes.meta;
        self.state = changes.state;
        let Touched::Keys(mut keys) = changes.touched else {
            self.close();
            return Ok(());
        };

        // The store counts as unsound during the write. After an error, it is dropped without the
        // mark of a clean close, so it is never trusted again.
        let Some(mut stored) = self.stored.take() else {
            return Ok(());
        };
        stored.store.set_sound(false);

        keys.sort();
        keys.dedup();
        let rows = layout::changes(&stored.state, &self.state, &keys);
        write_rows(
            &stored.store,
            &stored.table,
            rows,
            &self.meta,
            &mut stored.digest,
        )?;
        if self.synced_at.is_none_or(|at| at.elapsed() >= WRITE_EVERY) {
            stored.store.sync()?;
            self.synced_at = Some(Instant::now());
        }

        stored.meta = self.meta.clone();
        stored.state = self.state.clone();
        stored.store.set_sound(true);
        self.stored = Some(stored);
        Ok(())
    }

    fn publish_digest(&self) {
        if let Some(stored) = &self.stored
            && let Some(index) = stored.index()
        {
            let sum = stored.digest.sum;
            self.views.digests().add(StateDigest { index, sum });
        }
    }
}

impl RecordChanges {
    /// Whether all replicas write the state at this index, so that their digests can be compared.
    fn are_compared(&self) -> bool {
        self.meta
            .last_log_id
            .is_some_and(|applied| applied.index.is_multiple_of(DIGEST_EVERY))
    }

    /// Adds the changes that came after these.
    fn then(self, newer: Self) -> Self {
        let touched = match (self.touched, newer.touched) {
            (Touched::Keys(mut keys), Touched::Keys(more)) => {
                keys.extend(more);
                Touched::Keys(keys)
            }
            _ => Touched::Everything,
        };
        Self { touched, ..newer }
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::Workspace;
    use evermint_core::record::Key;

    use super::*;
    use crate::raft::stored::StoredLogId;
    use crate::storage::durable::Store;

    #[tokio::test]
    async fn large_changes_reach_the_store_and_the_states_between_writes_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let hold = Hold::lock(dir.path()).unwrap();
        let closed = hold.released();
        let home = StoreHome {
            data_dir: dir.path().to_owned(),
            installation: InstallationId(1),
            cache: 1 << 20,
            hold,
        };
        let first = FirstState::Unwritten {
            meta: SnapshotMeta::default(),
            state: Arc::default(),
        };
        let views = Arc::new(Views::new(Arc::default(), None));
        let mut recorder = Recorder::start(first, home, views, Rewrites::default()).unwrap();
        let (mut state, mut given) = (State::default(), Vec::new());
        for index in 1..DIGEST_EVERY {
            let mut keys = Vec::new();
            for n in 0..20 {
                let workspace = Workspace::new(format!("w-{index}-{n}")).unwrap();
                state.workspaces.insert(workspace.clone(), Arc::default());
                keys.push(Key::Workspace(workspace));
            }
            let id = StoredLogId {
                term: 1,
                leader: 1,
                index,
            };
            let meta = SnapshotMeta {
                last_log_id: Some(id.into()),
                ..SnapshotMeta::default()
            };
            let state = Arc::new(state.clone());
            given.push(Arc::downgrade(&state));
            recorder.write(RecordChanges {
                state,
                touched: Touched::Keys(keys),
                meta,
            });
        }
        let kept = given.iter().filter(|state| state.strong_count() > 0);
        assert!(
            kept.count() <= 3,
            "one is stored, one is being written, and one waits"
        );
        drop(recorder);
        closed.await;
        let store = Store::open(&dir.path().join(STORE), 1 << 20, Hold::default()).unwrap();
        let read = StoredState::read(store).unwrap();
        assert_eq!(read.index(), Some(DIGEST_EVERY - 1));
        assert!(*read.state == state);
    }
}
