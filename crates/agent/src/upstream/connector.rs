//! Opens the agent's TCP and TLS connections to APIs, directly or through an outbound HTTP proxy.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::proxy::{Proxies, Proxy};
use http::uri::Scheme;
use http::{HeaderValue, Uri};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use rustls::AlertDescription;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower_service::Service;

use crate::upstream::body::BoxError;

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// Opens connections, with TLS if the URL asks for it.
#[derive(Clone, Debug)]
pub(super) struct TlsConnector {
    pub(super) https: HttpsConnector<TcpConnector>,
    /// Replaces `https` for a server that does not agree to its HTTP version in the TLS handshake.
    pub(super) fallback: Option<HttpsConnector<TcpConnector>>,
    /// Covers TCP, the tunnel of a proxy, and the TLS handshake.
    pub(super) timeout: Duration,
}

impl Service<Uri> for TlsConnector {
    type Response = Stream;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.https.poll_ready(cx)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let limit = self.timeout;
        let connecting = timeout(limit, self.clone().connect(uri));
        Box::pin(async move {
            connecting.await.map_err(|_| {
                format!(
                    "no connection within {limit:?}; the agent's --connect-timeout sets this limit"
                )
            })?
        })
    }
}

impl TlsConnector {
    async fn connect(mut self, uri: Uri) -> Result<Stream, BoxError> {
        let connected = self.https.call(uri.clone()).await;
        match &mut self.fallback {
            Some(fallback) if lacks_protocol(&connected) => {
                drop(connected);
                fallback.call(uri).await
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

/// Opens TCP connections. Those for https go through the proxy of their host, if there is one.
#[derive(Clone, Debug)]
pub(crate) struct TcpConnector {
    tcp: HttpConnector,
    proxies: Arc<Proxies>,
}

impl TcpConnector {
    pub(crate) fn new(tcp: HttpConnector, proxies: Arc<Proxies>) -> Self {
        Self { tcp, proxies }
    }
}

impl Service<Uri> for TcpConnector {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let proxy = uri.host().and_then(|host| self.proxies.for_host(host));
        let proxy = proxy.filter(|_| uri.scheme() == Some(&Scheme::HTTPS));
        match proxy {
            Some(proxy) => Box::pin(through(proxy.clone(), self.tcp.clone(), uri)),
            None => {
                let connecting = self.tcp.call(uri);
                Box::pin(async { Ok(connecting.await?) })
            }
        }
    }
}

/// What to add to the error for an unreachable host, if this process has a proxy in its environment
/// that the agent ignores.
pub(crate) fn unused_proxy_hint(proxies: &Proxies) -> &'static str {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if proxies.all().is_empty() && (is_set("HTTPS_PROXY") || is_set("https_proxy")) {
        "; HTTPS_PROXY is set, but the agent uses it only with `--proxies environment`"
    } else {
        ""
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

/// Asks a proxy for a tunnel to the host and port of `uri`.
///
/// # Errors
/// The problem of the connection or of the proxy.
pub(crate) async fn through(
    proxy: Proxy,
    tcp: HttpConnector,
    uri: Uri,
) -> Result<TokioIo<TcpStream>, BoxError> {
    let mut tunnel = Tunnel::new(proxy.url().parse()?, tcp);
    if let Some(login) = login(&proxy) {
        tunnel = tunnel.with_auth(login);
    }
    let opened = tunnel.call(uri).await;
    opened.map_err(|error| format!("the proxy {}: {error}", proxy.authority).into())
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
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        let mut connector = TcpConnector::new(tcp, Arc::new(proxies.unwrap()));
        let opening = connector.call(Uri::from_static("https://api.test/v1"));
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
        let (opened, accepted) = tokio::join!(connector.call(uri.parse().unwrap()), own.accept());
        opened.unwrap();
        accepted.unwrap();
    }
}
