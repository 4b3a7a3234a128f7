//! Cloud SDKs get placeholders from the agent, at its own address and in place of the host's metadata
//! service. The suite `agents` tests this with the real SDKs.

use evermint_agent::{Cloud, Config, Metadata};
use evermint_mocks::{Gateway, Running, bundle, credential, token};
use evermint_proto::v1;
use reqwest::Proxy;
use serde_json::Value;

const GOOGLE: &str = "/computeMetadata/v1/instance/service-accounts/default/token";
const AZURE: &str = "/metadata/identity/oauth2/token?api-version=2018-02-01&resource=";

async fn start(config: Config) -> (Gateway, Running) {
    let bound = |provider: &str, key: &str, host: &str| v1::BundleCredential {
        endpoints: vec![v1::EndpointBinding {
            host: host.to_owned(),
            port: 443,
            ..v1::EndpointBinding::default()
        }],
        // Rules keep a live token from being served, but not a placeholder.
        access: config.metadata.is_empty().then(|| v1::AccessPolicy {
            models: vec!["one".to_owned()],
            ..v1::AccessPolicy::default()
        }),
        ..credential(provider, key, token(key, "live-secret", 1, None))
    };
    let credentials = vec![
        bound("vertex", "VERTEX_AI_TOKEN", "aiplatform.googleapis.com"),
        bound("azure", "AZURE_OPENAI_AD_TOKEN", "*.openai.azure.com"),
    ];
    let gateway = Gateway::start().await;
    gateway.serve(bundle(1, Vec::new(), credentials));
    let running = Running::start(&gateway, config).await;
    (gateway, running)
}

/// Returns the status, and the access token or else the body.
async fn ask(request: reqwest::RequestBuilder) -> (u16, String) {
    let request = request
        .header("metadata-flavor", "Google")
        .header("metadata", "true");
    let response = request.send().await.unwrap();
    let (status, text) = (response.status().as_u16(), response.text().await.unwrap());
    let json: Value = serde_json::from_str(&text).unwrap_or_default();
    (
        status,
        json["access_token"]
            .as_str()
            .map_or(text.clone(), str::to_owned),
    )
}

#[tokio::test]
async fn each_cloud_gets_its_placeholder_only_for_the_model_api() {
    let (_gateway, running) = start(Config::default()).await;
    let placeholders = running.client.snapshot().lasting_environment();
    let scopes = format!("{GOOGLE}?scopes=https://www.googleapis.com/auth");

    for (path, key) in [
        (GOOGLE.to_owned(), Some("VERTEX_AI_TOKEN")),
        (format!("{scopes}/cloud-platform"), Some("VERTEX_AI_TOKEN")),
        (format!("{scopes}/devstorage.read_only"), None),
        (
            format!("{AZURE}https://cognitiveservices.azure.com"),
            Some("AZURE_OPENAI_AD_TOKEN"),
        ),
        (format!("{AZURE}https://vault.azure.net"), None),
    ] {
        let (status, text) = ask(reqwest::Client::new().get(running.local_url(&path))).await;
        match key {
            Some(key) => assert_eq!((status, &text), (200, &placeholders[key]), "{path}"),
            None => assert_eq!(status, 400, "{path}: {text}"),
        }
        assert!(!text.contains("live-secret"), "{path}");
    }
}

#[tokio::test]
async fn the_proxy_answers_for_the_metadata_service_and_refuses_its_other_paths() {
    let (_gateway, running) = start(Config::default()).await;
    let proxy = Proxy::all(running.url("")).unwrap();
    let client = reqwest::Client::builder().proxy(proxy).build().unwrap();
    let at = |path: &str| client.get(format!("http://metadata.google.internal{path}"));

    let placeholder = running.client.snapshot().lasting_environment()["VERTEX_AI_TOKEN"].clone();
    assert_eq!(ask(at(GOOGLE)).await, (200, placeholder));
    let (status, text) = ask(at("/latest/api/token")).await;
    assert!(status == 403 && text.contains("local-address"), "{text}");
}

#[tokio::test]
async fn the_option_for_live_tokens_takes_precedence() {
    let metadata = vec![Metadata {
        cloud: Cloud::Google,
        provider: None,
    }];
    let (_gateway, running) = start(Config {
        metadata,
        ..Config::default()
    })
    .await;

    let answer = ask(reqwest::Client::new().get(running.local_url(GOOGLE))).await;
    assert_eq!(answer, (200, "live-secret".to_owned()));
}
