//! Applies the commands that create, change and delete [OAuth clients](crate::client), and records
//! their logins and reads.
//!
//! A client's *bindings* name the credentials that it may read. A binding can be narrowed, for
//! example to fewer scopes. Its token is then held in a [derived credential](crate::derived), which
//! these commands create and release together with the binding.
//!
//! Two kinds of client have no bindings: the login of a shared agent, and a backend, which only
//! attaches providers to the sandboxes that it creates.

use std::sync::Arc;
use std::time::Duration;

use super::managed::changed_labels;
use super::provider::check_count;
use super::{Tx, changed, cloned, connector};
use crate::assertion::UsedAssertions;
use crate::backend::Backend;
use crate::client::{ClientAuthMethod, ClientBinding, ClientConfig, OAuthClient, limit};
use crate::command::{
    CreateClient, DeleteClient, Done, Kind, Outcome, RecordTokenRead, Refusal, RotateClientSecret,
    UpdateClient, UseAssertion,
};
use crate::custody::{Custody, Suspension};
use crate::id::Workspace;
use crate::involved::Involved;
use crate::record::Key;
use crate::time::UnixMs;
use crate::version::Feature;

impl Tx<'_> {
    pub(super) fn create_client(&mut self, command: &CreateClient) -> Outcome {
        let (id, workspace, name) = (command.id, &command.workspace, &command.name);
        let is_taken = self.state.client_named(workspace, name).is_some();
        if is_taken || self.state.clients.contains_key(&id) {
            return Err(Refusal::AlreadyExists(Kind::Client));
        }

        let others = self.state.clients.values();
        let others = others.filter(|c| c.workspace == *workspace).count();
        check_count("clients", others + 1, limit::CLIENTS)?;
        self.check_bindings(workspace, &command.config, 0)?;

        let mut config = command.config.clone();
        for binding in &mut config.credentials {
            if let Some(narrowed) = &mut binding.narrowed {
                self.acquire_derived(binding.provider, narrowed)?;
            }
        }

        let mut custody = Custody::default();
        custody.add(self.holder()?, config.login.newest_secret());

        self.audit_change("create-client", format_args!("{workspace}/{name}"));
        self.put_client(OAuthClient {
            id,
            workspace: workspace.clone(),
            name: name.clone(),
            config,
            created_at: self.stamp.at,
            expiry_changed_at: UnixMs(0),
            assertions: UsedAssertions::default(),
            custody,
            set: String::new(),
        });
        Ok(Done::Ok)
    }

    /// Checks the bindings of a client. The first `kept` ones are already stored, so their
    /// credentials are not checked again. A `check_count` with the limit 0 refuses any entry.
    fn check_bindings(
        &self,
        workspace: &Workspace,
        config: &ClientConfig,
        kept: usize,
    ) -> Result<(), Refusal> {
        let bindings = &config.credentials;
        check_count("credentials", bindings.len(), limit::CREDENTIALS)?;

        // The client of a shared agent is only a login, so it may have no bindings and no labels.
        if config.agent {
            check_count(
                "credentials and labels of an agent",
                bindings.len() + config.labels.len(),
                0,
            )?;
        }

        if let Some(backend) = &config.backend {
            // Each of these would lead to tokens.
            let ways_to_read = bindings.len() + config.labels.len() + usize::from(config.agent);
            check_count("credentials and labels of a backend", ways_to_read, 0)?;
            self.check_backend(workspace, backend)?;
        }

        for (i, binding) in bindings.iter().enumerate() {
            let provider = self.provider(binding.provider)?;
            if provider.workspace != *workspace {
                return Err(Refusal::OtherWorkspace);
            }

            // A client of a connector may have no other access, and a user's connection cannot be
            // bound directly.
            let is_alone = bindings.len() == 1 && config.labels.is_empty();
            if !(provider.is_plain() || (is_alone && provider.is_connector())) {
                let rule = "its client can have no other credentials and no labels";
                return Err(connector::refusal(&provider, rule));
            }

            if provider.takes_user_keys() {
                let rule =
                    "no client may read its users' API keys; create a backend with --backend";
                return Err(connector::refusal(&provider, rule));
            }

            let key = binding.key.as_ref();
            if i >= kept && key.is_some_and(|key| !provider.credentials.contains(key)) {
                return Err(Refusal::NotFound(Kind::Credential));
            }

            if let Some(narrowed) = &binding.narrowed {
                // A second binding to the same provider could give the client the token that is not
                // narrowed.
                let same = bindings.iter().filter(|b| b.provider == binding.provider);
                check_count("credentials of a narrowed provider", same.count(), 1)?;
                if i >= kept {
                    self.check_narrowed(binding.provider, narrowed)?;
                }
            }
        }
        Ok(())
    }

    fn check_backend(&self, workspace: &Workspace, backend: &Backend) -> Result<(), Refusal> {
        let providers = &backend.providers;
        check_count(
            "providers of a backend",
            providers.len(),
            limit::CREDENTIALS,
        )?;

        for id in providers {
            if self.provider(*id)?.workspace != *workspace {
                return Err(Refusal::OtherWorkspace);
            }
        }
        Ok(())
    }

    /// Adds and removes bindings, networks and labels, and changes the limits on lifetimes.
    pub(super) fn update_client(&mut self, command: &UpdateClient) -> Outcome {
        let before = cloned(self.state.clients.get(&command.id), Kind::Client)?;
        let mut client = before.clone();
        let config = &mut client.config;

        config
            .networks
            .retain(|network| !command.remove_networks.contains(network));
        for network in &command.add_networks {
            if !config.networks.contains(network) {
                config.networks.push(*network);
            }
        }
        check_count("networks", config.networks.len(), limit::NETWORKS)?;

        // The number of stored bindings that remain. New ones follow them in the list.
        let kept = match &mut config.backend {
            Some(backend) => {
                change_backend(backend, command)?;
                0
            }
            None => change_bindings(config, command)?,
        };

        // For both settings, zero removes the value.
        if let Some(ms) = command.min_lifetime_ms {
            config.min_lifetime_ms = (ms > 0).then_some(ms);
        }
        if let Some(end) = command.expires_at {
            config.expires_at = (end.0 > 0).then_some(end);
        }

        self.check_bindings(&client.workspace, config, kept)?;
        for binding in &mut config.credentials[kept..] {
            if let Some(narrowed) = &mut binding.narrowed {
                self.acquire_derived(binding.provider, narrowed)?;
            }
        }

        if client == before {
            return changed(false);
        }

        // If a jump of the clock is undone, only lifetimes that began before the jump are extended.
        let has_new_expiry = client.config.expires_at != before.config.expires_at;
        if has_new_expiry && self.state.has(Feature::ClockChanges) {
            client.expiry_changed_at = self.stamp.at;
        }

        let object = format!("{}/{}", client.workspace, client.name);
        self.audit_change("update-client", object);
        self.put_client(client);

        // This affects only the derived credentials that have no user left.
        for binding in &before.config.credentials {
            self.release_derived(binding.provider, binding.narrowed.as_ref());
        }
        changed(true)
    }

    /// Adds a secret. Each earlier one stays valid for at most `keep_old_ms`.
    pub(super) fn rotate_client_secret(&mut self, command: &RotateClientSecret) -> Outcome {
        let mut client = cloned(self.state.clients.get(&command.id), Kind::Client)?;
        let ClientAuthMethod::Secrets(secrets) = &mut client.config.login else {
            return Err(Refusal::NoClientSecret);
        };

        // Earlier levels keep only the newest secret. Those of a suspended client are not in use,
        // and the new one has to work without them.
        if client.custody.suspension() == Some(Suspension::HolderLeft) {
            secrets.clear();
        } else if !self.state.has(Feature::Custody) {
            *secrets = Vec::from_iter(secrets.pop());
        }

        let now = self.stamp.at;
        let keep_until = now + Duration::from_millis(command.keep_old_ms);
        for secret in secrets.iter_mut() {
            secret.expires_at = Some(secret.expires_at.unwrap_or(keep_until).min(keep_until));
        }
        secrets.retain(|secret| secret.is_valid(now));
        secrets.push(command.secret);
        check_count("valid secrets", secrets.len(), limit::SECRETS)?;

        let custody = &mut client.custody;
        custody
            .holders
            .retain(|holder| secrets.iter().any(|s| Some(s.digest) == holder.secret));
        custody.add(self.holder()?, Some(command.secret.digest));

        let object = format!("{}/{}", client.workspace, client.name);
        self.audit_change("rotate-client-secret", object);
        self.put_client(client);
        Ok(Done::Ok)
    }

    pub(super) fn delete_client(&mut self, command: &DeleteClient) -> Outcome {
        let id = command.id;
        let Some(client) = self.state.clients.remove(&id) else {
            return changed(false);
        };
        self.touched.insert(Key::Client(id));
        let object = format!("{}/{}", client.workspace, client.name);
        self.audit_change("delete-client", object);

        for binding in &client.config.credentials {
            self.release_derived(binding.provider, binding.narrowed.as_ref());
        }
        changed(true)
    }

    /// Audits that an operator read a live token, or an issuer's response, which can contain a
    /// refresh token.
    pub(super) fn record_token_read(&mut self, command: &RecordTokenRead) -> Outcome {
        let provider = self.provider(command.credential.provider)?;
        let object = provider.audited_token(&command.credential.key);

        let name = if command.is_response {
            "read-issuer-response"
        } else {
            "read-token"
        };
        self.audit_involving(Involved::from_provider(&provider), name, object);
        Ok(Done::Ok)
    }

    /// Marks a client assertion as used. `Changed(false)` means that it is a replay, and the login
    /// must be refused.
    pub(super) fn use_assertion(&mut self, command: &UseAssertion) -> Outcome {
        let mut client = cloned(self.state.clients.get(&command.client), Kind::Client)?;
        let is_new = client.assertions.insert(command.assertion, self.date());
        if is_new {
            self.put_client(client);
        }
        changed(is_new)
    }

    pub(super) fn put_client(&mut self, client: OAuthClient) {
        self.touched.insert(Key::Client(client.id));
        self.state.clients.insert(client.id, Arc::new(client));
    }
}

/// Changes what a client may read. Returns the number of bindings that it has kept, which come first.
fn change_bindings(config: &mut ClientConfig, command: &UpdateClient) -> Result<usize, Refusal> {
    // A removal without a key removes all bindings to that provider.
    for (provider, key) in &command.remove_credentials {
        config
            .credentials
            .retain(|b| b.provider != *provider || (key.is_some() && b.key != *key));
    }

    let kept = config.credentials.len();
    for binding in &command.add_credentials {
        // A narrowed provider that is named again stays narrowed.
        let is_known = |b: &ClientBinding| (b.provider, &b.key) == (binding.provider, &binding.key);
        if binding.narrowed.is_some() || !config.credentials.iter().any(is_known) {
            config.credentials.push(binding.clone());
        }
    }

    config.labels = changed_labels(&config.labels, &command.labels)?;
    Ok(kept)
}

/// Changes what a backend may attach. Its running sandboxes keep their providers.
fn change_backend(backend: &mut Backend, command: &UpdateClient) -> Result<(), Refusal> {
    for (provider, _) in &command.remove_credentials {
        backend.providers.retain(|named| named != provider);
    }
    for binding in &command.add_credentials {
        if !backend.providers.contains(&binding.provider) {
            backend.providers.push(binding.provider);
        }
    }

    backend.labels = changed_labels(&backend.labels, &command.labels)?;
    Ok(())
}
