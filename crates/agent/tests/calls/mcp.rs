//! The agent's replies to MCP requests that it refuses or cannot deliver. The suite `agents` tests them
//! with real clients.

use std::io::Write as _;

use bytes::Bytes;
use evermint_agent::Config;
use evermint_mocks::within;
use evermint_proto::v1;
use evermint_proto::v1::report_token_response::Outcome;
use flate2::write::GzEncoder;
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::{Value, json};
use tokio::sync::{broadcast, mpsc};

use super::rules::{restrict, rules};
use super::wire::{Link, World, frames, full, response, text};

/// Allows the revision 2025-06-18, and denies the tool `delete`.
fn policy() -> v1::AccessPolicy {
    let mut policy = rules("full", &[], &[]);
    policy.attachment.as_mut().unwrap().mcp = Some(v1::McpRules {
        methods: "any".to_owned(),
        deny_rules: vec![v1::McpPattern {
            method: String::new(),
            tools: vec!["delete".to_owned()],
        }],
        versions: vec!["2025-06-18".to_owned(), "2025-03-26".to_owned()],
        ..v1::McpRules::default()
    });
    policy
}

fn delete(id: &Value) -> Value {
    json!({"jsonrpc": "2.0", "id": id, "method": "tools/call", "params": {"name": "delete"}})
}

async fn start(config: Config) -> World {
    let world = World::start(config, |_| async { response(200, &[], full("{}")) }).await;
    restrict(&world, 2, policy()).await;
    world
}

/// The status, the reason and the body of the response.
async fn post(world: &World, revision: &str, body: &Value) -> (u16, String, Value) {
    let request = world
        .request("POST", "/mcp")
        .header("mcp-protocol-version", revision)
        .body(full(body.to_string()));
    let answer = world.send(Link::Http1, request.unwrap()).await;
    let (status, reason) = status_and_reason(&answer);
    let body = text(answer.into_body()).await;
    (status, reason, serde_json::from_str(&body).unwrap())
}

fn status_and_reason(answer: &Response<Incoming>) -> (u16, String) {
    let reason = answer.headers()["x-evermint-reason"].to_str().unwrap();
    (answer.status().as_u16(), reason.to_owned())
}

#[tokio::test]
async fn a_refused_request_gets_a_reply_with_its_id_and_is_recorded_as_refused() {
    let (log, mut batches) = mpsc::channel(16);
    let config = Config {
        call_logs: vec![log],
        ..Config::default()
    };
    let world = start(config).await;

    for id in [json!(0), json!("a-7"), json!(u64::MAX)] {
        let (status, reason, reply) = post(&world, "2025-06-18", &delete(&id)).await;
        assert_eq!((status, &*reason, &reply["id"]), (200, "rule-refused", &id));
        let members = Vec::from_iter(reply.as_object().unwrap().keys());
        assert_eq!(members.len(), 3, "{reply}");
        // JSON-RPC reserves this range, and MCP's SDKs give some of its codes a meaning.
        let code = reply["error"]["code"].as_i64().unwrap();
        assert!(!(-32768..=-32000).contains(&code), "{reply}");

        let calls = within("a record", batches.recv()).await.unwrap();
        assert_eq!((calls[0].status, &*calls[0].tool), (403, "delete"));
    }
    assert!(world.tokens().is_empty());
}

#[tokio::test]
async fn each_request_of_a_batch_gets_a_reply_and_a_notification_gets_none() {
    let world = start(Config::default()).await;
    let mut notification = delete(&Value::Null);
    notification.as_object_mut().unwrap().remove("id");

    let batch =
        json!([delete(&json!(1)), notification, {"jsonrpc": "2.0", "id": 2, "method": "ping"}]);
    let (status, _, replies) = post(&world, "2025-03-26", &batch).await;
    let ids = Vec::from_iter(replies.as_array().unwrap().iter().map(|r| r["id"].clone()));
    assert_eq!((status, ids), (200, vec![json!(1), json!(2)]));

    let (status, _, error) = post(&world, "2025-06-18", &notification).await;
    assert_eq!((status, &error["id"]), (403, &Value::Null));
}

#[tokio::test]
async fn a_refused_revision_gets_400_with_the_supported_ones() {
    let world = start(Config::default()).await;
    let discover = json!({"jsonrpc": "2.0", "id": 1, "method": "server/discover"});

    for revision in ["2026-07-28", "2099-01-01"] {
        let (status, _, reply) = post(&world, revision, &discover).await;
        let error = &reply["error"];
        assert_eq!(
            (status, &reply["id"], &error["code"]),
            (400, &json!(1), &json!(-32022))
        );
        assert_eq!(
            error["data"]["supported"],
            json!(["2025-03-26", "2025-06-18"])
        );
        assert_eq!(error["data"]["requested"], revision);
    }
}

#[tokio::test]
async fn a_request_without_a_token_gets_a_reply_too() {
    let world = start(Config::default()).await;
    let mut bundle = world.bundle(3);
    bundle.credentials[0].token = None;
    bundle.credentials[0].unavailable = Some(v1::Unavailable {
        verdict: v1::Verdict::NeedsReauthorization.into(),
        cause: "the grant is gone".to_owned(),
    });
    world.serve(bundle).await;

    let (status, _, reply) = post(&world, "2025-06-18", &delete(&json!(7))).await;
    assert_eq!((status, &reply["id"]), (200, &json!(7)));
    assert!(
        reply["error"]["message"]
            .to_string()
            .contains("the grant is gone"),
        "{reply}"
    );
}

/// Reads a stream up to and including `end`.
async fn read_until(stream: &mut Incoming, end: &str) -> String {
    let mut read = String::new();
    while !read.ends_with(end) {
        let frame = within("an event", stream.frame()).await.unwrap().unwrap();
        read += std::str::from_utf8(frame.data_ref().unwrap()).unwrap();
    }
    read
}

#[tokio::test]
async fn on_the_older_transport_the_reply_comes_between_the_events_of_the_stream() {
    let (server, _) = broadcast::channel::<&'static str>(16);
    let for_handler = server.clone();
    let world = World::start(Config::default(), move |request| {
        assert_eq!(request.method(), Method::GET);
        let parts = futures::stream::unfold(for_handler.subscribe(), |mut parts| async {
            let part = parts.recv().await.ok()?;
            Some((Frame::data(Bytes::from(part)), parts))
        });
        async { response(200, &[("content-type", "text/event-stream")], frames(parts)) }
    })
    .await;
    restrict(&world, 2, policy()).await;

    let open = world.request("GET", "/sse").body(full("")).unwrap();
    let mut stream = world.send(Link::Http1, open).await.into_body();
    server
        .send("event: endpoint\r\ndata: /messages?session=7\r\n\r\ndata: half")
        .unwrap();
    read_until(&mut stream, "half").await;

    let post = async |target: &str| {
        let request = world
            .request("POST", target)
            .body(full(delete(&json!(5)).to_string()));
        status_and_reason(&world.send(Link::Http1, request.unwrap()).await).0
    };
    assert_eq!(post("/messages?session=8").await, 403);
    assert_eq!(post("/messages?session=7").await, 202);

    server.send(" of an event\n\n").unwrap();
    let events = read_until(&mut stream, "}\n\n").await;
    let reply = events.strip_prefix(" of an event\n\nevent: message\ndata: ");
    let reply: Value = serde_json::from_str(reply.unwrap()).unwrap();
    assert_eq!(
        (&reply["id"], &reply["error"]["data"]["reason"]),
        (&json!(5), &json!("rule-refused"))
    );
}

/// Opens a stream for GET, and responds to a message with its id as the status.
async fn failing_server(request: Request<Incoming>) -> Response<super::wire::Body> {
    if request.method() == Method::GET {
        let event = Frame::data(Bytes::from("event: endpoint\ndata: /messages\n\n"));
        let events =
            futures::StreamExt::chain(futures::stream::iter([event]), futures::stream::pending());
        return response(
            200,
            &[("content-type", "text/event-stream")],
            frames(events),
        );
    }

    let message: Value = text(request.into_body()).await.parse().unwrap();
    let status = message["id"].to_string().parse().unwrap();
    response(status, &[("www-authenticate", "Bearer")], full(""))
}

#[tokio::test]
async fn on_the_older_transport_a_servers_error_ends_a_call_with_a_providers_token() {
    let world = World::start(Config::default(), failing_server).await;
    world.gateway.answer_reports(Outcome::Stuck);
    let open = world.request("GET", "/sse").body(full("")).unwrap();
    let mut stream = world.send(Link::Http1, open).await.into_body();
    read_until(&mut stream, "\n\n").await;
    let post = async |request: http::request::Builder, id: u16| {
        let request = request.body(full(delete(&json!(id)).to_string()));
        world.send(Link::Http1, request.unwrap()).await
    };

    // A client with its own OAuth gets the challenge. An event for it would fail the loop below.
    let own = Request::post("/messages").header("authorization", "Bearer own");
    let challenge = post(own, 401).await;
    assert_eq!(challenge.status(), 401);
    assert_eq!(challenge.headers()["www-authenticate"], "Bearer");

    for (id, status) in [(500, 500), (401, 202), (404, 404)] {
        let answer = post(world.request("POST", "/messages"), id).await;
        assert_eq!(answer.status(), status);

        let event = read_until(&mut stream, "\n\n").await;
        let reply: Value = event.split_once("data: ").unwrap().1.parse().unwrap();
        assert_eq!(reply["id"], id);
        assert_eq!(reply["error"]["data"]["reason"], "upstream-error");
    }
}

#[tokio::test]
async fn a_server_that_is_down_gives_502_only_to_a_script() {
    let mut world = start(Config::default()).await;
    // Nothing listens at port 1.
    world.api.set_port(1);
    world.serve(world.bundle(3)).await;

    for (client, header, method, status) in [
        ("curl/8.5.0", "mcp-protocol-version", "tools/list", 502),
        ("probe", "x-other", "ping", 502),
        ("curl/8.5.0", "x-other", "initialize", 502),
        ("my-app/1.0", "x-other", "initialize", 200),
        (
            "Python-urllib/3.11",
            "mcp-protocol-version",
            "tools/list",
            200,
        ),
        ("node", "mcp-protocol-version", "ping", 200),
        ("python-httpx/0.28.1", "x-other", "initialize", 200),
        ("python-httpx/0.28.1", "mcp-session-id", "tools/call", 200),
        ("python-httpx/0.28.1", "x-other", "tools/call", 200),
    ] {
        let message = json!({"jsonrpc": "2.0", "id": 7, "method": method});
        let request = world
            .request("POST", "/mcp")
            .header("accept", "application/json, text/event-stream")
            .header("user-agent", client)
            .header(header, "2025-06-18")
            .body(full(message.to_string()));
        let answer = world.send(Link::Http1, request.unwrap()).await;

        let expected = (status, "upstream-unreachable".to_owned());
        assert_eq!(status_and_reason(&answer), expected, "{client} {method}");
        let reply: Value = text(answer.into_body()).await.parse().unwrap();
        assert_eq!(reply["id"], 7);
    }
}

/// Sends the event `endpoint` with gzip and in pieces, whatever the request accepts. The header
/// `x-accepted` repeats what that is.
async fn compressing_server(request: Request<Incoming>) -> Response<super::wire::Body> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder
        .write_all(b"event: endpoint\ndata: /messages\n\n")
        .unwrap();
    encoder.flush().unwrap();
    let pieces = encoder.get_ref().chunks(7).map(Bytes::copy_from_slice);
    let pieces = futures::stream::iter(Vec::from_iter(pieces.map(Frame::data)));

    let headers = [
        ("content-type", "text/event-stream"),
        ("content-encoding", "gzip"),
        (
            "x-accepted",
            request.headers()["accept-encoding"].to_str().unwrap(),
        ),
    ];
    let events = futures::StreamExt::chain(pieces, futures::stream::pending());
    response(200, &headers, frames(events))
}

#[tokio::test]
async fn on_the_older_transport_a_reply_reaches_a_compressed_stream() {
    let world = World::start(Config::default(), compressing_server).await;
    let open = async |path: &str| {
        let request = world
            .request("GET", path)
            .header("accept", "text/event-stream")
            .header("accept-encoding", "gzip, zstd");
        world
            .send(Link::Http1, request.body(full("")).unwrap())
            .await
    };

    let other = open("/events").await;
    assert_eq!(other.headers()["x-accepted"], "gzip, zstd");
    assert_eq!(other.headers()["content-encoding"], "gzip");
    assert_eq!(open("/sse").await.headers()["x-accepted"], "identity");

    restrict(&world, 2, policy()).await;
    let opened = open("/events").await;
    assert!(!opened.headers().contains_key("content-encoding"));
    let mut stream = opened.into_body();
    read_until(&mut stream, "/messages\n\n").await;

    let call = world.request("POST", "/messages");
    let call = call.body(full(delete(&json!(5)).to_string())).unwrap();
    assert_eq!(world.send(Link::Http1, call).await.status(), 202);
    let event = read_until(&mut stream, "}\n\n").await;
    assert!(event.contains("rule-refused"), "{event}");
}
