//! The mint protocol (`docs/internals/mint-protocol.md`), as commands on the replicated state.
//!
//! A mint can use up a single-use refresh token, so two mints of a credential must never overlap.
//! The credential's owner therefore first obtains a ticket. The ticket is *settled* when the owner
//! commits the token, reports a failure, or abandons it unused. If it expires or the response is
//! lost, the mint is in doubt, and a retry may have to wait.
//!
//! ```text
//!          grant                  commit, fail, abandon
//!  Idle ───────────▶ Ticketed ───────────────────────────▶ Idle
//!   ▲                    │ expire; fail after a lost response
//!   │ commit (late),     ▼
//!   └── abandon ───── InDoubt ── grant, after the waiting time ──▶ Ticketed
//! ```
//!
//! Every command contains the ticket, so it may be repeated, delayed or reordered.
//!
//! Commit, fail, expire and abandon each classify their ticket once, as a `TicketStatus`, and then
//! handle every status in one `match`. The modules in `refresh/` implement the special cases:
//! - A *trial* is a mint that tests a newly supplied grant before that replaces the working one
//!   (`change`).
//! - An *amendment* is a change of the OAuth client that a mint has to test first (`amendment`).
//! - A mint *for a child* uses this credential's refresh token to get a narrowed token for a
//!   derived credential (`derived`).
//! - A *late response* arrives after its mint in doubt has been retried (`superseded`).
//!
//! The *epoch* of a refresh changes when the refresh is replaced, and the result of a ticket from
//! an older epoch is *voided*, that is, discarded.

mod failure;
mod grant;
mod success;

use super::Tx;
use super::refresh::change::TrialEnd;
use crate::audit::{AuditEvent, MintEnd};
use crate::command::{AbandonTicket, CommitMint, Done, ExpireTicket, FailMint, Outcome, Refusal};
use crate::credential::{Credential, Phase, Refresh, Settled, Ticket, TicketEnd};
use crate::id::{CredentialId, TicketId};
use crate::mint::FailureClass;
use crate::tickets::TicketStatus;
use crate::version::Feature;

impl Tx<'_> {
    /// Handles the response of a successful mint.
    pub(super) fn commit_mint(&mut self, command: &CommitMint) -> Outcome {
        let (id, ticket, mint) = (&command.credential, command.ticket, &command.mint);

        // A revocation may be waiting for these tokens, whatever has become of the credential.
        let is_revoked = self.revoke_late(id, ticket, Some(mint));
        if is_revoked && !self.state.credentials.contains_key(id) {
            return Err(Refusal::Voided);
        }

        let credential = self.credential(id)?;
        match credential.ticket_status(ticket) {
            TicketStatus::Unknown => Err(Refusal::TicketNotCurrent),
            TicketStatus::Settled(end) => original_outcome(end),
            TicketStatus::Superseded { ticket, .. } => self.commit_late(credential, &ticket, mint),
            TicketStatus::Voided(ticket) => self.refuse_voided(credential, &ticket),
            TicketStatus::ForChild(ticket) => self.commit_for_child(credential, &ticket, mint),
            TicketStatus::Trial(ticket) => {
                let mut credential = self.update_amendment_test(&credential, &ticket, mint)?;
                self.adopt_trial(&mut credential);
                self.commit_token(credential, &ticket, mint)
            }
            TicketStatus::Regular(ticket) => {
                let credential = self.update_amendment_test(&credential, &ticket, mint)?;
                self.commit_token(credential, &ticket, mint)
            }
        }
    }

    /// Handles the report of a failed mint.
    pub(super) fn fail_mint(&mut self, command: &FailMint) -> Outcome {
        let (id, ticket, failure) = (&command.credential, command.ticket, &command.failure);

        self.revoke_late(id, ticket, None);
        let credential = self.credential(id)?;

        let is_response_lost = failure.class == FailureClass::Unclear;
        let is_in_doubt = matches!(credential.phase, Phase::InDoubt(_));
        let consumes_material = credential
            .refresh
            .as_ref()
            .is_some_and(|refresh| refresh.config.strategy.consumes_material());

        match credential.ticket_status(ticket) {
            TicketStatus::Unknown | TicketStatus::Superseded { .. } => {
                Err(Refusal::TicketNotCurrent)
            }
            TicketStatus::Settled(end) => original_outcome(end).map(|_| Done::Settled),
            TicketStatus::Trial(ticket) => {
                let end = match self.evaluate_refusal(&credential, &ticket, failure) {
                    Some(_) => TrialEnd::ClientRefused(failure),
                    None => TrialEnd::Failed(failure),
                };
                self.end_trial_mint(self.credential(id)?, &end)
            }

            // The ticket expired before its owner reported the lost response. The doubt stays, but
            // now it is known that the owner's journal cannot end it.
            TicketStatus::Voided(_) | TicketStatus::ForChild(_) | TicketStatus::Regular(_)
                if is_response_lost && is_in_doubt =>
            {
                if self.state.has(Feature::DoubtRecovery) {
                    self.give_up_journal(credential, Some(failure));
                }
                Ok(Done::Settled)
            }
            TicketStatus::Voided(ticket) => self.refuse_voided(credential, &ticket),

            // The issuer may have replaced the refresh token, so an ordinary retry could revoke the
            // grant.
            TicketStatus::ForChild(ticket) | TicketStatus::Regular(ticket)
                if is_response_lost && consumes_material =>
            {
                self.enter_doubt(credential, ticket, Some(failure))
            }
            TicketStatus::ForChild(ticket) => self.fail_for_child(credential, &ticket, failure),

            // A refusal during the test of an amendment does not count against the credential if
            // other material may still work.
            TicketStatus::Regular(ticket) => {
                match self.evaluate_refusal(&credential, &ticket, failure) {
                    Some(due) => self.retry_with_other_material(id, &ticket, failure, due),
                    None => self.count_failure(id, &ticket, failure),
                }
            }
        }
    }

    /// Puts a mint in doubt because its owner did not report an outcome in time.
    pub(super) fn expire_ticket(&mut self, command: &ExpireTicket) -> Outcome {
        let (id, ticket) = (&command.credential, command.ticket);

        let credential = self.credential(id)?;
        let is_in_doubt = matches!(credential.phase, Phase::InDoubt(_));

        match credential.ticket_status(ticket) {
            TicketStatus::Unknown | TicketStatus::Superseded { is_last: false, .. } => {
                Err(Refusal::TicketNotCurrent)
            }

            // The owner's result or an earlier expiry came first.
            TicketStatus::Settled(_) | TicketStatus::Superseded { is_last: true, .. } => {
                Ok(Done::Settled)
            }
            TicketStatus::Voided(_) | TicketStatus::ForChild(_) | TicketStatus::Regular(_)
                if is_in_doubt =>
            {
                Ok(Done::Settled)
            }

            // Nothing depends on the outcome, so there is nothing to doubt.
            TicketStatus::Voided(ticket) => {
                self.close_ticket(credential, &ticket, TicketEnd::Voided, MintEnd::Voided);
                Ok(Done::Settled)
            }
            TicketStatus::Trial(_) => self.end_trial_mint(credential, &TrialEnd::Expired),
            TicketStatus::ForChild(ticket) | TicketStatus::Regular(ticket) => {
                self.enter_doubt(credential, ticket, None)
            }
        }
    }

    /// Handles the report that no request was sent under a ticket.
    pub(super) fn abandon_ticket(&mut self, command: &AbandonTicket) -> Outcome {
        let (id, ticket) = (&command.credential, command.ticket);

        self.revoke_late(id, ticket, None);
        let credential = self.credential(id)?;

        match credential.ticket_status(ticket) {
            TicketStatus::Unknown | TicketStatus::Superseded { .. } => {
                Err(Refusal::TicketNotCurrent)
            }
            TicketStatus::Settled(end) => original_outcome(end).map(|_| Done::Settled),
            TicketStatus::Voided(ticket) => self.refuse_voided(credential, &ticket),
            TicketStatus::Trial(_) => self.end_trial_mint(credential, &TrialEnd::Abandoned),
            TicketStatus::ForChild(ticket) | TicketStatus::Regular(ticket) => {
                self.close_unused(credential, &ticket)
            }
        }
    }

    /// Closes a ticket whose material is unused.
    fn close_unused(&mut self, mut credential: Credential, ticket: &Ticket) -> Outcome {
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        forget_loss(refresh, ticket);

        if matches!(credential.phase, Phase::InDoubt(_)) {
            refresh.set_schedule(self.scheduler(refresh).after_abandoned_doubt());
        }

        self.close_ticket(credential, ticket, TicketEnd::Abandoned, MintEnd::Abandoned);
        Ok(Done::Settled)
    }

    /// Discards the result of a voided ticket. The ticket is closed although the command is
    /// refused, because the next mint has to wait for that.
    fn refuse_voided(&mut self, credential: Credential, ticket: &Ticket) -> Outcome {
        self.close_ticket(credential, ticket, TicketEnd::Voided, MintEnd::Voided);
        self.keep_changes();
        Err(Refusal::Voided)
    }

    /// Settles a ticket, stores its credential, and writes the audit record.
    pub(super) fn close_ticket(
        &mut self,
        mut of: Credential,
        ticket: &Ticket,
        end: TicketEnd,
        audited: MintEnd,
    ) {
        let id = of.id.clone();
        settle(&mut of, ticket.id, end);
        self.put_credential(of);
        self.audit_mint(&id, ticket, audited);
    }

    /// Writes the audit record of a mint, for the credential that was to get the token. The record
    /// includes the number of failures since the last one, and that counter is reset.
    pub(super) fn audit_mint(&mut self, id: &CredentialId, ticket: &Ticket, end: MintEnd) {
        let id = &ticket.subject(id);
        let mut unrecorded = 0;
        if let Ok(mut credential) = self.credential(id)
            && let Some(refresh) = &mut credential.refresh
            && refresh.unrecorded > 0
        {
            unrecorded = std::mem::take(&mut refresh.unrecorded);
            self.put_credential(credential);
        }

        self.audit_routine(AuditEvent::Mint {
            credential: id.clone(),
            ticket: ticket.id,
            replica: ticket.owner,
            reason: ticket.reason,
            granted_at: self.state.date(ticket.granted_at),
            end,
            unrecorded,
        });
    }
}

/// Closes a ticket, and records its end for [`original_outcome`].
pub(super) fn settle(credential: &mut Credential, ticket: TicketId, end: TicketEnd) {
    credential.phase = Phase::Idle;
    credential.settled = Some(Box::new(Settled { ticket, end }));
}

/// The outcome of the command that settled a ticket, which a duplicate gets again.
fn original_outcome(end: TicketEnd) -> Outcome {
    match end {
        TicketEnd::Committed(generation) => Ok(Done::Committed(generation)),
        TicketEnd::Failed | TicketEnd::Abandoned => Ok(Done::Settled),
        TicketEnd::Voided => Err(Refusal::Voided),
        TicketEnd::Superseded => Err(Refusal::TicketNotCurrent),
    }
}

/// Removes the record of a lost mint that has ended after all.
pub(super) fn forget_loss(refresh: &mut Refresh, ticket: &Ticket) {
    refresh.lost.take_if(|lost| lost.ticket == ticket.id);
}
