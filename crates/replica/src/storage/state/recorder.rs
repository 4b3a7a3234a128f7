//! Writes the records of the state machine into the store.
//!
//! Nothing waits for these writes: after a crash, the log is applied again from the checkpoint.
//! So the changes of many entries are written together, each record once.

use std::io;
use std::sync::mpsc::TryRecvError;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use evermint_core::record::Key;
use evermint_core::state::State;

use super::layout;
use super::tables::{FirstState, SUMMARY_KEY, StoredState, encode_summary};
use crate::raft::SnapshotMeta;
use crate::raft::digests::StateDigest;
use crate::storage::durable::{Damage, StoreError};
use crate::storage::view::Views;

/// Minimum time between two writes. A record that changes several times in this time is written once. The store is also
/// synced at this interval, so that its dirty pages do not pile up in front of a sync of the log.
const WRITE_EVERY: Duration = Duration::from_secs(1);

/// Interval between looks at the queue before a write. A thread that waited on it would be woken for each entry.
const NAP: Duration = Duration::from_millis(20);

/// The records are also written when the index of the newest entry is a multiple of this: replicas can compare only
/// digests of the same state.
const DIGEST_EVERY: u64 = 64;

/// The newest state, and the records that changed since the last write.
pub(crate) struct RecordChanges {
    pub(crate) state: Arc<State>,
    pub(crate) keys: Vec<Key>,
    pub(crate) meta: SnapshotMeta,
}

/// Writes changes to one table.
struct Writer {
    stored: StoredState,
    views: Arc<Views>,
}

/// The thread of a [`Writer`]. It ends when this is dropped, after all changes are written.
pub(crate) struct Recorder {
    queue: mpsc::Sender<RecordChanges>,
    thread: JoinHandle<Result<StoredState, StoreError>>,
}

impl Recorder {
    /// Starts the thread. Changes wait in its queue until the store has the `first` state.
    ///
    /// # Errors
    /// [`StoreError::Io`] if there are too many threads.
    pub(crate) fn start(first: FirstState, views: Arc<Views>) -> Result<Self, StoreError> {
        let (queue, changes) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("evermint-records".to_owned())
            .spawn(move || {
                let stored = first.into_stored()?;
                Writer { stored, views }.run(&changes)
            })
            .map_err(StoreError::io("start the thread that writes records"))?;
        Ok(Self { queue, thread })
    }

    /// Writes changes soon; `false` if an earlier write failed.
    pub(crate) fn write(&self, changes: RecordChanges) -> bool {
        self.queue.send(changes).is_ok()
    }

    /// Waits until all changes are written. Blocks.
    ///
    /// # Errors
    /// The error of the write that failed.
    pub(crate) fn finish(self) -> Result<StoredState, StoreError> {
        drop(self.queue);
        let ended = self.thread.join();
        let panicked = |_| Damage::new("records", "the record writer thread panicked");
        ended.map_err(panicked)?
    }
}

impl Writer {
    fn run(mut self, queue: &mpsc::Receiver<RecordChanges>) -> Result<StoredState, StoreError> {
        self.publish_digest();
        let (mut next, mut synced) = (Instant::now(), Instant::now());
        while let Ok(mut changes) = queue.recv() {
            while !changes.are_compared() {
                match queue.try_recv() {
                    Ok(newer) => changes = changes.then(newer),
                    Err(TryRecvError::Empty) if Instant::now() < next => std::thread::sleep(NAP),
                    Err(_) => break,
                }
            }
            next = Instant::now() + WRITE_EVERY;
            changes.keys.sort();
            changes.keys.dedup();
            self.stored.store.set_sound(false);
            self.write(changes)?;
            if synced.elapsed() >= WRITE_EVERY {
                self.stored.store.sync()?;
                synced = Instant::now();
            }
            self.stored.store.set_sound(true);
        }
        Ok(self.stored)
    }

    fn write(&mut self, changes: RecordChanges) -> Result<(), StoreError> {
        let stored = &mut self.stored;
        let rows = layout::changes(&stored.state, &changes.state, &changes.keys);
        let mut staged = stored.table.stage(rows, &mut stored.digest)?;
        let summary = encode_summary(&changes.meta, stored.digest);
        staged.add_summary(&stored.table, SUMMARY_KEY, &summary);
        stored.table.commit(staged)?;
        (stored.state, stored.meta) = (changes.state, changes.meta);
        self.publish_digest();
        Ok(())
    }

    fn publish_digest(&self) {
        if let Some(index) = self.stored.index() {
            let sum = self.stored.digest.sum;
            self.views.digests().add(StateDigest { index, sum });
        }
    }
}

impl RecordChanges {
    fn are_compared(&self) -> bool {
        self.meta
            .last_log_id
            .is_some_and(|applied| applied.index.is_multiple_of(DIGEST_EVERY))
    }

    /// Adds the changes that came after these.
    fn then(mut self, newer: Self) -> Self {
        self.keys.extend(newer.keys);
        Self {
            keys: self.keys,
            ..newer
        }
    }
}

/// The error of a state machine that cannot write any more.
pub(crate) fn stopped() -> StoreError {
    StoreError::io("write the records")(io::Error::other("an earlier write failed"))
}
