//! Computes where agents may send the values of a credential.
//!
//! A credential goes to the endpoints of its profile, to the provider's base URL, and to the URLs
//! of the routes that use it. If the user has named the only server at which it is valid, that
//! server replaces the profile's defaults, unless [`ALLOW_VENDOR_HOSTS`] is set. This file handles
//! model gateways, whose keys have the type of the vendor that they imitate, and
//! `profile::own_server` handles the vendors' own servers.
//!
//! Bundles, permission checks and the views of a provider all take their destinations from this
//! module.

use crate::credential::{Credential, RefreshConfig};
use crate::environment::base_url;
use crate::id::{CredentialKey, Name, ProfileId};
use crate::network::is_loopback;
use crate::profile::binding::Binding;
use crate::profile::catalog::Catalog;
use crate::profile::own_server::OwnServer;
use crate::profile::{Auth, Profile};
use crate::provider::{Provider, Route};
use crate::state::State;

/// The setting of a provider that decides whether the vendor's endpoints get its credentials.
///
/// | Value | The vendor gets a credential |
/// | --- | --- |
/// | `true` | always |
/// | not set | unless it points only at gateways |
/// | `false` | only if the base URL or one of the credential's own routes leads there |
pub const ALLOW_VENDOR_HOSTS: &str = "allow_vendor_hosts";

/// Where the values of one credential may go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Destinations {
    /// The endpoints at which agents replace its placeholders.
    pub endpoints: Vec<Binding>,
    /// The addresses to which its routes send it.
    pub model_apis: Vec<Binding>,
    /// The vendor's endpoints, if they do not get it.
    pub withheld: Vec<Binding>,
}

impl Destinations {
    /// The endpoints, and the addresses of routes that are not among them.
    pub fn all(&self) -> Vec<Binding> {
        without_covered(self.endpoints.iter().chain(&self.model_apis).cloned())
    }

    /// The addresses at which only routes send it, so that a program's own requests do not get it.
    pub fn route_only(&self) -> Vec<Binding> {
        let mut all = self.all();
        all.retain(|binding| !self.endpoints.contains(binding));
        all
    }
}

/// Everything that determines the destinations of one provider's credentials.
pub struct ProviderDestinations<'a> {
    profile: Option<&'a Profile>,
    provider: &'a Provider,
    endpoints: Vec<Binding>,
    /// The part of `endpoints` that belongs to the vendor, and can be withheld from a credential.
    vendor: Vec<Binding>,
    base_url: Option<ModelApi>,
    /// The base URL, if programs may send requests there without a route.
    base_endpoint: Option<Binding>,
    routes: Vec<RoutedApi>,
    allows_vendor: Option<bool>,
}

/// The addresses of one model API.
struct ModelApi {
    addresses: Vec<Binding>,
    is_gateway: bool,
}

struct RoutedApi {
    route: Name,
    /// The credentials that the route sends: first its token, then those in its headers.
    keys: Vec<CredentialKey>,
    has_own_url: bool,
    api: ModelApi,
}

impl<'a> ProviderDestinations<'a> {
    /// Computes the destinations from the provider's profile and routes in `state`. `provider` may
    /// have other settings than the stored ones.
    pub fn in_state(state: &'a State, catalog: &'a Catalog, provider: &'a Provider) -> Self {
        let id = ProfileId::new(provider.kind.as_str()).ok();
        let custom = id.and_then(|id| state.custom_profile(&provider.workspace, &id));
        let profile = catalog.profile_for(&provider.kind, custom.map(|custom| &**custom));
        Self::new(profile, provider, state.routes_of(provider))
    }

    /// Computes the destinations from a given profile and routes. Ignores the `routes` of other
    /// providers.
    pub fn new<'r>(
        profile: Option<&'a Profile>,
        provider: &'a Provider,
        routes: impl IntoIterator<Item = &'r Route>,
    ) -> Self {
        let config = &provider.config;
        let (endpoints, vendor) = match profile {
            Some(profile) => (profile.bindings(config), profile.vendor_bindings(config)),
            None => (
                Vec::from_iter(base_url(provider).and_then(Binding::of_url)),
                Vec::new(),
            ),
        };

        let own_url = profile.and_then(|profile| profile.given_base_url(config));
        let mut all = Self {
            profile,
            provider,
            base_endpoint: profile
                .and_then(|profile| base_endpoint(profile, own_url.as_ref()?, &endpoints)),
            endpoints,
            base_url: own_url.map(|url| ModelApi::at(&[&url], true, &vendor)),
            vendor,
            routes: Vec::new(),
            allows_vendor: config
                .get(ALLOW_VENDOR_HOSTS)
                .and_then(|value| value.parse().ok()),
        };
        for route in routes
            .into_iter()
            .filter(|route| route.provider == provider.id)
        {
            all.add_route(route);
        }
        all
    }

    fn add_route(&mut self, route: &Route) {
        let Self {
            profile, provider, ..
        } = *self;
        let token = route.credential.as_ref().or(provider.credentials.first());
        let mut keys = Vec::from_iter(token.cloned());
        let is_entered = route.upstream.url.is_some() || self.base_url.is_some();

        let api = match (
            route
                .upstream
                .resolve(profile, provider, &route.model, token),
            &route.upstream.url,
        ) {
            (Ok(upstream), _) => {
                keys.extend(
                    upstream
                        .credential_headers
                        .into_values()
                        .map(|(_, key)| key),
                );
                ModelApi::at(
                    &[&upstream.base_url, &upstream.fallback_base_url],
                    is_entered,
                    &self.vendor,
                )
            }
            // A route that still lacks a setting already shows whom its credential is for.
            (Err(_), Some(url)) => ModelApi::at(&[&url.to_string()], is_entered, &self.vendor),
            (Err(_), None) => return,
        };
        self.routes.push(RoutedApi {
            route: route.name.clone(),
            keys,
            has_own_url: route.upstream.url.is_some(),
            api,
        });
    }

    /// The destinations of a credential. A narrowed token has those of its parent.
    pub fn for_credential(&self, credential: &Credential) -> Destinations {
        let refresh = credential.refresh.as_ref();
        self.for_key(&credential.id.key, refresh.map(|refresh| &*refresh.config))
    }

    /// The destinations of the credential `key` if it is minted by `refresh`.
    pub fn for_key(&self, key: &CredentialKey, refresh: Option<&RefreshConfig>) -> Destinations {
        let key = key.base();
        let own_routes =
            Vec::from_iter(self.routes.iter().filter(|route| route.keys.contains(&key)));
        let own_apis = Vec::from_iter(own_routes.iter().map(|route| &route.api));
        let model_apis = Vec::from_iter(own_apis.iter().flat_map(|api| &api.addresses).cloned());

        let mut endpoints = self.endpoints.clone();
        let mut withheld = Vec::new();
        if !self.is_bound_to_vendor(own_apis) {
            endpoints.retain(|endpoint| !self.vendor.contains(endpoint));
            withheld.clone_from(&self.vendor);
        }

        if let Some(profile) = self.profile
            && !self.allows_vendor()
        {
            let server = OwnServer {
                profile,
                settings: &self.provider.config,
                key: &key,
                refresh,
                model_apis: &[self.base_addresses(), &model_apis].concat(),
            };
            server.narrow(&mut endpoints);
        }

        if let Some(endpoint) = &self.base_endpoint
            && self.is_for_base_url(&key, &own_routes)
        {
            endpoints.push(endpoint.clone());
        }
        Destinations {
            endpoints,
            model_apis,
            withheld,
        }
    }

    /// Whether a credential is one that the server at the base URL expects. It is not if it only
    /// signs requests, or if its routes send it only elsewhere or in a secret header.
    fn is_for_base_url(&self, key: &CredentialKey, own_routes: &[&RoutedApi]) -> bool {
        let declared = self.profile.and_then(|profile| profile.credential_for(key));
        let only_signs = declared.is_some_and(|credential| credential.auth == Auth::Unspecified);
        let is_token_there =
            |route: &&RoutedApi| !route.has_own_url && route.keys.first() == Some(key);

        !only_signs && (own_routes.is_empty() || own_routes.iter().any(is_token_there))
    }

    fn base_addresses(&self) -> &[Binding] {
        self.base_url.as_ref().map_or(&[], |api| &api.addresses)
    }

    /// The destinations of a credential, with those that a new route without a URL would give it.
    fn reachable_by(&self, key: &CredentialKey) -> Vec<Binding> {
        [&self.for_key(key, None).all(), self.base_addresses()].concat()
    }

    /// Whether the base URL replaces the vendor, and no route leads programs to it.
    pub(crate) fn has_unrouted_gateway(&self) -> bool {
        let is_gateway = self.base_url.as_ref().is_some_and(|api| api.is_gateway);
        is_gateway && self.routes.is_empty() && !self.allows_vendor()
    }

    /// Whether there is no endpoint at which placeholders could be replaced.
    pub(crate) fn has_no_endpoint(&self) -> bool {
        self.endpoints.is_empty() && self.base_endpoint.is_none()
    }

    /// Whether the vendor's endpoints get a credential that these routes use. This implements the
    /// table at `ALLOW_VENDOR_HOSTS`.
    fn is_bound_to_vendor(&self, own_routes: Vec<&ModelApi>) -> bool {
        // A credential that no route uses follows the other credentials of its provider.
        let mut apis = own_routes;
        if apis.is_empty() && self.allows_vendor.is_none() {
            apis.extend(self.routes.iter().map(|route| &route.api));
        }
        apis.extend(&self.base_url);

        apis.iter().any(|api| !api.is_gateway) || self.allows_vendor.unwrap_or(apis.is_empty())
    }

    /// The endpoints of the profile, whether or not they are withheld from a credential.
    pub(crate) fn possible_endpoints(&self) -> &[Binding] {
        &self.endpoints
    }

    /// Whether the operator has allowed the vendor's endpoints for all credentials.
    pub fn allows_vendor(&self) -> bool {
        self.allows_vendor == Some(true)
    }

    /// Whether a route leads to a gateway. `None` if the provider has no such route, or the route
    /// has no address.
    pub fn leads_to_gateway(&self, route: &Name) -> Option<bool> {
        Some(self.route(route)?.api.is_gateway)
    }

    /// Whether a credential of this route is withheld from the vendor only because of routes, and
    /// not because of a setting or a base URL.
    pub fn relies_on(&self, route: &Name) -> bool {
        let mut keys = self.route(route).into_iter().flat_map(|route| &route.keys);
        self.allows_vendor.is_none()
            && self.base_url.is_none()
            && keys.any(|key| !self.for_key(key, None).withheld.is_empty())
    }

    /// Whether a route sends the credential `key`.
    pub fn is_sent_by(&self, route: &Name, key: &CredentialKey) -> bool {
        self.route(route)
            .is_some_and(|route| route.keys.contains(key))
    }

    fn route(&self, name: &Name) -> Option<&RoutedApi> {
        self.routes.iter().find(|route| route.route == *name)
    }

    /// The credentials that the vendor gets, although it did not get them `before`.
    pub fn released_since(&self, before: &Self) -> Vec<&CredentialKey> {
        let is_withheld = |all: &Self, key| !all.for_key(key, None).withheld.is_empty();
        self.provider
            .credentials
            .iter()
            .filter(|key| is_withheld(before, key) && !is_withheld(self, key))
            .collect()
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
}

impl ModelApi {
    /// The API at `urls`. It counts as a gateway if the operator entered the address
    /// (`is_entered`), and none of its hosts is the vendor's.
    fn at(urls: &[&str], is_entered: bool, vendor: &[Binding]) -> Self {
        let addresses = Vec::from_iter(urls.iter().filter_map(|url| Binding::below(url)));
        let is_at_vendor = addresses
            .iter()
            .any(|address| vendor.iter().any(|own| own.has_host_of(address)));
        Self {
            addresses,
            is_gateway: is_entered && !is_at_vendor,
        }
    }
}

impl State {
    /// The routes that use a provider, by name.
    pub fn routes_of<'s>(
        &'s self,
        provider: &Provider,
    ) -> impl Iterator<Item = &'s Route> + use<'s> {
        let (workspace, id) = (provider.workspace.clone(), provider.id);
        self.routes
            .range((workspace.clone(), Name::least())..)
            .map(|(_, route)| &**route)
            .take_while(move |route| route.workspace == workspace)
            .filter(move |route| route.provider == id)
    }
}

/// The endpoint that the base URL `url` adds to the profile's `endpoints`, if any.
fn base_endpoint(profile: &Profile, url: &str, endpoints: &[Binding]) -> Option<Binding> {
    // Only routes check the network of a plain HTTP address. An endpoint on loopback would open a
    // local server's whole port to isolated programs.
    let address = Binding::below(url)?;
    if !url.starts_with("https://") || is_loopback(&address.host) || address.host.contains('*') {
        return None;
    }

    // A profile's limits on paths and requests would not apply to the new endpoint.
    let has_limits = profile
        .endpoints
        .iter()
        .any(|e| !e.path.is_empty() || !e.policy.is_empty());
    let is_known = endpoints
        .iter()
        .any(|endpoint| endpoint.has_host_of(&address));
    (!has_limits && !is_known).then_some(address)
}

/// Leaves out each binding that another one covers.
fn without_covered(bindings: impl IntoIterator<Item = Binding>) -> Vec<Binding> {
    let mut kept: Vec<Binding> = Vec::new();
    for binding in bindings {
        if !kept.iter().any(|other| other.covers(&binding)) {
            kept.retain(|other| !binding.covers(other));
            kept.push(binding);
        }
    }
    kept
}

/// The bindings as text for a message.
pub fn listed(bindings: &[Binding]) -> String {
    Vec::from_iter(bindings.iter().map(Binding::to_string)).join(", ")
}
