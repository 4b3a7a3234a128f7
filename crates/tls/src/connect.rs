//! Outgoing gRPC connections.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use evermint_net::{dns, tcp};
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tower_service::Service;

use crate::{ClientConfigs, ConnectFailure};

/// The default time limit for TCP and the TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit for [`Connector::diagnose`].
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// The first bytes of an HTTP/2 client ([RFC 9113 §3.4](https://www.rfc-editor.org/rfc/rfc9113#section-3.4)).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first byte of a TLS alert ([RFC 8446 §5.1](https://www.rfc-editor.org/rfc/rfc8446#section-5.1)).
const TLS_ALERT: u8 = 21;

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

    /// Connects once more, without a call, to find out why a connection broke at its first call.
    ///
    /// A server refuses plain text or a client certificate only after the client has connected, and
    /// the HTTP/2 library does not pass the reason on.
    pub async fn diagnose(&self, uri: &Uri) -> Option<ConnectFailure> {
        let first_byte = Box::pin(async {
            let mut stream = self.clone().connect(uri.clone()).await?;
            // If the server has closed the connection, its reason can still be read.
            let _ = stream.write_all(HTTP2_PREFACE).await;
            stream.read_u8().await
        });
        match timeout(DIAGNOSIS_TIMEOUT, first_byte).await.ok()? {
            Ok(TLS_ALERT) if !self.has_tls() => Some(ConnectFailure::NeedsTls),
            Ok(b'H') => Some(ConnectFailure::NoHttp2),
            Ok(_) => None,
            // Any other failure has begun since the call, and does not explain it.
            Err(error) => ConnectFailure::find(&error).filter(|failure| {
                matches!(
                    failure,
                    ConnectFailure::ClientUntrusted | ConnectFailure::ClientExpired
                )
            }),
        }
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
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, ConnectFailure::Silent);
        let tls = timeout(
            self.connect_timeout.saturating_sub(began.elapsed()),
            handshake,
        )
        .await
        .map_err(late)?
        .map_err(with_readable_dates)?;
        if tls.get_ref().1.alpn_protocol().is_none() {
            return Err(io::Error::other(ConnectFailure::NoHttp2));
        }
        Ok(Either::Right(tls))
    }
}

/// rustls reports the validity of a certificate in Unix seconds.
fn with_readable_dates(error: io::Error) -> io::Error {
    match ConnectFailure::find(&error) {
        Some(failure @ (ConnectFailure::Expired(_) | ConnectFailure::NotYetValid(_))) => {
            io::Error::new(error.kind(), failure)
        }
        _ => error,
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
