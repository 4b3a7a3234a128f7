//! Stores the result of a successful mint. [`crate::schedule`] decides when the next one is due.

use std::collections::BTreeSet;
use std::time::Duration;

use super::settle;
use crate::apply::Tx;
use crate::audit::MintEnd;
use crate::command::{Done, Outcome, Refusal};
use crate::credential::{Credential, Refresh, Ticket, TicketEnd, Value};
use crate::mint::SealedMint;
use crate::{material_expiry, refresh};

impl Tx<'_> {
    /// Stores the token and any new material, closes the ticket, and schedules the next mint.
    pub(super) fn commit_token(
        &mut self,
        mut credential: Credential,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> Outcome {
        let id = &credential.id.clone();
        let mut refresh = credential.refresh.take().ok_or(Refusal::NoRefresh)?;

        // A mint has to deliver exactly the configured variables, such as all three of an AWS
        // session.
        let declared: BTreeSet<_> = refresh.config.outputs.values().chain([&id.key]).collect();
        if !mint.outputs.keys().eq(declared) {
            return Err(Refusal::WrongOutputs);
        }

        // Store the response. A key comes from a command, such as that of a password manager, and a
        // token from an issuer.
        self.store_material(&mut refresh, ticket, mint);
        let lifetime_ms = if refresh.config.is_key_command() {
            self.store_key(&mut credential, &refresh, ticket, mint)
        } else {
            Some(self.store_token(&mut credential, &mut refresh, ticket, mint))
        };
        refresh.learn_granted(mint.granted.as_deref());
        refresh.last_mint_at = Some(self.stamp.at);

        // This mint has worked, so an earlier one whose response was lost no longer matters.
        refresh.lost = None;
        let generation = credential.generation;
        settle(&mut credential, ticket.id, TicketEnd::Committed(generation));

        // A user's connection completes its login with its first mint, and takes over the current
        // settings of its connector with each one.
        let is_login = refresh.is_logging_in();
        self.finish_login(&credential, &mut refresh, mint);
        if let Some(template) = self.state.template_for(&refresh) {
            refresh.config = refresh.config.following(&template.config).interned();
        }

        let scheduler = self.scheduler(&refresh);
        refresh.set_schedule(scheduler.after_success(&credential, ticket, mint, lifetime_ms));

        // Adds a warning to the status, if the response shows that the grant has lost scopes.
        self.check_shrinking(&mut refresh, Ok(mint));

        credential.refresh = Some(refresh);
        let connector_of_login = is_login.then(|| credential.client_source());
        self.put_credential(credential);
        self.audit_mint(id, ticket, MintEnd::Committed(generation));

        // A mint has to test a change of the OAuth client before it applies (`refresh/amendment.rs`).
        // Apply the edits that have waited for this mint, and start the next mint of an open test.
        self.apply_waiting(id);
        self.continue_test(id);

        // A few users, the *canaries*, test a change of their connector's OAuth client. If none of
        // them is left, the user who has just logged in takes over.
        if let Some(connector) = connector_of_login {
            let connection = self.state.providers.get(&id.provider);
            let user = connection.and_then(|connection| connection.user()).cloned();
            self.replace_lost_canaries(&connector, user.as_ref());
        }
        Ok(Done::Committed(generation))
    }

    /// Stores a token from an issuer, and returns its lifetime in milliseconds.
    fn store_token(
        &mut self,
        credential: &mut Credential,
        refresh: &mut Refresh,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> u64 {
        let lifetime = refresh::lifetime_ms(&self.settings(), &refresh.config, mint.lifetime_ms);
        let old = self.replace_value(credential, ticket, mint, Some(lifetime));

        // The response may also say when the refresh token expires.
        let sent_at = self.state.date(ticket.granted_at);
        let last_mint_at = refresh.last_mint_at.map(|at| self.state.date(at));
        material_expiry::learn(&mut refresh.learned_expiries, sent_at, last_mint_at, mint);

        // After `rotate --revoke`, the replaced token is revoked.
        self.revoke_superseded(credential, refresh, old);
        lifetime
    }

    /// Stores the next generation, and returns the previous value. The lifetime counts from the
    /// grant of the ticket, because the request cannot have been sent earlier.
    pub(crate) fn replace_value(
        &self,
        credential: &mut Credential,
        ticket: &Ticket,
        mint: &SealedMint,
        lifetime_ms: Option<u64>,
    ) -> Option<Value> {
        credential.generation = credential.generation.next();
        credential.touched = self.stamp.position;
        let old = credential.value.replace(Box::new(Value {
            outputs: mint.outputs.clone().into(),
            issued_at: ticket.granted_at,
            expires_at: lifetime_ms.map(|ms| ticket.granted_at + Duration::from_millis(ms)),
            // Only an operator gives an expiry as a date.
            expires_by_date: false,
            refusal: None,
            generation: credential.generation,
            position: self.stamp.position,
        }));
        old.map(|old| *old)
    }
}
