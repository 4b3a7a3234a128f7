//! Keeps credentials at their servers for programs that cannot read the stored ones.
//!
//! Stored servers do not leave the cluster. An export, a replica of 0.1.7 and that release's
//! `evermint integrate` have only settings and routes, from which they infer the servers anew. If
//! the only route of a gateway's key were deleted, they could give that key to the vendor. So the
//! change of a route also writes `server.KEY` or `allow_vendor_hosts=false` where that is needed.
//!
//! The [parent module](super) explains the terms.

use std::collections::BTreeMap;

use super::{ALLOW_VENDOR_HOSTS, Destinations, ProviderDestinations, server_setting};
use crate::id::{CredentialKey, Name};
use crate::provider::{Provider, Route};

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
    pub(super) fn settings_to_keep(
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
