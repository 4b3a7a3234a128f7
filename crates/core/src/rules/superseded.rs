//! Mints in doubt that a retry has superseded, although a journal may still have their response.
//!
//! If the issuer did process such a mint, it refuses the retry, and that journal holds the only
//! valid refresh token. The cluster therefore accepts a *late response* until the grant has been
//! minted, replaced or deleted.

use serde::{Deserialize, Serialize};

use crate::credential::{Credential, LostMint, Refresh, Ticket};
use crate::id::TicketId;

/// The superseded mints of a refresh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superseded {
    /// The tickets that may have spent the stored refresh token. A journal has one entry per
    /// credential, so each replica has at most one.
    pub tickets: Vec<Ticket>,
    /// The mint whose late response supplied the stored refresh token. The status names it if the
    /// issuer has revoked the grant because of the retry.
    pub recovered: Option<LostMint>,
}

impl Refresh {
    /// The tickets whose late responses are accepted.
    pub fn superseded_tickets(&self) -> &[Ticket] {
        self.superseded
            .as_ref()
            .map_or(&[], |superseded| &superseded.tickets)
    }

    /// The mint that explains a refusal of the refresh token, because its response was lost or
    /// late.
    pub(crate) fn suspected_mint(&self) -> Option<&LostMint> {
        self.lost
            .as_deref()
            .or_else(|| self.superseded.as_ref()?.recovered.as_ref())
    }
}

impl Credential {
    /// The ticket with this id, if its late response is accepted.
    pub fn superseded_ticket(&self, id: TicketId) -> Option<&Ticket> {
        let tickets = self.refresh.as_ref()?.superseded_tickets();
        tickets.iter().find(|ticket| ticket.id == id)
    }
}
