//! The transport for messages between replicas: TCP, or the simulated network of the replica
//! simulation.

use std::net::SocketAddr;
use std::time::Duration;

use evermint_net::dns;
use evermint_runtime::simulator;
use evermint_tls::{ConnectFailure, Connector};
use futures::future::join_all;
use hyper_util::rt::TokioIo;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint};

use crate::error::Error;

/// Time limit for establishing a connection, after the DNS lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The peer port of a replica.
pub(crate) enum Listener {
    Tcp(TcpIncoming),
    Simulated(&'static dyn evermint_runtime::Simulator),
}

impl Listener {
    /// Opens the port. Also returns its address, which differs from `address` if that has port 0.
    pub(crate) fn bind(address: SocketAddr) -> Result<(Self, SocketAddr), Error> {
        if let Some(simulator) = simulator() {
            return Ok((Self::Simulated(simulator), address));
        }

        let incoming =
            TcpIncoming::bind(address).map_err(Error::io(format!("listen on {address}")))?;
        let bound = incoming
            .local_addr()
            .map_err(Error::io("read the address listened on"))?;
        Ok((Self::Tcp(incoming.with_nodelay(Some(true))), bound))
    }
}

/// Waits for the DNS lookups of these peers, at most for `limit`. The results are remembered, so
/// that later connections, such as those of an election, need no working resolver.
pub(crate) async fn look_up(addresses: Vec<String>, limit: Duration) {
    if simulator().is_some() {
        return;
    }

    for (host, _port) in addresses.iter().filter_map(|a| a.rsplit_once(':')) {
        dns::remember(host);
    }

    // A connection to the address reports the error.
    join_all(
        addresses
            .iter()
            .map(|address| dns::lookup_authority(address, limit)),
    )
    .await;
}

/// Returns a channel that connects to `address` when it is used. A simulation has no TLS.
pub(crate) fn channel(endpoint: Endpoint, address: &str, connector: Connector) -> Channel {
    let Some(simulator) = simulator() else {
        return endpoint.connect_with_connector_lazy(connector.connect_timeout(CONNECT_TIMEOUT));
    };

    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    let address = address.to_owned();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let connecting = simulator.connect(&address);
        async { connecting.await.map(TokioIo::new) }
    }))
}

/// See [`Connector::diagnose`].
pub(crate) async fn diagnose(address: &str, connector: &Connector) -> Option<ConnectFailure> {
    if simulator().is_some() {
        return None;
    }
    let uri = format!("http://{address}").parse().ok()?;
    connector.diagnose(&uri).await
}
