//! What the sandboxes of a shared agent have in common at one endpoint: the knowledge that it is
//! unreachable, and the *turns* that limit their requests.
//!
//! Thousands of sandboxes lose their streams in the same instant when a replica stops. If all of
//! them asked another replica at once, it would answer too late, and they would ask again. So a
//! request waits for its turn in the agent, where waiting costs nothing, and its timeout starts
//! only then.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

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
    /// `None` while the endpoint responds. Otherwise, the time of the last failure or probe.
    unreachable: Mutex<Option<Instant>>,
}

impl Default for SharedEndpoint {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(TURNS_MAX)),
            background: Arc::new(Semaphore::new(BACKGROUND_MAX)),
            unreachable: Mutex::default(),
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

    /// Whether the last request got no response from a replica.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.unreachable().is_some()
    }

    /// Records whether a replica has responded. A refusal is a response: it concerns one sandbox,
    /// and must not keep the others away.
    pub(crate) fn record(&self, has_responded: bool) {
        *self.unreachable() = (!has_responded).then(Instant::now);
    }

    /// Whether a sandbox that has a stream elsewhere may try this endpoint. While it is
    /// unreachable, only one may do so per `interval`.
    pub(crate) fn admits_probe(&self, interval: Duration) -> bool {
        match &mut *self.unreachable() {
            Some(last) if last.elapsed() < interval => false,
            Some(last) => {
                *last = Instant::now();
                true
            }
            None => true,
        }
    }

    fn unreachable(&self) -> MutexGuard<'_, Option<Instant>> {
        self.unreachable
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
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
