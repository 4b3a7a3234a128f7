//! A queue in which workspaces take turns, each with its most urgent waiter.
//!
//! It works like a mutex with priorities: one waiter at a time has the *turn*, which it holds as a
//! [`QueueHead`]. The most urgent waiter is the one with the earliest `needed_by`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use evermint_core::id::Workspace;
use evermint_core::time::UnixMs;
use tokio::sync::oneshot;

/// Admits one waiter at a time.
#[derive(Debug, Default)]
pub(crate) struct UrgencyQueue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    /// Whether a [`QueueHead`] exists.
    is_taken: bool,
    /// The waiters of each workspace: by urgency, and then by arrival.
    lanes: BTreeMap<Workspace, BTreeMap<(UnixMs, u64), Waiter>>,
    /// The workspaces with a lane; the first one is next.
    order: VecDeque<Workspace>,
    /// The waiters with the lowest priority. They are admitted only while all lanes are empty.
    last: VecDeque<Waiter>,
    /// Counts the waiters, so that those with equal urgency keep their order.
    arrivals: u64,
    next_pick: Pick,
}

/// Which waiter of a workspace gets the next turn. `ByUrgency` always picks the most urgent one.
/// The other two variants alternate, in a queue from [`UrgencyQueue::from_both_ends`].
#[derive(Clone, Copy, Debug, Default)]
enum Pick {
    #[default]
    ByUrgency,
    MostUrgent,
    LeastUrgent,
}

type Waiter = oneshot::Sender<QueueHead>;

impl QueueState {
    fn pop(&mut self) -> Option<Waiter> {
        let Some(workspace) = self.order.pop_front() else {
            return self.last.pop_front();
        };
        let lane = self.lanes.get_mut(&workspace)?;
        let (_, next) = match self.next_pick {
            Pick::ByUrgency => lane.pop_first()?,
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
        needed_by: UnixMs,
    ) -> QueueHead {
        self.join(|queue, turn| {
            if !queue.lanes.contains_key(&workspace) {
                queue.order.push_back(workspace.clone());
            }
            queue.arrivals += 1;
            let lane = queue.lanes.entry(workspace).or_default();
            lane.insert((needed_by, queue.arrivals), turn);
        })
        .await
    }

    /// Waits for a turn with the lowest priority.
    pub(crate) async fn wait_last(self: &Arc<Self>) -> QueueHead {
        self.join(|queue, turn| queue.last.push_back(turn)).await
    }

    /// Takes the turn if it is free. Otherwise, `add` stores the waiter, which then waits for the
    /// turn.
    async fn join(self: &Arc<Self>, add: impl FnOnce(&mut QueueState, Waiter)) -> QueueHead {
        let turn = {
            let mut waiting = self.lock();
            if !waiting.is_taken {
                waiting.is_taken = true;
                return QueueHead(Arc::clone(self));
            }
            let (turn, wait) = oneshot::channel();
            add(&mut waiting, turn);
            wait
        };
        turn.await.expect("a turn is sent or stays in the queue")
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
                    Some(next) if next.is_closed() => {}
                    Some(next) => break next,
                    None => {
                        waiting.is_taken = false;
                        return;
                    }
                }
            }
        };
        // If the waiter leaves at this moment, the turn is dropped and goes to the next one.
        drop(next.send(Self(Arc::clone(&self.0))));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_most_urgent_is_next_and_those_that_left_are_skipped() {
        let queue = Arc::<UrgencyQueue>::default();
        let first = queue.wait(Workspace::default_workspace(), UnixMs(9)).await;
        let mut late = Box::pin(queue.wait(Workspace::default_workspace(), UnixMs(5)));
        let mut soon = Box::pin(queue.wait(Workspace::default_workspace(), UnixMs(3)));
        let mut left = Box::pin(queue.wait(Workspace::default_workspace(), UnixMs(1)));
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
                .wait(Workspace::default_workspace(), UnixMs(7))
                .now_or_never()
                .is_some()
        );
        assert!(!queue.lock().is_taken);
    }
}
