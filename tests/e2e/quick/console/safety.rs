//! TLS, sessions, CSRF and roles.

use evermint_harness::{free_port, run_with_input};
use reqwest::header::{COOKIE, ORIGIN, SET_COOKIE};
use serde_json::json;

use super::connectors;
use super::replica::{ADMIN_TOKEN, Replica, serve};

type Values<'a> = &'a [(&'a str, &'a str)];

#[test]
fn a_replica_does_not_start_with_a_reachable_console_that_lacks_tls_or_a_login() {
    let tls = ["--console-tls-cert=cert", "--console-tls-key=key"];
    let api_tls = ["--api-tls-cert=cert", "--api-tls-key=key"];
    for (settings, code, problem) in [
        (&["--admin-token-file=token"][..], 1, "would have no TLS"),
        (&tls, 1, "would have no authentication"),
        (&api_tls, 1, "would have no authentication"),
        (&tls[..1], 2, "belong together"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (mut command, _) = serve(dir.path());
        command.arg(format!("--console-listen=127.0.0.1:{}", free_port()));
        run_with_input(command.args(settings), "").fails_with(code, problem);
    }
}

#[tokio::test]
async fn the_console_with_tls_has_secure_cookies_and_refuses_forms_of_other_sites() {
    let replica = Replica::start().await;
    let (http, console, browser) = (&replica.http, &replica.console, replica.stranger());
    for page in [
        "/",
        "/providers",
        "/connectors",
        "/sandboxes",
        "/clients",
        "/audit",
        "/plots",
        "/secret",
    ] {
        assert_eq!(browser.get(page).await.url.path(), "/login", "{page}");
    }
    let sent = browser.post("/sandbox/new", &[("name", "box")]).await;
    assert_eq!(sent.url.path(), "/login");
    assert_eq!(browser.get("/metrics").await.status, 404);
    let plain = http.get(console.replace("https:", "http:")).send().await;
    assert!(plain.is_err(), "{plain:?}");

    let login = http
        .post(format!("{console}/login"))
        .header(ORIGIN, console);
    let entered = browser.load(login.form(&[("token", ADMIN_TOKEN)])).await;
    let cookie = entered.headers[SET_COOKIE].to_str().unwrap();
    assert!(cookie.starts_with("__Host-"), "{cookie}");
    assert!(
        cookie.ends_with("; Secure; Path=/; HttpOnly; SameSite=Lax"),
        "{cookie}"
    );
    let page = browser.get("/").await;
    page.shows(200, "admin-token:admin");
    for (name, part) in [
        ("content-security-policy", "default-src 'none'"),
        ("content-security-policy", "frame-ancestors 'none'"),
        ("strict-transport-security", "max-age="),
        ("cache-control", "no-store"),
    ] {
        assert!(
            page.headers[name].to_str().unwrap().contains(part),
            "{name}"
        );
    }
    // The session is unknown to the listener without TLS.
    let session = cookie.split(['=', ';']).nth(1).unwrap();
    let port = replica.local.rsplit(':').next().unwrap();
    let local = http
        .get(&replica.local)
        .header(COOKIE, format!("evermint-{port}={session}"));
    assert_eq!(local.send().await.unwrap().status(), 303);

    let downgraded = console.replace("https:", "http:");
    for origin in [
        None,
        Some("null"),
        Some("https://console.example"),
        Some(&downgraded),
    ] {
        for path in ["/sandbox/new", "/logout"] {
            let mut request = http
                .post(format!("{console}{path}"))
                .form(&[("name", "box")]);
            if let Some(origin) = origin {
                request = request.header(ORIGIN, origin);
            }
            browser.load(request).await.shows(403, "another site");
        }
    }
    browser
        .get("/sandbox/new?name=box")
        .await
        .shows(200, "New sandbox");
    assert!(!replica.exists("/v1/sandboxes/box").await);

    browser.post("/logout", &[]).await;
    assert_eq!(browser.get("/").await.url.path(), "/login");
}

#[tokio::test]
async fn each_page_and_form_needs_the_role_of_its_api_method() {
    let replica = Replica::start().await;
    replica.provider("default", "crm").await;
    replica.provider("team", "wiki").await;
    connectors::create(&replica, &["u-1"]).await;
    let sandbox = json!({"name": "box", "providers": ["crm"]});
    replica.post("/v1/sandboxes", sandbox).await;
    let client = json!({"name": "ci", "credentials": ["crm"]});
    replica.post("/v1/clients", client).await;
    let (admin, reader) = (replica.admin().await, replica.operator("reader").await);
    let (maintainer, other) = (
        replica.operator("maintainer").await,
        replica.operator("other").await,
    );

    for (page, name) in [
        ("/provider?provider=crm", "crm"),
        ("/credential?provider=crm&key=KEY", "crm"),
        ("/sandbox?sandbox=box", "box"),
        ("/client?client=ci", "ci"),
        ("/connector?connector=calendar", "u-1"),
        ("/connection?connector=calendar&user=u-1", "u-1"),
    ] {
        let shown = reader.get(page).await;
        assert!(!shown.shows(200, name).text().contains("Delete"), "{page}");
        other
            .get(page)
            .await
            .shows(403, "required in workspace default");
    }
    for (list, name) in [
        ("/", "crm"),
        ("/providers", "crm"),
        ("/sandboxes", "crm"),
        ("/clients", "crm"),
        ("/connectors", "calendar"),
    ] {
        assert!(
            !reader
                .get(list)
                .await
                .shows(200, name)
                .text()
                .contains("wiki"),
            "{list}"
        );
        assert!(
            !other
                .get(list)
                .await
                .shows(200, "oidc:other")
                .text()
                .contains(name),
            "{list}"
        );
    }
    let own = other.get("/sandboxes").await.target("New sandbox");
    other
        .submit(&own, &[("name", "own"), ("providers", "wiki")])
        .await
        .shows(200, "Created");

    // The forms are those that the admin gets: only the API stands in the way.
    let name = [("name", "new")];
    let forms: [(&str, Values, bool); 17] = [
        (
            "/provider/new?type=openai",
            &[name[0], ("secret.OPENAI_API_KEY", "k")],
            true,
        ),
        ("/provider/edit?provider=crm", &[("secret.KEY", "k")], true),
        ("/provider/delete?provider=crm", &[], true),
        ("/rotate?provider=crm&key=KEY", &[], true),
        ("/sandbox/new", &name, false),
        ("/sandbox/token?sandbox=box", &[], false),
        ("/sandbox/revoke?sandbox=box", &[], false),
        ("/sandbox/attach?sandbox=box&provider=crm", &[], false),
        ("/sandbox/detach?sandbox=box&provider=crm", &[], false),
        ("/sandbox/delete?sandbox=box", &[], false),
        ("/client/new", &[name[0], ("credentials", "crm")], false),
        (
            "/client/new-backend",
            &[name[0], ("providers", "crm")],
            false,
        ),
        ("/client/edit?client=ci", &[("lifetime_ms", "1h")], false),
        ("/client/rotate?client=ci", &[], false),
        ("/client/delete?client=ci", &[], false),
        (
            "/connector/link?connector=calendar",
            &[("user", "u-2")],
            false,
        ),
        ("/connection/delete?connector=calendar&user=u-1", &[], true),
    ];
    for (form, values, is_for_maintainers) in forms {
        let page = admin.get(form).await;
        let refused = [&reader, &other].into_iter();
        for user in refused.chain((!is_for_maintainers).then_some(&maintainer)) {
            assert_eq!(user.get(form).await.status, 403, "{form}");
            user.send(&page, values).await.shows(403, "required");
        }
    }
    let (form, values, _) = forms[0];
    maintainer
        .submit(form, values)
        .await
        .shows(200, "Added provider new");

    reader.get("/audit").await.shows(403, "in all workspaces");
    let plots = reader.get("/plots").await;
    assert!(
        !plots
            .shows(200, "Time to expiry")
            .html
            .contains("id=\"mints\"")
    );
}

#[tokio::test]
async fn a_form_keeps_its_values_but_not_its_secrets_through_a_new_login() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    let form = admin.get("/provider/new?type=openai").await;
    let token = "another-admin-token-for-tests";
    std::fs::write(replica.dir.path().join("token"), token).unwrap();
    admin.until("/", "Admin token").await;

    let values = [("name", "typed"), ("secret.OPENAI_API_KEY", "typed-secret")];
    let login = admin.send(&form, &values).await;
    let (_, to) = login.url.query_pairs().next().unwrap();
    assert!(!to.contains("typed"), "{to}");
    let again = admin.post("/login", &[("token", token), ("to", &to)]).await;
    again.shows(200, "nothing was changed");
    assert_eq!(again.fields()["name"], "typed");
    assert!(!again.html.contains("typed-secret"));
    admin
        .send(&again, &values[1..])
        .await
        .shows(200, "Added provider typed");
}

#[tokio::test]
async fn a_form_of_an_unknown_session_keeps_its_values_for_its_own_browser() {
    let replica = Replica::start().await;
    let admin = replica.admin().await;
    let form = admin.get("/sandbox/new").await;

    // As after a restart, the browser has a cookie that the replica does not know.
    admin.post("/logout", &[]).await;
    let login = admin.send(&form, &[("name", "typed")]).await;
    let (_, to) = login.url.query_pairs().next().unwrap();

    let other = replica.admin().await.get(&to).await;
    assert_eq!(other.fields()["name"], "");
    let again = admin
        .post("/login", &[("token", ADMIN_TOKEN), ("to", &to)])
        .await;
    admin
        .send(&again, &[])
        .await
        .shows(200, "Created sandbox typed");
}

#[tokio::test]
async fn an_unknown_address_gets_a_page_with_the_menu() {
    let replica = Replica::start().await;
    let page = replica.admin().await.get("/provders").await;
    assert_eq!(
        page.shows(404, "no such page").target("Providers"),
        "/providers"
    );
}
