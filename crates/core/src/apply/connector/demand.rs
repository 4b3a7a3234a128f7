//! Decides when a connection is minted.
//!
//! Most users are idle, so their tokens are not kept fresh. A connection is minted *on demand*,
//! when a *reader* (a sandbox or a client) needs its token. Otherwise it is minted only as a
//! *keep-alive*, often enough that the issuer does not expire an unused refresh token.

use std::time::Duration;

use crate::apply::provider::check_count;
use crate::apply::{Tx, changed};
use crate::command::{DropExpiredTokens, MintOnDemand, Outcome};
use crate::connector::BATCH_MAX;
use crate::credential::{Credential, Reason, Refresh};
use crate::refresh::keep_alive_after_ms;
use crate::time::{UnixMs, millis};
use crate::version::Feature;

impl Tx<'_> {
    /// Brings the next mint forward for a reader, or raises its priority. Does nothing if there is
    /// a newer token than the reader saw.
    pub(crate) fn mint_on_demand(&mut self, command: &MintOnDemand) -> Outcome {
        let mut credential = self.credential(&command.credential)?;
        if credential.generation != command.generation {
            return changed(false);
        }

        let now = self.stamp.at;

        // The earliest time to which a reader may move the mint; `None` if it may not.
        let wanted_from = credential.wanted_from(self.state);
        // A keep-alive that is due waits behind other mints, until a reader needs it.
        let is_promoted = self.state.has(Feature::FairQueues) && credential.is_keep_alive();
        let Some(refresh) = &mut credential.refresh else {
            return changed(false);
        };

        let is_brought_forward = wanted_from.is_some() && now < refresh.due_at;
        if !is_brought_forward && !is_promoted {
            return changed(false);
        }

        // Record that a reader waits. The mint is then no longer treated as background work, which a
        // keep-alive or the retry of an idle connection otherwise is.
        refresh.is_wanted |= is_promoted || refresh.failures > 0;
        match wanted_from {
            // After a failure, `from` is the end of a minimum pause. Several replicas can ask at
            // once, and a request that arrives after the next failure must respect its new pause.
            Some(from) if refresh.failures > 0 => refresh.due_at = from.max(now),
            // The gateway has decided that it is time, and its clock can be ahead of the stamp.
            Some(_) => refresh.due_at = now,
            None => {}
        }
        self.put_credential(credential);
        changed(true)
    }

    /// Removes the expired access tokens of connections, so that idle connections take less space.
    pub(crate) fn drop_expired_tokens(&mut self, command: &DropExpiredTokens) -> Outcome {
        check_count("connections", command.credentials.len(), BATCH_MAX)?;
        let (now, mut is_changed) = (self.stamp.at, false);
        for id in &command.credentials {
            if let Ok(mut credential) = self.credential(id)
                && credential.is_connection()
                && credential.value.take_if(|v| v.is_expired(now)).is_some()
            {
                credential.touched = self.stamp.position;
                self.put_credential(credential);
                is_changed = true;
            }
        }
        changed(is_changed)
    }

    /// After a mint, updates a connection's configuration from its connector, and makes it due at
    /// its next keep-alive. Does nothing for other credentials.
    pub(crate) fn schedule_keep_alive(
        &self,
        credential: &Credential,
        refresh: &mut Refresh,
        used_at: UnixMs,
    ) {
        let template = refresh.connector().and_then(|connector| {
            let connector = self.state.providers.get(&connector)?;
            self.state.sole_credential(connector)?.refresh.as_ref()
        });
        let Some(template) = template else {
            return;
        };

        refresh.config = refresh.config.following(&template.config).interned();

        // A rotation that was requested during the mint stays due.
        if refresh.due_reason != Reason::Rotate {
            refresh.is_wanted = false;
            let earliest = self.stamp.at + Duration::from_millis(self.settings().backoff_base_ms);
            refresh.due_at = earliest.max(self.keep_alive_at(credential, refresh, used_at));
        }
    }

    /// Returns when a refresh token that was last used at `used_at` needs a keep-alive: after the
    /// connector's interval, or after three quarters of the token's remaining lifetime if that is
    /// shorter and mints extend it.
    pub(super) fn keep_alive_at(
        &self,
        credential: &Credential,
        refresh: &Refresh,
        used_at: UnixMs,
    ) -> UnixMs {
        let provider = refresh
            .connector()
            .and_then(|id| self.state.providers.get(&id));
        let connector = provider.and_then(|provider| provider.connector.as_ref());
        let interval_ms = connector.map_or(0, |connector| connector.keep_alive_ms);

        let date = self.state.date(used_at);
        let extended_by_mints = refresh.learned_expiries.values();
        let extended_by_mints =
            extended_by_mints.filter(|expiry| !expiry.is_fixed && expiry.at > date);
        let lifetimes = extended_by_mints.map(|expiry| millis(expiry.at.since(date)) / 4 * 3);
        let shortest_ms = lifetimes.fold(interval_ms, u64::min);

        let after = keep_alive_after_ms(&credential.id, credential.generation, shortest_ms);
        used_at + Duration::from_millis(after)
    }
}
