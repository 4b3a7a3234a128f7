//! The metadata endpoints, as their references describe them. `clients` tests them with real SDKs.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use evermint_agent::{Cloud, Config, Metadata};
use evermint_mocks::{Gateway, Running, bundle, credential, token};
use evermint_proto::v1;
use serde_json::Value;

const TOKEN: &str = "/computeMetadata/v1/instance/service-accounts/default/token";

fn serving(cloud: Cloud, provider: Option<&str>) -> Config {
    let provider = provider.map(str::to_owned);
    Config {
        metadata: vec![Metadata { cloud, provider }],
        ..Config::default()
    }
}

fn session(generation: u64, ends_in_ms: Option<u64>) -> v1::Token {
    let mut session = token("AWS_ACCESS_KEY_ID", "AKIA", generation, ends_in_ms);
    session
        .values
        .insert("AWS_SECRET_ACCESS_KEY".to_owned(), "aws-secret".to_owned());
    session
        .values
        .insert("AWS_SESSION_TOKEN".to_owned(), "aws-session".to_owned());
    session
}

/// Returns a bundle with a credential for every endpoint.
fn all(generation: u64, ends_in_ms: Option<u64>) -> v1::Bundle {
    let live = |name: &str, value: &str| token(name, value, generation, ends_in_ms);
    let credentials = vec![
        credential(
            "vertex",
            "VERTEX_AI_TOKEN",
            live("VERTEX_AI_TOKEN", "google-token"),
        ),
        credential("prod", "AWS_ACCESS_KEY_ID", session(generation, ends_in_ms)),
        credential("entra", "AZURE_TOKEN", live("AZURE_TOKEN", "azure-token")),
        credential("other", "API_TOKEN", live("API_TOKEN", "other-token")),
    ];
    let plain = |key: &str, value: &str| v1::PlainVariable {
        provider: "vertex".to_owned(),
        key: key.to_owned(),
        value: value.to_owned(),
    };
    v1::Bundle {
        plain: vec![
            plain("GOOGLE_CLOUD_PROJECT", "project-7"),
            plain("GOOGLE_CLIENT_EMAIL", "robot@project-7.example"),
        ],
        ..bundle(generation, Vec::new(), credentials)
    }
}

async fn get(running: &Running, path: &str, headers: &[(&str, &str)]) -> (u16, Value) {
    let mut request = reqwest::Client::new().get(running.local_url(path));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let answer = request.send().await.unwrap();
    let status = answer.status().as_u16();
    let text = answer.text().await.unwrap();
    (
        status,
        serde_json::from_str(&text).unwrap_or(Value::String(text)),
    )
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

#[tokio::test]
async fn google_is_told_what_its_metadata_server_tells() {
    let gateway = Gateway::start().await;
    gateway.serve(all(1, Some(600_000)));
    let running = Running::start(&gateway, serving(Cloud::Google, None)).await;
    let flavor = [("metadata-flavor", "Google")];
    let accounts = "/computeMetadata/v1/instance/service-accounts";
    for (path, expected) in [
        (
            "/computeMetadata/v1/project/project-id".to_owned(),
            "project-7".to_owned(),
        ),
        // gcloud (GoogleCloudPlatform/scion#1433) and Node's libraries
        // (googleapis/gcp-metadata#288) request these first.
        (
            "/computeMetadata/v1/instance".to_owned(),
            "service-accounts/\n".to_owned(),
        ),
        (
            format!("{accounts}/default/email"),
            "robot@project-7.example".to_owned(),
        ),
        (
            format!("{accounts}/default/scopes"),
            "https://www.googleapis.com/auth/cloud-platform\n".to_owned(),
        ),
        (
            format!("{accounts}/"),
            "default/\nrobot@project-7.example/\n".to_owned(),
        ),
    ] {
        assert_eq!(
            get(&running, &path, &flavor).await,
            (200, Value::String(expected)),
            "{path}"
        );
    }
    let number = "/computeMetadata/v1/project/numeric-project-id";
    assert_eq!(get(&running, number, &flavor).await, (200, Value::from(0)));
    let (status, account) = get(
        &running,
        &format!("{accounts}/default/?recursive=true"),
        &flavor,
    )
    .await;
    assert_eq!(
        (status, &account["email"]),
        (200, &Value::from("robot@project-7.example"))
    );
    let (status, token) = get(&running, TOKEN, &flavor).await;
    assert_eq!(status, 200);
    assert_eq!(token["access_token"], "google-token");
    let left = token["expires_in"].as_u64().unwrap();
    assert!((500..600).contains(&left), "{left}");
    assert_eq!(get(&running, TOKEN, &[]).await.0, 403, "without the header");
    let forwarded = [
        ("metadata-flavor", "Google"),
        ("x-forwarded-for", "1.2.3.4"),
    ];
    assert_eq!(get(&running, TOKEN, &forwarded).await.0, 403);
    let other = format!("{accounts}/other@example/token");
    assert_eq!(get(&running, &other, &flavor).await.0, 404);
    let identity = format!("{accounts}/default/identity?audience=a");
    assert_eq!(
        get(&running, &identity, &flavor).await.0,
        404,
        "it has none"
    );
}

#[tokio::test]
async fn a_token_that_ended_is_not_given() {
    let gateway = Gateway::start().await;
    gateway.serve(all(1, Some(0)));
    let running = Running::start(&gateway, serving(Cloud::Google, None)).await;
    let flavor = [("metadata-flavor", "Google")];
    let (status, text) = get(&running, TOKEN, &flavor).await;
    assert_eq!(status, 503);
    assert!(!text.to_string().contains("google-token"));
    gateway.serve(all(2, Some(60_000)));
    running.has(2).await;
    assert_eq!(get(&running, TOKEN, &flavor).await.0, 200);
}

/// Returns the environment of a command, with the variables that configure the SDKs.
fn environment(running: &Running) -> BTreeMap<String, String> {
    running.agent.environment().unwrap()
}

#[tokio::test]
async fn aws_is_given_a_session_against_the_key_in_a_file() {
    let gateway = Gateway::start().await;
    gateway.serve(all(1, Some(600_000)));
    let running = Running::start(&gateway, serving(Cloud::Aws, None)).await;
    let variables = environment(&running);
    let url = &variables["AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    let path = url.strip_prefix(&running.local_url("")).unwrap();
    let key =
        std::fs::read_to_string(&variables["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]).unwrap();
    let (status, session) = get(&running, path, &[("authorization", &key)]).await;
    assert_eq!(status, 200);
    for (name, value) in [
        ("AccessKeyId", "AKIA"),
        ("SecretAccessKey", "aws-secret"),
        ("Token", "aws-session"),
    ] {
        assert_eq!(session[name], value);
    }
    assert!(session["Expiration"].as_str().unwrap().ends_with('Z'));
    for headers in [&[][..], &[("authorization", "wrong")]] {
        assert_eq!(get(&running, path, headers).await.0, 401);
    }
}

#[tokio::test]
async fn azure_is_given_a_token_against_the_key_in_the_environment() {
    let gateway = Gateway::start().await;
    gateway.serve(all(1, Some(600_000)));
    let running = Running::start(&gateway, serving(Cloud::Azure, None)).await;
    let variables = environment(&running);
    let path = variables["IDENTITY_ENDPOINT"]
        .strip_prefix(&running.local_url(""))
        .unwrap();
    let path = format!("{path}?api-version=2019-08-01&resource=https://vault.example");
    let key = [("x-identity-header", variables["IDENTITY_HEADER"].as_str())];
    let (status, token) = get(&running, &path, &key).await;
    assert_eq!(
        (status, &token["access_token"]),
        (200, &Value::from("azure-token"))
    );
    assert_eq!(token["resource"], "https://vault.example");
    let end: u64 = token["expires_on"].as_str().unwrap().parse().unwrap();
    assert!(end.abs_diff(now() + 600) < 60, "{end}");
    assert_eq!(get(&running, &path, &[]).await.0, 401);
}

/// A JWT whose claim `aud` is `https://app.example`.
const FOR_APP: &str = "eyJhbGciOiJSUzI1NiJ9.eyJhdWQiOiJodHRwczovL2FwcC5leGFtcGxlIn0.c2ln";

#[tokio::test]
async fn azure_is_given_no_token_for_another_resource() {
    const ARM: &str = "https://management.azure.com/.default";
    const ID: &str = "11111111-2222-3333-4444-555555555555";
    for (scope, value, resource, is_given) in [
        (ARM, "live", "https%3A%2F%2Fmanagement.azure.com%2F", true),
        // The Azure CLI asks for this name.
        (ARM, "live", "https://management.core.windows.net/", true),
        (ARM, "live", "https://vault.azure.net", false),
        (ARM, "live", "https://management.azure.com.example", false),
        (ARM, "live", ID, false),
        (&format!("api://{ID}/.default"), "live", ID, true),
        ("api://notes/use", "live", "api://notes", true),
        ("api://notes/use", "live", "api://mail", false),
        ("offline_access", FOR_APP, "https://app.example", true),
        ("offline_access", FOR_APP, "https://vault.azure.net", false),
    ] {
        let gateway = Gateway::start().await;
        let mut entra = credential("entra", "AZURE_TOKEN", token("AZURE_TOKEN", value, 1, None));
        entra.scopes = vec![scope.to_owned()];
        gateway.serve(bundle(1, Vec::new(), vec![entra]));
        let running = Running::start(&gateway, serving(Cloud::Azure, None)).await;
        let variables = environment(&running);
        let key = [("x-identity-header", variables["IDENTITY_HEADER"].as_str())];
        let (status, answer) =
            get(&running, &format!("/azure/token?resource={resource}"), &key).await;
        assert_eq!(
            status,
            if is_given { 200 } else { 400 },
            "{resource}: {answer}"
        );
        assert_eq!(answer.to_string().contains(value), is_given, "{answer}");
        if scope == ARM && !is_given {
            let message = answer["message"].as_str().unwrap();
            assert!(message.contains("is for https://management.azure.com,"));
        }
    }
}

#[tokio::test]
async fn google_is_given_no_identity_token_for_another_audience() {
    let gateway = Gateway::start().await;
    let live = token("GOOGLE_ID_TOKEN", FOR_APP, 1, None);
    let credentials = vec![credential("run", "GOOGLE_ID_TOKEN", live)];
    gateway.serve(bundle(1, Vec::new(), credentials));
    let running = Running::start(&gateway, serving(Cloud::Google, None)).await;
    let path = TOKEN.replace("/token", "/identity");
    for (audience, status) in [
        ("https%3A//app.example/", 200),
        ("https://other.example", 400),
    ] {
        let path = format!("{path}?audience={audience}");
        let (found, answer) = get(&running, &path, &[("metadata-flavor", "Google")]).await;
        assert_eq!((found, answer == FOR_APP), (status, status == 200));
    }
}

#[tokio::test]
async fn a_provider_is_named_where_several_fit() {
    let gateway = Gateway::start().await;
    let two = |generation| {
        let google = |provider: &str, value: &str| {
            let live = token("GOOGLE_TOKEN", value, generation, None);
            credential(provider, "GOOGLE_TOKEN", live)
        };
        bundle(
            generation,
            Vec::new(),
            vec![google("a", "of-a"), google("b", "of-b")],
        )
    };
    gateway.serve(two(1));
    let flavor = [("metadata-flavor", "Google")];
    for (named, status, value) in [
        (None, 404, None),
        (Some("b"), 200, Some("of-b")),
        (Some("c"), 404, None),
    ] {
        let running = Running::start(&gateway, serving(Cloud::Google, named)).await;
        let (found, token) = get(&running, TOKEN, &flavor).await;
        let given = token.get("access_token").and_then(Value::as_str);
        assert_eq!((found, given), (status, value), "{named:?}");
        // Clients have to request a value without an expiry again within the hour.
        let expires_in = token.get("expires_in").and_then(Value::as_u64);
        assert_eq!(
            expires_in,
            value.map(|_| Duration::from_secs(3600).as_secs())
        );
    }
}

#[tokio::test]
async fn of_two_providers_for_one_resource_azure_is_given_the_one_with_its_variables() {
    let entra = |provider: &str, key: &str| {
        let mut entra = credential(provider, key, token(key, provider, 1, None));
        entra.scopes = vec!["https://management.azure.com/.default".to_owned()];
        entra
    };
    for (key, status, given) in [("AZURE_TOKEN", 200, Some("second")), ("B_TOKEN", 400, None)] {
        let gateway = Gateway::start().await;
        let credentials = vec![entra("first", "A_TOKEN"), entra("second", key)];
        gateway.serve(bundle(1, Vec::new(), credentials));
        let running = Running::start(&gateway, serving(Cloud::Azure, None)).await;

        let variables = environment(&running);
        let header = [("x-identity-header", variables["IDENTITY_HEADER"].as_str())];
        let path = "/azure/token?resource=https://management.azure.com";
        let (found, answer) = get(&running, path, &header).await;
        assert_eq!((found, answer["access_token"].as_str()), (status, given));
    }
}
