//! Reads what a provider's settings and routes say about a credential, and compares servers.
//!
//! The [parent module](super) explains the terms.

use super::inference::with_hosts;
use super::{ProviderDestinations, has_host, server_setting};
use crate::id::CredentialKey;
use crate::key_server::{KeyServer, KeyServers};
use crate::profile::binding::Binding;

impl<'a> ProviderDestinations<'a> {
    /// The most that a credential can keep: the hosts that its routes and the settings name for it.
    /// `servers` are the stored ones of all credentials.
    pub(super) fn described_server(&self, key: &CredentialKey, servers: &KeyServers) -> KeyServer {
        let mut server = self.infer_server(key);
        server.extend(self.own_server(key).unwrap_or_default());

        // A base URL can be meant for no other key than the only one that is there.
        if let Some(gateway) = self.base_url.as_ref().filter(|api| api.is_gateway) {
            let is_there = |key: &CredentialKey| {
                let server = servers.get(key);
                server.is_some_and(|server| self.foreign_address(server, gateway).is_none())
            };
            if is_there(key) && !self.other_keys(key).any(is_there) {
                server.extend(with_hosts(&gateway.addresses));
            }
        }

        // A setting that names the vendor may be left from an earlier key. A token is the vendor's
        // whichever route it takes.
        let routes = Vec::from_iter(self.routes_with(key));
        let has_only_gateways = routes.iter().all(|routed| {
            !routed.route.is_doubtful && routed.api.as_ref().is_some_and(|api| api.is_gateway)
        });
        if has_only_gateways && !routes.is_empty() && !self.refreshes.contains_key(key) {
            return self.without_vendor(&server);
        }
        server
    }

    /// The URL in the setting `server.KEY`.
    pub(super) fn own_url(&self, key: &CredentialKey) -> Option<&'a String> {
        self.provider.config.get(&server_setting(key))
    }

    /// The server in the setting `server.KEY`.
    pub(super) fn own_server(&self, key: &CredentialKey) -> Option<KeyServer> {
        Some(self.server_at_url(key, self.own_url(key)?))
    }

    /// Whether a credential is at the vendor only because nothing names its server.
    pub(super) fn is_assumed(&self, key: &CredentialKey) -> bool {
        let mut routes = self.routes.iter();
        let is_routed = routes.any(|routed| {
            routed.keys.contains(key) && (routed.api.is_some() || routed.conflict.is_some())
        });
        self.server_of(key).is_vendor
            && !is_routed
            && self.own_url(key).is_none()
            && self.base_url.is_none()
    }

    /// The provider's further credentials that can be sent to a server.
    pub(super) fn other_keys(
        &self,
        key: &CredentialKey,
    ) -> impl Iterator<Item = &'a CredentialKey> {
        let keys = self.provider.credentials.iter();
        keys.filter(move |other| *other != key && !self.only_signs(other))
    }

    /// One host of a server, without a wildcard if it has such a host.
    pub(super) fn host_of_server(&self, server: &KeyServer) -> Option<Binding> {
        let mut hosts = Vec::from_iter(server.hosts.iter().map(Binding::from));
        if server.is_vendor {
            hosts.extend(self.common_endpoints());
        }
        hosts.into_iter().min_by_key(|at| at.host.contains('*'))
    }

    pub(super) fn is_nowhere(&self, server: &KeyServer) -> bool {
        self.host_of_server(server).is_none()
    }

    pub(super) fn without_vendor(&self, server: &KeyServer) -> KeyServer {
        let hosts = Vec::from_iter(server.hosts.iter().map(Binding::from));
        with_hosts(hosts.iter().filter(|host| !has_host(&self.vendor, host)))
    }

    pub(super) fn intersection(&self, a: &KeyServer, b: &KeyServer) -> KeyServer {
        let mut hosts = Vec::from_iter(a.hosts.iter().chain(&b.hosts).map(Binding::from));
        hosts.retain(|host| self.includes(a, host) && self.includes(b, host));
        KeyServer {
            is_vendor: a.is_vendor && b.is_vendor,
            ..with_hosts(&hosts)
        }
    }

    pub(super) fn overlaps(&self, a: &KeyServer, b: &KeyServer) -> bool {
        !self.intersection(a, b).is_empty()
    }
}
