//! Lets tasks wait until [`Admissions`] starts their requests. So a slow or failed issuer does not
//! delay the mints of others.

use std::collections::{BTreeMap, HashMap};
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use evermint_core::losses::{GrantSource, Losses};
use evermint_core::mint::{Admission, Blocked, DueMint, Outage};
use evermint_core::requester::Requester;
use evermint_core::time::{UnixMs, millis};
use evermint_runtime::lock;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::config::Config;
use crate::limits::admissions::{Admissions, Next, Started};
use crate::limits::queue::Place;
use crate::limits::reader_places::ReaderPlaces;
pub(crate) use crate::limits::request::{Hold, Outcome};
use crate::limits::request::{Host, Request};
use crate::limits::scoped_breakers::{Group, ScopedBreakers};

/// The number of issuers above which idle ones are removed.
const ISSUERS_MAX: usize = 1024;

/// How long a direct request waits for a circuit breaker, and how often it checks. An issuer that
/// has recovered usually responds to its probe well within this time.
const PROBE_WAIT: Duration = Duration::from_secs(2);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The limiters of all issuers, by host and port.
#[derive(Debug)]
pub struct IssuerLimiters {
    driver: Arc<Driver>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    limiters: HashMap<Host, Arc<IssuerLimiter>>,
    /// How many were in use at the last removal of idle ones.
    in_use: usize,
}

#[derive(Debug)]
struct Driver(Mutex<Driven>);

#[derive(Debug)]
struct Driven {
    admissions: Admissions,
    tasks: BTreeMap<Place, (oneshot::Sender<IssuerPermit>, Arc<IssuerLimiter>)>,
    /// When the earliest timer fires.
    timer_at: Option<Instant>,
}

impl Driver {
    /// Applies a change, and then starts the requests that may start.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Driven, Instant) -> T) -> T {
        let mut driven = lock(&self.0);
        let now = Instant::now();
        let result = change(&mut driven, now);
        self.start_all(driven, now);
        result
    }

    fn start_all(self: &Arc<Self>, mut driven: MutexGuard<'_, Driven>, now: Instant) {
        let mut admitted = Vec::new();
        let wake_at = loop {
            match driven.admissions.next(now) {
                Next::Start(place, started) => {
                    let task = driven.tasks.remove(&place);
                    admitted.push((task.expect("each waiter has a task"), started));
                }
                Next::Wait(until) => break until,
            }
        };

        // A permit can be dropped outside of a runtime, while the process exits.
        if let Some(at) = wake_at
            && driven.timer_at.is_none_or(|set| set <= now || at < set)
            && let Ok(runtime) = Handle::try_current()
        {
            driven.timer_at = Some(at);
            let driver = Arc::downgrade(self);
            runtime.spawn(async move {
                sleep_until(at).await;
                if let Some(driver) = driver.upgrade() {
                    driver.update(|_, _| ());
                }
            });
        }
        drop(driven);

        // If its task has just left, the permit is dropped, which needs the lock.
        for ((task, limiter), started) in admitted {
            drop(task.send(IssuerPermit {
                limiter,
                started,
                outcome: Outcome::Abandoned,
            }));
        }
    }
}

impl IssuerLimiters {
    /// Applies the limits of `config` to each issuer.
    pub fn new(config: &Config) -> Self {
        let driven = Driven {
            admissions: Admissions::new(config, Instant::now()),
            tasks: BTreeMap::new(),
            timer_at: None,
        };
        Self {
            driver: Arc::new(Driver(Mutex::new(driven))),
            known: Mutex::default(),
        }
    }

    /// The known issuers, and whether enough requests in a row have failed to open a breaker.
    pub(crate) fn breakers(&self) -> Vec<(String, bool)> {
        let known = lock(&self.known);
        let is_open = |limiter: &IssuerLimiter| limiter.breakers(ScopedBreakers::is_issuer_failing);
        let limiters = known.limiters.values();
        limiters.map(|l| (l.host.to_string(), is_open(l))).collect()
    }

    /// Does the work of [`Minter::note_losses`](evermint_core::port::Minter::note_losses).
    pub fn note_losses(&self, losses: BTreeMap<GrantSource, Losses>, cluster_time: UnixMs) {
        self.driver
            .update(|driven, now| driven.admissions.note_losses(losses, cluster_time, now));
    }

    /// The limiter of one issuer.
    pub fn for_issuer(&self, authority: &str) -> Arc<IssuerLimiter> {
        let mut known = lock(&self.known);
        if let Some(limiter) = known.limiters.get(authority) {
            return Arc::clone(limiter);
        }

        if known.limiters.len() >= ISSUERS_MAX.max(2 * known.in_use) {
            known.limiters.retain(|host, limiter| {
                let is_idle = Arc::strong_count(limiter) == 1
                    && limiter.breakers(ScopedBreakers::is_in_initial_state);
                if is_idle {
                    lock(&self.driver.0).admissions.forget(host);
                }
                !is_idle
            });
            known.in_use = known.limiters.len();
        }

        let limiter = Arc::new(IssuerLimiter {
            host: authority.into(),
            driver: Arc::clone(&self.driver),
            readers: Arc::default(),
            breaker_opened: Default::default(),
        });
        let host = limiter.host.clone();
        known.limiters.insert(host, Arc::clone(&limiter));
        limiter
    }
}

/// Limits the requests to one issuer.
#[derive(Debug)]
pub struct IssuerLimiter {
    host: Host,
    driver: Arc<Driver>,
    readers: Arc<ReaderPlaces>,
    /// Wakes the mints that wait in `outage`. Suspect credentials have the second one, because
    /// their breakers can open every second while many healthy mints are queued.
    breaker_opened: [Notify; 2],
}

/// Removes a request that gives up.
struct Waiting<'a>(&'a Arc<Driver>, Place);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.update(|driven, _| {
            driven.admissions.leave(self.1);
            driven.tasks.remove(&self.1)
        });
    }
}

fn request_for(mint: DueMint<'_>) -> Request {
    Request {
        is_attended: mint.is_attended,
        ..Request::mint(mint.requester.clone(), mint.priority, mint.needed_by)
    }
}

impl IssuerLimiter {
    /// Does the work of [`Minter::admit`](evermint_core::port::Minter::admit). The admission is an
    /// [`IssuerPermit`], unless the mint is to fail now.
    pub fn admit_due(self: Arc<Self>, mint: DueMint<'_>) -> BoxFuture<'static, Admission> {
        // A first mint does not wait for an issuer that is down, so that its failure is reported
        // immediately.
        let request = request_for(mint);
        let fails_now = mint.is_first && self.is_down(&request);

        // A person is waiting for this mint, so an open circuit breaker allows its next probe now.
        let may_probe = mint.is_attended || (mint.is_first && !fails_now);
        if fails_now {
            if may_probe {
                self.expedite(Some(mint.requester));
            }
            return Box::pin(ready(Box::new(()) as Admission));
        }
        Box::pin(async move { Box::new(self.wait(request, may_probe).await) as Admission })
    }

    /// Waits until a request is admitted, without a time limit.
    async fn wait(self: &Arc<Self>, request: Request, expedites: bool) -> IssuerPermit {
        let (task, permit) = oneshot::channel();
        let place = self.driver.update(|driven, now| {
            if expedites {
                driven.admissions.expedite(&self.host, &request, now);
            }
            let place = driven.admissions.join(&self.host, request, now);
            driven.tasks.insert(place, (task, Arc::clone(self)));
            place
        });

        let _waiting = Waiting(&self.driver, place);
        permit.await.expect("a task stays until it gets its permit")
    }

    /// A place among the readers whom the rate limit can serve in time.
    pub fn place_for_reader(&self, requester: &Requester) -> Option<Admission> {
        let app = (requester.workspace.clone(), requester.app);
        let mut driven = lock(&self.driver.0);
        let issuer = driven.admissions.issuer(&self.host);
        let interval = issuer.interval(&app, Instant::now());
        drop(driven);
        Some(Box::new(self.readers.take(&app.0, interval)?))
    }

    /// Does the work of [`Minter::blocked`](evermint_core::port::Minter::blocked).
    pub(crate) fn blocked(&self, mint: DueMint<'_>) -> Option<Blocked> {
        self.hold(&request_for(mint)).map(|hold| hold.reason)
    }

    /// Waits until a circuit breaker of the mint is open, and describes the outage.
    pub fn outage(self: Arc<Self>, mint: DueMint<'_>) -> BoxFuture<'static, Outage> {
        Box::pin(self.outage_for(request_for(mint)))
    }

    async fn outage_for(self: Arc<Self>, request: Request) -> Outage {
        // Every queued mint waits here, and there can be 100,000 of them, so this must not poll.
        let group = loop {
            let opened = self.breaker_opened[usize::from(request.is_suspect())].notified();
            if let Some(group) = self.breakers(|breakers| breakers.outage(&request)) {
                break group;
            }
            opened.await;
        };

        Outage {
            cause: format!(
                "its recent requests to {} failed, so its circuit breaker is open",
                self.host
            ),
            is_of_one_app: matches!(group, Group::App(_)),
            is_lasting: self.breakers(|breakers| breakers.is_lasting(&request, Instant::now())),
        }
    }

    /// Lets the next request probe a failing issuer now, because a person is waiting for it.
    pub fn expedite(&self, requester: Option<&Requester>) {
        let request = Request::direct(requester);
        self.driver
            .update(|driven, now| driven.admissions.expedite(&self.host, &request, now));
    }

    /// Admits a request whose deadline is already running, after at most `max_wait`.
    ///
    /// # Errors
    /// What holds it back.
    pub(crate) async fn enter(
        self: Arc<Self>,
        requester: Option<&Requester>,
        max_wait: Duration,
    ) -> Result<IssuerPermit, Hold> {
        let request = Request::direct(requester);
        let deadline = Instant::now() + max_wait;

        // Of two logins directly after an outage, one would fail because the other one is the probe.
        // And the brief pause after a few broken grants must not fail the first mint of a healthy one.
        let breaker_deadline = deadline.min(Instant::now() + PROBE_WAIT);
        while let Some(hold) = self.hold(&request)
            && let Some(wait) = hold.wait
        {
            let now = Instant::now();
            match hold.reason {
                Blocked::Rate if now + wait <= deadline => break,
                Blocked::Rate => return Err(hold),
                _ if now < breaker_deadline && self.breakers(|b| b.is_probing(&request)) => {
                    sleep(PROBE_POLL_INTERVAL).await;
                }
                _ if requester.is_some() && now + wait <= breaker_deadline => sleep(wait).await,
                _ => return Err(hold),
            }
        }

        let permit = timeout_at(deadline, self.wait(request.clone(), false)).await;
        let busy = Hold::until_a_request_ends(Blocked::Slots);
        permit.map_err(|_| self.hold(&request).unwrap_or(busy))
    }

    fn hold(&self, request: &Request) -> Option<Hold> {
        let driven = lock(&self.driver.0);
        driven
            .admissions
            .blocked(&self.host, request, Instant::now())
    }

    /// Whether a circuit breaker of the request is open, for another reason than a rate limit.
    fn is_down(&self, request: &Request) -> bool {
        self.breakers(|breakers| breakers.outage(request).is_some())
    }

    fn breakers<T>(&self, inspect: impl FnOnce(&ScopedBreakers) -> T) -> T {
        let mut driven = lock(&self.driver.0);
        inspect(&driven.admissions.issuer(&self.host).breakers)
    }
}

/// An admitted request. Frees its slot when it is dropped.
#[derive(Debug)]
pub struct IssuerPermit {
    limiter: Arc<IssuerLimiter>,
    started: Started,
    outcome: Outcome,
}

impl IssuerPermit {
    /// Whether it is for requests to this issuer.
    pub(crate) fn is_for(&self, limiter: &Arc<IssuerLimiter>) -> bool {
        Arc::ptr_eq(&self.limiter, limiter)
    }

    /// Whether the request's grant can be lost with its response.
    pub(crate) fn risks_grant(&self) -> bool {
        let requester = self.started.request.requester.as_ref();
        requester.is_some_and(|requester| requester.risks_grant)
    }

    /// Ends the request, and tells the circuit breakers what it has shown about the issuer.
    pub fn report(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for IssuerPermit {
    fn drop(&mut self) {
        let (limiter, outcome) = (&self.limiter, self.outcome);
        let (pause, has_recovered) = limiter.driver.update(|Driven { admissions, .. }, now| {
            let is_failing =
                |all: &mut Admissions| all.issuer(&limiter.host).breakers.is_issuer_failing();
            let was_failing = is_failing(admissions);
            let pause = admissions.finish(&self.started, outcome, now);
            (pause, was_failing && !is_failing(admissions))
        });

        let (issuer, request) = (&*limiter.host, &self.started.request);
        if has_recovered {
            tracing::info!(issuer, "issuer has recovered");
        }
        let Some(backoff_ms) = pause.map(millis) else {
            return;
        };

        let blamed = request.requester.as_ref();
        let blamed = blamed.filter(|_| outcome != Outcome::Unreachable);
        let workspace = blamed.map(|blamed| blamed.workspace.as_str());
        if outcome == Outcome::Throttled {
            let message = "issuer limits the rate; pausing the requests of this OAuth app";
            return tracing::warn!(issuer, workspace, backoff_ms, "{message}");
        }

        let [regular, suspects] = &limiter.breaker_opened;
        suspects.notify_waiters();
        if blamed.is_none_or(|blamed| !blamed.is_suspect) {
            regular.notify_waiters();
        }
        tracing::warn!(
            issuer,
            workspace,
            backoff_ms,
            "issuer does not answer; pausing requests"
        );
    }
}

#[cfg(test)]
mod tests;
