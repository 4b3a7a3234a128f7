//! HTTP client for upstreams, with a connection pool and timeouts.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::cause::root_cause;
use evermint_core::proxy::Proxies;
use http::header::HOST;
use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::body::Body;
use crate::connector::TcpConnector;

/// Limits of calls to upstreams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpstreamLimits {
    /// Timeout of a TCP connection.
    pub connect: Duration,
    /// How long a response may send nothing while the caller reads.
    pub idle: Duration,
    /// Time limit of a call if its route has none.
    pub call: Duration,
    /// Maximum size in bytes of a body that contains the model.
    pub body_max: usize,
    /// Maximum size in bytes of other bodies that are buffered for a retry.
    pub replay_max: usize,
    /// How long a call waits for a new token after the upstream rejected the current one.
    pub rotation: Duration,
}

impl Default for UpstreamLimits {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(10),
            idle: Duration::from_secs(120),
            call: Duration::from_secs(600),
            body_max: 32 << 20,
            replay_max: 1 << 20,
            rotation: Duration::from_secs(15),
        }
    }
}

/// Idle connections are closed after this time.
const POOL_IDLE: Duration = Duration::from_secs(60);
/// Maximum number of idle connections for each host.
const POOL_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(crate) struct UpstreamClient {
    client: Client<HttpsConnector<TcpConnector>, Body>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamFailure {
    /// The request was not sent.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// The upstream may have processed the request.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// The deadline passed.
    #[error("no response in time")]
    ResponseTimeout,
}

impl UpstreamClient {
    /// Trusts the system's CA certificates and `authorities`.
    pub(crate) fn new(
        connect: Duration,
        proxies: Arc<Proxies>,
        authorities: &[CertificateDer<'static>],
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots.add_parsable_certificates(authorities.iter().cloned());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider speaks TLS 1.2 and 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect));
        tcp.set_keepalive(Some(Duration::from_secs(30)));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_all_versions()
            .wrap_connector(TcpConnector::new(tcp, proxies));
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE)
            .pool_max_idle_per_host(POOL_MAX)
            .http2_keep_alive_interval(Duration::from_secs(20))
            .build(connector);
        Self { client }
    }

    /// Sends a request and waits for the response headers. Dropping the future cancels the call.
    pub(crate) async fn call(
        &self,
        request: Request<Body>,
        deadline: Instant,
    ) -> Result<Response<Incoming>, UpstreamFailure> {
        match timeout_at(deadline, self.client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if error.is_connect() => {
                Err(UpstreamFailure::Unreachable(root_cause(&error)))
            }
            Ok(Err(error)) => Err(UpstreamFailure::Broken(root_cause(&error))),
            Err(_) => Err(UpstreamFailure::ResponseTimeout),
        }
    }
}

/// Sends one request over a new connection.
pub(crate) async fn call_over(
    connection: TcpStream,
    mut request: Request<Body>,
    deadline: Instant,
) -> Result<Response<Incoming>, UpstreamFailure> {
    let calling = async {
        let (mut sender, driver) = http1::handshake(TokioIo::new(connection)).await?;
        tokio::spawn(driver);
        if let Some(host) = request.uri().authority().map(|a| a.as_str().parse()) {
            let host = host.unwrap_or_else(|_| HeaderValue::from_static(""));
            request.headers_mut().insert(HOST, host);
        }
        let target = request.uri().path_and_query().cloned();
        *request.uri_mut() = target.map(Uri::from).unwrap_or_default();
        sender.send_request(request).await
    };
    match timeout_at(deadline, calling).await {
        Ok(answer) => {
            answer.map_err(|error: hyper::Error| UpstreamFailure::Broken(root_cause(&error)))
        }
        Err(_) => Err(UpstreamFailure::ResponseTimeout),
    }
}
