//! Limits for callers of a replica. Each one has a test that reaches it, and checks that other
//! callers are still served.

use std::time::Duration;

use evermint_tls::ConnectionLimits;

/// Limits for callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Maximum number of connections.
    pub connections: usize,
    /// Maximum number of connections from one address; for IPv6, from one /64 network.
    pub connections_per_peer: usize,
    /// Reverse proxies, to which that limit does not apply. `X-Forwarded-For` names their clients.
    pub trusted_proxies: Vec<evermint_core::network::IpNetwork>,
    /// Maximum number of concurrent calls on one connection.
    pub streams: u32,
    /// Timeout of the TLS handshake and the HTTP/2 preface together.
    pub handshake_timeout: Duration,
    /// Interval of keepalive pings.
    pub keepalive: Duration,
    /// Timeout of the response to a keepalive ping.
    pub keepalive_timeout: Duration,
    /// Maximum length of a call's header, in bytes.
    pub header_bytes: u32,
    /// Maximum length of a request, in bytes.
    pub request_bytes: usize,
    /// How long a request may take to arrive.
    pub request_time: Duration,
    /// Maximum number of calls on one connection that were cancelled before they were processed. It
    /// equals `streams`, because an agent cancels many calls at once after this replica was busy,
    /// and the connection also carries its working streams.
    pub resets: usize,
    /// Maximum number of calls on one connection that violate the protocol.
    pub errors: usize,
    /// Average number of calls per second of one caller.
    pub calls_per_second: u32,
    /// Maximum burst of calls of one caller.
    pub calls_burst: u32,
    /// Number of failed logins from one address that expire per minute.
    pub failed_logins_per_minute: u32,
    /// Number of failed logins from one address after which refusals are delayed.
    pub failed_logins_burst: u32,
    /// Maximum number of providers in a workspace.
    pub providers: usize,
    /// Maximum number of credentials in a workspace.
    pub credentials: usize,
    /// Maximum number of connections of users in a workspace. They count as neither providers nor
    /// credentials.
    pub users: usize,
    /// Maximum number of routes in a workspace.
    pub routes: usize,
    /// Maximum number of sandboxes in a workspace.
    pub sandboxes: usize,
    /// Maximum number of imported profiles in a workspace, and on the platform.
    pub profiles: usize,
}

impl Bounds {
    /// The limits that apply to connections before their first call. A quarter of the connections
    /// may be pending, but at least 64.
    pub(crate) fn connection_limits(&self) -> ConnectionLimits {
        let quarter = |all: usize| all.div_ceil(4).max(all.min(64));
        ConnectionLimits {
            connections: self.connections,
            per_address: self.connections_per_peer,
            pending: quarter(self.connections),
            pending_per_address: quarter(self.connections_per_peer),
            handshake_timeout: self.handshake_timeout,
            silence: self.keepalive + self.keepalive_timeout,
        }
    }
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            connections: 8_192,
            trusted_proxies: Vec::new(),
            connections_per_peer: 1_024,
            streams: 512,
            handshake_timeout: Duration::from_secs(10),
            keepalive: Duration::from_secs(20),
            keepalive_timeout: Duration::from_secs(10),
            header_bytes: 16 << 10,
            request_bytes: 4 << 20,
            request_time: Duration::from_secs(20),
            resets: 512,
            errors: 256,
            calls_per_second: 1_000,
            calls_burst: 2_000,
            failed_logins_per_minute: 60,
            failed_logins_burst: 100,
            providers: 20_000,
            credentials: 100_000,
            users: 1_000_000,
            routes: 1_000,
            sandboxes: 100_000,
            profiles: 500,
        }
    }
}
