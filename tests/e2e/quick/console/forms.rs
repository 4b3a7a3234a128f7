//! The forms of sandboxes and clients, and what holds for all forms.

use futures::future::join_all;
use serde_json::json;

use super::MARKUP;
use super::replica::Replica;

#[tokio::test]
async fn an_editor_manages_a_sandbox() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    replica.provider("default", "crm").await;
    let openai =
        json!({"name": "llm", "type": "openai", "credentials": {"OPENAI_API_KEY": {"value": "k"}}});
    replica.post("/v1/providers", openai).await;
    let stored = async || replica.get("/v1/sandboxes/box").await["sandbox"].take();

    let values = [("name", MARKUP), ("providers", "crm"), ("ttl_ms", "2h")];
    let refused = admin.submit("/sandbox/new", &values).await;
    assert!(refused.shows(400, "Name").html.contains("aria-invalid"));
    assert!(!refused.html.contains("<i "));
    let kept = refused.fields();
    assert!(
        values.iter().all(|(name, value)| kept[*name] == *value),
        "{kept:?}"
    );
    let refused = admin
        .send(&refused, &[("name", "box"), ("ttl_ms", "soon")])
        .await;
    refused.shows(400, "Time to live is not a duration");
    let page = admin.send(&refused, &[("ttl_ms", "2h")]).await;
    page.shows(200, "Created sandbox box");
    assert_eq!(stored().await["providers"], json!(["crm"]));
    admin
        .submit("/sandbox/new", &[("name", "box")])
        .await
        .shows(409, "exists");

    let terms = [
        ("attachment.access", "read-only"),
        ("attachment.rules", "POST /v1/a\r\nPOST /v1/b"),
    ];
    let mistyped = [("attachment.rules", "POST /v1/a\r\neverything")];
    let refused = admin.submit(&page.target("Attach"), &mistyped).await;
    let at_field = refused.between("id=\"about-attachment.rules\"", "</small>");
    assert!(
        at_field.contains("Allowed requests: entry 2 "),
        "{at_field}"
    );

    let page = admin.submit(&page.target("Attach"), &terms).await;
    page.shows(200, "Attached llm");
    let change = "/sandbox/attach?sandbox=box&provider=llm";
    let renamed = [("attachment.variables", "OPENAI_API_KEY=WORK_KEY")];
    admin.submit(change, &renamed).await.shows(200, "Saved");
    let terms = &stored().await["attachments"][0];
    assert_eq!(terms["access"], "read-only");
    assert_eq!(terms["rules"], json!(["POST /v1/a", "POST /v1/b"]));
    assert_eq!(terms["variables"], json!({"OPENAI_API_KEY": "WORK_KEY"}));

    let token = admin.submit(&page.target("New token"), &[]).await.secret();
    let read = async || {
        let request = replica.http.get(format!("{}/v1/token/crm", replica.api));
        request.bearer_auth(&token).send().await.unwrap().status()
    };
    let question = admin.get(&page.target("Revoke tokens …")).await;
    assert_eq!(read().await, 200);
    admin.send(&question, &[]).await.shows(200, "Revoked");
    assert_eq!(read().await, 401);

    admin
        .submit(&page.target("Detach …"), &[])
        .await
        .shows(200, "Detached crm");
    assert_eq!(stored().await["providers"], json!(["llm"]));

    // The question was about another sandbox with this name.
    let stale = admin.get(&page.target("Delete …")).await;
    admin
        .submit(&page.target("Delete …"), &[])
        .await
        .shows(200, "Deleted sandbox box");
    assert!(!replica.exists("/v1/sandboxes/box").await);
    replica.post("/v1/sandboxes", json!({"name": "box"})).await;
    admin
        .send(&stale, &[])
        .await
        .shows(409, "changed or replaced");
    assert!(replica.exists("/v1/sandboxes/box").await);
}

#[tokio::test]
async fn a_new_secret_is_shown_once_however_often_its_form_is_sent() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    replica.provider("default", "crm").await;
    replica.provider("default", "wiki").await;
    let stored = async || replica.get("/v1/clients/ci").await["client"].take();

    let form = admin.get("/client/new").await;
    let values = [("name", "ci"), ("credentials", "crm")];
    let shown = admin.send(&form, &values).await;
    let (first, id) = (shown.secret(), stored().await["id"].take());
    let id = id.as_str().unwrap();
    shown.shows(200, id);
    admin.get(shown.url.as_str()).await.shows(410, "only once");
    admin.send(&form, &values).await.shows(410, "only once");
    let read = async |secret: &str, provider: &str| {
        let request = replica
            .http
            .get(format!("{}/v1/token/{provider}", replica.api));
        let answer = request.basic_auth(id, Some(secret)).send().await;
        answer.unwrap().status().is_success()
    };
    assert!(read(&first, "crm").await);

    let form = admin.get("/client/rotate?client=ci").await;
    let mut pages = join_all([(); 4].map(|()| admin.send(&form, &[]))).await;
    pages.sort_by_key(|page| page.status);
    let statuses: Vec<u16> = pages.iter().map(|page| page.status).collect();
    assert_eq!(statuses, [200, 410, 410, 410]);
    let second = pages[0].secret();
    assert!(read(&first, "crm").await && read(&second, "crm").await);

    // Whoever has lost a new secret rotates again, and the secret in use lasts.
    let rotate = "/client/rotate?client=ci";
    admin
        .submit(rotate, &[("keep_old_ms", "")])
        .await
        .shows(400, "must not be empty");
    admin.submit(rotate, &[]).await.secret();
    assert!(read(&first, "crm").await);

    let (form, stale) = (
        admin.get("/client/edit?client=ci").await,
        admin.get("/client/edit?client=ci").await,
    );
    let values = [("add_credentials", "wiki"), ("add_networks", "127.0.0.0/8")];
    let page = admin.send(&form, &values).await;
    assert!(!page.shows(200, "127.0.0.0/8").html.contains(&second));
    assert!(read(&second, "wiki").await && !read(&second, "crm").await);
    admin
        .send(&stale, &[("lifetime_ms", "1h")])
        .await
        .shows(409, "changed or replaced");
    assert_eq!(stored().await["credentials"], json!(["wiki"]));

    admin
        .submit(&page.target("Delete …"), &[])
        .await
        .shows(200, "Deleted client ci");
    assert!(!read(&second, "wiki").await);
    let log = std::fs::read_to_string(replica.dir.path().join("log")).unwrap();
    assert!(!log.contains(&first) && !log.contains(&second));
}

#[tokio::test]
async fn a_long_list_has_pages_and_a_search() {
    let replica = Replica::start().await;
    let create = |n| replica.post("/v1/sandboxes", json!({"name": format!("task-{n:03}")}));
    join_all((0..105).map(create)).await;
    let admin = replica.admin().await;
    let first = admin.get("/sandboxes").await;
    assert_eq!(first.text().matches("task-").count(), 100);
    let second = admin.get(&first.target("Next")).await;
    let both = first.text() + &second.text();
    assert!((0..105).all(|n| both.matches(&format!("task-{n:03}")).count() == 1));
    let found = admin.get("/sandboxes?q=TASK-10").await;
    assert_eq!(found.text().matches("task-").count(), 5);
    let ended = admin.get("/sandboxes?q=ended").await;
    let calls = ended.target("Calls of an earlier sandbox with this name");
    assert_eq!(calls, "/calls?workspace=default&sandbox=ended");
}

#[tokio::test]
async fn a_narrowing_that_risks_the_grant_is_refused() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    let provider = json!({
        "name": "crm", "type": "generic-oauth2", "config": {"client_id": "app"},
        "credentials": {"refresh_token": {"value": "first"}},
        "refresh": {"token_url": format!("{}/token", replica.issuer.url), "scopes": ["read", "write"]},
    });
    replica.post("/v1/providers", provider).await;
    let page = admin.submit("/sandbox/new", &[("name", "box")]).await;
    let terms = [("attachment.narrow", "scope=read")];
    let page = admin.submit(&page.target("Attach"), &terms).await;
    page.shows(400, "narrow the whole grant");
}

#[tokio::test]
async fn a_backend_is_created_and_changed_without_becoming_a_reader() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    replica.provider("default", "crm").await;
    replica.provider("default", "wiki").await;

    let values = [("name", "app"), ("providers", "crm")];
    admin
        .submit("/client/new-backend", &values)
        .await
        .shows(200, "EVERMINT_CLIENT_SECRET");
    let changed = admin
        .submit("/client/edit?client=app", &[("add_credentials", "wiki")])
        .await;
    changed.shows(200, "nothing; attaches provider wiki");

    let stored = replica.get("/v1/clients/app").await["client"].take();
    assert_eq!(stored["backend"]["providers"], serde_json::json!(["wiki"]));
    assert!(
        stored["credentials"].as_array().is_none_or(Vec::is_empty),
        "{stored}"
    );
}

#[tokio::test]
async fn a_search_examines_a_limited_number_of_sandboxes_and_finds_a_whole_name_at_once() {
    let replica = Replica::start().await;
    let create = |n| replica.post("/v1/sandboxes", json!({"name": format!("task-{n}")}));
    for batch in 0..20 {
        join_all((batch * 100..(batch + 1) * 100).map(create)).await;
    }
    replica
        .post("/v1/sandboxes", json!({"name": "the-newest"}))
        .await;
    let admin = replica.admin().await;

    let first = admin.get("/sandboxes?q=newest").await;
    first.shows(200, "Only 2000 sandboxes were searched");
    admin.get(&first.target("Next")).await.target("the-newest");
    admin
        .get("/sandboxes?q=the-newest")
        .await
        .target("the-newest");
}

#[tokio::test]
async fn a_form_that_is_sent_again_keeps_what_somebody_else_has_changed() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    replica.provider("default", "crm").await;
    let settings = "/provider/edit?provider=crm";
    let form = admin.get(settings).await;
    admin
        .submit(settings, &[("labels", "team=a")])
        .await
        .shows(200, "Saved");

    let key = [("secret.KEY", "a-new-key")];
    let refused = admin.send(&form, &key).await;
    refused.shows(409, "Somebody has changed this");
    admin.send(&refused, &key).await.shows(200, "Saved");

    let stored = replica.get("/v1/providers/crm").await;
    assert_eq!(stored["provider"]["labels"], json!({"team": "a"}));
}
