//! Limits the requests to each issuer: concurrency, rate, and circuit breakers. So a slow or failed
//! issuer does not delay the mints of others.
//!
//! A scheduled mint passes these steps before it gets its [`IssuerPermit`]:
//!
//! - If a circuit breaker is open, it waits until that closes, or until it may be the *probe*, the
//!   one request that tests the issuer.
//! - With a single-use refresh token, it waits if its endpoint has been losing responses.
//! - A *background* mint waits for the part of the slots that such mints may use. Nobody
//!   waits for it, or it is the mint of a *suspect* credential, whose last mint failed in a way that
//!   its own material may have caused.
//! - It waits in the issuer's queue. A *turn* is the place at the head of a queue. Dropping it
//!   admits the next waiter.
//! - It takes a *share*, which keeps one OAuth app from using all slots.
//! - It takes a *slot*, one of the simultaneous requests that the issuer may get, and waits for the
//!   rate limit.
//!
//! Other requests, such as logins, skip the queues and call `enter_after_probe`.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_core::mint::{Admission, DueMint, Outage};
use evermint_core::priority::Priority;
use evermint_core::requester::Requester;
use evermint_core::strategy::ReplayPolicy;
use evermint_core::time::millis;
use futures::future::BoxFuture;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::config::Config;
use crate::limits::app_shares::{AppShares, Share};
use crate::limits::breaker::{Breaker, BreakerRules};
use crate::limits::grant_guards::{GrantGuards, Risk};
use crate::limits::queue::{QueueHead, Urgency, UrgencyQueue};
use crate::limits::rate::RateLimit;
use crate::limits::reader_places::ReaderPlaces;
use crate::limits::scoped_breakers::{Reach, Scope, ScopedBreakers, is_suspect, scopes};

/// Maximum number of issuers with a state. Above it, idle ones are removed.
const ISSUERS_MAX: usize = 1024;

/// The limiters of all issuers, by host and port.
#[derive(Debug)]
pub struct IssuerLimiters {
    limits: IssuerLimits,
    limiters: Mutex<HashMap<String, Arc<IssuerLimiter>>>,
}

#[derive(Clone, Copy, Debug)]
struct IssuerLimits {
    concurrency: u32,
    rate: RateLimit,
    breaker: BreakerRules,
}

impl IssuerLimiters {
    /// Applies the limits of `config` to each issuer.
    pub fn new(config: &Config) -> Self {
        Self {
            limits: IssuerLimits {
                concurrency: config.concurrency,
                rate: RateLimit::new(config.requests_per_minute),
                breaker: BreakerRules {
                    failures: config.breaker_failures,
                    backoff: Duration::from_millis(config.breaker_backoff_ms),
                    backoff_max: Duration::from_millis(config.breaker_backoff_max_ms),
                },
            },
            limiters: Mutex::default(),
        }
    }

    /// The known issuers, and whether enough requests in a row have failed to open a breaker.
    pub(crate) fn breakers(&self) -> Vec<(String, bool)> {
        let limiters = locked(&self.limiters);
        let is_open = |limiter: &IssuerLimiter| locked(&limiter.breakers).is_issuer_failing();
        limiters
            .iter()
            .map(|(issuer, limiter)| (issuer.clone(), is_open(limiter)))
            .collect()
    }

    /// The issuers whose failed mints keep costing grants.
    pub(crate) fn losing_grants(&self) -> Vec<String> {
        let limiters = locked(&self.limiters);
        let losing = limiters.values().filter(|l| l.guards.is_losing_grants());
        losing.map(|limiter| limiter.issuer.clone()).collect()
    }

    /// The limiter of one issuer.
    pub fn for_issuer(&self, authority: &str) -> Arc<IssuerLimiter> {
        let mut limiters = locked(&self.limiters);
        if limiters.len() >= ISSUERS_MAX && !limiters.contains_key(authority) {
            limiters.retain(|_, limiter| {
                Arc::strong_count(limiter) > 1 || !limiter.is_in_initial_state()
            });
        }
        let limiter = limiters
            .entry(authority.to_owned())
            .or_insert_with(|| Arc::new(IssuerLimiter::new(authority, self.limits)));
        Arc::clone(limiter)
    }
}

/// Longest wait for a slot before [`IssuerLimiter::admit`] looks at the circuit breaker again.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// How often the first mint in the queue checks whether the circuit breaker has closed.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause between two probes while a reader waits. It is half of a reader's wait, so a
/// read that begins after the end of an outage succeeds.
const AWAITED_PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long a request waits for the result of another request's probe, and how often it checks. An
/// issuer that has recovered usually responds well within this time.
const PROBE_WAIT: Duration = Duration::from_secs(2);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The longest time for which a suspect credential leaves the probes of an outage to others.
const YIELD_MAX: Duration = Duration::from_secs(600);

/// Limits the requests to one issuer.
#[derive(Debug)]
pub struct IssuerLimiter {
    issuer: String,
    /// Orders the mints that wait. Only its head competes for a slot.
    queue: Arc<UrgencyQueue>,
    slots: Arc<Semaphore>,
    shares: Arc<AppShares>,
    guards: Arc<GrantGuards>,
    readers: Arc<ReaderPlaces>,
    /// The mints that nobody waits for, such as keep-alives. Only the head of this queue joins
    /// `queue`.
    unawaited: Arc<UrgencyQueue>,
    /// Like `unawaited`, for suspect credentials, whose requests may all hang.
    suspects: Arc<UrgencyQueue>,
    /// The three quarters of the slots that `unawaited` and `suspects` may use. The others stay
    /// free for a login or a reader.
    background_slots: Arc<Semaphore>,
    rate: Mutex<RateLimit>,
    breakers: Mutex<ScopedBreakers>,
    /// Wakes the mints that wait in `outage`.
    breaker_opened: Notify,
    /// Like `breaker_opened`, for suspect credentials. It is separate because their breakers can
    /// open every second while many healthy mints are queued.
    suspects_breaker_opened: Notify,
}

/// Why a request is not admitted now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LimitError {
    /// The circuit breaker is open; retry after this time.
    Unavailable(Duration),
    /// The rate limit is reached; retry after this time.
    RateLimited(Duration),
    /// The maximum number of simultaneous requests is running.
    Busy,
}

impl IssuerLimiter {
    fn new(issuer: &str, limits: IssuerLimits) -> Self {
        Self {
            issuer: issuer.to_owned(),
            queue: Arc::default(),
            slots: Arc::new(Semaphore::new(limits.concurrency as usize)),
            shares: Arc::new(AppShares::new(limits.concurrency as usize)),
            guards: Arc::new(GrantGuards::new(limits.breaker.failures)),
            readers: Arc::new(ReaderPlaces::new(limits.rate.interval)),
            unawaited: Arc::default(),
            suspects: Arc::default(),
            background_slots: Arc::new(Semaphore::new(
                (limits.concurrency as usize * 3 / 4).max(1),
            )),
            rate: Mutex::new(limits.rate),
            breakers: Mutex::new(ScopedBreakers::new(limits.breaker)),
            breaker_opened: Notify::new(),
            suspects_breaker_opened: Notify::new(),
        }
    }

    /// Does the work of [`Minter::admit`](evermint_core::port::Minter::admit). The admission is an
    /// [`IssuerPermit`], unless the mint is to fail now.
    pub fn admit_due(self: Arc<Self>, mint: DueMint<'_>) -> BoxFuture<'static, Admission> {
        // A first mint does not wait for an issuer that is down, so that its failure is reported
        // immediately.
        let fails_now = mint.is_first && self.is_down(mint.requester);

        // A person is waiting for this mint, so an open circuit breaker allows its next probe now.
        if mint.is_attended || (mint.is_first && !fails_now) {
            self.expedite(Some(mint.requester));
        }
        if fails_now {
            return Box::pin(ready(Box::new(()) as Admission));
        }

        let urgency = Urgency {
            priority: mint.priority,
            needed_by: mint.needed_by,
        };
        let requester = mint.requester.clone();
        let is_timed = mint.is_attended || matches!(mint.config.replay, ReplayPolicy::Grace(_));
        Box::pin(async move {
            if requester.is_suspect && !is_timed {
                self.leave_probes_to_others(&requester).await;
            }
            Box::new(self.admit(requester, urgency).await) as Admission
        })
    }

    /// Waits until a request is admitted, without a time limit. While the issuer does not answer,
    /// only one mint at a time tests it, and the others wait.
    pub(crate) async fn admit(
        self: Arc<Self>,
        requester: Requester,
        urgency: Urgency,
    ) -> IssuerPermit {
        let lane = match urgency.priority {
            Priority::Background => Lane::Background,
            Priority::Awaited | Priority::Scheduled if requester.is_suspect => Lane::Suspect,
            Priority::Awaited | Priority::Scheduled => Lane::Regular,
        };

        // A suspect credential has had its own error, and its backoff sets the pace.
        let hastens_probes = urgency.priority == Priority::Awaited && !requester.is_suspect;
        tokio::select! {
            biased;
            never = self.hasten_probes(&requester), if hastens_probes => match never {},
            permit = self.admit_in(lane, &requester, urgency) => permit,
        }
    }

    /// A place among the readers whom the rate limit can serve in time.
    pub fn place_for_reader(&self, requester: &Requester) -> Option<Admission> {
        Some(Box::new(self.readers.take(&requester.workspace)?))
    }

    /// Lets a suspect credential wait while others probe an outage. Each failure would lengthen its
    /// own backoff, which outlasts the outage.
    pub(crate) async fn leave_probes_to_others(&self, requester: &Requester) {
        let until = Instant::now() + YIELD_MAX;
        while Instant::now() < until && locked(&self.breakers).has_other_probes(requester) {
            sleep(RECOVERY_POLL_INTERVAL).await;
        }
    }

    /// Keeps the pauses of the requester's breakers short, for as long as somebody is waiting.
    async fn hasten_probes(&self, requester: &Requester) -> Infallible {
        loop {
            locked(&self.breakers).limit_pauses(requester, AWAITED_PAUSE_MAX);
            // Each failed probe begins a new pause, which this has to see before it is over.
            sleep(AWAITED_PAUSE_MAX - RECOVERY_POLL_INTERVAL).await;
        }
    }

    /// Takes a mint through the steps in the module's documentation. It starts over if its app has
    /// no share left, or if a breaker or a guard begins to hold it back while it waits.
    async fn admit_in(
        self: &Arc<Self>,
        lane: Lane,
        requester: &Requester,
        urgency: Urgency,
    ) -> IssuerPermit {
        let workspace = &requester.workspace;
        let is_background = !matches!(lane, Lane::Regular);

        // The turn in the queue of the mint's own OAuth app, which it joins only if it gets no
        // share.
        let mut app_turn = None;
        loop {
            // If a breaker is still open, this mint is its probe. Other mints wait for the result,
            // so it gets the regular priority.
            let probe_turns = self.wait_for_breakers(lane, requester, urgency).await;
            let is_probe = !probe_turns.is_empty();
            let (lane, guard_turn) = if is_probe {
                (Lane::Regular, None)
            } else {
                (lane, self.guards.wait(requester, urgency).await)
            };

            let background_turn = match lane {
                Lane::Regular => None,
                Lane::Suspect => Some(self.suspects.wait(workspace.clone(), urgency).await),
                Lane::Background => Some(self.unawaited.wait(workspace.clone(), urgency).await),
            };
            let mut background_slot = None;
            if background_turn.is_some() {
                background_slot = Arc::clone(&self.background_slots)
                    .acquire_owned()
                    .await
                    .ok();
            }

            let turn = lane.wait_in(&self.queue, requester, urgency).await;
            let risk = self.guards.try_take(requester, urgency.priority);
            if risk.is_none() && !is_probe {
                app_turn = None;
                continue;
            }
            let Some(share) = self.shares.try_take(requester) else {
                // The app has used up its shares. Let the mints of other apps pass, and wait in the
                // app's own queue. `background_turn` is kept, so that only one mint of each
                // background queue waits here.
                drop((turn, background_slot, probe_turns, guard_turn, risk));
                if app_turn.is_none() {
                    app_turn = Some(
                        lane.wait_in(&self.shares.queue(requester), requester, urgency)
                            .await,
                    );
                }
                self.shares.room(requester).await;

                // The other mints of the app must not wait behind one with a lower priority.
                if is_background {
                    app_turn = None;
                }
                continue;
            };

            app_turn = None;
            if let Some(mut permit) = self.next_permit(requester).await {
                permit.share = Some(share);
                permit._background_slot = background_slot;
                permit._risk = risk;
                return permit;
            }
        }
    }

    /// Waits until each breaker of the requester is closed or allows a probe. Returns the heads of
    /// the queues of those that are still open.
    async fn wait_for_breakers(
        &self,
        lane: Lane,
        requester: &Requester,
        urgency: Urgency,
    ) -> Vec<QueueHead> {
        let mut turns = Vec::new();
        for scope in scopes(Some(requester)) {
            let Some(queue) = locked(&self.breakers).queue(&scope) else {
                continue;
            };
            let turn = lane.wait_in(&queue, requester, urgency).await;

            // Another request can close the breaker before its backoff is over.
            while let Err(wait) = self.peek([scope.clone()]) {
                sleep(wait.min(RECOVERY_POLL_INTERVAL)).await;
            }
            if locked(&self.breakers).queue(&scope).is_some() {
                turns.push(turn);
            }
        }
        turns
    }

    /// Waits for a slot and the rate limit, for the mint at the head of the queue. `None` if one of
    /// its breakers has opened meanwhile: it then has to give up its turn to mints that this
    /// breaker does not block.
    async fn next_permit(self: &Arc<Self>, requester: &Requester) -> Option<IssuerPermit> {
        let group = locked(&self.rate).next_group(Instant::now());
        if let Some(start) = group {
            sleep_until(start).await;
        }
        loop {
            match Arc::clone(self).enter(Some(requester), WAIT_MAX).await {
                Ok(permit) => return Some(permit),
                Err(LimitError::Unavailable(_)) => return None,
                Err(LimitError::RateLimited(wait)) => sleep(wait).await,
                Err(LimitError::Busy) => {}
            }
        }
    }

    /// Waits until a circuit breaker of the requester is open, and describes the outage.
    pub async fn outage(self: Arc<Self>, requester: Requester) -> Outage {
        let signal = if requester.is_suspect {
            &self.suspects_breaker_opened
        } else {
            &self.breaker_opened
        };

        // Every queued mint waits here, and there can be 100,000 of them, so this must not poll.
        let reach = loop {
            let opened = signal.notified();
            if let Some(reach) = locked(&self.breakers).outage(&requester) {
                break reach;
            }
            opened.await;
        };

        Outage {
            cause: format!(
                "its recent requests to {} failed, so its circuit breaker is open",
                self.issuer
            ),
            is_of_one_app: reach == Reach::OneApp,
            is_lasting: locked(&self.breakers).is_lasting(&requester, Instant::now()),
        }
    }

    /// Lets the next request probe a failing issuer now, because a person is waiting for it.
    pub fn expedite(&self, requester: Option<&Requester>) {
        locked(&self.breakers).expedite(requester, Instant::now());
    }

    /// Whether a circuit breaker of the requester is open, for another reason than a rate limit.
    pub(crate) fn is_down(&self, requester: &Requester) -> bool {
        locked(&self.breakers).outage(requester).is_some()
    }

    /// Like [`enter`](Self::enter), but first waits briefly for a probe that is in flight. Of two
    /// logins directly after an outage, one would otherwise fail because the other one is the
    /// probe.
    pub(crate) async fn enter_after_probe(
        self: Arc<Self>,
        requester: Option<&Requester>,
        max_wait: Duration,
    ) -> Result<IssuerPermit, LimitError> {
        let deadline = Instant::now() + max_wait;

        // A few broken grants can open a breaker briefly. Wait for the end of such a pause, so that
        // it does not fail the first mint of a healthy grant.
        if requester.is_some()
            && !self.is_probing(requester)
            && let Err(pause) = self.peek(scopes(requester))
            && pause <= max_wait.min(PROBE_WAIT)
        {
            sleep(pause).await;
        }

        let probe_deadline = deadline.min(Instant::now() + PROBE_WAIT);
        while self.is_probing(requester) && Instant::now() < probe_deadline {
            sleep(PROBE_POLL_INTERVAL).await;
        }

        self.enter(requester, deadline - Instant::now()).await
    }

    fn is_probing(&self, requester: Option<&Requester>) -> bool {
        locked(&self.breakers).any(requester, Breaker::is_probing)
    }

    fn peek(&self, scopes: impl IntoIterator<Item = Scope>) -> Result<(), Duration> {
        locked(&self.breakers).peek(scopes, Instant::now())
    }

    /// Waits until the request is admitted, at most for `max_wait`.
    ///
    /// # Errors
    /// [`LimitError`].
    pub(crate) async fn enter(
        self: Arc<Self>,
        requester: Option<&Requester>,
        max_wait: Duration,
    ) -> Result<IssuerPermit, LimitError> {
        let deadline = Instant::now() + max_wait;

        // Fail early while a breaker is open, without taking a slot or a part of the rate.
        self.peek(scopes(requester))
            .map_err(LimitError::Unavailable)?;

        let slot = timeout_at(deadline, Arc::clone(&self.slots).acquire_owned()).await;
        let slot = slot
            .map_err(|_| LimitError::Busy)?
            .expect("the semaphore is never closed");

        let now = Instant::now();
        let wait = locked(&self.rate)
            .reserve(now, deadline - now)
            .map_err(LimitError::RateLimited)?;
        if !wait.is_zero() {
            sleep(wait).await;
        }

        // A breaker may have opened during the waits.
        let entered = locked(&self.breakers).enter(requester, Instant::now());
        let probed = entered.map_err(LimitError::Unavailable)?;
        Ok(IssuerPermit {
            limiter: self,
            requester: requester.cloned(),
            probed,
            share: None,
            _slot: slot,
            _background_slot: None,
            _risk: None,
        })
    }

    fn is_in_initial_state(&self) -> bool {
        locked(&self.breakers).is_in_initial_state()
    }
}

/// The priority of a mint.
#[derive(Clone, Copy)]
enum Lane {
    Regular,
    Suspect,
    Background,
}

impl Lane {
    async fn wait_in(
        self,
        queue: &Arc<UrgencyQueue>,
        requester: &Requester,
        urgency: Urgency,
    ) -> QueueHead {
        match self {
            Self::Regular | Self::Suspect => queue.wait(requester.workspace.clone(), urgency).await,
            Self::Background => queue.wait_last().await,
        }
    }
}

/// An admitted request. Frees its slot when it is dropped.
#[derive(Debug)]
pub struct IssuerPermit {
    limiter: Arc<IssuerLimiter>,
    requester: Option<Requester>,
    /// The breakers for which this request is the probe; empty after the result was reported.
    probed: Vec<Scope>,
    /// `None` for a request that did not wait in the queue.
    share: Option<Share>,
    _slot: OwnedSemaphorePermit,
    _background_slot: Option<OwnedSemaphorePermit>,
    _risk: Option<Risk>,
}

impl IssuerPermit {
    /// Whether it is for requests to this issuer.
    pub(crate) fn is_for(&self, limiter: &Arc<IssuerLimiter>) -> bool {
        Arc::ptr_eq(&self.limiter, limiter)
    }

    /// Whether the request's grant can be lost with its response.
    pub(crate) fn risks_grant(&self) -> bool {
        self.requester.as_ref().is_some_and(|r| r.risks_grant)
    }

    /// The issuer has granted the request.
    pub fn succeeded(self) {
        if let Some(requester) = &self.requester {
            self.limiter.guards.succeeded(requester);
        }
        self.responded(ScopedBreakers::succeeded);
    }

    /// The issuer has refused the request. If a breaker stays open, the next mint probes it.
    pub fn refused(self) {
        if let Some(requester) = &self.requester {
            self.limiter.guards.refused(requester);
        }
        self.responded(ScopedBreakers::refused);
    }

    fn responded(self, count: fn(&mut ScopedBreakers, Option<&Requester>) -> bool) {
        if let Some(share) = &self.share {
            share.set_responded(true);
        }
        let has_recovered = count(&mut locked(&self.limiter.breakers), self.requester.as_ref());
        if has_recovered {
            tracing::info!(issuer = self.limiter.issuer, "issuer has recovered");
        }
    }

    /// The issuer answered that the app has exceeded a rate limit.
    pub(crate) fn throttled(mut self) {
        let Some(requester) = self.requester.take() else {
            return self.succeeded();
        };
        self.probed.clear();
        if let Some(share) = &self.share {
            share.set_responded(true);
        }

        let backoff = locked(&self.limiter.breakers).throttled(&requester, Instant::now());
        if let Some(backoff) = backoff {
            tracing::warn!(
                issuer = self.limiter.issuer,
                workspace = requester.workspace.as_str(),
                backoff_ms = millis(backoff),
                "issuer limits the rate; pausing the requests of this OAuth app"
            );
        }
    }

    /// The request did not reach the issuer, so its content cannot be the cause.
    pub fn failed_to_connect(mut self) {
        self.requester = None;
        self.failed();
    }

    /// The issuer did not answer, or answered with a server error.
    pub fn failed(mut self) {
        if let Some(share) = &self.share {
            share.set_responded(false);
        }
        let probed = std::mem::take(&mut self.probed);
        let blamed = self.requester.as_ref();
        let backoff = locked(&self.limiter.breakers).failed(blamed, &probed, Instant::now());
        if let Some(blamed) = blamed {
            let limiter = &self.limiter;
            limiter.guards.failed(blamed, limiter.is_down(blamed));
        }
        let Some(backoff) = backoff else {
            return;
        };

        self.limiter.suspects_breaker_opened.notify_waiters();
        if !is_suspect(blamed) {
            self.limiter.breaker_opened.notify_waiters();
        }
        tracing::warn!(
            issuer = self.limiter.issuer,
            workspace = blamed.map(|blamed| blamed.workspace.as_str()),
            backoff_ms = millis(backoff),
            "issuer does not answer; pausing requests"
        );
    }
}

impl Drop for IssuerPermit {
    fn drop(&mut self) {
        locked(&self.limiter.breakers).abandoned(&self.probed, Instant::now());
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
