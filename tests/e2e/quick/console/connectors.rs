//! Connectors and their users.

use serde_json::{Value, json};

use super::MARKUP;
use super::replica::Replica;

/// Creates the connector `calendar` with these users.
pub(super) async fn create(replica: &Replica, users: &[&str]) {
    let issuer = &replica.issuer.url;
    let connector = json!({
        "name": "calendar", "type": "generic-oauth2",
        "refresh": {"token_url": format!("{issuer}/token"), "revoke_url": format!("{issuer}/refusing")},
        "config": {"client_id": "app", "authorization_endpoint": format!("{issuer}/authorize")},
    });
    replica.post("/v1/connectors", connector).await;
    let grant = |(n, user)| json!({"user": user, "refresh_token": format!("imported-{n}")});
    let grants: Vec<Value> = users.iter().enumerate().map(grant).collect();
    let import = "/v1/connectors/calendar/connections:import";
    replica.post(import, json!({"grants": grants})).await;
}

#[tokio::test]
async fn an_editor_manages_a_connector_and_a_user_whose_id_stays_text() {
    let replica = Replica::start().await;
    let (issuer, admin) = (&replica.issuer, replica.admin().await);
    let catalogue = admin
        .get(&admin.get("/connectors").await.target("New connector"))
        .await;
    // It offers the types that have a login or one static key. Datadog needs two keys.
    catalogue.shows(200, "Anthropic");
    assert!(!catalogue.shows(200, "Slack").text().contains("Datadog"));
    let (token_url, page) = (
        format!("{}/token", issuer.url),
        format!("{}/authorize", issuer.url),
    );
    let values = [
        ("name", "calendar"),
        ("token_url", &token_url),
        ("config.authorization_endpoint", &page),
        ("material.client_id", "app"),
        ("secret.client_secret", "first-secret"),
        ("scopes", "events"),
    ];
    let page = admin
        .submit(&catalogue.target("Any OAuth 2.0 issuer"), &values)
        .await;
    page.shows(200, "Nobody has connected yet");

    let link = admin
        .submit(&page.target("New link"), &[("user", MARKUP)])
        .await;
    let last = replica
        .stranger()
        .get(&link.shows(200, MARKUP).secret())
        .await;
    let confirmation = last.between("<code id=\"confirmation\">", "</code>");
    let values = [("user", MARKUP), ("secret.confirmation", confirmation)];
    let listed = admin.submit(&page.target("Confirm a login"), &values).await;
    listed.shows(200, &format!("Connected {MARKUP}"));
    let row = listed
        .between("<td class=\"name\"><a href=\"", "\"")
        .replace("&#38;", "&");
    let user = admin.get(&row).await;
    let values = [("name", "box"), ("providers", "calendar"), ("user", MARKUP)];
    let sandbox = admin.submit("/sandbox/new", &values).await;
    let question = admin.get(&user.target("Delete …")).await;
    let audit = admin.get(&user.target("Audit trail")).await;
    let (overview, sandboxes) = (admin.get("/").await, admin.get("/sandboxes").await);
    for page in [
        &link, &listed, &user, &sandbox, &sandboxes, &question, &audit, &overview,
    ] {
        assert!(
            !page.shows(200, MARKUP).html.contains("<i "),
            "{}",
            page.url
        );
    }
    // Neither the connector nor a connection is among the providers.
    overview.shows(200, "No credentials yet");
    admin.get("/providers").await.shows(200, "No providers");

    let values = [
        ("secret.client_secret", "second-secret"),
        ("add_return_to", "https://app.example/done"),
    ];
    let saved = admin.submit(&page.target("Settings"), &values).await;
    assert!(
        !saved
            .shows(200, "https://app.example/done")
            .html
            .contains("-secret")
    );
    admin
        .submit(&user.target("Mint now …"), &[])
        .await
        .shows(200, "Minted a new token");
    assert_eq!(
        issuer.requests.lock().unwrap().last().unwrap()["client_secret"],
        "second-secret"
    );

    admin
        .submit(&page.target("New client"), &[("name", "app")])
        .await
        .shows(200, "calendar?user=USER");
    assert_eq!(
        replica.get("/v1/clients/app").await["client"]["connector"],
        "calendar"
    );
    admin
        .get("/clients")
        .await
        .shows(200, "app users of connector calendar");

    admin
        .send(&question, &[])
        .await
        .shows(200, "Nobody has connected yet");
    admin
        .submit(&page.target("Delete …"), &[])
        .await
        .shows(409, "calendar");
    assert!(replica.exists("/v1/connectors/calendar").await);
}

#[tokio::test]
async fn users_are_listed_in_pages_and_their_connector_is_deleted_only_by_its_name() {
    let replica = Replica::start().await;
    let users: Vec<String> = (0..60).map(|n| format!("u-{n:02}@example.com")).collect();
    create(&replica, &Vec::from_iter(users.iter().map(String::as_str))).await;
    let admin = replica.admin().await;
    let first = admin.get("/connector?connector=calendar").await;
    let second = admin.get(&first.shows(200, "All 60").target("Next")).await;
    let both = first.text() + &second.text();
    assert!(
        users.iter().all(|user| both.matches(user).count() == 1),
        "{both}"
    );
    assert!(!second.html.contains(">Next<"));
    let count = async |query: &str| {
        let page = admin
            .get(&format!("/connector?connector=calendar&{query}"))
            .await;
        page.html.matches("<td class=\"name\">").count()
    };
    assert_eq!(
        (count("q=u-5").await, count("show=problems").await),
        (10, 0)
    );

    *replica.issuer.refusal.lock().unwrap() = Some("invalid_grant");
    let mint = "/connection/rotate?connector=calendar&user=u-57@example.com";
    admin
        .submit(mint, &[])
        .await
        .shows(200, "needs-reauthorization");
    assert_eq!(count("show=problems").await, 1);
    admin.get("/connectors").await.shows(200, "60 1 0");
    admin
        .get("/")
        .await
        .shows(200, "1 of 60 users have to log in again");

    let question = admin.get(&first.target("Delete …")).await;
    admin
        .send(&question, &[])
        .await
        .shows(400, "must not be empty");
    admin
        .send(&question, &[("name", "other")])
        .await
        .shows(400, "has to be calendar");
    assert_eq!(count("q=u-5").await, 10);
    admin
        .send(&question, &[("name", "calendar")])
        .await
        .shows(200, "Deleted connector calendar");
    assert!(!replica.exists("/v1/connectors/calendar").await);
}

#[tokio::test]
async fn the_page_of_a_connector_shows_that_its_new_secret_was_rejected() {
    let replica = Replica::start().await;
    create(&replica, &["ann"]).await;
    let admin = replica.admin().await;
    let path = "/connector?workspace=default&connector=calendar";
    let settings = admin.get(path).await.target("Settings");

    admin
        .submit(&settings, &[("secret.client_secret", "wrong-secret")])
        .await;

    admin
        .get(path)
        .await
        .shows(200, "The last change was rejected")
        .shows(200, "invalid_client");
}
