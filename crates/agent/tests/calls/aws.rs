//! Requests that a program signs with the placeholders of AWS keys.

use aws_lc_rs::{digest, hmac};
use evermint_agent::Config;
use evermint_mocks::{bundle, credential, token};
use evermint_proto::v1;
use http::{Request, Response};
use hyper::body::Incoming;

use super::wire::{Body, Link, World, full, minted, response, text};

const TIME: &str = "20260102T030405Z";
const SCOPE: &str = "20260102/eu-west-1/bedrock/aws4_request";

/// A session whose values end with its generation.
fn session(world: &World, generation: u64) -> v1::Bundle {
    let mut values = token(
        "AWS_ACCESS_KEY_ID",
        &format!("ASIA{generation}"),
        generation,
        None,
    );
    values.values.extend([
        (
            "AWS_SECRET_ACCESS_KEY".to_owned(),
            format!("secret-key-{generation}"),
        ),
        (
            "AWS_SESSION_TOKEN".to_owned(),
            format!("session-token-{generation}"),
        ),
    ]);
    let mut session = credential("aws", "AWS_ACCESS_KEY_ID", values);
    session.endpoints = minted("", "", 0, world.api.port()).endpoints;
    session.endpoints[0].path = "/model/**".to_owned();
    for variable in &mut session.variables {
        variable.handle = "5".repeat(64);
    }
    bundle(generation, Vec::new(), vec![session])
}

/// Checks a signature by the steps in AWS's guide "Create a signed AWS API request". Only the third
/// session is valid.
async fn bedrock(request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let header = |name: &str| match head.headers.get(name) {
        Some(value) => value.to_str().unwrap().to_owned(),
        None => head.uri.authority().unwrap().to_string(),
    };
    if header("x-amz-security-token") != "session-token-3" {
        return response(
            403,
            &[("x-amzn-errortype", "ExpiredTokenException")],
            full(""),
        );
    }
    let hash = |text: &str| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
    let names = "content-type;host;x-amz-date;x-amz-security-token";
    let headers: Vec<_> = names
        .split(';')
        .map(|n| format!("{n}:{}\n", header(n)))
        .collect();
    let (path, body) = (head.uri.path().replace('%', "%25"), hash(&text(body).await));
    let canonical = format!(
        "POST\n{path}\na=1&b=2\n{}\n{names}\n{body}",
        headers.concat()
    );
    let signed = format!("AWS4-HMAC-SHA256\n{TIME}\n{SCOPE}\n{}", hash(&canonical));
    let parts = SCOPE.split('/').chain([signed.as_str()]);
    let signature = parts.fold(b"AWS4secret-key-3".to_vec(), |key, part| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        hmac::sign(&key, part.as_bytes()).as_ref().to_vec()
    });
    let expected = format!(
        "AWS4-HMAC-SHA256 Credential=ASIA3/{SCOPE}, SignedHeaders={names}, Signature={}",
        hex::encode(signature)
    );
    let status = if header("authorization") == expected {
        200
    } else {
        400
    };
    response(status, &[], full(""))
}

fn signed(world: &World, algorithm: &str, path: &str) -> Request<Body> {
    let key_id = world.placeholder("AWS_ACCESS_KEY_ID");
    let names = "content-type;host;x-amz-date;x-amz-security-token";
    let value =
        format!("{algorithm} Credential={key_id}/{SCOPE}, SignedHeaders={names}, Signature=00");
    Request::post(path)
        .header("authorization", value)
        .header("content-type", "application/json")
        .header("x-amz-date", TIME)
        .header(
            "x-amz-security-token",
            world.placeholder("AWS_SESSION_TOKEN"),
        )
        .body(full(r#"{"messages": []}"#))
        .unwrap()
}

#[tokio::test]
async fn a_request_is_signed_with_the_live_session_and_again_with_the_next_one() {
    for link in [Link::Http1, Link::Http2] {
        let world = World::start(Config::default(), bedrock).await;
        world.serve(session(&world, 2)).await;
        let request = signed(&world, "AWS4-HMAC-SHA256", "/model/a%3A0/converse?b=2&a=1");
        let answer = world
            .minting(session(&world, 3), world.send(link, request))
            .await;
        assert_eq!((answer.status().as_u16(), world.tokens().len()), (200, 2));
    }
}

#[tokio::test]
async fn what_the_agent_cannot_or_may_not_sign_is_not_sent() {
    let world = World::start(Config::default(), bedrock).await;
    world.serve(session(&world, 3)).await;
    for (algorithm, path, status, says) in [
        ("AWS4-ECDSA-P256-SHA256", "/model/a", 400, "--metadata aws"),
        (
            "AWS4-HMAC-SHA256",
            "/other",
            403,
            "may not be sent to this endpoint",
        ),
    ] {
        let answer = world
            .send(Link::Http1, signed(&world, algorithm, path))
            .await;
        assert_eq!(answer.status(), status);
        assert!(text(answer.into_body()).await.contains(says));
    }
    assert!(world.tokens().is_empty());
}
