//! G5 for late responses: a grant survives if a replica returns with its working refresh token,
//! even after the retry was refused.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::credential::{Credential, Doubt, Refresh, Ticket};
use evermint_core::id::TicketId;
use evermint_core::version::Feature;
use evermint_protocol::recovery::recover;

use crate::issuer::{Fate, RefreshToken};
use crate::slips::stored_token;
use crate::world::World;

#[derive(Debug, Default)]
pub(crate) struct LateResponses {
    /// The mints that were retried while their responses were in a journal.
    journalled: BTreeMap<TicketId, Ticket>,
    /// The tokens that were recovered after the retry had made the issuer revoke their grants.
    pub(crate) revoked: BTreeSet<RefreshToken>,
}

impl World {
    /// Records that the mint in `doubt` is retried.
    pub(crate) fn note_retry(&mut self, credential: &Credential, doubt: &Doubt) {
        let ticket = &doubt.ticket;
        if matches!(self.issuer.fate(ticket.id), Some(Fate::Journalled(_)))
            && self.consensus.state().has(Feature::LateResponses)
            && !credential.refresh.iter().any(Refresh::is_logging_in)
        {
            self.late_responses
                .journalled
                .insert(ticket.id, ticket.clone());
        }
    }

    /// G3: a result for a ticket that is not open may only advance the stored grant to a newer
    /// token.
    pub(crate) fn check_late_commit(
        &mut self,
        was: &Credential,
        is: &Credential,
        ticket: TicketId,
    ) {
        let (Some(old), Some(new)) = (stored_token(was), stored_token(is)) else {
            return;
        };
        if old == new || was.open_ticket().is_some_and(|open| open.id == ticket) {
            return;
        }

        if new.family != old.family || new < old || was.ticket().is_some() {
            return self.broken("G3", format!("a late response replaced {old:?} by {new:?}"));
        }
        self.coverage.note("refresh tokens recovered after a retry");
        if let Some(rotation) = self.issuer.rotations.get_mut(&new) {
            rotation.fate = Fate::Committed;
        }
        if !self.issuer.accepts(new) {
            self.late_responses.revoked.insert(new);
        }
    }

    /// Whether a replica is about to propose something from its journal.
    pub(crate) fn is_recovering(&self) -> bool {
        self.replicas.iter().any(|replica| {
            let journal = Vec::from_iter(replica.journal.values().cloned());
            replica
                .me()
                .is_some_and(|me| !recover(&replica.state, &journal, me).propose.is_empty())
        })
    }

    /// Whether `token` works, and a member has returned with it for this refresh.
    pub(crate) fn has_returned_with(&self, token: RefreshToken, refresh: &Refresh) -> bool {
        let rotation = self.issuer.rotations.get(&token);
        let ticket = rotation.and_then(|r| self.late_responses.journalled.get(&r.ticket));
        ticket.is_some_and(|ticket| {
            self.issuer.accepts(token)
                && ticket.epoch == refresh.epoch
                && self.slot_of(ticket.owner).is_some()
                && self.consensus.state().replicas.contains_key(&ticket.owner)
        })
    }
}
