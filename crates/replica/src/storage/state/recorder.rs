//! Copies the changed records of the state into the *store*, the sled database, on a background
//! thread.
//!
//! No command waits for these writes: after a crash, the log is applied again from the checkpoint. So
//! the changes of many entries are written together, each record once, and the less often the larger
//! the state is. The same thread follows the [digest](super::content) of the state much more closely,
//! so that replicas can compare their states.
//!
//! A failure of the store does not stop the replica either. The store is deleted, which leaves the
//! space on a full disk to the log, and it is written again from memory when there is room.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::port::Touched;
use evermint_core::state::State;
use evermint_core::version::Feature;
use evermint_runtime::lock;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::content::Content;
use super::layout::{self, TableRow};
use super::rebuild::StoreHome;
use super::tables::{FirstState, StoredState, write_rows};
use crate::raft::SnapshotMeta;
use crate::raft::digests::StateDigest;
use crate::storage::durable::{Damage, Digest, Store, StoreError, Table, bytes_in, remove};
use crate::storage::probe::has_room_for;
use crate::storage::view::Views;

/// Minimum time between a failure of the store and the attempt to write it again.
const REBUILD_DELAY: Duration = Duration::from_secs(5);

/// Changes are collected for this long before the writer takes them and updates the digest.
const COLLECT_TIME: Duration = Duration::from_secs(1);

/// The writer also takes them when the index of the newest entry is a multiple of this: replicas can
/// compare only digests of the same state.
const DIGEST_EVERY: u64 = 64;

/// The time between two writes to sled grows by this much per credential, from [`COLLECT_TIME`] up to
/// [`WRITE_INTERVAL_MAX`]. A row that changes several times in between is written once.
const WRITE_INTERVAL_EACH: Duration = Duration::from_millis(3);
const WRITE_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// This many changed rows are written at once, because their keys take memory.
const UNWRITTEN_MAX: usize = 16_384;

/// How much a store may exceed the size that its content explains, before it is replaced.
const SPARE_BYTES: u64 = 16 * 1024 * 1024;

/// Without packs, sled needs up to this many times the size of its rows.
const UNPACKED_OVERHEAD: u64 = 4;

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

/// A request to bring the store up to date, once the writer has the entry at `index`.
pub(crate) struct Rewrite {
    pub(crate) index: u64,
    /// Whether the store is rebuilt in new files, which erases deleted secrets.
    pub(crate) is_erasure: bool,
    pub(crate) done: oneshot::Sender<()>,
}

/// The waiting request.
pub(crate) type Rewrites = Arc<Mutex<Option<Rewrite>>>;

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
        let (meta, state) = (first.meta().clone(), first.state().clone());
        let stored = match first {
            FirstState::Stored(stored) => Some(OpenTable::from(stored)),
            FirstState::Unwritten { .. } => None,
        };
        let writer = Writer {
            meta,
            state,
            content: None,
            stored,
            unwritten: BTreeSet::new(),
            written_at: None,
            rebuilt_bytes: 0,
            failure: None,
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

/// A store that is being written. It does not keep the state that it contains, which is outdated
/// between two writes.
struct OpenTable {
    table: Table,
    store: Store,
    digest: Digest,
}

impl From<StoredState> for OpenTable {
    fn from(stored: StoredState) -> Self {
        Self {
            table: stored.table,
            store: stored.store,
            digest: stored.digest,
        }
    }
}

/// Keeps the digest and the store up to date.
struct Writer {
    /// The newest state that it was given.
    meta: SnapshotMeta,
    state: Arc<State>,
    /// The sums over `state`; `None` while they have to be calculated from scratch.
    content: Option<Content>,
    /// `None` while the store has to be written from scratch.
    stored: Option<OpenTable>,
    /// The rows in which the store differs from `state`.
    unwritten: BTreeSet<TableRow>,
    /// When the last write began.
    written_at: Option<Instant>,
    /// The size of the store after this process last wrote it from scratch.
    rebuilt_bytes: u64,
    /// The time of the last failure, and the size of the store then.
    failure: Option<(Instant, u64)>,
    home: StoreHome,
    views: Arc<Views>,
}

impl Writer {
    async fn run(
        mut self,
        mut queue: mpsc::UnboundedReceiver<Arc<PendingWrite>>,
        rewrites: Rewrites,
    ) {
        let mut next_take = Instant::now();
        loop {
            self.rebuild_if_needed(&rewrites);
            if self.content.is_none() {
                self.content = Some(Content::of_state(&self.state));
                self.publish_digest();
            }

            let pending = match timeout(IDLE_POLL, queue.recv()).await {
                Ok(Some(pending)) => Some(pending),
                Ok(None) => return self.attempt(Self::write),
                Err(_) => None,
            };
            if let Some(pending) = pending {
                let _ = timeout_at(next_take, pending.collecting.cancelled()).await;
                next_take = Instant::now() + COLLECT_TIME;

                let changes = lock(&pending.changes).take();
                if let Some(changes) = changes {
                    self.follow(changes);
                }
            }

            if self.is_write_due() {
                self.written_at = Some(Instant::now());
                self.attempt(Self::write);
                self.close_if_bloated();
            }
        }
    }

    /// Carries out a [`Rewrite`], and writes the store from scratch if there is none.
    fn rebuild_if_needed(&mut self, rewrites: &Rewrites) {
        // sled keeps removed records in its free space, so only new files are free of deleted
        // secrets.
        let index = self.meta.last_log_id.map(|id| id.index);
        let rewrite = lock(rewrites).take_if(|rewrite| Some(rewrite.index) <= index);
        match &rewrite {
            Some(rewrite) if rewrite.is_erasure => self.close(),
            Some(_) => self.attempt(Self::write),
            None => {}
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
    }

    /// Takes a newer state, publishes its digest, and notes the rows that the store lacks.
    fn follow(&mut self, changes: RecordChanges) {
        self.meta = changes.meta;
        let old = std::mem::replace(&mut self.state, changes.state);
        let Touched::Keys(mut keys) = changes.touched else {
            self.content = None;
            return self.close();
        };

        keys.sort();
        keys.dedup();
        let rows = layout::changed_rows(&old, &self.state, &keys);
        if let Some(content) = &mut self.content {
            content.update(&old, &self.state, rows.iter());
        }
        self.publish_digest();

        // A table has either single rows or packs.
        if self.state.has(Feature::PackedRecords) != old.has(Feature::PackedRecords) {
            self.close();
        }
        if self.stored.is_some() {
            self.unwritten.extend(rows);
        }
    }

    /// Runs `step`, and deletes the store if that fails.
    fn attempt(&mut self, step: impl FnOnce(&mut Self) -> Result<(), StoreError>) {
        let panicked = |_| Err(Damage::new("state store", "sled panicked").into());
        let Err(error) = catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(panicked)
        else {
            return;
        };

        tracing::error!(%error, "cannot write the state store; the log still has all data, and the store will be rebuilt");
        let path = self.home.path();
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
        let stored = self.home.create(self.meta.clone(), self.state.clone())?;

        self.stored = Some(stored.into());
        self.rebuilt_bytes = bytes_in(&self.home.path());
        self.failure = None;
        Ok(())
    }

    /// Closes a store that is about to be replaced.
    fn close(&mut self) {
        self.unwritten.clear();
        if let Some(stored) = self.stored.take() {
            stored.store.set_sound(false);
        }
    }

    /// Closes the store if outdated rows take most of its space. It has at least doubled since it was
    /// last replaced, so the cost of replacing it is proportional to the writes since then.
    fn close_if_bloated(&mut self) {
        let mut explained = self
            .content
            .as_ref()
            .map_or(0, |content| content.total.bytes);
        if !self.state.has(Feature::PackedRecords) {
            explained *= UNPACKED_OVERHEAD;
        }

        let limit = explained.max(2 * self.rebuilt_bytes) + SPARE_BYTES;
        let bytes = bytes_in(&self.home.path());
        if bytes > limit {
            tracing::debug!(bytes, limit, "replacing the state store to reclaim space");
            self.close();
        }
    }

    fn is_write_due(&self) -> bool {
        let credentials = u32::try_from(self.state.credentials.len()).unwrap_or(u32::MAX);
        let interval = (WRITE_INTERVAL_EACH * credentials).clamp(COLLECT_TIME, WRITE_INTERVAL_MAX);
        let has_waited = self.written_at.is_none_or(|at| at.elapsed() >= interval);

        (has_waited && !self.unwritten.is_empty()) || self.unwritten.len() >= UNWRITTEN_MAX
    }

    /// Writes the changed rows, and syncs the store.
    fn write(&mut self) -> Result<(), StoreError> {
        let rows = std::mem::take(&mut self.unwritten);
        if rows.is_empty() {
            return Ok(());
        }

        // The store counts as unsound during the write. After an error, it is dropped without the
        // mark of a clean close, so it is never trusted again.
        let Some(mut stored) = self.stored.take() else {
            return Ok(());
        };
        stored.store.set_sound(false);

        let index = self.meta.last_log_id.map_or(0, |applied| applied.index);
        let changes = layout::changes(&self.state, index, rows);
        let (store, table) = (&stored.store, &stored.table);
        write_rows(store, table, changes, &self.meta, &mut stored.digest)?;
        store.sync()?;
        store.set_sound(true);
        self.stored = Some(stored);
        Ok(())
    }

    fn publish_digest(&self) {
        if let Some((content, applied)) = self.content.as_ref().zip(self.meta.last_log_id) {
            self.views.digests().add(StateDigest {
                index: applied.index,
                sum: content.total.digest,
            });
        }
    }
}

impl RecordChanges {
    /// Whether all replicas calculate a digest at this index, so that they can compare them.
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
    use evermint_core::id::{InstallationId, Workspace};
    use evermint_core::record::Key;
    use evermint_core::version::LEVEL_11;

    use super::*;
    use crate::raft::stored::StoredLogId;
    use crate::storage::durable::Hold;
    use crate::storage::format::STORE;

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
            // The store changes its layout on the way.
            if index == DIGEST_EVERY / 2 {
                state.meta.feature_level = LEVEL_11;
            }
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
