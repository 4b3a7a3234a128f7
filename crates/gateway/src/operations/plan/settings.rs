//! Checks a provider's settings, so that none is stored that would silently have no effect.

use evermint_core::command::Refusal;
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, SERVER_PREFIX, server_setting};
use evermint_core::id::CredentialKey;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::login::setting;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::profile::{Format, Profile};
use evermint_core::provider::Provider;
use evermint_core::suggest;
use evermint_core::suggestion::inert;
use evermint_core::upstream::UpstreamUrl;
use evermint_core::version::Feature;

use super::Planner;
use super::refresh::PlannedRefresh;
use super::remedy::host_of;
use super::values::StaticValues;
use crate::error::{self, Error};
use crate::validate::entry;

/// The setting of `azure-openai` that tells the cloud of its resource.
pub(super) const AZURE_DOMAIN: &str = "AZURE_OPENAI_DOMAIN";
const AZURE_RESOURCE: &str = "AZURE_OPENAI_RESOURCE";
const AZURE_ENDPOINT: &str = "AZURE_OPENAI_ENDPOINT";

impl Planner<'_> {
    /// Records the cloud of an Azure endpoint that is stored as the name of its resource. In the
    /// other clouds, that name can be somebody else's.
    ///
    /// Unchanged settings stay as they are, so that a repeated file or a rotation moves no key. So
    /// do those of a connector that has keys, whose server cannot change.
    pub(super) fn keep_azure_cloud(&self, provider: &mut Provider) {
        let mut known = self.profile.iter().flat_map(|profile| &profile.config);
        let is_changed = (self.stored).is_none_or(|stored| stored.config != provider.config);
        if known.any(|key| key.name == AZURE_DOMAIN)
            && is_changed
            && !self.has_user_keys()
            && self.state.has(Feature::AzureClouds)
            && !self.unfolded_urls().is_empty()
        {
            // Only the URLs of the public cloud match the profile's template.
            let domain = "azure.com".to_owned();
            provider.config.insert(AZURE_DOMAIN.to_owned(), domain);
        }
    }

    /// Returns a warning if a new name of an Azure resource has no effect, because the provider's
    /// endpoint is that of another resource.
    ///
    /// # Errors
    /// If a new key would go to that endpoint, although the request names only the resource.
    pub(super) fn check_azure_resource(
        &self,
        provider: &Provider,
        values: &StaticValues,
    ) -> Result<Option<String>, Error> {
        let value_in = |provider: &Provider, name| {
            let (value, _) = self.profile?.config_value(&provider.config, name)?;
            Some(value.to_ascii_lowercase())
        };
        let is_given = |name| {
            let mut given = self.change.config.keys();
            given.any(|other| self.is_same_setting(name, other))
        };

        let host = value_in(provider, AZURE_ENDPOINT).and_then(|url| host_of(&url));
        let Some((resource, host)) = value_in(provider, AZURE_RESOURCE).zip(host) else {
            return Ok(None);
        };
        let Some((name, domain)) = host.split_once('.') else {
            return Ok(None);
        };
        if !is_given(AZURE_RESOURCE) || !domain.contains(".azure.") || name == resource {
            return Ok(None);
        }

        let problem = format!("has no effect while the provider's endpoint is at {host}");
        let remedy = format!("give the setting endpoint=https://{resource}.{domain} with the key");
        let mut keys = values.keys();
        if !is_given(AZURE_ENDPOINT)
            && keys.any(|key| !provider.config.contains_key(&server_setting(key)))
        {
            let problem = format!("{problem}, which would get the new key; {remedy}");
            return Err(error::invalid_field(&entry("config", "resource"), &problem));
        }
        Ok(Some(format!(
            "resource {problem}; to use {resource}, {remedy}"
        )))
    }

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

    /// Whether the change is about a connector in which users have stored keys.
    fn has_user_keys(&self) -> bool {
        let connector = self.stored.filter(|stored| stored.takes_user_keys());
        connector.is_some_and(|stored| self.state.connections_of(stored.id, "").next().is_some())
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

    /// A request that updates the scopes of a refresh, if the changed settings select another
    /// variant of its profile, such as another national cloud. Scopes that the operator has chosen
    /// stay as they are.
    pub(super) fn rescoped(&self) -> Option<RefreshRequest> {
        let profile = self.profile?;
        let old = self.stored?;
        if !old.is_plain() || !self.intent.is_patch() {
            return None;
        }

        let mut new = old.clone();
        new.config.retain(|name, _| {
            !self
                .change
                .delete_config
                .iter()
                .any(|other| self.is_same_setting(name, other))
        });
        self.set(&mut new, self.change.config.clone());

        self.credentials().find_map(|credential| {
            let spec = profile.spec_of(credential)?;
            let config = &credential.refresh.as_ref()?.config;
            let [old_default, new_default] = [old, &new].map(|provider| {
                spec.selected(profile, &provider.config, &config.material)
                    .scopes
                    .clone()
            });
            (old_default != new_default && old_default == config.scopes).then(|| RefreshRequest {
                key: Some(credential.id.key.clone()),
                scopes: new_default,
                ..Default::default()
            })
        })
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
