//! Compares where a provider's credentials may be sent before and after a change.
//!
//! The gateway reports the differences, and requires more permissions for new destinations. It also
//! refuses a change that would move a credential only because a URL or a setting was omitted. The
//! [parent module](super) explains the terms.

use super::choice::Ownership;
use super::{ProviderDestinations, authority_of, has_host, server_setting, without_covered};
use crate::id::CredentialKey;
use crate::profile::binding::Binding;
use crate::profile::servers::ServerFacts;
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

    /// A host that the operator has named for a credential: by a working route, by `server.KEY` or
    /// by the base URL. `None` if its server is only assumed.
    pub fn named_host(&self, key: &CredentialKey) -> Option<String> {
        let server = self.server_of(key);
        let own = self.own_apis(key);
        let mut addresses = (own.iter().chain(&self.base_url)).flat_map(|api| &api.addresses);
        addresses
            .find(|address| self.includes(&server, address))
            .map(authority_of)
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
            let mut removed = old;
            removed.retain(|binding| !has_host(&new, binding));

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

    /// Whether the route `new` has to be refused because it has no URL of its own. That is so if
    /// the omission would take a credential or a gateway's calls to another server, or leave the
    /// route without an address.
    ///
    /// `is_guess` says that its credential is a [doubtful](super::Choice::Doubtful) choice, of
    /// which the operator gets a warning instead.
    pub(super) fn needs_url(&self, new: &Route, is_guess: bool) -> bool {
        if new.upstream.url.is_some() {
            return false;
        }
        let old = self.route(&new.name);
        let routed = self.routed(new, new.token(self.provider));
        let Some(api) = &routed.api else {
            // The route has no address now. Refuse that only if it had a URL before.
            return old.is_some_and(|old| old.route.upstream.url.is_some());
        };

        // The route was already in conflict with the server of its credentials. Editing it does not
        // say that they have moved.
        if old.is_some_and(|old| {
            old.conflict.is_some() && old.route.upstream.url.is_none() && old.keys == routed.keys
        }) {
            return true;
        }

        // The operator has named another server for the credential.
        let is_named_otherwise = |key: &CredentialKey| {
            let stored = self.provider.servers.get(key);
            self.provider.config.contains_key(&server_setting(key))
                && stored
                    .is_some_and(|server| !api.addresses.iter().all(|at| self.includes(server, at)))
        };
        if api.is_gateway && !is_guess && routed.keys.iter().any(is_named_otherwise) {
            return true;
        }

        // The token is known to belong elsewhere, and the provider has others to choose from.
        if let Some(token) = routed.keys.first()
            && !is_guess
            && self.ownership(token, new) == Ownership::Elsewhere
            && self.tokens_for(new).len() > 1
        {
            return true;
        }
        if api.is_gateway || self.allows_vendor() {
            return false;
        }

        // The route leads to the vendor. Refuse that if it used to lead to a gateway, or if it
        // sends a withheld key. A key without a route or a setting of its own may be meant for the
        // resource that the settings name.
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

    /// Whether [`ALLOW_VENDOR_HOSTS`](super::ALLOW_VENDOR_HOSTS) is a safe remedy. It is not if it
    /// would also release other credentials, or open the hosts of other customers.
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
}
