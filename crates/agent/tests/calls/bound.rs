//! Placeholders in requests through the proxy: they are replaced by secrets only for the endpoints
//! of the credential.

use std::collections::BTreeMap;

use evermint_agent::{Config, EchoedTokens};
use evermint_mocks::{Api, Gateway, Running, TlsFront, bundle, credential, route, token, within};
use evermint_proto::v1;
use reqwest::{Certificate, Proxy};

const PATH: &str = "/v1/chat/completions";

struct World {
    gateway: Gateway,
    api: Api,
    front: TlsFront,
    running: Running,
}

/// Returns a bundle with a credential for these ports of `localhost`.
fn bound(generation: u64, value: &str, ports: &[u16]) -> v1::Bundle {
    let endpoints = ports.iter().map(|port| v1::EndpointBinding {
        host: "localhost".to_owned(),
        port: (*port).into(),
        path: "/v1/**".to_owned(),
        body_rewrite: true,
        refused_statuses: vec![403, 404],
    });
    let endpoints = endpoints.collect();
    let live = token("API_TOKEN", value, generation, Some(600_000));
    let mut credential = v1::BundleCredential {
        endpoints,
        ..credential("test", "API_TOKEN", live)
    };
    for variable in &mut credential.variables {
        variable.handle = "5".repeat(64);
    }
    bundle(generation, Vec::new(), vec![credential])
}

/// Starts an agent with a secret for the API, with and without TLS.
async fn start() -> World {
    start_with(EchoedTokens::default()).await
}

async fn start_with(echoed_tokens: EchoedTokens) -> World {
    let (gateway, api) = (Gateway::start().await, Api::start().await);
    let front = TlsFront::before(api.address()).await;
    api.accept(&["live-secret", "newer-secret", "sent-as-it-is"]);
    gateway.serve(bound(
        1,
        "live-secret",
        &[front.port(), api.address().port()],
    ));
    let authorities = front.certificate().as_bytes().to_vec();
    let running = Running::start(
        &gateway,
        Config {
            authorities,
            allow_local: vec!["127.0.0.1".to_owned()],
            echoed_tokens,
            metrics: true,
            ..Config::default()
        },
    )
    .await;
    World {
        gateway,
        api,
        front,
        running,
    }
}

impl World {
    /// The placeholder that a command receives.
    fn placeholder(&self) -> String {
        let variables: BTreeMap<_, _> = self.running.agent.environment().unwrap();
        variables["API_TOKEN"].clone()
    }

    fn client(&self) -> reqwest::Client {
        let own = std::fs::read(self.running.agent.certificate_file()).unwrap();
        reqwest::Client::builder()
            .proxy(Proxy::all(self.running.url("")).unwrap())
            .tls_certs_only([Certificate::from_pem(&own).unwrap()])
            .build()
            .unwrap()
    }

    /// URLs of the API with and without TLS.
    fn urls(&self) -> [String; 2] {
        let plain = self.api.address().port();
        [
            format!("https://localhost:{}{PATH}", self.front.port()),
            format!("http://localhost:{plain}{PATH}"),
        ]
    }
}

#[tokio::test]
async fn variables_that_change_how_programs_run_are_not_set() {
    let gateway = Gateway::start().await;
    let plain = |key: &str, value: &str| v1::PlainVariable {
        provider: "test".to_owned(),
        key: key.to_owned(),
        value: value.to_owned(),
    };
    // A cluster refuses these names, so this is another one, or one of another version.
    gateway.serve(v1::Bundle {
        plain: vec![
            plain("REGION", "eu-1"),
            plain("BASH_ENV", "$(touch owned)"),
            plain("LD_PRELOAD", "/tmp/owned.so"),
        ],
        ..bundle(
            1,
            Vec::new(),
            vec![credential(
                "test",
                "PERL5OPT",
                token("PERL5OPT", "-Mowned", 1, None),
            )],
        )
    });
    let running = Running::start(&gateway, Config::default()).await;
    let variables = running.agent.environment().unwrap();
    assert_eq!(variables["REGION"], "eu-1");
    for name in ["BASH_ENV", "LD_PRELOAD", "PERL5OPT"] {
        assert!(!variables.contains_key(name), "{name}");
    }
}

#[tokio::test]
async fn a_placeholder_is_a_secret_where_it_is_bound_to() {
    let world = start().await;
    let placeholder = world.placeholder();
    assert!(!placeholder.contains("live-secret"));
    for url in world.urls() {
        let request = world.client().post(&url).bearer_auth(&placeholder);
        let body = format!(r#"{{"token":"{placeholder}"}}"#);
        let answer = request
            .header("content-type", "application/json")
            .body(body)
            .send()
            .await
            .unwrap();
        assert_eq!(answer.status(), 200, "{url}");
        let seen = world.api.last();
        assert_eq!(
            (seen.token.as_str(), &seen.body["token"]),
            ("live-secret", &"live-secret".into())
        );
        assert!(
            seen.headers["host"]
                .to_str()
                .unwrap()
                .starts_with("localhost:")
        );
    }
    // The same placeholder stands for the newest value.
    let ports = [world.front.port(), world.api.address().port()];
    world.gateway.serve(bound(2, "newer-secret", &ports));
    world.running.has(2).await;
    let [url, _] = world.urls();
    assert_eq!(
        world
            .client()
            .post(url)
            .bearer_auth(&placeholder)
            .send()
            .await
            .unwrap()
            .status(),
        200
    );
    assert_eq!(world.api.last().token, "newer-secret");
}

#[tokio::test]
async fn a_call_without_a_placeholder_goes_on_as_it_is() {
    let world = start().await;
    for url in world.urls() {
        let request = world
            .client()
            .post(&url)
            .bearer_auth("sent-as-it-is")
            .body("{}");
        assert_eq!(request.send().await.unwrap().status(), 200, "{url}");
        assert_eq!(world.api.last().token, "sent-as-it-is");
    }
}

#[tokio::test]
async fn an_unresolved_placeholder_is_not_sent() {
    let world = start().await;
    let own = world.placeholder();
    let unknown = format!("openshell:resolve:env:s{}_API_TOKEN", "6".repeat(64));
    let [bound_url, _] = world.urls();
    let outside = bound_url.replace("/v1/", "/v2/");
    // The same API by another name, for which there is no credential.
    let elsewhere = format!("http://127.0.0.1:{}{PATH}", world.api.address().port());
    for (url, placeholder, status) in [
        (&bound_url, &unknown, 500),
        (&outside, &own, 403),
        (&elsewhere, &own, 403),
    ] {
        let answer = world
            .client()
            .post(url)
            .bearer_auth(placeholder)
            .body("{}")
            .send()
            .await
            .unwrap();
        assert_eq!(answer.status(), status, "{url}");
        assert!(!answer.text().await.unwrap().contains("live-secret"));
    }
    world.gateway.serve(bundle(2, Vec::new(), Vec::new()));
    world.running.has(2).await;
    let plain = format!("http://localhost:{}{PATH}", world.api.address().port());
    let revoked = world
        .client()
        .post(plain)
        .bearer_auth(&own)
        .body("{}")
        .send()
        .await
        .unwrap();
    assert!(!revoked.status().is_success());
    assert!(world.api.seen().is_empty(), "{:?}", world.api.seen());
}

#[tokio::test]
async fn a_request_whose_token_is_refused_is_repeated_with_the_next_token() {
    for refusal in ["", "forbidden", "missing"] {
        let world = start().await;
        world.api.accept(&["newer-secret"]);
        let [url, _] = world.urls();
        let request = world.client().get(url).header("x-test", refusal);
        let request = request.bearer_auth(world.placeholder()).send();
        let request = tokio::spawn(request);
        world.api.until_seen(1).await;
        let ports = [world.front.port(), world.api.address().port()];
        world.gateway.serve(bound(2, "newer-secret", &ports));
        let answer = within("the answer", request).await.unwrap().unwrap();
        assert_eq!(answer.status(), 200, "{refusal}");
        let tokens: Vec<_> = world
            .api
            .seen()
            .into_iter()
            .map(|seen| seen.token)
            .collect();
        assert_eq!(tokens, ["live-secret", "newer-secret"], "{refusal}");
    }
}

/// An API that shows its callers their requests gives them the live token.
#[tokio::test]
async fn a_response_with_the_live_token_is_changed_or_blocked() {
    for treatment in [EchoedTokens::Replace, EchoedTokens::Block] {
        let world = start_with(treatment).await;
        let ports = [world.front.port(), world.api.address().port()];
        let live = token("API_TOKEN", "live-secret", 2, None);
        world.gateway.serve(v1::Bundle {
            routes: vec![route("inference.local", &world.api.url(), live)],
            ..bound(2, "live-secret", &ports)
        });
        world.running.has(2).await;
        let [tls, plain] = world.urls();
        let model = world.running.url(PATH);
        let request = |url: &str, special: &str| {
            let client = if url == model {
                reqwest::Client::new()
            } else {
                world.client()
            };
            let request = client.post(url).header("x-test", special).body("{}");
            request.header("accept-encoding", "gzip")
        };
        let bearer = |url, special| request(url, special).bearer_auth(world.placeholder());
        for request in [
            bearer(&tls, "echo"),
            bearer(&plain, "echo"),
            bearer(&model, "echo"),
            request(&tls, "echo").basic_auth("robot", Some(world.placeholder())),
        ] {
            let answer = request.send().await.unwrap();
            assert_eq!(answer.status(), 200);
            let text = within("the end", answer.text()).await;
            let encoding = world.api.last().headers["accept-encoding"].clone();
            match treatment {
                EchoedTokens::Replace => {
                    let text = text.unwrap();
                    assert!(
                        text.ends_with("\n\n") && !text.contains("live-secret"),
                        "{text}"
                    );
                    assert_eq!(encoding, "gzip");
                }
                EchoedTokens::Block => {
                    assert!(text.is_err(), "{text:?}");
                    assert_eq!(encoding, "identity");
                }
            }
        }
        for url in [&tls, &model] {
            let answer = bearer(url, "echo-head").send().await.unwrap();
            let is_blocked = treatment == EchoedTokens::Block;
            assert_eq!(answer.status(), if is_blocked { 502 } else { 200 });
            assert_eq!(answer.headers().contains_key("x-echo"), !is_blocked);
            assert!(!format!("{:?}", answer.headers()).contains("live-secret"));
        }
        let harmless = bearer(&tls, "").send().await.unwrap();
        assert!(harmless.text().await.unwrap().contains("hello"));
        let metrics = reqwest::get(world.running.local_url("/metrics")).await;
        let metrics = metrics.unwrap().text().await.unwrap();
        assert!(
            metrics.contains("\nevermint_agent_echoed_total 6\n"),
            "{metrics}"
        );
    }
}

#[tokio::test]
async fn a_variable_for_a_gateway_leads_no_key_of_the_programs_own_there() {
    for variable in [
        "OPENAI_BASE_URL",
        "OPENAI_API_BASE",
        "ANTHROPIC_BASE_URL",
        "NVIDIA_BASE_URL",
    ] {
        let world = start().await;
        let gateway = format!("https://localhost:{}/v1", world.front.port());
        world.gateway.serve(v1::Bundle {
            plain: vec![v1::PlainVariable {
                provider: "test".to_owned(),
                key: variable.to_owned(),
                value: gateway.clone(),
            }],
            ..bound(2, "live-secret", &[world.front.port()])
        });
        world.running.has(2).await;
        let call = |client: reqwest::Client, base: &str, key: &str| {
            let request = client.post(format!("{base}/chat/completions"));
            request
                .bearer_auth(key)
                .header("x-api-key", "own")
                .body("{}")
                .send()
        };

        let at_agent = &world.running.agent.environment().unwrap()[variable];
        let direct = reqwest::Client::builder().no_proxy().build().unwrap();
        let passed = call(direct.clone(), at_agent, &world.placeholder()).await;
        assert_eq!(passed.unwrap().status(), 200);
        let seen = world.api.last();
        assert_eq!(seen.token, "live-secret");
        assert_eq!(seen.headers["x-api-key"], "own");

        let refused = call(direct.clone(), at_agent, "sent-as-it-is").await;
        let refused = refused.unwrap();
        assert_eq!(refused.headers()["x-evermint-reason"], "foreign-credential");
        assert_eq!(world.api.last().token, "live-secret");

        // A program that names the gateway itself keeps its key.
        call(world.client(), &gateway, "sent-as-it-is")
            .await
            .unwrap();
        assert_eq!(world.api.last().token, "sent-as-it-is");

        let elsewhere = at_agent.replace("localhost", "127.0.0.1");
        assert_eq!(call(direct, &elsewhere, "own").await.unwrap().status(), 403);
    }
}
