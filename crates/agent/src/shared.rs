//! `SharedAgent`: one agent for many sandboxes, which runs outside of them, for example as a
//! service beside their containers.
//!
//! A program sends its sandbox's secret with each request. The agent presents that secret to the
//! cluster, together with its own login, to get the sandbox's tokens.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evermint_client::SharedClients;
use evermint_runtime::{open_files, supervise};

use crate::callers::Served;
use crate::callers::readiness::Readiness;
use crate::callers::sandboxes::Sandboxes;
use crate::config::Config;
use crate::error::Error;
use crate::proxy::destination::Inner;
use crate::server::{AgentServer, ConnectionKind, bind};
use crate::state::Common;

/// Most connections of programs, however many files the process may open.
const CONNECTIONS_MAX: u64 = 1 << 17;

/// An agent that serves each sandbox whose secret a caller shows. It keeps nothing that another
/// instance with the same CA would lack.
pub struct SharedAgent {
    server: AgentServer,
    sandboxes: Arc<Sandboxes>,
    /// The address for calls, and that of health and metrics.
    addresses: [SocketAddr; 2],
}

impl SharedAgent {
    /// Opens the listeners, at any address. `only` is the name or id of the only sandbox to serve.
    ///
    /// # Errors
    /// [`Error::Setting`], [`Error::State`] or [`Error::Listen`].
    pub async fn start(
        config: Config,
        clients: SharedClients,
        only: Option<String>,
    ) -> Result<Self, Error> {
        if !config.metadata.is_empty() {
            return Err(Error::setting(
                "metadata",
                "is not available with sandbox secrets, because it gives live tokens to \
                 programs",
            ));
        }
        let (front, address) = bind(config.listen)?;
        let (inside, local_address) = bind(config.local_listen)?;
        let addresses = [address, local_address];

        let connection = clients
            .connect()
            .map_err(|error| Error::setting("gateway", error.to_string()))?;
        let mut common = Common::new(&config, &addresses, Inner::Network)?;
        common.connection = Some(connection.clone());
        let common = Arc::new(common);

        let sandboxes = Arc::new(Sandboxes::new(
            Arc::clone(&common),
            clients,
            only,
            Readiness::new(connection),
        ));
        let watched = Arc::clone(&sandboxes);
        let peers = config.peers.clone();
        tokio::spawn(supervise("readiness", move || {
            Arc::clone(&watched).watch_readiness(peers.clone())
        }));

        let server = AgentServer::new(common, Served::Many(Arc::clone(&sandboxes)), &config);
        server.listen_for_many(front, connections_max());
        server.listen(inside, ConnectionKind::Local);
        Ok(Self {
            server,
            sandboxes,
            addresses,
        })
    }

    /// The address for calls, and that of health and metrics.
    pub fn addresses(&self) -> [SocketAddr; 2] {
        self.addresses
    }

    /// Waits until the cluster accepts the agent's login, which makes the agent ready.
    ///
    /// # Errors
    /// If the cluster refuses it.
    pub async fn log_in(&self) -> Result<(), evermint_client::Error> {
        self.sandboxes.readiness.authenticate().await
    }

    /// Why the agent cannot admit new sandboxes; `None` if it can.
    pub fn problem(&self) -> Option<String> {
        self.sandboxes.readiness.connection.problem()
    }

    /// Lets the probes fail and asks programs to reconnect, so that a load balancer moves them to
    /// other instances. The agent keeps serving until [`shutdown`](Self::shutdown).
    pub fn announce_stop(&self) {
        self.sandboxes.readiness.announce_stop();
        self.server.stop_keep_alive();
    }

    /// As [`Agent::shutdown`](crate::Agent::shutdown).
    pub async fn shutdown(self, grace: Duration) -> bool {
        let drained = self.server.shutdown(grace).await;
        self.sandboxes.finish().await;
        drained
    }
}

/// Raises the limit of open files as far as it may, and leaves half of them for upstreams.
fn connections_max() -> usize {
    (open_files::raise_limit() / 2).min(CONNECTIONS_MAX) as usize
}
