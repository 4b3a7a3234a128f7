//! The capacity of one issuer: its *slots*, the simultaneous requests that `issuers.concurrency`
//! allows, its rate, and the queues of the requests that wait for nothing else.
//!
//! Requests that hang hold their slots until the deadline, and no circuit breaker opens before that.
//! So background mints and retries may use only three quarters of the slots. The last eighth goes
//! only to an app that has no request running, or that gets responses and has less than half.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::mint::Blocked;
use evermint_core::time::UnixMs;
use tokio::time::Instant;

use crate::config::Config;
use crate::limits::breaker::BreakerRules;
use crate::limits::queue::{Place, Queue};
use crate::limits::rate::{Pace, RateLimit};
use crate::limits::request::{App, Class, Hold, Outcome, Request};
use crate::limits::scoped_breakers::ScopedBreakers;

/// While other mints wait, background mints get one in this many turns. Otherwise, a long overload
/// would let unused grants expire.
const TURNS_PER_BACKGROUND: u32 = 20;

/// The limits that each issuer has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    slots: usize,
    pub(super) background_slots: usize,
    rate: RateLimit,
    breaker: BreakerRules,
}

impl Limits {
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        let slots = config.concurrency as usize;
        Self {
            slots,
            background_slots: (slots * 3 / 4).max(1),
            rate: RateLimit::new(config.requests_per_minute, now),
            breaker: BreakerRules {
                failures: config.breaker_failures,
                backoff: Duration::from_millis(config.breaker_backoff_ms),
                backoff_max: Duration::from_millis(config.breaker_backoff_max_ms),
            },
        }
    }
}

#[derive(Debug)]
pub(super) struct Issuer {
    limits: Limits,
    pub(super) breakers: ScopedBreakers,
    /// By [`Class`].
    queues: [Queue; 4],
    running: [usize; 4],
    /// The apps with a running mint.
    apps: BTreeMap<App, AppUsage>,
    paces: BTreeMap<App, Pace>,
    /// No request starts before this time, so that those at the rate limit start in groups.
    paused_until: Option<Instant>,
    turns_since_background: u32,
    last_class: Class,
}

#[derive(Debug, Default)]
struct AppUsage {
    running: usize,
    /// Whether the app's latest finished request got a response other than a server error.
    gets_responses: bool,
}

impl Issuer {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            breakers: ScopedBreakers::new(limits.breaker),
            queues: Default::default(),
            running: [0; 4],
            apps: BTreeMap::new(),
            paces: BTreeMap::new(),
            paused_until: None,
            turns_since_background: 0,
            last_class: Class::Suspect,
        }
    }

    pub(super) fn queue(&mut self, class: Class) -> &mut Queue {
        &mut self.queues[class as usize]
    }

    /// The time between two mints of an app at its rate limit.
    pub(super) fn interval(&self, app: &App, now: Instant) -> Duration {
        let paced = self.pace(app, now).map(|pace| pace.interval);
        self.limits.rate.interval.max(paced.unwrap_or_default())
    }

    fn pace(&self, app: &App, now: Instant) -> Option<&Pace> {
        self.paces.get(app).filter(|pace| !pace.has_ended(now))
    }

    /// Whether a 429 for the request needs no circuit breaker, because its app still gets tokens.
    pub(super) fn is_near_limit(&self, request: &Request, now: Instant) -> bool {
        let pace = request.app().and_then(|app| self.pace(&app, now));
        pace.is_some_and(|pace| pace.is_near_limit(now))
    }

    /// Whether the slots or the rate hold back all requests of a class.
    pub(super) fn hold(&self, class: Class, now: Instant) -> Option<Hold> {
        let [.., suspects, background] = self.running;
        if class >= Class::Suspect && suspects + background >= self.limits.background_slots {
            return Some(Hold::until_a_request_ends(Blocked::BackgroundShare));
        }
        if self.running.iter().sum::<usize>() >= self.limits.slots {
            return Some(Hold::until_a_request_ends(Blocked::Slots));
        }

        let paused_until = self.paused_until.filter(|until| now < *until);
        let until = paused_until.or(self.limits.rate.next_group(now))?;
        Hold::for_duration(Blocked::Rate, until - now)
    }

    /// Whether an app has to wait with its next mint, because of its pace or its share of the slots.
    pub(super) fn hold_app(&self, app: &App, now: Instant) -> Option<Hold> {
        let pace = self.pace(app, now).map(|pace| pace.wait(now));
        if let Some(hold) = Hold::for_duration(Blocked::Throttled, pace.unwrap_or_default()) {
            return Some(hold);
        }

        let usage = self.apps.get(app)?;
        let may_use_reserve = usage.gets_responses && usage.running < self.limits.slots / 2;
        let has_room = self.unreserved_slots() > 0 || may_use_reserve;
        (!has_room).then(|| Hold::until_a_request_ends(Blocked::AppShare))
    }

    fn unreserved_slots(&self) -> usize {
        let [_, mints @ ..] = self.running;
        let unreserved = self.limits.slots - self.limits.slots / 8;
        unreserved.saturating_sub(mints.iter().sum())
    }

    /// The apps that may have been waiting for the slot that has just become free.
    pub(super) fn apps_with_new_room(&self) -> impl Iterator<Item = &App> {
        let apps = (self.unreserved_slots() == 1).then(|| self.apps.keys());
        apps.into_iter().flatten()
    }

    /// The request whose turn it is.
    ///
    /// # Errors
    /// When the rate allows the next one; `None` if only another event can bring one.
    pub(super) fn head(
        &mut self,
        now: Instant,
        cluster_time: Option<UnixMs>,
    ) -> Result<Place, Option<Instant>> {
        // Retries get at most every second turn.
        let mut order = [
            Class::Direct,
            Class::Regular,
            Class::Suspect,
            Class::Background,
        ];
        if self.last_class == Class::Regular {
            order.swap(1, 2);
        }
        if self.turns_since_background + 1 >= TURNS_PER_BACKGROUND {
            order[1..].rotate_right(1);
        }

        for class in order {
            let queue = &self.queues[class as usize];
            match self.hold(class, now).map(|hold| hold.wait) {
                _ if queue.is_empty() => {}
                None => return queue.head(cluster_time).ok_or(None),
                Some(None) => {}
                Some(Some(wait)) => {
                    self.paused_until = Some(now + wait);
                    return Err(self.paused_until);
                }
            }
        }
        Err(None)
    }

    pub(super) fn start(&mut self, request: &Request, now: Instant) {
        let class = request.class();
        self.queue(class).end_turn(request.workspace());
        self.running[class as usize] += 1;
        self.limits.rate.take(now);

        let Some(app) = request.app().filter(|_| class != Class::Direct) else {
            return;
        };
        self.last_class = class;
        self.turns_since_background = match class {
            Class::Background => 0,
            _ => TURNS_PER_BACKGROUND.min(self.turns_since_background + 1),
        };
        if let Some(pace) = self.paces.get_mut(&app) {
            pace.take(now);
        }
        self.apps.entry(app).or_default().running += 1;
    }

    pub(super) fn finish(
        &mut self,
        request: &Request,
        began_at: Instant,
        outcome: Outcome,
        now: Instant,
    ) {
        self.running[request.class() as usize] -= 1;
        let Some(app) = request.app().filter(|_| !request.is_direct) else {
            return;
        };

        if let Some(usage) = self.apps.get_mut(&app) {
            usage.running -= 1;
            usage.gets_responses = match outcome {
                Outcome::Succeeded | Outcome::Refused | Outcome::Throttled => true,
                Outcome::Failed | Outcome::Unreachable => false,
                Outcome::Abandoned => usage.gets_responses,
            };
            if usage.running == 0 {
                self.apps.remove(&app);
            }
        }

        // A retry that is throttled again may have met a limit of its own user.
        if outcome == Outcome::Throttled && !request.is_suspect() {
            self.paces.retain(|_, pace| !pace.has_ended(now));
            self.paces
                .entry(app)
                .and_modify(|pace| pace.slow_down(began_at, now))
                .or_insert_with(|| Pace::new(now));
        } else if matches!(outcome, Outcome::Succeeded | Outcome::Refused)
            && let Some(pace) = self.paces.get_mut(&app)
        {
            pace.speed_up(now);
        }
    }
}
