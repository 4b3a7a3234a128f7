//! The transport for messages between replicas: TCP, or the simulated network of the replica
//! simulation.

use std::net::SocketAddr;

use evermint_runtime::simulator;
use hyper_util::rt::TokioIo;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint};

use crate::error::Error;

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

/// Returns a channel without TLS that connects to `address` when it is used.
pub(crate) fn plain_channel(endpoint: &Endpoint, address: &str) -> Channel {
    let Some(simulator) = simulator() else {
        return endpoint.connect_lazy();
    };

    let address = address.to_owned();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let connecting = simulator.connect(&address);
        async { connecting.await.map(TokioIo::new) }
    }))
}
