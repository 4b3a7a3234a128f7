//! Finds advertised addresses at which other hosts probably cannot reach the replica.
//!
//! These are only warnings. A replica that runs alone needs no such address, and a tunnel or a
//! sidecar may forward connections to loopback.

use std::net::{IpAddr, SocketAddr};

use axum::http::Uri;
use evermint_core::network::is_loopback;

use super::Settings;

impl Settings {
    /// Describes each advertised address that does not fit, with the remedy.
    pub fn address_warnings(&self) -> Vec<String> {
        let api = warning("api", self.api_listen, self.api_advertise.as_deref());
        let peer = warning("peer", self.peer_listen, self.peer_advertise.as_deref());
        api.into_iter().chain(peer).collect()
    }
}

fn warning(name: &str, listen: SocketAddr, advertised: Option<&str>) -> Option<String> {
    let advertised = advertised?;
    let uri: Uri = advertised.parse().ok()?;
    let host = uri.host()?.trim_matches(['[', ']']);

    if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        Some(format!(
            "{name}_advertise is {advertised}, which other hosts cannot connect to; give this \
             host's name or address"
        ))
    } else if listen.ip().is_loopback() && !is_loopback(host) {
        Some(format!(
            "{name}_advertise is {advertised}, but {name}_listen is {listen}, which only this host \
             can reach; unless a proxy forwards the connections, set {name}_listen to 0.0.0.0:{}",
            listen.port()
        ))
    } else {
        None
    }
}
