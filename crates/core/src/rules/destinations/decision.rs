//! Decides the server of each credential after a change of its provider.
//!
//! [`decide`] is the whole rule, and the table in `docs/reference/destinations.md` has a row for
//! each of its cases. A key gains a server only if the request names both. A new value that comes
//! with a new server leaves the old one.
//!
//! The provider's *address* is what its settings say without regard to a key, such as `base_url`,
//! `resource` or `API_HOST`. The [parent module](super) explains the other terms.

use std::collections::{BTreeMap, BTreeSet};

use super::draft::Draft;
use super::inference::with_hosts;
use super::{ProviderDestinations, server_setting};
use crate::id::{CredentialKey, Name};
use crate::key_server::{KeyServer, KeyServers};
use crate::profile::binding::Binding;
use crate::profile::{Format, Profile};
use crate::provider::Route;

/// What the request for a change of a provider contains.
#[derive(Clone, Default)]
pub struct Supplied {
    /// The credentials that get another value, or another source of values.
    pub values: BTreeSet<CredentialKey>,
    /// The credentials for which it has a value or a source, even if that is stored already.
    pub given: BTreeSet<CredentialKey>,
    /// The credentials that it names without a value, as a route's `credential_key` does.
    pub named: BTreeSet<CredentialKey>,
    /// The names of the settings that it gives a value, even if that is stored already.
    pub settings: BTreeSet<String>,
    /// Its routes, including those that a file only repeats.
    pub routes: BTreeSet<Name>,
    /// The routes that it sets, which give their address to their credentials.
    pub set_routes: BTreeSet<Name>,
    /// Whether it has a base URL at the vendor that is stored as other settings, such as a region.
    pub has_unfolded_url: bool,
    /// Whether it comes from the files of `evermint apply`.
    pub is_declaration: bool,
    /// Whether those files also declare the provider's profile.
    pub has_profile: bool,
}

impl Supplied {
    /// Whether it gives the setting `server.KEY`.
    pub fn has_server(&self, key: &CredentialKey) -> bool {
        self.settings.contains(&server_setting(key))
    }
}

/// Something about a decision that the planner has to act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remark {
    /// The new value has left the server in its setting `server.KEY`.
    OutdatedSetting,
    /// The key stays where it is, because the request names this new host only for its provider.
    LeftBehind(Binding),
    /// The request gives this host with the new value, but may mean it for another one.
    Unclear(Binding),
}

/// The server of one credential after a change.
type Decision = (KeyServer, Option<Remark>);

/// Decides the server of each credential of `after`, which is `before` with the data of a request.
/// Only `before` needs stored servers.
fn decide(
    before: &Draft<'_>,
    after: &Draft<'_>,
    supplied: &Supplied,
) -> BTreeMap<CredentialKey, Decision> {
    let description = after.description(|_| true);
    let change = Change {
        before,
        after,
        supplied,
        old: before.destinations(),
        new: description.destinations(),
    };
    let keys = &after.provider.credentials;

    // The keys that move come first, because they can stop the routes of the others.
    let mut decisions = BTreeMap::new();
    for key in keys {
        decisions.extend(change.moved(key).map(|moved| (key.clone(), moved)));
    }
    let working = after.description(|route| change.works(route, &decisions));
    let working = working.destinations();

    for key in keys {
        let decision = decisions.entry(key.clone());
        decision.or_insert_with(|| match before.provider.servers.get(key) {
            Some(server) => change.kept(key, server, &working),
            None => (change.first_server(key, &working), None),
        });
    }
    decisions
}

/// The inputs of a decision.
struct Change<'c> {
    before: &'c Draft<'c>,
    after: &'c Draft<'c>,
    supplied: &'c Supplied,
    old: ProviderDestinations<'c>,
    /// Without stored servers, so that a stopped route has its address too.
    new: ProviderDestinations<'c>,
}

/// A server that the settings of a request name.
struct Address {
    server: KeyServer,
    /// Whether the stored settings have another one.
    is_new: bool,
}

impl Change<'_> {
    /// The server of a new value that the request gives another server. `None` for a rotation, and
    /// for a value that stays.
    fn moved(&self, key: &CredentialKey) -> Option<Decision> {
        let old = self.before.provider.servers.get(key);
        if old.is_some() && !self.supplied.values.contains(key) {
            return None;
        }

        let mut routed = self.routed(key, &self.supplied.routes);
        let server = if let Some(mut own) = old.and(self.new_own_server(key)) {
            own.extend(self.routed(key, &self.supplied.set_routes));
            own
        } else if !routed.is_empty() {
            routed.extend(self.beside_routes(key));
            let is_rotation = old.is_some_and(|old| self.new.includes_all(old, &routed));
            (!is_rotation).then_some(routed)?
        } else {
            let Address { server, is_new } = self.address(key)?;
            let has_routes = self.new.routes_with(key).next().is_some();
            match old {
                None if self.supplied.has_server(key) || (is_new && has_routes) => {}
                None => return None,
                Some(old) if !is_new && self.new.overlaps(old, &server) => return None,
                Some(_) if !is_new && self.is_given_for_other_key(key) => return None,
                Some(old) if self.new.includes_all(old, &server) => {}
                Some(old) if self.is_unclear(key, old, is_new) => {
                    let host = self.new.host_of_server(&server)?;
                    return Some((old.clone(), Some(Remark::Unclear(host))));
                }
                Some(_) => {}
            }
            server
        };

        let own_url = self.after.provider.config.get(&server_setting(key));
        let is_outdated = own_url.is_some_and(|url| !self.new.includes_url(&server, url));
        Some((server, is_outdated.then_some(Remark::OutdatedSetting)))
    }

    /// The server of a new credential for which the request has no route and no `server.KEY`.
    fn first_server(&self, key: &CredentialKey, working: &ProviderDestinations<'_>) -> KeyServer {
        let mut server = working.described_server(key, &self.before.provider.servers);

        // The vendor is no default for a provider whose keys have all left it.
        let keys = self.before.provider.credentials.iter();
        let others = Vec::from_iter(keys.filter(|other| self.old.own_url(other).is_none()));
        let has_left = !others.is_empty() && others.iter().all(|other| self.old.withholds(other));
        if has_left && working.base_url.is_none() && working.own_apis(key).is_empty() {
            server.is_vendor = false;
        }
        server
    }

    /// The server of a value that stays, or that is rotated.
    fn kept(
        &self,
        key: &CredentialKey,
        old: &KeyServer,
        working: &ProviderDestinations<'_>,
    ) -> Decision {
        if let Some(mut own) = self.new_own_server(key) {
            let routes = working.routes_with(key).map(|routed| routed.route);
            let with_url = routes.filter(|route| route.upstream.url.is_some());
            own.extend(self.routed(key, &with_url.map(|route| route.name.clone()).collect()));
            return (own, None);
        }

        let servers = &self.before.provider.servers;
        let stopped = self.before.withheld_routes();
        let former = (self.before).description(|route| !stopped.contains(&route.name));
        let former = former.destinations().described_server(key, servers);
        let described = working.described_server(key, servers);

        let mut offered = self.offered(key, old, &described);
        let mut old = old.clone();
        let mut remark = None;
        if !offered.is_empty() && !self.may_follow(key, &old) {
            // "The vendor" would include a host that the new settings enter.
            if old.is_vendor && self.old.endpoints != self.new.endpoints {
                old.is_vendor = false;
                old.extend(with_hosts(&self.old.common_endpoints()));
            }
            let is_wider = self.new.without_vendor(&offered).is_empty();
            if !(is_wider && self.new.overlaps(&old, &described)) {
                remark = self.new.host_of_server(&offered).map(Remark::LeftBehind);
            }
            offered = KeyServer::default();
        }

        // It loses the hosts that nothing names any more, and gains those that the request names.
        let mut server = old.clone();
        if former != described {
            server = self.new.intersection(&old, &described);
        }
        server.extend(offered);
        server.extend(self.routed(key, self.confirmed_routes(key, &old)));
        if self.supplied.has_server(key) && !self.supplied.is_declaration {
            server.extend(self.new.own_server(key).unwrap_or_default());
        }

        // It keeps its last server, unless that was only assumed.
        if server.is_empty() && (remark.is_some() || !self.old.is_assumed(key)) {
            server = old;
            server.is_vendor &= self.new.allows_vendor != Some(false);
        }
        (server, remark)
    }

    /// What a change of the provider's address, or of a token's issuer, would add to a key's server.
    fn offered(&self, key: &CredentialKey, old: &KeyServer, described: &KeyServer) -> KeyServer {
        let stopped = self.old.routes.iter().filter(|r| r.conflict.is_some());
        let mut own = stopped.filter(|routed| routed.keys.contains(key));
        if own.any(|routed| routed.route.upstream.url.is_some()) {
            return KeyServer::default();
        }

        let former = (self.old.own_server(key)).unwrap_or_else(|| self.before.address(key));
        let address = (self.new.own_server(key)).unwrap_or_else(|| self.after.address(key));
        let mut offered = self.new.intersection(&address, described);
        offered.is_vendor &= !former.is_vendor;
        offered.hosts.retain(|host| !former.hosts.contains(host));

        // A key that has all of that needs no permission, and one without a place gains nothing.
        let is_static = !self.new.refreshes.contains_key(key);
        let is_known = self.old.includes_all(old, &offered) || self.new.is_nowhere(&offered);
        if is_static && is_known {
            return KeyServer::default();
        }
        offered
    }

    /// Whether a credential follows a new address of its provider.
    fn may_follow(&self, key: &CredentialKey, old: &KeyServer) -> bool {
        let is_named = self.supplied.given.contains(key) || self.supplied.named.contains(key);
        let is_token = self.new.refreshes.contains_key(key);

        let mut others = self.old.other_keys(key);
        let is_only_key = others.all(|other| !self.old.own_apis(other).is_empty());
        let had_no_server = (is_only_key && self.old.is_assumed(key))
            || (self.old.is_nowhere(old) && self.old.is_nowhere(&self.before.address(key)));
        is_named || is_token || had_no_server
    }

    /// The routes of the request that give their address to a key that stays. One that a file only
    /// repeats may have been written for another key. It counts if the file has the key's value,
    /// and also a route to its present server.
    fn confirmed_routes(&self, key: &CredentialKey, old: &KeyServer) -> &BTreeSet<Name> {
        let routed = self.routed(key, &self.supplied.routes);
        if self.supplied.given.contains(key)
            && !self.supplied.has_server(key)
            && self.new.overlaps(old, &routed)
        {
            return &self.supplied.routes;
        }
        &self.supplied.set_routes
    }

    /// Whether all credentials of a route are going to be valid at its address.
    fn works(&self, route: &Route, moved: &BTreeMap<CredentialKey, Decision>) -> bool {
        let routed = self.new.routed(route, route.token(&self.after.provider));
        let Some(api) = &routed.api else {
            return true;
        };
        let was_stopped = self.old.conflict_of(&route.name).is_some();
        let is_there = |server| self.new.foreign_address(server, api).is_none();

        routed.keys.iter().all(|key| {
            match (moved.get(key), self.before.provider.servers.get(key)) {
                (Some((server, _)), _) => is_there(server),
                (None, _) if !was_stopped => true,
                (None, Some(old)) => {
                    is_there(old) || self.confirmed_routes(key, old).contains(&route.name)
                }
                (None, None) => false,
            }
        })
    }

    /// The servers of those of the routes `names` that send a credential. A route for which an
    /// earlier release has guessed its credential says nothing about a new value.
    fn routed(&self, key: &CredentialKey, names: &BTreeSet<Name>) -> KeyServer {
        let mut server = KeyServer::default();
        for routed in self.new.routes_with(key) {
            let is_guess = routed.route.is_doubtful && routed.keys.first() == Some(key);
            if let Some(api) = &routed.api
                && names.contains(&routed.route.name)
                && !is_guess
            {
                server.extend(self.new.server_at_api(key, api));
            }
        }
        server
    }

    /// The part of the provider's address that a new value gets in addition to its routes: a new
    /// host such as `API_HOST`, and for a token the vendor, if the base URL is there.
    fn beside_routes(&self, key: &CredentialKey) -> KeyServer {
        if self.supplied.has_server(key) {
            return KeyServer::default();
        }
        let is_first = self.before.provider.servers.get(key).is_none();
        let is_token = self.new.refreshes.contains_key(key);
        let address = if is_first || (is_token && self.new.has_base_url_at_vendor()) {
            self.after.address(key)
        } else {
            let address = self.address(key).filter(|address| address.is_new);
            address.map(|address| address.server).unwrap_or_default()
        };

        let requested = (self.after).description(|r| self.supplied.routes.contains(&r.name));
        let described = (requested.destinations()).described_server(key, &KeyServers::default());
        self.new.intersection(&address, &described)
    }

    /// The server in the setting `server.KEY`, if the request gives that another host.
    fn new_own_server(&self, key: &CredentialKey) -> Option<KeyServer> {
        let [old, new] = [&self.old, &self.new].map(|view| view.own_url(key).and_then(host_in));
        self.new.own_server(key).filter(|_| old != new)
    }

    /// The server that the request names for a value by its settings: `server.KEY`, or else the
    /// provider's address. Of two addresses, only a new one counts.
    fn address(&self, key: &CredentialKey) -> Option<Address> {
        if self.supplied.has_server(key) {
            let (server, is_new) = (self.new.own_server(key)?, false);
            return Some(Address { server, is_new });
        }

        // A profile is no address for a key that has no host, and would get none if it were added.
        let servers = &self.before.provider.servers;
        let old = servers.get(key);
        let stays_unused = old.is_some_and(KeyServer::is_empty)
            && (self.new).is_nowhere(&self.new.described_server(key, servers));
        let supplied = Supplied {
            has_profile: self.supplied.has_profile && !stays_unused,
            ..self.supplied.clone()
        };
        if !self.after.gives_address(key, &supplied) {
            return None;
        }

        let profile = self.after.profile?;
        let (stored, config) = (&self.before.provider.config, &self.after.provider.config);
        let addresses = stored.iter().filter(|(name, _)| is_address(profile, name));
        let known = Vec::from_iter(addresses.map(|(_, value)| host_in(value)));
        let is_new = |name: &String, value: &String| {
            is_address(profile, name) && !known.contains(&host_in(value))
        };
        let has_new_host = config.iter().any(|(name, value)| is_new(name, value));

        let mut given = self.after.clone();
        given.provider.config.retain(|name, value| {
            let is_repeated = !has_new_host && self.supplied.settings.contains(name);
            !is_address(profile, name) || is_repeated || is_new(name, value)
        });
        let mut server = given.address(key);

        // "The vendor" would include the host of an address that does not count.
        let counted = given.destinations();
        if server.is_vendor && counted.endpoints != self.new.endpoints {
            server.is_vendor = false;
            server.extend(with_hosts(&counted.common_endpoints()));
        }
        given.provider.config.clone_from(stored);

        // A profile in the same files has kept its new hosts from the old value.
        let has_new_profile = supplied.has_profile
            && old.is_some_and(|old| *old != server && self.new.includes_all(&server, old));
        let is_new = has_new_host
            || has_new_profile
            || (self.supplied.has_unfolded_url && config != stored)
            || given.address(key) != self.after.address(key);
        (!self.new.is_nowhere(&server)).then_some(Address { server, is_new })
    }

    /// Whether the request also has another credential, which is at the provider's address.
    fn is_given_for_other_key(&self, key: &CredentialKey) -> bool {
        let mut others = self.old.other_keys(key);
        !self.supplied.has_server(key)
            && others.any(|other| {
                (self.supplied.is_declaration || self.supplied.given.contains(other))
                    && self.after.provider.credentials.contains(other)
                    && self.was_at_address(other)
            })
    }

    /// Whether a setting that comes with a new value may also be meant for another credential, or
    /// be left in a file from an earlier value.
    fn is_unclear(&self, key: &CredentialKey, old: &KeyServer, is_new: bool) -> bool {
        let is_repeated_by_file = self.supplied.is_declaration && !is_new;
        if self.supplied.has_server(key) {
            return is_repeated_by_file;
        }
        let has_setting = self.old.own_url(key).is_some();
        if !has_setting && self.was_at_address(key) {
            return false;
        }

        let follows = |other: &CredentialKey| {
            let mut routes = self.new.routes_with(other).peekable();
            let is_unrouted = routes.peek().is_none() && self.new.own_url(other).is_none();
            self.after.provider.credentials.contains(other)
                && self.was_at_address(other)
                && (is_unrouted || routes.any(|routed| routed.route.upstream.url.is_none()))
        };
        (is_repeated_by_file && !has_setting && !old.is_empty())
            || self.old.other_keys(key).any(follows)
    }

    fn was_at_address(&self, key: &CredentialKey) -> bool {
        (self.old).overlaps(&self.old.server_of(key), &self.before.address(key))
    }
}

impl Draft<'_> {
    /// Gives this edited copy of `before` the servers that `decide` finds.
    pub fn decide(&mut self, before: &Self, supplied: &Supplied) -> Vec<(CredentialKey, Remark)> {
        if !self.stores_servers() {
            return Vec::new();
        }
        let (mut servers, mut remarks) = (Vec::new(), Vec::new());
        for (key, (server, remark)) in decide(before, self, supplied) {
            remarks.extend(remark.map(|remark| (key.clone(), remark)));
            servers.push((key, server));
        }
        self.provider.servers = servers.into_iter().collect();
        remarks
    }

    /// Whether a request has a setting that says where the provider is, or its profile.
    pub(super) fn gives_address(&self, key: &CredentialKey, supplied: &Supplied) -> bool {
        let mut names = supplied.settings.iter();
        let has_address = names.any(|name| self.profile.is_some_and(|p| is_address(p, name)));

        let mut without = self.clone();
        (without.provider.config).retain(|name, _| !supplied.settings.contains(name));
        has_address
            || supplied.has_unfolded_url
            || supplied.has_profile
            || without.address(key) != self.address(key)
    }
}

/// Whether the setting `name` is the base URL, or a host such as `API_HOST`.
fn is_address(profile: &Profile, name: &str) -> bool {
    let mut settings = profile.config.iter();
    profile.is_base_url(name)
        || settings.any(|setting| setting.format == Format::Host && setting.is_called(name))
}

/// The host and the port in a URL, or in a bare host.
fn host_in(address: impl AsRef<str>) -> Option<KeyServer> {
    let address = address.as_ref();
    let url = Binding::below(address).or_else(|| Binding::below(&format!("https://{address}")));
    url.map(|url| with_hosts([&url]))
}
