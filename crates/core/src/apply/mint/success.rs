//! Stores the result of a successful mint, and schedules the next one.

use std::collections::BTreeSet;
use std::time::Duration;

use super::settle;
use crate::apply::Tx;
use crate::audit::MintEnd;
use crate::command::{Done, Outcome, Refusal};
use crate::credential::{Credential, Reason, Refresh, Ticket, TicketEnd, Value, Verdict};
use crate::mint::SealedMint;
use crate::time::{CalendarMs, millis};
use crate::{doubt, material_expiry, refresh};

impl Tx<'_> {
    /// Stores the token and any new material, and schedules the next mint. If the mint tested a new
    /// grant, a changed client or a login, this also completes that change.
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

        let is_login = refresh.is_logging_in();
        refresh.material.extend(mint.new_material.clone());

        // Remember the refresh token that this mint has spent.
        self.after_commit(&mut refresh, ticket, mint);

        if refresh.config.is_key_command() {
            self.store_key(&mut credential, &mut refresh, ticket, mint);
        } else {
            self.store_token(&mut credential, &mut refresh, ticket, mint);
        }
        let generation = credential.generation;
        settle(&mut credential, ticket.id, TicketEnd::Committed(generation));

        // Record what the response says about the grant. A login also stores its settings, and a
        // connection is next due at its keep-alive.
        refresh.learn_granted(mint.granted.as_deref());
        self.finish_login(&credential, &mut refresh, mint);
        self.schedule_keep_alive(&credential, &mut refresh, ticket.granted_at);
        self.record_success(&mut refresh, ticket, mint);

        credential.refresh = Some(refresh);
        let connector_of_login = is_login.then(|| credential.client_source());
        self.put_credential(credential);
        self.audit_mint(id, ticket, MintEnd::Committed(generation));

        // Continue what was waiting for this mint: edits that depend on a tested change, and the
        // test of an amendment.
        self.apply_waiting(id);
        self.continue_test(id);
        if let Some(template_id) = connector_of_login {
            let connection = self.state.providers.get(&id.provider);
            let user = connection.and_then(|connection| connection.user()).cloned();
            self.replace_lost_canaries(&template_id, user.as_ref());
        }
        Ok(Done::Committed(generation))
    }

    /// Stores a token from an issuer, and schedules its replacement.
    fn store_token(
        &mut self,
        credential: &mut Credential,
        refresh: &mut Refresh,
        ticket: &Ticket,
        mint: &SealedMint,
    ) {
        let lifetime = refresh::lifetime_ms(&self.settings(), &refresh.config, mint.lifetime_ms);
        let old = self.replace_value(credential, ticket, mint, Some(lifetime));

        let sent_at = self.state.date(ticket.granted_at);
        let last_mint_at = refresh.last_mint_at.map(|at| self.state.date(at));
        material_expiry::learn(&mut refresh.learned_expiries, sent_at, last_mint_at, mint);

        // After `rotate --revoke`, the replaced token is revoked.
        self.revoke_superseded(credential, refresh, old);

        // A rotation that was requested during this mint stays due.
        if refresh.due_reason != Reason::Rotate {
            let least = shortest_lifetime_ms(refresh, sent_at, lifetime);
            let after = doubt::due_after_ms(
                self.state,
                &refresh.config,
                &credential.id,
                credential.generation,
                least,
            );
            self.schedule(refresh, ticket, Duration::from_millis(after));
        }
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
            expires_by_date: false,
            refusal: None,
            generation: credential.generation,
            position: self.stamp.position,
        }));
        old.map(|old| *old)
    }

    /// Makes the next mint due this long after the grant of `ticket`.
    pub(crate) fn schedule(&self, refresh: &mut Refresh, ticket: &Ticket, after: Duration) {
        // Issuers that repeat a token until it expires would be asked again and again in its last
        // moments.
        let earliest = self.stamp.at + Duration::from_millis(self.settings().backoff_base_ms);
        refresh.due_at = earliest.max(ticket.granted_at + after);
        refresh.due_reason = Reason::Due;
    }

    /// Clears the failures of a refresh after a successful mint, and updates its health.
    fn record_success(&self, refresh: &mut Refresh, ticket: &Ticket, mint: &SealedMint) {
        refresh.failures = 0;
        refresh.lost = None;
        refresh.backoff = None;
        // A connection stays wanted if a rotation was requested during this mint.
        refresh.is_wanted &= refresh.connector().is_some();
        refresh.last_mint_at = Some(self.stamp.at);

        // If APIs refuse a token that cannot be refreshed, only an operator's rotation clears that
        // status.
        if !refresh.stays_refused(ticket.reason) {
            refresh.health = self.health(Verdict::Fresh, String::new(), String::new());
        }
        self.check_shrinking(refresh, Ok(mint));
    }
}

/// The time until the new token or any of the material expires. If the refresh token expires before
/// the access token, the next mint has to come before that.
fn shortest_lifetime_ms(refresh: &Refresh, sent_at: CalendarMs, token_lifetime_ms: u64) -> u64 {
    refresh
        .learned_expiries
        .values()
        .map(|expiry| millis(expiry.at.since(sent_at)))
        .fold(token_lifetime_ms, u64::min)
}
