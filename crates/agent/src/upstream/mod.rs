//! The HTTP client with which the agent forwards a program's requests to upstream APIs.
//!
//! This file has the connection pools and their limits. Start with `exchange` for what happens to a
//! request and its response.

pub(crate) mod body;
pub(crate) mod connector;
pub(crate) mod echo;
pub(crate) mod exchange;
pub(crate) mod expect;
pub(crate) mod explain;
pub(crate) mod first_token;
mod http2_pool;
pub(crate) mod lease;
mod lfs;
pub(crate) mod plain_http;
pub(crate) mod refusal;
pub(crate) mod rejected_token;
pub(crate) mod request_body;
pub(crate) mod response_body;
mod socket;
pub(crate) mod strip;
pub(crate) mod time_limits;
pub(crate) mod trust;
pub(crate) mod upgrade;
pub(crate) mod working_key;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::cause::root_cause;
use evermint_core::proxy::{Proxies, Proxy};
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use tokio::net::TcpStream;

use crate::upstream::body::Body;
use crate::upstream::connector::TlsConnector;
use crate::upstream::http2_pool::{Http2Pool, HttpClient};

/// Limits of calls to upstreams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpstreamLimits {
    /// Timeout for opening a connection, including its TLS handshake but not the DNS lookup.
    pub connect: Duration,
    /// How long a response may send nothing while the caller reads; zero for no limit.
    pub idle: Duration,
    /// Time limit of a call if its route has none; zero for no limit.
    pub call: Duration,
    /// Maximum size in bytes of a body that has to be read whole, because the agent has to change,
    /// check or sign it.
    pub body_max: usize,
    /// Maximum size in bytes of other bodies that are recorded for a retry.
    pub replay_max: usize,
    /// How long a call waits for a new token after the upstream rejected the current one.
    pub rotation: Duration,
}

impl Default for UpstreamLimits {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(10),
            idle: Duration::ZERO,
            call: Duration::ZERO,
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

/// Maximum number of header lines in HTTP/1.1.
pub(crate) const HEADERS_MAX: usize = 512;
/// Maximum size in bytes of the headers in HTTP/2.
pub(crate) const HEADER_LIST_MAX: u32 = 256 << 10;
/// The flow-control window of an HTTP/2 connection in bytes. It is far larger than that of a
/// stream, which bounds the memory, so a stream that nobody reads does not stop the others.
pub(crate) const CONNECTION_WINDOW: u32 = 1 << 30;

/// The version of HTTP for an upstream, as an extension of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// HTTP/1.1, unless the upstream only offers HTTP/2.
    #[default]
    Http1,
    /// HTTP/1.1 with the program's own framing, and with header names in their original case.
    Http1Verbatim,
    /// HTTP/2 if the upstream offers it with TLS.
    Negotiated,
    /// Always HTTP/2, even without TLS. Calls share one connection, as those of a gRPC channel do.
    Http2,
}

/// One connection pool for each `Protocol`.
pub(crate) struct UpstreamClient {
    http1: HttpClient,
    http1_verbatim: HttpClient,
    negotiated: Arc<Http2Pool>,
    http2: HttpClient,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamFailure {
    /// The request was not sent.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// The protocol guarantees that the upstream has not processed the request.
    #[error("the server did not accept the request: {0}")]
    Unprocessed(String),
    /// The upstream may have processed the request.
    #[error("the connection broke: {0}")]
    Broken(String),
}

/// Opens connections for each [`Protocol`].
pub(crate) struct Connectors {
    negotiated: TlsConnector,
    http1: TlsConnector,
    http1_only: TlsConnector,
    http2: TlsConnector,
}

impl Connectors {
    pub(crate) fn new(connect: Duration, proxies: Arc<Proxies>, tls: ClientConfig) -> Self {
        let offering = |protocols: &[&str]| {
            let mut tls = tls.clone();
            tls.alpn_protocols = protocols.iter().map(|&name| name.into()).collect();
            TlsConnector {
                tls: Arc::new(tls),
                proxies: Arc::clone(&proxies),
                fallback: None,
                timeout: connect,
            }
        };
        let negotiated = offering(&["h2", "http/1.1"]);
        Self {
            http1: TlsConnector {
                fallback: Some(Arc::clone(&negotiated.tls)),
                ..offering(&["http/1.1"])
            },
            http1_only: offering(&[]),
            http2: offering(&["h2"]),
            negotiated,
        }
    }

    /// A client with empty pools.
    pub(crate) fn client(&self) -> UpstreamClient {
        let mut pool = Client::builder(TokioExecutor::new());
        pool.pool_timer(TokioTimer::new())
            .timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE)
            .pool_max_idle_per_host(POOL_MAX)
            .http1_allow_spaces_after_header_name_in_responses(true)
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http2_max_header_list_size(HEADER_LIST_MAX)
            .http2_initial_connection_window_size(CONNECTION_WINDOW);
        UpstreamClient {
            negotiated: Arc::new(Http2Pool::new(pool.clone(), self.negotiated.clone())),
            http1: pool.build(self.http1.clone()),
            http1_verbatim: pool
                .clone()
                .http1_preserve_header_case(true)
                .http1_max_headers(HEADERS_MAX)
                .build(self.http1_only.clone()),
            http2: pool.http2_only(true).build(self.http2.clone()),
        }
    }
}

impl UpstreamClient {
    /// Sends a request and waits for the response headers. Dropping the future cancels the call.
    pub(crate) async fn call(
        &self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, UpstreamFailure> {
        // An unencrypted call may only go to an address in the allowed networks.
        if let Some(networks) = request
            .extensions_mut()
            .remove::<plain_http::AllowedNetworks>()
        {
            let pinned = Box::pin(networks.pin(&mut request)).await;
            pinned.map_err(|error| UpstreamFailure::Unreachable(error.to_string()))?;
        }

        let protocol = request.extensions().get::<Protocol>();
        let mut borrowed = None;
        let pool = match protocol.copied().unwrap_or_default() {
            Protocol::Negotiated => &borrowed.insert(self.negotiated.borrow()).client,
            Protocol::Http1Verbatim => &self.http1_verbatim,
            Protocol::Http1 => &self.http1,
            Protocol::Http2 => &self.http2,
        };
        match pool.request(request).await {
            Ok(mut response) => {
                socket::RunningResponse::note_upgrade(&response);

                // `ResponseBody` gives the client back.
                if let Some(borrowed) = borrowed {
                    response.extensions_mut().insert(borrowed);
                }
                Ok(response)
            }
            Err(error) if error.is_connect() => {
                let mut cause = root_cause(&error);
                if cause.contains("UnknownIssuer") {
                    cause += "; if the server or your network's proxy has a private CA, give the \
                              agent its certificate with --upstream-ca, together with any \
                              intermediate certificate that the server omits";
                } else if cause.contains("InvalidContentType") {
                    // This is how rustls describes a response in plain text.
                    cause += "; the server at this port has no TLS, so check the port, or use \
                              http:// in its URL";
                } else if cause.contains("proxy authorization required") {
                    cause += "; give the agent the proxy's user and password with \
                              --proxy-credentials-file, or as USER:PASSWORD@ in HTTPS_PROXY";
                }
                Err(UpstreamFailure::Unreachable(cause))
            }
            Err(error) if is_unprocessed(&error) => {
                // A server that is reloading closes its other connections too.
                self.negotiated.close_idle();
                Err(UpstreamFailure::Unprocessed(root_cause(&error)))
            }
            Err(error) => Err(UpstreamFailure::Broken(root_cause(&error))),
        }
    }
}

/// The port of an absolute URL, or else that of its scheme.
pub(crate) fn port_of(uri: &Uri) -> u16 {
    let is_plain = uri.scheme_str() == Some("http");
    uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 })
}

/// Whether a failed request certainly had no effect
/// ([RFC 9113 §8.7](https://www.rfc-editor.org/rfc/rfc9113#section-8.7)).
fn is_unprocessed(error: &legacy::Error) -> bool {
    let Some(error) = cause::<hyper::Error>(error) else {
        return false;
    };

    // The connection closed before hyper began to write the request.
    if error.is_canceled() {
        return true;
    }

    // h2 reports the server's GOAWAY only to the streams after the last one that it has accepted.
    cause::<h2::Error>(error).is_some_and(|error| {
        error.is_remote()
            && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
    })
}

/// The direct cause of an error. Deeper ones can come from the program's side of the call.
fn cause<E: Error + 'static>(error: &dyn Error) -> Option<&E> {
    error.source()?.downcast_ref()
}

/// A connection for one `http://` URL.
pub(crate) struct PlainConnection {
    pub(crate) stream: TcpStream,
    /// The HTTP proxy at its other end.
    pub(crate) proxy: Option<Proxy>,
}

/// Sends one request with HTTP/1.1 over a new connection.
pub(crate) async fn call_over(
    connection: PlainConnection,
    mut request: Request<Body>,
) -> Result<Response<Incoming>, UpstreamFailure> {
    let broken = |error: hyper::Error| UpstreamFailure::Broken(root_cause(&error));
    let _ = connection.stream.set_nodelay(true);
    let (mut sender, driver) = http1::Builder::new()
        .preserve_header_case(true)
        .max_headers(HEADERS_MAX)
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .handshake(TokioIo::new(connection.stream))
        .await
        .map_err(broken)?;
    tokio::spawn(driver.with_upgrades());
    if let Some(host) = request.uri().authority().map(|a| a.as_str().parse()) {
        let host = host.unwrap_or_else(|_| HeaderValue::from_static(""));
        request.headers_mut().entry(HOST).or_insert(host);
    }
    match &connection.proxy {
        Some(proxy) => request
            .headers_mut()
            .extend(connector::login(proxy).map(|login| (PROXY_AUTHORIZATION, login))),
        None => {
            let target = request.uri().path_and_query().cloned();
            *request.uri_mut() = target.map(Uri::from).unwrap_or_default();
        }
    }
    sender.send_request(request).await.map_err(broken)
}
