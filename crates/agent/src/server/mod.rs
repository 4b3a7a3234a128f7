//! Accepts the connections of programs, with or without TLS, for HTTP/1.1 and HTTP/2, and shuts
//! them down. `dispatch` answers the requests.
//!
//! One port serves both TLS and plain HTTP, which the first byte tells apart. The same code serves
//! the requests inside a `CONNECT` tunnel that the agent intercepts in order to add tokens.
//!
//! The sandboxes of a shared agent do not trust each other. So a shared agent has tighter limits,
//! and a *lobby* for the connections that have not authenticated yet.

mod dispatch;
mod tls;

use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use evermint_runtime::open_files;
use http::Version;
use http::uri::Scheme;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustix::net::sockopt;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::tls::ServerTls;
use crate::callers::Served;
use crate::callers::lobby::{Lobby, Visitor};
use crate::config::Config;
use crate::error::Error;
use crate::local::LocalEndpoints;
use crate::proxy::ca::{HostCertificate, OWN_HOSTS};
use crate::proxy::target::ProxyTarget;
use crate::state::{AgentState, Common};
use crate::system;
use crate::upstream::{CONNECTION_WINDOW, HEADER_LIST_MAX, HEADERS_MAX};

/// Maximum number of connections that wait in the kernel's queue.
const BACKLOG: u32 = 1024;
/// Maximum number of connections of a shared agent that have not sent a valid secret yet.
const LOBBY_MAX: usize = 2048;
/// Bytes that an HTTP/2 connection of a shared agent can send ahead.
const SHARED_WINDOW: u32 = 2 << 20;
/// Maximum number of connections of both listeners together. More wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 4096;
/// Timeout for the first byte of a connection, and for the TLS handshake. It is as long as that of
/// web servers, because a program that opens hundreds of connections is slow to serve each.
const HELLO_TIMEOUT: Duration = Duration::from_secs(60);
/// The same timeout for a caller on the network that has not authenticated.
const UNKNOWN_HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the headers of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a shared agent that stops leaves idle connections open, since a request may be on its
/// way.
const LINGER: Duration = Duration::from_secs(1);
/// Delay after a failed `accept`, for example without free file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Idle time after which TCP begins to probe a peer on the network.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(20);
/// The first byte of a TLS connection.
const TLS: u8 = 0x16;

/// Decides how the requests of a connection are handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    /// From the listener for inference calls and proxy requests.
    Proxy,
    /// From the same listener on an address other than loopback: TLS only.
    ProxyOnNetwork,
    /// From the listener for health, metrics and metadata.
    Local,
    /// Inside a tunnel to `inference.local`.
    Inference,
    /// Inside a tunnel to an endpoint that a credential is bound to, with or without TLS.
    Bound(ProxyTarget, Scheme),
}

/// The server. It is cloned for each listener and connection, and some fields then describe that
/// connection.
#[derive(Clone)]
pub(crate) struct AgentServer {
    common: Arc<Common>,
    tls: Arc<ServerTls>,
    /// The sandbox or sandboxes that requests can belong to.
    served: Served,
    pub(crate) local: Arc<LocalEndpoints>,
    /// Whether requests are refused as coming from another user. If the server checks users, this
    /// is true until the connection is known to belong to one of the command's.
    is_stranger: bool,
    /// The unauthenticated connections. Only a shared agent has a lobby, so this also tells whether
    /// the agent is shared.
    lobby: Option<Arc<Lobby>>,
    /// This connection's place in the lobby.
    visitor: Option<Arc<Visitor>>,
    /// Cancelled when no new requests are accepted.
    drain: CancellationToken,
    /// Cancelled when each response should close its connection.
    closing: CancellationToken,
    /// Limits the number of open connections.
    connections: Arc<Semaphore>,
    /// Whether the program is on another machine.
    is_remote: bool,
}

impl AgentServer {
    pub(crate) fn new(common: Arc<Common>, served: Served, config: &Config) -> Self {
        Self {
            tls: Arc::new(ServerTls::new(&common.ca)),
            common,
            served,
            local: Arc::new(LocalEndpoints::new(config.metadata.clone(), config.metrics)),
            is_stranger: false,
            lobby: None,
            visitor: None,
            drain: CancellationToken::new(),
            closing: CancellationToken::new(),
            is_remote: false,
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        }
    }

    /// A server that, if `only`, refuses the connections of other users than those of the agent and
    /// its command.
    pub(crate) fn for_own_users(&self, only: bool) -> Self {
        Self {
            is_stranger: only,
            ..self.clone()
        }
    }

    /// The server for the requests in a tunnel that a sandbox has opened.
    pub(crate) fn in_tunnel_of(&self, state: &Arc<AgentState>) -> Self {
        Self {
            served: Served::One(Arc::clone(state)),
            visitor: None,
            ..self.clone()
        }
    }

    /// Accepts up to `max` connections of sandboxes that do not trust each other.
    pub(crate) fn listen_for_many(&self, listener: TcpListener, max: usize) {
        let server = Self {
            connections: Arc::new(Semaphore::new(max)),
            lobby: Some(Arc::new(Lobby::new(LOBBY_MAX.min(max / 2)))),
            ..self.clone()
        };
        server.listen(listener, ConnectionKind::Proxy);
    }

    /// Accepts connections until shutdown.
    pub(crate) fn listen(&self, listener: TcpListener, kind: ConnectionKind) {
        let server = self.clone();
        self.spawn(async move {
            let accept = async {
                let mut is_failing = false;
                loop {
                    let permit = Arc::clone(&server.connections).acquire_owned().await;
                    match listener.accept().await {
                        Ok((stream, _)) => {
                            is_failing = false;
                            raise_file_limit();
                            let connection = server.clone().visit(stream, kind.clone());
                            server.spawn(async move {
                                Box::pin(connection).await;
                                drop(permit);
                            });
                        }
                        Err(error) => {
                            if !is_failing {
                                tracing::warn!(%error, "cannot accept connections");
                            }
                            is_failing = true;
                            sleep(ACCEPT_BACKOFF).await;
                        }
                    }
                }
            };
            // Connections that are waiting in the queue would be reset when the listener closes.
            tokio::select! {
                biased;
                () = accept => {}
                () = server.drain.cancelled() => {}
            }
        });
    }

    /// Runs a task until it ends or the server stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.common.all_tasks.spawn(task);
    }

    /// Accepts no new requests and waits up to `grace` for the running ones. Returns whether all of
    /// them ended in time.
    pub(crate) async fn shutdown(&self, grace: Duration) -> bool {
        self.drain.cancel();
        self.common.all_tasks.stop(grace).await
    }

    /// Makes each further HTTP/1 response close its connection, so that programs reconnect,
    /// possibly to another instance.
    pub(crate) fn stop_keep_alive(&self) {
        self.closing.cancel();
    }

    fn hello_timeout(&self) -> Duration {
        if self.visitor.is_some() || self.is_remote {
            UNKNOWN_HELLO_TIMEOUT
        } else {
            HELLO_TIMEOUT
        }
    }

    /// Completes when a connection should take no more requests.
    fn drained(&self) -> impl Future<Output = ()> + use<> {
        let drain = self.drain.clone();
        let is_shared = self.lobby.is_some();
        async move {
            drain.cancelled().await;
            if is_shared {
                sleep(LINGER).await;
            }
        }
    }

    /// Checks the user of a new connection, enters it in the lobby, and serves it until it closes
    /// or is displaced from there.
    async fn visit(mut self, stream: TcpStream, kind: ConnectionKind) {
        if self.is_stranger
            && let (Ok(peer), Ok(own)) = (stream.peer_addr(), stream.local_addr())
        {
            let is_own = tokio::task::spawn_blocking(move || system::is_own_user(peer, own));
            self.is_stranger = !is_own.await.unwrap_or(false);
        }
        if self.lobby.is_some() || kind == ConnectionKind::ProxyOnNetwork {
            keep_alive(&stream);
        }
        self.visitor = self.lobby.as_ref().map(|lobby| Arc::new(lobby.enter()));
        let displaced = self
            .visitor
            .as_ref()
            .map(|visitor| visitor.displaced.clone());
        displaced
            .unwrap_or_default()
            .run_until_cancelled(Box::pin(self.connection(stream, kind)))
            .await;
    }

    /// Serves a connection with TLS or without, depending on its first byte. Closes it if its
    /// listener does not allow that.
    async fn connection(mut self, stream: TcpStream, kind: ConnectionKind) {
        self.is_remote = kind == ConnectionKind::ProxyOnNetwork;
        let mut first = [0];
        let peeked = tokio::select! {
            peeked = timeout(self.hello_timeout(), stream.peek(&mut first)) => peeked,
            () = self.drained() => return,
        };
        // Close connections that send nothing.
        let Ok(Ok(1)) = peeked else { return };
        let _ = stream.set_nodelay(true);
        match (first[0] == TLS, &kind) {
            (true, ConnectionKind::Proxy | ConnectionKind::ProxyOnNetwork) => {
                // A client that names no host gets a certificate for the address at which it
                // reached a shared agent.
                let address = stream.local_addr().ok().filter(|_| self.lobby.is_some());
                let host = address.map_or(OWN_HOSTS[0].to_owned(), |own| {
                    own.ip().to_canonical().to_string()
                });
                Box::pin(self.secure(stream, host, ConnectionKind::Proxy)).await;
            }
            (true, ConnectionKind::Local) => {
                Box::pin(self.secure(stream, OWN_HOSTS[2].to_owned(), kind)).await;
            }
            (true, _) | (false, ConnectionKind::ProxyOnNetwork) => {}
            (false, _) => self.requests(stream, kind).await,
        }
    }

    /// Serves the requests inside a tunnel to `endpoint`. Clients of WebSocket, and Node's `fetch`,
    /// also open a tunnel for URLs without TLS.
    pub(crate) async fn tunnel<S>(
        self,
        stream: S,
        endpoint: ProxyTarget,
        kind: fn(ProxyTarget, Scheme) -> ConnectionKind,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        // After the first byte, reads bypass this buffer.
        let mut stream = BufReader::with_capacity(1, stream);
        let is_tls = match timeout(self.hello_timeout(), stream.fill_buf()).await {
            Ok(Ok([first, ..])) => *first == TLS,
            _ => return,
        };
        if is_tls {
            let host = endpoint.host.clone();
            Box::pin(self.secure(stream, host, kind(endpoint, Scheme::HTTPS))).await;
        } else {
            Box::pin(self.requests(stream, kind(endpoint, Scheme::HTTP))).await;
        }
    }

    /// Accepts TLS with a certificate for `host`, then serves requests.
    async fn secure<S>(self, stream: S, host: String, kind: ConnectionKind)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let shown = HostCertificate {
            ca: Arc::clone(&self.common.ca),
            has_any_name: matches!(self.served, Served::Many(_)),
            host,
        };
        // Some clients offer HTTP/2 to a proxy, and then cannot open a tunnel with it.
        let prefers = if kind == ConnectionKind::Proxy && (self.lobby.is_some() || self.is_remote) {
            Version::HTTP_11
        } else {
            Version::HTTP_2
        };

        let acceptor = self.tls.acceptor(shown, prefers);
        if let Ok(Ok(stream)) = timeout(self.hello_timeout(), acceptor.accept(stream)).await {
            self.requests(stream, kind).await;
        }
    }

    /// Serves the requests of a connection until it closes.
    async fn requests<S>(self, stream: S, kind: ConnectionKind)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let drained = self.drained();
        let mut builder = auto::Builder::new(TokioExecutor::new());
        // An upstream's response has its own date, or none.
        let adds_date = kind == ConnectionKind::Local;
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .preserve_header_case(true)
            .auto_date_header(adds_date);
        // This limit costs an allocation for each request, and calls of models stay below the
        // default of 100.
        if matches!(kind, ConnectionKind::Bound(..)) {
            builder.http1().max_headers(HEADERS_MAX);
        }
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(256)
            .max_header_list_size(HEADER_LIST_MAX)
            .initial_connection_window_size(if self.lobby.is_some() {
                SHARED_WINDOW
            } else {
                CONNECTION_WINDOW
            })
            .auto_date_header(adds_date);

        // The requests share one server, because cloning it locks its cancellation tokens, which
        // all connections use.
        let shared = Arc::new((self, kind));
        let service = service_fn(move |request| {
            let shared = Arc::clone(&shared);
            async move {
                let (server, kind) = &*shared;
                Ok::<_, !>(Box::pin(server.answer(kind, request)).await)
            }
        });
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        // An aborted connection is not an error of the agent.
        tokio::select! {
            _ = connection.as_mut() => return,
            () = drained => connection.as_mut().graceful_shutdown(),
        }
        let _ = connection.await;
    }
}

/// Raises the limit of open files at the first connection. If that happened at the start, the
/// agent's command would inherit the limit, and programs that use `select` need the usual one.
fn raise_file_limit() {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        open_files::raise_limit();
    });
}

/// Lets TCP find the connections of a container that is gone. Unlike pings, its probes are answered
/// for a paused one.
fn keep_alive(stream: &TcpStream) {
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE);
}

/// Opens a listener, and returns its address.
pub(crate) fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let bind = || {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let address = socket.local_addr()?;
        Ok((socket.listen(BACKLOG)?, address))
    };
    bind().map_err(|cause| Error::Listen { address, cause })
}
