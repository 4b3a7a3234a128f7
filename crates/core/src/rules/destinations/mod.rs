//! Computes where agents may send the values of a credential.
//!
//! Each credential has a stored [server](KeyServer), and this file reads it: the profile, the
//! settings and the routes offer addresses, and only those of that server get the credential.
//! Bundles, routes, permission checks and the views of a provider all take their destinations from
//! here.
//!
//! When a change is planned, `decision.rs` decides the servers of a [`Draft`]. `inference.rs` stands
//! in for a server that is not stored.
//! `docs/internals/destinations.md` describes the design.
//!
//! Terms in this folder:
//! - A `Binding` is a host with a port and a path. The profile's *endpoints* are the bindings at
//!   which agents replace placeholders.
//! - The *vendor* is the service that the profile describes, such as OpenAI. A *gateway* is a model
//!   gateway that imitates it, such as LiteLLM. A gateway's key is *withheld* from the vendor.
//! - A *resource* is one customer's own host at the vendor, as at Azure. The profile's `servers`
//!   *rules* limit a credential to such a host, or to one national cloud.
//! - A route's *token* is its main credential. It can send further ones in its headers.
//! - The *base URL* is the one in the provider's settings, which routes without a URL use.

mod changes;
mod choice;
mod decision;
mod description;
mod draft;
mod export;
mod inference;

use std::borrow::Cow;
use std::collections::BTreeMap;

pub use self::changes::{ForeignHost, PairChange};
pub use self::choice::{Choice, NoChoice};
pub use self::decision::{Remark, Supplied};
pub use self::draft::{Draft, ProviderEdit};
pub use self::export::Export;
use crate::credential::{Credential, RefreshConfig};
use crate::environment::base_url;
use crate::id::{CredentialKey, Name, ProfileId};
use crate::key_server::{KeyServer, ServerHost};
use crate::network::is_loopback;
use crate::profile::binding::Binding;
use crate::profile::catalog::Catalog;
use crate::profile::route::{NoUpstream, Upstream};
use crate::profile::servers::{Server, ServerFacts, ServerRule};
use crate::profile::{Auth, Profile, ProfileCredential};
use crate::provider::{Provider, Route};
use crate::state::State;
use crate::upstream::{RouteUpstream, UpstreamUrl};

/// The setting of a provider that gives all endpoints of its profile to every credential (`true`),
/// or none to a credential whose server is unknown (`false`).
pub const ALLOW_VENDOR_HOSTS: &str = "allow_vendor_hosts";

/// The setting `server.KEY` names the server of the credential `KEY` by its URL.
pub const SERVER_PREFIX: &str = "server.";

/// Where the values of one credential may go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Destinations {
    /// The endpoints at which agents replace its placeholders.
    pub endpoints: Vec<Binding>,
    /// The addresses to which its routes send it.
    pub model_apis: Vec<Binding>,
    /// The vendor's endpoints, if none of them gets it.
    pub withheld: Vec<Binding>,
}

impl Destinations {
    /// The endpoints, and the addresses of routes that are not among them.
    pub fn all(&self) -> Vec<Binding> {
        without_covered(self.endpoints.iter().chain(&self.model_apis).cloned())
    }

    /// The host of `origin`, if that is a well-formed address among these destinations.
    pub fn host_of(&self, origin: &str) -> Option<String> {
        let address = Binding::below(&origin.parse::<UpstreamUrl>().ok()?.origin)?;
        has_host(&self.all(), &address).then_some(address.host)
    }

    /// The addresses at which only routes send it, so that a program's own requests do not get it.
    pub fn route_only(&self) -> Vec<Binding> {
        if self.model_apis.is_empty() {
            return Vec::new();
        }
        let mut all = self.all();
        all.retain(|binding| !self.endpoints.contains(binding));
        all
    }
}

/// How the credentials of one provider are minted. Static ones have no entry.
pub type Refreshes<'a> = BTreeMap<CredentialKey, &'a RefreshConfig>;

/// Everything that determines the destinations of one provider's credentials.
pub struct ProviderDestinations<'a> {
    catalog: &'a Catalog,
    profile: Option<&'a Profile>,
    rules: &'a [ServerRule],
    provider: &'a Provider,
    refreshes: Refreshes<'a>,
    /// All endpoints of the profile. Without a profile, the base URL.
    endpoints: Vec<Binding>,
    /// The part of `endpoints` that belongs to the vendor, and can be withheld from a credential.
    vendor: Vec<Binding>,
    /// The API at the base URL, if the operator has given one.
    base_url: Option<ModelApi>,
    /// The base URL, if programs may send requests there without a route.
    base_endpoint: Option<Binding>,
    routes: Vec<RoutedApi<'a>>,
    /// The setting `allow_vendor_hosts`, if the provider has it.
    allows_vendor: Option<bool>,
}

/// The addresses of one model API.
#[derive(Clone)]
struct ModelApi {
    addresses: Vec<Binding>,
    is_gateway: bool,
}

/// A route, with the credentials that it sends and the API to which it leads.
struct RoutedApi<'a> {
    route: &'a Route,
    /// The credentials that the route sends: first its token, then those in its headers.
    keys: Vec<CredentialKey>,
    /// `None` if the route has no address, or is in conflict.
    api: Option<ModelApi>,
    /// Set if its address is not the stored server of one of these credentials.
    conflict: Option<NoUpstream>,
}

impl<'a> ProviderDestinations<'a> {
    /// Computes the destinations from the provider's profile, refreshes and routes in `state`.
    /// `provider` may have other settings than the stored ones.
    pub fn in_state(state: &'a State, catalog: &'a Catalog, provider: &'a Provider) -> Self {
        let profile = profile_in(state, catalog, provider);
        let refreshes = refreshes_of(
            state
                .credentials_of(provider)
                .map(|credential| &**credential),
        );
        Self::new(
            catalog,
            profile,
            provider,
            refreshes,
            state.routes_of(provider),
        )
    }

    /// Computes the destinations from a given profile and routes. Ignores the `routes` of other
    /// providers.
    pub fn new(
        catalog: &'a Catalog,
        profile: Option<&'a Profile>,
        provider: &'a Provider,
        mut refreshes: Refreshes<'a>,
        routes: impl IntoIterator<Item = &'a Route>,
    ) -> Self {
        // A key from a command has no issuer, so it goes where a static one would.
        refreshes.retain(|_, refresh| !refresh.is_key_command());

        let config = &provider.config;
        let (endpoints, vendor) = match profile {
            Some(profile) => (profile.bindings(config), profile.vendor_bindings(config)),
            None => (
                Vec::from_iter(base_url(provider).and_then(Binding::of_url)),
                Vec::new(),
            ),
        };

        let given_url = profile.and_then(|profile| profile.given_base_url(config));
        let mut destinations = Self {
            catalog,
            profile,
            rules: profile
                .map(|profile| catalog.server_rules(profile))
                .unwrap_or_default(),
            provider,
            refreshes,
            base_endpoint: given_url
                .as_ref()
                .and_then(|url| added_endpoint(profile, url, &endpoints)),
            endpoints,
            base_url: given_url.map(|url| ModelApi::at(&[&url], true, &vendor)),
            vendor,
            routes: Vec::new(),
            allows_vendor: config
                .get(ALLOW_VENDOR_HOSTS)
                .and_then(|value| value.parse().ok()),
        };
        let routes = routes
            .into_iter()
            .filter(|route| route.provider == provider.id);
        destinations.routes = routes
            .map(|route| destinations.routed(route, route.token(provider)))
            .map(|routed| destinations.check_conflict(routed))
            .collect();
        destinations
    }

    /// Where a route leads with `token` as its credential.
    fn routed<'r>(&self, route: &'r Route, token: Option<&CredentialKey>) -> RoutedApi<'r> {
        let mut keys = Vec::from_iter(token.cloned());
        let api = match self.resolve(&route.upstream, &route.model, token) {
            Ok(upstream) => {
                keys.extend(
                    upstream
                        .credential_headers
                        .into_values()
                        .map(|(_, key)| key),
                );
                let urls = [
                    upstream.base_url.as_str(),
                    upstream.fallback_base_url.as_str(),
                ];
                Some(ModelApi::at(
                    &urls,
                    self.is_entered(&route.upstream),
                    &self.vendor,
                ))
            }
            Err(NoUpstream::OtherCloud(_)) => None,
            // A route that still lacks a setting already shows whom its credential is for.
            Err(_) => route
                .upstream
                .url
                .as_ref()
                .map(|url| ModelApi::at(&[&url.to_string()], true, &self.vendor)),
        };
        RoutedApi {
            route,
            keys,
            api,
            conflict: None,
        }
    }

    /// Compares the route's addresses with the stored servers of its credentials. If they disagree,
    /// records the conflict and removes the addresses, so that the route sends nothing.
    fn check_conflict<'r>(&self, mut routed: RoutedApi<'r>) -> RoutedApi<'r> {
        let Some(api) = &routed.api else {
            return routed;
        };
        routed.conflict = routed.keys.iter().find_map(|key| {
            let foreign = self.foreign_address(self.provider.servers.get(key)?, api)?;
            Some(NoUpstream::OtherServer {
                key: key.clone(),
                host: foreign.host.clone(),
            })
        });
        if routed.conflict.is_some() {
            routed.api = None;
        }
        routed
    }

    /// Where and how a route of this provider sends its calls.
    ///
    /// # Errors
    /// If it has no address, or one at which its credential is not valid.
    pub fn upstream(&self, route: &Route) -> Result<Upstream, NoUpstream> {
        match self.conflict_of(&route.name) {
            Some(conflict) => Err(conflict.clone()),
            None => self.planned_upstream(route),
        }
    }

    /// Why the route `name` is withheld from its credential, if it is.
    pub fn conflict_of(&self, name: &Name) -> Option<&NoUpstream> {
        self.route(name)?.conflict.as_ref()
    }

    /// Where and how a route would send its calls once it is set, which names that server for its
    /// credentials.
    ///
    /// # Errors
    /// If it has no address, or one in another cloud than its credential.
    pub fn planned_upstream(&self, route: &Route) -> Result<Upstream, NoUpstream> {
        self.resolve(&route.upstream, &route.model, route.token(self.provider))
    }

    /// Resolves a route's own URL and headers with the profile, and applies the profile's rules for
    /// national clouds: the profile's URL moves to the credential's cloud, and a URL in another
    /// cloud is an error.
    fn resolve(
        &self,
        route_upstream: &RouteUpstream,
        model: &str,
        token: Option<&CredentialKey>,
    ) -> Result<Upstream, NoUpstream> {
        let mut upstream = route_upstream.resolve(self.profile, self.provider, model, token)?;
        let Some(token) = token else {
            return Ok(upstream);
        };
        if self.rules.is_empty() {
            return Ok(upstream);
        }

        // An API key does not show its cloud, but a minted credential of its provider may.
        let mut keys = vec![token];
        if self.is_api_key(token) {
            keys.extend(self.refreshes.keys());
        }

        for url in [&mut upstream.base_url, &mut upstream.fallback_base_url] {
            if !self.is_entered(route_upstream)
                && let Some(moved) = keys
                    .iter()
                    .find_map(|key| self.matching_rule(key, None)?.move_url(url))
            {
                *url = moved;
            }

            if let Some(address) = Binding::below(url)
                && !self.allows_vendor()
                && has_host(&self.vendor, &address)
                && !has_host(&self.valid_endpoints(token, Some(&address)), &address)
            {
                return Err(NoUpstream::OtherCloud(address.host));
            }
        }
        Ok(upstream)
    }

    /// Whether a route's address is a URL of the operator, and not the profile's.
    fn is_entered(&self, route_upstream: &RouteUpstream) -> bool {
        route_upstream.url.is_some() || self.base_url.is_some()
    }

    /// The destinations of the credential `key`. A narrowed token has those of its parent.
    pub fn for_key(&self, key: &CredentialKey) -> Destinations {
        let key = &key.base();
        let server = self.server_of(key);
        let mut endpoints = self.endpoints_of(&server);

        // A type without models has no `vendor` endpoints. If `server.KEY` names a server for it,
        // all endpoints of the profile count as the vendor's.
        let vendor = match self.named_server(key) {
            Some(_) => &self.endpoints,
            None => &self.vendor,
        };
        let mut withheld = Vec::new();
        if !server.is_vendor && !endpoints.iter().any(|own| has_host(vendor, own)) {
            withheld.clone_from(vendor);
        }

        // The base URL and `server.KEY` can each add an endpoint, but only at the stored server.
        let base = self.base_endpoint.iter();
        let base = base.filter(|endpoint| self.is_for_base_url(key, endpoint));
        for endpoint in base.cloned().chain(self.named_endpoint(key)) {
            if self.includes(&server, &endpoint) {
                endpoints.push(endpoint);
            }
        }

        let apis = self.routes_with(key).flat_map(|route| &route.api);
        Destinations {
            endpoints,
            model_apis: apis.flat_map(|api| api.addresses.clone()).collect(),
            withheld,
        }
    }

    /// The stored server of a credential. For one that has none, the server that would be stored.
    fn server_of(&self, key: &CredentialKey) -> Cow<'a, KeyServer> {
        match self.provider.servers.get(key) {
            Some(stored) => Cow::Borrowed(stored),
            None => Cow::Owned(self.infer_server(key)),
        }
    }

    /// The profile's endpoints that get the credentials of `server`, in order.
    fn endpoints_of(&self, server: &KeyServer) -> Vec<Binding> {
        if self.allows_vendor() {
            return self.endpoints.clone();
        }
        let mut valid = Vec::new();
        if server.is_vendor {
            valid = self.common_endpoints();
        }

        let hosts = Vec::from_iter(server.hosts.iter().map(Binding::from));
        for endpoint in &self.endpoints {
            if has_host(&hosts, endpoint) {
                valid.push(endpoint.clone());
                continue;
            }

            // A wildcard gives way to the server's own hosts.
            for own in hosts.iter().filter(|own| endpoint.has_host_of(own)) {
                valid.push(Binding {
                    host: own.host.clone(),
                    ..endpoint.clone()
                });
            }
        }
        valid.sort();
        valid.dedup();
        valid
    }

    /// The endpoints that "the vendor" stands for: those of a credential about which the profile's
    /// rules know nothing.
    fn common_endpoints(&self) -> Vec<Binding> {
        let server = self.profile.and_then(|profile| {
            let facts = ServerFacts {
                profile,
                settings: &BTreeMap::new(),
                is_api_key: false,
                refresh: None,
                url: None,
            };
            facts.select(self.rules)
        });
        match server {
            Some(server) => server.narrow(&self.endpoints),
            None => self.endpoints.clone(),
        }
    }

    /// Whether the host of `address` belongs to `server`.
    fn includes(&self, server: &KeyServer, address: &Binding) -> bool {
        let mut hosts = server.hosts.iter().map(Binding::from);
        hosts.any(|host| host.has_host_of(address))
            || (server.is_vendor && has_host(&self.common_endpoints(), address))
    }

    /// Whether the host of `url` belongs to `server`.
    fn includes_url(&self, server: &KeyServer, url: &str) -> bool {
        Binding::below(url).is_some_and(|address| self.includes(server, &address))
    }

    /// Whether `server` has all that `other` has.
    fn includes_all(&self, server: &KeyServer, other: &KeyServer) -> bool {
        let mut hosts = other.hosts.iter().map(Binding::from);
        (server.is_vendor || !other.is_vendor) && hosts.all(|host| self.includes(server, &host))
    }

    /// The first address of `api` to which a route must not send the values of `server`.
    fn foreign_address<'m>(&self, server: &KeyServer, api: &'m ModelApi) -> Option<&'m Binding> {
        let is_at_vendor = !api.is_gateway && (server.is_vendor || self.allows_vendor());
        let mut addresses = api.addresses.iter();
        addresses.find(|address| !is_at_vendor && !self.includes(server, address))
    }

    /// The URL in the setting `server.KEY`, for a type without models.
    fn named_server(&self, key: &CredentialKey) -> Option<&'a String> {
        if self.has_models() {
            return None;
        }
        self.provider.config.get(&server_setting(key))
    }

    /// The endpoint that `server.KEY` adds for a type without models, which has no routes that
    /// could lead to that server.
    fn named_endpoint(&self, key: &CredentialKey) -> Option<Binding> {
        let url = self.named_server(key).filter(|_| !self.only_signs(key))?;
        added_endpoint(self.profile, url, &self.endpoints)
    }

    fn has_models(&self) -> bool {
        self.profile
            .is_some_and(|profile| !profile.inference.is_empty())
    }

    /// Whether a credential is meant for the server at the base URL.
    /// - One that only signs requests is not.
    /// - One without routes is, unless its setting `server.KEY` names another host.
    /// - One with routes is, if it is the token of a route that has no URL of its own.
    fn is_for_base_url(&self, key: &CredentialKey, base_url: &Binding) -> bool {
        if self.only_signs(key) {
            return false;
        }
        if self.routes_with(key).next().is_none() {
            return self
                .own_apis(key)
                .iter()
                .all(|api| has_host(&api.addresses, base_url));
        }
        self.routes_with(key)
            .any(|routed| routed.route.upstream.url.is_none() && routed.keys.first() == Some(key))
    }

    /// The profile's endpoints at which a credential for the address `url` is valid.
    fn valid_endpoints(&self, key: &CredentialKey, url: Option<&Binding>) -> Vec<Binding> {
        match self.matching_rule(key, url) {
            Some(server) => server.narrow(&self.endpoints),
            None => self.endpoints.clone(),
        }
    }

    /// The first of the profile's rules that applies to a credential. `url` is an address that the
    /// operator has named for it.
    fn matching_rule(&self, key: &CredentialKey, url: Option<&Binding>) -> Option<Server<'a>> {
        let facts = ServerFacts {
            profile: self.profile?,
            settings: &self.provider.config,
            is_api_key: self.is_api_key(key),
            refresh: self.refreshes.get(key).copied(),
            url,
        };
        facts.select(self.rules)
    }

    /// Whether no issuer mints a credential. For a name that the profile declares, the profile
    /// decides, however the value gets here.
    fn is_api_key(&self, key: &CredentialKey) -> bool {
        match self.declaration(key) {
            Some(declared) => declared.refresh.is_empty(),
            None => !self.refreshes.contains_key(key),
        }
    }

    /// Whether the profile gives a credential no place in a request, as for a key that only signs
    /// requests.
    fn only_signs(&self, key: &CredentialKey) -> bool {
        self.declaration(key)
            .is_some_and(|declared| declared.auth == Auth::Unspecified)
    }

    /// The profile's entry for the credential with this name, if it has one.
    fn declaration(&self, key: &CredentialKey) -> Option<&'a ProfileCredential> {
        self.profile?.credential_for(key)
    }

    /// The routes that send a credential somewhere.
    fn routes_with(&self, key: &CredentialKey) -> impl Iterator<Item = &RoutedApi<'a>> {
        self.routes
            .iter()
            .filter(move |route| route.api.is_some() && route.keys.contains(key))
    }

    fn route(&self, name: &Name) -> Option<&RoutedApi<'a>> {
        self.routes.iter().find(|routed| routed.route.name == *name)
    }

    fn has_base_url_at_vendor(&self) -> bool {
        self.base_url.as_ref().is_some_and(|api| !api.is_gateway)
    }

    /// Whether the base URL replaces the vendor, and no route leads programs to it.
    pub(crate) fn has_unrouted_gateway(&self) -> bool {
        let is_gateway = self.base_url.as_ref().is_some_and(|api| api.is_gateway);
        is_gateway && self.routes.is_empty() && !self.allows_vendor()
    }

    /// The base URL, if it is on loopback and the server of the credential `key`.
    pub fn local_gateway(&self, key: &CredentialKey) -> Option<Binding> {
        let address = self.base_url.as_ref()?.addresses.first()?;
        let key = &key.base();
        let is_server = is_loopback(&address.host)
            && self.profile?.endpoints.iter().all(|e| e.policy.is_empty())
            && self.is_for_base_url(key, address)
            && self.includes(&self.server_of(key), address);
        is_server.then(|| address.clone())
    }

    /// Whether there is no endpoint at which placeholders could be replaced.
    pub(crate) fn has_no_endpoint(&self) -> bool {
        self.endpoints.is_empty() && self.base_endpoint.is_none()
    }

    /// The endpoints of the profile, whether or not they are withheld from a credential.
    pub(crate) fn possible_endpoints(&self) -> &[Binding] {
        &self.endpoints
    }

    /// Whether the operator has allowed the vendor's endpoints for all credentials.
    fn allows_vendor(&self) -> bool {
        self.allows_vendor == Some(true)
    }
}

impl ModelApi {
    /// The API at `urls`. It counts as a gateway if the operator entered the address
    /// (`is_entered`), and none of its hosts is the vendor's.
    fn at(urls: &[&str], is_entered: bool, vendor: &[Binding]) -> Self {
        let addresses = Vec::from_iter(urls.iter().filter_map(|url| Binding::below(url)));
        let is_at_vendor = addresses.iter().any(|address| has_host(vendor, address));
        Self {
            addresses,
            is_gateway: is_entered && !is_at_vendor,
        }
    }
}

impl From<&ServerHost> for Binding {
    fn from(ServerHost { host, port }: &ServerHost) -> Self {
        Self {
            host: host.clone(),
            port: *port,
            path: String::new(),
            body_rewrite: false,
            refused_statuses: Vec::new(),
        }
    }
}

impl From<&Binding> for ServerHost {
    fn from(binding: &Binding) -> Self {
        Self {
            host: binding.host.clone(),
            port: binding.port,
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

/// The name of the [setting](SERVER_PREFIX) with the server of a credential.
pub fn server_setting(key: &CredentialKey) -> String {
    format!("{SERVER_PREFIX}{key}")
}

/// The profile of a provider: an imported one, or else the built-in one.
fn profile_in<'a>(
    state: &'a State,
    catalog: &'a Catalog,
    provider: &Provider,
) -> Option<&'a Profile> {
    let id = ProfileId::new(provider.kind.as_str()).ok();
    let custom = id.and_then(|id| state.custom_profile(&provider.workspace, &id));
    catalog.profile_for(&provider.kind, custom.map(|custom| &**custom))
}

pub(crate) fn refreshes_of<'a>(credentials: impl Iterator<Item = &'a Credential>) -> Refreshes<'a> {
    credentials
        .filter_map(|credential| {
            Some((
                credential.id.key.base(),
                &*credential.refresh.as_ref()?.config,
            ))
        })
        .collect()
}

fn has_host(bindings: &[Binding], address: &Binding) -> bool {
    bindings.iter().any(|binding| binding.has_host_of(address))
}

/// The HTTPS URL with the host and the port of `address`.
pub fn origin_of(address: &Binding) -> String {
    format!("https://{}", authority_of(address))
}

/// The host of `address`, with its port unless that is 443.
fn authority_of(address: &Binding) -> String {
    let authority = Binding {
        path: String::new(),
        ..address.clone()
    };
    authority.to_string().trim_end_matches(":443").to_owned()
}

/// The endpoint that a URL in the settings adds to the profile's `endpoints`, if any.
fn added_endpoint(profile: Option<&Profile>, url: &str, endpoints: &[Binding]) -> Option<Binding> {
    // Only routes check the network of a plain HTTP address. An endpoint on loopback would open a
    // local server's whole port to isolated programs.
    let address = Binding::below(url)?;
    if !url.starts_with("https://") || is_loopback(&address.host) || address.host.contains('*') {
        return None;
    }

    // A profile's limits on paths and requests would not apply to the new endpoint.
    let has_limits = profile
        .iter()
        .flat_map(|profile| &profile.endpoints)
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
