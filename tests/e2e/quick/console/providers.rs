//! The catalogue, the forms of providers, refresh settings and logins.

use std::collections::BTreeSet;

use serde_json::json;

use super::MARKUP;
use super::replica::Replica;

#[tokio::test]
async fn each_way_of_each_service_in_the_catalogue_has_a_form() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    let catalogue = admin.get("/provider/catalogue").await;
    for profile in evermint_profiles::catalog().builtin() {
        let link = format!("/provider/new?workspace=default&#38;type={}\"", profile.id);
        assert!(catalogue.html.contains(&link), "{link}");
        let specs = profile.credentials.iter().flat_map(|c| &c.refresh);
        let ways = specs.map(|spec| spec.strategy.as_str());
        for way in ways.chain(["login", "static"]) {
            let form = admin
                .get(&format!("/provider/new?type={}&way={way}", profile.id))
                .await;
            // Two fields with one name would be sent as one value.
            let ids = form.shows(200, "Name").html.split(" id=\"").skip(1);
            let ids: Vec<&str> = ids.filter_map(|rest| rest.split('"').next()).collect();
            assert_eq!(
                BTreeSet::from_iter(&ids).len(),
                ids.len(),
                "{}: {ids:?}",
                form.url
            );
        }
    }
    let found = admin.get("/provider/catalogue?q=vertex").await;
    assert!(
        !found
            .shows(200, "Google Vertex AI")
            .text()
            .contains("Slack")
    );
}

#[tokio::test]
async fn a_provider_is_added_changed_and_deleted_and_its_secrets_never_return() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    let token_url = format!("{}/token", replica.issuer.url);
    let last_request = || {
        replica
            .issuer
            .requests
            .lock()
            .unwrap()
            .last()
            .cloned()
            .unwrap()
    };

    let values = [
        ("name", "crm"),
        ("token_url", &token_url),
        ("material.client_id", MARKUP),
        ("secret.client_secret", "a-wrong-secret"),
        ("secret.more-material", "audience=a-hidden-audience"),
        ("scopes", "read write"),
    ];
    let form = "/provider/new?type=generic-oauth2&way=oauth2-client-credentials";
    let refused = admin.submit(form, &values).await;
    refused
        .shows(409, "invalid_client")
        .shows(409, "enter them again");
    assert_eq!(refused.fields()["material.client_id"], MARKUP);
    assert!(
        ["a-wrong-secret", "a-hidden", "<i "]
            .iter()
            .all(|text| !refused.html.contains(text))
    );
    assert!(!replica.exists("/v1/providers/crm").await);

    // A key in a field that is not for secrets does not return either.
    let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let right = ("secret.client_secret", " first-secret\n");
    let misplaced = admin
        .send(&refused, &[right, ("material.client_key_id", &key)])
        .await;
    assert!(
        !misplaced
            .shows(400, "private key")
            .html
            .contains(key.lines().nth(1).unwrap())
    );

    let page = admin.send(&refused, &[right, values[4]]).await;
    page.shows(200, "Added provider crm");
    let history = page.target("ACCESS_TOKEN");
    let credential = admin.until(&history, "generation 1").await;
    let sent = last_request();
    let sent = ["client_id", "client_secret", "scope", "audience"].map(|name| sent[name].as_str());
    assert_eq!(
        sent,
        [MARKUP, "first-secret", "read write", "a-hidden-audience"]
    );

    let settings = credential.target("Refresh settings");
    admin
        .submit(&settings, &[])
        .await
        .shows(200, "Nothing has changed");
    admin
        .submit(&settings, &[("refresh_before_ms", "0")])
        .await
        .shows(400, "Refresh before expiry must be");
    admin
        .submit(&settings, &[("refresh_before_ms", "10m")])
        .await
        .shows(200, "Saved");
    let status = &replica.get("/v1/providers/crm/refreshes").await["refreshes"][0];
    assert!(
        status["refresh_before_ms"].to_string().contains("600000"),
        "{status}"
    );
    assert_eq!(status["scopes"], json!(["read", "write"]));
    assert_eq!(
        admin.get(&settings).await.fields()["refresh_before_ms"],
        "10m"
    );

    let form = admin.get(&page.target("Settings and secrets")).await;
    assert!(!form.html.contains("first-secret"));
    let values = [
        ("secret.client_secret", "second-secret"),
        ("config.API_HOST", "api.example"),
        ("labels", "team=a"),
    ];
    admin
        .send(&form, &values)
        .await
        .shows(200, "api.example")
        .shows(200, "team=a");
    admin.until(&history, "generation 2").await;
    assert_eq!(last_request()["client_secret"], "second-secret");
    admin
        .submit(
            &page.target("Settings and secrets"),
            &[("config.API_HOST", ""), ("labels", "")],
        )
        .await
        .shows(200, "Saved");
    let provider = replica.get("/v1/providers/crm").await.to_string();
    assert!(
        !provider.contains("api.example") && !provider.contains("team"),
        "{provider}"
    );

    let question = admin.get(&page.target("Delete …")).await;
    assert!(replica.exists("/v1/providers/crm").await);
    for _ in 0..2 {
        admin
            .send(&question, &[])
            .await
            .shows(200, "Deleted provider crm");
    }
    assert!(!replica.exists("/v1/providers/crm").await);
}

#[tokio::test]
async fn a_maintainer_adds_a_provider_by_a_login_and_logs_in_again_with_one_click() {
    let replica = Replica::start().await;
    let (issuer, user) = (&replica.issuer, replica.operator("maintainer").await);
    let (token_url, page) = (
        format!("{}/token", issuer.url),
        format!("{}/authorize", issuer.url),
    );
    let values = [
        ("name", "crm"),
        ("token_url", &token_url),
        ("config.authorization_endpoint", &page),
        ("material.client_id", "app"),
        ("secret.client_secret", "app-secret"),
    ];
    let form = "/provider/new?type=generic-oauth2";
    user.get(form)
        .await
        .shows(200, &format!("{}/connect/callback", replica.api));
    let page = user.submit(form, &values).await;
    page.shows(200, "Provider crm has a fresh token");
    user.submit(form, &values).await.shows(400, "Name is taken");

    let settings = "/credential/refresh?provider=crm&key=ACCESS_TOKEN";
    let grace = [("replay", "grace"), ("replay.grace_ms", "30s")];
    user.submit(settings, &grace).await.shows(200, "Saved");
    let kept = user.get(settings).await.fields();
    assert!(
        grace.iter().all(|(name, value)| kept[*name] == *value),
        "{kept:?}"
    );

    *issuer.refusal.lock().unwrap() = Some("invalid_grant");
    user.submit("/rotate?provider=crm&key=ACCESS_TOKEN", &[])
        .await
        .shows(200, "Requested a mint");
    let overview = user.until("/", "needs-reauthorization").await;
    let reader = replica.operator("reader").await;
    assert!(!reader.get("/").await.text().contains("Log in again"));
    let button = overview.target("Log in again");
    reader.post(&button, &[]).await.shows(403, "required");
    *issuer.refusal.lock().unwrap() = None;
    user.post(&button, &[])
        .await
        .shows(200, "Provider crm has a fresh token");

    let returned = "/provider/connected?provider=crm";
    user.get(&format!("{returned}&error=access_denied"))
        .await
        .shows(409, "access_denied");
    user.get(&format!("{returned}&error=Call+this+number"))
        .await
        .shows(409, "no reason");
    assert_ne!(
        user.get(&format!("{returned}&confirmation=made-up"))
            .await
            .status,
        200
    );
    let requests = issuer.requests.lock().unwrap();
    let codes = requests
        .iter()
        .filter(|r| r["grant_type"] == "authorization_code");
    let secrets: Vec<_> = codes.map(|request| &request["client_secret"]).collect();
    assert_eq!(secrets, ["app-secret"; 2]);
}

#[tokio::test]
async fn a_new_object_is_created_in_the_typed_workspace() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    let form = "/provider/new?workspace=default&type=openai&way=static";
    let values = |workspace| {
        [
            ("workspace", workspace),
            ("name", "billing"),
            ("secret.OPENAI_API_KEY", "made-up"),
        ]
    };

    admin
        .submit(form, &values("no name"))
        .await
        .shows(400, "Workspace is not valid");
    admin.submit(form, &values("acme")).await.shows(200, "acme");
    admin
        .get("/provider?workspace=acme&provider=billing")
        .await
        .shows(200, "billing");
    admin
        .get("/provider?workspace=default&provider=billing")
        .await
        .shows(404, "not found");

    let typed = [("workspace", "acme"), ("name", "box"), ("switch", "on")];
    let switched = admin.submit("/sandbox/new", &typed).await;
    switched.shows(200, "billing");
    let created = admin.send(&switched, &[("providers", "billing")]).await;
    created.shows(200, "acme").shows(200, "box");
}

#[tokio::test]
async fn a_login_that_fails_at_the_code_exchange_returns_to_its_form() {
    let replica = Replica::start().await;
    let (issuer, admin) = (&replica.issuer.url, replica.admin().await);
    let (token_url, page) = (format!("{issuer}/token"), format!("{issuer}/authorize"));
    let values = [
        ("name", "crm"),
        ("token_url", &token_url),
        ("config.authorization_endpoint", &page),
        ("material.client_id", "app"),
        ("secret.client_secret", "a-wrong-secret"),
    ];

    let form = admin
        .submit("/provider/new?type=generic-oauth2", &values)
        .await;
    assert!(!form.shows(200, "invalid_client").html.contains("a-wrong"));

    let added = admin
        .send(&form, &[("secret.client_secret", "app-secret")])
        .await;
    added.shows(200, "Provider crm has a fresh token");
}
