//! Records [superseded mints](crate::superseded), and stores their late responses.
//!
//! A mint in doubt is *superseded* when it is retried. The replica that ran it may still return
//! with the response in its journal. That *late response* may hold the only valid refresh token.

use super::drop_doubt;
use crate::apply::Tx;
use crate::command::{Done, Outcome, Refusal};
use crate::credential::{Credential, Doubt, Refresh, Ticket};
use crate::mint::SealedMint;
use crate::spent::REFRESH_TOKEN;
use crate::superseded::Superseded;
use crate::version::Feature;

impl Tx<'_> {
    /// Remembers a mint in doubt that is about to be retried, if a journal may have its response.
    pub(crate) fn supersede(&self, refresh: &mut Refresh, doubt: &Doubt) {
        // A login whose retry is refused is reported as failed, and must not connect its user
        // later.
        let may_have_token = refresh.config.strategy.consumes_material()
            && refresh.epoch == doubt.ticket.epoch
            && !refresh.is_logging_in()
            && !doubt.is_lost();
        if !may_have_token || !self.state.has(Feature::LateResponses) {
            return;
        }

        // A journal has one entry per credential, so forget an earlier ticket of the same replica,
        // and those of removed replicas.
        let tickets = &mut refresh.superseded.get_or_insert_default().tickets;
        tickets.retain(|earlier| {
            earlier.owner != doubt.ticket.owner && self.state.replicas.contains_key(&earlier.owner)
        });
        tickets.push(doubt.ticket.clone());
    }

    /// Stores the refresh token of a late response, and makes a mint with it due.
    ///
    /// The access token is discarded. The issuer may have revoked the grant when it saw the retry,
    /// so only the next mint shows whether the credential has recovered.
    pub(crate) fn commit_late(
        &mut self,
        mut credential: Credential,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> Outcome {
        // The running mint may still succeed. The sender keeps its response until that is known.
        if credential.ticket().is_some() {
            return Err(Refusal::TicketOutstanding);
        }
        let refresh = credential.refresh.as_mut().ok_or(Refusal::NoRefresh)?;

        // The issuer has not replaced the refresh token, so the outcome of the retry stands.
        if !mint.new_material.contains_key(REFRESH_TOKEN) {
            if let Some(superseded) = &mut refresh.superseded {
                superseded.tickets.retain(|other| other.id != ticket.id);
            }
            self.put_credential(credential);
            self.keep_changes();
            return Err(Refusal::TicketNotCurrent);
        }

        self.store_material(refresh, ticket, mint);

        // A mint with fewer scopes may have returned a refresh token with fewer scopes.
        if ticket.derived.is_some() {
            self.suspect_shrinking(refresh, &ticket.subject(&credential.id), mint);
        }

        refresh.lost = None;
        refresh.superseded = Some(Box::new(Superseded {
            tickets: Vec::new(),
            recovered: Some(ticket.lost()),
        }));

        // The cluster from which this one was restored may have spent the new token too.
        if !refresh.is_restored() {
            refresh.set_schedule(self.scheduler(refresh).after_late_response());
        }

        drop_doubt(&mut credential);
        self.audit_change("recover-refresh-token", &credential.id);
        self.put_credential(credential);
        Ok(Done::Settled)
    }
}
