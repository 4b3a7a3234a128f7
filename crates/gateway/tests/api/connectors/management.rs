//! Connectors and connections as objects: lists, changes, quotas and deletions.

use evermint_gateway::Bounds;

use super::*;

const CALENDAR: &str = "/v1/connectors/calendar";

#[tokio::test]
async fn a_connector_takes_its_login_page_and_its_keep_alive_from_the_profile() {
    let w = World::start().await;
    for (kind, settings, page, days) in [
        (
            "google-workspace",
            json!({}),
            "https://accounts.google.com/",
            135,
        ),
        ("quickbooks", json!({}), "https://appcenter.intuit.com/", 75),
        (
            "salesforce",
            json!({"domain": "acme"}),
            "https://acme.my.salesforce.com/",
            5,
        ),
    ] {
        let mut config = settings;
        config["client_id"] = json!("id");
        let secret = json!({"client_secret": {"value": "live-secret"}});
        let body = json!({"name": kind, "type": kind, "config": config, "credentials": secret, "scopes": ["s"]});
        let created = done(w.admin(Method::POST, "/v1/connectors", body).await);
        assert!(!created.to_string().contains("live-secret"));
        let connector = &created["connector"];
        assert_eq!(connector["keep_alive_ms"], days * 86_400_000_u64);
        assert_eq!(connector["secret_material"], json!(["client_secret"]));
        assert_eq!(
            connector["redirect_uri"],
            "https://connect.example/connect/callback"
        );
        let path = format!("/v1/connectors/{kind}/links");
        let link = done(w.admin(Method::POST, &path, json!({"user": "ann"})).await);
        let opened = Browser::default()
            .get(&w.harness, link["url"].as_str().unwrap())
            .await;
        assert!(
            opened.location().as_str().starts_with(page),
            "{}",
            opened.location()
        );
    }
    let body = json!({"name": "no", "type": "aws"});
    refused(
        w.admin(Method::POST, "/v1/connectors", body).await,
        400,
        "invalid-argument",
    );
}

#[tokio::test]
async fn a_redirect_selects_the_region_of_one_connection_within_the_bounds_of_the_profile() {
    let connector = v1::CreateConnectorRequest {
        r#type: "zoho".to_owned(),
        config: strings(&[("client_id", "id")]),
        refresh: None,
        ..request("calendar")
    };
    let w = World::with(connector, config()).await;
    let log_in = async |user: &str, server: &str| {
        let mut browser = Browser::default();
        let callback = browser.open(&w.harness, &w.link(user).await).await;
        browser
            .get(
                &w.harness,
                &format!("{callback}&code=good&accounts-server={server}"),
            )
            .await
    };
    log_in("eve", "https://other.example")
        .await
        .is_refusal("was discarded");
    for (user, host) in [("ann", "accounts.zoho.eu"), ("bob", "accounts.zoho.com")] {
        let returned = log_in(user, &format!("https://{host}")).await;
        let confirmed = done(
            w.confirm(user, &returned.parameters()["confirmation"])
                .await,
        );
        let state = w.harness.cluster.committed();
        let id: evermint_core::id::ProviderId = confirmed["connection"]["id"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap();
        let credential = state.sole_credential(&state.providers[&id]).unwrap();
        let config = &credential.refresh.as_ref().unwrap().config;
        assert_eq!(config.token_url, format!("https://{host}/oauth/v2/token"));
        assert!(config.fixed_urls.contains(&config.token_url));
    }
}

#[tokio::test]
async fn connections_are_listed_by_user_and_in_no_list_of_providers() {
    let w = World::start().await;
    let users = ["a/b:c", "ann", "anna", "bob", "zoë@app.example"];
    assert_eq!(done(w.import(&users).await)["imported"], 5);
    assert_eq!(done(w.import(&["ann", "new"]).await)["skipped"], 1);
    w.issuer.refuse_all(true);
    refused(w.read("bob").await, 409, "login-required");
    let list = async |query: &str| {
        let (mut users, mut token) = (Vec::new(), String::new());
        loop {
            let path = format!("{CALENDAR}/connections?page_size=2&page_token={token}&{query}");
            let page = done(w.by(&w.app, Method::GET, &path, Value::Null).await);
            let rows = page["connections"].as_array().unwrap().iter();
            users.extend(rows.map(|row| row["user"].as_str().unwrap().to_owned()));
            token = page["next_page_token"].as_str().unwrap().to_owned();
            if token.is_empty() {
                return users;
            }
        }
    };
    assert_eq!(
        list("").await,
        ["a/b:c", "ann", "anna", "bob", "new", "zoë@app.example"]
    );
    assert_eq!(list("user_prefix=an").await, ["ann", "anna"]);
    assert_eq!(list("problems=true").await, ["bob"]);
    // RFC 3986 §3.3 allows a colon in a segment.
    for user in ["a%2Fb%3Ac", "a%2Fb:c"] {
        let path = format!("{CALENDAR}/connections/{user}");
        done(w.by(&w.app, Method::GET, &path, Value::Null).await);
    }

    let get = async |path: &str| done(w.admin(Method::GET, path, Value::Null).await);
    let connector = &get(CALENDAR).await["connector"];
    assert_eq!(
        (
            &connector["connections"],
            &connector["needs_reauthorization"]
        ),
        (&json!(6), &json!(1))
    );
    assert_eq!(get("/v1/providers").await["providers"], json!([]));
    assert_eq!(get("/v1/refreshes").await["refreshes"], json!([]));
    w.sandbox("task", "ann").await;
    let export = get("/v1/resources").await;
    let resources = export["resources"].as_array().unwrap().iter();
    let kinds = Vec::from_iter(resources.map(|resource| resource["kind"].as_str().unwrap()));
    assert_eq!(kinds, ["client", "connector"]);

    // No method of providers reaches a connector.
    let before = w.harness.cluster.committed().providers;
    let declared = json!({"resources": [{"provider": {"name": "calendar", "type": "generic"}}]});
    let applied = done(w.admin(Method::POST, "/v1/resources:apply", declared).await);
    assert_eq!(applied["results"][0]["action"], "ACTION_FAILED");
    assert_eq!(
        done(
            w.admin(Method::DELETE, "/v1/providers/calendar", Value::Null)
                .await
        )["deleted"],
        false
    );
    refused(
        w.admin(Method::POST, "/v1/providers/calendar:rotate", json!({}))
            .await,
        404,
        "not-found",
    );
    assert_eq!(w.harness.cluster.committed().providers, before);
}

#[tokio::test]
async fn connections_have_a_quota_of_their_own_and_a_bad_import_stores_nothing() {
    let bounds = Bounds {
        users: 3,
        providers: 2,
        credentials: 2,
        ..Bounds::default()
    };
    let w = World::with(request("calendar"), Config { bounds, ..config() }).await;
    let path = format!("{CALENDAR}/connections:import");
    for second in [
        json!({"user": " b", "refresh_token": "2"}),
        json!({"user": "b", "refresh_token": ""}),
        json!({"user": "b", "refresh_token": "1"}),
        json!({"user": "b", "refresh_token": "authorization-code?code=x"}),
        json!({"user": "b", "refresh_token": "2", "config": {"base_url": "https://other.example"}}),
    ] {
        let grants = json!({"grants": [{"user": "a", "refresh_token": "1"}, second]});
        refused(
            w.admin(Method::POST, &path, grants).await,
            400,
            "invalid-argument",
        );
    }
    assert_eq!(done(w.import(&["a", "b", "c"]).await)["imported"], 3);
    refused(w.import(&["d"]).await, 429, "workspace-full");
    refused(w.connect("d", "good").await, 429, "workspace-full");
    done(w.connect("a", "good").await);
    let provider = json!({"name": "p", "type": "generic", "credentials": {"KEY": {"value": "v"}}});
    done(w.admin(Method::POST, "/v1/providers", provider).await);
}

#[tokio::test]
async fn an_import_that_does_not_fit_into_the_log_has_to_be_split() {
    let w = World::start().await;
    let path = format!("{CALENDAR}/connections:import");
    let import = |count| {
        let grant = |n| json!({"user": format!("u{n}"), "refresh_token": format!("{n:w<3000}")});
        w.admin(
            Method::POST,
            &path,
            json!({"grants": Vec::from_iter((0..count).map(grant))}),
        )
    };

    refused(import(500).await, 400, "invalid-argument");
    assert_eq!(done(import(250).await)["imported"], 250);
}

#[tokio::test]
async fn a_deletion_revokes_the_grant_with_the_newest_secret_and_loses_none_in_vain() {
    let w = World::start().await;
    done(w.import(&["ann", "bob", "eve"]).await);
    let other = json!({"config": {"client_id": "another-app"}});
    refused(
        w.admin(Method::PATCH, CALENDAR, other).await,
        409,
        "failed-precondition",
    );
    let secret = json!({"credentials": {"client_secret": {"value": "newest"}}});
    done(w.admin(Method::PATCH, CALENDAR, secret).await);
    let deleted = done(
        w.by(
            &w.app,
            Method::DELETE,
            &format!("{CALENDAR}/connections/ann"),
            Value::Null,
        )
        .await,
    );
    assert_eq!(
        (&deleted["deleted"], &deleted["revoking"]),
        (&json!(true), &json!(true))
    );
    refused(w.read("ann").await, 409, "login-required");

    let all = format!("{CALENDAR}?delete_connections=true");
    refused(
        w.admin(Method::DELETE, &all, Value::Null).await,
        409,
        "in-use",
    );
    done(
        w.admin(Method::DELETE, "/v1/clients/calendar", Value::Null)
            .await,
    );
    refused(
        w.admin(Method::DELETE, CALENDAR, Value::Null).await,
        409,
        "in-use",
    );
    assert_eq!(w.harness.cluster.committed().connection_count(), 2);
    assert_eq!(
        done(w.admin(Method::DELETE, &all, Value::Null).await)["deleted"],
        true
    );

    let state = w.harness.cluster.committed();
    assert!(state.providers.is_empty() && state.credentials.is_empty());
    let sent = state.revocations.values().map(|revocation| {
        ["refresh_token", "client_secret"].map(|name| {
            let context = Context::material(&revocation.id.credential, name);
            let opened = w
                .harness
                .cluster
                .keyring()
                .open(&context, &revocation.work().unwrap().material[name]);
            opened.unwrap().expose_str().unwrap().to_owned()
        })
    });
    let mut sent: Vec<_> = sent.collect();
    sent.sort();
    assert_eq!(
        sent,
        [
            ["rt-ann", "newest"],
            ["rt-bob", "newest"],
            ["rt-eve", "newest"]
        ]
    );
}
