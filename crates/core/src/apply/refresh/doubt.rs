//! Puts a mint in doubt when its outcome is unknown, and schedules its retry by the rules in
//! [`crate::doubt`].
//!
//! The issuer may have replaced a single-use refresh token in the lost response, and sending the
//! old one again could revoke the grant. The cluster therefore prefers to wait for the replica that
//! sent the request, which saves each response in its journal. The doubt's [`ResponseStatus`]
//! says whether that journal may still have the response.
//!
//! The retry also depends on the issuer's *replay policy*: whether it accepts a spent refresh token
//! again, for example during a short *grace period*. Such a safe retry follows the usual backoff. Any
//! other one waits:
//!
//! | The response | The retry comes |
//! | --- | --- |
//! | may be in a journal | shortly before the access token expires, but not before the end of `doubt_wait` |
//! | may be in a journal, and an operator has *forced* the retry | at the end of `doubt_wait` |
//! | is in no journal | shortly before the access token expires |
//! | is in no journal, and a token is *wanted*, because a reader or an operator waits | immediately |

use std::time::Duration;

use crate::apply::Tx;
use crate::apply::mint::describe_lost_mint;
use crate::audit::MintEnd;
use crate::command::{Done, Outcome, Refusal};
use crate::credential::{
    Credential, Doubt, Phase, Reason, Refresh, ResponseStatus, Ticket, Verdict,
};
use crate::derived;
use crate::doubt::{self, GraceWindow, served};
use crate::id::{CredentialId, ReplicaId};
use crate::mint::Failure;
use crate::refresh::{self, RETRY_AFTER_MAX_MS};
use crate::time::UnixMs;
use crate::version::Feature;

/// The remedy while a mint waits for its retry, and no journal has the response.
const NO_JOURNAL: &str = "wait: the old refresh token is tried once more before the access token expires, or at once after a `rotate`; if the issuer has replaced it, authorize again";

impl Tx<'_> {
    /// Records that the outcome of a mint is unknown, and sets the time of the retry and the
    /// status. `failure` is what the minting replica reported. It is `None` if the `ticket`, that
    /// replica's time-limited right to mint, expired without a report.
    pub(crate) fn enter_doubt(
        &mut self,
        mut credential: Credential,
        ticket: Ticket,
        failure: Option<&Failure>,
    ) -> Outcome {
        let mut refresh = credential.refresh.take().ok_or(Refusal::NoRefresh)?;
        let consumes_material = refresh.config.strategy.consumes_material();
        let response = if consumes_material && self.state.has(Feature::DoubtRecovery) {
            self.response_status(&ticket, failure)
        } else {
            ResponseStatus::Unknown
        };

        // Earlier releases counted only expired tickets as failures here, and all replicas must
        // count alike during an upgrade.
        if failure.is_none() || self.state.has(Feature::DoubtRecovery) {
            refresh.failures = refresh.failures.saturating_add(1);
        }

        // A derived credential that mints under these tickets may already be without a token.
        // Replicas below this feature level do not look at that.
        let is_wanted = self.state.has(Feature::FairQueues)
            && derived::has_waiting_borrower(self.state, &credential.id, self.stamp.at);
        let mut doubt = Doubt {
            ticket,
            since: self.stamp.at,
            until: self.stamp.at,
            response,
            is_wanted,
            is_forced: false,
        };

        // Retries in doubt use the same material, so the first lost mint is the relevant one.
        if consumes_material {
            refresh.lost.get_or_insert_with(|| Box::new(doubt.lost()));
        }
        if refresh.due_reason != Reason::Rotate {
            refresh.due_reason = Reason::AfterDoubt;
        }
        self.plan_retry(&credential, &mut refresh, &mut doubt);

        // The status is `InDoubt` only if the retry has to wait, because it could harm the grant.
        let expired = "the mint did not end before its ticket expired";
        let (cause, remedy) = failure.map_or((expired, ""), |f| (&f.cause, &f.remedy));
        refresh.health = if doubt.waits() {
            self.health(
                Verdict::InDoubt,
                format!("{cause}; {}", describe_lost_mint(&doubt.lost())),
                match remedy {
                    "" => usual_remedy(&doubt),
                    remedy => remedy.to_owned(),
                },
            )
        } else if refresh.refused_since().is_some() {
            // A lost response is no evidence against an earlier refusal.
            refresh.health.clone()
        } else {
            self.health(Verdict::Retrying, cause.to_owned(), String::new())
        };

        let id = credential.id.clone();
        let ticket = doubt.ticket.clone();
        credential.phase = Phase::InDoubt(Box::new(doubt));
        credential.refresh = Some(refresh);
        self.put_credential(credential);
        self.audit_mint(&id, &ticket, MintEnd::InDoubt);
        Ok(Done::Settled)
    }

    /// A replica that has not reported may still have the response in its journal. One that has
    /// reported a failure, or was removed, has not.
    fn response_status(&self, ticket: &Ticket, failure: Option<&Failure>) -> ResponseStatus {
        if failure.is_none() && self.state.replicas.contains_key(&ticket.owner) {
            ResponseStatus::Awaited
        } else {
            self.status_without_journal(failure)
        }
    }

    /// The status of a response that no journal has. It respects the issuer's `Retry-After`.
    fn status_without_journal(&self, failure: Option<&Failure>) -> ResponseStatus {
        let wait_ms = failure.and_then(|f| f.retry_after_ms);
        let after = |ms: u64| self.stamp.at + Duration::from_millis(ms.min(RETRY_AFTER_MAX_MS));
        ResponseStatus::Lost {
            not_before: wait_ms.map_or(UnixMs(0), after),
        }
    }

    /// Sets the time of the retry: the end of the wait if a retry could harm the grant, and
    /// otherwise after the usual backoff, within the grace period if possible.
    fn plan_retry(&self, credential: &Credential, refresh: &mut Refresh, doubt: &mut Doubt) {
        let now = self.stamp.at;
        doubt.until = doubt::until(self.state, credential, refresh, doubt, now);
        if doubt.waits() {
            refresh.due_at = doubt.until;
            return;
        }

        let (id, attempt) = (&credential.id, credential.attempt.0);
        let (settings, failures) = (self.settings(), refresh.failures.max(1));
        let served = served(credential);
        let backoff = refresh::retry_at(&settings, id, attempt, failures, now, served, 0);
        refresh.due_at = match GraceWindow::after_lost_mint(self.state, refresh) {
            Some(window) if now <= window.last_start => window.limit(backoff, now),
            Some(_) | None => backoff,
        };
    }

    /// Calculates the retry of a doubt again, after its replay policy or the status of its response
    /// has changed.
    pub(crate) fn reconsider_doubt(&self, credential: &mut Credential) {
        let before = credential.clone();
        if let (Phase::InDoubt(doubt), Some(refresh)) =
            (&mut credential.phase, &mut credential.refresh)
        {
            self.plan_retry(&before, refresh, doubt);

            // Whoever has asked for the retry has to see that it is under way. Otherwise the status
            // changes with the retry's result.
            if doubt.is_wanted && !doubt.waits() && refresh.health.verdict == Verdict::InDoubt {
                refresh.health = self.health(
                    Verdict::Retrying,
                    refresh.health.cause.clone(),
                    String::new(),
                );
            }
        }
    }

    /// Records that somebody needs a new token of `id`. A doubt of its grant then waits only for a
    /// journal, and no longer for the current token to run out. Returns whether that is a change.
    pub(crate) fn bring_retry_forward(&mut self, id: &CredentialId) -> bool {
        let Some(mut credential) = doubt::deferred_retry(self.state, id).cloned() else {
            return false;
        };
        if let Phase::InDoubt(doubt) = &mut credential.phase {
            doubt.is_wanted = true;
        }
        if credential.doubt().is_some_and(Doubt::is_lost) {
            self.reconsider_doubt(&mut credential);
        }
        self.put_credential(credential);
        true
    }

    /// Records that an operator accepts the risk of a retry for `id`. A doubt of its grant then
    /// waits for an absent replica only until the end of `doubt_wait`.
    pub(crate) fn force_retry(&mut self, id: &CredentialId) {
        let Some(mut credential) = doubt::ticket_holder(self.state, id).cloned() else {
            return;
        };
        if let Phase::InDoubt(doubt) = &mut credential.phase
            && doubt::can_be_forced(self.state, doubt)
        {
            doubt.is_forced = true;
            self.reconsider_doubt(&mut credential);
            self.put_credential(credential);
        }
    }

    /// Stops waiting for the journal of a mint in doubt, because it has no response or its replica
    /// was removed.
    pub(crate) fn give_up_journal(
        &mut self,
        mut credential: Credential,
        failure: Option<&Failure>,
    ) {
        let response = self.status_without_journal(failure);
        let Some(refresh) = &mut credential.refresh else {
            return;
        };

        let consumes_material = refresh.config.strategy.consumes_material();

        // While a trial, the test of a new grant, holds the ticket, the doubt is kept in that
        // trial.
        let trial = refresh.trial_mut();
        let doubt = match &mut credential.phase {
            Phase::InDoubt(doubt) => Some(doubt.as_mut()),
            Phase::Idle | Phase::Ticketed(_) => trial.and_then(|trial| trial.doubt.as_mut()),
        };
        let Some(doubt) = doubt.filter(|doubt| consumes_material && !doubt.is_lost()) else {
            return;
        };

        doubt.response = response;
        let remedy = failure.map(|f| f.remedy.clone()).filter(|r| !r.is_empty());
        let remedy = remedy.unwrap_or_else(|| usual_remedy(doubt));
        if refresh.health.verdict == Verdict::InDoubt {
            refresh.health.remedy = remedy;
        }

        self.reconsider_doubt(&mut credential);
        self.put_credential(credential);
    }

    /// Stops waiting for the journal of a removed replica, for all mints in doubt.
    pub(crate) fn give_up_journals_of(&mut self, replica: ReplicaId) {
        let credentials: Vec<_> = self.state.credentials_in_doubt().cloned().collect();
        for credential in credentials {
            if credential
                .doubt()
                .is_some_and(|d| d.ticket.owner == replica)
            {
                self.give_up_journal(credential.as_ref().clone(), None);
            }
        }
    }

    /// Reschedules the next mint after a failed retry: within the issuer's grace period if that is
    /// still possible, and otherwise shortly before the access token expires.
    pub(crate) fn keep_to_grace(&self, credential: &Credential, refresh: &mut Refresh) {
        let Some(window) = GraceWindow::after_lost_mint(self.state, refresh) else {
            return;
        };
        let (now, due_at) = (self.stamp.at, refresh.due_at);
        refresh.due_at = if now <= window.last_start {
            window.limit(due_at, now)
        } else {
            // The failed retry has ended the doubt, so only the token's expiry decides.
            let open_doubt = None;
            let last_resort = |token| doubt::postponement_end(self.state, token, open_doubt);
            served(credential).map_or(due_at, |token| last_resort(token).max(due_at))
        };
    }
}

/// What the status advises an operator to do, unless the failure has its own remedy.
fn usual_remedy(doubt: &Doubt) -> String {
    if doubt.is_lost() {
        NO_JOURNAL.to_owned()
    } else {
        format!(
            "start replica {} again with its disk; otherwise the old token is tried once at the end of the waiting time",
            doubt.ticket.owner
        )
    }
}
