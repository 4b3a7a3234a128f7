//! Accepts connections, with or without TLS, for HTTP/1.1 and HTTP/2, and shuts them down.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Scheme;
use http::{Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::error_response::text;
use crate::proxy::ca::{HostCertificate, OWN_HOSTS, host_of, is_own_host};
use crate::proxy::target::ProxyTarget;
use crate::router::inference;
use crate::state::AgentState;
use crate::upstream::body::Body;
use crate::upstream::{CONNECTION_WINDOW, HEADER_LIST_MAX, HEADERS_MAX};
use crate::{local, proxy};

/// Maximum number of connections of both listeners together. More wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 4096;
/// Timeout for the first byte of a connection, and for the TLS handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the headers of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failed `accept`, for example without free file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Time between the pings that find a dead peer on the network.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// The host name of Google's metadata server.
const METADATA: &str = "metadata.google.internal";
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

#[derive(Clone)]
pub(crate) struct AgentServer {
    pub(crate) state: Arc<AgentState>,
    pub(crate) local: Arc<local::LocalEndpoints>,
    /// Cancelled when no new requests are accepted.
    drain: CancellationToken,
    connections: Arc<Semaphore>,
    /// Whether the program is on another machine. One on this machine gets no pings: it may be paused, or busy.
    is_remote: bool,
}

impl AgentServer {
    pub(crate) fn new(state: Arc<AgentState>, local: Arc<local::LocalEndpoints>) -> Self {
        Self {
            state,
            local,
            drain: CancellationToken::new(),
            is_remote: false,
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        }
    }

    /// Accepts connections until shutdown.
    pub(crate) fn listen(&self, listener: TcpListener, kind: ConnectionKind) {
        let server = self.clone();
        self.spawn(async move {
            let accept = async {
                loop {
                    let permit = Arc::clone(&server.connections).acquire_owned().await;
                    match listener.accept().await {
                        Ok((stream, _)) => {
                            let connection = server.clone().connection(stream, kind.clone());
                            server.spawn(async move {
                                Box::pin(connection).await;
                                drop(permit);
                            });
                        }
                        Err(_) => sleep(ACCEPT_BACKOFF).await,
                    }
                }
            };
            tokio::select! {
                () = accept => {}
                () = server.drain.cancelled() => {}
            }
        });
    }

    /// Runs a task until it ends or the server stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.state.tasks.spawn(task);
    }

    /// Accepts no new requests and waits up to `grace` for the running ones. Returns whether all of
    /// them ended in time.
    pub(crate) async fn shutdown(&self, grace: Duration) -> bool {
        self.drain.cancel();
        self.state.tasks.stop(grace).await
    }

    async fn connection(mut self, stream: TcpStream, kind: ConnectionKind) {
        self.is_remote = kind == ConnectionKind::ProxyOnNetwork;
        let mut first = [0];
        let peeked = tokio::select! {
            peeked = timeout(HELLO_TIMEOUT, stream.peek(&mut first)) => peeked,
            () = self.drain.cancelled() => return,
        };
        // Close connections that send nothing.
        let Ok(Ok(1)) = peeked else { return };
        let _ = stream.set_nodelay(true);
        match (first[0] == TLS, &kind) {
            (true, ConnectionKind::Proxy | ConnectionKind::ProxyOnNetwork) => {
                Box::pin(self.secure(stream, OWN_HOSTS[0].to_owned(), ConnectionKind::Proxy)).await;
            }
            (true, _) | (false, ConnectionKind::ProxyOnNetwork) => {}
            (false, _) => self.requests(stream, kind).await,
        }
    }

    /// Serves the requests inside a tunnel to `endpoint`. Clients of WebSocket, and Node's `fetch`, also open a tunnel
    /// for URLs without TLS.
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
        let is_tls = match timeout(HELLO_TIMEOUT, stream.fill_buf()).await {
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
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let shown = HostCertificate {
            ca: Arc::clone(&self.state.ca),
            host,
        };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider speaks TLS 1.2 and 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(shown));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(config));
        if let Ok(Ok(stream)) = timeout(HELLO_TIMEOUT, acceptor.accept(stream)).await {
            self.requests(stream, kind).await;
        }
    }

    /// Serves the requests of a connection until it closes.
    async fn requests<S>(self, stream: S, kind: ConnectionKind)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let drain = self.drain.clone();
        let mut builder = auto::Builder::new(TokioExecutor::new());
        // An upstream's response has its own date, or none.
        let adds_date = kind == ConnectionKind::Local;
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .preserve_header_case(true)
            .auto_date_header(adds_date);
        // This limit costs an allocation for each request, and calls of models stay below the default of 100.
        if matches!(kind, ConnectionKind::Bound(..)) {
            builder.http1().max_headers(HEADERS_MAX);
        }
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(self.is_remote.then_some(PING_INTERVAL))
            .max_concurrent_streams(256)
            .max_header_list_size(HEADER_LIST_MAX)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .auto_date_header(adds_date);
        let service = service_fn(move |request| {
            let (server, kind) = (self.clone(), kind.clone());
            async move { Ok::<_, Infallible>(Box::pin(server.answer(&kind, request)).await) }
        });
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        // An aborted connection is not an error of the agent.
        tokio::select! {
            _ = connection.as_mut() => return,
            () = drain.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        let _ = connection.await;
    }

    async fn answer(&self, kind: &ConnectionKind, request: Request<Incoming>) -> Response<Body> {
        if matches!(kind, ConnectionKind::Proxy | ConnectionKind::Local)
            && is_from_web_page(&request)
        {
            return text(
                StatusCode::MISDIRECTED_REQUEST,
                "the host name of the request does not belong to this agent\n",
            );
        }
        match kind {
            ConnectionKind::Local => Box::pin(self.local.serve(&self.state, &request)).await,
            ConnectionKind::Inference => inference::serve(&self.state, request).await,
            ConnectionKind::Bound(endpoint, scheme) => {
                Box::pin(proxy::bound(&self.state, endpoint, scheme, request)).await
            }
            ConnectionKind::Proxy | ConnectionKind::ProxyOnNetwork => {
                let absolute = is_for_a_proxy(&request);
                if request.method() == Method::CONNECT {
                    Box::pin(proxy::connect(self, request)).await
                } else if absolute {
                    Box::pin(proxy::absolute(self, request)).await
                } else {
                    inference::serve(&self.state, request).await
                }
            }
        }
    }
}

/// Whether the request contains an absolute URL, as requests to proxies do. In HTTP/2, all do.
fn is_for_a_proxy<B>(request: &Request<B>) -> bool {
    request.version() < Version::HTTP_2 && request.uri().authority().is_some()
}

/// Whether a web page in a browser caused the request: by DNS rebinding, or from another site. The
/// sandbox's tokens must not serve web pages.
fn is_from_web_page<B>(request: &Request<B>) -> bool {
    if request.method() == Method::CONNECT || is_for_a_proxy(request) {
        return false;
    }
    let header = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    if header("sec-fetch-site").is_some_and(|site| site.ends_with("-site")) {
        return true;
    }
    // Some browsers open a WebSocket without that header, and no same-origin policy applies to it.
    if header("upgrade").is_some()
        && let Some(origin) = header("origin")
        && origin.split_once("://").map(|(_, host)| host) != header("host")
    {
        return true;
    }
    let named = request.uri().authority().cloned();
    let named = named.or_else(|| header("host")?.parse().ok());
    named.is_some_and(|authority| {
        let host = host_of(&authority);
        !is_own_host(&host) && host != METADATA && host.parse::<IpAddr>().is_err()
    })
}
