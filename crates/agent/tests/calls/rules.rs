//! Rules: no request gets a token that a server could read as a forbidden one, and the program
//! never gets the token.

use std::sync::{Arc, Mutex};

use evermint_agent::{Cloud, Config, Metadata};
use evermint_mocks::{route, token, within};
use evermint_proto::v1;
use http::Request;
use hyper::body::Incoming;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use reqwest::Url;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::wire::{Link, World, bearer, full, live, response, text};

pub(super) fn rules(access: &str, allow: &[&str], deny: &[&str]) -> v1::AccessPolicy {
    let pattern = |text: &&str| {
        let (method, path) = text.split_once(' ').unwrap();
        v1::RequestPattern {
            method: method.to_owned(),
            path: path.to_owned(),
            query: Vec::new(),
        }
    };
    v1::AccessPolicy {
        attachment: Some(v1::RuleSet {
            access: access.to_owned(),
            rules: allow.iter().map(pattern).collect(),
            deny_rules: deny.iter().map(pattern).collect(),
            ..v1::RuleSet::default()
        }),
        ..v1::AccessPolicy::default()
    }
}

/// Gives the credential, and a route of its provider, these rules.
pub(super) async fn restrict(world: &World, generation: u64, policy: v1::AccessPolicy) {
    let mut bundle = world.bundle(generation);
    let credential = &mut bundle.credentials[0];
    credential.restricted_token = credential.token.take();
    credential.unavailable = Some(v1::Unavailable::default());
    credential.access = Some(policy.clone());
    let url = format!("http://localhost:{}", world.api.port());
    let token = token("API_TOKEN", &live(generation), generation, None);
    bundle.routes.push(v1::ResolvedRoute {
        access: Some(policy),
        ..route("inference.local", &url, token)
    });
    world.serve(bundle).await;
}

async fn ok(request: Request<Incoming>) -> http::Response<super::wire::Body> {
    text(request.into_body()).await;
    response(200, &[], full("{}"))
}

#[tokio::test]
async fn a_refusal_names_its_rule_and_reaches_no_api() {
    let world = World::start(Config::default(), ok).await;
    restrict(&world, 2, rules("read-only", &[], &[])).await;
    for link in Link::ALL {
        let request = |method| world.request(method, "/v1/items/7").body(full("")).unwrap();
        assert_eq!(world.send(link, request("GET")).await.status(), 200);
        let refused = world.send(link, request("DELETE")).await;
        assert_eq!(refused.status(), 403, "{link:?}");
        assert_eq!(refused.headers()["x-evermint-reason"], "rule-refused");
        let said = text(refused.into_body()).await;
        assert!(said.contains("attachment: access read-only"), "{said}");
    }
    let upgrade = world
        .request("GET", "/socket")
        .header("connection", "upgrade");
    let upgrade = upgrade
        .header("upgrade", "websocket")
        .body(full(""))
        .unwrap();
    assert_eq!(world.send(Link::Http1, upgrade).await.status(), 403);
    let call = reqwest::Client::new().post(world.running.url("/v1/chat/completions"));
    assert_eq!(call.body("{}").send().await.unwrap().status(), 403);
    assert_eq!(world.tokens(), vec![live(2); Link::ALL.len()]);
}

#[tokio::test]
async fn extended_rules_apply_only_if_the_agent_has_all_of_their_checks() {
    let world = World::start(Config::default(), ok).await;
    for (generation, check, status) in [(2, "segments", 200), (3, "of-a-later-release", 403)] {
        let extended = v1::ExtendedPolicy {
            required_checks: vec!["mcp".to_owned(), check.to_owned()],
            attachment: rules("", &["GET /items/{*}"], &[]).attachment,
            endpoints: Vec::new(),
        };
        let policy = v1::AccessPolicy {
            extended: Some(extended),
            ..rules("needs a newer agent", &[], &[])
        };
        restrict(&world, generation, policy).await;

        for (path, status) in [("/items/7", status), ("/items/7/notes", 403)] {
            let request = world.request("GET", path).body(full("")).unwrap();
            assert_eq!(
                world.send(Link::Http1, request).await.status(),
                status,
                "{check} {path}"
            );
        }
    }
}

#[tokio::test]
async fn a_url_that_repeats_the_token_has_the_placeholder_and_can_be_followed() {
    let world = World::start(Config::default(), |request: Request<Incoming>| {
        let url = format!(
            "https://localhost/upload?{}",
            request.uri().query().unwrap()
        );
        let has_token = request.uri().query().unwrap().contains(&live(1));
        async move {
            response(
                200,
                &[("x-goog-upload-url", &url)],
                full(has_token.to_string()),
            )
        }
    })
    .await;

    let mut query = format!("key={}", world.placeholder("API_TOKEN"));
    for _ in 0..2 {
        let request = Request::post(format!("/upload?{query}")).body(full(""));
        let answer = world.send(Link::Http1, request.unwrap()).await;
        let url = answer.headers()["x-goog-upload-url"].to_str().unwrap();
        assert!(!url.contains(&live(1)), "{url}");
        query = url.split_once('?').unwrap().1.to_owned();
        assert_eq!(text(answer.into_body()).await, "true");
    }
}

#[tokio::test]
async fn a_token_with_rules_is_in_no_answer_to_the_program() {
    let metadata = vec![Metadata {
        cloud: Cloud::Google,
        provider: Some("test".to_owned()),
    }];
    let config = Config {
        metadata,
        ..Config::default()
    };
    let echo = |request: Request<Incoming>| {
        let token = bearer(request.headers());
        async move { response(200, &[], full(format!("you sent {token}"))) }
    };
    let world = World::start(config, echo).await;
    let path = "/computeMetadata/v1/instance/service-accounts/default/token";
    let ask = async || {
        let request = reqwest::Client::new().get(world.running.local_url(path));
        let answer = request
            .header("metadata-flavor", "Google")
            .send()
            .await
            .unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    };
    assert!(ask().await.1.contains(&live(1)));

    restrict(&world, 2, rules("read-only", &[], &[])).await;
    let (status, said) = ask().await;
    assert!(status == 403 && !said.contains(&live(2)), "{status} {said}");
    let (port, placeholder) = (world.api.port(), world.placeholder("API_TOKEN"));
    let request = format!(
        "GET http://localhost:{port}/headers HTTP/1.1\r\nauthorization: Bearer {placeholder}\r\nconnection: close\r\n\r\n"
    );
    let mut connection = world.connect(true, Link::Plain).await;
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut echoed = String::new();
    // The agent may reset the connection.
    let _ = within("the end", connection.read_to_string(&mut echoed)).await;
    assert!(!echoed.contains(&live(2)), "{echoed}");
    assert_eq!(world.tokens(), [live(2)]);
}

#[tokio::test]
async fn a_placeholder_calls_only_the_routed_model() {
    let world = World::start(Config::default(), ok).await;
    let policy = v1::AccessPolicy {
        models: vec!["routed".to_owned()],
        ..v1::AccessPolicy::default()
    };
    restrict(&world, 2, policy).await;
    for (path, model, by_proxy, by_route) in [
        ("/v1/chat/completions", "routed", 200, 200),
        // The route replaces the model.
        ("/v1/chat/completions", "other", 403, 200),
        ("/v1/images/generations", "other", 403, 403),
        ("/v1/batches", "routed", 403, 403),
    ] {
        let body = format!(r#"{{"model":"{model}"}}"#);
        let json = ("content-type", "application/json");
        let request = world.request("POST", path).header(json.0, json.1);
        let answer = world.send(Link::Http1, request.body(full(body.clone())).unwrap());
        assert_eq!(answer.await.status(), by_proxy, "{path} {model}");
        let call = reqwest::Client::new().post(world.running.url(path));
        let answer = call.header(json.0, json.1).body(body).send().await.unwrap();
        assert_eq!(answer.status(), by_route, "{path} {model}");
    }
}

/// A request whose path is put together from spellings of `/v1/admin/keys`, `/v1/public/doc` and
/// their relatives.
fn spelled() -> impl Strategy<Value = (&'static str, String, Option<(&'static str, &'static str)>)>
{
    let escaped = |word: &'static str| {
        prop::collection::vec(0..24, word.len()).prop_map(move |ways| {
            let letters = word.chars().zip(ways).map(|(c, way)| match way {
                0 => c.to_ascii_uppercase().to_string(),
                1 | 2 => format!("%{:02x}", c as u8),
                3 => format!("%25{:02X}", c as u8),
                _ => c.to_string(),
            });
            letters.collect::<String>()
        })
    };
    let mostly = |usual: &'static str, others: &'static [&'static str]| prop_oneof![5 => Just(usual), 1 => select(others)];
    let segment = move |words: &'static [&'static str]| {
        let slashes = &[
            "//",
            "/./",
            "/x/../",
            "/../",
            "/%2e/",
            "/x/%2E%2e/",
            "/x/..;/",
            "%2f",
            "%5c",
            "\\",
            "/public/../",
            "/public%2f..%2f",
            "/public/%252e%252e/",
            "/%ef%bc%8e%ef%bc%8e/",
            "/%c0%ae%c0%ae/",
        ];
        let ends = &[
            ".", "%20", ";a=b", "%3b", "%00", "%09", "%3f", "%23", "/", "%", "%0a",
        ];
        let word = select(words).prop_flat_map(escaped);
        (mostly("/", slashes), word, mostly("", ends)).prop_map(|(a, b, c)| format!("{a}{b}{c}"))
    };
    let queries = &[
        "?_method=DELETE",
        "?a=1&%5Fmethod=delete",
        "?a=1;_method=DELETE",
        "?$httpMethod=DELETE",
    ];
    let path = (
        segment(&["v1"]),
        segment(&["admin", "public", "items"]),
        segment(&["keys", "doc"]),
        mostly("", queries),
    );
    let path =
        path.prop_map(|(a, b, c, query)| format!("/{}{b}{c}{query}", a.trim_start_matches('/')));
    let headers = select(vec![
        ("X-HTTP-Method-Override", "DELETE"),
        ("x-http-method", "delete"),
        ("X-Method-Override", "GET, DELETE"),
        ("x_http_method_override", "DELETE"),
        ("X-Original-URL", "/v1/admin/keys"),
        ("X-Rewrite-URL", "/v1/admin/keys"),
    ]);
    let methods = select(vec!["GET", "GET", "POST", "POST", "DELETE", "dELETE"]);
    (methods, path, prop::option::weighted(0.15, headers))
}

fn decoded(path: &str) -> String {
    let escaped = path.replace('+', "%2B").replace('&', "%26");
    let url = Url::parse(&format!("http://h/?p={}", escaped.replace('#', "%23"))).unwrap();
    url.query_pairs().next().unwrap().1.into_owned()
}

/// The methods and paths that servers take a request for. Each server does some of the steps:
/// decode once or twice, cut path parameters (Tomcat), merge slashes (nginx), resolve dots and
/// backslashes (the WHATWG URL parser), ignore case and trailing dots (IIS), and ignore a trailing
/// slash (Express).
fn readings(request: &Request<Incoming>) -> Vec<(String, String)> {
    let steps: [fn(&str) -> String; 7] = [
        decoded,
        decoded,
        |p| Vec::from_iter(p.split('/').map(|s| s.split([';', '\0']).next().unwrap())).join("/"),
        |p| p.replace("//", "/").replace("//", "/"),
        |p| {
            Url::parse(&format!("http://h{p}"))
                .unwrap()
                .path()
                .to_owned()
        },
        |p| {
            Vec::from_iter(p.split('/').map(|s| s.trim_end_matches(['.', ' '])))
                .join("/")
                .to_lowercase()
        },
        |p| p.trim_end_matches('/').to_owned(),
    ];
    let mut paths = vec![request.uri().path().to_owned()];
    let mut methods = vec![request.method().to_string()];
    for (name, value) in request.headers() {
        let value = value.to_str().unwrap();
        if name.as_str().contains("method") {
            methods.extend(value.split(", ").map(str::to_owned));
        } else if name.as_str().ends_with("-url") {
            paths.push(value.to_owned());
        }
    }
    let query = request.uri().query().unwrap_or_default();
    methods.extend(
        query
            .rsplit_once("ethod=")
            .map(|(_, method)| method.to_owned()),
    );
    for step in steps {
        paths.extend(paths.clone().iter().map(|path| step(path)));
        paths.sort();
        paths.dedup();
    }
    let pairs = methods
        .iter()
        .flat_map(|m| paths.iter().map(|p| (m.to_uppercase(), p.clone())));
    pairs.collect()
}

#[tokio::test]
async fn no_spelling_gets_past_a_rule() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let at_api = Arc::clone(&seen);
    let world = World::start(Config::default(), move |request| {
        at_api.lock().unwrap().extend(readings(&request));
        ok(request)
    })
    .await;
    type IsForbidden = fn(&str, &str) -> bool;
    let policies: [(v1::AccessPolicy, IsForbidden); 3] = [
        (
            rules("full", &[], &["* /v1/admin/keys", "DELETE /v1/items/*"]),
            |method, path| {
                path == "/v1/admin/keys" || method == "DELETE" && path.starts_with("/v1/items/")
            },
        ),
        (
            rules("", &["GET /v1/public/**", "POST /v1/*/doc"], &[]),
            |method, path| match method {
                "GET" => !path.starts_with("/v1/public/") && !path.contains('%'),
                "POST" => path.contains("keys"),
                _ => true,
            },
        ),
        (rules("read-write", &[], &[]), |method, _| {
            method == "DELETE"
        }),
    ];
    let (requests, mut runner) = (spelled(), TestRunner::default());
    for (generation, (policy, is_forbidden)) in (2..).zip(policies) {
        restrict(&world, generation, policy).await;
        let (mut passed, mut refused) = (0, 0);
        for _ in 0..600 {
            let (method, path, header) = requests.new_tree(&mut runner).unwrap().current();
            let request = header
                .iter()
                .fold(world.request(method, &path), |r, (n, v)| r.header(*n, *v));
            let answer = world
                .send(Link::Plain, request.body(full("")).unwrap())
                .await;
            let readings = std::mem::take(&mut *seen.lock().unwrap());
            let past = readings
                .iter()
                .find(|(method, path)| is_forbidden(method, path));
            assert_eq!(past, None, "{method} {path} {header:?}");
            match answer.status().as_u16() {
                200 => passed += 1,
                403 => refused += 1,
                status => panic!("{status}: {method} {path} {header:?}"),
            }
        }
        assert!(
            passed >= 3 && refused >= 100,
            "{passed} passed, {refused} refused"
        );
    }
}

#[tokio::test]
async fn only_googles_client_libraries_get_the_error_as_an_object() {
    let world = World::start(Config::default(), ok).await;
    restrict(&world, 2, rules("read-only", &[], &[])).await;

    let in_details = "/error/details/0/reason";
    for (client, reason_at) in [
        ("gl-python/3.11.2 gccl/3.18.2", in_details),
        ("gl-go/1.24 gapic/1.2.0 rest/UNKNOWN", in_details),
        ("gdcl/2.1.0 gl-python/3.11.2", in_details),
        ("google-genai-sdk/3.12.0 gl-python/3.11.2", in_details),
        ("gl-node/22.1.0 cred-type/mds", "/error"),
        ("", "/error"),
    ] {
        let request = world
            .request("DELETE", "/a")
            .header("x-goog-api-client", client);
        let refused = world
            .send(Link::Http1, request.body(full("")).unwrap())
            .await;
        assert_eq!(refused.status(), 403);
        assert_eq!(refused.headers()["x-evermint-reason"], "rule-refused");

        let body: serde_json::Value = text(refused.into_body()).await.parse().unwrap();
        assert_eq!(body.pointer(reason_at).unwrap(), "rule-refused", "{client}");
        assert!(body["message"].is_string(), "{body}");
    }
}

#[tokio::test]
async fn a_suggested_rule_is_quoted_for_a_shell_and_has_no_wildcard() {
    let world = World::start(Config::default(), ok).await;
    restrict(&world, 2, rules("read-only", &[], &[])).await;

    for (path, rule) in [
        ("/indexes('a')/docs", r#""test:POST /indexes('a')/docs""#),
        ("/a('b')/$ref", r"'test:POST /a('\''b'\'')/$ref'"),
        ("/values/Sheet1!A1,B2", "'test:POST /values/Sheet1!A1,B2'"),
        ("/a/*", "'test:POST /PATH'"),
        ("/a/%2A", "'test:POST /PATH'"),
        ("/a/%5Ba-z%5D", "'test:POST /PATH'"),
    ] {
        let request = world.request("POST", path).body(full("")).unwrap();
        assert_eq!(world.send(Link::Http1, request).await.status(), 403);
        let line = &world.running.agent.findings()[0].text;
        assert!(line.ends_with(&format!("add --allow {rule}")), "{line}");
    }
}

#[tokio::test]
async fn the_rules_that_are_suggested_for_a_push_allow_both_of_its_requests() {
    let world = World::start(Config::default(), ok).await;
    restrict(&world, 2, rules("read-code", &[], &[])).await;
    let push = [
        ("GET", "/acme/app.git/info/refs?service=git-receive-pack"),
        ("POST", "/acme/app.git/git-receive-pack"),
    ];
    let status = async |(method, path)| {
        let request = world.request(method, path).body(full("")).unwrap();
        world.send(Link::Http1, request).await.status()
    };

    assert_eq!(status(push[0]).await, 403);
    let line = world.running.agent.findings()[0].text.clone();
    let words = line.split('\'');
    let suggested = Vec::from_iter(words.filter_map(|word| word.strip_prefix("test:")));

    restrict(&world, 3, rules("read-code", &suggested, &[])).await;
    for request in push {
        assert_eq!(status(request).await, 200, "{line}");
    }
}
