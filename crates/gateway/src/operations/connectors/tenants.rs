//! The settings of one user, from a link or an import, and the endpoints that they select.

use std::collections::BTreeMap;

use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::profile::tenant::Tenancy;
use evermint_core::profile::{Profile, TokenUrl, template};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::version::Feature;

use crate::error::{self, Error};
use crate::operations::Operations;
use crate::validate::{RequestValidator, entry};

pub(super) type Settings = BTreeMap<String, String>;

/// What a stored connector leaves to its users.
pub(crate) fn tenancy<'p>(
    state: &State,
    profile: &'p Profile,
    connector: &Provider,
) -> Tenancy<'p> {
    let template = state
        .sole_credential(connector)
        .filter(|_| state.has(Feature::ConnectionDetails));
    let found =
        template.and_then(|template| profile.spec_of(template).zip(template.refresh.as_ref()));
    found
        .map(|(spec, refresh)| profile.tenancy(spec, &connector.config, &refresh.config.material))
        .unwrap_or_default()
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
        profile: Option<&'a Profile>,
        connector: &'a Provider,
    ) -> Self {
        let tenancy = profile
            .map(|profile| tenancy(state, profile, connector))
            .unwrap_or_default();
        Self {
            connector,
            profile,
            tenancy,
        }
    }

    /// The `known` settings with the `given` ones under their declared names. `field` is the map in the request.
    pub(super) fn check(
        &self,
        fields: &mut RequestValidator,
        field: &str,
        mut known: Settings,
        given: Settings,
    ) -> Settings {
        for open in self.tenancy.0.iter().filter(|open| open.is_required) {
            if !given
                .keys()
                .chain(known.keys())
                .any(|name| open.key.is_called(name))
            {
                fields.problem(
                    entry(field, &open.key.name),
                    "is missing; the connector has no value, so each user needs one",
                );
            }
        }
        for (name, value) in given {
            match self.accept(&name, value) {
                Ok((name, value)) => drop(known.insert(name, value)),
                Err(problem) => fields.problem(entry(field, &name), problem),
            }
        }
        known
    }

    /// The name and the value as they are stored.
    fn accept(&self, name: &str, value: String) -> Result<(String, String), String> {
        if let Some(key) = self.tenancy.key(name) {
            if value.len() > template::VALUE_MAX {
                return Err(format!("is longer than {} bytes", template::VALUE_MAX));
            }
            return key.format.check(&value).map(|()| (key.name.clone(), value));
        }
        let wanted = self.profile.and_then(|profile| {
            let key = profile.config.iter().find(|key| key.is_called(name))?;
            let specs = profile.credentials.iter().flat_map(|c| &c.refresh);
            let mut values = specs.flat_map(|spec| &spec.login.connection);
            profile.wanted_value(
                values.find(|v| v.setting == key.name)?,
                &self.connector.config,
            )
        });
        let wanted = wanted.ok_or(
            "is not a setting that a login stores, or that the connector leaves to its users",
        )?;
        let value = wanted
            .setting(&[value])
            .map_err(|problem| format!("is refused: {problem}"))?;
        // Without a new value, it is that of the connector.
        let usual = || {
            Some(
                self.profile?
                    .config_value(&self.connector.config, &wanted.value.setting)?
                    .0
                    .to_owned(),
            )
        };
        let value = value.or_else(usual).unwrap_or_default();
        Ok((wanted.name, value))
    }

    /// Whether the operator has chosen this setting for all users.
    pub(super) fn is_fixed(&self, name: &str) -> bool {
        let mut keys = self.profile.iter().flat_map(|profile| &profile.config);
        let own = &self.connector.config;
        keys.any(|key| {
            key.is_called(name)
                && own
                    .iter()
                    .any(|(own, value)| key.is_called(own) && !value.is_empty())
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
    /// The configuration of a connection with these settings, which can select the issuer's tenant or region.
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
            let own = found.profile().plan_with(spec, &config, &merged).config;
            if !own.token_url.is_empty() && own.token_url != config.token_url {
                (config.token_url, config.revoke_url) = (own.token_url, own.revoke_url);
                config.fixed_urls = own.fixed_urls;
                config.fixed_urls.retain(|_| found.is_platform_wide());
            }
        }
        Ok(config)
    }
}
