//! Refused tokens: which responses cause a mint, which requests are repeated, and what the program
//! gets.

use std::io::Write as _;

use evermint_agent::Config;
use evermint_mocks::{route, token};
use evermint_proto::v1;
use evermint_proto::v1::report_token_response::Outcome;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::stream;
use http::{Request, Response};
use http_body::Frame;
use hyper::body::Incoming;
use tokio::io::AsyncWriteExt as _;

use super::wire::{
    Body, Link, World, bearer, frames, full, in_ms, live, minted, read_head, response, text,
};

/// A generation of the bundle in which the provider has the rules of a built-in profile.
fn of_profile(world: &World, id: &str, generation: u64) -> v1::Bundle {
    let catalog = evermint_profiles::catalog();
    let profile = catalog.builtin().find(|p| p.id.as_str() == id).unwrap();
    let refusals = profile.refusals.iter().map(|rule| v1::RefusalRule {
        status: rule.status.into(),
        header: rule.header.clone(),
        field: rule.field.clone(),
        values: rule.values.clone(),
        token_is_valid: rule.token_is_valid,
    });
    let mut bundle = world.bundle(generation);
    bundle.api_rules.push(v1::ApiRules {
        provider: "test".to_owned(),
        refusals: refusals.collect(),
        token_fields: profile.token_fields.clone(),
    });
    let (ours, theirs) = (
        &mut bundle.credentials[0].endpoints[0],
        &profile.endpoints[0],
    );
    ours.refused_statuses = theirs
        .refused_statuses
        .iter()
        .map(|s| u32::from(*s))
        .collect();
    ours.body_rewrite = theirs.body_rewrite;
    bundle
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

/// Profile, status, body, and whether a new token helps. The bodies are shortened from the APIs'
/// references and from public reports, which the profiles name.
const ANSWERS: [(&str, u16, &str, bool); 17] = [
    (
        "slack",
        200,
        r#"{"ok":false,"error":"token_expired"}"#,
        true,
    ),
    (
        "slack",
        200,
        r#"{"ok":false,"error":"token_revoked"}"#,
        true,
    ),
    (
        "slack",
        200,
        r#"{"ok":false,"error":"channel_not_found"}"#,
        false,
    ),
    (
        "slack",
        200,
        r#"{"ok":true,"message":{"error":"token_expired"}}"#,
        false,
    ),
    (
        "atlassian",
        404,
        r#"{"errorMessages":["Issue does not exist"]}"#,
        false,
    ),
    (
        "atlassian",
        403,
        r#"{"errorMessages":["You do not have permission"]}"#,
        false,
    ),
    (
        "atlassian",
        401,
        r#"{"code":401,"message":"Unauthorized; scope does not match"}"#,
        false,
    ),
    (
        "atlassian",
        401,
        r#"{"code":401,"message":"Unauthorized"}"#,
        true,
    ),
    (
        "aws",
        400,
        "<?xml version=\"1.0\"?>\n<Error><Code>ExpiredToken</Code></Error>",
        true,
    ),
    (
        "aws",
        400,
        r#"{"__type":"com.amazon.coral.service#ExpiredTokenException"}"#,
        true,
    ),
    (
        "aws",
        403,
        "<Error><Code>AccessDenied</Code></Error>",
        false,
    ),
    (
        "azure-openai",
        401,
        r#"{"error":{"message":"The principal `a` lacks the required data action `b`"}}"#,
        false,
    ),
    ("azure-devops", 203, "<html>Sign In</html>", true),
    (
        "databricks",
        403,
        r#"{"error_code":403,"message":"Invalid access token. [ReqId: 1]"}"#,
        true,
    ),
    (
        "figma",
        403,
        r#"{"status":403,"err":"Token expired"}"#,
        true,
    ),
    (
        "figma",
        403,
        r#"{"status":403,"err":"Invalid scope(s)"}"#,
        false,
    ),
    ("salesforce", 403, "Bad_OAuth_Token", true),
];

#[tokio::test]
async fn a_post_is_repeated_if_and_only_if_the_profile_takes_the_answer_for_a_refused_token() {
    for (id, status, body, is_refusal) in ANSWERS {
        let world = World::start(Config::default(), move |request| async move {
            let is_html = body.starts_with("<html");
            let media = if is_html { "text/html" } else { "text/plain" };
            if bearer(request.headers()) == live(2) {
                response(status, &[("content-type", media)], full(body))
            } else {
                response(200, &[], full(text(request.into_body()).await))
            }
        })
        .await;
        world.serve(of_profile(&world, id, 2)).await;
        let request = world.request("POST", "/").body(full("sent")).unwrap();
        let call = world.send(Link::Http1, request);
        let answer = world.minting(of_profile(&world, id, 3), call).await;
        let found = (answer.status().as_u16(), text(answer.into_body()).await);
        let counts = (world.tokens().len(), world.gateway.reported().len());
        let expected = if is_refusal {
            ((200, "sent".to_owned()), (2, 1))
        } else {
            ((status, body.to_owned()), (1, 0))
        };
        assert_eq!((found, counts), expected, "{id} {body}");
    }
}

#[tokio::test]
async fn a_refusal_is_found_in_a_compressed_body_of_unknown_length() {
    let world = World::start(Config::default(), |request| async move {
        if bearer(request.headers()) != live(2) {
            return response(200, &[], full("done"));
        }
        let body = gzip(ANSWERS[0].2);
        let parts: Vec<_> = body
            .chunks(9)
            .map(|c| Frame::data(c.to_vec().into()))
            .collect();
        response(
            200,
            &[("content-encoding", "gzip")],
            frames(stream::iter(parts)),
        )
    })
    .await;
    world.serve(of_profile(&world, "slack", 2)).await;
    let call = world.send(
        Link::Http2,
        world.request("POST", "/").body(full("")).unwrap(),
    );
    let answer = world.minting(of_profile(&world, "slack", 3), call).await;
    assert_eq!(text(answer.into_body()).await, "done");
}

/// Returns the body of each request.
async fn mirror(request: Request<Incoming>) -> Response<Body> {
    response(200, &[], full(text(request.into_body()).await))
}

#[tokio::test]
async fn a_large_response_passes_whole_although_its_status_may_be_a_refusal() {
    let world = World::start(Config::default(), |_| async {
        let parts = (0..40).map(|_| Frame::data(vec![b'a'; 5000].into()));
        response(200, &[], frames(stream::iter(parts)))
    })
    .await;
    world.serve(of_profile(&world, "slack", 2)).await;
    let request = world.request("GET", "/").body(full("")).unwrap();
    let answer = world.send(Link::Http1, request).await;
    assert_eq!(text(answer.into_body()).await, "a".repeat(200_000));
}

#[tokio::test]
async fn only_the_token_field_of_a_body_gets_the_token() {
    // The agent would replace an exact echo.
    let world = World::start(Config::default(), |request: Request<Incoming>| async {
        let body = text(request.into_body()).await;
        response(200, &[], full(body.replace(&live(2), "LIVE")))
    })
    .await;
    world.serve(of_profile(&world, "slack", 2)).await;
    let placeholder = world.placeholder("API_TOKEN");
    let escaped = placeholder.replace(':', "%3A");
    let part = |name, value| {
        format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
    };
    let multipart = part("text", "TEXT") + &part("token", "FIELD") + "--b--\r\n";
    for (media, body, sent) in [
        (
            "application/x-www-form-urlencoded",
            "text=TEXT&token=FIELD&a=",
            &escaped,
        ),
        (
            "application/json",
            r#"{"a": {"token": "TEXT"}, "token" : "FIELD", "text":"TEXT"}"#,
            &placeholder,
        ),
        ("multipart/form-data; boundary=b", &multipart, &placeholder),
    ] {
        let request = world.request("POST", "/").header("content-type", media);
        let request = request.body(full(body.replace("FIELD", "TEXT").replace("TEXT", sent)));
        let answer = world.send(Link::Http1, request.unwrap()).await;
        let expected = body.replace("TEXT", sent).replace("FIELD", "LIVE");
        assert_eq!(text(answer.into_body()).await, expected);
    }
}

/// Refuses the tokens of the first two generations with the status in the path, and quotes them.
async fn refusing(request: Request<Incoming>) -> Response<Body> {
    let token = bearer(request.headers());
    let status = request.uri().path()[1..].parse().unwrap_or(401);
    let is_compressed = request.headers().contains_key("accept-encoding");
    let is_expected = request.headers().contains_key("expect");
    if token == live(3) {
        return mirror(request).await;
    }
    if !is_expected {
        text(request.into_body()).await;
    }
    let message = format!("{token} is not welcome");
    if is_compressed {
        response(
            status,
            &[("content-encoding", "gzip")],
            full(gzip(&message)),
        )
    } else {
        response(status, &[("x-error", &message)], full(message.clone()))
    }
}

#[tokio::test]
async fn after_a_status_with_several_meanings_only_a_safe_request_is_repeated() {
    for (method, status, attempts) in [("GET", 200, 2), ("POST", 404, 1), ("DELETE", 404, 1)] {
        let world = World::start(Config::default(), refusing).await;
        let mut ambiguous = world.bundle(2);
        ambiguous.credentials[0].endpoints[0].refused_statuses = vec![404];
        world.serve(ambiguous).await;
        let request = world.request(method, "/404").body(full("")).unwrap();
        let answer = world
            .minting(world.bundle(3), world.send(Link::Http1, request))
            .await;
        let found = (answer.status().as_u16(), world.tokens().len());
        assert_eq!(found, (status, attempts), "{method}");
        assert_eq!(world.gateway.reported().len(), 1);
    }
}

#[tokio::test]
async fn of_two_credentials_for_a_host_the_one_in_the_request_is_replaced() {
    let world = World::start(Config::default(), refusing).await;
    let both = |generation| {
        let mut bundle = world.bundle(generation);
        let other = minted("other", "OTHER_TOKEN", 7, world.api.port());
        bundle.credentials.insert(0, other);
        bundle
    };
    world.serve(both(2)).await;
    let request = world.request("POST", "/").body(full("")).unwrap();
    let answer = world
        .minting(both(3), world.send(Link::Http1, request))
        .await;
    assert_eq!(answer.status(), 200);
    let reported = world.gateway.reported();
    let keys: Vec<_> = reported.iter().map(|r| r.credential_key.as_str()).collect();
    assert_eq!(keys, ["API_TOKEN"]);
}

#[tokio::test]
async fn a_streamed_body_is_sent_again_unless_it_is_large() {
    for (parts, status, attempts) in [(3, 200, 2), (300, 401, 1)] {
        let world = World::start(Config::default(), refusing).await;
        let body = (0..parts).map(|_| Frame::data(vec![b'a'; 5000].into()));
        let request = world.request("POST", "/").body(frames(stream::iter(body)));
        let call = world.send(Link::Http1, request.unwrap());
        let answer = world.minting(world.bundle(3), call).await;
        let found = (answer.status().as_u16(), world.tokens().len());
        assert_eq!(found, (status, attempts));
        if status == 200 {
            assert_eq!(text(answer.into_body()).await, "a".repeat(15_000));
        }
    }
}

#[tokio::test]
async fn a_large_upload_that_waits_for_continue_gets_it_with_the_next_token() {
    let world = World::start(Config::default(), refusing).await;
    let mut program = world.connect(true, Link::Http1).await;
    let (port, placeholder) = (world.api.port(), world.placeholder("API_TOKEN"));
    let head = format!(
        "PUT / HTTP/1.1\r\nhost: localhost:{port}\r\nauthorization: Bearer {placeholder}\r\n\
         expect: 100-continue\r\ncontent-length: 2000000\r\n\r\n"
    );
    program.write_all(head.as_bytes()).await.unwrap();
    let answer = world
        .minting(world.bundle(3), read_head(&mut program))
        .await;
    assert!(answer.starts_with("HTTP/1.1 100"), "{answer}");
    program.write_all(&vec![b'a'; 2_000_000]).await.unwrap();
    program.flush().await.unwrap();
    let answer = read_head(&mut program).await;
    assert!(
        answer.starts_with("HTTP/1.1 200") && answer.contains("2000000"),
        "{answer}"
    );
    assert_eq!(world.tokens(), [live(1), live(3)]);
}

#[tokio::test]
async fn a_refusal_reaches_the_program_without_the_token_that_it_quotes() {
    let world = World::start(Config::default(), refusing).await;
    world.gateway.answer_reports(Outcome::Stuck);
    let mut bundle = world.bundle(2);
    let live = token("API_TOKEN", &live(2), 2, None);
    let url = format!("http://{}", world.api);
    bundle.routes.push(route("inference.local", &url, live));
    world.serve(bundle).await;
    let expected = "************* is not welcome";
    for encoding in [None, Some("gzip")] {
        let mut proxied = world.request("POST", "/");
        let mut routed = reqwest::Client::new().post(world.running.url("/v1/chat/completions"));
        if let Some(encoding) = encoding {
            proxied = proxied.header("accept-encoding", encoding);
            routed = routed.header("accept-encoding", encoding);
        }
        let answer = world
            .send(Link::Http1, proxied.body(full("")).unwrap())
            .await;
        assert_eq!(answer.status(), 401);
        if encoding.is_none() {
            assert_eq!(answer.headers()["x-error"], expected);
        }
        assert_eq!(text(answer.into_body()).await, expected);
        let answer = routed.body("{}").send().await.unwrap();
        assert_eq!(answer.status(), 401);
        assert_eq!(answer.text().await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_token_that_could_not_be_replaced_yet_is_reported_again() {
    let world = World::start(Config::default(), refusing).await;
    world.gateway.answer_reports(Outcome::NotYet);
    let call = || {
        world.send(
            Link::Http1,
            world.request("GET", "/").body(full("")).unwrap(),
        )
    };
    let calling = async {
        while world.gateway.reported().len() < 2 {
            assert_eq!(call().await.status(), 401);
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        }
    };
    evermint_mocks::within("a second report", calling).await;
}

#[tokio::test]
async fn a_call_stops_waiting_when_its_mint_has_failed_for_good() {
    let mut config = Config::default();
    config.limits.rotation = std::time::Duration::from_secs(3_600);
    let world = World::start(config, refusing).await;
    let request = world.request("GET", "/").body(full("")).unwrap();
    let failing = async {
        world.gateway.until_reported().await;
        world.gateway.answer_reports(Outcome::Stuck);
    };
    let (response, ()) = tokio::join!(world.send(Link::Http1, request), failing);
    assert_eq!(response.status(), 401);
}

#[tokio::test]
async fn only_a_call_that_needs_the_key_ends_its_warning() {
    let world = World::start(Config::default(), async |request: Request<Incoming>| {
        let is_public = request.uri().path() == "/models";
        let has_key = request.headers().contains_key("authorization");
        response(if is_public || has_key { 200 } else { 401 }, &[], full(""))
    })
    .await;
    let mut bundle = world.bundle(2);
    bundle.refused_keys.push(v1::CredentialRef {
        provider: "test".to_owned(),
        key: "API_TOKEN".to_owned(),
    });
    world.serve(bundle).await;
    let read = async |path| {
        let request = world.request("GET", path).body(full("")).unwrap();
        assert_eq!(world.send(Link::Http1, request).await.status(), 200);
    };

    read("/models").await;
    read("/models").await;
    let probed = async {
        while world.tokens().len() < 3 {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    evermint_mocks::within("the read without a key", probed).await;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert_eq!(world.gateway.reported(), []);
    assert_eq!(world.tokens().len(), 3, "a public URL is probed once");

    read("/account").await;
    evermint_mocks::within("the report", world.gateway.until_reported()).await;
    assert!(world.gateway.reported()[0].accepted);
}

#[tokio::test]
#[ignore = "depends on timing: the token is young for only 2 s"]
async fn a_token_that_may_be_too_young_is_sent_again_before_it_is_replaced() {
    let world = World::start(Config::default(), async |request: Request<Incoming>| {
        response(
            if bearer(request.headers()) == live(3) {
                200
            } else {
                401
            },
            &[],
            full(""),
        )
    })
    .await;
    let mut young = world.bundle(2);
    young.credentials[0].known_at_ms = in_ms(2_000);
    world.serve(young).await;
    let call = world.send(
        Link::Plain,
        world.request("POST", "/").body(full("a")).unwrap(),
    );
    assert_eq!(world.minting(world.bundle(3), call).await.status(), 200);
    assert_eq!(world.tokens()[..2], [live(2), live(2)]);
}

#[tokio::test]
async fn the_closing_line_says_when_the_rate_limit_for_new_tokens_ends() {
    let world = World::start(Config::default(), refusing).await;
    world.gateway.answer_reports(Outcome::NotYet);
    let request = world.request("GET", "/").body(full("")).unwrap();
    assert_eq!(world.send(Link::Http1, request).await.status(), 401);

    let line = &world.running.agent.findings()[0].text;
    assert!(line.contains("before 2100-01-01T00:00:00Z"), "{line}");
    assert!(line.contains("provider rotate test"), "{line}");
    assert!(!line.contains("explain"), "{line}");
}
