//! Applies the commands for sandboxes: their creation, expiry and deletion, the providers that are
//! attached to them, and the keys that sign their tokens.
//!
//! The derived credential of a narrowed attachment is created and released with the attachment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::provider::check_count;
use super::{Tx, changed, check_version, cloned, connector};
use crate::attachment::Attachment;
use crate::audit::TWO_HOLDERS;
use crate::cluster_ca::sha256;
use crate::command::{
    AddSigningKey, AttachProvider, CreateSandbox, DeleteSandbox, DetachProvider, Done, Kind,
    Outcome, RecordRenewal, Refusal, RevokeSandboxTokens, SetAttachment,
};
use crate::credential::Credential;
use crate::custody::Custody;
use crate::id::{CredentialKey, ProviderId, SandboxId};
use crate::involved::Involved;
use crate::provider::{Provider, Sandbox, limit};
use crate::record::Key;
use crate::renewal::{self};
use crate::signing::{self, SIGNING_KEYS_MAX, SigningKey};
use crate::time::UnixMs;
use crate::version::Feature;

/// Maximum number of expired sandboxes that one command deletes, to limit its duration.
const EXPIRIES_MAX: usize = 128;

impl Tx<'_> {
    pub(super) fn create_sandbox(&mut self, command: &CreateSandbox) -> Outcome {
        let (id, workspace, name) = (command.id, &command.workspace, &command.name);
        let has_clock_changes = self.state.has(Feature::ClockChanges);

        // An expired sandbox may still wait for its deletion. That must not keep its name from
        // being used again.
        if has_clock_changes
            && let Some(namesake) = self.state.sandbox_named(workspace, name)
            && namesake.is_expired(self.stamp.at)
        {
            self.end_sandbox(namesake.id, "expire-sandbox");
        }
        if self.state.sandbox_named(workspace, name).is_some()
            || self.state.sandboxes.contains_key(&id)
        {
            return Err(Refusal::AlreadyExists(Kind::Sandbox));
        }

        let mut sandbox = Sandbox {
            id,
            workspace: workspace.clone(),
            name: name.clone(),
            providers: Vec::new(),
            token_epoch: 1,
            renewals: Vec::new(),
            identity: command.identity.clone(),
            user: command.user.clone(),
            allowed_hosts: command.allowed_hosts.clone(),
            backend: command.backend,
            revoked_at: None,
            attachments: BTreeMap::new(),
            accounts: BTreeMap::new(),
            creator: String::new(),
            custody: Custody::default(),
            expires_at: command
                .ttl_ms
                .map(|ms| self.stamp.at + Duration::from_millis(ms)),
            // The start of the lifetime tells later whether a jump of the clock has shortened it.
            // Earlier releases do not store it.
            ttl_from: if has_clock_changes && command.ttl_ms.is_some() {
                self.stamp.at
            } else {
                UnixMs(0)
            },
            is_suspended: false,
            version: 1,
            created_at: self.date(),
            touched: self.stamp.position,
            set: String::new(),
        };

        if let Some(by) = self.by
            && sandbox.backend.is_none()
            && self.state.has(Feature::Custody)
        {
            sandbox.creator.clone_from(&by.who);
        }
        // Whoever chooses the identity can choose one of their own.
        if sandbox.identity.is_some() {
            sandbox.custody.add(self.holder()?, None);
        }

        // The backend that creates the sandbox has been deleted meanwhile.
        if self.state.is_orphaned(&sandbox) {
            return Err(Refusal::NotFound(Kind::Client));
        }
        for provider in &command.providers {
            self.check_attach(&sandbox, *provider, &Attachment::default())?;
            if !sandbox.providers.contains(provider) {
                sandbox.providers.push(*provider);
                self.announce_missing_key(&sandbox, *provider);
            }
        }

        self.audit_sandbox("create-sandbox", &sandbox);
        self.put_sandbox(sandbox);
        Ok(Done::Version(1))
    }

    pub(super) fn delete_sandbox(&mut self, command: &DeleteSandbox) -> Outcome {
        changed(self.end_sandbox(command.id, "delete-sandbox"))
    }

    /// Deletes the sandboxes whose lifetime is certainly over, which excludes time that only a jump
    /// of the clock claims. Suspends the other expired ones.
    pub(super) fn expire_sandboxes(&mut self) -> Outcome {
        let expired = self.state.deletable_sandboxes(self.stamp.at, EXPIRIES_MAX);
        for id in &expired {
            self.end_sandbox(*id, "expire-sandbox");
        }
        let has_suspended = self.update_suspensions();
        changed(has_suspended || !expired.is_empty())
    }

    /// Removes a sandbox and releases its derived credentials. `command` is the name for the audit
    /// trail. Returns whether the sandbox existed.
    fn end_sandbox(&mut self, id: SandboxId, command: &str) -> bool {
        let Some(sandbox) = self.state.remove_sandbox(id) else {
            return false;
        };
        self.touched.insert(Key::Sandbox(id));
        self.audit_sandbox(command, &sandbox);

        for (provider, attachment) in &sandbox.attachments {
            self.release_attachment(*provider, attachment, sandbox.token_epoch);
        }
        true
    }

    /// Invalidates the tokens with which the sandbox logs in, by advancing the epoch that they
    /// carry. Its bundle does not change.
    pub(super) fn revoke_sandbox_tokens(&mut self, command: &RevokeSandboxTokens) -> Outcome {
        let mut sandbox = self.sandbox(command.id)?;
        sandbox.token_epoch += 1;

        // Whoever has chosen its identity can log in again.
        if sandbox.identity.is_none() {
            sandbox.custody.holders.clear();
        }

        // Identity tokens come from another issuer and carry no epoch, so they are revoked by their
        // date of issue.
        if sandbox.identity.is_some() && self.state.has(Feature::IdentityGuards) {
            sandbox.revoked_at = Some(self.date());
        }

        self.audit_sandbox("revoke-sandbox-tokens", &sandbox);
        self.put_sandbox(sandbox);
        Ok(Done::Ok)
    }

    /// Adds the key that signs sandbox tokens from now on. Older keys stay while their tokens can
    /// be valid, unless the command revokes them.
    pub(super) fn add_signing_key(&mut self, command: &AddSigningKey) -> Outcome {
        let AddSigningKey { id, revoke, .. } = *command;
        let newest = signing::newest(self.state).map(|key| key.id);
        if newest == Some(id) {
            return Ok(Done::Ok);
        }
        if newest != command.replaces || self.state.signing_keys.contains_key(&id) {
            return Err(Refusal::SigningKeyReplaced);
        }

        let now = self.stamp.at;
        let (kept, old): (Vec<_>, Vec<_>) = self
            .state
            .signing_keys
            .values()
            .map(|key| SigningKey {
                replaced_at: key.replaced_at.or(Some(now)),
                ..key.as_ref().clone()
            })
            .partition(|key| key.is_valid(now) && !revoke);
        check_count("signing keys", kept.len() + 1, SIGNING_KEYS_MAX)?;

        for key in old {
            self.state.signing_keys.remove(&key.id);
            self.touched.insert(Key::SigningKey(key.id));
            self.require_log_purge();
        }

        // The secrets of sandboxes depend on this salt, so a new one revokes them too. `apply` has
        // no randomness of its own.
        if revoke && self.state.has(Feature::SharedAgents) {
            self.state.meta.secret_salt.0 = sha256(&command.private.ciphertext);
        }

        let new = SigningKey {
            id,
            public: command.public.clone(),
            private: command.private.clone(),
            added: self.stamp.position,
            since: now,
            replaced_at: None,
        };
        for key in kept.into_iter().chain([new]) {
            self.touched.insert(Key::SigningKey(key.id));
            self.state.signing_keys.insert(key.id, Arc::new(key));
        }

        let note = if revoke { ", older ones revoked" } else { "" };
        self.audit_change("add-signing-key", format_args!("{id}{note}"));
        Ok(Done::Ok)
    }

    /// Records that a sandbox renewed its token. `Changed(true)` means that two holders renew
    /// copies of one token.
    pub(super) fn record_renewal(&mut self, command: &RecordRenewal) -> Outcome {
        let mut sandbox = self.sandbox(command.sandbox)?;
        let is_shared = renewal::record(&mut sandbox.renewals, &command.renewal);
        if let Some(end) = sandbox.renewals.last_mut()
            && self.state.has(Feature::Custody)
        {
            end.renewed_at = self.stamp.at;
        }

        self.audit_sandbox("renew-sandbox-token", &sandbox);
        if is_shared {
            self.audit_sandbox(TWO_HOLDERS, &sandbox);
        }
        self.put_sandbox(sandbox);
        changed(is_shared)
    }

    pub(super) fn attach_provider(&mut self, command: &AttachProvider) -> Outcome {
        let provider = command.provider;
        let mut sandbox = self.sandbox(command.sandbox)?;
        check_version(Kind::Sandbox, sandbox.version, command.expected_version)?;
        let attached = self.check_attach(&sandbox, provider, &sandbox.attachment(provider))?;

        // Attaching a connector again accepts the account that its user has now.
        let had_account = sandbox.accounts.remove(&provider).is_some();
        if !sandbox.providers.contains(&provider) {
            sandbox.providers.push(provider);
            self.announce_missing_key(&sandbox, provider);
        } else if !had_account {
            return changed(false);
        }

        self.touch_sandbox(sandbox, "attach-provider", &attached);
        changed(true)
    }

    /// Notes the account of a connection in its user's sandboxes when the connection stops having it,
    /// so that they do not follow a login with another one. `after` is `None` for a deletion.
    pub(super) fn keep_account(&mut self, before: Option<&Credential>, after: Option<&Credential>) {
        let Some(before) = before else { return };
        let Some((connector, account)) = before.connector().zip(before.account()) else {
            return;
        };
        if after.and_then(Credential::account) == Some(account)
            || !self.state.has(Feature::KeptAccounts)
        {
            return;
        }

        let connection = self.state.providers.get(&before.id.provider);
        let user = connection.and_then(|connection| connection.user());
        let sandboxes = user.into_iter().flat_map(|u| self.state.sandboxes_of(u));
        let following = sandboxes
            .filter(|s| s.providers.contains(&connector) && !s.accounts.contains_key(&connector));
        for mut sandbox in Vec::from_iter(following.map(|sandbox| sandbox.as_ref().clone())) {
            sandbox.accounts.insert(connector, account.to_owned());
            self.put_sandbox(sandbox);
        }
    }

    /// Attaches a provider with a narrowing, rules or other variable names, or changes these for an
    /// attached provider.
    pub(super) fn set_attachment(&mut self, command: &SetAttachment) -> Outcome {
        let (provider, mut attachment) = (command.provider, command.attachment.clone());
        let mut sandbox = self.sandbox(command.sandbox)?;
        check_version(Kind::Sandbox, sandbox.version, command.expected_version)?;
        let attached = self.check_attach(&sandbox, provider, &attachment)?;

        if let Some(narrowed) = &mut attachment.narrowed {
            self.check_narrowed(provider, narrowed)?;
            self.acquire_derived(provider, narrowed)?;

            // A suspended sandbox has expired, and its narrowed tokens are not minted. The caller's
            // replica may still see it as running, because its clock is behind. So resume it; the
            // next check of expiries suspends it again.
            if sandbox.is_suspended {
                sandbox.is_suspended = false;
                self.put_sandbox(sandbox.clone());
                self.update_unused([&sandbox]);
            }
        }

        let former = sandbox.attachment(provider);
        if !sandbox.providers.contains(&provider) {
            sandbox.providers.push(provider);
            self.announce_missing_key(&sandbox, provider);
        } else if former == attachment {
            return changed(false);
        }

        let name = match attachment.narrowed {
            Some(_) => "attach-narrowed-provider",
            None => "attach-provider",
        };

        // The default attachment is not stored.
        sandbox.attachments.remove(&provider);
        if attachment != Attachment::default() {
            sandbox.attachments.insert(provider, attachment);
        }

        let token_epoch = sandbox.token_epoch;
        self.touch_sandbox(sandbox, name, &attached);
        self.release_attachment(provider, &former, token_epoch);
        changed(true)
    }

    pub(super) fn detach_provider(&mut self, command: &DetachProvider) -> Outcome {
        let provider = command.provider;
        let mut sandbox = self.sandbox(command.sandbox)?;
        check_version(Kind::Sandbox, sandbox.version, command.expected_version)?;
        let detached = self.provider(provider)?;
        if !sandbox.providers.contains(&provider) {
            return changed(false);
        }

        sandbox.providers.retain(|p| *p != provider);
        sandbox.accounts.remove(&provider);
        let former = sandbox.attachments.remove(&provider).unwrap_or_default();
        let token_epoch = sandbox.token_epoch;
        self.touch_sandbox(sandbox, "detach-provider", &detached);
        self.release_attachment(provider, &former, token_epoch);
        changed(true)
    }

    fn sandbox(&self, id: SandboxId) -> Result<Sandbox, Refusal> {
        cloned(self.state.sandboxes.get(&id), Kind::Sandbox)
    }

    /// Stores and audits a change of the sandbox's providers, which gives its bundle a new
    /// generation.
    fn touch_sandbox(&mut self, mut sandbox: Sandbox, command: &str, provider: &Provider) {
        sandbox.version += 1;
        sandbox.touched = self.stamp.position;
        self.audit_involving(
            Involved::from_sandbox(self.state, &sandbox, &[provider.id]),
            command,
            format_args!("{}/{} {}", sandbox.workspace, sandbox.name, provider.name),
        );
        self.put_sandbox(sandbox);
    }

    /// Checks that `sandbox` may use the provider in addition to its other providers.
    fn check_attach(
        &self,
        sandbox: &Sandbox,
        id: ProviderId,
        attachment: &Attachment,
    ) -> Result<Provider, Refusal> {
        let provider = self.provider(id)?;
        if provider.workspace != sandbox.workspace {
            return Err(Refusal::OtherWorkspace);
        }
        if !self.state.only_tightens(sandbox, id, attachment) {
            self.state.check_backend_may_attach(sandbox, &provider)?;
        }

        // A connector needs a sandbox with a user, and a user's connection cannot be attached
        // directly.
        if !provider.is_plain() && (sandbox.user.is_none() || !provider.is_connector()) {
            let rule = "only the sandbox of a user gets its tokens; create one with --user";
            return Err(connector::refusal(&provider, rule));
        }

        let others = sandbox.providers.iter().filter(|other| **other != id);
        check_count("attached providers", others.count() + 1, limit::ATTACHED)?;

        let mut names = BTreeSet::new();
        for name in self.state.names_of(&provider) {
            let key = attachment.variable(name);
            self.check_name_is_free(sandbox, id, &key)?;
            if !names.insert(key.clone()) {
                let provider = provider.name.clone();
                return Err(Refusal::KeyCollision { key, provider });
            }
        }
        Ok(provider)
    }

    /// Checks that no provider of the sandbox other than `provider` sets the variable `name` in it.
    pub(super) fn check_name_is_free(
        &self,
        sandbox: &Sandbox,
        provider: ProviderId,
        name: &CredentialKey,
    ) -> Result<(), Refusal> {
        let others = sandbox.providers.iter().filter(|other| **other != provider);
        for other in others.filter_map(|other| self.state.providers.get(other)) {
            let attachment = sandbox.attachment(other.id);
            let mut names = self.state.names_of(other);
            if names.any(|key| attachment.variable(key) == *name) {
                return Err(Refusal::KeyCollision {
                    key: name.clone(),
                    provider: other.name.clone(),
                });
            }
        }
        Ok(())
    }
}
