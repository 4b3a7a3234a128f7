//! The connections of routes. The server writes HTTP/2 frames by hand, as RFC 9113 defines them.

use std::sync::Arc;
use std::time::Duration;

use evermint_agent::Config;
use evermint_mocks::{Gateway, Running, bundle, route, token, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::wire::{read_head, tls_for_localhost};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

const NO_ERROR: u32 = 0;
const INTERNAL_ERROR: u32 = 2;
const REFUSED_STREAM: u32 = 7;

/// An agent whose route leads to a listener that the test serves itself.
struct Setup {
    gateway: Gateway,
    running: Running,
    listener: TcpListener,
    tls: TlsAcceptor,
    http2_caller: reqwest::Client,
}

impl Setup {
    async fn start(config: Config) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!(
            "https://localhost:{}",
            listener.local_addr().unwrap().port()
        );
        let routed = route(
            "inference.local",
            &url,
            token("KEY", "live-sécret", 1, None),
        );
        let gateway = Gateway::start().await;
        gateway.serve(bundle(1, vec![routed], Vec::new()));

        let (tls, authorities) = tls_for_localhost();
        Self {
            running: Running::start(
                &gateway,
                Config {
                    authorities,
                    ..config
                },
            )
            .await,
            gateway,
            listener,
            tls,
            http2_caller: reqwest::Client::builder()
                .http2_prior_knowledge()
                .build()
                .unwrap(),
        }
    }

    /// Starts a call over HTTP/2.
    fn call(&self) -> JoinHandle<(u16, String)> {
        self.call_with(&self.http2_caller)
    }

    /// Starts a call. Its result is the status and the body.
    fn call_with(&self, caller: &reqwest::Client) -> JoinHandle<(u16, String)> {
        let request = caller.post(self.running.url("/v1/messages")).body("{}");
        tokio::spawn(within("a response", async {
            let response = request.send().await.unwrap();
            (response.status().as_u16(), response.text().await.unwrap())
        }))
    }

    /// Sets the protocols that the server chooses from in later TLS handshakes.
    fn offer(&mut self, protocols: &[&str]) {
        let mut config = self.tls.config().as_ref().clone();
        config.alpn_protocols = protocols.iter().map(|&name| name.into()).collect();
        self.tls = Arc::new(config).into();
    }

    async fn accept_tls(&self) -> TlsStream<TcpStream> {
        let (stream, _) = within("a connection", self.listener.accept())
            .await
            .unwrap();
        stream.set_nodelay(true).unwrap();
        self.tls.accept(stream).await.unwrap()
    }

    /// Accepts an HTTP/2 connection that allows two streams at a time.
    async fn accept(&self) -> Connection {
        let mut connection = Connection(self.accept_tls().await);
        let mut preface = [0; 24];
        connection.0.read_exact(&mut preface).await.unwrap();
        assert!(preface.starts_with(b"PRI * HTTP/2.0"));

        connection.send(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 2]).await;
        connection
    }
}

struct Connection(TlsStream<TcpStream>);

impl Connection {
    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
        self.0.write_all(&frame).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Reads up to the end of a request, and returns its stream.
    async fn request(&mut self) -> u32 {
        loop {
            let length_and_kind = within("a frame", self.0.read_u32()).await.unwrap();
            let flags = self.0.read_u8().await.unwrap();
            let stream = self.0.read_u32().await.unwrap();
            let mut payload = vec![0; (length_and_kind >> 8) as usize];
            self.0.read_exact(&mut payload).await.unwrap();

            if length_and_kind as u8 == DATA && flags & END_STREAM != 0 {
                return stream;
            }
        }
    }

    /// Responds with status 200, and with an empty DATA frame before the text, as Google does.
    async fn respond(&mut self, stream: u32) {
        self.send(HEADERS, END_HEADERS, stream, &[0x88]).await;
        self.send(DATA, 0, stream, b"").await;
        self.send(DATA, END_STREAM, stream, b"done").await;
    }

    async fn go_away(&mut self, last_stream: u32, code: u32) {
        let payload = [last_stream.to_be_bytes(), code.to_be_bytes()].concat();
        self.send(GOAWAY, 0, 0, &payload).await;
    }
}

async fn assert_succeeds(call: JoinHandle<(u16, String)>) {
    assert_eq!(call.await.unwrap(), (200, "done".to_owned()));
}

#[tokio::test]
async fn a_call_over_http1_stays_http1_although_the_server_offers_http2() {
    let setup = Setup::start(Config::default()).await;
    let request = reqwest::Client::new().post(setup.running.url("/v1/messages"));
    tokio::spawn(request.body("{}").send());

    let head = read_head(&mut setup.accept_tls().await).await;
    assert!(head.starts_with("POST /v1/messages HTTP/1.1\r\n"), "{head}");
}

#[tokio::test]
async fn a_key_with_letters_beyond_ascii_is_sent_as_utf8() {
    let setup = Setup::start(Config::default()).await;
    let _call = setup.call_with(&reqwest::Client::new());

    let head = read_head(&mut setup.accept_tls().await).await;
    assert!(head.contains("live-sécret\r\n"), "{head}");
}

#[tokio::test]
async fn a_call_over_http1_reaches_a_server_that_only_speaks_http2() {
    // rustls answers an offer of HTTP/1.1 with an alert. Other servers just choose no protocol.
    for sends_alert in [true, false] {
        let mut setup = Setup::start(Config::default()).await;
        let call = setup.call_with(&reqwest::Client::new());

        setup.offer(if sends_alert { &["h2"] } else { &[] });
        let (first, _) = within("a connection", setup.listener.accept())
            .await
            .unwrap();
        let handshake = setup.tls.accept(first).await;
        assert!(handshake.is_err() || !sends_alert);

        setup.offer(&["h2"]);
        let mut connection = setup.accept().await;
        let stream = connection.request().await;
        connection.respond(stream).await;
        assert_succeeds(call).await;
    }
}

#[tokio::test]
async fn one_connection_serves_many_responses_with_empty_frames() {
    let setup = Setup::start(Config::default()).await;
    let mut call = setup.call();
    let mut connection = setup.accept().await;

    for _ in 0..120 {
        let stream = connection.request().await;
        connection.respond(stream).await;
        assert_succeeds(call).await;
        call = setup.call();
    }
}

#[tokio::test]
async fn calls_beyond_the_stream_limit_do_not_wait_and_fail_separately() {
    let setup = Setup::start(Config::default()).await;
    let mut running = Vec::new();
    for _ in 0..5 {
        let call = setup.call();
        let mut connection = setup.accept().await;
        running.push((call, connection.request().await, connection));
    }

    let (broken, _, connection) = running.remove(0);
    drop(connection);
    assert_eq!(broken.await.unwrap().0, 502);
    for (call, stream, mut connection) in running {
        connection.respond(stream).await;
        assert_succeeds(call).await;
    }
}

#[tokio::test]
async fn a_request_that_the_server_has_not_processed_is_sent_again() {
    let setup = Setup::start(Config::default()).await;
    let call = setup.call();

    let mut refusing = setup.accept().await;
    let stream = refusing.request().await;
    refusing
        .send(RST_STREAM, 0, stream, &REFUSED_STREAM.to_be_bytes())
        .await;

    let mut reloading = setup.accept().await;
    reloading.request().await;
    reloading.go_away(0, NO_ERROR).await;

    let mut working = setup.accept().await;
    let stream = working.request().await;
    working.respond(stream).await;
    assert_succeeds(call).await;
}

#[tokio::test]
async fn a_request_that_the_server_may_have_processed_is_not_sent_again() {
    let setup = Setup::start(Config::default()).await;
    for (frame, code) in [
        (GOAWAY, NO_ERROR),
        (GOAWAY, INTERNAL_ERROR),
        (RST_STREAM, INTERNAL_ERROR),
    ] {
        let call = setup.call();
        let mut connection = setup.accept().await;
        let stream = connection.request().await;
        if frame == GOAWAY {
            connection.go_away(stream, code).await;
        } else {
            connection.send(frame, 0, stream, &code.to_be_bytes()).await;
        }
        connection.0.shutdown().await.unwrap();

        // Nobody would accept a second attempt, so that would end with 503.
        assert_eq!(call.await.unwrap().0, 502, "frame {frame}, code {code}");
    }
}

#[tokio::test]
async fn a_stalled_tls_handshake_ends_at_the_connect_timeout() {
    let mut config = Config::default();
    config.limits.connect = Duration::from_millis(200);
    let setup = Setup::start(config).await;

    let (status, text) = setup.call().await.unwrap();
    assert!(status == 503 && text.contains("cannot connect"), "{text}");
}

#[tokio::test]
async fn a_call_that_is_cut_after_it_was_sent_counts_as_failed_with_unknown_usage() {
    let setup = Setup::start(Config::default()).await;
    let call = setup.call();
    let mut connection = setup.accept().await;
    connection.request().await;

    setup.gateway.serve(bundle(2, Vec::new(), Vec::new()));
    assert_eq!(call.await.unwrap().0, 403);

    setup.running.agent.shutdown(Duration::ZERO).await;
    let totals = &setup.gateway.last_calls().unwrap().totals[0];
    assert_eq!(
        (totals.refused, totals.failed, totals.usage_incomplete),
        (0, 1, 1)
    );
}
