//! Decides the servers of a provider's credentials while a change is planned.
//!
//! One rule covers every kind of change: a credential keeps those hosts of its server that the
//! inference still gives it, and gains only what the change names for it.
//!
//! The gateway applies each step of a change to a `Draft`, a copy of the provider and its routes,
//! and then stores the servers that differ. The *inference* (`inference.rs`) derives a server from
//! the settings and the routes alone, which are its *evidence*. The [parent module](super) explains
//! the other terms.

use std::collections::{BTreeMap, BTreeSet};

use super::inference::with_hosts;
use super::{ProviderDestinations, Refreshes, has_host, profile_in, refreshes_of, server_setting};
use crate::command::{Command, SetServers};
use crate::id::{CredentialKey, Name};
use crate::key_server::{KeyServer, KeyServers, ServerChanges};
use crate::profile::Profile;
use crate::profile::binding::Binding;
use crate::profile::catalog::Catalog;
use crate::provider::{Provider, Route};
use crate::state::State;
use crate::version::Feature;

/// A provider with its routes, as they will be after the steps that were planned so far.
#[derive(Clone)]
pub struct Draft<'a> {
    catalog: &'a Catalog,
    profile: Option<&'a Profile>,
    provider: Provider,
    refreshes: Refreshes<'a>,
    routes: Vec<Route>,
    /// False for a connector, and below feature level 9. The provider then has no stored servers,
    /// and each reader infers them.
    stores_servers: bool,
}

/// What a change of a provider says about single credentials.
#[derive(Default)]
pub struct Supplied {
    /// They get another value, or another source of values.
    pub values: BTreeSet<CredentialKey>,
    /// The operator has given their setting `server.KEY`, even if it is stored already.
    pub servers: BTreeSet<CredentialKey>,
    /// Whether the change also declares routes, as a file does.
    pub has_routes: bool,
    /// Whether it has a base URL at the vendor that is stored as other settings, such as a region.
    pub has_unfolded_url: bool,
}

impl<'a> Draft<'a> {
    /// Starts from `provider` with its profile, refreshes and routes in `state`. A credential from
    /// before feature level 9 gets the server that is inferred from these.
    pub fn in_state(state: &'a State, catalog: &'a Catalog, provider: &Provider) -> Self {
        let credentials = state.credentials_of(provider).map(|stored| &**stored);
        let mut draft = Self {
            catalog,
            profile: profile_in(state, catalog, provider),
            provider: provider.clone(),
            refreshes: refreshes_of(credentials),
            routes: state.routes_of(provider).cloned().collect(),
            // The hosts of a connector can differ between its users, and come with their logins.
            stores_servers: state.has(Feature::StoredServers) && provider.is_plain(),
        };

        if draft.stores_servers {
            let view = draft.destinations();
            let keys = provider.credentials.iter();
            let servers = keys.map(|key| (key.clone(), view.server_of(key).into_owned()));
            draft.provider.servers = servers.collect();
        }
        draft
    }

    /// The provider so far.
    pub fn provider(&self) -> &Provider {
        &self.provider
    }

    /// Its routes so far.
    pub fn routes(&self) -> &[Route] {
        &self.routes
    }

    /// How its credentials are minted.
    pub fn refreshes(&self) -> &Refreshes<'a> {
        &self.refreshes
    }

    /// Whether a profile describes its type.
    pub fn has_profile(&self) -> bool {
        self.profile.is_some()
    }

    /// Whether the provider gets stored servers.
    pub fn stores_servers(&self) -> bool {
        self.stores_servers
    }

    /// What bundles would contain.
    pub fn destinations(&self) -> ProviderDestinations<'_> {
        ProviderDestinations::new(
            self.catalog,
            self.profile,
            &self.provider,
            self.refreshes.clone(),
            &self.routes,
        )
    }

    /// The servers that differ from the `stored` ones.
    pub fn changed_servers(&self, stored: &KeyServers) -> ServerChanges {
        let mut changes = ServerChanges::new();
        for key in &self.provider.credentials {
            let server = self.provider.servers.get(key);
            if server != stored.get(key) {
                changes.insert(key.clone(), server.cloned());
            }
        }
        changes
    }

    /// Whether the decided servers have to be written. They need not be if readers get the same
    /// result from the `stored` ones, inferring those that are missing.
    pub fn differs_from(&self, stored: &KeyServers) -> bool {
        let mut unchanged = self.clone();
        unchanged.provider.servers = stored.clone();
        let view = unchanged.destinations();
        self.provider.credentials.iter().any(|key| {
            let decided = self.provider.servers.get(key);
            decided.is_some_and(|server| *server != *view.server_of(key))
        })
    }

    /// The command that stores `servers`, unless there are none.
    pub fn command(&self, servers: ServerChanges) -> Option<Command> {
        let provider = self.provider.id;
        (!servers.is_empty()).then_some(Command::SetServers(SetServers { provider, servers }))
    }

    /// Replaces the provider's settings, credentials and refreshes with those after the change, and
    /// decides the server of each credential again.
    pub fn change_provider(
        &mut self,
        config: &BTreeMap<String, String>,
        credentials: Vec<CredentialKey>,
        refreshes: Refreshes<'a>,
        supplied: &Supplied,
    ) {
        let before = self.clone();
        self.provider.config.clone_from(config);
        self.provider.credentials = credentials;
        self.refreshes = refreshes;

        // As in `apply`, a route keeps its credential unless the only one is exchanged.
        let old_keys = &before.provider.credentials;
        let is_exchange = old_keys.len() == 1 && self.provider.credentials.len() == 1;
        if !is_exchange && old_keys.first() != self.provider.credentials.first() {
            for route in &mut self.routes {
                if route.credential.is_none() {
                    route.credential = old_keys.first().cloned();
                    route.is_pinned = route.credential.is_some();
                }
            }
        }

        // Routes in conflict are no evidence. Neither are those with their own URL if the only key
        // is exchanged for that of another server, because their URLs were meant for the old key.
        let mut ignored = before.withheld_routes();
        let returns_to_vendor = self.returns_only_key_to_vendor(&before, supplied);
        if returns_to_vendor || self.moves_only_key(&before, supplied) {
            let with_url = self.routes.iter().filter(|r| r.upstream.url.is_some());
            ignored.extend(with_url.map(|route| route.name.clone()));
        }
        let old_evidence = before.evidence(|route| !ignored.contains(&route.name));
        let old_view = old_evidence.destinations();
        // The closure returns the new server of each credential. `old` is its server so far, and
        // `view` infers servers from the changed provider, as `old_view` does from the former one.
        self.decide(&ignored, |view, key, old| {
            // A new URL in `server.KEY` replaces the old server.
            let setting = server_setting(key);
            let url = config.get(&setting);
            if let Some(url) = url
                && before.provider.config.get(&setting) != Some(url)
            {
                // The URL of a route was named for the present value, and counts as long as that stays.
                let keeps_value = old.is_some() && !supplied.values.contains(key);
                let counts = |route: &Route| keeps_value && route.upstream.url.is_some();
                return view.server_with_routes(key, url, counts);
            }

            // A new credential, or a key that returns to the vendor, gets the inferred server.
            let inferred = view.infer_server(key);
            let Some(old) = old.filter(|_| !returns_to_vendor) else {
                return inferred;
            };

            // Any other keeps the hosts that are still inferred. It gains those that are inferred
            // only because of this change.
            let mut server = view.intersection(old, &inferred);
            if *config != before.provider.config || supplied.values.contains(key) {
                let mut gained = difference(&inferred, &old_view.infer_server(key));

                // The provider's address says nothing about a key that has its own.
                if let Some(url) = url {
                    let own_server = view.server_with_routes(key, url, |_| true);
                    gained = view.intersection(&gained, &own_server);
                }
                server.extend(gained);
            }

            // Giving `server.KEY` again, even unchanged, adds all hosts that it stands for now.
            if let Some(url) = url.filter(|_| supplied.servers.contains(key)) {
                server.extend(view.server_at_url(key, url));
            }
            server
        });
    }

    /// Whether the provider's only credential gets a new value, and the settings name a new host for
    /// it. The URLs of its routes are then those of the old value.
    fn moves_only_key(&self, before: &Self, supplied: &Supplied) -> bool {
        let [key] = self.provider.credentials.as_slice() else {
            return false;
        };
        if !supplied.values.contains(key) || self.provider.config == before.provider.config {
            return false;
        }

        let by_settings = |draft: &Self| draft.evidence(|_| false).destinations().infer_server(key);
        let gained = difference(&by_settings(self), &by_settings(before));
        !gained.hosts.is_empty()
    }

    /// Whether the provider's only credential was a gateway's, and gets a new value together with a
    /// base URL at the vendor. The settings alone gave it the vendor before too, so
    /// [`moves_only_key`](Self::moves_only_key) does not notice this.
    fn returns_only_key_to_vendor(&self, before: &Self, supplied: &Supplied) -> bool {
        let [key] = self.provider.credentials.as_slice() else {
            return false;
        };
        // A file that still declares the gateway's route says that the new value is for both.
        if !supplied.values.contains(key) || supplied.has_routes {
            return false;
        }

        let old = before.destinations();
        let names_vendor = |view: &ProviderDestinations<'_>| {
            view.base_url.as_ref().is_some_and(|api| !api.is_gateway)
        };
        // An unfolded URL is not stored, so only the settings show whether it is a new one.
        let is_unfolded_anew =
            supplied.has_unfolded_url && self.provider.config != before.provider.config;
        old.withholds(key)
            && !names_vendor(&old)
            && (is_unfolded_anew || names_vendor(&self.destinations()))
    }

    /// Replaces the route `name` with `new`, whose credentials gain the route's address. Without
    /// `new`, the route is deleted or goes to another provider.
    ///
    /// Returns the settings that have to be stored with this change, so that an export keeps each
    /// credential at its server (see `portable.rs`).
    pub fn change_route(
        &mut self,
        name: &Name,
        new: Option<Route>,
        state: &State,
    ) -> BTreeMap<String, String> {
        let mut withheld = self.withheld_routes();
        let settings = self
            .evidence(|route| !withheld.contains(&route.name))
            .destinations()
            .settings_to_keep(name, new.as_ref(), state.has(Feature::CredentialServers));
        self.provider.config.extend(settings.clone());

        self.routes.retain(|route| route.name != *name);
        self.routes.extend(new);
        withheld.remove(name);
        self.decide(&withheld, |view, key, old| {
            let mut server = view.remaining_server(key, old);
            let named = view.route(name).filter(|routed| routed.keys.contains(key));
            if let Some(api) = named.and_then(|routed| routed.api.as_ref()) {
                server.extend(view.server_at_api(key, api));
            }
            server
        });
        settings
    }

    /// Decides the server of `key` again as if it had only the `declared` routes, those that are
    /// part of the change. It loses the hosts that only its other routes name. Does nothing unless
    /// a declared route sends it.
    pub fn limit_to_routes(&mut self, key: &CredentialKey, declared: &BTreeSet<Name>) {
        let mut ignored = self.withheld_routes();
        let view = self.destinations();
        let (declared_routes, other_routes): (Vec<_>, Vec<_>) = view
            .routes_with(key)
            .map(|routed| routed.route.name.clone())
            .partition(|name| declared.contains(name));
        if declared_routes.is_empty() {
            return;
        }

        ignored.extend(other_routes);
        self.decide(&ignored, |view, each_key, old| match old {
            Some(old) if each_key != key => old.clone(),
            Some(_) | None => view.remaining_server(each_key, old),
        });
    }

    /// Replaces the profile. It defines the hosts of the vendor and of the provider's own server,
    /// but cannot make the key of another server the vendor's.
    pub fn change_profile(&mut self, profile: &'a Profile) {
        let before = self.clone();
        let old_view = before.destinations();
        self.profile = Some(profile);

        self.decide(&before.withheld_routes(), |view, key, old| {
            // The provider's address says nothing about a key that has its own.
            let mut inferred = view.infer_server(key);
            if let Some(url) = before.provider.config.get(&server_setting(key)) {
                let mut own_server = view.server_with_routes(key, url, |_| true);
                own_server.extend(old.cloned().unwrap_or_default());
                inferred = view.intersection(&inferred, &own_server);
            }

            // Follow the inference, unless that would turn a list of hosts into the vendor.
            let Some(old) = old.filter(|old| inferred.is_vendor && !old.is_vendor) else {
                return inferred;
            };

            // A key that had all endpoints of the profile, and still has them, also gets new ones.
            let old_endpoints = old_view.endpoints_of(old);
            let has_all_endpoints = !old_endpoints.is_empty()
                && old_view.endpoints.iter().all(|endpoint| {
                    old_endpoints.contains(endpoint) && has_host(&view.endpoints, endpoint)
                });
            if has_all_endpoints {
                inferred
            } else {
                old.clone()
            }
        });
    }

    /// The routes whose address is not the stored server of their credentials. The inference must
    /// ignore them, or a later change could make them work again by accident.
    pub fn withheld_routes(&self) -> BTreeSet<Name> {
        let view = self.destinations();
        let withheld = view.routes.iter().filter(|r| r.conflict.is_some());
        withheld.map(|routed| routed.route.name.clone()).collect()
    }

    /// A copy on which to run the inference: it has no stored servers, and only the routes for
    /// which `counts` is true.
    fn evidence(&self, counts: impl Fn(&Route) -> bool) -> Self {
        let mut copy = self.clone();
        copy.provider.servers = KeyServers::default();
        copy.routes.retain(counts);
        copy
    }

    /// Sets the server of each credential to the result of `rule`. Its arguments are the
    /// destinations as inferred without the `ignored` routes, the credential, and its server so
    /// far.
    fn decide(
        &mut self,
        ignored: &BTreeSet<Name>,
        rule: impl Fn(&ProviderDestinations<'_>, &CredentialKey, Option<&KeyServer>) -> KeyServer,
    ) {
        if !self.stores_servers {
            return;
        }
        let evidence = self.evidence(|route| !ignored.contains(&route.name));
        let view = evidence.destinations();

        let old = &self.provider.servers;
        let keys = self.provider.credentials.iter();
        self.provider.servers = keys
            .map(|key| (key.clone(), rule(&view, key, old.get(key))))
            .collect();
    }
}

impl ProviderDestinations<'_> {
    /// The server at `url`, and those of the key's routes that count.
    fn server_with_routes(
        &self,
        key: &CredentialKey,
        url: &str,
        counts: impl Fn(&Route) -> bool,
    ) -> KeyServer {
        let mut server = self.server_at_url(key, url);
        let routes = self.routes_with(key).filter(|routed| counts(routed.route));
        for api in routes.flat_map(|routed| &routed.api) {
            server.extend(self.server_at_api(key, api));
        }
        server
    }

    /// The part of the server `old` that is still inferred for the credential. Without `old`, the
    /// whole inferred server.
    fn remaining_server(&self, key: &CredentialKey, old: Option<&KeyServer>) -> KeyServer {
        let inferred = self.infer_server(key);
        match old {
            Some(old) => self.intersection(old, &inferred),
            None => inferred,
        }
    }

    fn intersection(&self, a: &KeyServer, b: &KeyServer) -> KeyServer {
        let mut hosts = Vec::from_iter(a.hosts.iter().chain(&b.hosts).map(Binding::from));
        hosts.retain(|host| self.includes(a, host) && self.includes(b, host));
        KeyServer {
            is_vendor: a.is_vendor && b.is_vendor,
            ..with_hosts(&hosts)
        }
    }
}

/// What `new` has, and `old` lacks.
fn difference(new: &KeyServer, old: &KeyServer) -> KeyServer {
    let mut hosts = new.hosts.clone();
    hosts.retain(|host| !old.hosts.contains(host));
    KeyServer {
        is_vendor: new.is_vendor && !old.is_vendor,
        hosts,
    }
}
