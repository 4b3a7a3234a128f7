//! Lets an agent serve a program in another network namespace, as `agent run --isolate` needs.
//!
//! Such a program has only a loopback interface of its own, and cannot reach the agent's listeners.
//! So the crate `isolation` opens listeners with the same addresses inside the namespace, and
//! passes their sockets to the agent. It does the same for the services on the host's loopback
//! interface that the program may use.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};

use crate::agent::Agent;
use crate::error::Error;
use crate::proxy::target::ProxyTarget;
use crate::server::{ConnectionKind, bind};
use crate::state::AgentState;

/// A service on this machine's loopback interface that programs are allowed to reach.
#[derive(derive_more::Display)]
#[display("{target}")]
pub struct LocalService {
    target: ProxyTarget,
    state: Arc<AgentState>,
}

impl LocalService {
    /// The address at which programs expect the service.
    pub fn address(&self) -> SocketAddr {
        let ip = self.target.host.parse();
        SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), self.target.port)
    }

    /// Connects to the service, with the same checks as a tunnel of the proxy.
    ///
    /// # Errors
    /// If the connection is refused, forbidden or too slow.
    pub async fn connect(&self) -> io::Result<TcpStream> {
        let (destinations, timeout) = (&self.state.destinations, self.state.limits.connect);
        let connected = destinations.tunnel(&self.target, timeout).await;
        connected.map_err(|error| io::Error::other(error.to_string()))
    }
}

/// Starts tasks that [`Agent::shutdown`] waits for, as it does for running calls.
pub struct TaskSpawner(Arc<AgentState>);

impl TaskSpawner {
    /// Runs a task until it finishes or the agent stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.tasks.spawn(task);
    }
}

impl Agent {
    /// For the connections that are relayed into and out of the namespace.
    pub fn task_spawner(&self) -> TaskSpawner {
        TaskSpawner(Arc::clone(&self.state))
    }

    /// Opens a listener with the agent's socket options in the namespace of this process.
    ///
    /// # Errors
    /// [`Error::Listen`].
    pub fn open_listener(address: SocketAddr) -> Result<TcpListener, Error> {
        Ok(bind(address)?.0)
    }

    /// Also serves the connections of `proxy` like those to [`Self::address`], and the connections
    /// of `local` like those to [`Self::local_address`]. Whoever can connect to them counts as the
    /// program.
    pub fn serve_namespace(&self, proxy: TcpListener, local: TcpListener) {
        self.server.listen(proxy, ConnectionKind::Proxy);
        self.server.listen(local, ConnectionKind::Local);
    }

    /// The allowed services on loopback that have a port.
    pub fn local_services(&self) -> impl Iterator<Item = LocalService> {
        let targets = self.state.destinations.loopback_services();
        targets.map(|target| LocalService {
            target,
            state: Arc::clone(&self.state),
        })
    }
}
