//! Forwards TCP connections between the host's loopback interface and that of an isolated command,
//! which has its own network namespace.
//!
//! Inwards, this serves the ports of `--publish`. A helper in the sandbox, the *connector*, opens
//! each connection and passes its socket out. Outwards, it serves the host's services that
//! `--allow-local` names.
//!
//! Sockets only ever travel out of the sandbox. A command that got hold of one of the host's
//! sockets could reconnect it to any address.

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use evermint_agent::{Agent, LocalService, TaskSpawner};
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::error::Error;
use crate::{failed, handover};

/// How long a server in the sandbox may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A port in the sandbox that is reachable on the host's loopback interface.
#[derive(Clone, Copy, Debug)]
pub struct PublishedPort {
    /// The port that the user connects to.
    pub host: u16,
    /// The port that the command listens on.
    pub sandbox: u16,
}

impl PublishedPort {
    pub(crate) async fn listen(self) -> Result<TcpListener, Error> {
        let Self { host, sandbox } = self;
        TcpListener::bind((Ipv4Addr::LOCALHOST, host))
            .await
            .map_err(|error| {
                failed(format!(
                    "cannot publish port {host}: {error}; choose another with --publish \
                     HOST_PORT:{sandbox}"
                ))
            })
    }
}

/// Forwards the connections of a listener on the host to `port` in the sandbox.
async fn forward_in(
    tasks: TaskSpawner,
    listener: TcpListener,
    port: u16,
    connector: Arc<Mutex<UnixStream>>,
) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        match request_connection(&mut *connector.lock().await, port).await {
            Ok(server) => tasks.spawn(relay(client, server)),
            // Browsers keep reconnecting while a development server restarts.
            Err(error) => tracing::info!(port, %error, "nothing listens on the published port"),
        }
    }
}

async fn request_connection(connector: &mut UnixStream, port: u16) -> io::Result<TcpStream> {
    connector.write_u16(port).await?;
    let server = std::net::TcpStream::from(handover::receive_socket(connector).await?);
    server.set_nonblocking(true)?;
    TcpStream::from_std(server)
}

/// Runs in the sandbox: connects to each port that the agent requests on standard input, and sends
/// the socket back.
///
/// # Errors
/// If standard input is not the agent's socket.
pub fn connect_published_ports() -> io::Result<()> {
    let mut agent = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut port = [0; 2];

    while agent.read_exact(&mut port).is_ok() {
        // A server that listens on "localhost" may have chosen either address.
        let addresses: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let server = addresses.into_iter().find_map(|ip| {
            std::net::TcpStream::connect_timeout(
                &(ip, u16::from_be_bytes(port)).into(),
                CONNECT_TIMEOUT,
            )
            .ok()
        });
        handover::send_socket(&agent, server.as_ref().map(AsFd::as_fd))?;
    }
    Ok(())
}

/// Forwards the connections of a listener in the sandbox to a service on the host.
async fn forward_out(
    tasks: TaskSpawner,
    listener: TcpListener,
    service: LocalService,
) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        match service.connect().await {
            Ok(server) => tasks.spawn(relay(client, server)),
            Err(error) => tracing::warn!("cannot reach {service} of --allow-local: {error}"),
        }
    }
}

async fn relay(mut client: TcpStream, mut server: TcpStream) {
    // Either side may close the connection at any time.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let _ = copy_bidirectional(&mut client, &mut server).await;
}

/// Relays the connections to the host's services and to the published ports, until the result is
/// dropped.
pub(crate) fn start_relays(
    agent: &Agent,
    services: impl Iterator<Item = (LocalService, TcpListener)>,
    published: Vec<(TcpListener, u16)>,
    connector: &Arc<Mutex<UnixStream>>,
) -> JoinSet<io::Result<()>> {
    let mut relays = JoinSet::new();
    for (service, listener) in services {
        relays.spawn(forward_out(agent.task_spawner(), listener, service));
    }
    for (listener, port) in published {
        let connector = Arc::clone(connector);
        relays.spawn(forward_in(agent.task_spawner(), listener, port, connector));
    }
    relays
}
