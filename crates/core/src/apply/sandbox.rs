//! Sandboxes and what is attached to them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::provider::check_count;
use super::{Tx, changed, check_version, cloned};
use crate::command::{
    AddSigningKey, AttachProvider, CreateSandbox, DeleteSandbox, DetachProvider, Done, Kind,
    Outcome, RecordRenewal, Refusal, RevokeSandboxTokens,
};
use crate::id::{ProviderId, SandboxId};
use crate::provider::{Provider, Sandbox, limit};
use crate::record::Key;
use crate::renewal::{self};
use crate::signing::{self, SIGNING_KEYS_MAX, SigningKey};
use crate::version::LEVEL_3;

impl Tx<'_> {
    pub(super) fn create_sandbox(&mut self, command: &CreateSandbox) -> Outcome {
        let (id, workspace, name) = (command.id, &command.workspace, &command.name);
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
            revoked_at: None,
            version: 1,
            created_at: self.date(),
            touched: self.stamp.position,
        };
        for provider in &command.providers {
            self.check_attach(&sandbox, *provider)?;
            if !sandbox.providers.contains(provider) {
                sandbox.providers.push(*provider);
            }
        }
        self.audit_change("create-sandbox", format_args!("{workspace}/{name}"));
        self.put_sandbox(sandbox);
        Ok(Done::Version(1))
    }

    pub(super) fn delete_sandbox(&mut self, command: &DeleteSandbox) -> Outcome {
        let id = command.id;
        let Some(sandbox) = self.state.sandboxes.remove(&id) else {
            return changed(false);
        };
        self.touched.insert(Key::Sandbox(id));
        let (workspace, name) = (sandbox.workspace.clone(), sandbox.name.clone());
        self.audit_change("delete-sandbox", format_args!("{workspace}/{name}"));
        self.state.sandbox_names.remove(&(workspace, name));
        changed(true)
    }

    /// Invalidates the sandbox's tokens. Its bundle does not change.
    pub(super) fn revoke_sandbox_tokens(&mut self, command: &RevokeSandboxTokens) -> Outcome {
        let mut sandbox = self.sandbox(command.id)?;
        sandbox.token_epoch += 1;
        if sandbox.identity.is_some() && self.state.meta.feature_level >= LEVEL_3 {
            sandbox.revoked_at = Some(self.date());
        }
        self.audit_change(
            "revoke-sandbox-tokens",
            format_args!("{}/{}", sandbox.workspace, sandbox.name),
        );
        self.put_sandbox(sandbox);
        Ok(Done::Ok)
    }

    /// Keeps replaced keys as long as their tokens can be valid; with `revoke`, removes them at once.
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
        match revoke {
            true => self.audit_change("add-signing-key", format_args!("{id}, older ones revoked")),
            false => self.audit_change("add-signing-key", id),
        }
        Ok(Done::Ok)
    }

    /// Records that a sandbox renewed its token. `Changed(true)` means that two holders renew copies of one token.
    pub(super) fn record_renewal(&mut self, command: &RecordRenewal) -> Outcome {
        let mut sandbox = self.sandbox(command.sandbox)?;
        let name = format!("{}/{}", sandbox.workspace, sandbox.name);
        let is_shared = renewal::record(&mut sandbox.renewals, &command.renewal);
        self.put_sandbox(sandbox);
        self.audit_routine_change("renew-sandbox-token", &name);
        if is_shared {
            self.audit_change("two-holders-of-a-sandbox-token", &name);
        }
        changed(is_shared)
    }

    pub(super) fn attach_provider(&mut self, command: &AttachProvider) -> Outcome {
        let provider = command.provider;
        let mut sandbox = self.sandbox(command.sandbox)?;
        check_version(Kind::Sandbox, sandbox.version, command.expected_version)?;
        let attached = self.check_attach(&sandbox, provider)?;
        if sandbox.providers.contains(&provider) {
            return changed(false);
        }
        sandbox.providers.push(provider);
        self.touch_sandbox(sandbox, "attach-provider", &attached);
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
        self.touch_sandbox(sandbox, "detach-provider", &detached);
        changed(true)
    }

    fn sandbox(&self, id: SandboxId) -> Result<Sandbox, Refusal> {
        cloned(self.state.sandboxes.get(&id), Kind::Sandbox)
    }

    fn touch_sandbox(&mut self, mut sandbox: Sandbox, command: &str, provider: &Provider) {
        sandbox.version += 1;
        sandbox.touched = self.stamp.position;
        self.audit_change(
            command,
            format_args!("{}/{} {}", sandbox.workspace, sandbox.name, provider.name),
        );
        self.put_sandbox(sandbox);
    }

    /// Checks that `sandbox` may use the provider in addition to its other providers.
    fn check_attach(&self, sandbox: &Sandbox, id: ProviderId) -> Result<Provider, Refusal> {
        let provider = self.provider(id)?;
        if provider.workspace != sandbox.workspace {
            return Err(Refusal::OtherWorkspace);
        }
        let others = || sandbox.providers.iter().filter(|other| **other != id);
        check_count("attached providers", others().count() + 1, limit::ATTACHED)?;
        for other in others().filter_map(|other| self.state.providers.get(other)) {
            let given: BTreeSet<_> = self.state.names_of(other).collect();
            if let Some(key) = self.state.names_of(&provider).find(|n| given.contains(n)) {
                return Err(Refusal::KeyCollision {
                    key: key.clone(),
                    provider: other.name.clone(),
                });
            }
        }
        Ok(provider)
    }
}
