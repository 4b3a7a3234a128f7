//! Compares where a provider's credentials may be sent before and after a change.
//!
//! The gateway reports the differences, and requires more permissions for new destinations. It also
//! refuses a change that would move a credential only because a URL or a setting was omitted. The
//! [parent module](super) explains the terms.

use super::decision::Supplied;
use super::draft::Draft;
use super::{
    ALLOW_VENDOR_HOSTS, ProviderDestinations, authority_of, has_host, server_setting,
    without_covered,
};
use crate::id::CredentialKey;
use crate::profile::binding::Binding;
use crate::provider::Route;

/// The destinations that one credential gains and loses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairChange {
    /// The credential.
    pub key: CredentialKey,
    /// Hosts that can get it only after the change, and further paths at its other hosts.
    pub added: Vec<Binding>,
    /// Hosts that can get it only before the change.
    pub removed: Vec<Binding>,
}

/// A host to which a route leads, and that is not part of the stored server of one of its credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignHost {
    /// The credential.
    pub key: CredentialKey,
    /// The host, with its port unless that is 443.
    pub host: String,
}

impl ProviderDestinations<'_> {
    /// The hosts that the credentials of `route` lack for it. A stored route is stopped because of
    /// them, and a new one would add them.
    pub fn foreign_hosts(&self, route: &Route) -> Vec<ForeignHost> {
        let routed = self.routed(route, route.token(self.provider));
        let Some(api) = &routed.api else {
            return Vec::new();
        };
        let foreign = routed.keys.iter().filter_map(|key| {
            let address = self.foreign_address(self.provider.servers.get(key)?, api)?;
            Some(ForeignHost {
                key: key.clone(),
                host: authority_of(address),
            })
        });
        foreign.collect()
    }

    /// A host that the operator has named for a credential: by a route, by `server.KEY` or by the
    /// base URL. `None` if it has only hosts of the profile that nothing names for it.
    pub fn named_host(&self, key: &CredentialKey) -> Option<String> {
        let server = self.server_of(key);
        let own = self.own_apis(key);
        let addresses = (own.iter().chain(&self.base_url)).flat_map(|api| api.addresses.clone());
        let gateways = server.hosts.iter().map(Binding::from);
        let mut named = addresses.chain(gateways.filter(|at| !has_host(&self.endpoints, at)));
        (named.find(|address| self.includes(&server, address))).map(|at| authority_of(&at))
    }

    /// Why a host of a static key may be one that an earlier release has given it by mistake, and
    /// how to settle that.
    pub fn doubt_about(&self, key: &CredentialKey) -> Option<String> {
        let guess = (self.routes_with(key))
            .find(|routed| routed.route.is_doubtful && routed.keys.first() == Some(key));
        if let Some(routed) = guess {
            return Some(format!(
                "route {} sends it on a guess; set that route again with --credential-key",
                routed.route.name
            ));
        }

        let mut apis = self.routes_with(key).flat_map(|routed| &routed.api);
        let gateway = apis.find(|api| api.is_gateway)?.addresses.first()?;
        let endpoints = self.for_key(key).endpoints;
        let vendor = endpoints.iter().find(|at| has_host(&self.vendor, at))?;
        (!self.refreshes.contains_key(key) && !self.allows_vendor()).then(|| {
            format!(
                "it goes to both {} and {}; if it is valid at only one, name that in the setting \
                 {}=URL and delete the other's routes, and otherwise set {ALLOW_VENDOR_HOSTS}=true",
                authority_of(vendor),
                authority_of(gateway),
                server_setting(key)
            )
        })
    }

    /// The pairs of key and host that differ from `before`, for the credentials that both have.
    pub fn changes_since(&self, before: &ProviderDestinations<'_>) -> Vec<PairChange> {
        let mut changes = Vec::new();
        for key in &self.provider.credentials {
            if !before.provider.credentials.contains(key) {
                continue;
            }
            let old = before.reach_of(key);
            let new = self.reach_of(key);

            // A destination in use is compared with its path. A host that still lacks a route has
            // no path yet, so only the host is compared.
            let in_use = self.for_key(key).all();
            let mut added = new.clone();
            added.retain(|binding| {
                if in_use.contains(binding) {
                    !old.iter().any(|known| known.covers(binding))
                } else {
                    !has_host(&old, binding)
                }
            });
            let was_in_use = before.for_key(key).all();
            let mut removed = old;
            removed.retain(|at| {
                !has_host(&new, at) || (has_host(&was_in_use, at) && !has_host(&in_use, at))
            });

            if !added.is_empty() || !removed.is_empty() {
                changes.push(PairChange {
                    key: key.clone(),
                    added,
                    removed,
                });
            }
        }
        changes
    }

    /// The destinations of a credential, and the hosts of its server that still lack a route.
    fn reach_of(&self, key: &CredentialKey) -> Vec<Binding> {
        let in_use = self.for_key(key).all();
        let mut unused = Vec::from_iter(self.server_of(key).hosts.iter().map(Binding::from));
        unused.retain(|host| !has_host(&in_use, host));
        without_covered(in_use.into_iter().chain(unused))
    }

    /// Whether the base URL has an address that it did not have `before`. A route without a URL
    /// can then name that address for any credential.
    pub fn has_new_base_url(&self, before: &ProviderDestinations<'_>) -> bool {
        // An address is not new if the old base URL covered it, or if every credential could
        // already be sent there.
        let is_known = |address: &Binding| {
            let mut old = before.base_url.iter().flat_map(|api| &api.addresses);
            old.any(|old| old.covers(address))
                || before.provider.credentials.iter().all(|key| {
                    let reach = before.reach_of(key);
                    reach.iter().any(|old| old.covers(address))
                })
        };
        self.base_url
            .iter()
            .any(|api| !api.addresses.iter().all(is_known))
    }

    /// Whether the credential belongs to another server than the vendor.
    pub fn withholds(&self, key: &CredentialKey) -> bool {
        !self.for_key(key).withheld.is_empty()
    }
}

impl Draft<'_> {
    /// Whether the route `new` has to be refused because it has no URL of its own. Such a route
    /// gives no stored key a further server, and does not take a gateway's calls to the vendor.
    pub fn needs_url(&self, new: &Route, supplied: &Supplied) -> bool {
        if new.upstream.url.is_some() {
            return false;
        }
        let view = self.destinations();
        let old = view.route(&new.name);
        let had_url = old.is_some_and(|old| old.route.upstream.url.is_some());
        let routed = view.routed(new, new.token(&self.provider));
        let (Some(token), Some(api)) = (routed.keys.first(), &routed.api) else {
            return had_url && routed.api.is_none();
        };

        // The URL was not omitted by mistake if the request has a new value for that address.
        let is_repeated = old.is_some_and(|old| !had_url && old.keys == routed.keys);
        let is_meant =
            self.stores_servers() && (is_repeated || self.gives_address(token, supplied));
        // The key of a header follows a new token if the request repeats its value.
        let is_supplied = |key| {
            supplied.values.contains(key)
                || (supplied.values.contains(token) && supplied.given.contains(key))
        };
        let is_new = |key| is_meant && is_supplied(key) && !supplied.has_server(key);

        let is_foreign = |key: &CredentialKey| {
            let server = view.server_of(key);
            let is_first = server.is_empty() && view.is_customer_specific(key, api);
            !is_first && view.foreign_address(&server, api).is_some()
        };
        let had_gateway = (old.and_then(|old| old.api.as_ref())).is_some_and(|old| old.is_gateway);
        let leaves_gateway = had_gateway && !api.is_gateway && !view.allows_vendor();
        (leaves_gateway && !is_new(token))
            || (routed.keys.iter()).any(|key| is_foreign(key) && !is_new(key))
    }
}
