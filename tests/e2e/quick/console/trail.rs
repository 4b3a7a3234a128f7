//! The search in the audit trail, and the plots.

use evermint_harness::eventually;
use futures::future::join_all;
use serde_json::json;

use super::MARKUP;
use super::replica::{BOUND, Replica};

#[tokio::test]
async fn the_sandboxes_of_tasks_do_not_bury_the_recent_security_events() {
    let replica = Replica::start().await;
    let provider = json!({"name": "audited", "type": "openai", "credentials": {"OPENAI_API_KEY": {"value": "made-up"}}});
    replica.post("/v1/providers", provider).await;
    let create = |n| replica.post("/v1/sandboxes", json!({"name": format!("task-{n}")}));
    join_all((0..20).map(create)).await;

    let page = replica.admin().await.get("/").await.text();
    let (_, events) = page.split_once("Recent events").unwrap();
    assert!(
        events.contains("audited") && events.contains("task-"),
        "{events}"
    );
}

#[tokio::test]
async fn the_audit_trail_is_searched_by_words_kind_and_time() {
    let replica = Replica::start().await;
    let create = |n| replica.post("/v1/sandboxes", json!({"name": format!("task-{n:03}")}));
    join_all((0..105).map(create)).await;
    let other = replica.operator("other").await;
    other
        .submit("/sandbox/new?workspace=team", &[("name", "own")])
        .await
        .shows(200, "Created");
    let admin = replica.admin().await;
    let count = async |query: &str| {
        let page = admin.get(&format!("/audit?{query}")).await;
        page.shows(200, "Audit trail")
            .text()
            .matches("create-sandbox")
            .count()
    };
    for (query, expected) in [
        ("q=OIDC:other+team/own", 1),
        ("q=task-10", 5),
        ("q=task-10&kind=change", 5),
        ("q=task-10&kind=mint", 0),
        ("q=task-10&since=2001-01-01T00:00&until=2999-01-01T00:00", 5),
        ("q=task-10&since=2999-01-01T00:00", 0),
        ("q=task-10&until=2001-01-01T00:00", 0),
    ] {
        assert_eq!(count(query).await, expected, "{query}");
    }
    let newest = admin.get("/audit?q=task-").await;
    let both = newest.text() + &admin.get(&newest.target("Next")).await.text();
    assert!((0..105).all(|n| both.matches(&format!("task-{n:03}")).count() == 1));
    admin
        .get("/audit?since=yesterday")
        .await
        .shows(400, "since is not a time");
    let hostile = admin.get(&format!("/audit?q={MARKUP}&kind={MARKUP}")).await;
    assert!(!hostile.shows(200, "No record matches").html.contains("<i "));
}

#[tokio::test]
async fn the_plots_count_mints_failures_and_remaining_lifetimes() {
    let replica = Replica::start().await;
    let (issuer, admin) = (&replica.issuer, replica.admin().await);
    admin
        .get("/plots")
        .await
        .shows(200, "Mints 0 in the last 1 hour");
    let provider = json!({
        "name": "crm", "type": "generic-oauth2", "config": {"client_id": "app"},
        "credentials": {"refresh_token": {"value": "first"}}, "refresh": {"token_url": format!("{}/token", issuer.url)},
    });
    replica.post("/v1/providers", provider).await;
    admin
        .until("/credential?provider=crm&key=ACCESS_TOKEN", "generation 1")
        .await;
    let rotate = || replica.post("/v1/providers/crm:rotate", json!({"wait_ms": 30_000}));
    rotate().await;
    *issuer.refusal.lock().unwrap() = Some("invalid_grant");
    rotate().await;

    let failures = issuer.requests.lock().unwrap().len() - 2;
    let plots = admin.get("/plots?period=24+hours").await;
    plots
        .shows(200, "Mints 2 in the last 24 hours")
        .shows(200, "30m ago to now: 2")
        .shows(200, &format!("Failed mints {failures} in the last"))
        // The issuer's tokens last 50 minutes.
        .shows(200, "within 1h: 1");
    assert_eq!(plots.html.matches("<rect class=\"bad\"").count(), 1);
    let other = replica.operator("other").await;
    other
        .get("/plots")
        .await
        .shows(200, "0 tokens have an expiry");
}

#[tokio::test]
async fn wrong_sign_ins_appear_once_among_the_recent_events() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;

    // A replica collects the refusals of a few seconds in one record.
    eventually("two refusals are recorded", BOUND, async || {
        replica
            .stranger()
            .post("/login", &[("token", "wrong")])
            .await;
        let page = admin.get("/audit?kind=refused").await.text();
        (page.matches("GetClusterStatus").count() >= 2)
            .then_some(())
            .ok_or(page)
    })
    .await;

    let page = admin.get("/").await.text();
    assert_eq!(page.matches("GetClusterStatus").count(), 1, "{page}");
}

#[tokio::test]
async fn a_credential_is_found_by_its_workspace_name_and_state() {
    let replica = Replica::start().await;
    replica.provider("default", "crm").await;
    replica.provider("team", "wiki").await;
    let admin = replica.admin().await;
    for (query, count) in [
        ("TEAM+key", 1),
        ("static", 2),
        ("cr+static", 1),
        ("nobody", 0),
    ] {
        let page = admin.get(&format!("/?q={query}")).await;
        page.shows(200, &format!("All {count} Problems 0"));
    }
}
