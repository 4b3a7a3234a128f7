//! Stores the keys that [commands](crate::key_command) print, and applies the reports about
//! [refused keys](crate::refused_key).
//!
//! Such a command, for example `op read`, takes the place of an issuer: each mint is one *run* of
//! it. A run often prints the same key as before.

use crate::apply::{Tx, changed};
use crate::command::{Outcome, ReportKey};
use crate::credential::{Credential, Refresh, Ticket};
use crate::mint::SealedMint;
use crate::refresh::LIFETIME_MAX_MS;
use crate::refused_key::KeyOutcome;

impl Tx<'_> {
    /// Records that an API has refused or accepted a key. Ignores a report about an older value.
    pub(crate) fn report_key(&mut self, command: &ReportKey) -> Outcome {
        let (id, generation, outcome) = (&command.credential, command.generation, &command.outcome);
        let credential = self.credential(id)?;
        if credential.generation != generation {
            return changed(false);
        }
        let Some(reported) = credential.after_report(self.state, outcome, self.stamp) else {
            return changed(false);
        };

        let event = match outcome {
            KeyOutcome::Refused { .. } => "report-refusal",
            KeyOutcome::Accepted => "report-acceptance",
        };
        self.audit_routine_change(event, format_args!("{id} generation {generation}"));
        self.put_credential(reported);
        changed(true)
    }

    /// Stores the key that a command has printed, and returns its lifetime in milliseconds. An
    /// unchanged key keeps its generation, so that no reader is woken up.
    pub(crate) fn store_key(
        &mut self,
        credential: &mut Credential,
        refresh: &Refresh,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> Option<u64> {
        let stated = mint
            .lifetime_ms
            .into_iter()
            .chain(refresh.config.timing.max_lifetime_ms);
        let lifetime_ms = stated.min().map(|ms| ms.min(LIFETIME_MAX_MS));

        // The same key needs no new value, unless it has gained or lost an expiry. The first value
        // of a configuration (`epoch` is the position of that) always counts as new: it proves that
        // this works.
        let is_stored = mint.is_unchanged
            && credential.value.as_ref().is_some_and(|value| {
                value.position.0 > refresh.epoch.0
                    && value.expires_at.is_some() == lifetime_ms.is_some()
            });
        if !is_stored {
            let old = self.replace_value(credential, ticket, mint, lifetime_ms);

            // It is still the key that an API has refused, if any did.
            if mint.is_unchanged
                && let Some(value) = &mut credential.value
            {
                value.refusal = old.and_then(|old| old.refusal);
            }
        }

        // If a refused key is still the current one and no run follows, operators get the warning.
        if !refresh.has_open_request(mint) {
            credential.confirm_refusal(self.stamp);
        }
        lifetime_ms
    }
}
