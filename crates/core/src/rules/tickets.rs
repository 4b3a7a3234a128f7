//! Classifies the ticket that a command names, and indexes the tickets of running mints.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::credential::{Credential, Ticket, TicketEnd};
use crate::id::{CredentialId, TicketId};

/// What a ticket means to its credential when a command wants to end it.
///
/// The last four variants are *open* tickets: the mint is running or in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TicketStatus {
    /// It was never granted, or has ended and been forgotten.
    Unknown,
    /// It was the last one to end, so the command is a duplicate or has been overtaken.
    Settled(TicketEnd),
    /// Its mint was in doubt and has been retried, but a late response is still accepted.
    Superseded {
        ticket: Ticket,
        /// Whether it is also the last one that ended.
        is_last: bool,
    },
    /// The refresh has been replaced or deleted since the ticket was granted.
    Voided(Ticket),
    /// Its mint tests a new grant, which is stored beside the working one.
    Trial(Ticket),
    /// Its mint uses this credential's refresh token, but the token is for a derived credential.
    ForChild(Ticket),
    /// Its mint uses the working grant, and the token is for this credential.
    Regular(Ticket),
}

impl Credential {
    /// Whether the ticket `id` is open, or its late response is still accepted.
    pub fn awaits_result_of(&self, id: TicketId) -> bool {
        !matches!(
            self.ticket_status(id),
            TicketStatus::Unknown | TicketStatus::Settled(_)
        )
    }

    /// Classifies the ticket `id`.
    pub(crate) fn ticket_status(&self, id: TicketId) -> TicketStatus {
        let settled = self.settled.as_ref().filter(|settled| settled.ticket == id);

        // A superseded ticket also counts as settled. It is checked first, because its response may
        // have the only valid refresh token.
        if let Some(ticket) = self.superseded_ticket(id) {
            return TicketStatus::Superseded {
                ticket: ticket.clone(),
                is_last: settled.is_some(),
            };
        }
        if let Some(settled) = settled {
            return TicketStatus::Settled(settled.end);
        }
        let Some(ticket) = self.open_ticket().filter(|open| open.id == id).cloned() else {
            return TicketStatus::Unknown;
        };

        // A trial has an epoch of its own. Any other epoch than that of the working refresh belongs
        // to a configuration that is gone.
        let working_epoch = self.refresh.as_ref().map(|refresh| refresh.epoch);
        if self.is_on_trial() {
            TicketStatus::Trial(ticket)
        } else if working_epoch != Some(ticket.epoch) {
            TicketStatus::Voided(ticket)
        } else if ticket.derived.is_some() {
            TicketStatus::ForChild(ticket)
        } else {
            TicketStatus::Regular(ticket)
        }
    }
}

/// The current ticket of each credential that has one, so that the leader can time the tickets
/// without scanning all credentials. Cloning copies only a few pointers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentTickets(OrdMap<CredentialId, TicketId>);

impl CurrentTickets {
    pub(crate) fn update(&mut self, credential: &Credential) {
        if let Some(ticket) = credential.ticket() {
            self.0.insert(credential.id.clone(), ticket.id);
        } else {
            self.remove(&credential.id);
        }
    }

    pub(crate) fn remove(&mut self, credential: &CredentialId) {
        self.0.remove(credential);
    }

    /// The credentials with a ticket, in order.
    pub fn credentials(&self) -> impl Iterator<Item = &CredentialId> {
        self.0.keys()
    }

    /// The credentials whose ticket was granted, settled or replaced since `earlier`. If one index
    /// descends from a clone of the other, the cost depends only on the number of changes.
    pub fn changed_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = &'a CredentialId> {
        earlier.0.diff(&self.0).map(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Remove(id, _) => id,
            DiffItem::Update { new: (id, _), .. } => id,
        })
    }
}
