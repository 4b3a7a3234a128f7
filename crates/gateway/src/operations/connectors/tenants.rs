//! The settings that differ between the users of a connector, such as the subdomain of their
//! tenant.
//!
//! A login link or an import gives these settings. There are two kinds. Those of the `Tenancy` fill
//! the token endpoint, and the connector has left them open for its users. The others are values
//! that a login would take from the issuer's response, such as the URL of an instance.

use std::collections::BTreeMap;

use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::connection::RefusedValue;
use evermint_core::profile::tenant::Tenancy;
use evermint_core::profile::{Profile, TokenUrl, template};
use evermint_core::provider::Provider;
use evermint_core::state::State;

use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::plan::all_specs;
use crate::validate::{RequestValidator, entry};

pub(super) type Settings = BTreeMap<String, String>;

/// The settings that a stored connector leaves to its users.
pub(crate) fn tenancy<'p>(
    state: &State,
    profile: &'p Profile,
    connector: &Provider,
) -> Tenancy<'p> {
    if let Some(template) = state.sole_credential(connector)
        && let Some(spec) = profile.spec_of(template)
        && let Some(refresh) = &template.refresh
    {
        profile.tenancy(spec, &connector.config, &refresh.config.material)
    } else {
        Tenancy::default()
    }
}

/// Why a setting of one user is refused. The message follows the name of the field.
#[derive(Debug, thiserror::Error)]
enum InvalidSetting {
    #[error("is not a setting that a login stores, or that the connector leaves to its users")]
    Unknown,
    #[error("is longer than {max} bytes")]
    TooLong { max: usize },
    #[error(transparent)]
    WrongFormat(#[from] template::FormatError),
    /// The value is outside the bounds that the profile sets for it when it comes from the issuer.
    #[error("is refused: {0}")]
    Refused(#[from] RefusedValue),
}

/// The rules for the settings of a connector's users.
pub(super) struct UserSettings<'a> {
    connector: &'a Provider,
    profile: Option<&'a Profile>,
    tenancy: Tenancy<'a>,
}

impl<'a> UserSettings<'a> {
    pub(super) fn for_connector(
        state: &State,
        found: Option<&'a CatalogEntry>,
        connector: &'a Provider,
    ) -> Self {
        let profile = found.map(CatalogEntry::profile);
        let tenancy = profile.map_or_default(|profile| tenancy(state, profile, connector));
        Self {
            connector,
            profile,
            tenancy,
        }
    }

    /// Validates the `given` settings, and adds them to the `known` ones under their declared
    /// names. `field` is the name of the map in the request.
    pub(super) fn check(
        &self,
        fields: &mut RequestValidator,
        field: &str,
        mut known: Settings,
        given: Settings,
    ) -> Settings {
        for setting in self.tenancy.0.iter().filter(|setting| setting.is_required) {
            if !given
                .keys()
                .chain(known.keys())
                .any(|name| setting.key.is_called(name))
            {
                fields.problem(
                    entry(field, &setting.key.name),
                    "is missing; the connector has no value, so each user needs one",
                );
            }
        }

        let implied = self.implied_by(&given);
        for (name, value) in given {
            match self.accept(&name, value) {
                Ok((name, value)) => drop(known.insert(name, value)),
                Err(problem) => fields.problem(entry(field, &name), problem),
            }
        }
        for (name, value) in implied {
            known.entry(name).or_insert(value);
        }
        known
    }

    /// The settings that a login takes from the same field as a given one. At Salesforce, the
    /// instance's URL also gives the host that may receive the token.
    fn implied_by(&self, given: &Settings) -> Vec<(String, String)> {
        let Some(profile) = self.profile else {
            return Vec::new();
        };
        let values = Vec::from_iter(all_specs(profile).flat_map(|spec| &spec.login.connection));

        let mut implied = Vec::new();
        for source in &values {
            let key = profile.config.iter().find(|key| key.name == source.setting);
            let found = given
                .iter()
                .find(|(name, _)| key.is_some_and(|key| key.is_called(name)));
            let Some((_, text)) = found else {
                continue;
            };
            let others = values.iter().filter(|other| {
                other.setting != source.setting
                    && (&other.source, &other.field) == (&source.source, &source.field)
            });
            implied.extend(others.flat_map(|other| self.accept(&other.setting, text.clone())));
        }
        implied
    }

    /// Validates one setting, and returns its name and value as they are stored.
    fn accept(&self, name: &str, value: String) -> Result<(String, String), InvalidSetting> {
        if let Some(key) = self.tenancy.key(name) {
            if value.len() > template::VALUE_MAX {
                return Err(InvalidSetting::TooLong {
                    max: template::VALUE_MAX,
                });
            }
            key.format.check(&value)?;
            return Ok((key.name.clone(), value));
        }

        // Any other setting has to be one that a login finds, and gets the same checks.
        let config = &self.connector.config;
        let wanted = self.profile.and_then(|profile| {
            let key = profile.config.iter().find(|key| key.is_called(name))?;
            let mut values = all_specs(profile).flat_map(|spec| &spec.login.connection);
            let value = values.find(|value| value.setting == key.name)?;
            profile.wanted_value(value, config)
        });
        let wanted = wanted.ok_or(InvalidSetting::Unknown)?;
        let value = wanted.setting(&[value])?;

        // `setting` returns `None` if the value equals the connector's, which is then stored for
        // the user too.
        let from_connector = || {
            let (value, _) = self.profile?.config_value(config, &wanted.value.setting)?;
            Some(value.to_owned())
        };
        let value = value.or_else(from_connector).unwrap_or_default();
        Ok((wanted.name, value))
    }

    /// Whether the operator has chosen this setting for all users.
    pub(super) fn is_fixed(&self, name: &str) -> bool {
        let mut keys = self.profile.iter().flat_map(|profile| &profile.config);
        let settings = &self.connector.config;
        keys.any(|key| {
            key.is_called(name)
                && settings
                    .iter()
                    .any(|(stored, value)| key.is_called(stored) && !value.is_empty())
        })
    }

    /// Those of a user's settings that select the tenant before the login.
    pub(super) fn tenant(&self, settings: &Settings) -> Settings {
        let mut tenant = settings.clone();
        tenant.retain(|name, _| self.tenancy.key(name).is_some());
        tenant
    }
}

impl Operations {
    /// The configuration of a connection: that of the connector's `template`, with the endpoints
    /// that the user's `settings` select, for example by a tenant or a region.
    pub(super) fn connection_config(
        &self,
        connector: &Provider,
        template: &Credential,
        settings: &Settings,
    ) -> Result<RefreshConfig, Error> {
        let refresh = template.refresh.as_ref();
        let refresh = refresh.ok_or_else(|| error::internal("a template has a refresh"))?;
        let mut config = refresh.config.as_ref().clone();
        if !settings.is_empty()
            && let Some(found) = self.profile_of(connector)
            && let Some(spec) = found.profile().spec_of(template)
            && matches!(spec.token_url, TokenUrl::Template(_))
        {
            let mut merged = connector.config.clone();
            merged.extend(settings.clone());
            let of_user = found.profile().plan_with(spec, &config, &merged).config;
            if !of_user.token_url.is_empty() && of_user.token_url != config.token_url {
                (config.token_url, config.revoke_url) = (of_user.token_url, of_user.revoke_url);
                config.fixed_urls = of_user.fixed_urls;

                // Only built-in profiles and those of the platform can allow endpoints.
                config.fixed_urls.retain(|_| found.is_platform_wide());
            }
        }
        Ok(config)
    }
}
