//! Limits the requests to each issuer: concurrency, rate, and a circuit breaker. So a slow or failed
//! issuer does not delay the mints of others.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::time::{UnixMs, millis};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::config::Config;
use crate::limits::breaker::{AdmittedAs, Breaker, BreakerRules};
use crate::limits::queue::UrgencyQueue;

/// Maximum number of issuers with a state. Above it, idle ones are removed.
const ISSUERS_MAX: usize = 1024;

/// The limiters of all issuers, by host and port.
#[derive(Debug)]
pub(crate) struct IssuerLimiters {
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
    pub(crate) fn new(config: &Config) -> Self {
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

    /// The known issuers, and whether their circuit breaker is open.
    pub(crate) fn breakers(&self) -> Vec<(String, bool)> {
        let limiters = locked(&self.limiters);
        let is_open = |limiter: &IssuerLimiter| locked(&limiter.breaker).is_open();
        limiters
            .iter()
            .map(|(issuer, limiter)| (issuer.clone(), is_open(limiter)))
            .collect()
    }

    /// The limiter of one issuer.
    pub(crate) fn for_issuer(&self, authority: &str) -> Arc<IssuerLimiter> {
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

/// How long a request waits for the result of another request's probe, and how often it checks. An issuer that has
/// recovered usually responds well within this time.
const PROBE_WAIT: Duration = Duration::from_secs(2);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// At their rate limits, all issuers admit mints at the same moments, with this interval. Mints that start together share
/// messages and syncs. A longer interval saves more CPU time, but its larger groups delay reads.
const GROUP_INTERVAL: Duration = Duration::from_millis(100);

/// Limits the requests to one issuer.
#[derive(Debug)]
pub(crate) struct IssuerLimiter {
    issuer: String,
    /// Orders the mints that wait. Only its head competes for a slot.
    queue: Arc<UrgencyQueue>,
    slots: Arc<Semaphore>,
    /// Keep-alives are mints that only prevent an unused grant from expiring. They wait here, and only the head of this
    /// queue joins `queue`.
    keep_alives: Arc<UrgencyQueue>,
    /// Three quarters of the slots, so that the others are free for a login or a reader.
    keep_alive_slots: Arc<Semaphore>,
    rate: Mutex<RateLimit>,
    breaker: Mutex<Breaker>,
    breaker_opened: Notify,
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
            keep_alives: Arc::default(),
            keep_alive_slots: Arc::new(Semaphore::new(
                (limits.concurrency as usize * 3 / 4).max(1),
            )),
            rate: Mutex::new(limits.rate),
            breaker: Mutex::new(Breaker::new(limits.breaker)),
            breaker_opened: Notify::new(),
        }
    }

    /// Waits until a request is admitted, without a time limit. While the issuer does not answer, only the most urgent
    /// mint tests it, and the others wait.
    pub(crate) async fn admit(
        self: Arc<Self>,
        workspace: Workspace,
        needed_by: UnixMs,
    ) -> IssuerPermit {
        let _turn = self.queue.wait(workspace, needed_by).await;
        self.next_permit().await
    }

    /// Like [`admit`](Self::admit), with a lower priority than every other mint.
    pub(crate) async fn admit_keep_alive(
        self: Arc<Self>,
        workspace: Workspace,
        needed_by: UnixMs,
    ) -> IssuerPermit {
        let _first = self.keep_alives.wait(workspace, needed_by).await;
        let slot = Arc::clone(&self.keep_alive_slots).acquire_owned().await;
        let _turn = self.queue.wait_last().await;
        let mut permit = self.next_permit().await;
        permit._keep_alive_slot = slot.ok();
        permit
    }

    async fn next_permit(self: Arc<Self>) -> IssuerPermit {
        let group = locked(&self.rate).next_group(Instant::now());
        if let Some(start) = group {
            sleep_until(start).await;
        }
        loop {
            match Arc::clone(&self).enter(WAIT_MAX).await {
                Ok(permit) => return permit,
                // An expedited probe can close the breaker before its backoff is over.
                Err(LimitError::Unavailable(wait)) => sleep(wait.min(RECOVERY_POLL_INTERVAL)).await,
                Err(LimitError::RateLimited(wait)) => sleep(wait).await,
                Err(LimitError::Busy) => {}
            }
        }
    }

    /// Waits until the circuit breaker is open, and describes the outage.
    pub(crate) async fn outage(self: Arc<Self>) -> String {
        // Every queued mint waits here, and there can be 100,000 of them, so this must not poll.
        loop {
            let opened = self.breaker_opened.notified();
            if self.is_down() {
                break;
            }
            opened.await;
        }

        format!(
            "its recent requests to {} failed, so its circuit breaker is open",
            self.issuer
        )
    }

    /// Lets the next request probe a failing issuer now, because a person is waiting for it.
    pub(crate) fn expedite(&self) {
        locked(&self.breaker).expedite(Instant::now());
    }

    /// Whether the issuer did not answer the last requests.
    pub(crate) fn is_down(&self) -> bool {
        locked(&self.breaker).is_open()
    }

    /// Like [`enter`](Self::enter), but first waits briefly for a probe that is in flight. Of two logins directly after
    /// an outage, one would otherwise fail because the other one is the probe.
    pub(crate) async fn enter_after_probe(
        self: Arc<Self>,
        max_wait: Duration,
    ) -> Result<IssuerPermit, LimitError> {
        let began = Instant::now();
        while self.is_probing() && began.elapsed() < max_wait.min(PROBE_WAIT) {
            sleep(PROBE_POLL_INTERVAL).await;
        }

        self.enter(max_wait.saturating_sub(began.elapsed())).await
    }

    fn is_probing(&self) -> bool {
        locked(&self.breaker).is_probing()
    }

    /// Waits until the request is admitted, at most for `max_wait`.
    ///
    /// # Errors
    /// [`LimitError`].
    pub(crate) async fn enter(
        self: Arc<Self>,
        max_wait: Duration,
    ) -> Result<IssuerPermit, LimitError> {
        let deadline = Instant::now() + max_wait;

        // Fail early while the breaker is open, without taking a slot or a part of the rate.
        let peeked = locked(&self.breaker).peek(Instant::now());
        peeked.map_err(LimitError::Unavailable)?;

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

        // The breaker may have opened during the waits.
        let entered = locked(&self.breaker).enter(Instant::now());
        let entry = entered.map_err(LimitError::Unavailable)?;
        Ok(IssuerPermit {
            limiter: self,
            entry: Some(entry),
            _slot: slot,
            _keep_alive_slot: None,
        })
    }

    fn is_in_initial_state(&self) -> bool {
        locked(&self.breaker).is_in_initial_state()
    }
}

/// An admitted request. Frees its slot when it is dropped.
#[derive(Debug)]
pub(crate) struct IssuerPermit {
    limiter: Arc<IssuerLimiter>,
    /// `None` after the result was reported.
    entry: Option<AdmittedAs>,
    _slot: OwnedSemaphorePermit,
    _keep_alive_slot: Option<OwnedSemaphorePermit>,
}

impl IssuerPermit {
    /// Whether it is for requests to this issuer.
    pub(crate) fn is_for(&self, limiter: &Arc<IssuerLimiter>) -> bool {
        Arc::ptr_eq(&self.limiter, limiter)
    }

    /// The issuer answered.
    pub(crate) fn succeeded(mut self) {
        self.entry = None;
        let has_recovered = locked(&self.limiter.breaker).succeeded();
        if has_recovered {
            tracing::info!(issuer = self.limiter.issuer, "issuer has recovered");
        }
    }

    /// The issuer did not answer, or answered with a server error.
    pub(crate) fn failed(mut self) {
        self.entry = None;
        let backoff = locked(&self.limiter.breaker).failed(Instant::now());
        if let Some(backoff) = backoff {
            self.limiter.breaker_opened.notify_waiters();
            let backoff_ms = millis(backoff);
            tracing::warn!(
                issuer = self.limiter.issuer,
                backoff_ms,
                "issuer does not answer; pausing requests"
            );
        }
    }
}

impl Drop for IssuerPermit {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            locked(&self.limiter.breaker).abandoned(entry, Instant::now());
        }
    }
}

/// A rate limiter with the generic cell rate algorithm (GCRA).
#[derive(Clone, Copy, Debug)]
struct RateLimit {
    interval: Duration,
    /// How far reservations may be ahead of the clock without waiting.
    burst: Duration,
    /// The theoretical arrival time of the next request; `None` before the first one.
    next: Option<Instant>,
    /// The start of the first group; the same for all issuers.
    first_group: Instant,
}

impl RateLimit {
    fn new(per_minute: u32) -> Self {
        let interval = Duration::from_secs(60) / per_minute.max(1);
        Self {
            interval,
            burst: Duration::from_secs(1).saturating_sub(interval),
            next: None,
            first_group: Instant::now(),
        }
    }

    /// The start of the first group in which a slot is free; `None` if a slot is free now. The group starts earlier if
    /// a slot would otherwise be lost.
    fn next_group(&self, now: Instant) -> Option<Instant> {
        let next = self.next.filter(|next| *next > now + self.burst)?;
        let free = next - self.burst - self.first_group;
        let groups = millis(free).div_ceil(millis(GROUP_INTERVAL));
        let start = Duration::from_millis(groups * millis(GROUP_INTERVAL));
        Some(next.min(self.first_group + start))
    }

    /// Reserves the next slot and returns the time to wait for it.
    ///
    /// # Errors
    /// The time to wait, if it is longer than `max_wait`. Then nothing is reserved.
    fn reserve(&mut self, now: Instant, max_wait: Duration) -> Result<Duration, Duration> {
        let slot = self.next.map_or(now, |next| next.max(now));
        let wait = (slot - now).saturating_sub(self.burst);
        if wait > max_wait {
            return Err(wait);
        }
        self.next = Some(slot + self.interval);
        Ok(wait)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;

    use super::*;

    fn limiters(change: impl FnOnce(&mut Config)) -> IssuerLimiters {
        let mut config = Config::default();
        change(&mut config);
        IssuerLimiters::new(&config)
    }

    const LONG_WAIT: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn no_more_than_the_limit_run_at_once_and_all_get_their_turn() {
        let limiters = limiters(|c| c.concurrency = 3);
        let (running, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let began = Instant::now();
        join_all((0..12).map(|_| async {
            let pass = limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap();
            let now = running.fetch_add(1, Ordering::SeqCst) + 1;
            most.fetch_max(now, Ordering::SeqCst);
            sleep(Duration::from_secs(1)).await;
            running.fetch_sub(1, Ordering::SeqCst);
            pass.succeeded();
        }))
        .await;
        assert_eq!(most.load(Ordering::SeqCst), 3);
        assert_eq!(began.elapsed(), Duration::from_secs(4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_during_a_probe_is_admitted_only_if_the_probe_succeeds() {
        for has_recovered in [true, false] {
            let limiters = limiters(|c| c.breaker_failures = 1);
            limiters
                .for_issuer("a")
                .enter(LONG_WAIT)
                .await
                .unwrap()
                .failed();
            limiters.for_issuer("a").expedite();
            let probe = limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap();

            let second = tokio::spawn(limiters.for_issuer("a").enter_after_probe(LONG_WAIT));
            sleep(Duration::from_millis(300)).await;
            if has_recovered {
                probe.succeeded();
            } else {
                probe.failed();
            }

            assert_eq!(second.await.unwrap().is_ok(), has_recovered);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn queued_mints_sleep_until_the_breaker_opens() {
        let limiters = limiters(|c| c.breaker_failures = 2);
        let polls = Arc::new(AtomicUsize::new(0));
        let waiting = [(); 3].map(|()| {
            let polls = Arc::clone(&polls);
            let mut outage = Box::pin(limiters.for_issuer("a").outage());
            tokio::spawn(std::future::poll_fn(move |context| {
                polls.fetch_add(1, Ordering::SeqCst);
                outage.as_mut().poll(context)
            }))
        });

        limiters
            .for_issuer("a")
            .enter(LONG_WAIT)
            .await
            .unwrap()
            .failed();
        sleep(Duration::from_secs(60)).await;
        assert_eq!(polls.load(Ordering::SeqCst), waiting.len());
        assert!(!waiting.iter().any(|task| task.is_finished()));

        limiters
            .for_issuer("a")
            .enter(LONG_WAIT)
            .await
            .unwrap()
            .failed();
        sleep(Duration::from_millis(1)).await;
        assert!(waiting.iter().all(|task| task.is_finished()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_issuer_does_not_delay_another() {
        let limiters = limiters(|c| c.concurrency = 1);
        let _slow = limiters.for_issuer("slow").enter(LONG_WAIT).await.unwrap();
        let began = Instant::now();
        limiters.for_issuer("fast").enter(LONG_WAIT).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_keep_the_rate_after_a_burst() {
        let limiters = limiters(|c| {
            c.requests_per_minute = 600;
            c.concurrency = 1000;
        });
        let began = Instant::now();
        for _ in 0..30 {
            limiters
                .for_issuer("a")
                .enter(LONG_WAIT)
                .await
                .unwrap()
                .succeeded();
        }
        // Ten requests at once, then ten per second.
        assert_eq!(began.elapsed().as_millis() / 100, 20);
    }

    /// How long a mint waits behind 1,000 more urgent ones of workspace `a`, at an issuer that takes a second.
    async fn wait_behind(are_keep_alives: bool, workspace: &str, is_keep_alive: bool) -> Duration {
        let limiter = limiters(|_| ()).for_issuer("issuer");
        let admit = |workspace: &str, is_keep_alive: bool, needed_by| {
            let (limiter, workspace) = (Arc::clone(&limiter), workspace.parse().unwrap());
            async move {
                if is_keep_alive {
                    limiter.admit_keep_alive(workspace, needed_by).await
                } else {
                    limiter.admit(workspace, needed_by).await
                }
            }
        };
        let mut backlog = tokio::task::JoinSet::new();
        for _ in 0..1_000 {
            let permit = admit("a", are_keep_alives, UnixMs(0));
            backlog.spawn(async {
                let _permit = permit.await;
                sleep(Duration::from_secs(1)).await;
            });
        }
        sleep(Duration::from_millis(2_500)).await;
        let began = Instant::now();
        admit(workspace, is_keep_alive, UnixMs(1)).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn keep_alives_delay_no_other_mint_and_no_workspace_starves_another() {
        assert_eq!(wait_behind(true, "a", false).await, Duration::ZERO);
        assert!(wait_behind(true, "b", true).await < Duration::from_secs(1));
        assert!(wait_behind(false, "b", false).await < Duration::from_secs(1));
        assert!(wait_behind(false, "a", false).await > Duration::from_secs(50));
    }

    /// The times at which an issuer admits `count` mints, in milliseconds after `began`.
    async fn admissions(limiter: Arc<IssuerLimiter>, count: usize, began: Instant) -> Vec<u128> {
        let mut times = Vec::new();
        for _ in 0..count {
            Arc::clone(&limiter)
                .admit(Workspace::default_workspace(), UnixMs(0))
                .await
                .succeeded();
            times.push(began.elapsed().as_millis());
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn issuers_at_their_limits_admit_mints_at_the_same_moments() {
        // A burst of 50 requests, then one every 20 ms.
        let limiters = limiters(|c| c.requests_per_minute = 3_000);
        let began = Instant::now();
        let later = async {
            sleep(Duration::from_millis(30)).await;
            admissions(limiters.for_issuer("b"), 65, began).await
        };
        let (mut a, mut b) = tokio::join!(admissions(limiters.for_issuer("a"), 65, began), later);
        a.dedup();
        b.dedup();
        assert_eq!(a, [0, 100, 200, 300]);
        assert_eq!(b, [30, 100, 200, 300, 400]);
    }

    #[tokio::test(start_paused = true)]
    async fn groups_neither_lower_nor_raise_the_rate() {
        for per_minute in [1, 50, 70, 100, 130, 600, 6_000] {
            let limiters = limiters(|c| c.requests_per_minute = per_minute);
            let count = 10 * per_minute as usize + 1;
            let times = admissions(limiters.for_issuer("a"), count, Instant::now()).await;
            // The burst is one second of requests.
            let last = times[count - 1];
            assert!((599_000..601_000).contains(&last), "{per_minute}: {last}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slot_beyond_the_tickets_end_is_not_waited_for() {
        let limiters = limiters(|c| c.requests_per_minute = 1);
        limiters
            .for_issuer("a")
            .enter(LONG_WAIT)
            .await
            .unwrap()
            .succeeded();
        let began = Instant::now();
        let shut = limiters
            .for_issuer("a")
            .enter(Duration::from_secs(5))
            .await
            .unwrap_err();
        assert!(
            matches!(shut, LimitError::RateLimited(wait) if wait > Duration::from_secs(50)),
            "{shut:?}"
        );
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_that_does_not_come_is_not_waited_for_any_longer() {
        let limiters = limiters(|c| c.concurrency = 1);
        let _slow = limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap();
        let began = Instant::now();
        let shut = limiters.for_issuer("a").enter(Duration::from_secs(5)).await;
        assert_eq!(shut.unwrap_err(), LimitError::Busy);
        assert_eq!(began.elapsed(), Duration::from_secs(5));
    }

    #[tokio::test(start_paused = true)]
    async fn an_issuer_that_is_down_is_left_alone_and_then_probed() {
        let limiters = limiters(|c| c.breaker_failures = 2);
        for _ in 0..2 {
            limiters
                .for_issuer("a")
                .enter(LONG_WAIT)
                .await
                .unwrap()
                .failed();
        }
        let shut = limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap_err();
        assert_eq!(shut, LimitError::Unavailable(Duration::from_secs(2)));
        sleep(Duration::from_secs(2)).await;
        let probe = limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap();
        assert!(limiters.for_issuer("a").enter(LONG_WAIT).await.is_err());
        drop(probe);
        limiters
            .for_issuer("a")
            .enter(LONG_WAIT)
            .await
            .unwrap()
            .succeeded();
        limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn one_mint_tests_an_issuer_that_is_down_and_the_others_follow_when_it_is_back() {
        let limiters = limiters(|c| c.breaker_failures = 1);
        limiters
            .for_issuer("a")
            .enter(LONG_WAIT)
            .await
            .unwrap()
            .failed();
        let tests = AtomicUsize::new(0);
        let began = Instant::now();
        join_all((0..100).map(|n| {
            let (limiter, tests) = (limiters.for_issuer("a"), &tests);
            async move {
                let permit = limiter
                    .admit(Workspace::default_workspace(), UnixMs(100 - n))
                    .await;
                // The issuer is back after a minute.
                if began.elapsed() > Duration::from_secs(60) {
                    return permit.succeeded();
                }
                tests.fetch_add(1, Ordering::SeqCst);
                permit.failed();
            }
        }))
        .await;
        let tests = tests.load(Ordering::SeqCst);
        assert!((3..=6).contains(&tests), "{tests} requests in a minute");
        assert!(began.elapsed() < Duration::from_secs(95));
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_comes_back_when_its_request_is_dropped() {
        let limiters = limiters(|c| c.concurrency = 1);
        drop(limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap());
        let held = limiters.for_issuer("a").enter(LONG_WAIT).await.unwrap();
        let limiter = limiters.for_issuer("a");
        let waiting = tokio::time::timeout(Duration::from_secs(1), limiter.enter(LONG_WAIT));
        assert!(waiting.await.is_err());
        drop(held);
        assert!(limiters.for_issuer("a").enter(LONG_WAIT).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn quiet_issuers_are_forgotten_and_those_that_are_down_are_not() {
        let limiters = limiters(|c| c.breaker_failures = 1);
        limiters
            .for_issuer("down")
            .enter(LONG_WAIT)
            .await
            .unwrap()
            .failed();
        for n in 0..2 * ISSUERS_MAX {
            limiters.for_issuer(&format!("host-{n}"));
        }
        assert!(locked(&limiters.limiters).len() <= ISSUERS_MAX);
        assert!(limiters.for_issuer("down").enter(LONG_WAIT).await.is_err());
    }
}
