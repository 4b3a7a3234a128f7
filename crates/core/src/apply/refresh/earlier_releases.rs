//! How a cluster of an earlier release tests a change of the OAuth client or its request, such as a
//! new client secret.
//!
//! It stores the change in place, and keeps the previous configuration as an [`Undo`]. If the next
//! mint succeeds, the undo is dropped. If the issuer refuses it, the undo is restored. Once all
//! replicas support feature level 5, `amendment.rs` replaces this mechanism.
//!
//! This code applies the log entries of such clusters, and finishes the tests that were running
//! during an upgrade. Mints are numbered by their `attempt`, so one with a higher number than the
//! undo's has used the changed request.

use std::collections::BTreeMap;

use crate::apply::Tx;
use crate::change::RefreshChanges;
use crate::credential::{Credential, Refresh, RefreshConfig, Ticket};
use crate::mint::Failure;
use crate::small_map::SmallMap;
use crate::spent::REFRESH_TOKEN;
use crate::stored_changes::Undo;

impl Tx<'_> {
    /// Saves an undo before the request of `refresh` is changed in place, if the stored one is
    /// worth returning to (`has_fallback`). An existing undo is kept instead, because it has the
    /// last configuration that minted.
    pub(super) fn keep_undo(
        &self,
        credential: &Credential,
        refresh: &mut Refresh,
        has_fallback: bool,
    ) {
        let new = has_fallback.then(|| self.undo_of(credential, refresh));
        let changes = refresh.change_at(self.stamp.position);
        changes.legacy_undo = changes.legacy_undo.take().or(new);

        if let Some(undo) = &mut changes.legacy_undo {
            undo.asked = self.stamp.position;
            undo.attempt = credential.attempt;
        }
    }

    /// The current configuration as an undo. It omits the refresh token, because a mint may replace
    /// that in the meantime.
    fn undo_of(&self, credential: &Credential, refresh: &Refresh) -> Box<Undo> {
        let mut material = refresh.material.clone();
        material.retain(|name, _| name != REFRESH_TOKEN);
        Box::new(Undo {
            asked: self.stamp.position,
            attempt: credential.attempt,
            config: refresh.config.as_ref().clone(),
            material,
            due: (refresh.due_at(), refresh.due_reason()),
            health: refresh.health().clone(),
        })
    }

    /// Drops the undo if the mint with `ticket`, which has succeeded, used the changed request.
    pub(super) fn confirm_undo(&mut self, changes: &mut RefreshChanges, ticket: &Ticket) {
        if changes
            .legacy_undo
            .take_if(|undo| undo.attempt < ticket.attempt)
            .is_some()
        {
            // The undo held the previous secrets, which must leave the log too.
            self.require_log_purge();
        }
    }

    /// Restores the previous configuration if the issuer has refused a mint with the changed one.
    /// Returns whether it did.
    pub(crate) fn undo_amendment(
        &mut self,
        refresh: &mut Refresh,
        ticket: &Ticket,
        failure: &Failure,
    ) -> bool {
        // A user's connection tests the change of its connector only once, so any failure ends its
        // test.
        let ends = failure.class.is_refusal() || refresh.connector().is_some();
        let is_tested = |undo: &mut Box<Undo>| ends && undo.attempt < ticket.attempt;
        let changes = refresh.changes.as_mut();
        let Some(undo) = changes.and_then(|c| c.legacy_undo.take_if(is_tested)) else {
            return false;
        };

        let mut material = BTreeMap::from(undo.material);
        let token = refresh.material.get(REFRESH_TOKEN).cloned();
        material.extend(token.map(|token| (REFRESH_TOKEN.to_owned(), token)));
        refresh.material = SmallMap::from(material);
        refresh.config = undo.config.interned();
        refresh.set_schedule(self.scheduler(refresh).after_undo(undo.due, undo.health));

        self.reject(refresh, undo.asked, failure.cause.clone());
        true
    }

    /// Retries the refreshes that a refusal stopped before the cluster had feature level 6. A derived
    /// credential needs nothing here, because it is retried when its parent has minted.
    pub(crate) fn resume_refused_refreshes(&mut self) {
        for stored in self.state.credentials.clone().values() {
            if !stored.is_derived() {
                self.put_scheduled(stored, |s| s.after_upgrade_to_retries());
            }
        }
    }
}

/// Copies a change of the timing into the undo, so that restoring the undo does not revert it.
pub(super) fn retime_undo(refresh: &mut Refresh, config: &RefreshConfig) {
    if let Some(changes) = &mut refresh.changes
        && let Some(undo) = &mut changes.legacy_undo
    {
        undo.config = undo.config.with_timing_of(config);
    }
}
