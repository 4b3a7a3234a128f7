//! Infers the server of a credential from its routes, the provider's settings and the profile.
//!
//! A credential belongs to the servers of its routes, or else to its provider's server. If such a
//! server is among the profile's endpoints, the credential is valid at those endpoints that the
//! profile's [`servers`](crate::profile::servers) leave it. Any other server is a *gateway*, whose
//! key must not reach the vendor that it imitates.
//!
//! The [parent module](super) explains the terms. An address is *entered* if the operator has put
//! it into a setting, and *fixed* if the profile determines it.

use super::{ModelApi, ProviderDestinations, has_host, server_setting};
use crate::id::CredentialKey;
use crate::key_server::{KeyServer, ServerHost};
use crate::profile::binding::Binding;
use crate::upstream::RouteUpstream;

impl ProviderDestinations<'_> {
    /// The server of a credential, regardless of the stored one.
    pub(super) fn infer_server(&self, key: &CredentialKey) -> KeyServer {
        let mut server = match self.named_server(key) {
            Some(url) => self.server_at_url(key, url),
            None => self.server_with(key, self.inferred_endpoints(key)),
        };

        // Add the hosts that are not among the profile's endpoints: those of the credential's
        // routes, and a gateway at the base URL.
        for api in self.own_apis(key) {
            self.add_api(&mut server, &api);
        }
        if let Some(api) = self.base_url.as_ref().filter(|api| api.is_gateway)
            && api.addresses.iter().all(|at| self.is_for_base_url(key, at))
        {
            self.add_api(&mut server, api);
        }

        // A doubtful route may have the wrong credential, so that one keeps its former server too.
        if self.routes_with(key).any(|routed| routed.route.is_doubtful) {
            let routes = self.routes.iter().map(|routed| routed.route);
            let certain = Vec::from_iter(routes.filter(|route| !route.is_doubtful));
            let refreshes = self.refreshes.clone();
            let (catalog, profile) = (self.catalog, self.profile);
            let view =
                ProviderDestinations::new(catalog, profile, self.provider, refreshes, certain);
            server.extend(view.infer_server(key));
        }
        server
    }

    /// The server that the URL of a setting names for a credential.
    pub(super) fn server_at_url(&self, key: &CredentialKey, url: &str) -> KeyServer {
        let Some(address) = Binding::below(url) else {
            return KeyServer::default();
        };
        if !has_host(&self.endpoints, &address) {
            return with_hosts([&address]);
        }

        // A provider can have endpoints at the vendor and at an entered host, as two servers.
        let fixed = self.fixed_endpoints();
        let mut entered = self.endpoints.clone();
        entered.retain(|endpoint| !fixed.contains(endpoint));
        if entered.is_empty() {
            self.server_with(key, self.valid_endpoints(key, Some(&address)))
        } else if has_host(&fixed, &address) {
            with_hosts(&fixed)
        } else {
            with_hosts(&entered)
        }
    }

    /// The server that a route to `api` names for a credential.
    pub(super) fn server_at_api(&self, key: &CredentialKey, api: &ModelApi) -> KeyServer {
        let mut server = KeyServer::default();
        if !api.is_gateway {
            server = self.server_with(key, self.endpoints_at(key, &api.addresses));
        }
        self.add_api(&mut server, api);
        server
    }

    /// Adds the hosts of `api` to `server`. A vendor's host is left out if the server is the
    /// vendor, or already includes that host.
    fn add_api(&self, server: &mut KeyServer, api: &ModelApi) {
        for address in &api.addresses {
            if api.is_gateway || !(server.is_vendor || self.includes(server, address)) {
                server.extend(with_hosts([address]));
            }
        }
    }

    /// The server that has these `endpoints` of the profile. It is stored as "the vendor" if they
    /// are exactly those that the profile gives to any credential, and otherwise as a list of
    /// hosts.
    fn server_with(&self, key: &CredentialKey, endpoints: Vec<Binding>) -> KeyServer {
        let common = self.common_endpoints();
        let is_common = endpoints.iter().all(|own| common.contains(own))
            && common.iter().all(|other| endpoints.contains(other));

        // If all endpoints depend on an entered host, a static key is tied to that host. A minted
        // token is not, and follows the settings, because its hosts can still come from its login.
        let is_entered = !endpoints.is_empty()
            && !self.refreshes.contains_key(key)
            && self.fixed_endpoints().is_empty();
        if is_common && !is_entered {
            KeyServer {
                is_vendor: true,
                hosts: Vec::new(),
            }
        } else {
            with_hosts(&endpoints)
        }
    }

    /// The profile's endpoints that do not depend on an entered host.
    fn fixed_endpoints(&self) -> Vec<Binding> {
        self.profile
            .map(|profile| profile.fixed_bindings(&self.provider.config))
            .unwrap_or_default()
    }

    /// The profile's endpoints that get a credential, judging by the routes and the settings.
    fn inferred_endpoints(&self, key: &CredentialKey) -> Vec<Binding> {
        match self.addresses_at_vendor(key) {
            Some(addresses) if addresses.is_empty() => self.valid_endpoints(key, None),
            Some(addresses) => self.endpoints_at(key, &addresses),
            None => {
                // The credential is not the vendor's, so only other endpoints remain.
                let mut endpoints = self.valid_endpoints(key, None);
                endpoints.retain(|endpoint| {
                    self.endpoints.contains(endpoint) && !self.vendor.contains(endpoint)
                });
                endpoints
            }
        }
    }

    /// The profile's endpoints at which a credential for one of these `addresses` is valid.
    fn endpoints_at(&self, key: &CredentialKey, addresses: &[Binding]) -> Vec<Binding> {
        addresses
            .iter()
            .flat_map(|address| self.valid_endpoints(key, Some(address)))
            .collect()
    }

    /// The vendor's addresses to which a credential belongs. The list is empty if the settings alone
    /// have to tell, and `None` means that the credential is not the vendor's.
    fn addresses_at_vendor(&self, key: &CredentialKey) -> Option<Vec<Binding>> {
        let named_apis = self.own_apis(key);
        if let Some(addresses) = at_vendor(&named_apis) {
            return Some(addresses);
        }

        // A gateway may pass on the vendor's own credential, which then stays valid at the base URL.
        let may_be_vendors = self.declaration(key).is_some() || self.refreshes.contains_key(key);
        if self.base_url.is_some() && (named_apis.is_empty() || may_be_vendors) {
            return at_vendor(&self.base_url);
        }
        if !named_apis.is_empty() {
            return None;
        }

        // Nothing names a server for this credential. It follows the provider's other routes, or
        // without any goes to the vendor, unless `allow_vendor_hosts=false` forbids both.
        let other_apis = Vec::from_iter(self.routes.iter().flat_map(|route| &route.api));
        let by_other_routes = match self.allows_vendor {
            Some(false) => None,
            _ if other_apis.is_empty() => Some(Vec::new()),
            _ => at_vendor(other_apis),
        };

        // If the profile's rules tie the credential to a resource, the settings say which one, and
        // not the addresses of the other routes.
        if !self.has_own_hosts(key, None) {
            by_other_routes
        } else if by_other_routes.is_some() {
            Some(Vec::new())
        } else if may_be_vendors {
            at_vendor(&self.provider_api(key))
        } else {
            None
        }
    }

    /// The servers that were named for a credential itself: by its routes, or else by its setting.
    pub(super) fn own_apis(&self, key: &CredentialKey) -> Vec<ModelApi> {
        let mut apis = Vec::from_iter(self.routes_with(key).filter_map(|route| route.api.clone()));
        if apis.is_empty()
            && let Some(url) = self.provider.config.get(&server_setting(key))
        {
            apis.push(ModelApi::at(&[url], true, &self.vendor));
        }
        apis
    }

    /// Where a route without a URL would send a credential.
    pub(super) fn provider_api(&self, key: &CredentialKey) -> Option<ModelApi> {
        let upstream = self
            .resolve(&RouteUpstream::default(), "", Some(key))
            .ok()?;
        Some(ModelApi::at(
            &[&upstream.base_url],
            self.base_url.is_some(),
            &self.vendor,
        ))
    }

    /// Whether a credential belongs to the customer's own hosts at the vendor.
    pub(super) fn has_own_hosts(&self, key: &CredentialKey, url: Option<&Binding>) -> bool {
        self.matching_rule(key, url)
            .is_some_and(|server| server.has_own_hosts())
    }
}

/// The server that consists of the hosts of `bindings`.
pub(super) fn with_hosts<'b>(bindings: impl IntoIterator<Item = &'b Binding>) -> KeyServer {
    let mut hosts = Vec::from_iter(bindings.into_iter().map(ServerHost::from));
    hosts.sort();
    hosts.dedup();
    KeyServer {
        is_vendor: false,
        hosts,
    }
}

/// The addresses of those `apis` that are not gateways. `None` if there are none.
fn at_vendor<'m>(apis: impl IntoIterator<Item = &'m ModelApi>) -> Option<Vec<Binding>> {
    let apis = apis.into_iter().filter(|api| !api.is_gateway);
    let addresses = Vec::from_iter(apis.flat_map(|api| api.addresses.clone()));
    (!addresses.is_empty()).then_some(addresses)
}
