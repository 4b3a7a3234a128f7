//! Plans the settings and the static credentials.
//!
//! A *declaration* comes from a file of `evermint apply`. It describes the whole provider, so the
//! credentials that it leaves out are removed, and values that are stored already cause no write. A
//! *patch* changes single fields.

use std::collections::BTreeMap;

use evermint_core::command::{Command, DeleteRefresh, StaticValue, UpdateProvider};
use evermint_core::destinations::server_setting;
use evermint_core::id::{CredentialId, CredentialKey};
use evermint_core::profile::Auth;
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::suggest;
use evermint_core::version::Feature;
use evermint_seal::Context;

use super::Planner;
use super::change::{PlainValue, SecretSource};
use super::diff::{Diff, difference};
use super::grant::has_grant;
use super::long_lived::{LongLived, public_text};
use super::normalize::{Removals, Unchanged};
use super::refresh::NOT_STORED;
use super::stages::Steps;
use crate::error::{self, Error};
use crate::validate::{RequestValidator, entry};

pub(super) type StaticValues = BTreeMap<CredentialKey, PlainValue>;

impl Planner<'_> {
    /// Checks the names and the values of static credentials.
    pub(super) fn static_values(
        &self,
        fields: &mut RequestValidator,
        provider: &Provider,
        served: BTreeMap<String, PlainValue>,
    ) -> StaticValues {
        let mut values = BTreeMap::new();
        for (key, given) in served {
            let field = entry("credentials", &key);
            if self.change.connector.is_some() {
                fields.problem(
                    field,
                    "is no secret of the OAuth app; a connector has no static credentials",
                );
                continue;
            }

            if !self.change.allow_long_lived
                && let Some(kind) = LongLived::recognize(given.text())
                && let Some(command) =
                    kind.advice(provider.name.as_str(), self.profile, &self.ports.catalog)
            {
                let problem = format!(
                    "is {}, which every sandbox of the provider would get. To keep it in the \
                     cluster and serve the tokens that it mints: {}. To serve it anyway: \
                     --allow-long-lived",
                    kind.name(),
                    command.in_workspace(&provider.workspace)
                );
                fields.problem(format!("{field}.value"), problem);
            }

            if let SecretSource::Given(secret) = &given.secret {
                fields.check_secret(format!("{field}.value"), secret);
            }
            if self.change.delete_credentials.contains(&key) {
                fields.problem(
                    entry("delete_credentials", &key),
                    "is set by the same request",
                );
            }
            values.extend(fields.parse(field, &key).map(|key| (key, given)));
        }
        values
    }

    /// Gives the provider the settings that it is going to have.
    pub(super) fn merge_settings(
        &self,
        fields: &mut RequestValidator,
        provider: &mut Provider,
        mut given: BTreeMap<String, String>,
        removals: &Removals<'_>,
    ) {
        let deleted = &self.change.delete_config;
        for (name, value) in &mut given {
            if deleted.contains(name) {
                fields.problem(entry("delete_config", name), "is set by the same request");
            }
            match public_text(&entry("config", name), std::mem::take(value)) {
                Ok(text) => *value = text,
                Err(error) => fields.errors(vec![error]),
            }
        }

        provider.config.retain(|name, _| {
            !removals
                .settings
                .iter()
                .any(|other| self.is_same_setting(name, other))
        });
        self.set(provider, given);
        self.keep_azure_cloud(provider);

        // Settings that a changed profile has made invalid do not block other changes.
        if self
            .stored
            .is_none_or(|stored| stored.config != provider.config)
        {
            let settings = self
                .tenancy(provider, &BTreeMap::new())
                .completed(&provider.config);
            for error in self.profile.iter().flat_map(|p| p.check_config(&settings)) {
                fields.problem(entry("config", &error.field), error.problem);
            }
        }
    }

    /// Replaces settings, under whichever of their names they are stored.
    pub(super) fn set(&self, provider: &mut Provider, given: BTreeMap<String, String>) {
        provider
            .config
            .retain(|old, _| !given.keys().any(|new| self.is_same_setting(old, new)));
        provider.config.extend(given);
    }

    pub(super) fn is_same_setting(&self, a: &str, b: &str) -> bool {
        let mut keys = self.profile.iter().flat_map(|profile| &profile.config);
        a == b || keys.any(|key| key.is_called(a) && key.is_called(b))
    }

    /// Seals the static values, except for those that a declaration leaves as they are.
    pub(super) fn changed_values(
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
            let known = match self.intent.unchanged {
                Unchanged::Skipped => self.state.credentials.get(&id),
                Unchanged::Written => None,
            };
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
                self.warn_of_header_value(&id.key, &secret, changes);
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

    /// Checks a new value that the profile sends in a header. Other values, such as certificates,
    /// can have any form.
    fn warn_of_header_value(&self, key: &CredentialKey, value: &Secret, changes: &mut Diff) {
        let declared = self.profile.and_then(|profile| profile.credential_for(key));
        let is_header = declared.is_some_and(|declared| {
            matches!(declared.auth, Auth::Bearer { .. } | Auth::Header { .. })
        });
        // Whoever serves a key file on purpose reads it with a program of their own.
        if !is_header || self.change.allow_long_lived {
            return;
        }

        let value = value.expose().trim_ascii();
        let assignment = format!("{key}=");
        let is_env_file = value.split(|byte| *byte == b'\n').any(|line| {
            let line = line.strip_prefix(b"export ").unwrap_or(line);
            line.starts_with(assignment.as_bytes())
        });
        let remedy = if is_env_file {
            format!(
                "it looks like a .env file, so load that in your shell, and give --credential {key} alone"
            )
        } else {
            "if the key is the first line, pass it through `head -n 1`".to_owned()
        };

        // These are only warnings: a program may read such a value itself, and a server without
        // authentication accepts it.
        if value.contains(&b'\n') {
            changes.warnings.push(format!(
                "{key} has several lines, and agents send only the first one in its header; {remedy}"
            ));
        } else if is_env_file {
            changes
                .warnings
                .push(format!("{key} begins with its own name; {remedy}"));
        } else if value.starts_with(b"op://") {
            changes.warnings.push(format!(
                "{key} is a reference to 1Password, and not the key itself; to read the key from \
                 there, use --from-command 'op read REFERENCE'"
            ));
        } else if value.contains(&b' ') || value.first().is_some_and(|c| b"[{<\"'".contains(c)) {
            changes.warnings.push(format!(
                "{key} has a space, or begins with a bracket or a quote, so it may be a message \
                 and not the key; check what you have stored"
            ));
        }
    }

    /// Warns if new static values change what the provider's routes send.
    fn route_warnings(&self, stored: &Provider, values: &StaticValues) -> Vec<String> {
        let mut warnings = Vec::new();
        for route in self.state.routes_of(stored) {
            let name = &route.name;
            if route.credential.is_none()
                && !self.state.has(Feature::PinnedRoutes)
                && let Some((new, old)) = values.keys().next().zip(stored.credentials.first())
                && new < old
            {
                warnings.push(format!(
                    "route {name} uses the provider's first credential, which becomes {new}; to keep {old}, \
                     set the route again with --credential-key {old}"
                ));
            }

            for key in route
                .upstream
                .headers
                .values()
                .flat_map(|header| &header.credential)
            {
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

    /// Warns if a credential of the profile gets a new value under one of its names, such as
    /// `GITHUB_TOKEN`, while another of them keeps the old value. Tools may prefer that one.
    fn warnings_of_other_names(
        &self,
        stored: &Provider,
        values: &StaticValues,
        remaining: &[CredentialKey],
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        for key in values.keys() {
            let declared = self.profile.and_then(|profile| profile.credential_for(key));
            for other in declared.iter().flat_map(|declared| &declared.env_vars) {
                if remaining.contains(other) && !values.contains_key(other) {
                    warnings.push(format!(
                        "{key} and {other} are two names of one credential, and {other} keeps its \
                         old value, which some tools prefer; {} removes it",
                        suggest!(
                            "provider update {} --remove-credential {}",
                            stored.name,
                            other
                        )
                        .in_workspace(&stored.workspace)
                    ));
                }
            }
        }
        warnings
    }

    /// Adds the commands that change the settings and the static values of a stored provider.
    pub(super) fn update_values(
        &self,
        stored: &Provider,
        provider: &Provider,
        mut steps: Steps,
        values: StaticValues,
        removals: &Removals<'_>,
    ) -> Result<Steps, Error> {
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
                    let problem = &format!(
                        "is minted from a grant, which {} has to delete first",
                        suggest!(
                            "provider refresh delete {} --credential-key {}",
                            stored.name,
                            key
                        )
                        .in_workspace(&stored.workspace)
                    );
                    return Err(error::invalid_field(
                        &entry("credentials", key.as_str()),
                        problem,
                    ));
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
                let (was_set, is_set) = (true, false);
                steps
                    .changes
                    .secret(&format!("credentials.{key}"), was_set, is_set);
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
        let outdated = self.warnings_of_other_names(stored, &values, &remaining);
        steps.changes.warnings.extend(outdated);
        let moved_routes = self.move_routes(provider, &removed, &remaining, &mut steps)?;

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
        if !is_empty || (self.intent.is_patch() && steps.refreshes.is_empty()) {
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
        Ok(steps)
    }
}
