//! WebSocket and gRPC: streams in both directions that stay open.

use std::time::Duration;

use bytes::Bytes;
use evermint_agent::{Config, EchoedTokens, UpstreamLimits};
use evermint_mocks::within;
use futures::channel::mpsc;
use futures::stream;
use http::{HeaderMap, Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::wire::{Body, Io, Link, World, bearer, frames, full, in_ms, live, response};

const UPGRADE: [(&str, &str); 2] = [("connection", "Upgrade"), ("upgrade", "websocket")];
const GRPC: (&str, &str) = ("content-type", "application/grpc");

/// Refuses the first token at `/refusing`. After the upgrade, returns each byte, and the token for
/// a `?`.
async fn socket_api(mut request: Request<Incoming>) -> Response<Body> {
    let token = bearer(request.headers());
    if request.uri().path() == "/refusing" && token == live(1) {
        return response(401, &[], full(""));
    }
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let mut socket = TokioIo::new(upgrade.await.unwrap());
        while let Ok(byte) = socket.read_u8().await {
            let answer = if byte == b'?' {
                token.as_bytes()
            } else {
                &[byte]
            };
            socket.write_all(answer).await.unwrap();
            socket.flush().await.unwrap();
        }
    });
    response(101, &UPGRADE, full(""))
}

async fn open(world: &World, path: &str) -> impl Io + use<> {
    let headers = UPGRADE.iter();
    let request = headers.fold(world.request("GET", path), |r, (n, v)| r.header(*n, *v));
    let answer = world
        .send(Link::Http1, request.body(full("")).unwrap())
        .await;
    assert_eq!(answer.status(), 101);
    TokioIo::new(hyper::upgrade::on(answer).await.unwrap())
}

async fn round_trip(socket: &mut impl Io, byte: u8) -> Option<u8> {
    socket.write_u8(byte).await.ok()?;
    socket.flush().await.ok()?;
    within("an answer or the end", socket.read_u8()).await.ok()
}

#[tokio::test]
async fn a_websocket_opens_with_the_next_token_and_outlives_it() {
    let world = World::start(Config::default(), socket_api).await;
    let mut socket = world
        .minting(world.bundle(2), open(&world, "/refusing"))
        .await;
    assert_eq!(world.tokens(), [live(1), live(2)]);
    world.serve(world.bundle(3)).await;
    assert_eq!(round_trip(&mut socket, b'a').await, Some(b'a'));
}

#[tokio::test]
async fn a_websocket_ends_before_a_blocked_token() {
    let config = Config {
        echoed_tokens: EchoedTokens::Block,
        ..Config::default()
    };
    let world = World::start(config, socket_api).await;
    let mut socket = open(&world, "/").await;
    assert_eq!(round_trip(&mut socket, b'a').await, Some(b'a'));
    assert_eq!(round_trip(&mut socket, b'?').await, None);
}

#[tokio::test]
#[ignore = "depends on timing: the upgrade has to finish within 300 ms"]
async fn a_silent_websocket_ends_at_the_idle_timeout() {
    let limits = UpstreamLimits {
        idle: Duration::from_millis(300),
        ..UpstreamLimits::default()
    };
    let config = Config {
        limits,
        ..Config::default()
    };
    let world = World::start(config, socket_api).await;
    let mut socket = open(&world, "/").await;
    assert!(within("its end", socket.read_u8()).await.is_err());
}

#[tokio::test]
async fn a_page_of_another_origin_opens_no_websocket_to_the_agent() {
    let world = World::start(Config::default(), socket_api).await;
    let (own, url) = (world.running.url(""), world.running.url("/v1/models"));
    for (origin, status) in [("https://page.example", 421), ("null", 421), (&own, 200)] {
        let request = reqwest::Client::new().get(&url).header("origin", origin);
        let answer = request.header("upgrade", "websocket").send().await.unwrap();
        assert_eq!(answer.status(), status, "{origin}");
    }
}

/// Returns the messages of a call as they arrive.
async fn echo_api(request: Request<Incoming>) -> Response<Body> {
    let messages = request.into_body().map_err(|error| panic!("{error}"));
    response(200, &[GRPC], messages.boxed_unsync())
}

async fn next(body: &mut Incoming) -> Bytes {
    let frame = within("a message", body.frame()).await.unwrap();
    frame.unwrap().into_data().unwrap()
}

#[tokio::test]
async fn streams_that_are_silent_for_a_day_go_on() {
    for link in [Link::Http1, Link::Http2] {
        let world = World::start(Config::default(), echo_api).await;
        let (messages, sent) = mpsc::unbounded();
        let request = world.request("POST", "/a.B/C").header(GRPC.0, GRPC.1);
        let request = request.body(frames(sent)).unwrap();
        let mut answers = world.send(link, request).await.into_body();
        for message in ["first", "second"] {
            messages
                .unbounded_send(Frame::data(message.into()))
                .unwrap();
            assert_eq!(next(&mut answers).await, message, "{link:?}");
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(24 * 3600)).await;
            tokio::time::resume();
        }
        drop(messages);
        within("the end", answers.collect()).await.unwrap();
    }
}

/// gRPC's protocol has two forms of an error: "Trailers-Only", and trailers after the headers.
async fn grpc_api(request: Request<Incoming>) -> Response<Body> {
    if bearer(request.headers()) != live(1) {
        return echo_api(request).await;
    }
    let is_late = request.uri().path() == "/a.B/Late";
    let mut body = request.into_body();
    next(&mut body).await;
    if !is_late {
        return response(200, &[GRPC, ("grpc-status", "16")], full(""));
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 16.into());
    response(
        200,
        &[GRPC],
        frames(stream::iter([Frame::trailers(trailers)])),
    )
}

#[tokio::test]
async fn an_unauthenticated_grpc_stream_begins_again_with_the_next_token() {
    let world = World::start(Config::default(), grpc_api).await;
    let (messages, sent) = mpsc::unbounded();
    messages
        .unbounded_send(Frame::data("first".into()))
        .unwrap();
    let request = world.request("POST", "/a.B/C").header(GRPC.0, GRPC.1);
    let call = world.send(Link::Http2, request.body(frames(sent)).unwrap());
    let mut answers = world.minting(world.bundle(2), call).await.into_body();
    assert_eq!(next(&mut answers).await, "first");
    messages
        .unbounded_send(Frame::data("second".into()))
        .unwrap();
    assert_eq!(next(&mut answers).await, "second");
    drop(messages);
    within("the end", answers.collect()).await.unwrap();
    assert_eq!(world.tokens(), [live(1), live(2)]);
}

#[tokio::test]
async fn unauthenticated_in_trailers_reaches_the_program_and_causes_a_mint() {
    let world = World::start(Config::default(), grpc_api).await;
    let request = world.request("POST", "/a.B/Late").header(GRPC.0, GRPC.1);
    let answer = world
        .send(Link::Http2, request.body(full("first")).unwrap())
        .await;
    let body = answer.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "16");
    within("a report", world.gateway.until_reported()).await;
    assert_eq!(world.tokens(), [live(1)]);
}

#[tokio::test]
async fn an_error_of_the_agent_is_a_grpc_status() {
    let world = World::start(Config::default(), grpc_api).await;
    let unknown = world.placeholder("API_TOKEN").replace("55", "66");
    let request = Request::post("/a.B/C").header(GRPC.0, GRPC.1);
    let request = request.header("authorization", unknown).body(full(""));
    let answer = world.send(Link::Http2, request.unwrap()).await;
    assert!(answer.status() == 200 && answer.body().is_end_stream());
    assert_eq!(answer.headers()["grpc-status"], "14");
    let message = answer.headers()["grpc-message"].to_str().unwrap();
    assert!(message.contains("API_TOKEN"), "{message}");
}

#[tokio::test]
async fn a_websocket_ends_with_its_attachment_and_with_the_time_of_its_sandbox() {
    for is_detached in [true, false] {
        let world = World::start(Config::default(), socket_api).await;
        let mut socket = open(&world, "/").await;
        let mut next = world.bundle(2);
        if is_detached {
            next.credentials.clear();
        } else {
            next.expires_at_ms = in_ms(300);
        }
        world.serve(next).await;
        assert!(within("its end", socket.read_u8()).await.is_err());
    }
}

#[tokio::test]
async fn an_upload_ends_with_its_attachment_before_any_answer() {
    for link in [Link::Http1, Link::Http2] {
        let (began, mut uploads) = tokio::sync::mpsc::unbounded_channel();
        let world = World::start(Config::default(), move |request| {
            began.send(request.into_body()).unwrap();
            std::future::pending()
        })
        .await;
        let (messages, sent) = mpsc::unbounded();
        messages
            .unbounded_send(Frame::data("first".into()))
            .unwrap();
        let detach = async {
            let mut upload = uploads.recv().await.unwrap();
            next(&mut upload).await;
            world
                .serve(evermint_mocks::bundle(2, Vec::new(), Vec::new()))
                .await;
            let rest = within("its end", upload.frame()).await;
            assert!(!matches!(rest, Some(Ok(_))));
        };
        let request = world.request("POST", "/").body(frames(sent)).unwrap();
        let (answer, ()) = tokio::join!(world.send(link, request), detach);
        assert_eq!(answer.headers()["x-evermint-reason"], "access-ended");
    }
}

#[tokio::test]
async fn a_websocket_outlives_the_name_of_its_provider_and_a_time_without_a_token() {
    let world = World::start(Config::default(), socket_api).await;
    let [mut before, mut after] = [2, 3].map(|generation| world.bundle(generation));
    before.credentials[0].provider_id = "the-id".to_owned();
    after.credentials.clone_from(&before.credentials);
    (after.credentials[0].provider, after.credentials[0].token) = ("renamed".to_owned(), None);
    world.serve(before).await;
    let mut socket = open(&world, "/").await;
    world.serve(after).await;
    for byte in *b"ab" {
        assert_eq!(round_trip(&mut socket, byte).await, Some(byte));
    }
}

#[tokio::test]
async fn a_tunnel_closes_when_its_provider_is_detached() {
    let world = World::start(Config::default(), echo_api).await;
    let mut tunnel = world.connect(true, Link::Http2).await;
    world
        .serve(evermint_mocks::bundle(2, Vec::new(), Vec::new()))
        .await;
    assert!(within("its end", tunnel.read_u8()).await.is_err());
}
