//! Limits the single-use grants that are put at risk at a token endpoint that loses some responses.
//!
//! Its other responses keep the circuit breakers closed, so a guard keeps a balance instead. Each
//! failed first attempt adds a possible loss. Successes take losses back, above all a successful
//! retry, which proves that its failure was harmless. While the balance is too high, the guard is
//! *wary*: it pauses after each failure, and then admits more mints at a time as they succeed.
//!
//! So a wrong diagnosis costs nothing once the failures stop. Retries are never held back: their
//! grants have been at risk already, and they show whether the failures are harmless.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::priority::Priority;
use evermint_core::requester::Requester;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::limits::queue::{QueueHead, Urgency, UrgencyQueue};

/// What one failure adds to the balance. A success subtracts one, so the balance grows only if more
/// than one mint in 25 fails.
const LOSS: i64 = 25;

/// The pause of a wary guard after a failure. It is half of a reader's wait.
const PAUSE: Duration = Duration::from_secs(5);

/// The same for mints that nobody needs now.
const BACKGROUND_PAUSE: Duration = Duration::from_secs(30);

/// After this many successes in a row, a wary guard admits one more mint at a time.
const SUCCESSES_PER_MINT: usize = 4;

/// A balance is forgotten after this long without a failure.
const MEMORY: Duration = Duration::from_secs(600);

/// The number of refused retries from which a wary guard reports that grants get lost. Single users
/// may have revoked theirs.
const REPORTED_LOSSES: u32 = 3;

/// The guards of one issuer.
#[derive(Debug)]
pub(crate) struct GrantGuards {
    /// The balance from which a guard is wary. The balance stays within twice that, in both
    /// directions.
    limit: i64,
    guards: Mutex<HashMap<Endpoint, Guard>>,
    released: Notify,
}

/// A workspace, and the hash of a token endpoint.
type Endpoint = (Workspace, u64);

#[derive(Debug, Default)]
struct Guard {
    balance: i64,
    running: usize,
    successes_in_a_row: usize,
    refused_retries: u32,
    failed_at: Option<Instant>,
    /// Whether a pause follows the last failure. An open circuit breaker has its own.
    pauses: bool,
    queue: Arc<UrgencyQueue>,
    /// Separate, so that a longer pause holds up no reader.
    background_queue: Arc<UrgencyQueue>,
}

/// One mint's right to put its grant at risk.
#[derive(Debug)]
pub(crate) struct Risk(Option<(Arc<GrantGuards>, Endpoint)>);

impl GrantGuards {
    /// Guards that become wary after `failures` possible losses.
    pub(crate) fn new(failures: u32) -> Self {
        Self {
            limit: LOSS * i64::from(failures),
            guards: Mutex::default(),
            released: Notify::new(),
        }
    }

    /// Waits until a wary guard has room for the mint, and returns the head of its queue.
    pub(crate) async fn wait(&self, requester: &Requester, urgency: Urgency) -> Option<QueueHead> {
        if !is_guarded(requester) {
            return None;
        }
        let endpoint = endpoint_of(requester);
        let queue = {
            let guards = self.guards();
            let guard = guards.get(&endpoint).filter(|guard| self.is_wary(guard))?;
            Arc::clone(match urgency.priority {
                Priority::Background => &guard.background_queue,
                Priority::Awaited | Priority::Scheduled => &guard.queue,
            })
        };

        let turn = queue.wait(requester.workspace.clone(), urgency).await;
        loop {
            let released = self.released.notified();
            let delay = self.delay(self.guards().get(&endpoint), urgency.priority);
            match delay {
                Some(delay) => drop(timeout(delay, released).await),
                None => return Some(turn),
            }
        }
    }

    /// `None` if the mint has to [wait](Self::wait).
    pub(crate) fn try_take(
        self: &Arc<Self>,
        requester: &Requester,
        priority: Priority,
    ) -> Option<Risk> {
        if !is_guarded(requester) {
            return Some(Risk(None));
        }
        let endpoint = endpoint_of(requester);
        let mut guards = self.guards();
        if self.delay(guards.get(&endpoint), priority).is_some() {
            return None;
        }
        guards.entry(endpoint.clone()).or_default().running += 1;
        Some(Risk(Some((Arc::clone(self), endpoint))))
    }

    /// Counts a request that may have reached the issuer, and has brought no token.
    pub(crate) fn failed(&self, requester: &Requester, is_breaker_open: bool) {
        if is_guarded(requester) {
            let mut guards = self.guards();
            guards.retain(|_, guard| guard.is_in_use());
            let guard = guards.entry(endpoint_of(requester)).or_default();
            if !guard.remembers() {
                (guard.balance, guard.refused_retries) = (0, 0);
            }
            guard.balance = (guard.balance + LOSS).min(2 * self.limit);
            guard.successes_in_a_row = 0;
            guard.failed_at = Some(Instant::now());
            guard.pauses = !is_breaker_open;
        }
    }

    pub(crate) fn succeeded(&self, requester: &Requester) {
        self.update(requester, |guard| {
            guard.successes_in_a_row += 1;
            if requester.may_have_spent_grant {
                // The surplus keeps failures whose retries are still to come from making it wary.
                guard.balance = (guard.balance - 2 * LOSS).max(-2 * self.limit);
            } else if guard.balance > 0 {
                guard.balance -= 1;
            }
        });
    }

    pub(crate) fn refused(&self, requester: &Requester) {
        self.update(requester, |guard| {
            guard.refused_retries += u32::from(requester.may_have_spent_grant);
        });
    }

    /// Whether failed mints keep costing grants at one of the endpoints.
    pub(crate) fn is_losing_grants(&self) -> bool {
        let is_losing =
            |guard: &Guard| self.is_wary(guard) && guard.refused_retries >= REPORTED_LOSSES;
        self.guards().values().any(is_losing)
    }

    fn update(&self, requester: &Requester, change: impl FnOnce(&mut Guard)) {
        if requester.risks_grant
            && let Some(guard) = self.guards().get_mut(&endpoint_of(requester))
        {
            change(guard);
            self.released.notify_waiters();
        }
    }

    fn is_wary(&self, guard: &Guard) -> bool {
        guard.balance >= self.limit && guard.remembers()
    }

    /// The time after which a mint has to ask again; `None` if it may start.
    fn delay(&self, guard: Option<&Guard>, priority: Priority) -> Option<Duration> {
        let guard = guard.filter(|guard| self.is_wary(guard))?;
        let pause = match priority {
            _ if !guard.pauses => Duration::ZERO,
            Priority::Awaited | Priority::Scheduled => PAUSE,
            Priority::Background => BACKGROUND_PAUSE,
        };
        let left = pause.saturating_sub(guard.failed_at?.elapsed());
        if left.is_zero() {
            (guard.running > guard.successes_in_a_row / SUCCESSES_PER_MINT).then_some(PAUSE)
        } else {
            Some(left)
        }
    }

    fn guards(&self) -> MutexGuard<'_, HashMap<Endpoint, Guard>> {
        self.guards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Guard {
    fn remembers(&self) -> bool {
        self.failed_at.is_some_and(|at| at.elapsed() < MEMORY)
    }

    fn is_in_use(&self) -> bool {
        self.running > 0 || self.remembers()
    }
}

impl Drop for Risk {
    fn drop(&mut self) {
        let Some((issuer, endpoint)) = &self.0 else {
            return;
        };
        let mut guards = issuer.guards();
        if let Some(guard) = guards.get_mut(endpoint) {
            guard.running -= 1;
            if !guard.is_in_use() {
                guards.remove(endpoint);
            }
        }
        issuer.released.notify_waiters();
    }
}

fn is_guarded(requester: &Requester) -> bool {
    requester.risks_grant && !requester.may_have_spent_grant
}

fn endpoint_of(requester: &Requester) -> Endpoint {
    (requester.workspace.clone(), requester.endpoint)
}
