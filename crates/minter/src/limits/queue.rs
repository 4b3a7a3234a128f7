//! A queue in which workspaces take turns, each with its most urgent waiter.
//!
//! It works like a mutex with priorities: one waiter at a time has the *turn*, which it holds as a
//! [`QueueHead`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::priority::Priority;
use evermint_core::time::UnixMs;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// While the lanes are never empty, the waiters with the lowest priority get one in this many turns.
/// Otherwise, a long overload would let unused grants expire.
const TURNS_PER_LAST: u32 = 20;

/// A token that expires within this time is replaced before any reader is served.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);

/// The waits after which an awaited mint is passed over. Its reader gives up after ten seconds, and
/// counts as waiting for three more. A mint that is still awaited later has another reader.
const TOO_LATE: Range<Duration> = Duration::from_secs(5)..Duration::from_secs(15);

/// Orders the waiters of one workspace; the smallest is first, except during an [overload](next_in).
/// An awaited mint is needed from the time at which it joins the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Urgency {
    pub(crate) priority: Priority,
    pub(crate) needed_by: UnixMs,
}

/// Admits one waiter at a time.
#[derive(Debug, Default)]
pub(crate) struct UrgencyQueue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    /// Whether a [`QueueHead`] exists.
    is_taken: bool,
    /// The waiters of each workspace: by urgency, and then by arrival.
    lanes: BTreeMap<Workspace, BTreeMap<Key, Waiter>>,
    /// The workspaces with a lane; the first one is next.
    order: VecDeque<Workspace>,
    /// The waiters with the lowest priority, by arrival.
    last: BTreeMap<u64, Waiter>,
    /// The turns that the lanes have had in a row while `last` was not empty.
    overtakes: u32,
    /// Counts the waiters, so that those with equal urgency keep their order.
    arrivals: u64,
    next_pick: Pick,
}

/// Which waiter of a workspace gets the next turn. `ByUrgency` picks it with [`next_in`].
/// The other two variants alternate, in a queue from [`UrgencyQueue::from_both_ends`].
#[derive(Clone, Copy, Debug, Default)]
enum Pick {
    #[default]
    ByUrgency,
    MostUrgent,
    LeastUrgent,
}

#[derive(Debug)]
struct Waiter {
    turn: oneshot::Sender<QueueHead>,
    joined_at: Instant,
}

/// A waiter's urgency, and the number of its arrival.
type Key = (Urgency, u64);

/// The waiter that a lane sends next.
///
/// If readers arrive faster than the issuer mints, the oldest has always just left, and their mints
/// would hold back all others. So expiring tokens and younger readers pass it.
fn next_in(lane: &BTreeMap<Key, Waiter>) -> Option<Key> {
    let from = |priority, needed_by| {
        let urgency = Urgency {
            priority,
            needed_by,
        };
        (urgency, 0)
    };
    let first_from = |priority, needed_by| {
        let (key, _) = lane.range(from(priority, needed_by)..).next()?;
        (key.0.priority == priority).then_some(*key)
    };

    let first = *lane.keys().next()?;
    let mut awaited = lane.range(..from(Priority::Scheduled, UnixMs(0)));
    let Some((newest, waiter)) = awaited.next_back() else {
        return Some(first);
    };

    // The newest reader's arrival relates this process's clock to that of the cluster.
    let now = newest.0.needed_by + waiter.joined_at.elapsed();
    let expiring = first_from(Priority::Scheduled, now)
        .filter(|(urgency, _)| urgency.needed_by.since(now) <= EXPIRY_MARGIN);
    if expiring.is_some() {
        expiring
    } else if TOO_LATE.contains(&now.since(first.0.needed_by)) {
        first_from(Priority::Awaited, now.minus(TOO_LATE.start)).or(Some(*newest))
    } else {
        Some(first)
    }
}

/// Where a waiter stands.
enum Place {
    InLane(Workspace, Urgency),
    Last,
}

/// Removes a waiter that gives up. Mints rejoin the queue whenever their priority changes, and
/// during an outage nothing else would remove their old entries.
struct Waiting<'a> {
    queue: &'a UrgencyQueue,
    place: Place,
    arrival: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.queue.lock().remove(&self.place, self.arrival);
    }
}

impl QueueState {
    /// Adds a waiter, and returns the number of its arrival.
    fn add(&mut self, place: &Place, waiter: Waiter) -> u64 {
        self.arrivals += 1;
        match place {
            Place::InLane(workspace, urgency) => {
                if !self.lanes.contains_key(workspace) {
                    self.order.push_back(workspace.clone());
                }
                let lane = self.lanes.entry(workspace.clone()).or_default();
                lane.insert((*urgency, self.arrivals), waiter)
            }
            Place::Last => self.last.insert(self.arrivals, waiter),
        };
        self.arrivals
    }

    fn remove(&mut self, place: &Place, arrival: u64) {
        let Place::InLane(workspace, urgency) = place else {
            self.last.remove(&arrival);
            return;
        };
        let Some(lane) = self.lanes.get_mut(workspace) else {
            return;
        };

        lane.remove(&(*urgency, arrival));
        if lane.is_empty() {
            self.lanes.remove(workspace);
            self.order.retain(|other| other != workspace);
        }
    }

    fn pop(&mut self) -> Option<Waiter> {
        if !self.last.is_empty() {
            self.overtakes += 1;
            if self.lanes.is_empty() || self.overtakes >= TURNS_PER_LAST {
                self.overtakes = 0;
                return self.last.pop_first().map(|(_, waiter)| waiter);
            }
        }

        let workspace = self.order.pop_front()?;
        let lane = self.lanes.get_mut(&workspace)?;
        let (_, next) = match self.next_pick {
            Pick::ByUrgency => lane.remove_entry(&next_in(lane)?)?,
            Pick::MostUrgent => {
                self.next_pick = Pick::LeastUrgent;
                lane.pop_first()?
            }
            Pick::LeastUrgent => {
                self.next_pick = Pick::MostUrgent;
                lane.pop_last()?
            }
        };
        if lane.is_empty() {
            self.lanes.remove(&workspace);
        } else {
            self.order.push_back(workspace);
        }
        Some(next)
    }
}

/// The head of the queue. Dropping it admits the next waiter.
#[derive(Debug)]
pub(crate) struct QueueHead(Arc<UrgencyQueue>);

impl UrgencyQueue {
    /// A queue that takes its most and its least urgent waiter in turn. Grants that broke together
    /// are next to each other, and would otherwise use up all probes of a circuit breaker.
    pub(crate) fn from_both_ends() -> Self {
        Self(Mutex::new(QueueState {
            next_pick: Pick::MostUrgent,
            ..QueueState::default()
        }))
    }

    /// Waits for a turn. Leaves the queue when it is dropped.
    pub(crate) async fn wait(
        self: &Arc<Self>,
        workspace: Workspace,
        urgency: Urgency,
    ) -> QueueHead {
        self.join(Place::InLane(workspace, urgency)).await
    }

    /// Waits for a turn with the lowest priority.
    pub(crate) async fn wait_last(self: &Arc<Self>) -> QueueHead {
        self.join(Place::Last).await
    }

    /// Takes the turn if it is free, and otherwise waits for it at `place`.
    async fn join(self: &Arc<Self>, place: Place) -> QueueHead {
        let (arrival, turn) = {
            let mut waiting = self.lock();
            if !waiting.is_taken {
                waiting.is_taken = true;
                return QueueHead(Arc::clone(self));
            }
            let (sender, turn) = oneshot::channel();
            let waiter = Waiter {
                turn: sender,
                joined_at: Instant::now(),
            };
            (waiting.add(&place, waiter), turn)
        };

        let _waiting = Waiting {
            queue: self,
            place,
            arrival,
        };
        turn.await.expect("a turn is sent or stays in the queue")
    }

    /// Whether a waiter has the turn.
    pub(crate) fn is_taken(&self) -> bool {
        self.lock().is_taken
    }

    /// The number of waiters.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        let waiting = self.lock();
        waiting.last.len() + waiting.lanes.values().map(BTreeMap::len).sum::<usize>()
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for QueueHead {
    fn drop(&mut self) {
        let next = {
            let mut waiting = self.0.lock();
            loop {
                match waiting.pop() {
                    Some(next) if next.turn.is_closed() => {}
                    Some(next) => break next,
                    None => {
                        waiting.is_taken = false;
                        return;
                    }
                }
            }
        };
        // If the waiter leaves at this moment, the turn is dropped and goes to the next one.
        drop(next.turn.send(Self(Arc::clone(&self.0))));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn needed_by(at: u64) -> Urgency {
        Urgency {
            priority: Priority::Scheduled,
            needed_by: UnixMs(at),
        }
    }

    #[tokio::test]
    async fn the_most_urgent_is_next_and_those_that_left_are_skipped() {
        let queue = Arc::<UrgencyQueue>::default();
        let first = queue
            .wait(Workspace::default_workspace(), needed_by(9))
            .await;
        let mut late = Box::pin(queue.wait(Workspace::default_workspace(), needed_by(5)));
        let mut soon = Box::pin(queue.wait(Workspace::default_workspace(), needed_by(3)));
        let mut left = Box::pin(queue.wait(Workspace::default_workspace(), needed_by(1)));
        for waiter in [&mut late, &mut soon, &mut left] {
            assert!(waiter.now_or_never().is_none());
        }
        drop(left);
        drop(first);
        assert!((&mut late).now_or_never().is_none());
        let turn = (&mut soon).now_or_never().unwrap();
        drop(turn);
        // A turn that was sent to a waiter that has left meanwhile.
        drop(late);
        assert!(
            queue
                .wait(Workspace::default_workspace(), needed_by(7))
                .now_or_never()
                .is_some()
        );
        assert!(!queue.lock().is_taken);
    }
}
