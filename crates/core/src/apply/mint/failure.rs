//! Records a failed mint. [`crate::schedule`] decides the retry, and the status until then.

use super::{forget_loss, settle};
use crate::apply::Tx;
use crate::audit::MintEnd;
use crate::command::{Done, Outcome, Refusal};
use crate::credential::{Refresh, Ticket, TicketEnd};
use crate::id::CredentialId;
use crate::mint::Failure;

/// This many failures in a row each get an audit record.
const FAILURES_RECORDED: u32 = 8;

impl Tx<'_> {
    /// Closes the ticket of a failed mint, and schedules the retry.
    pub(super) fn count_failure(
        &mut self,
        id: &CredentialId,
        ticket: &Ticket,
        failure: &Failure,
    ) -> Outcome {
        let mut credential = self.credential(id)?;
        let mut refresh = credential.refresh.take().ok_or(Refusal::NoRefresh)?;

        // The outcome is known now, even if the mint had been recorded as lost.
        forget_loss(&mut refresh, ticket);
        settle(&mut credential, ticket.id, TicketEnd::Failed);

        // Below feature level 5, a changed client secret is stored untested. If the issuer refuses
        // it, the previous one is restored with its schedule, and the failure does not count.
        let is_undone = self.undo_amendment(&mut refresh, ticket, failure);
        let is_audited = is_undone || needs_audit_record(&refresh, failure);
        if !is_undone {
            refresh.set_schedule(self.scheduler(&refresh).after_failure(&credential, failure));

            // Stops the mints instead, if the failure shows that the grant has lost scopes.
            self.check_shrinking(&mut refresh, Err(failure));
        }

        // If this mint was to replace a key that an API has refused, operators are warned now.
        credential.confirm_refusal(self.stamp);

        // The next audit record says how many failures got none.
        if !is_audited {
            refresh.unrecorded += 1;
        }
        credential.refresh = Some(refresh);
        self.put_credential(credential);
        if is_audited {
            self.audit_mint(id, ticket, MintEnd::Failed(failure.cause.clone()));
        }
        Ok(Done::Settled)
    }
}

/// After [`FAILURES_RECORDED`] failures in a row, only a new cause gets a record, and the 16th,
/// 32nd, … failure. `refresh` does not count this failure yet.
fn needs_audit_record(refresh: &Refresh, failure: &Failure) -> bool {
    let count = refresh.failures().saturating_add(1);
    count <= FAILURES_RECORDED || count.is_power_of_two() || refresh.health().cause != failure.cause
}
