//! Who had access to a user's token: each way to it, under each filter of the audit trail.

use std::collections::BTreeSet;

use super::*;

/// The caller's kind and the command of each way to a token.
const WAYS: [&str; 8] = [
    "admin-token attach-provider",
    "admin-token create-sandbox",
    "admin-token issue-sandbox-secret",
    "admin-token issue-sandbox-token",
    "admin-token read-bundle",
    "admin-token read-token",
    "client read-token",
    "cluster mint",
];

/// Those of [`WAYS`] that a query finds.
async fn ways_found(w: &World, query: &str) -> Vec<&'static str> {
    let path = format!("/v1/audit?{query}");
    let page = done(w.admin(Method::GET, &path, Value::Null).await);

    let mut found = BTreeSet::new();
    for record in page["records"].as_array().into_iter().flatten() {
        let field = |name: &str| record["fields"][name].as_str();
        let caller = field("who").unwrap_or("cluster").split(':').next().unwrap();
        found.insert(format!(
            "{caller} {}",
            field("command").or(field("event")).unwrap()
        ));
    }
    WAYS.into_iter()
        .filter(|way| found.contains(*way))
        .collect()
}

async fn check_filters(w: &World) {
    for query in [
        "provider=calendar",
        "provider=calendar&credential_key=ACCESS_TOKEN",
        "provider=calendar&user=ann",
        "user=ann",
        "only_workspace=true",
    ] {
        assert_eq!(ways_found(w, query).await, WAYS, "{query}");
    }
    for query in [
        "provider=mail",
        "provider=calendar&user=bob",
        "user=an",
        "user=ann&workspace=team-b",
        "only_workspace=true&workspace=team-b",
    ] {
        assert_eq!(ways_found(w, query).await, [""; 0], "{query}");
    }
}

#[tokio::test]
async fn each_way_to_a_token_is_found_by_connector_user_and_workspace_also_after_their_deletion() {
    let w = World::start().await;
    add_app(&w.harness, request("mail")).await;
    done(w.connect("ann", "good").await);

    w.token("ann").await;
    w.sandbox("task", "ann").await;
    done(
        w.admin(Method::POST, "/v1/sandboxes/task/secret", json!({}))
            .await,
    );
    done(
        w.admin(Method::GET, "/v1/sandboxes/task/bundle", Value::Null)
            .await,
    );
    done(
        w.admin(
            Method::POST,
            "/v1/sandboxes",
            json!({"name": "later", "user": "ann"}),
        )
        .await,
    );
    let attach = v1::AttachProviderRequest {
        sandbox: "later".to_owned(),
        provider: "calendar".to_owned(),
        ..Default::default()
    };
    w.harness
        .sandboxes()
        .attach_provider(by(ADMIN, attach))
        .await
        .unwrap();
    let read = http(&w.harness, Method::GET, "/v1/token/calendar?user=ann");
    ok(read.bearer_auth(ADMIN).header("accept", "application/json")).await;

    // Reads are recorded in the background.
    let mut changes = w.harness.cluster.changes();
    while ways_found(&w, "").await != WAYS {
        tokio::time::timeout(Duration::from_secs(60), changes.next())
            .await
            .unwrap();
    }
    check_filters(&w).await;

    for path in [
        "sandboxes/task",
        "sandboxes/later",
        "clients/calendar",
        "connectors/calendar/connections/ann",
        "connectors/calendar",
    ] {
        done(
            w.admin(Method::DELETE, &format!("/v1/{path}"), Value::Null)
                .await,
        );
    }
    check_filters(&w).await;

    add_app(&w.harness, request("calendar")).await;
    check_filters(&w).await;
}
