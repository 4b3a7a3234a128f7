//! What the sandboxes of a shared agent have in common at one endpoint: the knowledge that it is
//! unreachable or overloaded, and the *turns* that limit their requests.
//!
//! Thousands of sandboxes lose their streams in the same instant when a replica stops. If all of
//! them asked another replica at once, it would answer too late, and they would ask again. So a
//! request waits for its turn in the agent, where waiting costs nothing, and its timeout starts
//! only then.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::follow::endpoints::Condition;

/// Maximum number of unanswered requests for sandboxes that the agent already serves.
const TURNS_MAX: usize = 64;
/// How many of those turns requests with [`Priority::Background`] may hold or wait for.
const BACKGROUND_MAX: usize = 16;

/// How urgent a request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The sandbox has tokens and no stream, so it would miss a revocation.
    Unwatched,
    /// The sandbox has no tokens yet. Its request waits behind the others, but holds no turn: a
    /// replica may keep it for seconds while a first token is minted. The agent limits their number.
    New,
    /// The sandbox still has a stream, or has lost its access.
    Background,
}

/// The right to send one request. Dropping it lets the next one start.
#[derive(Default)]
pub(crate) struct Turn {
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

pub(crate) struct SharedEndpoint {
    turns: Arc<Semaphore>,
    background: Arc<Semaphore>,
    /// The condition, and the time of the last bad news or probe.
    health: Mutex<(Condition, Instant)>,
}

impl Default for SharedEndpoint {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(TURNS_MAX)),
            background: Arc::new(Semaphore::new(BACKGROUND_MAX)),
            health: Mutex::new((Condition::Healthy, Instant::now())),
        }
    }
}

impl SharedEndpoint {
    /// Waits until a request may be sent. The semaphores are fair, so no request waits forever.
    pub(crate) async fn turn(&self, priority: Priority) -> Turn {
        let background = match priority {
            Priority::Background => Arc::clone(&self.background).acquire_owned().await.ok(),
            Priority::Unwatched | Priority::New => None,
        };
        let turn = Arc::clone(&self.turns).acquire_owned().await.ok();

        match priority {
            Priority::New => Turn::default(),
            Priority::Unwatched | Priority::Background => Turn {
                _permits: [turn, background],
            },
        }
    }

    pub(crate) fn condition(&self) -> Condition {
        self.health().0
    }

    /// Records whether a replica has responded. A refusal is a response: it concerns one sandbox,
    /// and must not keep the others away.
    pub(crate) fn record(&self, has_responded: bool) {
        let mut health = self.health();
        if !has_responded {
            *health = (Condition::Unreachable, Instant::now());
        } else if health.0 == Condition::Unreachable {
            health.0 = Condition::Healthy;
        }
    }

    /// Records what a message of a stream says about the replica's load.
    pub(crate) fn record_load(&self, is_overloaded: bool) {
        let mut health = self.health();
        if is_overloaded {
            *health = (Condition::Overloaded, Instant::now());
        } else if health.0 == Condition::Overloaded {
            health.0 = Condition::Healthy;
        }
    }

    /// Whether a sandbox that has a stream elsewhere may try this endpoint. Unless it is healthy,
    /// only one may do so per `interval`.
    pub(crate) fn admits_probe(&self, interval: Duration) -> bool {
        match &mut *self.health() {
            (Condition::Healthy, _) => true,
            (_, last) if last.elapsed() < interval => false,
            (_, last) => {
                *last = Instant::now();
                true
            }
        }
    }

    fn health(&self) -> MutexGuard<'_, (Condition, Instant)> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn an_unwatched_sandbox_overtakes_background_work_and_a_new_one_waits_behind_it() {
        let endpoint = SharedEndpoint::default();
        let start = |priority| Box::pin(tokio::task::unconstrained(endpoint.turn(priority)));
        let mut held = join_all((0..BACKGROUND_MAX).map(|_| start(Priority::Background))).await;

        let mut background = start(Priority::Background);
        assert!((&mut background).now_or_never().is_none());
        for _ in BACKGROUND_MAX..TURNS_MAX {
            held.push(start(Priority::Unwatched).now_or_never().unwrap());
        }

        let (mut unwatched, mut new) = (start(Priority::Unwatched), start(Priority::New));
        assert!((&mut unwatched).now_or_never().is_none());
        assert!((&mut new).now_or_never().is_none());

        held.pop();
        let turn = unwatched.now_or_never().unwrap();
        assert!((&mut new).now_or_never().is_none());
        drop(turn);
        assert!(new.now_or_never().is_some());
    }
}
