//! The circuit breakers of one issuer, which hold back only the requests that a failure is evidence
//! about.
//!
//! A server error can mean an outage, but also a broken grant, OAuth app or tenant. So there is a
//! breaker for each app, for each workspace and for the whole issuer, and a wider one counts each
//! failing member once. A failed connection counts for the whole issuer directly. Only that, or its
//! own app, holds back an [urgent](Request::is_urgent) mint.
//!
//! A rate limit (429) counts only for its app. It pauses that app's requests too, but is no outage:
//! its credentials do not move to other replicas, and readers do not shorten the pause.
//!
//! A refusal usually shows that the issuer works. But an issuer that loses the new refresh tokens
//! also refuses the spent ones. So once a failure may have cost a grant, only a token closes the
//! breaker.
//!
//! [Suspect](evermint_core::requester::Requester::is_suspect) credentials have a second set of these
//! breakers. Their retries can fail for days, and must not use up the probes of the others.

use std::collections::HashMap;
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::mint::Blocked;
use evermint_core::priority::READER_WAIT;
use tokio::time::Instant;

use crate::limits::breaker::{Breaker, BreakerRules};
use crate::limits::request::{App, Hold, Outcome, Request};

/// Above this number of breakers, those of apps that have not failed for a while are removed.
const BREAKERS_MAX: usize = 4_096;

/// The longest pause before the probe of an urgent mint. It is half of a reader's wait, so a read
/// that begins after the end of an outage succeeds.
const URGENT_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The requests that share a breaker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Group {
    Issuer,
    Workspace(Workspace),
    App(App),
}

/// A group, and whether the breaker is that of its suspect credentials.
pub(crate) type Scope = (Group, bool);

/// The groups of a request, the widest first.
pub(crate) fn groups(request: &Request) -> impl DoubleEndedIterator<Item = Group> + use<> {
    let own = [
        request.workspace().map(Group::Workspace),
        request.app().map(Group::App),
    ];
    [Group::Issuer].into_iter().chain(own.into_iter().flatten())
}

fn in_both_sets(request: &Request) -> impl Iterator<Item = Scope> + use<> {
    groups(request).flat_map(|group| [(group.clone(), false), (group, true)])
}

fn pause_max(request: &Request, failing: &Failing) -> Duration {
    if request.is_urgent() && failing.last != Outcome::Throttled {
        URGENT_PAUSE_MAX
    } else {
        Duration::MAX
    }
}

/// The breakers of one issuer. Time is an argument.
#[derive(Debug)]
pub(crate) struct ScopedBreakers {
    rules: BreakerRules,
    /// Only the scopes whose last request has failed.
    failing: HashMap<Scope, Failing>,
    /// Counts the failures of all scopes, for the metric.
    failures_in_a_row: u32,
    /// The number of breakers at which idle ones are removed next.
    cleanup_at: usize,
}

#[derive(Debug)]
struct Failing {
    breaker: Breaker,
    /// The last failure, and its time.
    last: Outcome,
    failed_at: Instant,
    /// Whether one of the failed requests may have spent a single-use refresh token.
    has_risked_grant: bool,
    /// Whether a request was refused since the last failure.
    has_refused: bool,
    opened_at: Option<Instant>,
    probes: u64,
}

impl ScopedBreakers {
    pub(crate) fn new(rules: BreakerRules) -> Self {
        Self {
            rules,
            failing: HashMap::new(),
            failures_in_a_row: 0,
            cleanup_at: BREAKERS_MAX,
        }
    }

    /// Whether the issuer's most recent requests have all failed, whoever sent them.
    pub(crate) fn is_issuer_failing(&self) -> bool {
        self.failures_in_a_row >= self.rules.failures
    }

    pub(crate) fn is_in_initial_state(&self) -> bool {
        self.failing.is_empty()
    }

    /// The breaker of a scope, if it is open and applies to the request.
    fn open(&self, request: &Request, scope: &Scope) -> Option<&Failing> {
        let failing = self.failing.get(scope)?;
        let is_own = matches!(scope.0, Group::App(_)) || failing.last == Outcome::Unreachable;
        (failing.breaker.is_open() && (is_own || !request.is_urgent())).then_some(failing)
    }

    /// The open breakers of a request in one set, the widest first.
    fn all_open<'a>(
        &'a self,
        request: &'a Request,
        is_suspect: bool,
    ) -> impl Iterator<Item = (Group, &'a Failing)> {
        groups(request).filter_map(move |group| {
            let scope = (group, is_suspect);
            let failing = self.open(request, &scope)?;
            Some((scope.0, failing))
        })
    }

    /// Whether the breaker of one of its groups holds a request back.
    pub(crate) fn hold(&self, request: &Request, group: &Group, now: Instant) -> Option<Hold> {
        let failing = self.open(request, &(group.clone(), request.is_suspect()))?;
        let reason = match group {
            Group::App(_) if failing.last == Outcome::Throttled => Blocked::Throttled,
            Group::App(_) => Blocked::AppFails,
            Group::Workspace(_) | Group::Issuer => Blocked::IssuerFails,
        };
        let wait = failing.breaker.wait(pause_max(request, failing), now);
        Hold::for_duration(reason, wait)
    }

    /// Whether a probe is running for one of the request's breakers.
    pub(crate) fn is_probing(&self, request: &Request) -> bool {
        let mut open = self.all_open(request, request.is_suspect());
        open.any(|(_, failing)| failing.breaker.is_probing())
    }

    /// Whether the next probe should be the least urgent mint. Grants that broke together are next
    /// to each other in the queue, and would otherwise use up all probes.
    pub(crate) fn probes_from_behind(&self, scope: &Scope) -> bool {
        let failing = self.failing.get(scope);
        failing.is_some_and(|failing| failing.probes % 2 == 1)
    }

    /// Whether credentials that are not suspect probe an outage of the group: one is doing so, or
    /// others `are_waiting` to.
    pub(crate) fn has_other_probes(&self, group: &Group, are_waiting: impl Fn() -> bool) -> bool {
        let failing = self.failing.get(&(group.clone(), false));
        failing.is_some_and(|failing| {
            let breaker = &failing.breaker;
            breaker.is_open() && !failing.has_refused && (breaker.is_probing() || are_waiting())
        })
    }

    /// The widest group whose outage holds a request back.
    pub(crate) fn outage(&self, request: &Request) -> Option<Group> {
        let mut open = self.all_open(request, request.is_suspect());
        let (group, _) = open.find(|(_, failing)| failing.last != Outcome::Throttled)?;
        Some(group)
    }

    /// Whether the outage has outlasted a reader's wait, and no probe is about to show its end.
    pub(crate) fn is_lasting(&self, request: &Request, now: Instant) -> bool {
        // A suspect credential also waits for the probes of the others.
        let own = self.all_open(request, request.is_suspect());
        own.chain(self.all_open(request, false))
            .any(|(_, failing)| {
                failing.opened_at.is_some_and(|at| now - at >= READER_WAIT)
                    && failing.breaker.is_stalled(pause_max(request, failing), now)
            })
    }

    /// Counts a request that starts. Returns the scopes for which it is the probe.
    pub(crate) fn enter(&mut self, request: &Request, now: Instant) -> Vec<Scope> {
        let is_suspect = request.is_suspect();
        let open = self.all_open(request, is_suspect);
        let mut probed = Vec::from_iter(open.map(|(group, _)| (group, is_suspect)));
        probed.retain(|scope| {
            self.failing.get_mut(scope).is_some_and(|failing| {
                failing.probes += 1;
                failing.breaker.enter(now)
            })
        });
        probed
    }

    /// Allows the next probe of a request's breakers now.
    pub(crate) fn expedite(&mut self, request: &Request, now: Instant) {
        for group in groups(request) {
            if let Some(failing) = self.failing.get_mut(&(group, request.is_suspect())) {
                failing.breaker.expedite(now);
            }
        }
    }

    /// Counts the end of a request, for which [`enter`](Self::enter) has returned `probed`. Returns
    /// the longest pause of the breakers that it has opened.
    pub(crate) fn finish(
        &mut self,
        request: &Request,
        probed: &[Scope],
        outcome: Outcome,
        now: Instant,
    ) -> Option<Duration> {
        let mut failed = Vec::new();
        match outcome {
            Outcome::Succeeded => self.close(request),
            Outcome::Refused => self.refused(request),
            // The issuer works, so the breakers that are wider than the app close.
            Outcome::Throttled => {
                self.failures_in_a_row = 0;
                for scope in in_both_sets(request) {
                    if !matches!(scope.0, Group::App(_)) {
                        self.failing.remove(&scope);
                    } else if scope.1 || !request.is_suspect() {
                        failed.push(scope);
                    }
                }
            }
            Outcome::Failed | Outcome::Unreachable => {
                self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
                failed = self.blamed(request, outcome);

                // Each probed breaker has to learn the result of its probe, exactly once.
                failed.retain(|scope| !probed.contains(scope));
                failed.extend_from_slice(probed);
            }
            Outcome::Abandoned => {}
        }

        // A breaker that stays open without a failure lets the next probe through.
        for scope in probed.iter().filter(|scope| !failed.contains(scope)) {
            if let Some(failing) = self.failing.get_mut(scope) {
                failing.breaker.abandon_probe(now);
            }
        }

        let risks_grant = request.requester.as_ref().is_some_and(|r| r.risks_grant);
        let has_risked_grant = risks_grant && outcome == Outcome::Failed;
        let pauses = failed.into_iter();
        let pauses = pauses.filter_map(|scope| self.fail(scope, outcome, has_risked_grant, now));
        pauses.max()
    }

    fn close(&mut self, request: &Request) {
        self.failures_in_a_row = 0;
        for scope in in_both_sets(request) {
            self.failing.remove(&scope);
        }
    }

    /// Closes nothing if the failures of one of the request's breakers may have cost grants.
    fn refused(&mut self, request: &Request) {
        let mut has_risked_grant = false;
        for scope in in_both_sets(request) {
            if let Some(failing) = self.failing.get_mut(&scope) {
                failing.has_refused = true;
                has_risked_grant |= failing.has_risked_grant;
            }
        }
        if !has_risked_grant {
            self.close(request);
        }
    }

    /// The scopes in which a failure counts: from the narrowest up to the first that was already
    /// failing. The wider ones counted that scope when it began to fail.
    fn blamed(&self, request: &Request, outcome: Outcome) -> Vec<Scope> {
        if outcome == Outcome::Unreachable {
            return vec![(Group::Issuer, true), (Group::Issuer, false)];
        }

        // Every failure counts in the set for suspect credentials. Their own count only there.
        let sets = [true, false].into_iter();
        let mut blamed = Vec::new();
        for is_suspect in sets.filter(|is_suspect| *is_suspect || !request.is_suspect()) {
            for group in groups(request).rev() {
                let scope = (group, is_suspect);
                let was_failing = self.failing.contains_key(&scope);
                blamed.push(scope);
                if was_failing {
                    break;
                }
            }
        }
        blamed
    }

    /// Counts a failure in one scope. Returns the pause if that opens its breaker.
    fn fail(
        &mut self,
        scope: Scope,
        outcome: Outcome,
        has_risked_grant: bool,
        now: Instant,
    ) -> Option<Duration> {
        if self.failing.len() >= self.cleanup_at {
            let idle_after = 2 * self.rules.backoff_max;
            self.failing.retain(|(group, _), failing| {
                !matches!(group, Group::App(_)) || now - failing.failed_at < idle_after
            });
            self.cleanup_at = BREAKERS_MAX.max(2 * self.failing.len());
        }

        let failing = self.failing.entry(scope).or_insert_with(|| Failing {
            breaker: Breaker::new(self.rules),
            last: outcome,
            failed_at: now,
            has_risked_grant: false,
            has_refused: false,
            opened_at: None,
            probes: 0,
        });
        (failing.last, failing.failed_at) = (outcome, now);
        failing.has_risked_grant |= has_risked_grant;
        failing.has_refused = false;

        let pause = failing.breaker.failed(now)?;
        failing.opened_at.get_or_insert(now);
        Some(pause)
    }
}
