//! Finds the real client of a request that a trusted reverse proxy has forwarded.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use evermint_core::network::IpNetwork;

/// What a trusted proxy says about its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Forwarded {
    /// `None` if it cannot be read, so that no rule about networks admits the client.
    pub(super) address: Option<IpAddr>,
    pub(super) is_tls: bool,
}

impl Forwarded {
    /// Reads `X-Forwarded-For` and `X-Forwarded-Proto`. `None` unless `peer` is one of the
    /// `proxies` and names a client.
    ///
    /// Each proxy appends its own peer to `X-Forwarded-For`, so the client is the last address that
    /// is not a trusted proxy. The client can forge everything before that.
    pub(super) fn from_headers(
        peer: IpAddr,
        headers: &HeaderMap,
        proxies: &[IpNetwork],
    ) -> Option<Self> {
        let is_proxy = |ip: IpAddr| {
            proxies
                .iter()
                .any(|network| network.contains(ip.to_canonical()))
        };
        if !is_proxy(peer) {
            return None;
        }

        let lines = headers.get_all("x-forwarded-for").iter().rev();
        let mut address = None;
        for hop in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            let hop = parse(hop);
            address = Some(hop);
            if !hop.is_some_and(is_proxy) {
                break;
            }
        }

        let is_tls = headers
            .get("x-forwarded-proto")
            .is_some_and(|scheme| scheme == "https");
        Some(Self {
            address: address?,
            is_tls,
        })
    }
}

/// Parses one entry of `X-Forwarded-For`. Some proxies add the client's port.
fn parse(hop: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(hop).ok()?.trim();
    let address = text
        .parse()
        .or_else(|_| text.parse().map(|socket: SocketAddr| socket.ip()));
    address.ok().map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_address_that_is_no_trusted_proxy() {
        let proxies = ["10.0.0.0/24".parse().unwrap()];
        let client = Some(Some("192.0.2.7"));
        for (peer, lines, expected) in [
            ("10.0.0.1", &["192.0.2.7"][..], client),
            ("::ffff:10.0.0.1", &["192.0.2.7:4711"], client),
            ("10.0.0.1", &["192.0.2.1, 192.0.2.7, 10.0.0.2"], client),
            ("10.0.0.1", &["192.0.2.1", "192.0.2.7"], client),
            ("10.0.0.1", &["[2001:db8::1]:80"], Some(Some("2001:db8::1"))),
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], Some(Some("10.0.0.3"))),
            ("10.0.0.1", &["192.0.2.1, unknown"], Some(None)),
            ("10.0.0.1", &[], None),
            ("192.0.2.9", &["192.0.2.7"], None),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append("x-forwarded-for", line.parse().unwrap());
            }
            let found = Forwarded::from_headers(peer.parse().unwrap(), &headers, &proxies);
            let expected = expected.map(|address| address.map(|a| a.parse().unwrap()));
            assert_eq!(found.map(|f| f.address), expected, "{peer} {lines:?}");
        }
    }
}
