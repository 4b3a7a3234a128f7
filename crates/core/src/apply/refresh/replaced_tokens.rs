//! Keeps the last token that was issued for a replaced secret, such as a client secret, so that it
//! can still be revoked.
//!
//! A secret is often replaced because it has leaked, and then its last token may have leaked too.
//! The first mint with the new secret would drop that token, although it is still valid. So a
//! revocation for it is *held*: it is stored until the token expires, and sent only if an operator
//! uses `--revoke` before then.
//!
//! Tokens that come from a refresh token are revoked with their grant, which
//! [`replaced`](super::replaced) keeps.

use std::time::Duration;

use super::revocation::minted_value;
use crate::apply::Tx;
use crate::credential::{Credential, PendingRevocation, Refresh, RefreshConfig};
use crate::id::{CredentialId, Generation};
use crate::revocation::{HELD_MAX, Hold, Revocation, RevocationId, Target, Work};
use crate::version::Feature;

impl Tx<'_> {
    /// Stores a held revocation for the token of `before`, whose configuration is being replaced by
    /// `new`. Returns `None` if there is no token that could be revoked later.
    pub(super) fn hold_token_of(&mut self, before: &Credential, new: &Refresh) -> Option<()> {
        let old = before.refresh.as_ref()?;
        let is_revocable =
            !(old.config.revoke_url.is_empty() || old.config.strategy.has_long_lived_grant());
        let can_hold = self.state.has(Feature::ReplacedTokens)
            && is_revocable
            && can_revoke_for(new, &old.config);
        if !can_hold || before.is_derived() {
            return None;
        }

        let value = minted_value(before).filter(|value| !value.is_expired(self.stamp.at))?;
        let mut work = Work {
            tokens: vec![value.outputs.get(&before.id.key)?.clone()],
            needless_from: value.expires_at,
            ..self.new_work(&before.id, old, self.stamp.at)
        };
        work.set_hold(Some(Hold::Replaced));
        // The old secret must not stay. The revocation gets the client's current one when it
        // becomes due.
        work.material.clear();
        work.pending_material.clear();

        let id = RevocationId {
            credential: before.id.clone(),
            asked: self.stamp.position,
        };
        let revocation = self.new_revocation(id, before, Target::Value(value.generation), work)?;
        self.put_revocation(revocation);

        // Keep only the newest `HELD_MAX` held tokens.
        for oldest in self.held_tokens(&before.id).iter().rev().skip(HELD_MAX) {
            self.remove_revocation(&oldest.id);
        }
        Some(())
    }

    /// After a credential without a long-lived grant got new secrets, makes the restricted tokens that
    /// are derived from it due, because the new secrets may belong to another account.
    pub(super) fn renew_derived(&mut self, parent: &Credential) {
        let has_grant = parent
            .refresh
            .iter()
            .any(|refresh| refresh.config.strategy.has_long_lived_grant());
        if has_grant || !self.state.has(Feature::ReplacedTokens) {
            return;
        }

        self.drop_unused(&parent.id, 0);
        for child in self.children(&parent.id) {
            if !child.refresh.iter().any(|r| r.health().is_final) {
                self.put_scheduled(&child, |s| s.after_change());
            }
        }
    }

    /// The held revocations of a credential's tokens, the oldest first.
    pub(super) fn held_tokens(&self, id: &CredentialId) -> Vec<Revocation> {
        let mut held = self.held_revocations(id);
        held.retain(|revocation| revocation.target != Target::Grant);
        held
    }

    /// Removes the held revocations whose tokens have expired.
    pub(super) fn forget_expired_tokens(&mut self, id: &CredentialId) {
        for held in self.held_tokens(id) {
            let expiry = held.work().and_then(|work| work.needless_from);
            if expiry.is_some_and(|expiry| expiry <= self.stamp.at) {
                self.remove_revocation(&held.id);
            }
        }
    }

    /// Makes the held revocations due after the grace period of a rotation with `--revoke`. The one
    /// for the token of generation `superseded` is dropped instead, because the rotation revokes
    /// that token itself.
    pub(super) fn release_tokens(
        &mut self,
        id: &CredentialId,
        refresh: &Refresh,
        request: &PendingRevocation,
        superseded: Option<Generation>,
    ) {
        for mut held in self.held_tokens(id) {
            if superseded.map(Target::Value) == Some(held.target) {
                self.remove_revocation(&held.id);
                continue;
            }

            // From now on, it is reported as part of the operator's request.
            held.resumed = Some(request.asked);
            held.asked_at = request.asked_at;
            if let Some(provider) = self.state.providers.get(&id.provider) {
                held.provider = provider.name.clone();
            }
            if let Some(work) = held.work_mut() {
                let after = self.stamp.at + Duration::from_millis(request.grace_ms);
                work.set_hold(None);
                work.start_at(work.needless_from.map_or(after, |expiry| expiry.min(after)));
                authenticate_as(work, refresh);
            }
            self.put_revocation(held);
        }
    }
}

/// Gives the held revocation of a token the current secrets of its client.
pub(super) fn authenticate_as(work: &mut Work, refresh: &Refresh) {
    if can_revoke_for(refresh, &work.config) {
        work.config = refresh.config.as_ref().clone();
        work.material = refresh.material.clone().into();
    }
}

/// Only the client that got a token may revoke it (RFC 7009 §2.1).
fn can_revoke_for(refresh: &Refresh, minted_by: &RefreshConfig) -> bool {
    let config = &refresh.config;
    config.has_client_of(minted_by)
        && (config.strategy, &config.revoke_url) == (minted_by.strategy, &minted_by.revoke_url)
}
