//! Decides the servers of a provider's credentials while a change is planned.
//!
//! A credential keeps those hosts of its server that the inference still gives it, and gains only
//! what the change names for it. A new value that comes with a new host belongs to exactly the hosts
//! that are named with it (`new_value.rs`).
//!
//! The gateway applies each step of a change to a `Draft`, a copy of the provider and its routes,
//! and then stores the servers that differ. The *inference* (`inference.rs`) derives a server from
//! the settings and the routes alone, which are its *evidence*. The [parent module](super) explains
//! the other terms.

use std::collections::{BTreeMap, BTreeSet};

use super::inference::with_hosts;
use super::new_value::{Remark, Supplied, ValueChange};
use super::{
    ModelApi, ProviderDestinations, Refreshes, has_host, profile_in, refreshes_of, server_setting,
};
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
    pub(super) profile: Option<&'a Profile>,
    pub(super) provider: Provider,
    refreshes: Refreshes<'a>,
    pub(super) routes: Vec<Route>,
    /// False for a connector, and below feature level 9. The provider then has no stored servers,
    /// and each reader infers them.
    stores_servers: bool,
}

/// The settings, credentials and refreshes that a provider has after a change.
#[derive(Clone)]
pub struct ProviderEdit<'a> {
    /// All of its settings.
    pub config: BTreeMap<String, String>,
    /// All of its credentials, in order.
    pub credentials: Vec<CredentialKey>,
    /// How those are minted.
    pub refreshes: Refreshes<'a>,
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

    /// Applies a complete change of the provider, and decides the server of each credential.
    /// `set_routes` applies the routes of the change with [`change_route`](Self::change_route), and
    /// returns the names of all that it declares, including the unchanged ones.
    pub fn change_provider(
        &mut self,
        edit: ProviderEdit<'a>,
        supplied: &Supplied,
        set_routes: impl FnOnce(&mut Self) -> BTreeSet<Name>,
    ) -> Vec<Remark> {
        let before = self.clone();
        self.change_settings(edit, supplied);
        let declared = set_routes(self);

        let (changes, mut remarks) = self.classify_values(&before, supplied, &declared);
        let stopped = &self.withheld_routes() & &declared;
        let mut limited = BTreeSet::new();
        for (key, change) in changes {
            match change {
                // The server is the one that the settings and the routes have just decided.
                ValueChange::SameValue | ValueChange::NothingNamed => {}
                ValueChange::Rotation(named) => self.rotate(&key, named, &before),
                ValueChange::Move(named) => {
                    remarks.extend(self.move_to(&key, named, supplied));
                    limited.insert(key);
                }
            }
        }

        // A route that works again has the same effect on the other credentials as a new one.
        if !stopped.is_subset(&self.withheld_routes()) {
            limited.extend(self.provider.credentials.iter().cloned());
        }
        self.limit_to_inference(&limited);
        remarks
    }

    /// Replaces the provider's settings, credentials and refreshes. Each credential follows the
    /// settings that have changed. This is the first step of
    /// [`change_provider`](Self::change_provider).
    pub fn change_settings(&mut self, edit: ProviderEdit<'a>, supplied: &Supplied) {
        let before = self.clone();
        let config = &edit.config;
        self.provider.config.clone_from(config);
        self.provider.credentials = edit.credentials;
        self.refreshes = edit.refreshes;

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

        let ignored = before.withheld_routes();
        let old_evidence = before.evidence(|route| !ignored.contains(&route.name));
        let old_view = old_evidence.destinations();
        // The closure returns the new server of each credential. `old` is its server so far, and
        // `view` infers servers from the changed provider, as `old_view` does from the former one.
        self.decide(&ignored, |view, key, old| {
            // A new URL in `server.KEY` replaces the old server, but not the routes with their own
            // URL.
            let setting = server_setting(key);
            let url = config.get(&setting);
            if let Some(url) = url
                && before.provider.config.get(&setting) != Some(url)
            {
                let counts = |route: &Route| old.is_some() && route.upstream.url.is_some();
                return view.server_with_routes(key, url, counts);
            }

            let inferred = view.infer_server(key);
            let Some(old) = old else {
                return inferred;
            };

            // A new value gets the hosts that its profile has kept from the old one.
            let is_new_value = supplied.values.contains(key);
            let follows_profile = supplied.has_profile && is_new_value && url.is_none();
            if follows_profile && view.includes_all(&inferred, old) {
                return inferred;
            }

            // Any other keeps the hosts that are still inferred. It gains those that are inferred
            // only because of this change.
            let mut server = view.remaining_server(key, Some(old), &before.provider.servers);
            if *config != before.provider.config || is_new_value {
                let mut gained = difference(&inferred, &old_view.infer_server(key));

                // The provider's address says nothing about a key that has its own.
                if let Some(url) = url {
                    let own_server = view.server_with_routes(key, url, |_| true);
                    gained = view.intersection(&gained, &own_server);
                }
                server.extend(gained);
            }

            // A command that gives `server.KEY` again adds all hosts that it stands for now. A file
            // repeats its settings in every run, so there it says nothing new.
            if let Some(url) = url
                && supplied.restates_server(key)
            {
                server.extend(view.server_at_url(key, url));
            }
            server
        });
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
        let settings = self.settings_for_route_change(name, new.as_ref(), state);
        self.provider.config.extend(settings.clone());

        let mut withheld = self.withheld_routes();
        self.routes.retain(|route| route.name != *name);
        self.routes.extend(new);
        withheld.remove(name);

        let servers = self.provider.servers.clone();
        self.decide(&withheld, |view, key, old| {
            let mut server = view.remaining_server(key, old, &servers);
            let named = view.route(name).filter(|routed| routed.keys.contains(key));
            if let Some(api) = named.and_then(|routed| routed.api.as_ref()) {
                server.extend(view.server_at_api(key, api));

                // A base URL at the vendor may be left from an earlier key, so it does not keep a
                // static one there that gets its first gateway.
                let is_new = old.is_some_and(|old| view.foreign_address(old, api).is_some());
                let is_static = !view.refreshes.contains_key(key);
                if api.is_gateway && is_new && is_static && view.has_base_url_at_vendor() {
                    let mut of_routes = KeyServer::default();
                    for api in view.own_apis(key) {
                        of_routes.extend(view.server_at_api(key, &api));
                    }
                    server = view.intersection(&server, &of_routes);
                }
            }
            server
        });
        settings
    }

    /// Replaces a route by one with the same address and credentials, and changes no server.
    pub fn edit_route(&mut self, new: Route) {
        self.routes.retain(|route| route.name != new.name);
        self.routes.push(new);
    }

    /// Takes from each of the `keys` the hosts that the inference does not give it, such as a
    /// resource in the settings when all of its routes lead to a gateway.
    fn limit_to_inference(&mut self, keys: &BTreeSet<CredentialKey>) {
        if keys.is_empty() {
            return;
        }
        let servers = self.provider.servers.clone();
        self.decide(&self.withheld_routes(), |view, key, old| match old {
            Some(old) if !keys.contains(key) => old.clone(),
            Some(_) | None => view.remaining_server(key, old, &servers),
        });
    }

    /// The part of a credential's server that it also has in `other`.
    pub fn server_shared_with(&self, other: &Self, key: &CredentialKey) -> KeyServer {
        let (view, other_view) = (self.destinations(), other.destinations());
        view.intersection(&view.server_of(key), &other_view.server_of(key))
    }

    /// Replaces the profile. It defines the hosts of the vendor and of the provider's own server,
    /// but cannot make the key of another server the vendor's.
    ///
    /// The `replaced` credentials get a new value right afterwards. If the profile moves them to
    /// other hosts, those are meant for the new value, so the present one does not get them.
    pub fn change_profile(&mut self, profile: &'a Profile, replaced: &BTreeSet<CredentialKey>) {
        let before = self.clone();
        self.follow_profile(profile);
        if !self.stores_servers || replaced.is_empty() {
            return;
        }

        let (old_view, view) = (before.destinations(), self.destinations());
        let mut held = ServerChanges::new();
        for pair in view.changes_since(&old_view) {
            // A route with its own URL can keep the key at a host that the profile has left.
            let old = old_view.for_key(&pair.key);
            let has_left = (old.endpoints.iter())
                .any(|at| has_host(&old_view.endpoints, at) && !has_host(&view.endpoints, at));
            let is_move = !pair.added.is_empty() && (has_left || !pair.removed.is_empty());
            if replaced.contains(&pair.key) && is_move {
                let mut hosts = old.all();
                hosts.retain(|host| !has_host(&pair.removed, host));
                held.insert(pair.key, Some(with_hosts(&hosts)));
            }
        }
        self.provider.servers = self.provider.servers.changed(held);
    }

    fn follow_profile(&mut self, profile: &'a Profile) {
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

            // A host that a new value has left stays in the settings, so it is still inferred.
            if let Some(old) = old {
                let former = old_view.infer_server(key);
                inferred.hosts.retain(|host| {
                    !former.hosts.contains(host) || old_view.includes(old, &host.into())
                });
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
    /// which `counts` is true. A stopped route still names the server of its unchanged keys.
    pub(super) fn evidence(&self, counts: impl Fn(&Route) -> bool) -> Self {
        let mut copy = self.clone();
        let view = self.destinations();
        copy.provider
            .config
            .extend(view.settings_of_stopped_vendor_routes());
        copy.provider
            .config
            .extend(view.settings_of_stopped_routes());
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
    /// whole inferred server. `servers` are those of all credentials so far.
    fn remaining_server(
        &self,
        key: &CredentialKey,
        old: Option<&KeyServer>,
        servers: &KeyServers,
    ) -> KeyServer {
        let mut inferred = self.infer_server(key);
        let Some(old) = old else {
            return inferred;
        };
        if let Some(gateway) = self.gateway_named_for(key, servers) {
            inferred.extend(with_hosts(&gateway.addresses));
        }
        self.intersection(old, &inferred)
    }

    /// The gateway at the base URL, if the credential is there, and not by a mere assumption: its
    /// setting `server.KEY` agrees, or the base URL can be meant for no other credential. The
    /// credential then stays there while a route sends it elsewhere.
    pub(super) fn gateway_named_for(
        &self,
        key: &CredentialKey,
        servers: &KeyServers,
    ) -> Option<&ModelApi> {
        let gateway = self.base_url.as_ref().filter(|api| api.is_gateway)?;
        let is_there = |key: &CredentialKey| {
            let server = servers.get(key);
            server.is_some_and(|server| self.foreign_address(server, gateway).is_none())
        };
        let is_named = match self.provider.config.get(&server_setting(key)) {
            Some(url) => self.includes_url(&with_hosts(&gateway.addresses), url),
            None => {
                let mut all = self.provider.credentials.iter();
                all.all(|other| other == key || !is_there(other))
            }
        };
        (is_named && is_there(key)).then_some(gateway)
    }

    pub(super) fn intersection(&self, a: &KeyServer, b: &KeyServer) -> KeyServer {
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
