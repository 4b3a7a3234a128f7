//! Decides the server of a credential that gets a new value, or a new source of values.
//!
//! A new value that comes with a new host belongs to exactly the hosts that its change *names*. Any
//! other is a rotation, which stops no route. A change names for a credential:
//!
//! - the address of each declared route that sends it, even an unchanged one;
//! - its setting `server.KEY`, which outranks the unchanged routes if it has a new host;
//! - each address of the provider that it gives, unless that is meant for another credential.
//!
//! Scripts and files repeat their settings with each rotation, so a setting that keeps its host
//! counts only if no route and no other setting shows where the credential belongs. The
//! [parent module](super) explains the other terms.

use std::collections::BTreeSet;

use super::inference::with_hosts;
use super::{ALLOW_VENDOR_HOSTS, Draft, SERVER_PREFIX, has_host, origin_of, server_setting};
use crate::id::{CredentialKey, Name};
use crate::key_server::{KeyServer, KeyServers};
use crate::profile::binding::Binding;
use crate::profile::{Format, Profile};
use crate::provider::Route;

/// What the request for a change of a provider contains.
#[derive(Default)]
pub struct Supplied {
    /// The credentials that get another value, or another source of values.
    pub values: BTreeSet<CredentialKey>,
    /// The credentials for which it has a value or a source, even if that is stored already.
    pub given: BTreeSet<CredentialKey>,
    /// The names of the settings that it gives a value, even if that is stored already.
    pub settings: BTreeSet<String>,
    /// Whether it has a base URL at the vendor that is stored as other settings, such as a region.
    pub has_unfolded_url: bool,
    /// Whether it comes from the files of `evermint apply`.
    pub is_declaration: bool,
    /// Whether those files also declare the provider's profile.
    pub has_profile: bool,
}

impl Supplied {
    /// Whether a command, as opposed to a file, gives the setting `server.KEY`.
    pub fn restates_server(&self, key: &CredentialKey) -> bool {
        !self.is_declaration && self.has_server(key)
    }

    fn has_server(&self, key: &CredentialKey) -> bool {
        self.settings.contains(&server_setting(key))
    }
}

/// Something about the server of a new value that the operator may not expect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remark {
    /// The setting `server.KEY` named the server of the old value, and is removed with it.
    SettingRemoved(CredentialKey),
    /// The new value has left the provider's base URL, so `server.KEY` is set to this URL.
    SettingAdded(CredentialKey, String),
    /// The change repeats `server.KEY`, but its routes lead to another server.
    SettingIgnored(CredentialKey),
    /// The change gives the provider's address, which is taken to be that of another credential.
    AddressIgnored(CredentialKey),
}

/// What a change means for one credential.
pub(super) enum ValueChange {
    /// It keeps its value, or is a new credential that has all named hosts.
    SameValue,
    /// It gets a new value, for which the change names no host.
    NothingNamed,
    /// It gets a new value for hosts that it has already.
    Rotation(KeyServer),
    /// It gets a new value together with a new host, or with a setting whose host has changed.
    Move(KeyServer),
}

/// The hosts that a change names for one credential.
#[derive(Default)]
struct Named {
    server: KeyServer,
    /// Whether the credential lacks one of them, or a changed setting names it.
    is_move: bool,
    /// Whether the provider's address may have been meant for it, but is not among them.
    ignores_address: bool,
}

/// An address of the provider, as a change gives it.
struct Address {
    server: KeyServer,
    has_new_host: bool,
}

impl Draft<'_> {
    /// Classifies each credential, after the settings and the `declared` routes have been applied.
    pub(super) fn classify_values(
        &self,
        before: &Self,
        supplied: &Supplied,
        declared: &BTreeSet<Name>,
    ) -> (Vec<(CredentialKey, ValueChange)>, Vec<Remark>) {
        let (mut changes, mut remarks) = (Vec::new(), Vec::new());
        if !self.stores_servers() {
            return (changes, remarks);
        }

        for key in &self.provider.credentials {
            let is_new_value = match before.provider.servers.get(key) {
                Some(_) => supplied.values.contains(key),
                None => {
                    self.has_earlier_routes(key, declared)
                        || self.has_vendor_url_beside_gateway(key, declared)
                }
            };
            if !is_new_value {
                changes.push((key.clone(), ValueChange::SameValue));
                continue;
            }

            let named = self.named_for(key, before, supplied, declared);
            if named.ignores_address {
                remarks.push(Remark::AddressIgnored(key.clone()));
            }
            if supplied.has_server(key) && !named.is_move && self.has_only_other_routes(key) {
                remarks.push(Remark::SettingIgnored(key.clone()));
            }
            let change = if named.server == KeyServer::default() {
                ValueChange::NothingNamed
            } else if named.is_move {
                ValueChange::Move(named.server)
            } else {
                ValueChange::Rotation(named.server)
            };
            changes.push((key.clone(), change));
        }
        (changes, remarks)
    }

    /// Whether a new credential takes over routes that were set for another value. Its inferred
    /// server is then wrong: it lacks the host of a declared route that is stopped, or it has those
    /// of routes that the change does not mention.
    fn has_earlier_routes(&self, key: &CredentialKey, declared: &BTreeSet<Name>) -> bool {
        let view = self.destinations();
        let own = view.routes.iter().filter(|r| r.keys.contains(key));
        let (given, stored): (Vec<_>, Vec<_>) = own.partition(|r| declared.contains(&r.route.name));
        if given.is_empty() {
            !stored.is_empty()
        } else {
            given.iter().any(|routed| routed.conflict.is_some())
        }
    }

    /// Whether a new static credential comes with a route to a gateway, while the provider has a
    /// base URL at the vendor, which may be left from another key.
    fn has_vendor_url_beside_gateway(
        &self,
        key: &CredentialKey,
        declared: &BTreeSet<Name>,
    ) -> bool {
        let view = self.destinations();
        let leads_to_gateway = view.routes_with(key).any(|routed| {
            let is_gateway = routed.api.as_ref().is_some_and(|api| api.is_gateway);
            is_gateway && declared.contains(&routed.route.name)
        });
        leads_to_gateway && !view.refreshes.contains_key(key) && view.has_base_url_at_vendor()
    }

    /// Whether a credential has working routes, and none of them leads to its `server.KEY`.
    fn has_only_other_routes(&self, key: &CredentialKey) -> bool {
        let view = self.destinations();
        let Some(url) = self.provider.config.get(&server_setting(key)) else {
            return false;
        };

        let named = view.server_at_url(key, url);
        let apis = Vec::from_iter(view.routes_with(key).flat_map(|routed| &routed.api));
        !apis.is_empty() && (apis.iter()).all(|api| view.foreign_address(&named, api).is_some())
    }

    /// A rotation gains no host, and keeps those of the routes that are not part of the change.
    pub(super) fn rotate(&mut self, key: &CredentialKey, named: KeyServer, before: &Self) {
        let mut server = self.server_shared_with(before, key);
        server.extend(named);
        self.set_server(key, server);
    }

    /// A moved credential has exactly the `named` hosts, so its other routes stop.
    pub(super) fn move_to(
        &mut self,
        key: &CredentialKey,
        mut named: KeyServer,
        supplied: &Supplied,
    ) -> Option<Remark> {
        let setting = server_setting(key);
        let url = self.provider.config.get(&setting);
        let mut remark = None;
        if url.is_some_and(|url| !self.destinations().includes_url(&named, url)) {
            if supplied.has_server(key) {
                remark = Some(Remark::SettingIgnored(key.clone()));
            } else {
                self.provider.config.remove(&setting);
                remark = Some(Remark::SettingRemoved(key.clone()));
            }
        }

        // A gateway may pass on a token that the vendor has minted, so a base URL at the vendor
        // still counts for such a token.
        let view = self.destinations();
        let is_vendors_token = view.refreshes.contains_key(key) && view.has_base_url_at_vendor();
        if is_vendors_token && !self.provider.config.contains_key(&setting) {
            named.extend(self.server_by_address(key));
        }
        self.set_server(key, named);
        self.detach_from_base_url(key).or(remark)
    }

    /// Sets `server.KEY` for a credential that has moved to an entered host, while the provider
    /// keeps a gateway's base URL. A route without a URL would otherwise take it back there.
    fn detach_from_base_url(&mut self, key: &CredentialKey) -> Option<Remark> {
        let view = self.destinations();
        let server = view.server_of(key);
        let setting = server_setting(key);
        let gateway = view.base_url.as_ref().filter(|api| api.is_gateway)?;
        if self.provider.config.contains_key(&setting)
            || view.foreign_address(&server, gateway).is_none()
        {
            return None;
        }

        let entered = self.separate_endpoints();
        let url = origin_of(entered.iter().find(|at| view.includes(&server, at))?);
        self.provider.config.insert(setting, url.clone());
        Some(Remark::SettingAdded(key.clone(), url))
    }

    /// Whether the route `new` has to be refused because it has no URL of its own. In a change that
    /// brings a new value for the route's address, the URL was not omitted by mistake.
    pub fn needs_url(&self, new: &Route, is_guess: bool, supplied: &Supplied) -> bool {
        let view = self.destinations();
        if !view.needs_url(new, is_guess) {
            return false;
        }

        let routed = view.routed(new, new.token(&self.provider));
        let (Some(token), Some(api)) = (routed.keys.first(), &routed.api) else {
            return true;
        };
        let is_repeated = view
            .route(&new.name)
            .is_some_and(|old| old.route.upstream.url.is_none() && old.keys == routed.keys);
        let is_new =
            |key: &CredentialKey| supplied.values.contains(key) && !supplied.has_server(key);
        let is_there = |key| view.foreign_address(&view.server_of(key), api).is_none();
        let brings_value = routed.keys.iter().any(is_new)
            && routed.keys.iter().all(|key| is_new(key) || is_there(key));

        let names_address = is_repeated || self.gives_address(token, supplied);
        !(self.stores_servers() && names_address && brings_value)
    }

    /// The stopped routes that a file restores, although their values stay. The file has to contain
    /// those values, and a further route to the server that they had `before`. Without such a
    /// route, it may have been written for the key of another server.
    pub fn restored_routes(
        &self,
        before: &Self,
        supplied: &Supplied,
        declared: &BTreeSet<Name>,
    ) -> Vec<Route> {
        let view = self.destinations();
        let is_certain = |route: &Route| declared.contains(&route.name) && !route.is_doubtful;
        let is_confirmed = |key: &CredentialKey| {
            let is_repeated = supplied.given.contains(key) && !supplied.values.contains(key);
            let Some(server) = before.provider.servers.get(key) else {
                return false;
            };
            let routes = view
                .routes_with(key)
                .filter(|routed| is_certain(routed.route));
            let mut apis = routes.flat_map(|routed| &routed.api);
            is_repeated
                && !supplied.has_server(key)
                && apis.any(|api| view.foreign_address(server, api).is_none())
        };

        let restored = view.routes.iter().filter(|routed| {
            routed.conflict.is_some()
                && routed.route.upstream.url.is_some()
                && is_certain(routed.route)
                && routed.keys.iter().all(is_confirmed)
        });
        restored.map(|routed| routed.route.clone()).collect()
    }

    fn set_server(&mut self, key: &CredentialKey, server: KeyServer) {
        let change = [(key.clone(), Some(server))].into();
        self.provider.servers = self.provider.servers.changed(change);
    }

    fn named_for(
        &self,
        key: &CredentialKey,
        before: &Self,
        supplied: &Supplied,
        declared: &BTreeSet<Name>,
    ) -> Named {
        // Without stored servers, a stopped route has its address too.
        let evidence = self.evidence(|_| true);
        let view = evidence.destinations();
        let present = before.provider.servers.get(key).cloned();
        let present = present.unwrap_or_default();

        let setting = server_setting(key);
        let own_url = self.provider.config.get(&setting);
        let old_url = before.provider.config.get(&setting);
        let has_new_server =
            supplied.has_server(key) && own_url.and_then(host_of) != old_url.and_then(host_of);

        let mut named = Named::default();
        for routed in view.routes_with(key) {
            let is_outranked = has_new_server && before.routes.contains(routed.route);
            if let Some(api) = &routed.api
                && declared.contains(&routed.route.name)
                && !is_outranked
            {
                named.server.extend(view.server_at_api(key, api));

                // A doubtful route may have the wrong credential, so it takes no host away.
                named.is_move |=
                    !routed.route.is_doubtful && view.foreign_address(&present, api).is_some();
            }
        }
        let has_declared_route = named.server != KeyServer::default();
        let is_routed = has_declared_route || self.destinations().routes_with(key).next().is_some();

        let mut add = |server: KeyServer, has_new_host: bool| {
            named.is_move |= has_new_host || !view.includes_all(&present, &server);
            named.server.extend(server);
        };
        if let Some(url) = own_url
            && supplied.has_server(key)
        {
            if has_new_server || !is_routed {
                add(view.server_at_url(key, url), has_new_server);
            }
            return named;
        }

        // Of two addresses, a changed one counts, or else the one that the credential has.
        let mut addresses = self.addresses_for(key, before, supplied);
        if self.has_vendor_url_beside_gateway(key, declared) {
            let at_vendor = view.base_url.as_ref().and_then(|api| api.addresses.first());
            addresses.retain(|own| at_vendor.is_none_or(|at| !view.includes(&own.server, at)));
        }
        let is_present = |address: &Address| view.includes_all(&present, &address.server);
        if addresses.iter().any(|address| address.has_new_host) {
            addresses.retain(|address| address.has_new_host);
        } else if addresses.iter().any(is_present) {
            addresses.retain(is_present);
        }

        for address in addresses {
            // If the old value was moved away, the stored routes were set for that value.
            let was_moved = before.was_moved_from(key, &address);

            // A file may keep an outdated base URL, but a command gives the vendor's on purpose.
            let chooses_vendor =
                !supplied.is_declaration && view.has_base_url_at_vendor() && !is_present(&address);
            let is_return = !has_declared_route && (was_moved || chooses_vendor);
            if !(address.has_new_host || !is_routed || is_return) {
                continue;
            }

            if self.is_address_of_other(key, &address, before, supplied) {
                named.ignores_address = address.has_new_host || !supplied.is_declaration;
            } else {
                add(address.server, address.has_new_host);
            }
        }
        named
    }

    /// Whether more than its routes keeps a credential from `address`: its setting `server.KEY`, or
    /// an earlier move.
    fn was_moved_from(&self, key: &CredentialKey, address: &Address) -> bool {
        let view = self.destinations();
        let server = view.server_of(key);
        if view.intersection(&server, &address.server) != KeyServer::default() {
            return false;
        }
        if let Some(url) = self.provider.config.get(&server_setting(key)) {
            return view.includes_url(&server, url);
        }
        self.has_entered_host(&address.server)
    }

    /// Whether `server` includes one of the [separate endpoints](Self::separate_endpoints).
    fn has_entered_host(&self, server: &KeyServer) -> bool {
        let view = self.destinations();
        let mut entered = self.separate_endpoints().into_iter();
        entered.any(|at| view.includes(server, &at))
    }

    /// The endpoints at an entered host, such as `API_HOST`, if the provider's models can be at
    /// another server.
    fn separate_endpoints(&self) -> Vec<Binding> {
        let view = self.destinations();
        let has_gateway = view.base_url.as_ref().is_some_and(|api| api.is_gateway);
        if !(view.has_models() && (has_gateway || view.vendor.is_empty())) {
            return Vec::new();
        }
        let mut entered = view.endpoints.clone();
        entered.retain(|endpoint| !view.vendor.contains(endpoint));
        entered
    }

    /// The addresses that the change gives. An entered host and a gateway's base URL are two.
    fn addresses_for(
        &self,
        key: &CredentialKey,
        before: &Self,
        supplied: &Supplied,
    ) -> Vec<Address> {
        let entered = self.separate_endpoints();
        let (Some(profile), [_, ..]) = (self.profile, entered.as_slice()) else {
            return Vec::from_iter(self.address_for(key, before, supplied));
        };

        let (view, old_view) = (self.destinations(), before.destinations());
        let settings = &supplied.settings;
        let mut addresses = Vec::new();
        if settings.iter().any(|name| is_host(profile, name)) {
            let mut server = self.server_by_address(key);
            server.hosts.retain(|at| has_host(&entered, &at.into()));
            addresses.push(Address {
                server,
                has_new_host: entered.iter().any(|at| !has_host(&old_view.endpoints, at)),
            });
        }
        if let Some(gateway) = &view.base_url
            && settings.iter().any(|name| profile.is_base_url(name))
            && !view.only_signs(key)
        {
            let old = old_view.base_url.as_ref();
            addresses.push(Address {
                server: with_hosts(&gateway.addresses),
                has_new_host: old.is_none_or(|old| !gateway.is_among(&old.addresses)),
            });
        }
        addresses
    }

    /// The provider's only address, if the change gives it and the credential could be used there.
    fn address_for(
        &self,
        key: &CredentialKey,
        before: &Self,
        supplied: &Supplied,
    ) -> Option<Address> {
        let server = self.server_by_address(key);
        if !self.gives_address(key, supplied) || server == KeyServer::default() {
            return None;
        }

        let mut unchanged = self.clone();
        unchanged.provider.config = before.provider.config.clone();
        let (view, old_view) = (self.destinations(), unchanged.destinations());

        // The vendor is also the default, so only the base URL shows that it is named anew. An
        // unfolded one is not stored, and shows only in the other settings.
        let has_new_base_url = view.base_url.as_ref().is_some_and(|new| {
            let old = old_view.base_url.as_ref();
            old.is_none_or(|old| !new.is_among(&old.addresses))
        });

        // Without a setting such as `resource`, the address is a pattern that includes every host.
        let former = unchanged.server_by_address(key);
        let mut present = before.provider.servers.get(key).into_iter();
        let is_narrowed_elsewhere = former != server
            && present.any(|present| view.intersection(present, &server) == KeyServer::default());

        let has_new_host = has_new_base_url
            || (supplied.has_unfolded_url && self.provider.config != before.provider.config)
            || !view.includes_all(&former, &server)
            || is_narrowed_elsewhere;
        Some(Address {
            server,
            has_new_host,
        })
    }

    /// Whether the change has a setting that says where the provider is, such as `base_url`,
    /// `resource` or `GITHUB_HOST`.
    fn gives_address(&self, key: &CredentialKey, supplied: &Supplied) -> bool {
        let is_address = |name: &String| {
            self.profile
                .is_some_and(|profile| profile.is_base_url(name) || is_host(profile, name))
        };
        if supplied.has_unfolded_url || supplied.settings.iter().any(is_address) {
            return true;
        }

        let mut without = self.clone();
        (without.provider.config)
            .retain(|name, _| name == ALLOW_VENDOR_HOSTS || !supplied.settings.contains(name));
        without.server_by_address(key) != self.server_by_address(key)
    }

    /// The server that a credential would have without any route and without `server.KEY`.
    fn server_by_address(&self, key: &CredentialKey) -> KeyServer {
        let mut copy = self.clone();
        copy.routes.clear();
        copy.provider.servers = KeyServers::default();
        (copy.provider.config).retain(|name, _| !name.starts_with(SERVER_PREFIX));
        copy.destinations().infer_server(key)
    }

    /// Whether the credential has an address of its own, while the provider's is meant for another
    /// credential.
    fn is_address_of_other(
        &self,
        key: &CredentialKey,
        address: &Address,
        before: &Self,
        supplied: &Supplied,
    ) -> bool {
        let view = self.destinations();
        if self.follows_address(key) {
            return false;
        }

        // A key whose routes lead to the former base URL was at the provider's address too, and so
        // was one at the entered host that the change replaces.
        let former = before.destinations().base_url;
        let is_at_former = view.routes_with(key).any(|routed| {
            let both = routed.api.as_ref().zip(former.as_ref());
            both.is_some_and(|(api, former)| api.is_among(&former.addresses))
        });
        let was_at_entered = address.has_new_host
            && self.has_entered_host(&address.server)
            && before.has_entered_host(&before.destinations().server_of(key));
        if (is_at_former || was_at_entered)
            && !self.provider.config.contains_key(&server_setting(key))
        {
            return false;
        }

        // A repeated address can be meant for another key with its own address only if the change
        // has that key too, as a file always does.
        let is_there = |other: &CredentialKey| {
            let is_given = supplied.is_declaration || supplied.values.contains(other);
            let shared = view.intersection(&view.server_of(other), &address.server);
            is_given && !address.has_new_host && shared != KeyServer::default()
        };
        let mut others = self.provider.credentials.iter();
        others.any(|other| {
            other != key
                && !view.only_signs(other)
                && (self.follows_address(other) || is_there(other))
        })
    }

    /// Whether a credential goes wherever the provider's address leads: a route without a URL sends
    /// it, or it has no address of its own.
    fn follows_address(&self, key: &CredentialKey) -> bool {
        let view = self.destinations();
        let setting = server_setting(key);
        if view.routes_with(key).next().is_some() {
            let mut routes = view.routes_with(key);
            return routes.any(|routed| routed.route.upstream.url.is_none());
        }
        !self.provider.config.contains_key(&setting)
            && !view.settings_of_stopped_routes().contains_key(&setting)
    }
}

/// Whether the setting `name` is a host, such as `API_HOST`.
fn is_host(profile: &Profile, name: &str) -> bool {
    let mut settings = profile.config.iter();
    settings.any(|setting| setting.format == Format::Host && setting.is_called(name))
}

/// The host and the port of a URL.
fn host_of(url: impl AsRef<str>) -> Option<KeyServer> {
    Binding::below(url.as_ref()).map(|address| with_hosts([&address]))
}
