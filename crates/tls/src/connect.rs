//! Outgoing gRPC connections.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use evermint_net::{dns, tcp};
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tower_service::Service;

use crate::ClientConfigs;

/// The default time limit for TCP and the TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// Connects a tonic channel. The channel needs an `http` URL, so that tonic does not add TLS itself,
/// and no connect timeout of its own, which would include the DNS lookup.
#[derive(Clone)]
pub struct Connector {
    tls: Option<(ClientConfigs, ServerName<'static>)>,
    lookup_timeout: Duration,
    connect_timeout: Duration,
}

impl Connector {
    /// Connects to servers whose certificate is valid for `name`, each time with the newest
    /// configuration.
    pub fn new(configs: ClientConfigs, name: ServerName<'static>) -> Self {
        Self {
            tls: Some((configs, name)),
            ..Self::plain()
        }
    }

    /// Connects without TLS.
    pub fn plain() -> Self {
        Self {
            tls: None,
            lookup_timeout: dns::TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
        }
    }

    /// Limits TCP and the TLS handshake together.
    #[must_use]
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self {
            connect_timeout,
            ..self
        }
    }

    /// Limits the DNS lookup.
    #[must_use]
    pub fn lookup_timeout(self, lookup_timeout: Duration) -> Self {
        Self {
            lookup_timeout,
            ..self
        }
    }

    /// Whether its connections are encrypted.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    async fn connect(self, uri: Uri) -> io::Result<Stream> {
        let host = uri.host().unwrap_or_default();
        let addresses =
            dns::lookup(host, uri.port_u16().unwrap_or(80), self.lookup_timeout).await?;

        let began = Instant::now();
        let stream = tcp::connect(addresses, self.connect_timeout).await?;
        tcp::detect_dead_path(&stream);
        let Some((configs, name)) = self.tls else {
            return Ok(Either::Left(stream));
        };

        let handshake = TlsConnector::from(configs.borrow().clone()).connect(name, stream);
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
        let tls = timeout(
            self.connect_timeout.saturating_sub(began.elapsed()),
            handshake,
        )
        .await
        .map_err(late)??;
        if tls.get_ref().1.alpn_protocol().is_none() {
            return Err(io::Error::other("the server does not support HTTP/2"));
        }
        Ok(Either::Right(tls))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.clone().connect(uri);
        Box::pin(async { connecting.await.map(TokioIo::new) })
    }
}
