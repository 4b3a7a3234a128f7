//! Cloud SDKs get placeholders from the agent, at its own address and in place of the host's metadata
//! service. The suite `agents` tests this with the real SDKs.

use evermint_agent::{Cloud, Config, Metadata};
use evermint_mocks::{Gateway, Running, bundle, credential, token};
use evermint_proto::v1;
use reqwest::Proxy;
use serde_json::Value;

use super::rules::rules;
use super::wire::{Link, World, full, minted, response, text};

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

/// The placeholder as Google's default credentials.
fn marked(placeholder: &str) -> String {
    placeholder.replace("openshell:resolve:env:", "default-OPENSHELL-RESOLVE-ENV-")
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
            Some(key @ "VERTEX_AI_TOKEN") => {
                assert_eq!(
                    (status, &text),
                    (200, &marked(&placeholders[key])),
                    "{path}"
                );
            }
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
    assert_eq!(ask(at(GOOGLE)).await, (200, marked(&placeholder)));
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

const SCOPES: &str = "https://www.googleapis.com/auth";

/// A credential that is named like its provider. Its rules refuse all requests, so that the refusal shows
/// whose token a request would get, and none leaves the agent.
fn closed(provider: &str, key: &str, host: &str, scope: &str) -> v1::BundleCredential {
    v1::BundleCredential {
        endpoints: vec![v1::EndpointBinding {
            host: host.to_owned(),
            port: 443,
            ..v1::EndpointBinding::default()
        }],
        scopes: vec![scope.to_owned()],
        access: Some(rules("full", &[], &["* /**"])),
        ..credential(provider, key, token(key, "live-secret", 1, None))
    }
}

fn vertex() -> v1::BundleCredential {
    closed(
        "vertex",
        "VERTEX_AI_TOKEN",
        "*aiplatform.googleapis.com",
        &format!("{SCOPES}/cloud-platform"),
    )
}

fn cloud() -> v1::BundleCredential {
    closed(
        "cloud",
        "GOOGLE_OAUTH_ACCESS_TOKEN",
        "*.googleapis.com",
        &format!("{SCOPES}/cloud-platform"),
    )
}

fn workspace() -> v1::BundleCredential {
    closed(
        "a-workspace",
        "GOOGLE_WORKSPACE_ACCESS_TOKEN",
        "*.googleapis.com",
        &format!("{SCOPES}/drive"),
    )
}

/// An agent, and a client that uses it as its proxy.
struct Sandbox {
    gateway: Gateway,
    running: Running,
    client: reqwest::Client,
}

impl Sandbox {
    async fn start(bundle: v1::Bundle) -> Self {
        let gateway = Gateway::start().await;
        gateway.serve(bundle);
        let config = Config {
            unbound: evermint_agent::Unbound::Refuse,
            ..Config::default()
        };
        let running = Running::start(&gateway, config).await;

        let authority = std::fs::read(running.agent.certificate_file()).unwrap();
        let client = reqwest::Client::builder()
            .proxy(Proxy::https(running.url("")).unwrap())
            .tls_certs_only(reqwest::Certificate::from_pem_bundle(&authority).unwrap())
            .http1_only();
        Self {
            gateway,
            running,
            client: client.build().unwrap(),
        }
    }

    async fn with(credentials: Vec<v1::BundleCredential>) -> Self {
        Self::start(bundle(1, Vec::new(), credentials)).await
    }

    fn placeholder(&self, key: &str) -> String {
        self.running.client.snapshot().lasting_environment()[key].clone()
    }

    async fn ask(&self, path: &str) -> (u16, String) {
        ask(self.client.get(self.running.local_url(path))).await
    }

    /// The body of the response to a GET with a bearer token.
    async fn get(&self, host: &str, token: &str) -> String {
        ask(self
            .client
            .get(format!("https://{host}/"))
            .bearer_auth(token))
        .await
        .1
    }
}

#[tokio::test]
async fn googles_default_credentials_get_the_token_and_the_rules_of_each_hosts_provider() {
    let sandbox = Sandbox::with(vec![workspace(), cloud(), vertex()]).await;

    for (scope, host, provider) in [
        ("cloud-platform", "aiplatform.googleapis.com", "vertex"),
        ("cloud-platform", "storage.googleapis.com", "cloud"),
        ("bigquery", "bigquery.googleapis.com", "cloud"),
        ("bigquery", "aiplatform.googleapis.com", "vertex"),
        ("drive", "www.googleapis.com", "a-workspace"),
    ] {
        let (_, token) = sandbox
            .ask(&format!("{GOOGLE}?scopes={SCOPES}/{scope}"))
            .await;
        let refusal = sandbox.get(host, &token).await;
        assert!(
            refusal.contains(&format!("a rule of provider {provider} ")),
            "{scope} {host}: {refusal}"
        );
    }
}

#[tokio::test]
async fn only_the_marked_placeholder_of_an_attached_provider_stands_for_another() {
    let sandbox = Sandbox::with(vec![cloud(), vertex()]).await;
    let (_, default) = sandbox.ask(GOOGLE).await;
    let made_up = format!(
        "default-OPENSHELL-RESOLVE-ENV-s{}_VERTEX_AI_TOKEN",
        "0".repeat(64)
    );

    for token in [sandbox.placeholder("VERTEX_AI_TOKEN"), made_up] {
        let refusal = sandbox.get("storage.googleapis.com", &token).await;
        assert!(
            refusal.contains("credential_endpoint_mismatch"),
            "{refusal}"
        );
    }

    sandbox.gateway.serve(bundle(2, Vec::new(), vec![cloud()]));
    sandbox.running.has(2).await;
    let refusal = sandbox.get("storage.googleapis.com", &default).await;
    assert!(
        refusal.contains("its provider is not attached"),
        "{refusal}"
    );
}

#[tokio::test]
async fn a_websocket_with_default_credentials_cannot_leave_the_providers_region() {
    let sandbox = Sandbox::start(v1::Bundle {
        plain: vec![v1::PlainVariable {
            provider: "vertex".to_owned(),
            key: "VERTEX_AI_REGION".to_owned(),
            value: "europe-west4".to_owned(),
        }],
        ..bundle(1, Vec::new(), vec![vertex()])
    })
    .await;
    let (_, default) = sandbox.ask(GOOGLE).await;

    for (region, token, reason) in [
        ("us-central1", &default, "other-region"),
        ("europe-west4", &default, "rule-refused"),
        (
            "us-central1",
            &sandbox.placeholder("VERTEX_AI_TOKEN"),
            "other-region",
        ),
    ] {
        let url = format!(
            "https://{region}-aiplatform.googleapis.com/ws/google.cloud.aiplatform.v1.LlmBidiService/BidiGenerateContent"
        );
        let request = sandbox.client.get(url).bearer_auth(token);
        let request = request
            .header("connection", "upgrade")
            .header("upgrade", "websocket");
        let (_, refusal) = ask(request).await;
        assert!(refusal.contains(reason), "{region}: {refusal}");
    }
}

#[tokio::test]
async fn azures_endpoint_chooses_by_resource_and_names_the_providers_of_a_tie() {
    let entra = |provider: &str, key: &str, resource: &str| {
        closed(
            provider,
            key,
            "*.example",
            &format!("https://{resource}/.default"),
        )
    };
    let sandbox = Sandbox::with(vec![
        entra("docs", "DOCS_TOKEN", "cognitiveservices.azure.com"),
        entra(
            "models",
            "AZURE_OPENAI_AD_TOKEN",
            "cognitiveservices.azure.com",
        ),
        entra("search", "SEARCH_TOKEN", "search.azure.com"),
        entra("blobs", "BLOBS_TOKEN", "storage.azure.com"),
        entra("vault-a", "A_TOKEN", "vault.azure.net"),
        entra("vault-b", "B_TOKEN", "vault.azure.net"),
        cloud(),
    ])
    .await;

    for (resource, key) in [
        (
            "https://cognitiveservices.azure.com",
            "AZURE_OPENAI_AD_TOKEN",
        ),
        ("https://search.azure.com/", "SEARCH_TOKEN"),
        ("https://account.blob.core.windows.net", "BLOBS_TOKEN"),
    ] {
        let answer = sandbox.ask(&format!("{AZURE}{resource}")).await;
        assert_eq!(answer, (200, sandbox.placeholder(key)), "{resource}");
    }
    for (resource, problem) in [
        (
            "https://vault.azure.net",
            "providers vault-a and vault-b both",
        ),
        (
            "11111111-2222-3333-4444-555555555555",
            "no attached provider",
        ),
        (SCOPES, "no attached provider"),
    ] {
        let (status, text) = sandbox.ask(&format!("{AZURE}{resource}")).await;
        assert!(
            status == 400 && text.contains(problem),
            "{resource}: {text}"
        );
    }
}

#[tokio::test]
async fn a_key_is_accepted_in_the_headers_of_its_vendors_sdks_and_in_no_other() {
    let in_header = |name: &str, mut credential: v1::BundleCredential| {
        let place = v1::auth::Place::Header(v1::HeaderAuth {
            name: name.to_owned(),
            prefix: String::new(),
        });
        credential.variables[0].auth = Some(v1::Auth { place: Some(place) });
        credential
    };
    let (azure, aws) = (
        "r.services.ai.azure.com",
        "bedrock-mantle.us-east-1.api.aws",
    );
    let sandbox = Sandbox::with(vec![
        in_header("api-key", closed("key", "AZURE_OPENAI_API_KEY", azure, "")),
        in_header(
            "authorization",
            closed("entra", "AZURE_OPENAI_AD_TOKEN", azure, ""),
        ),
        in_header(
            "authorization",
            closed("bedrock", "AWS_BEARER_TOKEN_BEDROCK", aws, ""),
        ),
    ])
    .await;

    for (host, key, header, reason) in [
        (azure, "AZURE_OPENAI_API_KEY", "x-api-key", "rule-refused"),
        (
            azure,
            "AZURE_OPENAI_API_KEY",
            "ocp-apim-subscription-key",
            "rule-refused",
        ),
        (azure, "AZURE_OPENAI_AD_TOKEN", "x-api-key", "rule-refused"),
        (aws, "AWS_BEARER_TOKEN_BEDROCK", "x-api-key", "rule-refused"),
        (
            azure,
            "AZURE_OPENAI_API_KEY",
            "user-agent",
            "credential_place_mismatch",
        ),
        (
            aws,
            "AWS_BEARER_TOKEN_BEDROCK",
            "api-key",
            "credential_place_mismatch",
        ),
    ] {
        let request = sandbox.client.get(format!("https://{host}/"));
        let (_, refusal) = ask(request.header(header, sandbox.placeholder(key))).await;
        assert!(refusal.contains(reason), "{key} in {header}: {refusal}");
    }
}

#[tokio::test]
async fn ibms_iam_returns_the_placeholder_and_gets_another_key_only_if_its_host_is_allowed() {
    let sandbox = Sandbox::with(vec![closed(
        "ibm",
        "WATSONX_TOKEN",
        "*.ml.cloud.ibm.com",
        "",
    )])
    .await;
    let exchange = |key: &str| {
        let request = sandbox
            .client
            .post("https://iam.cloud.ibm.com/identity/token");
        ask(request.body(format!("grant_type=apikey&apikey={key}")))
    };

    let placeholder = sandbox.placeholder("WATSONX_TOKEN");
    // Earlier releases have padded the placeholder differently.
    let (lead, rest) = placeholder.rsplit_once('.').unwrap();
    let earlier = format!("{lead}.{}", rest.trim_start_matches('x'));
    assert_ne!(earlier, placeholder);
    for key in [&placeholder, &earlier] {
        assert_eq!(exchange(key).await, (200, placeholder.clone()));
    }
    let (status, refusal) = exchange("own-key").await;
    assert!(status == 403 && refusal.contains("unbound"), "{refusal}");
}

#[tokio::test]
async fn path_rules_apply_to_objects_of_cloud_storage_with_a_slash_in_their_name() {
    // A request that passes the attachment's rules fails at the models, so none leaves the agent.
    let policy = v1::AccessPolicy {
        models: vec!["one".to_owned()],
        ..rules("", &["* /b/mine/**"], &["* /b/mine/o/private/**"])
    };
    let sandbox = Sandbox::with(vec![v1::BundleCredential {
        access: Some(policy),
        ..cloud()
    }])
    .await;
    let placeholder = sandbox.placeholder("GOOGLE_OAUTH_ACCESS_TOKEN");

    for (service, path, refusal) in [
        ("storage", "mine/o/dir%2Fa.txt", "(route: "),
        ("storage", "other/o/dir%2Fa.txt", "(attachment: allow"),
        ("storage", "mine%2Fx/o/a.txt", "(attachment: allow"),
        ("storage", "mine/o/private%2Fa.txt", "(attachment: deny"),
        ("storage", "mine/o/..%2F..%2Fother", "consists of dots"),
        ("compute", "mine/o/dir%2Fa.txt", "escaped slash"),
    ] {
        let url = format!("https://{service}.googleapis.com/b/{path}");
        let request = sandbox.client.delete(url).bearer_auth(&placeholder);
        let body = request.send().await.unwrap().text().await.unwrap();
        assert!(body.contains(refusal), "{path}: {body}");
    }
}

#[tokio::test]
async fn a_providers_quota_project_is_not_sent_with_the_token_of_another() {
    const HEADER: &str = "x-goog-user-project";
    const VARIABLE: &str = "GOOGLE_CLOUD_QUOTA_PROJECT";
    let world = World::start(Config::default(), |request| {
        let project = request.headers().get(HEADER).cloned();
        let project = project.map(|value| value.as_bytes().to_vec());
        async { response(200, &[], full(project.unwrap_or_default())) }
    })
    .await;

    let account = format!("{SCOPES}/cloud-platform");
    let (login, drive) = (
        format!("openid {account}"),
        format!("openid {SCOPES}/drive"),
    );
    for (generation, (key, scopes, has_setting, sent, received)) in (2..).zip([
        ("VERTEX_AI_TOKEN", &account, false, "models", ""),
        ("GOOGLE_OAUTH_ACCESS_TOKEN", &account, false, "models", ""),
        ("GOOGLE_OAUTH_ACCESS_TOKEN", &drive, false, "models", ""),
        ("VERTEX_AI_TOKEN", &account, false, "chosen", "chosen"),
        ("VERTEX_AI_TOKEN", &account, true, "models", "models"),
        ("VERTEX_AI_TOKEN", &login, false, "models", "models"),
    ]) {
        let mut cloud = cloud();
        let local = minted("cloud", "GOOGLE_OAUTH_ACCESS_TOKEN", 1, world.api.port());
        cloud.endpoints.extend(local.endpoints);
        cloud.scopes = scopes.split(' ').map(str::to_owned).collect();
        cloud.access = None;

        let mut bundle = bundle(generation, Vec::new(), vec![vertex(), cloud]);
        bundle.plain.push(v1::PlainVariable {
            provider: "vertex".to_owned(),
            key: VARIABLE.to_owned(),
            value: "models".to_owned(),
        });
        if has_setting {
            bundle.problems.push(v1::Problem {
                provider: "cloud".to_owned(),
                key: VARIABLE.to_owned(),
                cause: "provider vertex already contains it".to_owned(),
            });
        }
        world.serve(bundle).await;

        let token = marked(&world.running.client.snapshot().lasting_environment()[key]);
        let request = http::Request::get("/b")
            .header("authorization", format!("Bearer {token}"))
            .header(HEADER, sent);
        let answer = world
            .send(Link::Http1, request.body(full("")).unwrap())
            .await;
        assert_eq!(text(answer.into_body()).await, received, "{generation}");
    }
}
