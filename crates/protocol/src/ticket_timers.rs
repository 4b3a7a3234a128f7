//! Measures the lifetime of tickets on a replica's monotonic clock.
//!
//! Every replica starts a timer when it applies the grant of a ticket. The owner's time budget
//! began before that, so the timer cannot run out while the owner may still send (guarantee G2 in
//! `docs/internals/invariants.md`). A new leader continues with the timers that it started as a
//! follower. Otherwise, an election would prolong every ticket, and a retry could miss the issuer's
//! grace period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::command::ExpireTicket;
use evermint_core::id::{CredentialId, TicketId};
use evermint_core::state::State;
use evermint_core::tickets::CurrentTickets;
use evermint_core::time::MonoMs;

/// Maximum number of tickets that expire in one tick.
pub const EXPIRIES_MAX: usize = 256;

/// Time after which a proposal without effect is repeated.
pub const PROPOSAL_RETRY: Duration = Duration::from_secs(1);

/// The timers of all current tickets.
#[derive(Clone, Debug, Default)]
pub(crate) struct TicketTimers {
    /// The current tickets in the newest applied state.
    known: CurrentTickets,
    timers: BTreeMap<CredentialId, Timer>,
    /// The same timers, ordered by their end.
    by_end: BTreeSet<(MonoMs, CredentialId)>,
}

#[derive(Clone, Copy, Debug)]
struct Timer {
    ticket: TicketId,
    /// When the next proposal of its expiry is due.
    ends_at: MonoMs,
}

impl TicketTimers {
    /// Starts and stops timers. Looks only at the tickets that changed since the last call, because
    /// there can be very many.
    pub(crate) fn follow(&mut self, state: &State, now: MonoMs) {
        let known = std::mem::replace(&mut self.known, state.current_tickets().clone());

        for id in state.current_tickets().changed_since(&known) {
            self.stop(id);
            if let Some(ticket) = state.credentials.get(id).and_then(|c| c.ticket()) {
                self.start(id, ticket.id, now + Duration::from_millis(ticket.ttl_ms));
            }
        }
    }

    /// Lets the timer of a credential's ticket end at `ends_at`, unless it ends before that anyway.
    pub(crate) fn shorten(&mut self, id: &CredentialId, ends_at: MonoMs) {
        if let Some(timer) = self.stop(id) {
            self.start(id, timer.ticket, timer.ends_at.min(ends_at));
        }
    }

    /// The end of the first timer.
    pub(crate) fn next_end(&self) -> Option<MonoMs> {
        self.by_end.first().map(|(at, _)| *at)
    }

    /// Returns the expiries to propose now. Their timers start again, because a proposal may have
    /// no effect.
    pub(crate) fn take_expired(&mut self, now: MonoMs) -> Vec<ExpireTicket> {
        let mut expired = Vec::new();
        while expired.len() < EXPIRIES_MAX
            && self.next_end().is_some_and(|end| end <= now)
            && let Some((_, credential)) = self.by_end.pop_first()
            && let Some(Timer { ticket, .. }) = self.stop(&credential)
        {
            self.start(&credential, ticket, now + PROPOSAL_RETRY);
            expired.push(ExpireTicket { credential, ticket });
        }
        expired
    }

    fn start(&mut self, id: &CredentialId, ticket: TicketId, ends_at: MonoMs) {
        self.timers.insert(id.clone(), Timer { ticket, ends_at });
        self.by_end.insert((ends_at, id.clone()));
    }

    fn stop(&mut self, id: &CredentialId) -> Option<Timer> {
        let timer = self.timers.remove(id)?;
        self.by_end.remove(&(timer.ends_at, id.clone()));
        Some(timer)
    }
}
