//! A copy of a provider and its routes, on which a change is tried out.
//!
//! The gateway edits a `Draft`, lets `decision.rs` decide its servers, and stores those that differ.
//! The [parent module](super) explains the terms.

use std::collections::{BTreeMap, BTreeSet};

use super::inference::with_hosts;
use super::{
    ALLOW_VENDOR_HOSTS, ProviderDestinations, Refreshes, SERVER_PREFIX, has_host, profile_in,
    refreshes_of,
};
use crate::command::{Command, SetServers};
use crate::id::{CredentialKey, Name};
use crate::key_server::{KeyServer, KeyServers, ServerChanges};
use crate::profile::Profile;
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

    /// Replaces the provider's settings, credentials and refreshes, and changes no server.
    pub fn edit(&mut self, edit: ProviderEdit<'a>) {
        // As in `apply`, a route keeps its credential unless the only one is exchanged.
        let old_keys = &self.provider.credentials;
        let is_exchange = old_keys.len() == 1 && edit.credentials.len() == 1;
        if !is_exchange && old_keys.first() != edit.credentials.first() {
            for route in &mut self.routes {
                if route.credential.is_none() {
                    route.credential = old_keys.first().cloned();
                    route.is_pinned = route.credential.is_some();
                }
            }
        }

        self.provider.config = edit.config;
        self.provider.credentials = edit.credentials;
        self.refreshes = edit.refreshes;
    }

    /// Replaces or removes the route `name`, and changes no server.
    pub fn edit_route(&mut self, name: &Name, new: Option<Route>) {
        self.routes.retain(|route| route.name != *name);
        self.routes.extend(new);
    }

    /// Removes a setting, and changes no server.
    pub fn remove_setting(&mut self, name: &str) {
        self.provider.config.remove(name);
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
        if !self.stores_servers {
            return;
        }

        let stopped = before.withheld_routes();
        let [former, description] =
            [&before, &*self].map(|draft| draft.description(|r| !stopped.contains(&r.name)));
        let (former, view) = (former.destinations(), description.destinations());
        let servers = &before.provider.servers;

        let follow = |key: &CredentialKey| {
            let old = old_view.server_of(key).into_owned();
            let former = former.described_server(key, servers);
            if !old_view.includes_all(&former, &old) {
                return old;
            }

            // The provider's address says nothing about a key that has its own.
            let mut inferred = view.described_server(key, servers);
            if let Some(mut own) = view.own_server(key) {
                own.extend(old.clone());
                inferred = view.intersection(&inferred, &own);
            }

            // A host that a new value has left stays in the settings, so it is still inferred.
            inferred.hosts.retain(|host| {
                !former.hosts.contains(host) || old_view.includes(&old, &host.into())
            });

            // A list of hosts becomes the vendor only if it had all endpoints, and still has them.
            let old_endpoints = old_view.endpoints_of(&old);
            let has_all_endpoints = !old_endpoints.is_empty()
                && old_view.endpoints.iter().all(|endpoint| {
                    old_endpoints.contains(endpoint) && has_host(&view.endpoints, endpoint)
                });
            if inferred.is_vendor && !old.is_vendor && !has_all_endpoints {
                return old;
            }
            inferred
        };
        let keys = before.provider.credentials.iter();
        self.provider.servers = keys.map(|key| (key.clone(), follow(key))).collect();
    }

    /// The routes whose address is not the stored server of their credentials.
    pub fn withheld_routes(&self) -> BTreeSet<Name> {
        let view = self.destinations();
        let withheld = view.routes.iter().filter(|r| r.conflict.is_some());
        withheld.map(|routed| routed.route.name.clone()).collect()
    }

    /// A copy without stored servers, and with only the routes for which `counts` is true.
    pub(super) fn description(&self, counts: impl Fn(&Route) -> bool) -> Self {
        let mut copy = self.clone();
        copy.provider.servers = KeyServers::default();
        copy.routes.retain(counts);
        copy
    }

    /// The server of a credential for which only the provider's address counts.
    pub(super) fn address(&self, key: &CredentialKey) -> KeyServer {
        let mut copy = self.description(|_| false);
        let config = &mut copy.provider.config;
        config.retain(|name, _| !name.starts_with(SERVER_PREFIX) && name != ALLOW_VENDOR_HOSTS);
        copy.destinations().infer_server(key)
    }
}
