//! Publishes the applied state to the rest of the process: its newest version, and a stream of
//! changes.
//!
//! The state machine is the only writer. A reader of the stream that falls behind gets one change
//! that says that anything may have changed, so a slow reader never blocks the state machine.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use evermint_core::id::Position;
use evermint_core::port::{StateUpdate, Touched};
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_runtime::lock;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::{broadcast, watch};

use crate::raft::digests::Digests;

/// Number of changes that a reader may be behind before it has to check everything.
const BACKLOG: usize = 256;

/// Number of merged keys in one change before a reader has to check everything.
const MERGED_KEYS_MAX: usize = 4_096;

/// A jump of the cluster clock after which readers have to check their timers.
const CLOCK_JUMP: Duration = Duration::from_secs(1);

/// The published state of one replica.
pub(crate) struct Views {
    applied: watch::Sender<Applied>,
    /// The same state as in `applied`, or briefly the next one. Each request reads it several
    /// times, so it can be read without a lock.
    state: ArcSwap<State>,
    changes: broadcast::Sender<StateUpdate>,
    digests: Mutex<Digests>,
}

/// The newest applied state.
#[derive(Clone)]
pub(crate) struct Applied {
    /// The newest log entry in it.
    pub(crate) index: Option<u64>,
    pub(crate) state: Arc<State>,
}

impl Views {
    pub(crate) fn new(state: Arc<State>, index: Option<u64>) -> Self {
        Self {
            state: ArcSwap::new(state.clone()),
            applied: watch::Sender::new(Applied { index, state }),
            changes: broadcast::Sender::new(BACKLOG),
            digests: Mutex::default(),
        }
    }

    /// The digests of the published states.
    pub(crate) fn digests(&self) -> MutexGuard<'_, Digests> {
        lock(&self.digests)
    }

    /// Publishes a version in which these records changed.
    pub(crate) fn publish(&self, state: &State, index: Option<u64>, touched: Vec<Key>) {
        if touched.is_empty() {
            self.applied.send_modify(|applied| applied.index = index);
            return;
        }
        self.send(state, index, Touched::Keys(touched));
    }

    /// Publishes a version in which any record may have changed.
    pub(crate) fn replace(&self, state: &State, index: Option<u64>) {
        self.send(state, index, Touched::Everything);
    }

    fn send(&self, state: &State, index: Option<u64>, touched: Touched) {
        let state = Arc::new(state.clone());
        self.state.store(state.clone());
        self.applied.send_replace(Applied {
            index,
            state: state.clone(),
        });

        // There may be no reader.
        let _ = self.changes.send(StateUpdate { state, touched });
    }

    /// Handles a jump of the cluster clock: readers have to check everything that depends on the
    /// time.
    pub(crate) fn clock_pushed(&self, by: Duration) {
        if by > CLOCK_JUMP {
            let state = self.state();
            let touched = Touched::Everything;
            let _ = self.changes.send(StateUpdate { state, touched });
        }
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Applied> {
        self.applied.subscribe()
    }

    /// Returns every change from now on; changes that the reader has not received yet are merged.
    pub(crate) fn changes(&self) -> BoxStream<'static, StateUpdate> {
        let reader = Reader {
            changes: self.changes.subscribe(),
            applied: self.applied.subscribe(),
            newest: Position(0),
        };
        stream::unfold(reader, |mut reader| async move {
            let change = reader.next().await?;
            Some((change, reader))
        })
        .boxed()
    }

    /// Waits until the entry at `index` is applied, and returns the state after it.
    pub(crate) async fn applied_index(&self, index: u64) -> Option<Arc<State>> {
        let mut applied = self.applied.subscribe();
        let applied = applied.wait_for(|a| a.index >= Some(index)).await.ok()?;
        Some(applied.state.clone())
    }

    /// Waits until `position` is applied, at most for `bound`.
    pub(crate) async fn reached(&self, position: Position, bound: Duration) -> bool {
        let mut applied = self.applied.subscribe();
        let there = applied.wait_for(|a| a.state.meta.position >= position);
        matches!(tokio::time::timeout(bound, there).await, Ok(Ok(_)))
    }
}

/// One reader of the changes.
struct Reader {
    changes: broadcast::Receiver<StateUpdate>,
    applied: watch::Receiver<Applied>,
    /// The newest state that this reader received.
    newest: Position,
}

impl Reader {
    async fn next(&mut self) -> Option<StateUpdate> {
        let mut merged = match self.changes.recv().await {
            Ok(change) => change,
            Err(broadcast::error::RecvError::Lagged(_)) => self.start_over(),
            Err(broadcast::error::RecvError::Closed) => return None,
        };
        loop {
            match self.changes.try_recv() {
                Ok(change) => merge(&mut merged, change),
                Err(broadcast::error::TryRecvError::Lagged(_)) => merged = self.start_over(),
                Err(_) => break,
            }
        }

        // After `start_over`, the channel can still deliver an older state. Never go back to it.
        if merged.state.meta.position < self.newest {
            merged.state = self.applied.borrow().state.clone();
        }
        self.newest = merged.state.meta.position;
        Some(merged)
    }

    /// Skips the waiting changes, and continues with the newest state.
    fn start_over(&mut self) -> StateUpdate {
        self.changes = self.changes.resubscribe();
        let state = self.applied.borrow().state.clone();
        let touched = Touched::Everything;
        StateUpdate { state, touched }
    }
}

/// Adds `next` to the changes before it.
fn merge(merged: &mut StateUpdate, next: StateUpdate) {
    if next.state.meta.position >= merged.state.meta.position {
        merged.state = next.state;
    }
    if let (Touched::Keys(keys), Touched::Keys(more)) = (&mut merged.touched, next.touched) {
        keys.extend(more);
        keys.sort();
        keys.dedup();
        if keys.len() <= MERGED_KEYS_MAX {
            return;
        }
    }
    merged.touched = Touched::Everything;
}

#[cfg(test)]
mod tests {
    use evermint_core::id::ReplicaId;

    use super::*;

    fn at(position: u64) -> State {
        let mut state = State::default();
        state.meta.position = Position(position);
        state
    }

    fn key(id: u64) -> Key {
        Key::Replica(ReplicaId(id))
    }

    #[tokio::test]
    async fn changes_that_were_not_taken_yet_are_merged() {
        let views = Views::new(Arc::new(at(0)), None);
        let mut changes = views.changes();
        for position in 1..=3 {
            views.publish(&at(position), Some(position), vec![key(position)]);
        }
        let change = changes.next().await.unwrap();
        assert_eq!(change.state.meta.position, Position(3));
        assert_eq!(change.touched, Touched::Keys(vec![key(1), key(2), key(3)]));
        views.publish(&at(4), Some(4), vec![key(1)]);
        let change = changes.next().await.unwrap();
        assert_eq!(change.touched, Touched::Keys(vec![key(1)]));
    }

    #[tokio::test]
    async fn a_reader_that_is_too_slow_is_told_to_look_at_everything_once() {
        let views = Views::new(Arc::new(at(0)), None);
        let mut changes = views.changes();
        let many = 2 * BACKLOG as u64;
        for position in 1..=many {
            views.publish(&at(position), Some(position), vec![key(position)]);
        }
        let change = changes.next().await.unwrap();
        assert_eq!(change.state.meta.position, Position(many));
        assert_eq!(change.touched, Touched::Everything);
        views.publish(&at(many + 1), Some(many + 1), vec![key(7)]);
        let change = changes.next().await.unwrap();
        assert_eq!(change.touched, Touched::Keys(vec![key(7)]));
    }

    #[tokio::test]
    async fn a_position_is_waited_for_within_a_bound() {
        let views = Views::new(Arc::new(at(0)), None);
        let soon = Duration::from_millis(5);
        assert!(!views.reached(Position(1), soon).await);
        views.publish(&at(1), Some(4), vec![Key::Meta]);
        assert!(views.reached(Position(1), soon).await);
        assert!(views.applied_index(4).await.is_some());
    }
}
