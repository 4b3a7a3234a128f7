//! Grants the ticket for a mint, if its owner asks from a current state and no other mint of the
//! credential can still be running. The [parent module](super) describes the protocol.

use crate::apply::{Tx, stale};
use crate::command::{Done, GrantTicket, Outcome, Refusal};
use crate::credential::{Credential, Phase, ResponseStatus, Settled, Ticket, TicketEnd};
use crate::doubt;
use crate::time::UnixMs;

impl Tx<'_> {
    /// Gives the owner of a credential the ticket for one mint.
    pub(crate) fn grant_ticket(&mut self, command: &GrantTicket) -> Outcome {
        let id = &command.credential;
        let mut credential = self.credential(id)?;

        // The owner retries its request if the response was lost.
        if let Some(ticket) = credential.ticket()
            && ticket.id == command.ticket
        {
            return Ok(Done::Granted {
                attempt: ticket.attempt,
            });
        }

        // Recompute the wait, because the issuer's grace period may have passed since the mint
        // became in doubt.
        let granted_at = self.stamp.at;
        let wait_until = match (&credential.phase, &credential.refresh) {
            (Phase::InDoubt(doubt), Some(refresh)) => {
                doubt::until(self.state, &credential, refresh, doubt, granted_at)
            }
            _ => granted_at,
        };

        let refresh = credential.refresh.as_ref().ok_or(Refusal::NoRefresh)?;
        if refresh.config.strategy.is_pushed() {
            return Err(Refusal::Pushed);
        }

        // Neither gets tickets of its own: the first is minted under those of its parent, and the
        // second only stores the OAuth client of a connector.
        if credential.borrows_tickets() || credential.is_template() {
            return Err(Refusal::NoRefresh);
        }
        let caller = (command.owner, command.session, command.shard_epoch);
        let is_owner = self.is_assigned(credential.shard, caller);
        if !is_owner || self.state.is_draining(command.owner, granted_at) {
            return Err(Refusal::NotOwner);
        }

        // The epoch in the command selects what mints: the working refresh, or the one on trial.
        let minting = credential.refresh_of(command.epoch);
        let minting = minting.ok_or(Refusal::EpochMismatch)?;
        let is_trial = minting.epoch != refresh.epoch;
        let limits = doubt::ticket_limits(self.state, &credential, minting);

        // If either counter has moved, the owner decided to mint from an outdated state.
        let is_stale = credential.generation != command.expected_generation
            || credential.attempt != command.expected_attempt;
        if is_stale {
            return Err(stale(&credential));
        }

        // The owner derives its deadline from the budget, so that must not be more than the current
        // settings allow.
        if command.budget_ms > limits.budget_ms {
            return Err(Refusal::SettingsChanged);
        }

        // The token is for a derived credential that uses this one's refresh token.
        if let Some(key) = &command.derived {
            self.admit_child(&credential, key)?;
        }
        if is_trial {
            prepare_trial(&mut credential, command)?;
        } else {
            self.prepare_regular_mint(&mut credential, command, wait_until)?;
        }

        credential.attempt = credential.attempt.next();
        credential.phase = Phase::Ticketed(Box::new(Ticket {
            id: command.ticket,
            attempt: credential.attempt,
            owner: command.owner,
            session: command.session,
            shard_epoch: command.shard_epoch,
            epoch: command.epoch,
            reason: command.reason,
            granted_at,
            ttl_ms: limits.ttl_ms,
            derived: command.derived.clone(),
            amendment: None,
        }));

        let attempt = credential.attempt;
        self.put_credential(credential);

        // If a change of the OAuth client is pending, record in the ticket whether this mint tests
        // it.
        self.assign_amendment(id);
        Ok(Done::Granted { attempt })
    }

    /// Checks that a mint with the stored grant may start. It supersedes a mint in doubt, but not
    /// before `wait_until`.
    fn prepare_regular_mint(
        &self,
        credential: &mut Credential,
        command: &GrantTicket,
        wait_until: UnixMs,
    ) -> Result<(), Refusal> {
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;

        match &credential.phase {
            Phase::Ticketed(_) => return Err(Refusal::TicketOutstanding),
            Phase::InDoubt(_) if self.stamp.at < wait_until => {
                return Err(Refusal::InDoubt { until: wait_until });
            }
            Phase::InDoubt(doubt) => {
                self.supersede(refresh, doubt);
                let (ticket, end) = (doubt.ticket.id, TicketEnd::Superseded);
                credential.settled = Some(Box::new(Settled { ticket, end }));
            }
            Phase::Idle => {}
        }

        // A mint for a derived credential does not affect this credential's own schedule.
        if command.derived.is_none() {
            if refresh.health().is_final {
                return Err(Refusal::Stopped);
            }
            refresh.set_schedule(self.scheduler(refresh).after_ticket());
        }

        Ok(())
    }
}

/// Checks that the trial of a new grant may start. It does not wait for a mint in doubt, which used
/// the old grant, but it keeps the record of that mint.
fn prepare_trial(credential: &mut Credential, command: &GrantTicket) -> Result<(), Refusal> {
    let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
    let mut doubt = match &credential.phase {
        Phase::Idle => return Ok(()),
        Phase::Ticketed(_) => return Err(Refusal::TicketOutstanding),
        Phase::InDoubt(doubt) => doubt.as_ref().clone(),
    };

    // A replica's journal on disk may still hold the response of the mint in doubt. It has one
    // entry per credential, so a trial on the same replica overwrites that response.
    if doubt.ticket.owner == command.owner && !doubt.is_lost() {
        let not_before = doubt.until;
        doubt.response = ResponseStatus::Lost { not_before };
    }

    if let Some(trial) = refresh.trial_mut() {
        trial.doubt = Some(doubt);
    }
    Ok(())
}
