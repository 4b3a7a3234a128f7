//! Keeps credentials at their servers for programs that cannot read the stored ones.
//!
//! Stored servers do not leave the cluster. An export, a replica of 0.1.7 and that release's
//! `evermint integrate` have only settings and routes, from which they infer the servers anew. If
//! the only route of a gateway's key were deleted, they could give that key to the vendor. So the
//! change of a route also writes `server.KEY` or `allow_vendor_hosts=false` where that is needed.
//!
//! The [parent module](super) explains the terms.

use std::collections::BTreeMap;

use super::{
    ALLOW_VENDOR_HOSTS, Destinations, Draft, ModelApi, ProviderDestinations, origin_of,
    server_setting,
};
use crate::id::{CredentialKey, Name};
use crate::provider::{Provider, Route};
use crate::state::State;
use crate::version::Feature;

impl Draft<'_> {
    /// The settings that keep each credential at its server when the route `name` is replaced by
    /// `new`, or deleted.
    pub(super) fn settings_for_route_change(
        &self,
        name: &Name,
        new: Option<&Route>,
        state: &State,
    ) -> BTreeMap<String, String> {
        let withheld = self.withheld_routes();
        let mut settings = self
            .evidence(|route| !withheld.contains(&route.name))
            .destinations()
            .settings_to_keep(name, new, state.has(Feature::CredentialServers));
        if !self.stores_servers() {
            return settings;
        }

        let view = self.destinations();
        let implied = view.settings_of_stopped_routes();
        let still_sent = new.map(|new| view.routed(new, new.token(&self.provider)).keys);
        for key in view.route(name).iter().flat_map(|old| &old.keys) {
            let setting = server_setting(key);
            let has_other_route = view
                .routes_with(key)
                .any(|other| other.route.name != *name && !other.route.is_doubtful);
            let is_still_sent = still_sent.iter().any(|keys| keys.contains(key));
            let of_stopped_route = if is_still_sent {
                None
            } else {
                implied.get(&setting)
            };
            let gateway = view.gateway_named_for(key, &self.provider.servers);

            // The route's URL is not the key's server if something else still names one.
            if has_other_route || (!is_still_sent && view.only_route_names_vendor(name, key)) {
                settings.remove(&setting);
            } else if let Some(gateway) = gateway {
                // One of several keys must not follow when the base URL changes for another.
                let is_needed = settings.remove(&setting).is_some() || of_stopped_route.is_some();
                if is_needed
                    && !self.provider.config.contains_key(&setting)
                    && let Some(address) = gateway.addresses.first()
                {
                    settings.insert(setting, origin_of(address));
                }
            } else if let Some(url) = of_stopped_route {
                settings.insert(setting, url.clone());
            }
        }
        settings
    }
}

impl<'a> ProviderDestinations<'a> {
    /// The destinations with the same profile and refreshes, but other settings and routes.
    pub(super) fn with_routes<'b>(
        &'b self,
        provider: &'b Provider,
        routes: Vec<&'b Route>,
    ) -> ProviderDestinations<'b> {
        ProviderDestinations::new(
            self.catalog,
            self.profile,
            provider,
            self.refreshes.clone(),
            routes,
        )
    }

    /// Whether the route `name` leads to the vendor, although `server.KEY` names a gateway. Such a
    /// route may have been a mistake, so the vendor must not keep the key without it.
    fn only_route_names_vendor(&self, name: &Name, key: &CredentialKey) -> bool {
        let api = self.route(name).and_then(|routed| routed.api.as_ref());
        let url = self.provider.config.get(&server_setting(key));
        api.is_some_and(|api| !api.is_gateway)
            && url.is_some_and(|url| ModelApi::at(&[url], true, &self.vendor).is_gateway)
    }

    /// The settings `server.KEY` for which the stopped routes stand. If one credential of a route
    /// with its own URL has moved, the others still belong to that URL, and not to the provider's
    /// address.
    pub(super) fn settings_of_stopped_routes(&self) -> BTreeMap<String, String> {
        let mut settings = BTreeMap::new();
        for routed in &self.routes {
            let Some(url) = &routed.route.upstream.url else {
                continue;
            };
            if routed.conflict.is_none() {
                continue;
            }

            // Only the token of a doubtful route is a guess. Its headers name their credentials.
            let guessed = usize::from(routed.route.is_doubtful);
            for key in routed.keys.iter().skip(guessed) {
                let server = self.provider.servers.get(key);
                if server.is_some_and(|server| self.includes_url(server, &url.origin))
                    && self.own_apis(key).is_empty()
                {
                    settings.insert(server_setting(key), url.origin.clone());
                }
            }
        }
        settings
    }

    /// The settings `server.KEY` for which stopped routes to the profile's address stand. Their
    /// remaining credentials follow the provider's address, but not another key's route.
    pub(super) fn settings_of_stopped_vendor_routes(&self) -> BTreeMap<String, String> {
        let stopped = self.routes.iter().filter(|routed| {
            let route = routed.route;
            routed.conflict.is_some() && !route.is_doubtful && !self.is_entered(&route.upstream)
        });

        let mut settings = BTreeMap::new();
        for key in stopped.flat_map(|routed| &routed.keys) {
            if let Some(server) = self.provider.servers.get(key)
                && let Some(api) = self.provider_api(key)
                && let Some(address) = api.addresses.first()
                && self.includes(server, address)
                && self.own_apis(key).is_empty()
            {
                settings.insert(server_setting(key), origin_of(address));
            }
        }
        settings
    }

    /// The credentials that would have no destination left if the route `name` were replaced by `new`,
    /// or deleted, although the vendor gets them now.
    fn keys_stranded_by(&self, name: &Name, new: Option<&Route>) -> Vec<&'a CredentialKey> {
        let others = self
            .routes
            .iter()
            .map(|routed| routed.route)
            .filter(|route| route.name != *name);
        let mut routes = Vec::from_iter(others);
        routes.extend(new);
        let after = self.with_routes(self.provider, routes);
        self.provider
            .credentials
            .iter()
            .filter(|key| {
                !self.withholds(key) && after.withholds(key) && after.for_key(key).all().is_empty()
            })
            .collect()
    }

    /// The settings that keep each credential at its server when the route `name` is replaced by
    /// `new`, or deleted. `reads_servers` says whether all replicas know the setting `server.KEY`.
    fn settings_to_keep(
        &self,
        name: &Name,
        new: Option<&Route>,
        reads_servers: bool,
    ) -> BTreeMap<String, String> {
        // A route that goes to another provider counts as deleted. `unsent` are the provider's
        // credentials that this route does not send after the change, or only on a doubtful guess.
        let new = new.filter(|new| new.provider == self.provider.id);
        let still_sent = new
            .filter(|new| !new.is_doubtful)
            .map(|new| self.routed(new, new.token(self.provider)).keys)
            .unwrap_or_default();
        let old = self.route(name);
        let was_sent = |key: &CredentialKey| old.is_some_and(|old| old.keys.contains(key));
        let mut unsent = Vec::from_iter(&self.provider.credentials);
        unsent.retain(|key| !still_sent.contains(key));

        // Record the route's URL as the server of each key that it no longer sends. A provider with
        // a single credential needs no such record, because its settings apply to that one. The URL
        // of a doubtful route may not be the key's server at all.
        let mut settings = BTreeMap::new();
        let old = old.filter(|old| !old.route.is_doubtful);
        if let Some(old) = old
            && let Some(url) = &old.route.upstream.url
            && self.provider.credentials.len() > 1
            && self.has_models()
        {
            for key in unsent
                .iter()
                .filter(|key| was_sent(key) && !self.only_signs(key))
            {
                // A route that keeps its URL and only gets another key corrects a mistake. The old
                // key then belongs to its other routes.
                let is_corrected = new.is_some_and(|new| new.upstream.url.as_ref() == Some(url));
                if is_corrected && self.routes_with(key).count() > 1 {
                    continue;
                }

                // Keep a setting that already names a path at the same origin.
                let named = self.provider.config.get(&server_setting(key));
                if !named.is_some_and(|named| named.starts_with(&format!("{}/", url.origin))) {
                    settings.insert(server_setting(key), url.origin.clone());
                }
            }
        }

        // Without its route, the vendor's key would follow the provider's routes to a gateway.
        if let Some(address) = old
            .and_then(|old| old.api.as_ref())
            .filter(|api| !api.is_gateway && self.base_url.is_none())
            .and_then(|api| api.addresses.first())
        {
            let mut stranded = self.keys_stranded_by(name, new);
            let doubtful = new.filter(|new| new.is_doubtful);
            stranded.extend(doubtful.and_then(|new| new.token(self.provider)));
            for key in stranded
                .into_iter()
                .filter(|key| was_sent(key) && self.declaration(key).is_some())
            {
                settings
                    .entry(server_setting(key))
                    .or_insert_with(|| format!("https://{}", address.host));
            }
        }

        // If the vendor would still gain a key with these settings, turn off the fallback to the
        // vendor, unless the provider already has that setting.
        let mut provider = self.provider.clone();
        if reads_servers {
            provider.config.extend(settings.clone());
        }

        // The other routes do not count, because another call may be deleting them right now.
        let after = self.with_routes(&provider, Vec::from_iter(new));
        unsent.retain(|key| was_sent(key) || self.own_apis(key).is_empty());
        if self.allows_vendor.is_none()
            && unsent
                .iter()
                .any(|key| after.for_key(key).is_exposed_since(&self.for_key(key)))
        {
            settings.insert(ALLOW_VENDOR_HOSTS.to_owned(), false.to_string());
        }

        settings.retain(|name, value| self.provider.config.get(name) != Some(value));
        settings
    }
}

impl Destinations {
    /// Whether the vendor, or each of its customers, gets a credential that it did not get `before`.
    fn is_exposed_since(&self, before: &Self) -> bool {
        let has_wildcard = |destinations: &Self| {
            destinations
                .endpoints
                .iter()
                .any(|endpoint| endpoint.host.contains('*'))
        };
        (self.withheld.is_empty() && !before.withheld.is_empty())
            || (has_wildcard(self) && !has_wildcard(before))
    }
}
