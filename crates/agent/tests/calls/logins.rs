//! Calls in the sandbox of a user: without a grant, while its token is minted, and after the login.

use std::collections::BTreeMap;

use evermint_agent::{Cloud, Config, Metadata};
use evermint_mocks::{Api, Gateway, Running, bundle, credential, route, token, within};
use evermint_proto::v1::{self, Verdict};
use reqwest::{Proxy, RequestBuilder, Response, Url};
use serde_json::{Value, json};

const KEY: &str = "GOOGLE_TOKEN";
const CHAT: &str = "/v1/chat/completions";
const USER: &str = "zoë+1&grant=x@example.com";
const CONNECT: &str = "https://app.example/connect?to=calendar";

#[derive(Clone, Copy)]
enum Grant {
    Lacking(&'static str),
    Idle,
    Live,
}

struct World {
    gateway: Gateway,
    api: Api,
    running: Running,
    /// As a program got it at its start.
    placeholder: String,
}

fn bundle_with(grant: Grant, generation: u64, api: &Api) -> v1::Bundle {
    let live = token(KEY, "live-token", generation, None);
    let mut credential = credential("calendar", KEY, live.clone());
    credential.variables[0].handle = "5".repeat(64);
    credential.endpoints.push(v1::EndpointBinding {
        host: "localhost".to_owned(),
        port: api.address().port().into(),
        ..Default::default()
    });
    let mut route = route("inference.local", &api.url(), live);
    route.provider = "calendar".to_owned();
    let (verdict, login) = match grant {
        Grant::Lacking(grant) => (Some(Verdict::NeedsReauthorization), Some(grant)),
        Grant::Idle => (Some(Verdict::Pending), None),
        Grant::Live => (None, None),
    };
    let unavailable = verdict.map(|verdict| v1::Unavailable {
        verdict: verdict.into(),
        cause: "no token".to_owned(),
    });
    (credential.unavailable, route.unavailable) = (unavailable.clone(), unavailable);
    let login = login.map(|grant| v1::LoginRequired {
        connector: "calendar".to_owned(),
        user: USER.to_owned(),
        grant: grant.to_owned(),
        connect_url: CONNECT.to_owned(),
        link_path: "/v1/connectors/calendar/links".to_owned(),
    });
    v1::Bundle {
        logins: Vec::from_iter(login),
        ..bundle(generation, vec![route], vec![credential])
    }
}

fn fields(grant: &str) -> Value {
    json!({
        "connector": "calendar", "user": USER, "grant": grant,
        "connect_url": CONNECT, "link_path": "/v1/connectors/calendar/links",
    })
}

impl World {
    async fn start(grant: Grant) -> Self {
        let (gateway, api) = (Gateway::start().await, Api::start().await);
        api.accept(&["live-token"]);
        gateway.serve(bundle_with(grant, 1, &api));
        let config = Config {
            metadata: vec![Metadata {
                cloud: Cloud::Google,
                provider: None,
            }],
            ..Config::default()
        };
        let running = Running::start(&gateway, config).await;
        let placeholder = running.client.snapshot().child_environment()[KEY].clone();
        Self {
            gateway,
            api,
            running,
            placeholder,
        }
    }

    fn proxied(&self) -> RequestBuilder {
        let proxy = Proxy::all(self.running.url("")).unwrap();
        let client = reqwest::Client::builder().proxy(proxy).build().unwrap();
        let url = format!("http://localhost:{}{CHAT}", self.api.address().port());
        client.post(url).bearer_auth(&self.placeholder).body("{}")
    }

    fn routed(&self, path: &str) -> RequestBuilder {
        reqwest::Client::new()
            .post(self.running.url(path))
            .body("{}")
    }

    fn metadata(&self) -> RequestBuilder {
        let url = self
            .running
            .local_url("/computeMetadata/v1/instance/service-accounts/default/token");
        reqwest::Client::new()
            .get(url)
            .header("metadata-flavor", "Google")
    }

    fn all_calls(&self) -> [RequestBuilder; 3] {
        [self.proxied(), self.routed(CHAT), self.metadata()]
    }
}

/// The fields in the headers of a refusal.
fn login_of(answer: &Response) -> Value {
    assert_eq!(answer.status(), 403);
    assert_eq!(answer.headers()["x-evermint-reason"], "login-required");
    let query = answer.headers()["x-evermint-login"].to_str().unwrap();
    let url = Url::parse(&format!("http://localhost/?{query}")).unwrap();
    json!(url.query_pairs().collect::<BTreeMap<_, _>>())
}

#[tokio::test]
async fn an_mcp_client_gets_the_link_in_a_json_rpc_error() {
    let world = World::start(Grant::Lacking("missing")).await;
    let request = world
        .proxied()
        .header("accept", "application/json, text/event-stream");
    let answer = request.send().await.unwrap();
    assert_eq!(login_of(&answer), fields("missing"));

    let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
    assert_eq!(
        (&body["jsonrpc"], &body["error"]["code"]),
        (&json!("2.0"), &json!(-31000))
    );
    assert!(
        body["error"]["message"].as_str().unwrap().contains(CONNECT),
        "{body}"
    );
    assert_eq!(body["error"]["data"]["reason"], "login-required");
}

#[tokio::test]
async fn each_kind_of_call_says_where_to_log_in_and_works_after_the_login() {
    let world = World::start(Grant::Lacking("missing")).await;
    for (request, at) in [
        (world.proxied(), ""),
        (world.routed(CHAT), "/error"),
        (world.routed("/v1/messages"), "/error"),
        (
            world.routed("/v1beta/models/x:generateContent"),
            "/error/details/0/metadata",
        ),
    ] {
        let answer = request.send().await.unwrap();
        assert_eq!(login_of(&answer), fields("missing"));
        let body: Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
        for (name, value) in fields("missing").as_object().unwrap() {
            assert_eq!(&body.pointer(at).unwrap()[name], value, "{body}");
        }
    }
    let answer = world.metadata().send().await.unwrap();
    assert_eq!(login_of(&answer), fields("missing"));
    assert!(answer.text().await.unwrap().contains(CONNECT));

    world.gateway.serve(bundle_with(Grant::Live, 2, &world.api));
    world.running.has(2).await;
    for request in world.all_calls() {
        assert_eq!(request.send().await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn a_call_waits_for_the_token_of_an_idle_user() {
    let world = World::start(Grant::Idle).await;
    let calls = futures::future::join_all(world.all_calls().map(RequestBuilder::send));
    let mut calls = std::pin::pin!(calls);
    let early = tokio::time::timeout(std::time::Duration::from_millis(200), &mut calls);
    assert!(early.await.is_err(), "the calls wait");
    world.gateway.serve(bundle_with(Grant::Live, 2, &world.api));
    for answer in within("the calls", calls).await {
        assert_eq!(answer.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn the_call_that_reveals_a_revoked_grant_says_where_to_log_in() {
    let world = World::start(Grant::Live).await;
    world.api.accept(&[]);
    let ends = async {
        world.gateway.until_reported().await;
        world
            .gateway
            .serve(bundle_with(Grant::Lacking("ended"), 2, &world.api));
    };
    let (answer, ()) = tokio::join!(world.proxied().send(), ends);
    assert_eq!(login_of(&answer.unwrap()), fields("ended"));
}

#[tokio::test]
async fn the_link_is_also_at_the_top_level_unless_the_mcp_client_may_refuse_that() {
    let world = World::start(Grant::Lacking("missing")).await;
    let call =
        json!({"jsonrpc": "2.0", "id": 7, "method": "tools/call", "params": {"name": "read"}});

    for (client, top_level) in [
        ("curl/8.5.0", json!(CONNECT)),
        ("python-httpx/0.28.1", json!(CONNECT)),
        ("node", Value::Null),
    ] {
        let (sender, request) = world.proxied().build_split();
        let mut request = request.unwrap();
        *request.method_mut() = reqwest::Method::POST;
        let request = RequestBuilder::from_parts(sender, request)
            .header("user-agent", client)
            .header("mcp-protocol-version", "2025-06-18")
            .body(call.to_string());
        let answer = request.send().await.unwrap();

        assert_eq!(answer.status(), 200);
        let body: Value = answer.text().await.unwrap().parse().unwrap();
        assert_eq!(body["error"]["data"]["connect_url"], CONNECT, "{client}");
        assert_eq!(body["connect_url"], top_level, "{client}");
    }
}
