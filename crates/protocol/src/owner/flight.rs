//! What the [owner](super::Owner) remembers about the one attempt to mint that is in flight.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::{Credential, Reason};
use evermint_core::id::{Attempt, AuthorizationEpoch, Generation, ShardEpoch, TicketId};
use evermint_core::time::UnixMs;

use super::facts::{Facts, Now};
use crate::deadline::Deadline;

/// One mint attempt, from before its ticket is requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Flight {
    pub(super) ticket: TicketId,
    /// The number that the ticket will have.
    pub(super) attempt: Attempt,
    /// Identifies the assignment of the shard to this process. It changes with each new assignment.
    pub(super) shard_epoch: ShardEpoch,
    /// Identifies the refresh that mints. It changes when the refresh is replaced.
    pub(super) epoch: AuthorizationEpoch,
    pub(super) generation: Generation,
    pub(super) reason: Reason,
    /// The cluster clock of this replica at the start.
    pub(super) asked_at: UnixMs,
    pub(super) deadline: Deadline,
    /// The derived credential that gets the token, if the mint uses this credential's refresh token
    /// for a narrowed one.
    pub(super) borrower: Option<Arc<Credential>>,
}

impl Flight {
    /// Starts an attempt if one is due. Its time budget starts now. `clock_lead` is how far this
    /// replica's cluster clock may be ahead of the leader's.
    pub(super) fn due(
        now: Now,
        clock_lead: Duration,
        facts: &Facts,
        new_ticket_id: impl FnOnce() -> TicketId,
    ) -> Option<Self> {
        let credential = facts.credential.as_deref()?;
        let shard_epoch = facts.owned?;
        let (refresh, _, own_reason) = credential.next_mint()?;

        let borrower = facts.next_borrower();
        let reason = match borrower.and_then(|child| child.due()) {
            Some((_, reason)) => reason,
            None => own_reason,
        };

        // The leader's clock stamps the token. If the mint started before it is due on that clock
        // too, the new token would be due again immediately.
        if now.cluster < facts.due_at(now.cluster)? + clock_lead {
            return None;
        }

        // Wait for a moment after regaining contact with a quorum. The previous owner may be back
        // too, and about to commit the response in its journal that this mint would retry.
        if now.contact_duration < facts.recovery_grace {
            return None;
        }

        // Some issuers accept a spent refresh token again for a short time, their grace period. A
        // retry that starts within it must also be sent within it.
        let send_within = facts
            .grace
            .filter(|grace| now.cluster <= grace.window.last_start)
            .map(|grace| grace.window.last_send.since(now.cluster));

        Some(Self {
            ticket: new_ticket_id(),
            attempt: credential.attempt.next(),
            shard_epoch,
            epoch: refresh.epoch,
            generation: credential.generation,
            reason,
            asked_at: now.cluster,
            borrower: borrower.cloned(),
            deadline: Deadline {
                started: now.clocks,
                budget: facts.budget,
                send_within,
                late_wait: facts.late_wait,
            },
        })
    }

    /// Whether the ticket is no longer needed.
    pub(super) fn is_over(&self, now: Now, facts: &Facts) -> bool {
        self.deadline.passed(now.clocks)
            || facts.owned != Some(self.shard_epoch)
            || self.is_reconfigured(facts)
    }

    /// Whether the configuration has changed since the ticket was requested.
    pub(super) fn is_reconfigured(&self, facts: &Facts) -> bool {
        let credential = facts.credential.as_ref();
        credential.is_none_or(|c| c.refresh_of(self.epoch).is_none())
    }

    /// Whether the running mint can be aborted: the cluster would refuse its result, and no
    /// revocation needs its tokens.
    ///
    /// A connection that stays open for a late response lets a slow issuer still handle the request.
    /// Once another mint has replaced the refresh token, that could only revoke the grant.
    pub(super) fn is_result_unwanted(&self, facts: &Facts) -> bool {
        let has_ended = facts.credential.as_ref().is_some_and(|credential| {
            credential.attempt >= self.attempt && !credential.awaits_result_of(self.ticket)
        });
        (has_ended || self.is_reconfigured(facts)) && !facts.revoked.contains(&self.ticket)
    }

    /// How far this replica's cluster clock was ahead of the leader's stamp when the attempt began.
    /// `None` if its ticket is not the current one.
    pub(super) fn clock_lead(&self, facts: &Facts) -> Option<Duration> {
        let current = facts.credential.as_ref()?.ticket()?;
        (current.id == self.ticket).then(|| self.asked_at.since(current.granted_at))
    }
}
