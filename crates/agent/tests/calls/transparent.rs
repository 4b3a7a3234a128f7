//! A request through the agent arrives as it does without the agent, and so does its response.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use evermint_agent::Config;
use evermint_mocks::{bundle, within};
use futures::stream;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, TE, TRAILER, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::wire::{Body, Link, World, frames, full, live, minted, read_head, response};

type Fields = Vec<(String, Vec<u8>)>;

/// Headers and body of a request or a response.
#[derive(Clone, Debug)]
struct Message {
    headers: Fields,
    /// The lengths of the body's parts.
    parts: Vec<usize>,
    has_length: bool,
    trailers: Fields,
}

#[derive(Clone, Debug)]
struct Case {
    link: Link,
    method: &'static str,
    target: String,
    request: Message,
    /// With 101, both bodies are sent after an upgrade.
    status: u16,
    response: Message,
}

/// What arrived of a message.
#[derive(Debug, PartialEq, Eq)]
struct Arrived {
    /// Method, URL and version, or status and version.
    start: String,
    headers: BTreeMap<String, Vec<HeaderValue>>,
    /// Whether the head was the whole message, as in gRPC's errors.
    is_only_head: bool,
    /// Length and hash.
    data: (usize, String),
    trailers: BTreeMap<String, Vec<HeaderValue>>,
}

/// Names that proxies are known to touch, and others.
const HEADERS: [&str; 16] = [
    "accept",
    "accept-encoding",
    "content-encoding",
    "content-type",
    "date",
    "etag",
    "forwarded",
    "grpc-status",
    "location",
    "range",
    "set-cookie",
    "traceparent",
    "user-agent",
    "via",
    "x-amz-date",
    "x-forwarded-for",
];

fn message() -> impl Strategy<Value = Message> {
    // Bytes above ASCII are allowed in values (RFC 9110 §5.5).
    let value = || "([!-~ü][ -~]{0,20}[!-~])?".prop_map(String::into_bytes);
    let name = prop_oneof![select(&HEADERS[..]).prop_map(String::from), "x-[a-c]{1,2}"];
    let part = prop_oneof![8 => 1..100_usize, 3 => 100..70_000_usize, 1 => Just(1_200_000)];
    let trailers = prop_oneof![Just(Vec::new()), vec(("x-t[a-c]", value()), 1..4)];
    let headers = vec((name, value()), 0..8);
    (headers, vec(part, 0..4), any::<bool>(), trailers).prop_map(
        |(headers, parts, has_length, trailers)| Message {
            headers,
            parts,
            has_length,
            trailers,
        },
    )
}

fn case() -> impl Strategy<Value = Case> {
    let methods = &[
        "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND",
    ][..];
    let target = r"(/([a-z:@;,~]{0,4}|\.\.|%2[fF]|%20)){1,4}(\?[a-c=&+/?]{0,8})?";
    let statuses = &[
        101, 101, 200, 200, 200, 201, 204, 206, 302, 304, 400, 403, 404, 429, 503,
    ][..];
    let link = select(&Link::ALL[..]);
    let parts = (
        link,
        select(methods),
        target,
        message(),
        select(statuses),
        message(),
    );
    let case = parts.prop_map(|(link, method, target, request, status, response)| Case {
        link,
        method: if status == 101 { "GET" } else { method },
        target,
        request,
        status,
        response,
    });
    case.prop_filter("HTTP/2 has no upgrades", |case| {
        case.status != 101 || !case.link.is_http2()
    })
}

fn map(fields: &Fields) -> HeaderMap {
    let field = |(name, value): &(String, Vec<u8>)| {
        let name: HeaderName = name.parse().unwrap();
        (name, HeaderValue::from_bytes(value).unwrap())
    };
    fields.iter().map(field).collect()
}

impl Message {
    fn data(&self) -> Vec<Bytes> {
        let part = |(n, length): (usize, &usize)| {
            let pattern: Vec<u8> = (0..=255).skip(n + 1).collect();
            Bytes::from(pattern.repeat(length / pattern.len() + 1)).slice(..*length)
        };
        self.parts.iter().enumerate().map(part).collect()
    }

    fn build(&self, status: u16) -> (HeaderMap, Body) {
        let (mut headers, trailers) = (map(&self.headers), map(&self.trailers));
        if status == 101 {
            headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
            headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        }
        if matches!(status, 101 | 204 | 304)
            || self.has_length && self.parts.is_empty() && status == 200
        {
            return (headers, full(""));
        }
        if self.has_length {
            headers.insert(CONTENT_LENGTH, self.parts.iter().sum::<usize>().into());
        }
        for name in trailers.keys() {
            headers.append(TRAILER, name.clone().into());
        }
        let trailers = (!trailers.is_empty()).then(|| Frame::trailers(trailers));
        let data = self.data().into_iter().map(Frame::data);
        (headers, frames(stream::iter(data.chain(trailers))))
    }
}

impl Arrived {
    /// Reads a message. After an upgrade, sends `own` and takes what the other side sends as the
    /// body.
    async fn read(
        start: String,
        headers: &HeaderMap,
        body: Incoming,
        upgrade: Option<(OnUpgrade, &Message)>,
    ) -> Self {
        // The end of a body with length 0 may come with the head, or after it.
        let is_only_head = body.is_end_stream() && !headers.contains_key(CONTENT_LENGTH);
        let body = body.collect().await.unwrap();
        let trailers = body.trailers().cloned().unwrap_or_default();
        let mut data = body.to_bytes().to_vec();
        if let Some((upgrade, own)) = upgrade {
            let (mut from, mut to) = split(TokioIo::new(upgrade.await.unwrap()));
            let sending = async {
                to.write_all(&own.data().concat()).await?;
                to.shutdown().await
            };
            tokio::try_join!(sending, from.read_to_end(&mut data)).unwrap();
        }
        let sorted = |fields: &HeaderMap| {
            let values = |name| fields.get_all(name).iter().cloned().collect();
            fields.keys().map(|n| (n.to_string(), values(n))).collect()
        };
        let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &data);
        Self {
            start,
            headers: sorted(headers),
            is_only_head,
            data: (data.len(), hex::encode(hash)),
            trailers: sorted(&trailers),
        }
    }
}

/// The API's side of a case.
async fn answer(
    case: Case,
    mut request: Request<Incoming>,
    arrived: mpsc::UnboundedSender<Arrived>,
) -> Response<Body> {
    let status = case.status;
    // A response to `HEAD` has no body.
    let (headers, body) = case.response.build(status);
    let body = if case.method == "HEAD" {
        full("")
    } else {
        body
    };
    let upgrade = (status == 101).then(|| hyper::upgrade::on(&mut request));
    let reading = tokio::spawn(async move {
        let (head, body) = request.into_parts();
        let start = format!("{} {} {:?}", head.method, head.uri, head.version);
        let upgrade = upgrade.map(|upgrade| (upgrade, &case.response));
        let read = Arrived::read(start, &head.headers, body, upgrade).await;
        arrived.send(read).unwrap();
    });
    if status != 101 {
        reading.await.unwrap();
    }
    let mut response = response(status, &[], body);
    *response.headers_mut() = headers;
    response
}

/// The program's side of a case.
async fn ask(world: &World, case: &Case, is_proxied: bool) -> Arrived {
    let token = if is_proxied {
        world.placeholder("API_TOKEN")
    } else {
        live(1)
    };
    let (mut headers, body) = case.request.build(if case.status == 101 { 101 } else { 0 });
    headers.insert(AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
    headers.insert(TE, HeaderValue::from_static("trailers"));
    let request = Request::builder().method(case.method).uri(&case.target);
    let mut request = request.body(body).unwrap();
    *request.headers_mut() = headers;
    let mut response = world.send_by(is_proxied, case.link, request).await;
    let upgrade = (case.status == 101).then(|| (hyper::upgrade::on(&mut response), &case.request));
    let (head, body) = response.into_parts();
    assert_eq!(head.status, case.status);
    let start = format!("{} {:?}", head.status, head.version);
    Arrived::read(start, &head.headers, body, upgrade).await
}

#[test]
fn any_request_and_response_arrive_equal_with_and_without_the_agent() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let current = Arc::new(Mutex::new(None::<Case>));
    let (sender, requests) = mpsc::unbounded_channel();
    let script = Arc::clone(&current);
    let world = runtime.block_on(World::start(Config::default(), move |request| {
        let case = script.lock().unwrap().clone().unwrap();
        answer(case, request, sender.clone())
    }));
    let requests = tokio::sync::Mutex::new(requests);
    let run = |case: &Case, is_proxied| {
        runtime.block_on(within("both messages", async {
            let mut requests = requests.lock().await;
            while requests.try_recv().is_ok() {}
            let response = ask(&world, case, is_proxied).await;
            (requests.recv().await.unwrap(), response)
        }))
    };
    let mut runner = TestRunner::new(ProptestConfig {
        failure_persistence: None,
        max_shrink_time: 20_000,
        ..ProptestConfig::default()
    });
    let result = runner.run(&case(), |case| {
        *current.lock().unwrap() = Some(case.clone());
        prop_assert_eq!(run(&case, false), run(&case, true));
        Ok(())
    });
    if let Err(failure) = result {
        panic!("{failure}");
    }
}

/// Sends `request` to the agent, and answers with `answer`. Returns both heads as they arrived.
async fn heads(is_bound: bool, request: &str, answer: &str) -> (String, String) {
    let config = Config {
        allow_local: vec!["localhost".to_owned()],
        ..Config::default()
    };
    let world = World::start(config, |_| std::future::pending()).await;
    let api = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = api.local_addr().unwrap().port();
    if is_bound {
        let credentials = vec![minted("test", "API_TOKEN", 2, port)];
        world.serve(bundle(2, Vec::new(), credentials)).await;
    }
    let host = format!("localhost:{port}");
    let mut program = TcpStream::connect(world.running.agent.address())
        .await
        .unwrap();
    let request = request.replace("HOST", &host);
    program.write_all(request.as_bytes()).await.unwrap();
    let (mut agent, _) = within("a connection", api.accept()).await.unwrap();
    let seen = read_head(&mut agent).await.replace(&host, "HOST");
    agent.write_all(answer.as_bytes()).await.unwrap();
    (seen, read_head(&mut program).await)
}

#[tokio::test]
async fn the_spelling_of_a_head_stays() {
    let rest = "HTTP/1.1\r\nHost: HOST\r\nSOAPAction: a\r\nContent-Length: 0\r\n\r\n";
    let answer = "HTTP/1.1 200 Very Well\r\nETag: 1\r\nContent-Length: 0\r\n\r\n";
    for is_bound in [true, false] {
        let arrived = heads(is_bound, &format!("POST http://HOST/a {rest}"), answer).await;
        assert_eq!(arrived, (format!("POST /a {rest}"), answer.to_owned()));
    }
}

#[tokio::test]
async fn an_upload_that_the_api_declines_gets_no_continue() {
    let request =
        "PUT http://HOST/ HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: 9000000\r\n\r\n";
    let declined = "HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n";
    let (seen, answer) = heads(true, request, declined).await;
    assert!(seen.contains("expect: 100-continue"), "{seen}");
    assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
    let (_, answer) = heads(true, request, "HTTP/1.1 100 Continue\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 100"), "{answer}");
}

#[tokio::test]
async fn a_credential_goes_with_no_other_host_and_into_no_nested_http() {
    let request = "GET http://HOST/ HTTP/1.1\r\nhost: other.example\r\nconnection: upgrade\r\nupgrade: h2c\r\n\r\n";
    let (seen, _) = heads(true, request, "HTTP/1.1 204 No Content\r\n\r\n").await;
    assert_eq!(seen, "GET / HTTP/1.1\r\nhost: HOST\r\n\r\n");
}
