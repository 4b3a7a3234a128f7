//! Requests as people write them, right and wrong.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{ok, send, write};
use crate::clients::{HOUR, http, start};
use crate::harness::Harness;

fn provider(name: &str) -> Value {
    json!({"name": name, "type": "generic", "credentials": {"KEY": {"value": "hunter2"}}})
}

#[tokio::test]
async fn providers_are_created_listed_in_pages_changed_and_deleted() {
    let harness = Harness::start().await;
    let path = "/v1/providers?workspace=team";
    for name in ["a", "b", "c"] {
        let created = ok(write(&harness, Method::POST, path, &provider(name))).await;
        assert_eq!(created["provider"]["workspace"], "team");
        assert!(!created.to_string().contains("hunter2"));
    }
    let (mut names, mut token) = (Vec::new(), String::new());
    for length in [2, 1] {
        let path = format!("{path}&page_size=2&page_token={token}");
        let page = ok(http(&harness, Method::GET, &path)).await;
        let providers = page["providers"].as_array().unwrap();
        assert_eq!(providers.len(), length);
        names.extend(
            providers
                .iter()
                .map(|p| p["name"].as_str().unwrap().to_owned()),
        );
        token = page["next_page_token"].as_str().unwrap().to_owned();
    }
    names.sort();
    assert_eq!((names.join(""), token), ("abc".to_owned(), String::new()));

    let path = "/v1/providers/b?workspace=team";
    // ProtoJSON also has names in camel case, and numbers as strings.
    let change = json!({"expectedVersion": "1", "config": {"x-region": "eu"}});
    let changed = ok(write(&harness, Method::PATCH, path, &change)).await;
    assert_eq!(changed["provider"]["version"], 2);
    let (status, error) = send(write(&harness, Method::PATCH, path, &change)).await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert_eq!(error["error"], "version-mismatch");
    for existed in [true, false] {
        let deleted = ok(http(&harness, Method::DELETE, path)).await;
        assert_eq!(deleted["deleted"], existed);
    }
    let (status, _) = send(http(&harness, Method::GET, path)).await;
    assert_eq!(status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_rotation_needs_a_key_only_if_several_credentials_are_minted() {
    let (harness, _) = start().await;
    let rotate = || http(&harness, Method::POST, "/v1/providers/crm:rotate");
    assert_eq!(ok(rotate()).await["status"]["credential_key"], "CRM_TOKEN");
    harness.refresh("crm", "SECOND").await;
    let (_, error) = send(rotate()).await;
    assert_eq!(error["fields"][0]["field"], "credential_key");

    let wrong = http(&harness, Method::GET, "/v1/providers/crm:rotate").send();
    let wrong = wrong.await.unwrap();
    assert_eq!(wrong.status(), StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(wrong.headers()["allow"], "POST");
}

#[tokio::test]
async fn an_error_names_the_wrong_field_and_repeats_no_value() {
    let harness = Harness::start().await;
    let (deep, many) = ("[".repeat(10_000), "0,".repeat(1_000_000));
    #[rustfmt::skip]
    let cases = [
        ("", r#"{"credentials": {"KEY": "hunter2"}}"#, r#"credentials["KEY"] must be an object; its fields are value"#),
        ("", r#"{"credentials": "hunter2"}"#, "credentials must be an object"),
        ("", r#"{"skip_check": "hunter2"}"#, "skip_check must be true or false"),
        ("", r#"{"secret": "hunter2"}"#, "secret is not known; the fields are workspace, name"),
        ("", r#"{"refresh": {"scopes": "hunter2"}}"#, "refresh.scopes must be an array"),
        ("", r#"{"refresh": {"scopes": [null]}}"#, "refresh.scopes[0] must be a string"),
        ("", r#"{"refresh": {"replay": {"kind": "hunter2"}}}"#, "refresh.replay.kind must be one of KIND_"),
        ("", r#"{"refresh": {"not_before_ms": -1}}"#, "refresh.not_before_ms must be a whole number"),
        ("", r#"{"refresh": {"not_before_ms": 1.5}}"#, "refresh.not_before_ms must be a whole number"),
        ("", r#"{"name": hunter2}"#, "body is not JSON: expected value at line 1 column 10"),
        ("", r#""hunter2""#, "body must be a JSON object"),
        ("", deep.as_str(), "body is not JSON: recursion limit exceeded"),
        ("", many.as_str(), "body has more than 16384 entries"),
        ("?workspace=a", r#"{"workspace": "b"}"#, "workspace has different values in the URL and the body"),
        ("?workspace=a&workspace=b", "{}", "workspace is given more than once"),
        ("?worksapce=a", "{}", "worksapce is not known"),
    ];
    for (query, body, expected) in cases {
        let path = format!("/v1/providers{query}");
        let request = write(&harness, Method::POST, &path, &Value::Null).body(body.to_owned());
        let (status, error) = send(request).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{expected}");
        let description = error["error_description"].as_str().unwrap();
        assert!(description.starts_with(expected), "{error}");
        assert!(expected.starts_with(error["fields"][0]["field"].as_str().unwrap()));
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
    let logins = json!({"name": "c", "certificate": {}, "identity": {}});
    let (_, error) = send(write(&harness, Method::POST, "/v1/clients", &logins)).await;
    let problem = &error["fields"][0]["problem"];
    assert_eq!(problem, "must not be given together with certificate");
    // The workspace in this body must not be ignored.
    harness.provider("p", "KEY", "value").await;
    let other = json!({"workspace": "other"});
    let (status, _) = send(write(&harness, Method::DELETE, "/v1/providers/p", &other)).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert_eq!(harness.cluster.committed().providers.len(), 1);
}

/// The content types are those that a page sends without CORS (Fetch Standard, "CORS-safelisted
/// request-header").
#[tokio::test]
async fn a_web_page_reads_and_changes_nothing() {
    let harness = Harness::start().await;
    let body = r#"{"name": "page"}"#;
    let create = || http(&harness, Method::POST, "/v1/sandboxes").body(body);
    let json = || create().header("content-type", "application/json; charset=utf-8");
    let form = "application/x-www-form-urlencoded";
    for kind in ["text/plain", form, "multipart/form-data"] {
        let (status, _) = send(create().header("content-type", kind)).await;
        assert_eq!(status, StatusCode::UNSUPPORTED_MEDIA_TYPE);
    }
    assert_eq!(send(create()).await.0, StatusCode::BAD_REQUEST);
    for (name, value) in [
        ("origin", "https://site.example"),
        ("sec-fetch-site", "cross-site"),
        ("host", "rebound.example"),
    ] {
        for request in [json(), http(&harness, Method::GET, "/v1/sandboxes")] {
            let (_, error) = send(request.header(name, value)).await;
            assert_eq!(error["error"], "foreign-site", "{name}");
        }
    }
    assert!(harness.cluster.committed().sandboxes.is_empty());
    ok(json()).await;
}

#[tokio::test]
async fn a_read_can_demand_the_position_of_a_write() {
    let harness = Harness::start().await;
    let written = write(&harness, Method::POST, "/v1/providers", &provider("a")).send();
    let written = written.await.unwrap();
    let position = written.headers()["evermint-position"].to_str().unwrap();
    let position: u64 = position.parse().unwrap();
    let list = |min: u64| {
        http(&harness, Method::GET, "/v1/providers").header("evermint-min-position", min)
    };
    assert_eq!(ok(list(position)).await["providers"][0]["name"], "a");
    let (status, error) = send(list(position + 1_000)).await;
    assert_eq!(status, StatusCode::PRECONDITION_FAILED);
    assert_eq!(error["error"], "behind");
}

#[tokio::test]
async fn an_empty_list_of_rules_is_refused_unless_a_level_says_what_is_allowed() {
    let (harness, _) = start().await;
    let sandbox = json!({"name": "box"});
    ok(write(&harness, Method::POST, "/v1/sandboxes", &sandbox)).await;

    let attach = async |attachment: Value| {
        let (path, body) = (
            "/v1/sandboxes/box:setAttachment",
            json!({"attachment": attachment}),
        );
        write(&harness, Method::POST, path, &body)
            .send()
            .await
            .unwrap()
            .status()
    };
    assert_eq!(attach(json!({"provider": "crm"})).await, 200);
    assert_eq!(attach(json!({"provider": "crm", "rules": []})).await, 400);
    let limited = json!({"provider": "crm", "rules": [], "access": "read-only"});
    assert_eq!(attach(limited).await, 200);
}

#[tokio::test]
async fn a_watch_answers_with_the_next_bundle() {
    let (harness, token) = start().await;
    let sandbox = json!({"name": "box", "providers": ["crm"]});
    ok(write(&harness, Method::POST, "/v1/sandboxes", &sandbox)).await;
    let path = "/v1/sandboxes/box/bundle:watch";
    let first = ok(http(&harness, Method::GET, path)).await;
    assert!(first.to_string().contains("at-1"), "{first}");
    let revision = first["bundle"]["revision"].as_str().unwrap();
    let path = format!("{path}?known_revision={revision}");
    let mut next = tokio::spawn(ok(http(&harness, Method::GET, &path)));
    let early = tokio::time::timeout(std::time::Duration::from_millis(100), &mut next);
    assert!(early.await.is_err(), "nothing has changed yet");
    harness.cluster.mint(&token, "at-2", HOUR).outcome.unwrap();
    let next = next.await.unwrap();
    assert!(next.to_string().contains("at-2"), "{next}");
}
