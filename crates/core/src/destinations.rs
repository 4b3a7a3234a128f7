//! Computes where agents may send the values of a credential.
//!
//! A credential goes to the endpoints of its profile, to the provider's base URL, and to the URLs of the routes that use
//! it. There is one exception. The key of a model gateway is usually stored with the type of the vendor whose API the
//! gateway imitates, and that vendor must not get it. So a credential that points only at gateways is not bound to the
//! vendor's endpoints, unless the setting [`ALLOW_VENDOR_HOSTS`] says so.
//!
//! Bundles, permission checks and the views of a provider all take their destinations from this module.

use crate::environment::base_url;
use crate::id::{CredentialKey, Name};
use crate::profile::Profile;
use crate::profile::binding::Binding;
use crate::profile::catalog::{Catalog, CatalogEntry};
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
    /// The addresses to which routes may send it.
    pub model_apis: Vec<Binding>,
    /// The vendor's endpoints, if they do not get it.
    pub withheld: Vec<Binding>,
}

impl Destinations {
    /// The endpoints, and the addresses of routes that are not among them.
    pub fn all(&self) -> Vec<Binding> {
        without_covered(self.endpoints.iter().chain(&self.model_apis).cloned())
    }
}

/// Everything that determines the destinations of one provider's credentials.
pub struct ProviderDestinations {
    keys: Vec<CredentialKey>,
    endpoints: Vec<Binding>,
    /// The part of `endpoints` that belongs to the vendor, and can be withheld from a credential.
    vendor: Vec<Binding>,
    base_url: Option<ModelApi>,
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
    /// The credentials that the route sends: its token, and those in its headers.
    keys: Vec<CredentialKey>,
    api: ModelApi,
}

impl ProviderDestinations {
    /// Computes the destinations from the provider's profile and routes in `state`. `provider` may have other settings than the stored
    /// ones.
    pub fn in_state(state: &State, catalog: &Catalog, provider: &Provider) -> Self {
        let found = catalog.for_type(state, &provider.workspace, &provider.kind);
        Self::new(
            found.as_ref().map(CatalogEntry::profile),
            provider,
            state.routes_of(provider),
        )
    }

    /// Computes the destinations from a given profile and routes. Ignores the `routes` of other providers.
    pub fn new<'r>(
        profile: Option<&Profile>,
        provider: &Provider,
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

        let mut settings = config.iter().filter(|(_, value)| !value.trim().is_empty());
        let own_url =
            settings.find(|(name, _)| profile.is_some_and(|profile| profile.is_base_url(name)));

        let mut all = Self {
            keys: provider.credentials.clone(),
            endpoints,
            base_url: own_url.map(|(_, url)| ModelApi::at(&[url.trim()], true, &vendor)),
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
            all.add_route(profile, provider, route);
        }
        all
    }

    fn add_route(&mut self, profile: Option<&Profile>, provider: &Provider, route: &Route) {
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
            api,
        });
    }

    /// The destinations of a credential, and of the narrowed tokens that are derived from it.
    pub fn for_credential(&self, key: &CredentialKey) -> Destinations {
        let key = key.base();
        let own_routes = self.routes.iter().filter(|route| route.keys.contains(&key));
        let own_routes = Vec::from_iter(own_routes.map(|route| &route.api));

        let mut destinations = Destinations {
            endpoints: self.endpoints.clone(),
            ..Destinations::default()
        };
        for api in self.base_url.iter().chain(own_routes.iter().copied()) {
            destinations
                .model_apis
                .extend(api.addresses.iter().cloned());
        }
        if !self.is_bound_to_vendor(own_routes) {
            destinations
                .endpoints
                .retain(|endpoint| !self.vendor.contains(endpoint));
            destinations.withheld.clone_from(&self.vendor);
        }
        destinations
    }

    /// Whether the vendor's endpoints get a credential that these routes use. This implements the table at `ALLOW_VENDOR_HOSTS`.
    fn is_bound_to_vendor(&self, own_routes: Vec<&ModelApi>) -> bool {
        // A credential that no route uses follows the other credentials of its provider.
        let mut apis = own_routes;
        if apis.is_empty() && self.allows_vendor.is_none() {
            apis.extend(self.routes.iter().map(|route| &route.api));
        }
        apis.extend(&self.base_url);

        apis.iter().any(|api| !api.is_gateway) || self.allows_vendor.unwrap_or(apis.is_empty())
    }

    /// The endpoints of the provider, whether or not they are withheld from a credential.
    pub(crate) fn possible_endpoints(&self) -> &[Binding] {
        &self.endpoints
    }

    /// Whether the operator has allowed the vendor's endpoints for all credentials.
    pub fn allows_vendor(&self) -> bool {
        self.allows_vendor == Some(true)
    }

    /// Whether a route leads to a gateway. `None` if the provider has no such route, or the route has no address.
    pub fn leads_to_gateway(&self, route: &Name) -> Option<bool> {
        Some(self.route(route)?.api.is_gateway)
    }

    /// Whether a credential of this route is withheld from the vendor only because of routes, and not because of a setting or a base URL.
    pub fn relies_on(&self, route: &Name) -> bool {
        let mut keys = self.route(route).into_iter().flat_map(|route| &route.keys);
        self.allows_vendor.is_none()
            && self.base_url.is_none()
            && keys.any(|key| !self.for_credential(key).withheld.is_empty())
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
        let is_withheld = |all: &Self, key| !all.for_credential(key).withheld.is_empty();
        self.keys
            .iter()
            .filter(|key| is_withheld(before, key) && !is_withheld(self, key))
            .collect()
    }

    /// The destinations that some credential has here, but in none of `others`.
    pub fn beyond(&self, others: &[&Self]) -> Vec<Binding> {
        let mut added = Vec::new();
        for key in &self.keys {
            let known = Vec::from_iter(
                others
                    .iter()
                    .flat_map(|other| other.for_credential(key).all()),
            );
            let own = self.for_credential(key).all().into_iter();
            added.extend(own.filter(|new| !known.iter().any(|old| old.covers(new))));
        }
        without_covered(added)
    }
}

impl ModelApi {
    /// The API at `urls`. It counts as a gateway if the operator entered the address (`is_entered`), and none of its hosts is the vendor's.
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
