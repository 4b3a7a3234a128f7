//! How a cluster below feature level 5 tests a changed request: it stores the change in place, and keeps an [`Undo`].
//!
//! This code applies the log entries of such clusters, and finishes the tests that were running during an upgrade.

use std::collections::BTreeMap;

use crate::apply::Tx;
use crate::change::Changes;
use crate::credential::{Credential, Reason, Refresh, RefreshConfig, Ticket};
use crate::mint::Failure;
use crate::small_map::SmallMap;
use crate::spent::REFRESH_TOKEN;
use crate::stored_changes::Undo;

impl Tx<'_> {
    /// Prepares for changing the request of `refresh` in place. An earlier undo stays, because it has what last minted.
    pub(super) fn keep_undo(
        &self,
        credential: &Credential,
        refresh: &mut Refresh,
        can_return: bool,
    ) {
        let new = can_return.then(|| self.undo_of(credential, refresh));
        let changes = refresh.change_at(self.stamp.position);
        changes.legacy_undo = changes.legacy_undo.take().or(new);

        if let Some(undo) = &mut changes.legacy_undo {
            undo.asked = self.stamp.position;
            undo.attempt = credential.attempt;
        }
    }

    fn undo_of(&self, credential: &Credential, refresh: &Refresh) -> Box<Undo> {
        let mut material = refresh.material.clone();
        material.retain(|name, _| name != REFRESH_TOKEN);
        Box::new(Undo {
            asked: self.stamp.position,
            attempt: credential.attempt,
            config: refresh.config.as_ref().clone(),
            material,
            due: (refresh.due_at, refresh.due_reason),
            health: refresh.health.clone(),
        })
    }

    /// Drops the undo if the mint with `ticket`, which has succeeded, used the changed request.
    pub(super) fn confirm_undo(&mut self, changes: &mut Changes, ticket: &Ticket) {
        if changes
            .legacy_undo
            .take_if(|undo| undo.attempt < ticket.attempt)
            .is_some()
        {
            self.require_log_purge();
        }
    }

    /// Returns to the request that minted, if the issuer refuses a changed one. Returns whether it did.
    pub(crate) fn undo_amendment(
        &mut self,
        refresh: &mut Refresh,
        ticket: &Ticket,
        failure: &Failure,
    ) -> bool {
        // A user's connection tests the change of its connector only once.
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
        refresh.health = undo.health;
        if refresh.due_reason != Reason::Rotate {
            (refresh.due_at, refresh.due_reason) = undo.due;
        }
        self.reject(refresh, undo.asked, failure.cause.clone());
        true
    }
}

/// Keeps a change of the timing from being undone with the request.
pub(super) fn retime_undo(refresh: &mut Refresh, config: &RefreshConfig) {
    if let Some(undo) = refresh
        .changes
        .as_mut()
        .and_then(|changes| changes.legacy_undo.as_mut())
    {
        undo.config = undo.config.with_timing_of(config);
    }
}
