//! Merges the settings, the static credentials and the labels of a request with the stored ones.

use std::collections::BTreeMap;

use evermint_core::id::CredentialKey;
use evermint_core::labels::LABELS_MAX;
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;

use super::change::{PlainValue, SecretSource};
use super::key_text;
use super::long_lived::{LongLived, public_text};
use super::names::replaced_by;
use super::planner::Planner;
use super::removals::Removals;
use super::stages::StaticValues;
use crate::validate::{RequestValidator, entry};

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

            let names = match self.profile {
                Some(profile) => replaced_by(profile, provider, self.change, &key),
                None => vec![key],
            };
            for name in names {
                let Some(key) = fields.parse::<CredentialKey>(&field, &name) else {
                    continue;
                };
                let value = self
                    .read_key(provider, &key, &given)
                    .unwrap_or_else(|problem| {
                        if !fields.has(&format!("{field}.value")) {
                            let remedy = "To store that text anyway: --allow-long-lived";
                            fields.problem(&field, format!("is no key: it {problem}. {remedy}"));
                        }
                        given.clone()
                    });
                values.insert(key, value);
            }
        }
        values
    }

    /// The value to store for what was `given`. A text that is stored already passes.
    fn read_key(
        &self,
        provider: &Provider,
        key: &CredentialKey,
        given: &PlainValue,
    ) -> Result<PlainValue, &'static str> {
        let is_checked = !(self.change.allow_long_lived || given.is_kept());
        let Some(profile) = self.profile.filter(|_| is_checked) else {
            return Ok(given.clone());
        };
        match key_text::read(profile, provider, key, given.text()) {
            Ok(text) => Ok(PlainValue {
                secret: SecretSource::Given(Secret::from(text)),
                expires_at: given.expires_at,
            }),
            Err(problem) => {
                let stored = self.credentials().find(|c| c.id.key == *key);
                match stored.map(|credential| self.sealer.static_value(credential)) {
                    Some(Ok(Some(old))) if old.expose_str() == Some(given.text()) => {
                        Ok(given.clone())
                    }
                    Some(_) | None => Err(problem),
                }
            }
        }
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
        self.mark_defaults(provider, &mut given);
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

    /// Keeps the [mark of a default](evermint_core::profile::ConfigKey::default_mark) only beside a
    /// copied value. A key file that repeats the stored value leaves that as it is.
    fn mark_defaults(&self, provider: &mut Provider, given: &mut BTreeMap<String, String>) {
        for key in self.profile.iter().flat_map(|profile| &profile.config) {
            let mark = key.default_mark();
            let is_in =
                |config: &BTreeMap<_, _>| config.keys().any(|name: &String| key.is_called(name));
            if is_in(given) || !is_in(&provider.config) {
                provider.config.remove(&mark);
            }

            let stored = self.stored.map(|stored| &stored.config);
            if stored.is_some_and(|old| !key.is_default(old) && key.value(old) == key.value(given))
                && !self.change.config.contains_key(&mark)
            {
                given.remove(&mark);
            }
        }
    }

    pub(super) fn merge_labels(
        &self,
        fields: &mut RequestValidator,
        provider: &mut Provider,
        removals: &Removals<'_>,
    ) {
        provider
            .labels
            .retain(|name, _| !removals.labels.contains(&name));
        let given = self.change.labels.clone().into_iter();
        provider
            .labels
            .extend(given.filter_map(|(name, value)| Some((name, value?))));
        fields.count("labels", provider.labels.len(), LABELS_MAX);
    }
}
