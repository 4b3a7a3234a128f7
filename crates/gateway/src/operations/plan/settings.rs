//! Checks a provider's settings, so that none is stored that would silently have no effect.

use evermint_core::command::Refusal;
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, SERVER_PREFIX, server_setting};
use evermint_core::id::CredentialKey;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::login::setting;
use evermint_core::profile::{Format, Profile};
use evermint_core::provider::Provider;
use evermint_core::suggest;
use evermint_core::suggestion::inert;
use evermint_core::upstream::UpstreamUrl;
use evermint_core::version::Feature;

use super::Planner;
use super::refresh::PlannedRefresh;
use crate::error::{self, Error};
use crate::validate::entry;

impl Planner<'_> {
    /// Checks the new settings that the profile does not know. One that looks like a base URL is
    /// refused, because calls would silently go elsewhere. Any other only gets a warning, since
    /// programs can read it from their route. A connector for users' keys refuses all of them,
    /// because its server cannot be corrected once it has keys.
    pub(super) fn check_unknown_settings(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
    ) -> Result<Vec<String>, Error> {
        let Some(profile) = self.profile else {
            return Ok(Vec::new());
        };
        self.check_base_urls(provider)?;

        let mut warnings = Vec::new();
        let base_url_settings =
            Vec::from_iter(profile.inference.iter().flat_map(|api| &api.base_url_from));
        for (name, value) in &self.change.config {
            if self.is_server_setting(provider, refreshes, name) {
                value
                    .parse::<UpstreamUrl>()
                    .map_err(|problem| error::invalid_field(&entry("config", name), problem))?;
                continue;
            }

            // Skip the settings that are known, that have become material, or that do not change.
            let is_known = profile.config.iter().any(|key| key.is_called(name))
                || base_url_settings.contains(&name)
                || setting::ALL.contains(&name.as_str())
                || name == ALLOW_VENDOR_HOSTS;
            if is_known
                || !provider.config.contains_key(name)
                || self
                    .stored
                    .is_some_and(|old| old.config.get(name) == Some(value))
            {
                continue;
            }

            let problem = format!("is no setting of the type {}", profile.id);
            let is_address = ["base_url", "endpoint", "endpoint_url", "api_base"]
                .iter()
                .any(|end| name.to_ascii_lowercase().ends_with(end));
            let is_used =
                |setting: &&String| profile.config_value(&provider.config, setting).is_some();

            // Refuse it only if the profile has its own setting for a base URL, which is not set.
            if is_address
                && !base_url_settings.iter().any(is_used)
                && let Some(own) = base_url_settings.first()
            {
                return Err(error::invalid_field(
                    &entry("config", name),
                    &format!("{problem}, so calls would not go there; use {own}"),
                ));
            }

            if self.user_key().is_some() {
                let known = Vec::from_iter(profile.config.iter().map(|key| key.name.as_str()));
                let problem = if known.is_empty() {
                    format!("{problem}, which has none")
                } else {
                    format!("{problem}, which has {}", known.join(", "))
                };
                return Err(error::invalid_field(&entry("config", name), &problem));
            }

            let remedy = self.remedy(provider, refreshes, name, value);
            warnings.push(format!(
                "{} {problem}, so Evermint does not use it; {remedy}",
                inert(name)
            ));
        }
        warnings.extend(self.unreached_server_of_user_keys(provider));
        Ok(warnings)
    }

    /// A warning if `server.KEY` lets the keys of a connector's users reach no model. The setting
    /// leads no calls anywhere, and the connector's routes cannot have a URL.
    fn unreached_server_of_user_keys(&self, connector: &Provider) -> Option<String> {
        let (key, profile) = self.user_key().zip(self.profile)?;
        let mut settings = profile.inference.iter().flat_map(|api| &api.base_url_from);
        let base_url = settings.next()?;
        unreached_server(profile, connector, key)?;

        let setting = server_setting(key);
        let url = inert(connector.config.get(&setting)?);
        let update = suggest!(
            "connector update {} --config {}={}",
            connector.name,
            base_url,
            url
        );
        Some(format!(
            "{setting} leads no calls to that server, so the users' keys reach no host; give the \
             URL as {base_url} too, as in {}",
            update.in_workspace(&connector.workspace)
        ))
    }

    /// Whether a setting names the server of a credential that the provider has or gets.
    fn is_server_setting(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
        name: &str,
    ) -> bool {
        name.strip_prefix(SERVER_PREFIX).is_some_and(|key| {
            provider
                .credentials
                .iter()
                .any(|stored| stored.as_str() == key)
                || self.change.credentials.contains_key(key)
                || self.user_key().is_some_and(|own| own.as_str() == key)
                || refreshes.iter().any(|new| new.id.key.as_str() == key)
        })
    }

    /// Checks new base URLs with a query or plain HTTP, which depend on the replica's settings and
    /// on the feature level.
    fn check_base_urls(&self, provider: &Provider) -> Result<(), Error> {
        for (name, value) in &provider.config {
            let is_new = self
                .stored
                .is_none_or(|old| old.config.get(name) != Some(value));
            let is_base_url = self
                .profile
                .is_some_and(|profile| profile.is_base_url(name));
            if is_new
                && is_base_url
                && Format::Url.check(value).is_err()
                && let Ok(url) = value.parse::<UpstreamUrl>()
            {
                url.check_plain_http(&self.ports.http_networks)
                    .map_err(|problem| error::invalid_field(&entry("config", name), problem))?;

                if !self.state.has(Feature::ModelGateways) {
                    return Err(Refusal::FeatureLevel {
                        needs: Feature::ModelGateways.level(),
                        has: self.state.meta.feature_level,
                    }
                    .into());
                }
            }
        }
        Ok(())
    }
}

/// The server in a connector's setting `server.KEY`, if neither an endpoint nor its API is there.
fn unreached_server(
    profile: &Profile,
    connector: &Provider,
    key: &CredentialKey,
) -> Option<Binding> {
    let server = Binding::below(connector.config.get(&server_setting(key))?)?;
    let upstream = profile.upstream(&connector.config, "model", Some(key));
    let api = upstream.ok().and_then(|api| Binding::below(&api.base_url));

    let endpoints = profile.bindings(&connector.config);
    let mut known = endpoints.iter().chain(&api);
    let is_reached = known.any(|known| known.has_host_of(&server));
    (!is_reached).then_some(server)
}
