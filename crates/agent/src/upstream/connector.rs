//! Opens the agent's TCP and TLS connections to APIs, directly or through an outbound HTTP proxy.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::proxy::{Proxies, Proxy};
use evermint_net::{dns, tcp};
use futures::TryFutureExt as _;
use http::uri::Scheme;
use http::{HeaderValue, Uri};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use rustls::{AlertDescription, ClientConfig};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower::service_fn;
use tower_service::Service;

use crate::upstream::body::BoxError;
use crate::upstream::socket::UpstreamSocket;

type Stream = MaybeHttpsStream<TokioIo<UpstreamSocket>>;

/// Opens connections, with TLS if the URL asks for it.
#[derive(Clone, Debug)]
pub(super) struct TlsConnector {
    pub(super) tls: Arc<ClientConfig>,
    /// Replaces `tls` for a server that does not agree to its HTTP version in the TLS handshake.
    pub(super) fallback: Option<Arc<ClientConfig>>,
    /// Connections for https go through the proxy of their host, if there is one.
    pub(super) proxies: Arc<Proxies>,
    /// Covers TCP, the tunnel of a proxy, and the TLS handshake.
    pub(super) timeout: Duration,
}

impl Service<Uri> for TlsConnector {
    type Response = Stream;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

impl TlsConnector {
    async fn connect(self, uri: Uri) -> Result<Stream, BoxError> {
        let hop = NextHop::look_up(&uri, &self.proxies).await?;
        let through = match &hop.proxy {
            Some(proxy) => format!(" through the proxy {}", proxy.authority),
            None => String::new(),
        };

        let limit = self.timeout;
        timeout(limit, self.negotiate(hop, uri)).await.map_err(|_| {
format!("no connection{through} within {limit:?}; the agent's --connect-timeout sets this limit")
})?
    }

    async fn negotiate(self, hop: NextHop, uri: Uri) -> Result<Stream, BoxError> {
        let sockets = service_fn(move |uri| {
            hop.clone()
                .open(uri)
                .map_ok(|stream| TokioIo::new(UpstreamSocket::new(stream)))
        });

        let connected = HttpsConnector::from((sockets.clone(), self.tls))
            .call(uri.clone())
            .await;
        match self.fallback {
            Some(fallback) if lacks_protocol(&connected) => {
                drop(connected);
                HttpsConnector::from((sockets, fallback)).call(uri).await
            }
            _ => connected,
        }
    }
}

/// Whether the server chose none of the offered protocols. RFC 7301 §3.2 requires an alert, but
/// many servers complete the handshake without a choice.
fn lacks_protocol(connected: &Result<Stream, BoxError>) -> bool {
    match connected {
        Ok(MaybeHttpsStream::Http(_)) => false,
        Ok(MaybeHttpsStream::Https(tls)) => tls.inner().get_ref().1.alpn_protocol().is_none(),
        Err(error) => {
            let mut cause = error.as_ref();
            while let Some(inner) = cause.downcast_ref().and_then(io::Error::get_ref) {
                cause = inner;
            }
            matches!(
                cause.downcast_ref(),
                Some(rustls::Error::AlertReceived(
                    AlertDescription::NoApplicationProtocol
                ))
            )
        }
    }
}

/// Where a TCP connection goes: to the API itself, or to its proxy.
#[derive(Clone, Debug)]
pub(crate) struct NextHop {
    addresses: Vec<SocketAddr>,
    proxy: Option<Proxy>,
}

impl NextHop {
    pub(crate) async fn look_up(uri: &Uri, proxies: &Proxies) -> io::Result<Self> {
        let host = uri.host().unwrap_or_default();
        let is_https = uri.scheme() == Some(&Scheme::HTTPS);
        if is_https && let Some(proxy) = proxies.for_host(host) {
            let addresses = dns::lookup_authority(&proxy.authority, dns::TIMEOUT).await?;
            return Ok(Self {
                addresses,
                proxy: Some(proxy.clone()),
            });
        }

        let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let addresses = dns::lookup(host, port, dns::TIMEOUT).await?;
        Ok(Self {
            addresses,
            proxy: None,
        })
    }

    /// Connects, and asks a proxy for a tunnel to `uri`. The caller limits the time.
    pub(crate) async fn open(self, uri: Uri) -> Result<TcpStream, BoxError> {
        let Some(proxy) = self.proxy else {
            return Ok(tcp::connect(self.addresses, Duration::MAX).await?);
        };

        let connect = service_fn(move |_: Uri| {
            tcp::connect(self.addresses.clone(), Duration::MAX).map_ok(TokioIo::new)
        });
        let mut tunnel = Tunnel::new(proxy.url().parse()?, connect);
        if let Some(login) = login(&proxy) {
            tunnel = tunnel.with_auth(login);
        }
        match tunnel.call(uri).await {
            Ok(stream) => Ok(stream.into_inner()),
            Err(error) => Err(format!("the proxy {}: {error}", proxy.authority).into()),
        }
    }
}

/// The value of `Proxy-Authorization`.
pub(crate) fn login(proxy: &Proxy) -> Option<HeaderValue> {
    let basic = format!(
        "Basic {}",
        STANDARD.encode(proxy.credentials.as_ref()?.expose())
    );
    Some(basic.try_into().expect("base64 is printable"))
}

#[cfg(test)]
mod tests {
    use evermint_core::secret::Secret;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn https_goes_through_the_proxy_with_its_credentials() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let rule = format!("http://{}", listener.local_addr().unwrap());
        let credentials = Secret::from("me:hunter2");
        let proxies = Proxies::new(&[rule.parse().unwrap()], Some(&credentials), |_| None);
        let proxies = proxies.unwrap();
        let open = async |uri| {
            NextHop::look_up(&uri, &proxies)
                .await
                .unwrap()
                .open(uri)
                .await
        };
        let opening = open(Uri::from_static("https://api.test/v1"));
        let serving = async {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(client.read_u8().await.unwrap());
            }
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            String::from_utf8(head).unwrap()
        };
        let (opened, head) = tokio::join!(opening, serving);
        opened.unwrap();
        assert!(head.starts_with("CONNECT api.test:443 "), "{head}");
        // `me:hunter2` in base64.
        assert!(head.contains("Basic bWU6aHVudGVyMg=="), "{head}");

        // Loopback is always reached directly.
        let own = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("https://{}/", own.local_addr().unwrap());
        let (opened, accepted) = tokio::join!(open(uri.parse().unwrap()), own.accept());
        opened.unwrap();
        accepted.unwrap();
    }
}
