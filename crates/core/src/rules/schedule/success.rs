//! The schedule when a mint starts, and when a credential gets a new value.

use std::time::Duration;

use super::{Schedule, Scheduler};
use crate::credential::{Credential, Reason, Refresh, Ticket, Verdict};
use crate::doubt::due_after_ms;
use crate::mint::SealedMint;
use crate::refresh::{LIFETIME_MAX_MS, jitter};
use crate::time::{UnixMs, millis};

impl Refresh {
    /// Whether a request that came during the mint of `response` needs another mint. A key's
    /// command may have read the key before an API refused it.
    pub(crate) fn has_open_request(&self, response: &SealedMint) -> bool {
        let is_same_key = self.config.is_key_command() && response.is_unchanged;
        self.due_reason == Reason::Rotate || (self.due_reason == Reason::Rejected && is_same_key)
    }
}

impl Scheduler<'_> {
    /// A ticket was granted. It fulfils the requests so far, and a later one stays open.
    pub(crate) fn after_ticket(&self) -> Schedule {
        self.due_for(self.refresh.due_at, Reason::Retry)
    }

    /// A derived credential has got its parent's ticket, and goes to the back of the queue for it.
    pub(crate) fn after_borrowed_ticket(&self) -> Schedule {
        self.due_for(self.now, Reason::Retry)
    }

    /// A mint has succeeded. `lifetime_ms` is that of its value, if it expires.
    pub(crate) fn after_success(
        &self,
        credential: &Credential,
        ticket: &Ticket,
        response: &SealedMint,
        lifetime_ms: Option<u64>,
    ) -> Schedule {
        let refresh = self.refresh;
        let is_connection = self.state.template_for(refresh).is_some();
        let is_requested = refresh.has_open_request(response);

        // Issuers that repeat a token until it expires would otherwise be asked again and again in
        // its last moments.
        let earliest = self.in_ms(self.state.settings().backoff_base_ms);
        let (due_at, due_reason) = if is_requested {
            (refresh.due_at, refresh.due_reason)
        } else if is_connection {
            let keep_alive_at = self.keep_alive_at(credential, ticket.granted_at);
            (keep_alive_at.max(earliest), Reason::Due)
        } else {
            let lifetime_ms = lifetime_ms.unwrap_or(LIFETIME_MAX_MS);
            let replace_at = self.replacement_at(credential, ticket.granted_at, lifetime_ms);
            (replace_at.max(earliest), Reason::Due)
        };

        Schedule {
            due_at,
            due_reason,
            early_from: refresh.early_from,
            failures: 0,
            health: if refresh.stays_refused(ticket.reason) {
                refresh.health.clone()
            } else {
                self.health(Verdict::Fresh, "", "")
            },
            is_wanted: refresh.is_wanted && is_connection && is_requested,
            backoff: None,
        }
    }

    /// Another system has pushed a value, and has to push the next one before it expires.
    pub(crate) fn after_push(&self, credential: &Credential) -> Schedule {
        let expires_at = credential.value.as_ref().and_then(|value| value.expires_at);
        let left = expires_at.map_or(Duration::ZERO, |end| end.since(self.now));
        let health = self.health(Verdict::Fresh, "", "");
        self.after_given_expiry(credential, left).with(health)
    }

    /// An operator has confirmed the current value by saying how long it is still valid.
    pub(crate) fn after_given_expiry(&self, credential: &Credential, left: Duration) -> Schedule {
        let after_ms = self.due_after_ms(credential, millis(left));
        self.due_for(self.in_ms(after_ms), Reason::Due)
    }

    /// A user has stored an API key, which is never minted.
    pub(crate) fn after_user_key(&self) -> Schedule {
        let health = self.health(Verdict::Fresh, "", "");
        self.due(self.refresh.due_at).with(health)
    }

    /// A user's grant was imported. It is not minted until it is read, or needs a keep-alive.
    pub(crate) fn after_import(&self, credential: &Credential, used_at: UnixMs) -> Schedule {
        self.due(self.keep_alive_at(credential, used_at))
    }

    /// When a value is replaced: before it or any of the material expires, and after the interval
    /// of a key's command at the latest.
    pub(super) fn replacement_at(
        &self,
        credential: &Credential,
        issued_at: UnixMs,
        lifetime_ms: u64,
    ) -> UnixMs {
        let issued = self.state.date(issued_at);
        let expiries = self.refresh.learned_expiries.values();
        let lifetimes = expiries.map(|expiry| millis(expiry.at.since(issued)));
        let after_ms = self.due_after_ms(credential, lifetimes.fold(lifetime_ms, u64::min));

        let interval = self.refresh.config.key_interval().unwrap_or(Duration::MAX);
        issued_at + Duration::from_millis(after_ms).min(interval)
    }

    /// When a refresh token that was last used at `used_at` needs a keep-alive: after the
    /// connector's interval, or after three quarters of the token's remaining lifetime if that is
    /// shorter and mints extend it. A jitter takes off up to a tenth.
    pub(super) fn keep_alive_at(&self, credential: &Credential, used_at: UnixMs) -> UnixMs {
        let id = self.refresh.connector();
        let connector = id.and_then(|id| self.state.providers.get(&id)?.connector.as_ref());
        let interval_ms = connector.map_or(0, |connector| connector.keep_alive_ms);

        let date = self.state.date(used_at);
        let expiries = self.refresh.learned_expiries.values();
        let shortest_ms = expiries
            .filter(|expiry| !expiry.is_fixed && expiry.at > date)
            .map(|expiry| millis(expiry.at.since(date)) / 4 * 3)
            .fold(interval_ms, u64::min);

        let salt = ("keep-alive", credential.generation.0);
        let jitter_ms = jitter(&credential.id, salt, shortest_ms / 10);
        used_at + Duration::from_millis(shortest_ms - jitter_ms)
    }

    fn due_after_ms(&self, credential: &Credential, lifetime_ms: u64) -> u64 {
        let (id, config) = (&credential.id, &self.refresh.config);
        due_after_ms(self.state, config, id, credential.generation, lifetime_ms)
    }
}
