//! Puts a mint in doubt when its outcome is unknown. [`crate::doubt`] says when it may be retried.
//!
//! The issuer may have replaced a single-use refresh token in the lost response, and sending the
//! old one again could revoke the grant. The cluster therefore prefers to wait for the replica that
//! sent the request, which saves each response in its journal. The doubt's [`ResponseStatus`]
//! says whether that journal may still have the response.

use std::time::Duration;

use crate::apply::Tx;
use crate::audit::MintEnd;
use crate::command::{Done, Outcome, Refusal};
use crate::credential::{Credential, Doubt, LostMint, Phase, ResponseStatus, Ticket, Verdict};
use crate::id::{CredentialId, ReplicaId};
use crate::mint::{Failure, FailureKind};
use crate::refresh::RETRY_AFTER_MAX_MS;
use crate::time::UnixMs;
use crate::version::Feature;
use crate::{derived, doubt};

impl Tx<'_> {
    /// Records that the outcome of a mint is unknown, and schedules the retry. `failure` is what the
    /// minting replica reported; `None` if the ticket expired without a report.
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

        // A derived credential that mints under these tickets may already be without a token.
        // Replicas below this feature level do not look at that.
        let is_wanted = self.state.has(Feature::FairQueues)
            && derived::has_waiting_borrower(self.state, &credential.id, self.stamp.at);
        let mut doubt = Doubt {
            ticket: ticket.clone(),
            since: self.stamp.at,
            until: self.stamp.at,
            response,
            is_wanted,
            is_forced: false,
        };

        // Retries in doubt use the same material, so the first lost mint is the relevant one.
        if consumes_material {
            refresh.lost.get_or_insert_with(|| {
                Box::new(LostMint {
                    is_interrupted: self.is_interrupted(failure),
                    ..ticket.lost()
                })
            });
        }
        doubt.until = doubt::until(self.state, &credential, &refresh, &doubt, self.stamp.at);
        let scheduler = self.scheduler(&refresh);
        refresh.set_schedule(scheduler.after_doubt(&credential, &doubt, failure));

        let id = credential.id.clone();
        credential.phase = Phase::InDoubt(Box::new(doubt));
        credential.refresh = Some(refresh);
        self.put_credential(credential);
        self.audit_mint(&id, &ticket, MintEnd::InDoubt);
        Ok(Done::Settled)
    }

    /// Whether the process that sent a request has not reported the loss of its response itself.
    fn is_interrupted(&self, failure: Option<&Failure>) -> bool {
        self.state.has(Feature::CountedLosses)
            && failure.is_none_or(|failure| failure.kind != FailureKind::LostResponse)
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

    /// Calculates the retry of a doubt again, after its replay policy or the status of its response
    /// has changed.
    pub(crate) fn reconsider_doubt(&self, credential: &mut Credential) {
        let before = credential.clone();
        if let (Phase::InDoubt(doubt), Some(refresh)) =
            (&mut credential.phase, &mut credential.refresh)
        {
            doubt.until = doubt::until(self.state, &before, refresh, doubt, self.stamp.at);
            refresh.set_schedule(self.scheduler(refresh).after_changed_doubt(&before, doubt));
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
        let (ticket, remedy) = (doubt.ticket.id, doubt.remedy(failure));
        if let Some(lost) = &mut refresh.lost
            && lost.ticket == ticket
        {
            lost.is_interrupted = self.is_interrupted(failure);
        }
        if refresh.health().verdict == Verdict::InDoubt {
            refresh.set_remedy(remedy);
        }

        self.reconsider_doubt(&mut credential);
        self.put_credential(credential);
    }

    /// Stops waiting for the journal of a removed replica, for all mints in doubt.
    pub(crate) fn give_up_journals_of(&mut self, replica: ReplicaId) {
        let all = self.state.credentials_in_doubt();
        let affected = all.filter(|c| c.doubt().is_some_and(|d| d.ticket.owner == replica));
        for credential in Vec::from_iter(affected.cloned()) {
            self.give_up_journal(credential.as_ref().clone(), None);
        }
    }
}
