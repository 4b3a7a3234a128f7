//! Compares the destinations before and after a change, so that an omission adds none.

use std::collections::BTreeMap;

use super::choice::Ownership;
use super::{
    ALLOW_VENDOR_HOSTS, Destinations, ProviderDestinations, server_setting, without_covered,
};
use crate::id::{CredentialKey, Name};
use crate::profile::Profile;
use crate::profile::binding::Binding;
use crate::profile::servers::ServerFacts;
use crate::provider::{Provider, Route};

impl<'a> ProviderDestinations<'a> {
    /// The destinations with another profile.
    #[must_use]
    pub fn with_profile(&self, profile: &'a Profile) -> Self {
        let routes = self.routes.iter().map(|routed| routed.route);
        Self::new(
            self.catalog,
            Some(profile),
            self.provider,
            self.refreshes.clone(),
            routes,
        )
    }

    fn with_routes<'b>(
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

    /// The credentials that the vendor gets, although it did not get them `before`.
    pub fn released_since(&self, before: &Self) -> Vec<&CredentialKey> {
        let keys = self.provider.credentials.iter();
        keys.filter(|key| before.withholds(key) && !self.withholds(key))
            .collect()
    }

    pub(super) fn withholds(&self, key: &CredentialKey) -> bool {
        !self.for_key(key).withheld.is_empty()
    }

    /// The destinations that some credential has here, but in none of `others`.
    pub fn beyond(&self, others: &[&Self]) -> Vec<Binding> {
        let mut added = Vec::new();
        for key in &self.provider.credentials {
            let known = Vec::from_iter(others.iter().flat_map(|other| other.reachable_by(key)));
            let own = self.reachable_by(key).into_iter();
            added.extend(own.filter(|new| !known.iter().any(|old| old.covers(new))));
        }
        without_covered(added)
    }

    /// The destinations of a credential, with those that a new route without a URL would give it.
    fn reachable_by(&self, key: &CredentialKey) -> Vec<Binding> {
        let mut all = self.for_key(key).all();
        if let Some(api) = &self.base_url {
            all.extend_from_slice(&api.addresses);
        }
        all
    }

    /// Whether a route that has no URL would, for that reason, take a credential or a gateway's calls
    /// to another server, or lose its address.
    pub fn needs_url(&self, new: &Route) -> bool {
        if new.upstream.url.is_some() {
            return false;
        }
        let old = self.route(&new.name);
        let routed = self.routed(new, new.token(self.provider));
        let Some(api) = &routed.api else {
            return old.is_some_and(|old| old.route.upstream.url.is_some());
        };

        if let Some(token) = routed.keys.first()
            && self.ownership(token, new) == Ownership::Elsewhere
            && self.tokens_for(new).len() > 1
        {
            return true;
        }
        if api.is_gateway || self.allows_vendor() {
            return false;
        }

        let leaves_gateway = old
            .and_then(|old| old.api.as_ref())
            .is_some_and(|old| old.is_gateway);
        let is_for_resource = |key| self.own_apis(key).is_empty() && self.names_resource();
        leaves_gateway
            || routed
                .keys
                .iter()
                .any(|key| self.withholds(key) && !is_for_resource(key))
    }

    /// Whether [`ALLOW_VENDOR_HOSTS`] is a safe remedy. It is not if it would also release other
    /// credentials, or open the hosts of other customers.
    pub fn can_suggest_vendor(&self) -> bool {
        self.provider.credentials.len() == 1 && self.rules.is_empty()
    }

    /// Whether the provider's settings name the customer's own host at the vendor.
    fn names_resource(&self) -> bool {
        let server = self.profile.and_then(|profile| {
            let facts = ServerFacts {
                profile,
                settings: &self.provider.config,
                is_api_key: true,
                refresh: None,
                url: None,
            };
            facts.select(self.rules)
        });
        server.is_some_and(|server| server.has_own_hosts())
    }

    /// The credentials that would have no destination left if the route `name` were replaced by `new`,
    /// or deleted, although the vendor gets them now.
    pub fn withheld_by(&self, name: &Name, new: Option<&Route>) -> Vec<&'a CredentialKey> {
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
    pub fn settings_to_keep(
        &self,
        name: &Name,
        new: Option<&Route>,
        reads_servers: bool,
    ) -> BTreeMap<String, String> {
        let new = new.filter(|new| new.provider == self.provider.id);
        let still_sent = new
            .map(|new| self.routed(new, new.token(self.provider)).keys)
            .unwrap_or_default();
        let old = self.route(name);
        let was_sent = |key: &CredentialKey| old.is_some_and(|old| old.keys.contains(key));
        let mut unsent = Vec::from_iter(&self.provider.credentials);
        unsent.retain(|key| !still_sent.contains(key));

        // The settings of a provider speak for its only credential, but not for each of several.
        let mut settings = BTreeMap::new();
        if let Some(old) = old
            && let Some(url) = &old.route.upstream.url
            && self.provider.credentials.len() > 1
        {
            for key in unsent
                .iter()
                .filter(|key| was_sent(key) && !self.only_signs(key))
            {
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
            for key in self
                .withheld_by(name, new)
                .into_iter()
                .filter(|key| was_sent(key) && self.declaration(key).is_some())
            {
                settings
                    .entry(server_setting(key))
                    .or_insert_with(|| format!("https://{}", address.host));
            }
        }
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
        let has_wildcard = |all: &Self| {
            all.endpoints
                .iter()
                .any(|endpoint| endpoint.host.contains('*'))
        };
        (self.withheld.is_empty() && !before.withheld.is_empty())
            || (has_wildcard(self) && !has_wildcard(before))
    }
}
