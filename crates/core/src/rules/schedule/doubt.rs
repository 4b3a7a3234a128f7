//! The schedule while the outcome of a mint is unknown, and when it turns up after all.
//! [`crate::doubt`] calculates `Doubt::until`, before which the material must not be sent again.

use super::{Schedule, Scheduler};
use crate::credential::{Credential, Doubt, Reason, Verdict};
use crate::doubt::GraceWindow;
use crate::mint::Failure;
use crate::time::UnixMs;

/// After the mint of a trial, the retry of a mint in doubt waits this long for a journal to supply
/// the lost response.
const JOURNAL_WAIT_MS: u64 = 10_000;

impl Scheduler<'_> {
    /// A response was lost, or without a `failure`, a ticket has expired.
    pub(crate) fn after_doubt(
        &self,
        credential: &Credential,
        doubt: &Doubt,
        failure: Option<&Failure>,
    ) -> Schedule {
        let is_counted = failure.is_none() || self.counts_lost_responses();
        let failures = self.refresh.failures.saturating_add(is_counted.into());
        let due_at = self.doubt_retry_at(credential, doubt, failures);

        // The status is `InDoubt` only if the retry has to wait, because it could harm the grant.
        let expired = "the mint did not end before its ticket expired";
        let cause = failure.map_or(expired, |failure| &failure.cause);
        let health = if doubt.waits() {
            let cause = format!("{cause}; {}", doubt.ticket.lost());
            self.health(Verdict::InDoubt, &cause, &doubt.remedy(failure))
        } else if self.refresh.refused_since().is_some() {
            // A lost response is no evidence against an earlier refusal.
            self.refresh.health.clone()
        } else {
            self.health(Verdict::Retrying, cause, "")
        };

        Schedule {
            failures,
            health,
            ..self.due_for(due_at, self.unless_rotating(Reason::AfterDoubt))
        }
    }

    /// The wait of a doubt was calculated again.
    pub(crate) fn after_changed_doubt(&self, credential: &Credential, doubt: &Doubt) -> Schedule {
        let due_at = self.doubt_retry_at(credential, doubt, self.refresh.failures);

        // Whoever has asked for the retry has to see that it is under way. Otherwise the status
        // changes with the retry's result.
        let health = &self.refresh.health;
        if doubt.is_wanted && !doubt.waits() && health.verdict == Verdict::InDoubt {
            self.retrying(due_at, &health.cause)
        } else {
            self.due(due_at)
        }
    }

    /// The ticket of a trial has kept journals from settling a doubt, so they get some more time.
    pub(crate) fn after_trial_during_doubt(&self) -> Schedule {
        let wait_ms = JOURNAL_WAIT_MS.min(self.state.settings().doubt_wait_ms);
        self.due(self.refresh.due_at.max(self.in_ms(wait_ms)))
    }

    /// The mint in doubt has sent no request. An earlier refusal keeps its status and its pause.
    pub(crate) fn after_abandoned_doubt(&self) -> Schedule {
        if self.refresh.health.is_final || self.refresh.refused_since().is_some() {
            return self.due(self.refresh.due_at);
        }
        let cause = "an earlier mint was abandoned before a request was sent";
        self.retrying(self.now, cause)
    }

    /// The outcome of a mint in doubt that ran for a derived credential has arrived.
    pub(crate) fn after_doubt_for_child(&self) -> Schedule {
        if self.refresh.health.is_final {
            return self.due(self.refresh.due_at);
        }
        self.retrying(self.now, "the outcome of a mint in doubt has arrived")
    }

    /// A late response has supplied the valid refresh token, so the failures of the spent one no
    /// longer count.
    pub(crate) fn after_late_response(&self) -> Schedule {
        let cause = "the refresh token of a lost mint was recovered from a journal";
        Schedule {
            due_reason: self.unless_rotating(Reason::AfterDoubt),
            failures: 0,
            is_wanted: self.is_wanted_on_request(),
            backoff: None,
            ..self.retrying(self.now, cause)
        }
    }

    /// The end of the wait if a retry could harm the grant. Otherwise the usual backoff, within the
    /// issuer's grace period if possible.
    fn doubt_retry_at(&self, credential: &Credential, doubt: &Doubt, failures: u32) -> UnixMs {
        if doubt.waits() {
            return doubt.until;
        }

        // Earlier failures have spent nothing, and must not make this retry miss a grace period.
        let is_first_loss = self.refresh.has_lost(doubt.ticket.id) && self.retries_promptly();
        let failures = if is_first_loss { 1 } else { failures.max(1) };
        let retry_at = self.exponential(credential, failures, 0);
        match GraceWindow::after_lost_mint(self.state, self.refresh) {
            Some(window) if self.now <= window.last_start => window.limit(retry_at, self.now),
            Some(_) | None => retry_at,
        }
    }

    fn retrying(&self, due_at: UnixMs, cause: &str) -> Schedule {
        let health = self.health(Verdict::Retrying, cause, "");
        self.due(due_at).with(health)
    }
}
