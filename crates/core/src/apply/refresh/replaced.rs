//! Keeps a grant that a later login has replaced, so that it can still be revoked.
//!
//! The old grant stays valid at the issuer. But many issuers revoke all grants of an account or a
//! session together, which would include the new one. So unless the two are known to be
//! independent, the revocation of the old grant is *held*: it is stored with its secrets, and sent
//! only when the new grant is revoked.
//!
//! A *deferred* revocation is held for another reason: a different credential shares its grant (see
//! `shared_grant.rs`). It is released here if that credential gets a new grant.

use std::sync::Arc;
use std::time::Duration;

use super::replaced_tokens::authenticate_as;
use crate::apply::Tx;
use crate::credential::{Credential, Refresh};
use crate::granted::may_be_same_account;
use crate::id::CredentialId;
use crate::profile::revocation::Reach;
use crate::revocation::{End, HELD_MAX, Hold, Revocation, Target};
use crate::spent::REFRESH_TOKEN;
use crate::state::State;
use crate::version::Feature;

/// The reason that is reported for the oldest held grant when it is dropped without being revoked.
const TOO_MANY_HELD: &str =
    "later logins have replaced it, and its revocation could have ended the newest one";

impl Tx<'_> {
    /// Handles the change of a credential: prepares the revocation of a grant that it replaces, or
    /// drops the held revocations if it deletes the refresh. `None` means that the credential does
    /// not exist `before` or `after` the change.
    pub(crate) fn track_replaced(
        &mut self,
        before: Option<&Credential>,
        after: Option<&Credential>,
    ) {
        let Some(before) = before else { return };
        let Some(old) = &before.refresh else { return };
        match after.and_then(|after| after.refresh.as_ref()) {
            // The epoch changes only when the whole configuration is replaced, as by a new login.
            Some(new) if new.epoch == old.epoch => {}
            Some(new) => {
                self.hold_replaced_grant(before, old, new);
                self.hold_token_of(before, new);
                self.pass_on_deferred(before, new);
            }
            None => {
                // A deletion with revocation has already taken these, and stores them again.
                let mut waiting = self.held_revocations(&before.id);
                waiting.extend(self.released_by(before, None));
                for held in waiting {
                    self.remove_revocation(&held.id);
                }
            }
        }
    }

    /// Releases the revocations that waited for a grant that a login has replaced.
    fn pass_on_deferred(&mut self, before: &Credential, new: &Refresh) {
        for mut revocation in self.released_by(before, None) {
            // The new login may be for the same account, which only its first mint shows. So the
            // first attempt, which looks for other holders again, waits for that mint.
            if new.account().is_none()
                && let Some(work) = revocation.work_mut()
            {
                work.start_at(self.stamp.at + Duration::from_millis(self.settings().ticket_ttl_ms));
            }
            self.put_revocation(revocation);
        }
    }

    /// Stores the revocation of the replaced grant `old`, the refresh of `before`, and holds it
    /// back unless it cannot affect `new`. Returns an `Option` only to use `?`.
    fn hold_replaced_grant(
        &mut self,
        before: &Credential,
        old: &Refresh,
        new: &Refresh,
    ) -> Option<()> {
        if !self.state.has(Feature::RevocationRetries)
            || before.is_derived()
            || !before.has_working_grant()
        {
            return None;
        }

        let mut revocation = self.grant_revocation(before)?;
        let work = revocation.work_mut()?;
        // An operator may use a provider's refresh token elsewhere, so only `--revoke` ends it.
        let may_start = before.is_connection() && are_independent(self.state, old, new);
        work.set_hold((!may_start).then_some(Hold::Replaced));
        (work.awaits, work.lacks_token) = (None, false);
        self.put_revocation(revocation);

        // Keep only the newest `HELD_MAX` held revocations.
        let held = self.held_revocations(&before.id);
        for oldest in held.into_iter().rev().skip(HELD_MAX) {
            let work = oldest.work()?.clone();
            self.end_revocation(oldest, &work, End::Kept(TOO_MANY_HELD.to_owned()))
                .ok()?;
        }
        Some(())
    }

    /// The held revocations of a credential, the oldest first.
    pub(super) fn held_revocations(&self, id: &CredentialId) -> Vec<Revocation> {
        let all = self.state.revocations_of(id).map(Arc::as_ref);
        let held = all.filter(|revocation| revocation.hold() == Some(Hold::Replaced));
        held.cloned().collect()
    }

    /// Returns the revocations that were waiting for a credential whose current grant is being
    /// revoked: its own held ones, and the deferred ones of other credentials. They are changed so
    /// that they are due immediately, and the caller stores them.
    pub(crate) fn replaced_grant_revocations(&self, credential: &Credential) -> Vec<Revocation> {
        let mut released = self.held_revocations(&credential.id);
        for revocation in &mut released {
            revocation.resumed = Some(self.stamp.position);
            if let Some(provider) = self.state.providers.get(&credential.id.provider) {
                revocation.provider = provider.name.clone();
            }

            let target = revocation.target;
            let Some((work, refresh)) = revocation.work_mut().zip(credential.refresh.as_ref())
            else {
                continue;
            };
            work.set_hold(None);
            work.start_at(self.stamp.at);
            if target != Target::Grant {
                authenticate_as(work, refresh);
                continue;
            }

            // The client may have got another secret since. Use the current material with the old
            // refresh token.
            let is_same_place = refresh.config.has_client_of(&work.config)
                && refresh.config.revoke_url == work.config.revoke_url;
            if is_same_place && let Some(token) = work.material.remove_entry(REFRESH_TOKEN) {
                work.config = refresh.config.as_ref().clone();
                work.material = refresh.material.clone().into();
                work.material.extend([token]);
            }
        }

        released.extend(self.released_by(credential, Some(&credential.id)));
        released
    }
}

/// Whether the revocation of `old` certainly leaves `new` valid. The profile's *reach* says whether
/// the issuer revokes one login or a whole account. Without it, the two must be known to belong to
/// different accounts.
fn are_independent(state: &State, old: &Refresh, new: &Refresh) -> bool {
    match new.config.revocation.reach.or(old.config.revocation.reach) {
        Some(Reach::Login) => true,
        // Another connector of the same app may use the old account.
        Some(Reach::Account) => false,
        None => {
            !new.is_logging_in()
                && old
                    .account()
                    .zip(new.account())
                    .is_some_and(|(old, new)| !may_be_same_account(state, old, new))
        }
    }
}
