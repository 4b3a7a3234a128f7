//! The secrets that people hold: their suspension, runners, and logins that end.

use std::time::Duration;

use evermint_core::version::LEVEL_12;
use reqwest::Method;
use serde_json::{Value, json};

use crate::access::{guarded, guarded_at_level};
use crate::calls::sandbox_token;
use crate::clients::http;
use crate::harness::Harness;
use crate::people::add;

const ADMIN: &str = "the-operator";
const HOUR: Duration = Duration::from_secs(3_600);

/// Calls the JSON API with a line such as `GET /v1/people`, and returns the status and the body.
async fn call(harness: &Harness, token: &str, line: &str, body: Value) -> (u16, Value) {
    let (method, path) = line.split_once(' ').unwrap();
    let mut request = http(harness, method.parse::<Method>().unwrap(), path).bearer_auth(token);
    if !body.is_null() {
        request = request
            .header("content-type", "application/json")
            .body(body.to_string());
    }
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    (
        status,
        serde_json::from_str(&response.text().await.unwrap()).unwrap_or_default(),
    )
}

async fn ok(harness: &Harness, token: &str, line: &str, body: Value) -> Value {
    let (status, response) = call(harness, token, line, body).await;
    assert_eq!(status, 200, "{line}: {response}");
    response
}

/// `OBJECT STATE` for each entry of `access list`.
async fn listed(harness: &Harness) -> Vec<String> {
    let list = ok(harness, ADMIN, "GET /v1/access", Value::Null).await;
    let entries = list["entries"].as_array().into_iter().flatten();
    Vec::from_iter(entries.map(|e| format!("{} {}", e["object"], e["state"]).replace('"', "")))
}

/// Whether a person or a sandbox gets past the authentication.
async fn is_accepted(harness: &Harness, token: &str) -> bool {
    call(harness, token, "GET /v1/token/none", Value::Null)
        .await
        .0
        != 401
}

/// Lets `token` create one object of each kind. Returns the tokens of the person and the sandbox.
async fn create_all(harness: &Harness, token: &str) -> [String; 2] {
    let client = json!({"name": "agent", "agent": true});
    ok(harness, token, "POST /v1/clients", client).await;
    let hook = json!({"name": "hook", "url": "https://receiver.example/"});
    ok(harness, token, "POST /v1/webhooks", hook).await;
    let friend = json!({"name": "friend", "roles": ["editor@default"]});
    let friend = ok(harness, token, "POST /v1/people", friend).await;
    [
        friend["token"].as_str().unwrap().to_owned(),
        sandbox_token(harness, token, "box").await,
    ]
}

#[tokio::test]
async fn a_removal_needs_a_decision_about_each_secret_that_the_person_holds() {
    let (harness, _) = guarded().await;
    let al = add(&harness, "al", "admin").await;
    let [friend, running] = create_all(&harness, &al).await;
    let unrelated = sandbox_token(&harness, ADMIN, "unrelated").await;

    let misspelled = "DELETE /v1/people/al?keep=sandbox/default/bxo";
    assert_eq!(call(&harness, ADMIN, misspelled, Value::Null).await.0, 400);
    assert!(is_accepted(&harness, &al).await);

    let (status, error) = call(&harness, ADMIN, "DELETE /v1/people/al", Value::Null).await;
    let names = "person/friend, client/default/agent, sandbox/default/box, webhook/default/hook";
    assert!(
        status == 409 && error.to_string().contains(names),
        "{error}"
    );
    assert!(!is_accepted(&harness, &al).await && is_accepted(&harness, &running).await);

    ok(
        &harness,
        ADMIN,
        "DELETE /v1/people/al?keep=client/default/agent",
        Value::Null,
    )
    .await;
    assert!(!is_accepted(&harness, &friend).await && !is_accepted(&harness, &running).await);
    assert!(is_accepted(&harness, &unrelated).await);
    let suspended = [
        "person/friend suspended",
        "sandbox/default/box suspended",
        "webhook/default/hook suspended",
    ];
    assert_eq!(listed(&harness).await, suspended);

    // Only their names resume them, and a new secret makes that needless.
    ok(
        &harness,
        ADMIN,
        "POST /v1/access:resume",
        json!({"all": true}),
    )
    .await;
    assert_eq!(listed(&harness).await, suspended);
    let renewed = ok(
        &harness,
        ADMIN,
        "PATCH /v1/people/friend",
        json!({"rotate_token": true}),
    )
    .await;
    assert!(is_accepted(&harness, renewed["token"].as_str().unwrap()).await);
    ok(
        &harness,
        ADMIN,
        "POST /v1/access:resume",
        json!({"objects": ["sandbox/default/box"]}),
    )
    .await;
    assert!(is_accepted(&harness, &running).await);
    assert_eq!(listed(&harness).await, suspended[2..]);
}

#[tokio::test]
async fn a_lower_role_suspends_only_what_it_does_not_cover() {
    let (harness, _) = guarded().await;
    let al = add(&harness, "al", "editor@default").await;
    let own = sandbox_token(&harness, &al, "own").await;
    sandbox_token(&harness, ADMIN, "shared").await;
    let shared = ok(&harness, &al, "POST /v1/sandboxes/shared/tokens", json!({})).await;

    let lower = |role: &str, suspend: bool| json!({"roles": [role], "suspend": suspend});
    ok(
        &harness,
        ADMIN,
        "PATCH /v1/people/al",
        lower("editor@*", false),
    )
    .await;
    let refused = call(
        &harness,
        ADMIN,
        "PATCH /v1/people/al",
        lower("runner@default", false),
    )
    .await;
    assert_eq!(refused.0, 409);
    assert_eq!(listed(&harness).await, ["sandbox/default/shared undecided"]);

    ok(
        &harness,
        ADMIN,
        "PATCH /v1/people/al",
        lower("runner@default", true),
    )
    .await;
    assert!(is_accepted(&harness, &own).await);
    assert!(!is_accepted(&harness, shared["token"].as_str().unwrap()).await);
    ok(
        &harness,
        ADMIN,
        "PATCH /v1/people/al",
        lower("maintainer@default", true),
    )
    .await;
    assert!(!is_accepted(&harness, &own).await);
}

#[tokio::test]
async fn a_holder_is_forgotten_with_the_end_of_their_secret() {
    let (harness, _) = guarded().await;
    let al = add(&harness, "al", "editor@default").await;
    ok(
        &harness,
        &al,
        "POST /v1/clients",
        json!({"name": "ci", "agent": true}),
    )
    .await;
    let rotate = "POST /v1/clients/ci:rotate";
    ok(&harness, ADMIN, rotate, json!({"keep_old_ms": 3_600_000})).await;

    assert_eq!(
        call(&harness, ADMIN, "DELETE /v1/people/al", Value::Null)
            .await
            .0,
        409
    );
    harness.cluster.push_clock(HOUR);
    ok(&harness, ADMIN, "DELETE /v1/people/al", Value::Null).await;
}

#[tokio::test]
async fn secrets_from_before_the_upgrade_get_their_holders_from_the_audit_trail() {
    let (harness, _) = guarded_at_level(LEVEL_12).await;
    let al = add(&harness, "al", "admin").await;
    let tokens = create_all(&harness, &al).await;
    sandbox_token(&harness, ADMIN, "unrelated").await;
    harness.finish_upgrade();

    let removal = ok(
        &harness,
        ADMIN,
        "DELETE /v1/people/al?suspend=true",
        Value::Null,
    )
    .await;
    assert_eq!(
        removal["leftovers"].as_array().unwrap().len(),
        4,
        "{removal}"
    );
    for token in tokens {
        assert!(!is_accepted(&harness, &token).await);
    }
}

#[tokio::test]
async fn a_runner_uses_only_the_sandboxes_that_they_have_created() {
    let (harness, _) = guarded().await;
    let (ann, bob) = (
        add(&harness, "ann", "runner@default").await,
        add(&harness, "bob", "runner@default").await,
    );
    let provider =
        json!({"name": "crm", "type": "generic", "credentials": {"KEY": {"value": "made-up"}}});
    ok(&harness, ADMIN, "POST /v1/providers", provider).await;
    let sandboxes = "POST /v1/sandboxes";
    ok(
        &harness,
        &ann,
        sandboxes,
        json!({"name": "anns", "providers": ["crm"]}),
    )
    .await;

    let id = harness
        .cluster
        .committed()
        .sandboxes
        .keys()
        .next()
        .unwrap()
        .to_string();
    for (method, end, body) in [
        ("GET", "anns/bundle", Value::Null),
        ("GET", &format!("{id}/bundle"), Value::Null),
        ("POST", "anns/tokens", json!({})),
        ("POST", "anns/secret", json!({})),
        ("POST", "anns/tokens:revoke", json!({})),
        ("POST", "anns:detach", json!({"provider": "crm"})),
        ("DELETE", "anns", Value::Null),
    ] {
        let line = format!("{method} /v1/sandboxes/{end}");
        assert_eq!(
            call(&harness, &bob, &line, body.clone()).await.0,
            403,
            "{line}"
        );
        ok(&harness, &ann, &line, body).await;
    }

    let of_user = json!({"name": "task", "user": "u-1"});
    assert_eq!(call(&harness, &ann, sandboxes, of_user).await.0, 403);
    assert_eq!(
        call(&harness, &ann, "GET /v1/token/crm", Value::Null)
            .await
            .0,
        403
    );
}

#[tokio::test]
async fn a_sandbox_token_works_in_any_workspace_and_its_end_is_announced() {
    let (harness, _) = guarded().await;
    ok(
        &harness,
        ADMIN,
        "POST /v1/sandboxes",
        json!({"workspace": "team", "name": "worker"}),
    )
    .await;
    let mut issued = ok(
        &harness,
        ADMIN,
        "POST /v1/sandboxes/worker/tokens",
        json!({"workspace": "team"}),
    )
    .await;
    let token = |issued: &Value| issued["token"].as_str().unwrap().to_owned();
    ok(
        &harness,
        &token(&issued),
        "GET /v1/sandboxes/worker/bundle",
        Value::Null,
    )
    .await;

    let al = json!({"name": "al", "roles": ["reader@*"], "ttl_ms": 30 * 86_400_000_u64});
    ok(&harness, ADMIN, "POST /v1/people", al).await;

    // Renews every 50 minutes for 24 days.
    for _ in 0..24 * 24 * 6 / 5 {
        harness.cluster.push_clock(HOUR * 5 / 6);
        issued = ok(
            &harness,
            &token(&issued),
            "POST /v1/sandbox-token:renew",
            json!({}),
        )
        .await;
    }
    assert_eq!(
        listed(&harness).await,
        ["person/al ending", "sandbox/team/worker ending"]
    );
}
