//! Decides which addresses programs may reach through the proxy, and connects to them.
//!
//! This protects against server-side request forgery (SSRF). The proxy runs beside services that
//! trust their network position: metadata services of clouds, services on loopback, and the agent's
//! own listeners, which serve tokens. It never connects to its own listeners, and to the others
//! only if the configuration allows them. The addresses are checked after the DNS lookup, so a host
//! name cannot hide them.
//!
//! The checks apply to *unbound* destinations: those for which the sandbox has no credential. A
//! list of allowed hosts can restrict them further.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use evermint_client::placeholder::host_matches;
use evermint_core::network::{IpNetwork, SpecialAddress, is_loopback};
use evermint_core::proxy::Proxies;
use evermint_net::{dns, tcp};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::config::{Config, Unbound};
use crate::error::Error;
use crate::proxy::ca::host_of;
use crate::proxy::target::ProxyTarget;
use crate::upstream::PlainConnection;
use crate::upstream::connector::NextHop;

/// Which addresses are protected as local, besides link-local addresses and metadata services.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inner {
    /// Those of this machine. This is for an agent that runs beside its one program.
    Machine,
    /// Also all private addresses. This is for an agent that serves many sandboxes.
    Network,
}

/// A host or a pattern, with an optional port.
struct HostRule {
    pattern: String,
    port: Option<u16>,
}

/// Decides where the proxy connects to.
pub(crate) struct Destinations {
    inner: Inner,
    /// The hosts that `allow_local` exempts from the protection.
    local_hosts: Vec<HostRule>,
    /// The networks that it exempts.
    local_networks: Vec<IpNetwork>,
    /// The hosts without a credential that programs may reach. `None` allows all of them.
    unbound: Option<Vec<HostRule>>,
    /// How many of the first entries of `unbound` are from `allow_hosts`. The others are local.
    opened: usize,
    /// Ports of the agent's listeners on this machine.
    own: Vec<u16>,
    /// The outbound HTTP proxies for tunnels.
    proxies: Proxies,
    /// Those for `http://` URLs.
    plain_proxies: Proxies,
}

/// The names and the address at which the SDKs of Google and Azure expect a metadata service.
pub(super) const METADATA_HOSTS: [&str; 2] = ["metadata.google.internal", "169.254.169.254"];
pub(super) const METADATA_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254));

/// Limits the DNS lookup of a host behind a proxy. Such networks often resolve only internal names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoConnection {
    /// Programs must not connect to this address.
    #[error(
        "{0} is an address of this machine or its private network, link-local or a metadata \
         service: allow the host with --allow-local if programs may reach it"
    )]
    Local(IpAddr),
    /// The host is not listed, and its address is in none of the allowed networks.
    #[error("the host is not allowed")]
    Unlisted,
    /// The address is the agent's own.
    #[error("the agent does not connect to itself")]
    Own,
    /// The host cannot be reached.
    #[error("{0}")]
    Unreachable(#[from] io::Error),
}

impl HostRule {
    fn parse(setting: &'static str, text: &str) -> Result<Self, Error> {
        let authority = text.parse::<http::uri::Authority>().ok();
        let authority =
            authority.filter(|a| a.host() == text || a.port_u16().is_some() && !text.contains('@'));
        let rule = authority.map(|a| Self {
            pattern: host_of(&a),
            port: a.port_u16(),
        });
        rule.ok_or_else(|| Error::setting(setting, format!("{text} is not in the form HOST:PORT")))
    }

    fn allows(&self, endpoint: &ProxyTarget) -> bool {
        host_matches(&self.pattern, &endpoint.host)
            && self.port.is_none_or(|port| port == endpoint.port)
    }
}

impl Destinations {
    /// `own` are the agent's listeners.
    pub(crate) fn new(config: &Config, own: &[SocketAddr], inner: Inner) -> Result<Self, Error> {
        let local = config.allow_local.iter();
        let local_hosts = local
            .clone()
            .filter(|text| text.parse::<IpNetwork>().is_err())
            .map(|text| HostRule::parse("allow_local", text));
        let hosts = config
            .allow_hosts
            .iter()
            .map(|text| HostRule::parse("allow_host", text));

        let unbound = if config.allow_hosts.is_empty() {
            match config.unbound {
                Unbound::Refuse => Some(Vec::new()),
                Unbound::Pass => None,
            }
        } else {
            Some(hosts.chain(local_hosts.clone()).collect::<Result<_, _>>()?)
        };

        Ok(Self {
            inner,
            unbound,
            opened: config.allow_hosts.len(),
            local_hosts: local_hosts.collect::<Result<_, _>>()?,
            local_networks: local.filter_map(|text| text.parse().ok()).collect(),
            own: own.iter().map(SocketAddr::port).collect(),
            proxies: config.proxies.clone(),
            plain_proxies: config.plain_proxies.clone(),
        })
    }

    /// Whether programs may be allowed to reach an endpoint to which no credential is bound. For a
    /// host that is not listed, its addresses decide when the proxy connects.
    pub(crate) fn allows_unbound(&self, endpoint: &ProxyTarget) -> bool {
        let has_list = self.unbound.as_ref().is_some_and(|hosts| !hosts.is_empty());
        self.is_listed(endpoint) || (has_list && !self.local_networks.is_empty())
    }

    /// Whether programs may use an endpoint as they like: there is no list of allowed hosts, or
    /// `allow_hosts` has it.
    pub(crate) fn is_open(&self, endpoint: &ProxyTarget) -> bool {
        self.unbound.as_ref().is_none_or(|hosts| {
            hosts[..self.opened]
                .iter()
                .any(|host| host.allows(endpoint))
        })
    }

    /// Whether programs may reach only some of the hosts without a credential, or none.
    pub(crate) fn has_allowed_hosts(&self) -> bool {
        self.unbound.is_some()
    }

    /// Whether the list of allowed hosts has the endpoint, or there is no such list.
    fn is_listed(&self, endpoint: &ProxyTarget) -> bool {
        self.unbound
            .as_ref()
            .is_none_or(|hosts| hosts.iter().any(|host| host.allows(endpoint)))
    }

    /// Whether programs may reach the metadata service of Google Cloud or Azure.
    pub(crate) fn allows_metadata(&self) -> bool {
        let is_named = |rule: &HostRule| {
            let mut hosts = METADATA_HOSTS.iter();
            hosts.any(|host| host_matches(&rule.pattern, host))
        };
        let mut networks = self.local_networks.iter();
        self.local_hosts.iter().any(is_named)
            || networks.any(|network| network.contains(METADATA_ADDRESS))
    }

    /// The allowed services on loopback that are named with their port.
    pub(crate) fn loopback_services(&self) -> impl Iterator<Item = ProxyTarget> {
        let hosts = self
            .local_hosts
            .iter()
            .filter(|rule| is_loopback(&rule.pattern));
        hosts.filter_map(|rule| {
            Some(ProxyTarget {
                host: rule.pattern.clone(),
                port: rule.port?,
            })
        })
    }

    /// Connects to `endpoint`, at the first of its addresses that answers within `time`.
    async fn connect(
        &self,
        endpoint: &ProxyTarget,
        time: Duration,
    ) -> Result<TcpStream, NoConnection> {
        let found = match dns::lookup(&endpoint.host, endpoint.port, dns::TIMEOUT).await {
            Err(_) if !self.is_listed(endpoint) => return Err(NoConnection::Unlisted),
            found => found.map_err(io::Error::from)?,
        };

        let mut allowed = Vec::new();
        let mut refusal = None;
        for address in found {
            match self.check(endpoint, address) {
                Ok(()) => allowed.push(address),
                Err(refused) => refusal = Some(refused),
            }
        }
        match refusal {
            Some(refused) if allowed.is_empty() => Err(refused),
            _ => Ok(tcp::connect(allowed, time).await?),
        }
    }

    /// Connects for an `http://` URL. A proxy gets the request itself, since most allow tunnels
    /// only to port 443.
    pub(crate) async fn plain(
        &self,
        endpoint: &ProxyTarget,
        time: Duration,
    ) -> Result<PlainConnection, NoConnection> {
        let proxy = self.plain_proxies.for_host(&endpoint.host).cloned();
        let stream = match &proxy {
            None => self.connect(endpoint, time).await?,
            Some(proxy) => {
                self.check_addresses(endpoint).await?;
                let addresses = dns::lookup_authority(&proxy.authority, dns::TIMEOUT).await?;
                let connected = tcp::connect(addresses, time).await;
                connected.map_err(|error| {
                    io::Error::other(format!("the proxy {}: {error}", proxy.authority))
                })?
            }
        };
        Ok(PlainConnection { stream, proxy })
    }

    /// Whether a target is the agent's listener for calls. A client whose proxy is set explicitly
    /// sends the calls to its base URL through that.
    pub(crate) fn is_agent(&self, target: &ProxyTarget) -> bool {
        target.is_inference() || (target.is_loopback() && self.own.first() == Some(&target.port))
    }

    /// Checks the addresses as far as they are known here: a proxy or the connection pool looks the
    /// name up again, and may use any of them.
    pub(super) async fn check_addresses(&self, endpoint: &ProxyTarget) -> Result<(), NoConnection> {
        // Only its addresses can allow a host that is not listed.
        let limit = if self.is_listed(endpoint) {
            LOOKUP_TIMEOUT
        } else {
            dns::TIMEOUT
        };
        let addresses = dns::lookup(&endpoint.host, endpoint.port, limit)
            .await
            .unwrap_or_default();
        if addresses.is_empty() && !self.is_listed(endpoint) {
            return Err(NoConnection::Unlisted);
        }
        addresses
            .into_iter()
            .try_for_each(|address| self.check(endpoint, address))
    }

    /// Opens a tunnel to `endpoint`, through the proxy of its host if there is one.
    pub(crate) async fn tunnel(
        &self,
        endpoint: &ProxyTarget,
        time: Duration,
    ) -> Result<TcpStream, NoConnection> {
        let Some(proxy) = self.proxies.for_host(&endpoint.host) else {
            return self.connect(endpoint, time).await;
        };
        self.check_addresses(endpoint).await?;

        let other = |error: String| NoConnection::Unreachable(io::Error::other(error));
        let uri = format!("https://{endpoint}").parse();
        let uri = uri.map_err(|e: http::uri::InvalidUri| other(e.to_string()))?;

        let opening = NextHop::look_up(&uri, &self.proxies).await?.open(uri);
        match timeout(time, opening).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(error)) => Err(other(error.to_string())),
            Err(_) => Err(other(format!(
                "the proxy {} does not answer",
                proxy.authority
            ))),
        }
    }

    /// Checks one address to which the endpoint's host has resolved.
    fn check(&self, endpoint: &ProxyTarget, address: SocketAddr) -> Result<(), NoConnection> {
        let ip = address.ip().to_canonical();
        let is_here = || ip.is_loopback() || ip.is_unspecified() || is_own_address(ip);
        if self.own.contains(&address.port()) && is_here() {
            return Err(NoConnection::Own);
        }

        let is_allowed_host = self.local_hosts.iter().any(|host| host.allows(endpoint));
        let is_allowed_network = self
            .local_networks
            .iter()
            .any(|network| network.contains(ip));
        if is_allowed_host || is_allowed_network {
            return Ok(());
        }

        if !self.is_listed(endpoint) {
            return Err(NoConnection::Unlisted);
        }
        if self.is_inner(ip) || is_here() {
            return Err(NoConnection::Local(ip));
        }
        Ok(())
    }

    fn is_inner(&self, ip: IpAddr) -> bool {
        use SpecialAddress as Kind;

        match SpecialAddress::classify(ip) {
            Some(Kind::Unspecified | Kind::Loopback | Kind::LinkLocal | Kind::Metadata) => true,
            // Networks of pods and companies use all of these ranges.
            Some(
                Kind::Private
                | Kind::Shared
                | Kind::Benchmarking
                | Kind::Multicast
                | Kind::Reserved,
            ) => self.inner == Inner::Network,
            Some(Kind::Documentation | Kind::ProtocolAssignment) | None => false,
        }
    }
}

/// Whether an address is one of this machine's: packets to it would have it as their source, too.
fn is_own_address(ip: IpAddr) -> bool {
    let any: IpAddr = match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };

    // Connecting a UDP socket sends nothing.
    let route = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((ip, 9))?;
        socket.local_addr()
    };
    if route().is_ok_and(|source| source.ip() == ip) {
        return true;
    }

    // Packets to a secondary address have the primary one as their source, so try to bind to it.
    // That proves nothing on a machine that can bind to any address, even a documentation address.
    let can_bind = |ip: IpAddr| UdpSocket::bind((ip, 0)).is_ok();
    ip.is_ipv4() && can_bind(ip) && !can_bind([203, 0, 113, 253].into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(allowed: &[&str], host: &str, address: &str) -> Result<(), NoConnection> {
        check_in(Inner::Machine, allowed, host, address)
    }

    fn check_in(
        inner: Inner,
        allowed: &[&str],
        host: &str,
        address: &str,
    ) -> Result<(), NoConnection> {
        let allowed: Vec<String> = allowed.iter().map(|a| (*a).to_owned()).collect();
        let own = ["127.0.0.1:7480".parse().unwrap()];
        let address: SocketAddr = address.parse().unwrap();
        let endpoint = ProxyTarget {
            host: host.to_owned(),
            port: address.port(),
        };
        let config = Config {
            allow_local: allowed,
            ..Config::default()
        };
        let destinations = Destinations::new(&config, &own, inner).unwrap();
        destinations.check(&endpoint, address)
    }

    #[test]
    fn local_addresses_are_for_programs_only_if_their_host_is_allowed() {
        for address in [
            "127.0.0.1:80",
            "127.8.8.8:80",
            "0.0.0.0:80",
            "169.254.169.254:80",
            "168.63.129.16:80",
            "100.100.100.200:80",
            "[::1]:80",
            "[::]:80",
            "[::ffff:127.0.0.1]:80",
            "[::ffff:169.254.169.254]:80",
            "[64:ff9b::a9fe:a9fe]:80",
            "[2002:a9fe:a9fe::1]:80",
            "[fe80::1]:80",
            "[fd00:ec2::254]:80",
        ] {
            let refused = check(&["other", "a.example:81"], "a.example", address);
            assert!(
                matches!(refused, Err(NoConnection::Local(_))),
                "{address}: {refused:?}"
            );
            for allowed in ["a.example", "a.example:80"] {
                assert!(check(&[allowed], "a.example", address).is_ok(), "{address}");
            }
        }
        for address in ["192.0.2.1:80", "10.255.255.1:80", "[2001:db8::1]:443"] {
            assert!(check(&[], "a.example", address).is_ok(), "{address}");
        }
    }

    #[test]
    fn a_shared_agent_keeps_programs_from_private_addresses() {
        let check = |allowed, address| check_in(Inner::Network, allowed, "a.example", address);
        for address in [
            "10.1.2.3:80",
            "172.31.0.1:80",
            "100.64.0.1:80",
            "[fd12::1]:80",
            "[::ffff:10.1.2.3]:80",
            "[64:ff9b::a01:203]:80",
        ] {
            assert!(check(&["10.2.0.0/16"], address).is_err(), "{address}");
            assert!(check(&["*.example"], address).is_ok(), "{address}");
        }
        assert!(check(&["10.1.0.0/16"], "10.1.2.3:80").is_ok());
        assert!(check(&[], "192.0.2.1:80").is_ok());
    }

    #[test]
    fn the_agents_own_listeners_are_never_reached() {
        for address in ["127.0.0.1:7480", "0.0.0.0:7480", "[::1]:7480"] {
            let refused = check(&["localhost"], "localhost", address);
            assert!(matches!(refused, Err(NoConnection::Own)), "{address}");
        }
    }
}
