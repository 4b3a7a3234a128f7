//! The forward proxy: allowed and refused requests.

use evermint_agent::{Cloud, Config, Metadata, Unbound};
use evermint_mocks::{Api, Gateway, Running, bundle, route, token};
use reqwest::{Certificate, Proxy};

async fn start(unbound: Unbound) -> (Gateway, Api, Running) {
    let (gateway, api) = (Gateway::start().await, Api::start().await);
    api.accept(&["live", "the-callers-own"]);
    let live = token("API_TOKEN", "live", 1, None);
    gateway.serve(bundle(
        1,
        vec![route("inference.local", &api.url(), live)],
        Vec::new(),
    ));
    let running = Running::start(
        &gateway,
        Config {
            unbound,
            allow_local: vec!["127.0.0.1".to_owned(), "localhost".to_owned()],
            ..Config::default()
        },
    )
    .await;
    (gateway, api, running)
}

/// Returns a client that uses the agent as its proxy, and trusts its certificate authority.
fn client(running: &Running) -> reqwest::Client {
    let pem = std::fs::read(running.agent.certificate_file()).unwrap();
    reqwest::Client::builder()
        .proxy(Proxy::all(running.url("")).unwrap())
        .tls_certs_only([Certificate::from_pem(&pem).unwrap()])
        .build()
        .unwrap()
}

#[tokio::test]
async fn inference_local_is_reached_by_its_name() {
    let (_gateway, api, running) = start(Unbound::Refuse).await;
    for scheme in ["http", "https"] {
        let url = format!("{scheme}://inference.local/v1/chat/completions");
        let request = client(&running)
            .post(url)
            .bearer_auth("the-callers-own")
            .body("{}");
        assert_eq!(request.send().await.unwrap().status(), 200, "{scheme}");
        assert_eq!(api.last().token, "live");
    }
}

#[tokio::test]
async fn a_request_to_an_unbound_host_passes_as_it_is_or_is_refused() {
    for (unbound, status) in [(Unbound::Pass, 200), (Unbound::Refuse, 403)] {
        let (_gateway, api, running) = start(unbound).await;
        let url = format!("{}/v1/chat/completions", api.url());
        let request = client(&running)
            .post(&url)
            .bearer_auth("the-callers-own")
            .body("{}");
        assert_eq!(
            request.send().await.unwrap().status(),
            status,
            "{unbound:?}"
        );
        let tokens: Vec<_> = api.seen().into_iter().map(|seen| seen.token).collect();
        assert_eq!(
            tokens,
            if status == 200 {
                vec!["the-callers-own"]
            } else {
                vec![]
            }
        );
    }
}

#[tokio::test]
async fn the_metadata_endpoint_and_other_services_on_loopback_are_not_reached_through_the_proxy() {
    let (gateway, api) = (Gateway::start().await, Api::start().await);
    let metadata = vec![Metadata {
        cloud: Cloud::Google,
        provider: None,
    }];
    gateway.serve(bundle(1, Vec::new(), Vec::new()));
    let start = async |allow_local: Vec<String>| {
        let config = Config {
            allow_local,
            metadata: metadata.clone(),
            ..Config::default()
        };
        Running::start(&gateway, config).await
    };
    let status = async |running: &Running, url: &str| {
        let request = client(running).get(url).header("Metadata-Flavor", "Google");
        request.send().await.map(|answer| answer.status().as_u16())
    };
    let path = "computeMetadata/v1/instance/service-accounts/default/token";
    let closed = start(Vec::new()).await;
    // This setting allows other services on loopback, but not the agent's own metadata endpoint.
    let open = start(vec!["127.0.0.1".to_owned()]).await;
    for running in [&closed, &open] {
        let own = format!("http://{}/{path}", running.agent.local_address());
        assert_eq!(status(running, &own).await.unwrap(), 403);
        let tunnel = own.replace("http://", "https://");
        assert!(status(running, &tunnel).await.is_err(), "a tunnel");
    }
    let beside = format!("{}/v1/models", api.url());
    assert_eq!(status(&closed, &beside).await.unwrap(), 403);
    assert_ne!(status(&open, &beside).await.unwrap(), 403);
}

#[tokio::test]
async fn a_tunnel_to_a_request_to_an_unbound_host_is_not_opened() {
    // The other end of the tunnel is another agent with its own certificate authority. The client
    // has to see that one.
    let (_gateway, _api, other) = start(Unbound::Pass).await;
    for (unbound, passes) in [(Unbound::Pass, true), (Unbound::Refuse, false)] {
        let (_gateway, _api, running) = start(unbound).await;
        let pem = std::fs::read(other.agent.certificate_file()).unwrap();
        let client = reqwest::Client::builder()
            .proxy(Proxy::all(running.url("")).unwrap())
            .tls_certs_only([Certificate::from_pem(&pem).unwrap()])
            .build()
            .unwrap();
        let url = format!(
            "https://localhost:{}/v1/models",
            other.agent.address().port()
        );
        let answer = client.get(url).send().await;
        assert_eq!(
            answer.is_ok_and(|a| a.status() == 200),
            passes,
            "{unbound:?}"
        );
    }
}
