//! Checks a provider's settings, so that none is stored that would silently have no effect.

use std::collections::BTreeSet;

use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, SERVER_PREFIX, server_setting};
use evermint_core::id::CredentialKey;
use evermint_core::identity::Identity;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::{Format, Profile};
use evermint_core::provider::Provider;
use evermint_core::suggest;
use evermint_core::suggestion::inert;
use evermint_core::upstream::UpstreamUrl;

use super::names::{is_setting, unknown_credential, unknown_setting};
use super::planner::Planner;
use super::stages::{PlannedRefresh, StaticValues};
use crate::error::{self, Error};
use crate::validate::{RequestValidator, entry};

impl Planner<'_> {
    /// Refuses a new setting or static credential whose name the provider's type does not declare.
    pub(super) fn check_names(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
        values: &StaticValues,
    ) -> Result<(), Error> {
        let allows_vendor = self.change.config.get(ALLOW_VENDOR_HOSTS);
        if allows_vendor.is_some_and(|value| value.trim().parse::<bool>().is_err()) {
            let field = entry("config", ALLOW_VENDOR_HOSTS);
            return Err(error::invalid_field(&field, "must be true or false"));
        }
        let Some(profile) = self.profile else {
            return Ok(());
        };
        let mut fields = RequestValidator::default();
        for key in values.keys() {
            let mints = !refreshes.is_empty();
            if let Some(problem) = unknown_credential(profile, provider, self.change, key, mints) {
                fields.problem(entry("credentials", key.as_str()), problem);
            }
        }

        let minted = refreshes.iter().map(|new| &new.id.key);
        let keys = provider.credentials.iter().chain(values.keys());
        let keys = keys.chain(minted).chain(self.user_key());
        let keys = BTreeSet::from_iter(keys.map(CredentialKey::as_str));

        // A stored setting may have been meant to choose a role. Beside the host's identity, it
        // would leave sandboxes with all of the host's permissions.
        let mut stored = self.credentials().flat_map(|c| &c.refresh);
        let becomes_host = self.asked_identity() == Some(Identity::Host)
            && stored.all(|refresh| refresh.config.identity() != Some(Identity::Host));

        for (name, value) in &provider.config {
            let old = self.stored.and_then(|old| old.config.get(name));
            let is_new = self.change.config.contains_key(name)
                && old.is_none_or(|old| old.trim() != value.trim());
            let field = entry("config", name);

            if (name.strip_prefix(SERVER_PREFIX)).is_some_and(|key| keys.contains(key)) {
                if is_new && let Err(problem) = value.parse::<UpstreamUrl>() {
                    fields.problem(field, problem);
                }
            } else if (is_new || becomes_host) && !is_setting(profile, name) {
                fields.problem(field, unknown_setting(profile, (name, value), &keys));
            }
        }
        fields.finish(|| Some(()))?;
        self.check_base_urls(provider)
    }

    /// A warning if `server.KEY` lets the keys of a connector's users reach no model. The setting
    /// leads no calls anywhere, and the connector's routes cannot have a URL.
    pub(super) fn unreached_server_of_user_keys(&self, connector: &Provider) -> Option<String> {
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

    /// Checks new base URLs with a query or plain HTTP, which depend on the replica's settings.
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
