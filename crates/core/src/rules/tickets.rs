//! An index of the credentials that have a mint ticket, so that the leader can time the tickets
//! without scanning all credentials.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::credential::Credential;
use crate::id::{CredentialId, TicketId};

/// The current ticket of each credential that has one. Cloning copies only a few pointers.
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
