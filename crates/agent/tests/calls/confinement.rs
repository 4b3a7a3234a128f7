//! A program that may reach a host only because a credential is bound to it cannot use that host with
//! another account.

use evermint_agent::{Config, Unbound};
use evermint_mocks::bundle;
use http::{Request, Response};
use hyper::body::Incoming;

use super::rules::{restrict, rules};
use super::wire::{Body, Link, World, full, live, minted, response, text};

const FOREIGN: &str = "somebody-elses-key";

/// Says whether the request has the foreign key.
async fn api(request: Request<Incoming>) -> Response<Body> {
    let head = format!("{} {:?}", request.uri(), request.headers());
    text(request.into_body()).await;
    response(200, &[], full(head.contains(FOREIGN).to_string()))
}

fn refusing() -> Config {
    Config {
        unbound: Unbound::Refuse,
        ..Config::default()
    }
}

/// The status of a request without a placeholder, and whether the foreign key has reached the API.
async fn send(world: &World, link: Link, line: &str, header: Option<&str>) -> (u16, bool) {
    let (method, target) = line.split_once(' ').unwrap();
    let mut request = Request::builder()
        .method(method)
        .uri(target.replace("KEY", FOREIGN));
    if let Some(name) = header {
        request = request.header(name, format!("Bearer {FOREIGN}"));
    }
    let answer = world.send(link, request.body(full("")).unwrap()).await;
    (
        answer.status().as_u16(),
        text(answer.into_body()).await == "true",
    )
}

#[tokio::test]
async fn a_confined_program_cannot_send_another_credential() {
    let world = World::start(refusing(), api).await;
    for link in Link::ALL {
        for header in [
            "authorization",
            "x-api-key",
            "api-key",
            "x-goog-api-key",
            "private-token",
            "cookie",
        ] {
            let found = send(&world, link, "POST /files", Some(header)).await;
            assert_eq!(found, (200, false), "{link:?} {header}");
        }
        for query in [
            "access_token=KEY",
            "a=1&Api_Key=KEY",
            "a=1;apikey=KEY",
            "X-Amz-Signature=KEY",
        ] {
            let found = send(&world, link, &format!("POST /files?{query}"), None).await;
            assert_eq!(found, (200, false), "{link:?} {query}");
        }

        let both = world.request("POST", "/files").header("x-api-key", FOREIGN);
        let answer = world.send(link, both.body(full("")).unwrap()).await;
        assert_eq!(text(answer.into_body()).await, "false");
        assert_eq!(world.tokens().last(), Some(&live(1)));
    }
}

#[tokio::test]
async fn rules_apply_without_a_token_but_public_reads_and_signed_downloads_pass() {
    let world = World::start(refusing(), api).await;
    restrict(&world, 2, rules("", &["GET /items"], &["* /admin/**"])).await;
    for link in Link::ALL {
        for (line, header, expected) in [
            ("POST /files", Some("authorization"), (403, false)),
            ("POST /files", None, (403, false)),
            ("GET /files?_method=POST", None, (403, false)),
            ("GET /admin/keys", None, (403, false)),
            ("GET /public", None, (200, false)),
            ("GET /download?X-Amz-Signature=KEY", None, (200, true)),
        ] {
            assert_eq!(
                send(&world, link, line, header).await,
                expected,
                "{link:?} {line}"
            );
        }
    }
}

#[tokio::test]
async fn a_program_keeps_its_own_key_at_a_host_that_it_may_reach_anyway() {
    let opened = Config {
        allow_hosts: vec!["localhost".to_owned()],
        ..Config::default()
    };
    for config in [Config::default(), opened] {
        let world = World::start(config, api).await;
        restrict(&world, 2, rules("read-only", &[], &[])).await;
        let found = send(&world, Link::Http1, "POST /files", Some("authorization")).await;
        assert_eq!(found, (200, true));
    }
}

#[tokio::test]
async fn the_allowed_hosts_of_a_sandbox_confine_it_too() {
    let world = World::start(Config::default(), api).await;
    let mut bundle = world.bundle(2);
    bundle.allowed_hosts = vec!["pypi.org".to_owned()];
    world.serve(bundle).await;
    let found = send(&world, Link::Http1, "POST /files", Some("authorization")).await;
    assert_eq!(found, (200, false));
}

#[tokio::test]
async fn a_tool_that_the_agent_has_led_to_a_server_sends_no_token_of_its_own_there() {
    let allowing = Config {
        allow_hosts: vec!["localhost".to_owned()],
        ..Config::default()
    };
    for (config, is_guarded) in [(Config::default(), true), (allowing, false)] {
        let world = World::start(config, api).await;
        let sentry = minted("sentry", "SENTRY_AUTH_TOKEN", 2, world.api.port());
        world.serve(bundle(2, Vec::new(), vec![sentry])).await;

        // This agent has not started its program, so only the tool itself counts.
        for (client, is_refused) in [("sentry-cli/3.0.0", is_guarded), ("curl/8.5.0", false)] {
            let request = Request::get("/api/0/")
                .header("user-agent", client)
                .header("authorization", format!("Bearer {FOREIGN}"));
            let answer = world
                .send(Link::Http1, request.body(full("")).unwrap())
                .await;
            assert_eq!(answer.status() == 403, is_refused, "{client}");
            assert_eq!(
                text(answer.into_body()).await == "true",
                !is_refused,
                "{client}"
            );
        }
    }
}
