//! An API whose answers a test writes, and connections to it with or without the agent.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use evermint_agent::Config;
use evermint_mocks::{Gateway, Running, bundle, credential, token, within};
use evermint_proto::v1;
use futures::future::BoxFuture;
use futures::{FutureExt as _, Stream, StreamExt as _};
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub(crate) type Body = UnsyncBoxBody<Bytes, !>;
type Answer = Arc<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub(crate) fn full(data: impl Into<Bytes>) -> Body {
    Full::new(data.into()).boxed_unsync()
}

/// A body of unknown length.
pub(crate) fn frames(frames: impl Stream<Item = Frame<Bytes>> + Send + 'static) -> Body {
    StreamBody::new(frames.map(Ok)).boxed_unsync()
}

pub(crate) fn response(status: u16, headers: &[(&str, &str)], body: Body) -> Response<Body> {
    let headers = headers.iter();
    let head = headers.fold(Response::builder(), |head, (n, v)| head.header(*n, *v));
    head.status(status).body(body).unwrap()
}

pub(crate) fn bearer(headers: &HeaderMap) -> String {
    let value = headers.get(AUTHORIZATION).map(|v| v.to_str().unwrap());
    value.unwrap_or_default().replace("Bearer ", "")
}

pub(crate) async fn text(body: Incoming) -> String {
    let data = within("a body", body.collect()).await.unwrap().to_bytes();
    String::from_utf8(data.to_vec()).unwrap()
}

/// Reads the head of a message of HTTP/1.1.
pub(crate) async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(within("a head", stream.read_u8()).await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

/// The live token of a generation.
pub(crate) fn live(generation: u64) -> String {
    format!("live-secret-{generation}")
}

/// A minted credential for a port of `localhost`.
pub(crate) fn minted(
    provider: &str,
    key: &str,
    generation: u64,
    port: u16,
) -> v1::BundleCredential {
    let mut minted = credential(
        provider,
        key,
        token(key, &live(generation), generation, None),
    );
    minted.variables[0].handle = "5".repeat(64);
    minted.endpoints.push(v1::EndpointBinding {
        host: "localhost".to_owned(),
        port: port.into(),
        ..v1::EndpointBinding::default()
    });
    minted
}

/// How a program talks to the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// HTTP/1.1 without TLS; to the agent with absolute URLs.
    Plain,
    /// HTTP/1.1 without TLS; to the agent in a tunnel.
    PlainTunnel,
    /// HTTP/2 without TLS; to the agent in a tunnel.
    PlainHttp2,
    Http1,
    Http2,
}

impl Link {
    pub(crate) const ALL: [Self; 5] = [
        Self::Plain,
        Self::PlainTunnel,
        Self::PlainHttp2,
        Self::Http1,
        Self::Http2,
    ];

    pub(crate) fn is_http2(self) -> bool {
        matches!(self, Self::PlainHttp2 | Self::Http2)
    }

    fn has_tls(self) -> bool {
        matches!(self, Self::Http1 | Self::Http2)
    }
}

/// An API at `localhost`, and an agent that has the credential `API_TOKEN` for it.
pub(crate) struct World {
    pub(crate) gateway: Gateway,
    pub(crate) running: Running,
    pub(crate) api: SocketAddr,
    /// The bearer token of each request.
    tokens: Arc<Mutex<Vec<String>>>,
    _server: JoinSet<()>,
}

impl World {
    pub(crate) async fn start<F>(
        config: Config,
        answer: impl Fn(Request<Incoming>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let tokens = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&tokens);
        let answer: Answer = Arc::new(move |request| {
            seen.lock().unwrap().push(bearer(request.headers()));
            answer(request).boxed()
        });
        let (tls, authorities) = tls_for_localhost();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = listener.local_addr().unwrap();
        let mut server = JoinSet::new();
        server.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, tls.clone(), Arc::clone(&answer)));
            }
        });
        let gateway = Gateway::start().await;
        let credentials = vec![minted("test", "API_TOKEN", 1, api.port())];
        gateway.serve(bundle(1, Vec::new(), credentials));
        let config = Config {
            authorities,
            ..config
        };
        Self {
            running: Running::start(&gateway, config).await,
            gateway,
            api,
            tokens,
            _server: server,
        }
    }

    /// The bundle with a generation of `API_TOKEN`.
    pub(crate) fn bundle(&self, generation: u64) -> v1::Bundle {
        let credential = minted("test", "API_TOKEN", generation, self.api.port());
        bundle(generation, Vec::new(), vec![credential])
    }

    pub(crate) async fn serve(&self, bundle: v1::Bundle) {
        let generation = bundle.generation;
        self.gateway.serve(bundle);
        self.running.has(generation).await;
    }

    /// Runs `call`, and serves `next` as soon as the agent reports a token.
    pub(crate) async fn minting<T>(&self, next: v1::Bundle, call: impl Future<Output = T>) -> T {
        let minting = async {
            self.gateway.until_reported().await;
            self.gateway.serve(next);
            std::future::pending().await
        };
        tokio::select! {
            done = within("the call", call) => done,
            never = minting => never,
        }
    }

    pub(crate) fn tokens(&self) -> Vec<String> {
        self.tokens.lock().unwrap().clone()
    }

    pub(crate) fn placeholder(&self, key: &str) -> String {
        self.running.client.snapshot().child_environment()[key].clone()
    }

    /// A request with the placeholder of `API_TOKEN`.
    pub(crate) fn request(&self, method: &str, path: &str) -> http::request::Builder {
        let bearer = format!("Bearer {}", self.placeholder("API_TOKEN"));
        let request = Request::builder().method(method).uri(path);
        request.header(AUTHORIZATION, bearer)
    }

    /// Sends a request, whose URL has only path and query, through the agent.
    pub(crate) async fn send(&self, link: Link, request: Request<Body>) -> Response<Incoming> {
        self.send_by(true, link, request).await
    }

    pub(crate) async fn send_by(
        &self,
        is_proxied: bool,
        link: Link,
        mut request: Request<Body>,
    ) -> Response<Incoming> {
        let host = format!("localhost:{}", self.api.port());
        if link.is_http2() || is_proxied && link == Link::Plain {
            let scheme = if link.has_tls() { "https" } else { "http" };
            let url = format!("{scheme}://{host}{}", request.uri());
            *request.uri_mut() = url.parse().unwrap();
        }
        let io = TokioIo::new(self.connect(is_proxied, link).await);
        let sending = if link.is_http2() {
            let (mut sender, driver) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
            tokio::spawn(driver);
            sender.send_request(request).boxed()
        } else {
            let host = host.parse().unwrap();
            request.headers_mut().entry(HOST).or_insert(host);
            let (mut sender, driver) = http1::handshake(io).await.unwrap();
            tokio::spawn(driver.with_upgrades());
            sender.send_request(request).boxed()
        };
        within("a response", sending).await.unwrap()
    }

    pub(crate) async fn connect(&self, is_proxied: bool, link: Link) -> Box<dyn Io> {
        let agent = &self.running.agent;
        let address = if is_proxied {
            agent.address()
        } else {
            self.api
        };
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        if is_proxied && link != Link::Plain {
            let head = format!("CONNECT localhost:{} HTTP/1.1\r\n\r\n", self.api.port());
            stream.write_all(head.as_bytes()).await.unwrap();
            assert!(read_head(&mut stream).await.starts_with("HTTP/1.1 200"));
        }
        if !link.has_tls() {
            return Box::new(stream);
        }
        let mut roots = RootCertStore::empty();
        let trusted = CertificateDer::pem_file_iter(agent.certificate_file()).unwrap();
        roots.add_parsable_certificates(trusted.map(Result::unwrap));
        let mut tls = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let protocol = if link.is_http2() { "h2" } else { "http/1.1" };
        tls.alpn_protocols = vec![protocol.into()];
        let tls = TlsConnector::from(Arc::new(tls));
        let name = "localhost".try_into().unwrap();
        Box::new(tls.connect(name, stream).await.unwrap())
    }
}

/// Accepts TLS for both versions of HTTP. Also returns the certificate, in PEM.
pub(crate) fn tls_for_localhost() -> (TlsAcceptor, Vec<u8>) {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let mut tls = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], made.signing_key.into())
        .unwrap();
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let tls = TlsAcceptor::from(Arc::new(tls));
    (tls, made.cert.pem().into_bytes())
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Serves HTTP/1.1 or HTTP/2, with or without TLS.
async fn serve(stream: TcpStream, tls: TlsAcceptor, answer: Answer) {
    let mut first = [0];
    let _ = (stream.set_nodelay(true), stream.peek(&mut first).await);
    let stream: Box<dyn Io> = match first {
        [0x16] => Box::new(tls.accept(stream).await.unwrap()),
        _ => Box::new(stream),
    };
    let service = service_fn(move |request| answer(request).map(Ok::<_, !>));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().auto_date_header(false);
    builder.http2().auto_date_header(false);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    // Clients close their connections at any time.
    let _ = connection.await;
}

/// The time of the gateway's clock after this many milliseconds.
pub(crate) fn in_ms(ms: u64) -> Option<u64> {
    token("", "", 0, Some(ms)).expires_at_ms
}
