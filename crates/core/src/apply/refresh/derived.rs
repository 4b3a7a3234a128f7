//! Creates and removes [derived credentials](crate::derived), and records the results of their
//! requests to the issuer.
//!
//! A sandbox or a client can ask for a narrowed token. Its derived credential, the *child*, is
//! minted with the secret material of its *parent*, the unrestricted credential.
//! - A *family* is a parent together with its children.
//! - A *borrower* is a child that is minted with the parent's refresh token. That token may be
//!   single-use, so only one mint of the family may run at a time. A borrower is therefore minted
//!   under its parent's ticket.
//! - A child that nobody uses is marked as unused. Its token is kept for the next sandbox with the
//!   same narrowing.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::drop_doubt;
use crate::apply::mint::{forget_loss, settle};
use crate::apply::provider::check_count;
use crate::apply::{Tx, connector};
use crate::attachment::{Attachment, NARROWINGS_MAX, Narrowed, SESSION_NAME, UNUSED_MAX};
use crate::audit::MintEnd;
use crate::command::{CommitMint, Done, FailMint, Kind, Outcome, Refusal};
use crate::credential::{Credential, Phase, Refresh, RefreshConfig, Ticket, TicketEnd, Verdict};
use crate::derived;
use crate::id::{CredentialId, CredentialKey, Generation, ProviderId};
use crate::mint::{Failure, FailureClass, SealedMint};
use crate::record::Key;
use crate::schedule::Obstacle;
use crate::time::UnixMs;
use crate::version::Feature;

impl Tx<'_> {
    /// Checks that the narrowing that a sandbox or a client asks for is possible.
    pub(crate) fn check_narrowed(
        &self,
        provider: ProviderId,
        wanted: &Narrowed,
    ) -> Result<(), Refusal> {
        let key = wanted.key.base();
        let parent = self.credential(&CredentialId { provider, key })?;
        let refresh = parent.refresh.as_ref().ok_or(Refusal::NoRefresh)?;

        // `usage` marks the credentials of a connector and of its users.
        if refresh.usage.is_some() {
            let rule = "its tokens cannot be narrowed";
            return Err(connector::refusal(&self.provider(provider)?, rule));
        }
        if refresh.config.strategy != wanted.narrowing.strategy {
            return Err(Refusal::EpochMismatch);
        }

        let others = derived::children(self.state, &parent.id);
        let others = others
            .filter(|child| !child.is_unused() && child.narrowing() != Some(&wanted.narrowing));
        let what = "different narrowings of one credential";
        check_count(what, others.count() + 1, NARROWINGS_MAX)
    }

    /// Finds or creates the derived credential for a [checked](Self::check_narrowed) narrowing, and
    /// stores its key in `wanted`.
    pub(crate) fn acquire_derived(
        &mut self,
        provider: ProviderId,
        wanted: &mut Narrowed,
    ) -> Result<(), Refusal> {
        let key = wanted.key.base();
        let parent = self.credential(&CredentialId { provider, key })?;
        self.drop_unused(&parent.id, UNUSED_MAX);

        // Users with the same narrowing share one derived credential.
        let equal = derived::children(self.state, &parent.id)
            .find(|child| child.narrowing() == Some(&wanted.narrowing));
        if let Some(child) = equal.cloned() {
            wanted.key = child.id.key.clone();
            if child.is_unused() {
                self.set_unused(&child, false);
            }
            return Ok(());
        }

        let refresh = parent.refresh.as_ref();
        let config = refresh.and_then(|r| r.config.narrowed(&wanted.narrowing));
        let config = config.ok_or(Refusal::NoRefresh)?;
        wanted.key = parent.id.key.derived(self.stamp.position);

        let mut child = self.blank_credential(&self.provider(provider)?, &wanted.key);
        self.configure_derived(&mut child, config);
        let id = child.id.clone();
        self.put_credential(child);

        // The new child needs a token now, so the parent must not postpone the retry of a lost
        // response any longer.
        self.bring_retry_forward(&id);

        if refresh.is_some_and(Refresh::shrinks) {
            self.stop_borrowers(&parent.id);
        }
        Ok(())
    }

    /// Releases a derived credential that a sandbox or a client no longer uses. Without other
    /// users, it is kept as unused, or is revoked and removed.
    pub(crate) fn release_derived(&mut self, provider: ProviderId, ended: Option<&Narrowed>) {
        let child = ended.and_then(|ended| derived::used(self.state, provider, ended));
        let unused = child.filter(|child| !derived::is_needed(self.state, &child.id));
        let Some(child) = unused.cloned() else {
            return;
        };

        if derived::is_used(self.state, &child.id) {
            // A suspended sandbox may still be resumed.
            self.set_unused(&child, true);
        } else if self.state.has(Feature::ReusedNarrowings) && is_reusable(&child, self.stamp.at) {
            // Make room among the unused tokens of the family, and keep this one.
            self.drop_unused(&child.id.with_key(child.id.key.base()), UNUSED_MAX - 1);
            self.set_unused(&child, true);
        } else {
            self.revoke_derived(&child);
            self.remove_credential(&child.id);
        }
    }

    /// Like [`release_derived`](Self::release_derived), for a sandbox. If the sandbox's own tokens
    /// were ever revoked (`token_epoch` above 1), its narrowed token may have leaked too, so that
    /// is not kept for a later sandbox.
    pub(crate) fn release_attachment(
        &mut self,
        provider: ProviderId,
        ended: &Attachment,
        token_epoch: u64,
    ) {
        let narrowed = ended.narrowed.as_ref();
        self.release_derived(provider, narrowed);
        if let Some(narrowed) = narrowed
            && let Some(unused) = derived::used(self.state, provider, narrowed).cloned()
            && unused.is_unused()
            && token_epoch > 1
            && !derived::is_used(self.state, &unused.id)
        {
            self.remove_credential(&unused.id);
        }
    }

    pub(crate) fn set_unused(&mut self, child: &Credential, is_unused: bool) {
        let mut child = child.clone();
        if let Some(refresh) = &mut child.refresh {
            refresh.is_unused = is_unused;
        }
        let parent = derived::parent(self.state, &child.id).cloned();
        self.put_credential(child);

        // A mint in doubt is retried before the first token in use expires, and this token now
        // counts as one.
        if let Some(parent) = parent.filter(|p| !is_unused && p.doubt().is_some_and(|d| d.waits()))
        {
            let mut parent = Credential::clone(&parent);
            self.reconsider_doubt(&mut parent);
            self.put_credential(parent);
        }
    }

    /// Removes the unused tokens of a family that are due for replacement, and all but the newest
    /// `kept`. Those of suspended sandboxes stay.
    pub(crate) fn drop_unused(&mut self, parent: &CredentialId, kept: usize) {
        let unused = derived::children(self.state, parent).filter(|child| child.is_unused());
        let mut unused = Vec::from_iter(unused.cloned());
        if unused.len() <= kept && unused.iter().all(|child| is_reusable(child, self.stamp.at)) {
            return;
        }

        unused.retain(|child| !derived::has_suspended_sandbox(self.state, &child.id));
        unused.sort_by_key(|child| std::cmp::Reverse(child.touched));

        for (newer_count, child) in unused.iter().enumerate() {
            if newer_count >= kept || !is_reusable(child, self.stamp.at) {
                self.remove_credential(&child.id);
            }
        }
    }

    /// Revokes the tokens that are derived from a grant that is being revoked, and stops serving
    /// them.
    pub(crate) fn revoke_family(&mut self, parent: &CredentialId) {
        for revocation in self.family_revocations(parent) {
            self.put_revocation(revocation);
        }

        for mut child in self.children(parent) {
            child.value = None;
            child.touched = self.stamp.position;
            self.put_credential(child);
        }
    }

    /// Propagates the change of a credential to the other members of its family. `before` is `None`
    /// for a new credential.
    pub(crate) fn propagate_to_family(&mut self, before: Option<&Credential>, after: &Credential) {
        if after.borrows_tickets() {
            // The parent's actor mints it.
            let parent = after.id.parent();
            self.touched.extend(parent.map(Key::Credential));
        }

        let Some(before) = before.filter(|_| !after.is_derived()) else {
            return;
        };

        let (old, new) = (before.refresh.as_ref(), after.refresh.as_ref());
        let is_same_grant = old.map(|r| r.epoch) == new.map(|r| r.epoch);

        // Unused tokens were minted with the old configuration, so no later sandbox may get them.
        if !is_same_grant || old.map(|r| &r.config) != new.map(|r| &r.config) {
            self.drop_unused(&after.id, 0);
            for child in self.children(&after.id) {
                self.follow_parent(child, new, is_same_grant);
            }
        }

        if after.generation > before.generation {
            self.drop_unused(&after.id, UNUSED_MAX);
            self.retry_children(after);
        }

        if new.is_some_and(Refresh::shrinks) {
            self.stop_borrowers(&after.id);
        }
    }

    /// Stops the borrowers of a parent whose issuer *shrinks* grants: a narrowed mint there also
    /// takes scopes away from the parent's refresh token. Their status gives the reason.
    fn stop_borrowers(&mut self, parent: &CredentialId) {
        let running = derived::borrowers(self.state, parent).filter(|child| child.due().is_some());
        for child in Vec::from_iter(running.cloned()) {
            self.put_scheduled(&child, |s| s.after_obstacle(Obstacle::ShrinksParent));
        }
    }

    /// Gives a derived credential the configuration of its parent. Its value stays, as the parent's
    /// does.
    fn follow_parent(
        &mut self,
        mut child: Credential,
        parent: Option<&Refresh>,
        is_same_grant: bool,
    ) {
        let both = parent.zip(child.narrowing());
        let config = both.and_then(|(parent, narrowing)| parent.config.narrowed(narrowing));
        let Some(refresh) = &mut child.refresh else {
            return;
        };

        match config {
            Some(config) if is_same_grant => {
                // A change of the request needs a new token, but a change of the timing does not.
                if refresh.config.with_timing_of(&config) != config {
                    refresh.set_schedule(self.scheduler(refresh).after_change());
                }
                refresh.config = config.interned();
            }
            Some(config) => self.configure_derived(&mut child, config),
            // The parent has no refresh that fits the narrowing any more.
            None => {
                let config = refresh.config.as_ref().clone();
                self.configure_derived(&mut child, config);
                if let Some(refresh) = &mut child.refresh {
                    let scheduler = self.scheduler(refresh);
                    refresh.set_schedule(scheduler.after_obstacle(Obstacle::Orphaned));
                }
            }
        }

        child.touched = self.stamp.position;
        self.put_credential(child);
    }

    /// Retries the failing children after their parent has minted, because the cause of their
    /// failures may be gone.
    fn retry_children(&mut self, parent: &Credential) {
        let strategy = parent.refresh.as_ref().map(|r| r.config.strategy);
        let failing = derived::children(self.state, &parent.id)
            .filter(|child| child.narrowing().map(|n| n.strategy) == strategy)
            .filter(|child| child.refresh.iter().any(|r| r.failures() > 0));
        for child in Vec::from_iter(failing.cloned()) {
            self.put_scheduled(&child, |s| s.after_parent_success());
        }
    }

    /// Gives a child a new configuration without material, and makes its first mint due.
    fn configure_derived(&self, child: &mut Credential, config: RefreshConfig) {
        let mut refresh = Refresh::new(config, BTreeMap::new(), self.stamp);
        refresh.inherit(child.refresh.as_ref());
        refresh.is_unused = child.is_unused();
        child.refresh = Some(refresh);
        drop_doubt(child);
    }

    pub(super) fn children(&self, parent: &CredentialId) -> Vec<Credential> {
        let children = derived::children(self.state, parent).map(Arc::as_ref);
        children.cloned().collect()
    }

    /// Checks that the child `key` may use the parent's next ticket, and moves it to the back of
    /// the queue of borrowers.
    pub(crate) fn admit_child(
        &mut self,
        parent: &Credential,
        key: &CredentialKey,
    ) -> Result<(), Refusal> {
        let child = self.credential(&parent.id.with_key(key.clone()))?;
        if child.id.parent().as_ref() != Some(&parent.id) || !child.borrows_tickets() {
            return Err(Refusal::NotFound(Kind::Credential));
        }
        if !parent.can_mint_for_children() || child.due().is_none() {
            return Err(Refusal::Stopped);
        }

        self.put_scheduled(&child, |s| s.after_borrowed_ticket());
        Ok(())
    }

    /// Commits a mint that ran for a child under its parent's ticket. The parent stores the new
    /// material even if the child is gone or its token is rejected, because the old refresh token
    /// may be spent.
    pub(crate) fn commit_for_child(
        &mut self,
        mut parent: Credential,
        ticket: &Ticket,
        mint: &SealedMint,
    ) -> Outcome {
        let mut refresh = parent.refresh.take().ok_or(Refusal::NoRefresh)?;
        self.store_material(&mut refresh, ticket, mint);
        self.suspect_shrinking(&mut refresh, &ticket.subject(&parent.id), mint);

        let id = parent.id.clone();
        self.settle_parent(parent, refresh, ticket, TicketEnd::Committed);

        // The parent's new refresh token has to stay, even if the commit for the child is refused.
        self.keep_changes();

        let Some(credential) =
            self.pass_ticket_to_child(&id, ticket, mint.excess.is_none().then_some(mint))
        else {
            return Ok(Done::Settled);
        };

        // The issuer returned a token with more access than the narrowing allows. For the child,
        // that is a failure.
        if let Some(cause) = &mint.excess {
            return self.fail_mint(&FailMint {
                credential,
                ticket: ticket.id,
                failure: Failure::of_excess(cause),
            });
        }

        // The child gets only the token.
        let mut mint = mint.clone();
        mint.new_material.clear();
        mint.material_lifetimes_ms.clear();
        (mint.spent, mint.unused) = (None, None);
        self.commit_mint(&CommitMint {
            credential,
            ticket: ticket.id,
            mint,
        })
    }

    /// Records the failure of a mint under the parent's ticket against the child. The parent's
    /// material was not used up.
    pub(crate) fn fail_for_child(
        &mut self,
        mut parent: Credential,
        ticket: &Ticket,
        failure: &Failure,
    ) -> Outcome {
        let mut refresh = parent.refresh.take().ok_or(Refusal::NoRefresh)?;
        let mut failure = failure.clone();
        let child = self.state.credentials.get(&ticket.subject(&parent.id));
        let has_failed = child.is_some_and(|c| c.refresh.iter().any(|r| r.failures() > 0));

        // Some issuers refuse a scope with `invalid_grant`. A mint of the parent tells whether the
        // grant has ended.
        if failure.class == FailureClass::GrantRefused {
            failure.class = FailureClass::ConfigRefused;
            if !has_failed {
                refresh.set_schedule(self.scheduler(&refresh).after_suspicion());
            }
        }

        let id = parent.id.clone();
        self.settle_parent(parent, refresh, ticket, |_| TicketEnd::Failed);
        match self.pass_ticket_to_child(&id, ticket, None) {
            Some(credential) => self.fail_mint(&FailMint {
                credential,
                ticket: ticket.id,
                failure,
            }),
            None => Ok(Done::Settled),
        }
    }

    /// Closes the parent's ticket after a mint for a child, and stores the parent. `end` builds the
    /// outcome from the generation that the child's token would get.
    fn settle_parent(
        &mut self,
        mut parent: Credential,
        mut refresh: Refresh,
        ticket: &Ticket,
        end: fn(Generation) -> TicketEnd,
    ) {
        forget_loss(&mut refresh, ticket);
        if matches!(parent.phase, Phase::InDoubt(_)) {
            refresh.set_schedule(self.scheduler(&refresh).after_doubt_for_child());
        }

        let child = self.state.credentials.get(&ticket.subject(&parent.id));
        let generation = child.map_or(parent.generation, |child| child.generation.next());
        settle(&mut parent, ticket.id, end(generation));
        parent.refresh = Some(refresh);
        self.put_credential(parent);
    }

    /// Copies the parent's ticket to the child, which settles it in the same command as if it were
    /// its own. Returns `None` if the child was removed, or if `mint` is not for it.
    fn pass_ticket_to_child(
        &mut self,
        parent: &CredentialId,
        ticket: &Ticket,
        mint: Option<&SealedMint>,
    ) -> Option<CredentialId> {
        let id = ticket.subject(parent);
        let child = self.credential(&id).ok();
        let fits = mint.is_none_or(|mint| mint.outputs.keys().eq([&id.key]));
        let Some(mut child) = child.filter(|_| fits) else {
            self.audit_mint(parent, ticket, MintEnd::Voided);
            return None;
        };

        child.attempt = child.attempt.next();
        child.phase = Phase::Ticketed(Box::new(Ticket {
            attempt: child.attempt,
            epoch: child.refresh.as_ref()?.epoch,
            derived: None,
            ..ticket.clone()
        }));
        self.put_credential(child);
        Some(id)
    }
}

/// Whether the token of a derived credential can be kept unused: it is not revoked when its last
/// user leaves, is not tied to a session name, and is not due yet.
fn is_reusable(child: &Credential, now: UnixMs) -> bool {
    let both = child.refresh.as_ref().zip(child.value.as_ref());
    both.is_some_and(|(refresh, value)| {
        refresh.config.revoke_url.is_empty()
            && child
                .narrowing()
                .is_some_and(|n| !n.values.contains_key(SESSION_NAME))
            && child.phase == Phase::Idle
            && refresh.health().verdict == Verdict::Fresh
            && now < refresh.due_at()
            && !value.is_expired(now)
    })
}
