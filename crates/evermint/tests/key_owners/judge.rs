//! Compares what a sandbox and `evermint integrate` get with the truth.

use std::collections::{BTreeMap, BTreeSet};

use crate::site::Shell;
use crate::truth::{Server, Truth, all_hosts};
use crate::user::User;

/// Where the bundle of the sandbox `box` sends each key.
pub(crate) struct Observed {
    /// The key and the hosts of each route that has both.
    routes: BTreeMap<String, (String, Vec<String>)>,
    /// The patterns of the hosts at which each key's placeholder works.
    endpoints: BTreeMap<String, Vec<String>>,
}

impl Observed {
    pub(crate) async fn read(shell: &Shell<'_>) -> Self {
        let bundle = shell.bundle().await;

        let mut routes = BTreeMap::new();
        for route in bundle.routes {
            let urls = [&route.base_url, &route.fallback_base_url];
            let hosts = urls.iter().filter_map(|url| url.split('/').nth(2));
            let hosts = Vec::from_iter(hosts.map(str::to_owned));
            if !route.credential_key.is_empty() && !hosts.is_empty() {
                routes.insert(route.name, (route.credential_key, hosts));
            }
        }

        let endpoints = bundle.credentials.into_iter().map(|credential| {
            let endpoints = credential.endpoints.into_iter();
            (credential.key, endpoints.map(|at| at.host).collect())
        });
        Self {
            routes,
            endpoints: endpoints.collect(),
        }
    }

    fn hosts_of(&self, key: &str) -> BTreeSet<String> {
        let mut hosts = matching_hosts(&self.endpoints[key]);
        for (_, routed) in self.routes.values().filter(|(sent, _)| sent == key) {
            hosts.extend(routed.clone());
        }
        hosts
    }
}

/// The hosts that the patterns name, and the known ones that their wildcards match.
fn matching_hosts(patterns: &[String]) -> BTreeSet<String> {
    let mut hosts = BTreeSet::new();
    for pattern in patterns {
        match pattern.rsplit_once('*') {
            Some((_, domain)) => hosts.extend(
                all_hosts()
                    .into_iter()
                    .filter(|host| host.ends_with(domain)),
            ),
            None => hosts.extend([pattern.clone()]),
        }
    }
    hosts
}

/// How much was judged.
#[derive(Debug, Default)]
pub(crate) struct Judged {
    states: usize,
    pub(crate) routes: usize,
    /// Pairs of a key and a host that has to get it.
    pub(crate) own_hosts: usize,
    /// Pairs of a key and a host that must not get it.
    pub(crate) foreign_hosts: usize,
    /// Foreign hosts that got a key, as the manual says they do.
    excused: usize,
    configurations: usize,
}

impl Judged {
    /// Judges the state after a step, and learns the keys that the product has chosen.
    pub(crate) async fn state(&mut self, user: &mut User<'_>) -> Result<(), String> {
        self.states += 1;
        let observed = Observed::read(&user.shell).await;
        self.check_routes(&mut user.truth, &observed)?;
        for name in user.truth.keys.keys() {
            self.check_endpoints(&user.truth, name, &observed.endpoints[name], "the bundle")?;
        }
        Ok(())
    }

    /// Judges the hosts in the configuration that `evermint integrate` prints for a key.
    pub(crate) fn configuration(&mut self, user: &User<'_>, name: &str) -> Result<(), String> {
        let printed = user.shell.read(&format!(
            "integrate openshell --provider llm --client-id app --credential-key {name}"
        ))?;
        let hosts = printed
            .split("host: ")
            .skip(1)
            .filter_map(|rest| rest.split([',', '\n']).next());
        let mut hosts = Vec::from_iter(hosts.map(|host| host.trim_matches(['"', '\'']).to_owned()));
        hosts.retain(|host| host != "api.example.com");
        self.configurations += 1;
        self.check_endpoints(&user.truth, name, &hosts, "integrate")
    }

    fn check_routes(&mut self, truth: &mut Truth, observed: &Observed) -> Result<(), String> {
        for (route, (key, hosts)) in &observed.routes {
            self.routes += 1;
            if let Some(host) = hosts.iter().find(|host| !truth.keys[key].is_valid_at(host)) {
                return Err(format!("route {route} sends {key} to {host}"));
            }
            truth.keys.get_mut(key).unwrap().is_introduced = true;
        }

        for (name, route) in &mut truth.routes {
            let Some((key, hosts)) = observed.routes.get(name) else {
                return Err(format!("route {name} does not work"));
            };
            if hosts[0] != route.server.host()
                || route.key.get_or_insert_with(|| key.clone()) != key
            {
                return Err(format!(
                    "route {name} uses {key} at {hosts:?}, but should be {route:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_endpoints(
        &mut self,
        truth: &Truth,
        name: &str,
        patterns: &[String],
        source: &str,
    ) -> Result<(), String> {
        let key = &truth.keys[name];
        let reached = matching_hosts(patterns);
        self.foreign_hosts += all_hosts()
            .iter()
            .filter(|host| !key.is_valid_at(host))
            .count();
        for host in reached.iter().filter(|host| !key.is_valid_at(host)) {
            if !truth.manual_allows(name, host) {
                return Err(format!("{source} sends {name} to {host}: {patterns:?}"));
            }
            self.excused += 1;
        }

        // Only a route sends a key to a gateway in its own URL.
        for route in truth
            .routes
            .values()
            .filter(|route| route.key.as_deref() == Some(name))
        {
            if !(route.has_url && matches!(route.server, Server::Gateway(_))) {
                self.own_hosts += 1;
                if !reached.contains(&route.server.host()) {
                    return Err(format!("{source} keeps {name} from its own server"));
                }
            }
        }
        Ok(())
    }

    /// Checks that an upgrade adds no wrong destination, and removes no right one.
    pub(crate) fn upgrade(
        &mut self,
        truth: &Truth,
        before: &Observed,
        after: &Observed,
    ) -> Result<(), String> {
        self.states += 1;
        let is_right =
            |(key, hosts): &(String, Vec<String>)| truth.keys[key].is_valid_at(&hosts[0]);
        for (name, route) in before.routes.iter().filter(|(_, route)| is_right(route)) {
            self.routes += 1;
            if after.routes.get(name) != Some(route) {
                return Err(format!("the upgrade changes route {name}"));
            }
        }

        for (name, key) in &truth.keys {
            let (was, is) = (before.hosts_of(name), after.hosts_of(name));
            self.foreign_hosts += all_hosts()
                .iter()
                .filter(|host| !key.is_valid_at(host))
                .count();
            if let Some(host) = is.difference(&was).find(|host| !key.is_valid_at(host)) {
                return Err(format!("the upgrade sends {name} to {host}"));
            }

            // The stored data has to show where the key belongs.
            let routes = Vec::from_iter(before.routes.values().filter(|(sent, _)| sent == name));
            let is_known = routes.iter().any(|route| is_right(route))
                || (routes.is_empty() && truth.home == Some(key.server));
            for host in was.iter().filter(|host| key.is_valid_at(host)) {
                self.own_hosts += 1;
                if !is.contains(host) && is_known {
                    return Err(format!("the upgrade keeps {name} from {host}"));
                }
                self.excused += usize::from(!is.contains(host));
            }
        }
        Ok(())
    }
}
