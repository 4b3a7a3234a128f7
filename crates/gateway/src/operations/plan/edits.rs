//! Chooses the commands that create a provider, or change its settings, static values and labels.
//!
//! A declaration removes the credentials that it leaves out, and its values that are stored already
//! cause no write.

use std::collections::BTreeMap;

use evermint_core::command::{
    Command, CreateConnector, CreateProvider, DeleteRefresh, RenameProvider, SetLabels,
    StaticValue, UpdateProvider,
};
use evermint_core::destinations::server_setting;
use evermint_core::id::{CredentialId, CredentialKey};
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::suggest;
use evermint_seal::Context;

use super::change::{PlainValue, SecretSource};
use super::diff::{Diff, SECRET, difference};
use super::grant::has_grant;
use super::planner::Planner;
use super::refresh::NOT_STORED;
use super::removals::Removals;
use super::stages::{StaticValues, Steps};
use crate::error::{self, Error};
use crate::operations::route_plan::header_keys;
use crate::validate::entry;

impl Planner<'_> {
    /// Adds the commands that create a provider or a connector.
    pub(super) fn create(
        &self,
        provider: &Provider,
        steps: &mut Steps,
        values: StaticValues,
    ) -> Result<(), Error> {
        let mut refreshes = BTreeMap::new();
        for refresh in &steps.refreshes {
            self.claim_token(provider, refresh, &mut steps.command)?;
            refreshes.insert(refresh.id.key.clone(), self.new_refresh(refresh)?);
        }

        let create = CreateProvider {
            id: provider.id,
            workspace: provider.workspace.clone(),
            name: provider.name.clone(),
            kind: provider.kind.clone(),
            config: provider.config.clone(),
            credentials: self.changed_values(provider, &mut steps.changes, values)?,
            refreshes,
        };
        let labels = difference(&BTreeMap::new(), &provider.labels);
        let edits = &mut steps.command.edits;
        edits.push(match provider.connector.as_deref().cloned() {
            Some(connector) => Command::CreateConnector(Box::new(CreateConnector {
                provider: create,
                connector,
            })),
            None => Command::CreateProvider(create),
        });
        edits.extend(set_labels_command(provider, labels));
        Ok(())
    }

    /// Adds the commands that change a stored provider.
    pub(super) fn update(
        &self,
        stored: &Provider,
        provider: &Provider,
        steps: &mut Steps,
        values: StaticValues,
        removals: &Removals<'_>,
    ) -> Result<(), Error> {
        self.update_values(stored, provider, steps, values, removals)?;

        let Steps {
            refreshes,
            command,
            changes,
            repeats,
        } = steps;
        let mut labels = difference(&stored.labels, &provider.labels);
        if self.restates_settings() && refreshes.is_empty() {
            labels.extend(self.change.labels.clone());
        }
        command.edits.extend(set_labels_command(provider, labels));

        for refresh in refreshes {
            *repeats = self
                .store_refresh(provider, refresh, command, changes)?
                .or(*repeats);
        }

        if provider.name != stored.name {
            // Whoever refers to the new name cannot wait for a mint.
            if !command.refreshes.is_empty() {
                let problem =
                    "cannot change together with the way of minting; rename the provider first";
                return Err(error::invalid_field("name", problem));
            }
            let id = provider.id;
            let name = provider.name.clone();
            command
                .edits
                .push(Command::RenameProvider(RenameProvider { id, name }));
        }
        Ok(())
    }

    /// Seals the static values, except for those that a declaration leaves as they are.
    fn changed_values(
        &self,
        provider: &Provider,
        changes: &mut Diff,
        values: StaticValues,
    ) -> Result<BTreeMap<CredentialKey, StaticValue>, Error> {
        let mut changed = BTreeMap::new();
        for (key, PlainValue { secret, expires_at }) in values {
            let field = format!("credentials.{key}");
            let id = CredentialId {
                provider: provider.id,
                key,
            };
            let known = self
                .state
                .credentials
                .get(&id)
                .filter(|_| self.is_declaration());
            let old = known
                .map(|c| self.sealer.static_value(c))
                .transpose()?
                .flatten();
            let old_end = known.and_then(|c| Some(self.state.date(c.value.as_ref()?.expires_at?)));

            let not_stored =
                || error::invalid_field(&entry("credentials", id.key.as_str()), NOT_STORED);
            let secret = match secret {
                SecretSource::Given(secret) => secret,
                SecretSource::Stored => old.clone().ok_or_else(not_stored)?,
            };

            if old.as_ref().map(Secret::expose) != Some(secret.expose()) {
                changes.secret(&field, old.is_some(), true);
            } else if old_end == expires_at {
                continue;
            }
            changes.compare(&format!("{field}.expires_at_ms"), &old_end, &expires_at);
            let sealed = self.sealer.seal(&Context::value(&id, &id.key), &secret)?;
            changed.insert(id.key, StaticValue { sealed, expires_at });
        }
        Ok(changed)
    }

    /// Warns if new static values change what the provider's routes send.
    fn route_warnings(&self, stored: &Provider, values: &StaticValues) -> Vec<String> {
        let mut warnings = Vec::new();
        for route in self.state.routes_of(stored) {
            let name = &route.name;
            for key in header_keys(&route.upstream) {
                if values
                    .get(key)
                    .is_some_and(|value| value.text().contains(char::is_control))
                {
                    warnings.push(format!(
                        "route {name} cannot send {key} in a header: it has a control character"
                    ));
                }
            }
        }
        warnings
    }

    /// Adds the commands that change the settings and the static values of a stored provider.
    fn update_values(
        &self,
        stored: &Provider,
        provider: &Provider,
        steps: &mut Steps,
        values: StaticValues,
        removals: &Removals<'_>,
    ) -> Result<(), Error> {
        steps
            .changes
            .warnings
            .extend(self.route_warnings(stored, &values));

        // The changes of the credentials, where `None` deletes one. Up to the routes below, it has
        // only deletions; the new values are added after that.
        let deleted = self.change.delete_credentials.iter();
        let mut credentials: BTreeMap<_, _> = deleted
            .filter_map(|key| Some((key.parse().ok()?, None)))
            .collect();

        // Only a declaration has such removals. It removes each stored credential or refresh that
        // it does not describe.
        for credential in &removals.credentials {
            if steps
                .refreshes
                .iter()
                .any(|refresh| refresh.id == credential.id)
            {
                continue;
            }

            // No file can bring a grant back, so leaving it out does not delete it.
            let key = &credential.id.key;
            let is_declared = values.contains_key(key);
            if has_grant(stored, credential) {
                if is_declared {
                    let deletion = suggest!(
                        "provider refresh delete {} --credential-key {}",
                        stored.name,
                        key
                    )
                    .in_workspace(&stored.workspace);
                    let problem =
                        format!("is minted from a grant, which {deletion} has to delete first");
                    let field = entry("credentials", key.as_str());
                    return Err(error::invalid_field(&field, &problem));
                }
                continue;
            }

            if credential.refresh.is_some() {
                steps.changes.add(format!("refresh.{key}"), "(minted)", "");
                let credential = credential.id.clone();
                steps
                    .command
                    .edits
                    .push(Command::DeleteRefresh(DeleteRefresh { credential }));
            }
            if !is_declared {
                steps.changes.add(format!("credentials.{key}"), SECRET, "");
                credentials.insert(key.clone(), None);
            }
        }

        // Find other credentials for the routes that use a removed one.
        let removed = Vec::from_iter(credentials.keys().cloned());
        let kept = stored
            .credentials
            .iter()
            .filter(|key| !removed.contains(key));
        let mut remaining = Vec::from_iter(kept.chain(values.keys()).cloned());
        if remaining.is_empty() {
            remaining.extend(steps.refreshes.iter().map(|new| new.id.key.clone()));
        }
        remaining.sort();
        remaining.dedup();
        let moved_routes = self.move_routes(provider, &removed, &remaining, steps)?;

        credentials.extend(
            self.changed_values(provider, &mut steps.changes, values)?
                .into_iter()
                .map(|(key, value)| (key, Some(value))),
        );

        // The settings that change. An editor's patch also repeats those that it names and that
        // look unchanged, so that it needs no version check.
        let mut config = difference(&stored.config, &provider.config);
        if self.restates_settings() && steps.refreshes.is_empty() {
            let named = self.change.config.keys().chain(&self.change.delete_config);
            config.extend(named.map(|name| (name.clone(), provider.config.get(name).cloned())));
        }

        // Delete `server.KEY` together with its credential, because a later credential of the same
        // name may belong to another server.
        for name in removed.iter().map(server_setting) {
            if let Some(url) = stored.config.get(&name)
                && !self.change.config.contains_key(&name)
            {
                if !self.change.delete_config.contains(&name) {
                    steps.changes.warnings.push(format!(
                        "the setting {name}={url} is removed with its credential; if you add a key \
                         of that server later, give the setting with it"
                    ));
                }
                config.insert(name, None);
            }
        }

        let expires_at = self.change.expires_at.clone();
        let is_empty = config.is_empty() && credentials.is_empty() && expires_at.is_empty();

        // A patch without a refresh increases the provider's version even if it changes nothing.
        if !is_empty || (self.is_patch() && steps.refreshes.is_empty()) {
            let update = UpdateProvider {
                id: stored.id,
                expected_version: None,
                config,
                credentials,
                expires_at,
            };
            steps.command.edits.push(Command::UpdateProvider(update));
        }
        steps.command.edits.extend(moved_routes);
        Ok(())
    }
}

fn set_labels_command(
    provider: &Provider,
    labels: BTreeMap<String, Option<String>>,
) -> Option<Command> {
    let provider = provider.id;
    (!labels.is_empty()).then_some(Command::SetLabels(SetLabels { provider, labels }))
}
