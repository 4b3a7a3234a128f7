//! Applies the commands that create, update and delete providers, and that set their static values.
//!
//! Each credential of a provider has either a static value or a refresh. A refresh can have
//! additional *outputs*, such as the session token of AWS.
//!
//! Each credential therefore appears in a sandbox as one or more environment variables. Several
//! checks here make sure that no two credentials of a provider or of a sandbox use the same
//! variable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Tx, changed, check_version};
use crate::command::{
    Command, ConfigureRefresh, CreateProvider, DeleteProvider, DetachProvider, Done, Kind,
    NewRefresh, Outcome, Refusal, SetServers, StaticValue, UpdateProvider,
};
use crate::credential::{Credential, Phase, Value};
use crate::id::{Attempt, CredentialId, CredentialKey, Generation};
use crate::involved::Involved;
use crate::kind::ProviderKind;
use crate::placement::shard_of;
use crate::provider::{Provider, limit};
use crate::record::Key;

impl Tx<'_> {
    pub(super) fn create_provider(&mut self, command: &CreateProvider) -> Outcome {
        self.create_provider_as("create-provider", command)
    }

    /// Creates a provider with its static values and refreshes. `audited` is the name of the
    /// command in the audit trail.
    pub(super) fn create_provider_as(
        &mut self,
        audited: &str,
        command: &CreateProvider,
    ) -> Outcome {
        let (id, workspace, name) = (command.id, &command.workspace, &command.name);
        let (config, credentials) = (&command.config, &command.credentials);

        if self.state.provider_named(workspace, name).is_some()
            || self.state.providers.contains_key(&id)
        {
            return Err(Refusal::AlreadyExists(Kind::Provider));
        }
        check_count("config entries", config.len(), limit::CONFIG)?;
        check_count("credentials", credentials.len(), limit::CREDENTIALS)?;

        let provider = Provider {
            id,
            workspace: workspace.clone(),
            name: name.clone(),
            kind: command.kind.clone(),
            config: config.clone(),
            credentials: credentials.keys().cloned().collect(),
            servers: Default::default(),
            version: 1,
            created_at: self.date(),
            touched: self.stamp.position,
            labels: Default::default(),
            connector: None,
            connection: None,
            set: String::new(),
        };

        // A refresh can only be checked against the stored provider. If one is refused, the
        // provider has to be removed again, also at the feature levels at which `apply` keeps
        // partial changes.
        let before = self.savepoint();
        self.put_provider(provider.clone());
        for (key, value) in credentials {
            let blank = self.blank_credential(&provider, key);
            let credential = self.with_static_value(blank, value);
            self.put_credential(credential);
        }
        self.audit_existence(audited, &provider);

        for (key, refresh) in &command.refreshes {
            let credential = CredentialId::new(id, key);
            let NewRefresh { config, material } = refresh.clone();
            let configure = ConfigureRefresh {
                credential,
                config,
                material,
                expires_at: None,
            };
            if let Err(refusal) = self.configure_refresh(&configure) {
                self.roll_back_to(before);
                return Err(refusal);
            }
        }

        // Each refresh has incremented the version, but a new provider starts at 1.
        let mut provider = self.provider(id)?;
        provider.version = 1;
        self.put_provider(provider);
        Ok(Done::Version(1))
    }

    /// Sets or deletes config entries and static values, and changes the expiry of static values.
    pub(super) fn update_provider(&mut self, command: &UpdateProvider) -> Outcome {
        let (id, credentials, expires_at) = (command.id, &command.credentials, &command.expires_at);
        let mut provider = self.provider(id)?;
        check_version(Kind::Provider, provider.version, command.expected_version)?;

        for (key, value) in &command.config {
            match value {
                Some(value) => provider.config.insert(key.clone(), value.clone()),
                None => provider.config.remove(key),
            };
        }
        check_count("config entries", provider.config.len(), limit::CONFIG)?;

        for key in credentials.keys().chain(expires_at.keys()) {
            self.check_not_an_output(&provider, key)?;
        }

        // Check everything before writing, so that a refusal changes nothing.
        let mut put = Vec::new();
        let mut remove = Vec::new();
        for (key, value) in credentials {
            let credential_id = CredentialId::new(id, key);
            let known = self.state.credentials.get(&credential_id);
            if known.is_some_and(|c| is_managed(c, value.is_some())) {
                return Err(Refusal::RefreshManaged(key.clone()));
            }
            match value {
                None => {
                    // A request of a deleted refresh may still be running. A new credential with
                    // the same name must not overlap with it.
                    if known.is_some_and(|c| c.ticket().is_some()) {
                        return Err(Refusal::TicketOutstanding);
                    }
                    if known.is_some() {
                        remove.push(credential_id);
                    }
                    provider.credentials.retain(|k| k != key);
                    provider.servers = provider.servers.changed([(key.clone(), None)].into());
                }
                Some(value) => {
                    let credential = match known {
                        Some(known) => known.as_ref().clone(),
                        None => {
                            self.check_collision(&provider, key)?;
                            insert_key(&mut provider.credentials, key);
                            self.blank_credential(&provider, key)
                        }
                    };
                    put.push(self.with_static_value(credential, value));
                }
            }
        }

        // A new expiry applies to the value that this command sets, or else to the stored one.
        for (key, end) in expires_at {
            let credential_id = CredentialId::new(id, key);
            let mut credential = match put.iter().position(|c: &Credential| c.id == credential_id) {
                Some(at) => put.swap_remove(at),
                None => self.credential(&credential_id)?,
            };
            let sets = true;
            if is_managed(&credential, sets) {
                return Err(Refusal::RefreshManaged(key.clone()));
            }
            if let Some(value) = &mut credential.value {
                self.expire_by_date(value, *end);
            }
            put.push(credential);
        }

        // The variables of the resulting credentials must be unique.
        let replaced = put.iter().map(|c| &c.id.key);
        let replaced: BTreeSet<_> = replaced.chain(credentials.keys()).collect();
        let unchanged = self.state.credentials_of(&provider).map(Arc::as_ref);
        let unchanged = unchanged.filter(|c| !replaced.contains(&c.id.key));
        let names = unique_variables(unchanged.chain(&put))?;

        // The command must not name a variable that another credential supplies, such as the
        // session token that an AWS refresh has as an additional output.
        if let Some((key, credential)) = credentials.keys().find_map(|k| {
            let source = names.get(k).filter(|supplier| *supplier != k)?;
            Some((k.clone(), source.clone()))
        }) {
            return Err(Refusal::OutputOf { key, credential });
        }
        check_count("credentials", names.len(), limit::CREDENTIALS)?;

        // Older log entries still contain the secrets that are replaced or deleted here.
        let replaces = put
            .iter()
            .any(|new| self.state.credentials.contains_key(&new.id));
        if replaces || !remove.is_empty() {
            self.require_log_purge();
        }

        for mut credential in put {
            credential.touched = self.stamp.position;
            self.record_push(&mut credential);
            self.put_credential(credential);
        }
        for credential_id in remove {
            self.remove_credential(&credential_id);
        }

        provider.version += 1;
        provider.touched = self.stamp.position;
        let version = provider.version;
        self.audit_provider("update-provider", &provider);
        self.put_provider(provider);
        Ok(Done::Version(version))
    }

    /// Stores the servers of some credentials: the parties to which their values may be sent.
    /// Leaves the provider's version as it is, because a change of a route can also cause this.
    pub(super) fn set_servers(&mut self, command: &SetServers) -> Outcome {
        let mut provider = self.provider(command.provider)?;
        provider.servers = provider.servers.changed(command.servers.clone());
        provider.touched = self.stamp.position;

        // The edits of an earlier change can *wait*: they are stored in a credential, and applied
        // when its next mint succeeds. A waiting `SetServers` must not undo this command then, so
        // the keys that this command sets are removed from it. The exception is the key of that
        // credential itself, whose waiting server belongs to the value that the mint will bring.
        let own_credentials = self.state.credentials_of(&provider);
        for credential in Vec::from_iter(own_credentials.filter(|c| c.waiting().is_some()).cloned())
        {
            let mut changed = Credential::clone(&credential);
            let waiting = changed.changes_mut().and_then(|c| c.waiting.as_mut());
            for (_, edit) in waiting.into_iter().flat_map(|waiting| &mut waiting.edits) {
                if let Command::SetServers(earlier) = edit {
                    let is_newer = |key: &CredentialKey| command.servers.contains_key(key);
                    earlier
                        .servers
                        .retain(|key, _| *key == credential.id.key || !is_newer(key));
                }
            }
            self.put_credential(changed);
        }

        self.put_provider(provider);
        Ok(Done::Ok)
    }

    /// Deletes a provider or a connector with its credentials, unless something still uses it.
    pub(super) fn delete_provider(&mut self, command: &DeleteProvider) -> Outcome {
        let id = command.id;
        let Ok(provider) = self.provider(id) else {
            return changed(false);
        };

        // A suspended sandbox has expired and only waits for its deletion, so it does not count as
        // a user. The provider is detached from it below.
        let attached = self.state.sandboxes_with(id);
        let (suspended, running): (Vec<_>, Vec<_>) =
            attached.cloned().partition(|s| s.is_suspended);
        let sandboxes = running.iter().map(|s| format!("sandbox {}", s.name));
        let routes = self
            .state
            .routes
            .values()
            .filter(|r| r.provider == id)
            .map(|r| format!("route {}", r.name));
        let clients = self
            .state
            .clients
            .values()
            .filter(|c| c.config.named_providers().any(|named| named == id))
            .map(|c| format!("client {}", c.name));
        let connection = self.state.connections_of(id, "").next();
        let connections = connection.map(|_| "the connections of its users".to_owned());
        let users = sandboxes.chain(routes).chain(clients).chain(connections);
        let users: Vec<String> = users.collect();

        let (kind, audited) = match provider.record_kind() {
            ProviderKind::Connector(_) => (Kind::Connector, "delete-connector"),
            ProviderKind::Plain | ProviderKind::Connection(_) => {
                (Kind::Provider, "delete-provider")
            }
        };
        if !users.is_empty() {
            return Err(Refusal::InUse {
                kind,
                by: users.join(", "),
            });
        }

        for sandbox in suspended {
            self.detach_provider(&DetachProvider {
                sandbox: sandbox.id,
                provider: id,
                expected_version: None,
            })?;
        }

        self.require_log_purge();
        for key in &provider.credentials {
            self.remove_credential(&CredentialId::new(id, key));
        }

        self.touched.insert(Key::Provider(id));
        self.state
            .provider_names
            .remove(&(provider.workspace.clone(), provider.name.clone()));
        self.state.named_provider_ids.remove(&id);
        self.state.connector_ids.remove(&id);
        let age = (provider.created_at, id);
        self.state.plain_providers_by_age.remove(&age);
        self.state.providers.remove(&id);
        self.audit_existence(audited, &provider);
        changed(true)
    }

    /// Returns a new credential of `provider` that has neither a value nor a refresh.
    pub(super) fn blank_credential(&self, provider: &Provider, key: &CredentialKey) -> Credential {
        let id = CredentialId::new(provider.id, key);
        Credential {
            shard: shard_of(&id, self.settings().shards),
            id,
            workspace: provider.workspace.clone(),
            value: None,
            generation: Generation(0),
            refresh: None,
            attempt: Attempt(0),
            phase: Phase::Idle,
            settled: None,
            failover: None,
            touched: self.stamp.position,
        }
    }

    /// Returns the credential with a new static value, which counts as its next generation.
    pub(super) fn with_static_value(
        &self,
        mut credential: Credential,
        given: &StaticValue,
    ) -> Credential {
        credential.generation = credential.generation.next();
        let mut value = Value {
            outputs: BTreeMap::from([(credential.id.key.clone(), given.sealed.clone())]).into(),
            issued_at: self.stamp.at,
            expires_at: None,
            expires_by_date: true,
            refusal: None,
            generation: credential.generation,
            position: self.stamp.position,
        };
        self.expire_by_date(&mut value, given.expires_at);
        credential.value = Some(Box::new(value));
        credential
    }

    /// After an external program has pushed a value, marks the refresh as fresh and schedules when
    /// the next value is expected. Does nothing for a credential without a refresh.
    fn record_push(&self, credential: &mut Credential) {
        if let Some(value) = &credential.value
            && let Some(mut refresh) = credential.refresh.take()
        {
            refresh.last_mint_at = Some(value.issued_at);
            refresh.set_schedule(self.scheduler(&refresh).after_push(credential));
            credential.refresh = Some(refresh);
        }
    }

    pub(super) fn audit_provider(&mut self, command: &str, of: &Provider) {
        self.audit_change(command, format_args!("{}/{}", of.workspace, of.name));
    }

    /// Records a creation or a deletion. `involved::in_command` names no provider for those.
    fn audit_existence(&mut self, command: &str, of: &Provider) {
        let object = format_args!("{}/{}", of.workspace, of.name);
        self.audit_involving(Involved::from_provider(of), command, object);
    }

    /// Refuses to change a key directly if it is an additional output of a refresh.
    fn check_not_an_output(&self, provider: &Provider, key: &CredentialKey) -> Result<(), Refusal> {
        let is_output = self.state.credentials_of(provider).any(|c| {
            let mut refreshes = c.refresh.iter();
            refreshes.any(|r| r.config.outputs.values().any(|output| output == key))
        });
        if is_output {
            Err(Refusal::RefreshManaged(key.clone()))
        } else {
            Ok(())
        }
    }

    /// Refuses a new key if its variable is taken in a sandbox that uses the provider: a variable
    /// has only one value. An attachment can rename variables, so the key can collide with another
    /// key of the same provider, as well as with one of another provider.
    pub(super) fn check_collision(
        &self,
        provider: &Provider,
        key: &CredentialKey,
    ) -> Result<(), Refusal> {
        for sandbox in self.state.sandboxes_with(provider.id) {
            let attachment = sandbox.attachment(provider.id);
            let name = attachment.variable(key);
            let siblings = self.state.names_of(provider).filter(|other| *other != key);
            let mut siblings = siblings.map(|other| attachment.variable(other));

            if siblings.any(|other| other == name) {
                return Err(Refusal::KeyCollision {
                    key: name,
                    provider: provider.name.clone(),
                });
            }
            self.check_name_is_free(sandbox, provider.id, &name)?;
        }
        Ok(())
    }
}

/// Whether a refresh manages the credential, so that it cannot be set (`sets`) or deleted directly.
/// A refresh whose values are pushed from outside allows setting them.
fn is_managed(credential: &Credential, sets: bool) -> bool {
    let mut refreshes = credential.refresh.iter();
    refreshes.any(|r| !(sets && r.config.strategy.is_pushed()))
}

/// The environment variables of one provider's credentials, each with the key of its credential.
///
/// # Errors
/// [`Refusal::OutputOf`] if two credentials have the same variable.
pub(super) fn unique_variables<'a>(
    credentials: impl Iterator<Item = &'a Credential>,
) -> Result<BTreeMap<CredentialKey, CredentialKey>, Refusal> {
    let mut names = BTreeMap::new();
    for credential in credentials {
        for name in credential.names() {
            if let Some(other) = names.insert(name.clone(), credential.id.key.clone()) {
                return Err(Refusal::OutputOf {
                    key: name.clone(),
                    credential: other,
                });
            }
        }
    }
    Ok(names)
}

/// Inserts `key` in order, unless it exists.
pub(super) fn insert_key(keys: &mut Vec<CredentialKey>, key: &CredentialKey) {
    if let Err(at) = keys.binary_search(key) {
        keys.insert(at, key.clone());
    }
}

/// Refuses a command if `count` exceeds `max`. `what` names the counted things in the error.
pub(super) fn check_count(what: &str, count: usize, max: usize) -> Result<(), Refusal> {
    if count > max {
        return Err(Refusal::TooMany {
            what: what.to_owned(),
            max,
        });
    }
    Ok(())
}
