//! The circuit breakers of one issuer, which hold back only the requests that a failure is evidence
//! about.
//!
//! A server error can mean an outage, but also a broken grant, OAuth app or tenant. So there is a
//! breaker for each app, for each workspace and for the whole issuer, and a wider one counts each
//! failing member once. A failed connection counts for the whole issuer directly.
//!
//! A rate limit (429) counts only for its app. It pauses that app's requests too, but is no outage:
//! its credentials do not move to other replicas, and readers do not shorten the pause.
//!
//! A refusal usually shows that the issuer works. But an issuer that loses the new refresh tokens
//! also refuses the spent ones. So once a failure may have cost a grant, only a token closes the
//! breaker.
//!
//! A credential is [*suspect*](Requester::is_suspect) if its last mint failed in a way that its own
//! material may have caused. Suspect credentials have a second set of these breakers. Their retries
//! can fail for days, and must not use up the probes of the other credentials.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::priority::READER_WAIT;
use evermint_core::requester::Requester;
use tokio::time::Instant;

use crate::limits::breaker::{AdmittedAs, Breaker, BreakerRules};
use crate::limits::queue::UrgencyQueue;

/// Above this number of breakers, those of apps for which no mint waits are removed.
const BREAKERS_MAX: usize = 4_096;

/// The requests that share a breaker. It is unrelated to the scopes of OAuth.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Scope {
    group: Group,
    is_suspect: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Group {
    App(Workspace, u64),
    Workspace(Workspace),
    Issuer,
}

/// Whose requests an outage holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    OneApp,
    SeveralApps,
}

/// The scopes of a request, the narrowest first.
pub(crate) fn scopes(requester: Option<&Requester>) -> impl Iterator<Item = Scope> + use<> {
    scopes_in_set(requester, is_suspect(requester))
}

pub(crate) fn is_suspect(requester: Option<&Requester>) -> bool {
    requester.is_some_and(|requester| requester.is_suspect)
}

/// Like [`scopes`], in the set for suspect credentials or in the regular one. A request without a
/// requester, such as a download, has only the issuer's scope.
fn scopes_in_set(
    requester: Option<&Requester>,
    is_suspect: bool,
) -> impl Iterator<Item = Scope> + use<> {
    let groups = [
        requester.map(|r| Group::App(r.workspace.clone(), r.app)),
        requester.map(|r| Group::Workspace(r.workspace.clone())),
        Some(Group::Issuer),
    ];
    groups
        .into_iter()
        .flatten()
        .map(move |group| Scope { group, is_suspect })
}

/// The breakers of one issuer. Time is an argument.
#[derive(Debug)]
pub(crate) struct ScopedBreakers {
    rules: BreakerRules,
    /// Only the scopes whose last request has failed.
    failing: HashMap<Scope, Failing>,
    /// Counts the failures of all scopes, for the metric.
    failures_in_a_row: u32,
}

#[derive(Debug)]
struct Failing {
    breaker: Breaker,
    /// The mints that wait while the breaker is open. The head sends the next probe.
    queue: Arc<UrgencyQueue>,
    /// Whether the last failure was a rate limit.
    is_throttled: bool,
    /// Whether one of the failed requests may have spent a single-use refresh token.
    has_risked_grant: bool,
    /// Whether a request was refused since the last failure.
    has_refused: bool,
    opened_at: Option<Instant>,
}

impl ScopedBreakers {
    pub(crate) fn new(rules: BreakerRules) -> Self {
        Self {
            rules,
            failing: HashMap::new(),
            failures_in_a_row: 0,
        }
    }

    /// Whether the issuer's most recent requests have all failed, whoever sent them.
    pub(crate) fn is_issuer_failing(&self) -> bool {
        self.failures_in_a_row >= self.rules.failures
    }

    pub(crate) fn is_in_initial_state(&self) -> bool {
        self.failing.is_empty()
    }

    /// Whether any breaker of a request satisfies `test`.
    pub(crate) fn any(&self, requester: Option<&Requester>, test: fn(&Breaker) -> bool) -> bool {
        scopes(requester).any(|scope| self.failing.get(&scope).is_some_and(|f| test(&f.breaker)))
    }

    /// How far the outage reaches that holds a request back; `None` if there is none.
    pub(crate) fn outage(&self, requester: &Requester) -> Option<Reach> {
        let is_down = |scope: &Scope| {
            let failing = self.failing.get(scope);
            failing.is_some_and(|failing| failing.breaker.is_open() && !failing.is_throttled)
        };
        let widest = scopes(Some(requester)).filter(is_down).last()?;
        Some(match widest.group {
            Group::App(..) => Reach::OneApp,
            Group::Workspace(_) | Group::Issuer => Reach::SeveralApps,
        })
    }

    /// Whether the outage has outlasted a reader's wait, and no probe is about to show its end.
    pub(crate) fn is_lasting(&self, requester: &Requester, now: Instant) -> bool {
        // A suspect credential also waits for the probes of the others.
        let scopes = scopes(Some(requester)).chain(scopes_in_set(Some(requester), false));
        let mut failing = scopes.filter_map(|scope| self.failing.get(&scope));
        failing.any(|failing| {
            failing.opened_at.is_some_and(|at| now - at >= READER_WAIT)
                && failing.breaker.is_stalled(now)
        })
    }

    /// Whether credentials that are not suspect wait to probe an outage that includes `requester`.
    pub(crate) fn has_other_probes(&self, requester: &Requester) -> bool {
        let scopes = scopes_in_set(Some(requester), false);
        let mut failing = scopes.filter_map(|scope| self.failing.get(&scope));
        failing.any(|f| f.breaker.is_open() && !f.has_refused && f.queue.is_taken())
    }

    /// The queue of a scope, if its breaker is open.
    pub(crate) fn queue(&self, scope: &Scope) -> Option<Arc<UrgencyQueue>> {
        let open = self.failing.get(scope).filter(|f| f.breaker.is_open())?;
        Some(Arc::clone(&open.queue))
    }

    /// Checks whether the breakers of all `scopes` would admit a request.
    ///
    /// # Errors
    /// The time to wait before the next check.
    pub(crate) fn peek(
        &self,
        scopes: impl IntoIterator<Item = Scope>,
        now: Instant,
    ) -> Result<(), Duration> {
        let mut failing = scopes
            .into_iter()
            .filter_map(|scope| self.failing.get(&scope));
        failing.try_for_each(|failing| failing.breaker.peek(now))
    }

    /// Admits a request. Returns the scopes with an open breaker, for which this request is now the
    /// *probe*: the one request that tests whether the issuer has recovered.
    ///
    /// # Errors
    /// The time to wait before the next attempt.
    pub(crate) fn enter(
        &mut self,
        requester: Option<&Requester>,
        now: Instant,
    ) -> Result<Vec<Scope>, Duration> {
        self.peek(scopes(requester), now)?;

        let mut probed = Vec::new();
        for scope in scopes(requester) {
            if let Some(failing) = self.failing.get_mut(&scope)
                && failing.breaker.enter(now)? == AdmittedAs::Probe
            {
                probed.push(scope);
            }
        }
        Ok(probed)
    }

    /// Allows the next probe of a request's breakers now.
    pub(crate) fn expedite(&mut self, requester: Option<&Requester>, now: Instant) {
        for scope in scopes(requester) {
            if let Some(failing) = self.failing.get_mut(&scope) {
                failing.breaker.expedite(now);
            }
        }
    }

    /// Shortens the current pauses of a request's breakers to `pause_max`, except for a rate limit.
    pub(crate) fn limit_pauses(&mut self, requester: &Requester, pause_max: Duration) {
        for scope in scopes(Some(requester)) {
            if let Some(failing) = self.failing.get_mut(&scope)
                && !failing.is_throttled
            {
                failing.breaker.limit_pause(pause_max);
            }
        }
    }

    /// Counts a response that reports a rate limit. The issuer works, so the breakers that are
    /// wider than the app close. Returns the longest pause of the breakers that it has opened.
    pub(crate) fn throttled(&mut self, requester: &Requester, now: Instant) -> Option<Duration> {
        self.failures_in_a_row = 0;
        self.forget_idle_apps();

        let both_sets = [false, true].map(|is_suspect| scopes_in_set(Some(requester), is_suspect));
        let mut longest = None;
        for scope in both_sets.into_iter().flatten() {
            if !matches!(scope.group, Group::App(..)) {
                self.failing.remove(&scope);
            } else if scope.is_suspect || !requester.is_suspect {
                let failing = self.entry(scope);
                failing.is_throttled = true;
                longest = longest.max(failing.breaker.failed(now));
            }
        }
        longest
    }

    /// Closes the breakers of a request in both sets. Returns whether the issuer was failing.
    pub(crate) fn succeeded(&mut self, requester: Option<&Requester>) -> bool {
        for scope in scopes_in_set(requester, false).chain(scopes_in_set(requester, true)) {
            self.failing.remove(&scope);
        }

        let was_failing = self.is_issuer_failing();
        self.failures_in_a_row = 0;
        was_failing
    }

    /// Like [`succeeded`](Self::succeeded), but closes nothing if the failures of one of the
    /// request's breakers may have cost grants.
    pub(crate) fn refused(&mut self, requester: Option<&Requester>) -> bool {
        let mut has_risked_grant = false;
        for scope in scopes_in_set(requester, false).chain(scopes_in_set(requester, true)) {
            if let Some(failing) = self.failing.get_mut(&scope) {
                failing.has_refused = true;
                has_risked_grant |= failing.has_risked_grant;
            }
        }
        !has_risked_grant && self.succeeded(requester)
    }

    /// Counts a failed request. `blamed` is the requester that may have caused the failure, or
    /// `None` if it counts for the whole issuer. `probed` is the result of [`enter`](Self::enter)
    /// for the request. Returns the longest pause of the breakers that it has opened.
    pub(crate) fn failed(
        &mut self,
        blamed: Option<&Requester>,
        probed: &[Scope],
        now: Instant,
    ) -> Option<Duration> {
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        self.forget_idle_apps();

        // Every failure counts in the set for suspect credentials. Their own failures count only
        // there.
        let mut counted = self.up_to_first_failing(scopes_in_set(blamed, true));
        if !is_suspect(blamed) {
            counted.extend(self.up_to_first_failing(scopes_in_set(blamed, false)));
        }

        // Each probed breaker has to learn the result of its probe, exactly once.
        counted.retain(|scope| !probed.contains(scope));
        counted.extend_from_slice(probed);

        let mut longest = None;
        for scope in counted {
            let failing = self.entry(scope);
            failing.is_throttled = false;
            failing.has_risked_grant |= blamed.is_some_and(|blamed| blamed.risks_grant);
            failing.has_refused = false;
            longest = longest.max(failing.breaker.failed(now));
            if failing.breaker.is_open() {
                failing.opened_at.get_or_insert(now);
            }
        }
        longest
    }

    fn entry(&mut self, scope: Scope) -> &mut Failing {
        self.failing.entry(scope).or_insert_with(|| Failing {
            breaker: Breaker::new(self.rules),
            queue: Arc::new(UrgencyQueue::from_both_ends()),
            is_throttled: false,
            has_risked_grant: false,
            has_refused: false,
            opened_at: None,
        })
    }

    /// Keeps the number of breakers near [`BREAKERS_MAX`].
    fn forget_idle_apps(&mut self) {
        if self.failing.len() >= BREAKERS_MAX {
            self.failing.retain(|scope, failing| {
                !matches!(scope.group, Group::App(..)) || Arc::strong_count(&failing.queue) > 1
            });
        }
    }

    /// A probe ended without information about the issuer.
    pub(crate) fn abandoned(&mut self, probed: &[Scope], now: Instant) {
        for scope in probed {
            if let Some(failing) = self.failing.get_mut(scope) {
                failing.breaker.abandon_probe(now);
            }
        }
    }

    /// The scopes in which a failure counts: from the narrowest up to the first that was already
    /// failing. The wider ones counted that scope when it began to fail.
    fn up_to_first_failing(&self, scopes: impl Iterator<Item = Scope>) -> Vec<Scope> {
        let mut counted = Vec::new();
        for scope in scopes {
            let is_failing = self.failing.contains_key(&scope);
            counted.push(scope);
            if is_failing {
                break;
            }
        }
        counted
    }
}
