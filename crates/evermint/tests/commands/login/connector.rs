//! `evermint connector`, and the sandboxes, clients and helpers of its users.

use reqwest::Url;
use serde_json::{Value, json};

use super::browser::Browser;
use super::service::{Request, Service, answer};
use crate::test_env::{CommandResult, TestEnv, run_with_input};

const APP: &str = "https://app.example/done";
const ALICE: &str = "alice+1@example.com";

/// A replica with the connector `calendar`, and its issuer.
pub(super) struct App {
    pub(super) env: TestEnv,
    pub(super) service: Service,
}

impl App {
    pub(super) async fn start() -> Self {
        let play = |request: &Request| match request.path.as_str() {
            "/revoke" => Some(answer(200, &json!({}))),
            _ if request.get("client_secret") == "typo" => {
                Some(answer(401, &json!({"error": "invalid_client"})))
            }
            _ if request.get("refresh_token") == "dead" => {
                Some(answer(400, &json!({"error": "invalid_grant"})))
            }
            _ => None,
        };
        let app = Self {
            env: TestEnv::start().await,
            service: Service::start(play).await,
        };
        app.env.write("secret.txt", "first-secret\n");
        let created = app.run_ok(
            "connector create calendar --type generic-oauth2 --config client_id=app --credential client_secret=@secret.txt \
             --authorization-endpoint URL/authorize --token-url URL/token --revoke-url URL/revoke --scope read",
        );
        assert!(created.err.contains("/connect/callback"), "{created:#?}");
        assert!(!created.out.contains("first-secret"), "{created:#?}");
        app
    }

    /// `URL/` in `line` stands for the issuer. Without the slash, the placeholder could occur in a
    /// random confirmation.
    pub(super) fn run(&self, line: &str) -> CommandResult {
        let line = line.replace("URL/", &format!("{}/", self.service.url));
        self.env.run(&line.split_whitespace().collect::<Vec<_>>())
    }

    #[track_caller]
    pub(super) fn run_ok(&self, line: &str) -> CommandResult {
        let ran = self.run(line);
        assert_eq!(ran.code, Some(0), "{line}: {ran:#?}");
        ran
    }

    #[track_caller]
    pub(super) fn fails(&self, line: &str, words: &str) {
        let ran = self.run(line);
        assert!(
            ran.code != Some(0) && ran.err.contains(words),
            "{line}: {ran:#?}"
        );
    }

    #[track_caller]
    pub(super) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run_ok(&format!("{line} -o=json")).out).unwrap()
    }

    pub(super) fn link(&self, user: &str, options: &str) -> Url {
        let link = self.run_ok(&format!(
            "connector link calendar --user {user} --return-to {APP} {options}"
        ));
        link.out.trim().parse().unwrap()
    }

    pub(super) async fn connect(&self, user: &str) {
        let returned = Browser::default()
            .follow(&self.link(user, ""))
            .await
            .unwrap();
        self.run_ok(&format!(
            "connector confirm calendar --user {user} {returned}"
        ));
    }

    fn users(&self) -> Vec<Value> {
        let listed = self.json("connector connections calendar");
        let all = listed["connections"].as_array().unwrap();
        all.iter().map(|c| c["user"].clone()).collect()
    }

    fn bundle(&self, sandbox: &str) -> Value {
        self.json(&format!("sandbox bundle {sandbox} --reveal --consistent"))
    }

    /// Reads `/v1/token/PATH` as this client.
    pub(super) async fn read(&self, client: &Value, path: &str) -> (u16, String) {
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let request = http.get(format!("{}/v1/token/{path}", self.env.url));
        let (id, secret) = (
            client["client_id"].as_str(),
            client["client_secret"].as_str(),
        );
        let answer = request
            .basic_auth(id.unwrap(), secret)
            .send()
            .await
            .unwrap();
        (
            answer.status().as_u16(),
            answer.text().await.unwrap().trim().to_owned(),
        )
    }
}

fn token_in(bundle: &Value) -> Option<&str> {
    bundle["credentials"][0]["token"]["values"]["ACCESS_TOKEN"].as_str()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_sandbox_gets_the_token_of_its_user_from_the_login_until_the_disconnect() {
    let app = App::start().await;
    app.run_ok(&format!(
        "sandbox create a --user {ALICE} --provider calendar"
    ));
    app.run_ok("sandbox create b --user bob --provider calendar");
    assert!(app.run_ok("sandbox get a").out.contains(ALICE));
    let before = app.bundle("a");
    assert_eq!(
        (token_in(&before), &before["logins"][0]["grant"]),
        (None, &json!("missing"))
    );

    app.connect(ALICE).await;
    let after = app.bundle("a");
    assert!(token_in(&after).is_some(), "{after}");
    assert_eq!(token_in(&app.bundle("b")), None);
    app.connect("bob").await;
    assert!(token_in(&app.bundle("b")).is_some_and(|bobs| Some(bobs) != token_in(&after)));
    assert_eq!(app.users(), [ALICE, "bob"]);
    assert!(
        app.run_ok("connector get calendar --user bob")
            .out
            .contains("fresh")
    );

    app.run_ok(&format!(
        "connector disconnect calendar --user {ALICE} --wait"
    ));
    assert!(
        app.service
            .received("/revoke", "token")
            .iter()
            .any(|t| t.starts_with("rt-"))
    );
    assert_eq!(token_in(&app.bundle("a")), None);
    assert_eq!(app.users(), ["bob"]);
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_without_a_user_gets_no_connector() {
    let app = App::start().await;
    app.fails("sandbox create s --provider calendar", "user");
    app.fails("sandbox create s --user= --provider calendar", "--user");
    app.fails(
        "agent run --sandbox s --user bob -- true",
        "--user needs --provider",
    );
    let ran = app.run_ok("agent run --provider calendar --user bob -- printenv ACCESS_TOKEN");
    assert!(
        ran.err.contains(r#"user "bob" has not connected calendar"#),
        "{ran:#?}"
    );
    let aimed = format!("--user bob --gateway {}", app.env.url);
    assert!(ran.err.contains(&aimed), "{ran:#?}");
    assert!(ran.out.starts_with("openshell:resolve:"), "{ran:#?}");
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_secret_applies_to_all_users() {
    let app = App::start().await;
    app.connect(ALICE).await;
    app.connect("bob").await;
    app.env.write("secret.txt", "second-secret");
    app.run_ok("connector update calendar --credential client_secret=@secret.txt");
    let before = app.service.requests("/token").len();
    app.run_ok(&format!("connector rotate calendar --user {ALICE}"));
    app.run_ok("connector rotate calendar --user bob");
    assert_eq!(
        app.service.received("/token", "client_secret")[before..],
        ["second-secret"; 2]
    );
    app.fails("connector update calendar", "nothing to change");
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_replayed_altered_or_expired_link_connects_nobody() {
    let app = App::start().await;
    let short_lived = app.link(ALICE, "--ttl 1s");
    let expiry = tokio::time::sleep(std::time::Duration::from_millis(1500));

    // Bob opens Mallory's link, and the app knows that Bob has come back.
    let link = app.link("mallory", "");
    let returned = Browser::default().follow(&link).await.unwrap();
    app.fails(
        &format!("connector confirm calendar --user bob {returned}"),
        "new link",
    );
    app.fails(
        &format!("connector confirm calendar --user mallory {returned}"),
        "new link",
    );
    assert!(
        Browser::default()
            .load(&link)
            .await
            .unwrap_err()
            .is_client_error()
    );

    // Mallory opens her own link, and sends Bob the issuer's page.
    let page = Browser::default()
        .load(&app.link("mallory", ""))
        .await
        .unwrap();
    let ended = Browser::default().follow(&page).await;
    assert!(!format!("{ended:?}").contains("confirmation"), "{ended:?}");

    let mut altered = app.link(ALICE, "").to_string();
    let at = altered.len() - 5;
    let other = if &altered[at..=at] == "a" { "b" } else { "a" };
    altered.replace_range(at..=at, other);
    let opened = Browser::default().load(&altered.parse().unwrap()).await;
    assert!(opened.unwrap_err().is_client_error());

    expiry.await;
    assert!(
        Browser::default()
            .load(&short_lived)
            .await
            .unwrap_err()
            .is_client_error()
    );
    assert!(app.service.requests("/token").is_empty());
    assert!(app.users().is_empty());
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_returns_only_to_listed_addresses() {
    let app = App::start().await;
    let link = |to: &str| format!("connector link calendar --user bob --return-to {to}");
    assert!(app.run_ok(&link(APP)).err.contains("may return to"));
    app.run_ok(&link("https://app.example/done?tab=2"));
    for foreign in [
        "https://other.example/done",
        "https://app.example.other.example/done",
        "https://app.example/done/x",
    ] {
        app.fails(&link(foreign), "return_to");
    }
    app.run_ok("connector update calendar --return-to https://other.example/done");
    let made = app.json(&link("https://other.example/done"));
    assert!(
        made["url"].as_str().unwrap().contains("/connect/"),
        "{made}"
    );
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_of_an_app_reads_only_the_users_of_its_connector() {
    let app = App::start().await;
    app.run_ok("connector create mail --type generic-oauth2 --config client_id=m --authorization-endpoint URL/authorize --token-url URL/token");
    let own = app.json("client create own --connector calendar");
    let other = app.json("client create other --connector mail");
    app.fails(
        "client create both --connector mail --provider calendar",
        "cannot be used with",
    );
    app.connect("bob").await;

    let (status, token) = app.read(&own, "calendar?user=bob").await;
    assert!(
        status == 200 && token.starts_with("at-"),
        "{status} {token}"
    );
    assert_eq!(app.read(&other, "calendar?user=bob").await.0, 404);
    let (status, refusal) = app.read(&own, "calendar?user=carol").await;
    let refusal: Value = serde_json::from_str(&refusal).unwrap();
    assert_eq!((status, &refusal["error"]), (409, &json!("login-required")));

    let helper = |user: &str| {
        let mut command = app.env.command(&[
            "credential",
            "kubectl",
            "--provider=calendar",
            "--for-user",
            user,
        ]);
        command.env("EVERMINT_CLIENT_ID", own["client_id"].as_str().unwrap());
        run_with_input(
            command.env(
                "EVERMINT_CLIENT_SECRET",
                own["client_secret"].as_str().unwrap(),
            ),
            "",
        )
    };
    assert!(helper("bob").out.contains(&token));
    let refused = helper("carol");
    assert!(
        refused.code == Some(1) && refused.err.contains("connector link"),
        "{refused:#?}"
    );
    let exported = app.run_ok("export").out;
    assert!(
        exported.contains("connector: calendar") && !exported.contains(ALICE),
        "{exported}"
    );
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_grants_are_minted_when_they_are_read() {
    let app = App::start().await;
    let line =
        |n| json!({"user": format!("u-{n:03}"), "refresh_token": format!("old-{n}")}).to_string();
    let lines = (0..501).map(line).collect::<Vec<_>>().join("\r\n");
    for wrong in [
        r#"{"user": "u", "refresh_token": "t", "config": "old-secret"}"#,
        r#"{"user": "u", "refresh_token": "old-7"}"#,
        r#"{"user": "u ", "refresh_token": "t"}"#,
        &line(7),
    ] {
        app.env.write("grants", &format!("{lines}\n{wrong}"));
        let refused = app.run("connector import calendar grants");
        assert!(
            refused.err.contains("line 502") && !refused.err.contains("old-"),
            "{refused:#?}"
        );
    }
    app.env.write("grants", &lines);
    assert_eq!(
        app.json("connector import calendar grants")["imported"],
        501
    );
    assert_eq!(app.json("connector import calendar grants")["skipped"], 501);
    assert_eq!(
        app.json("connector list")["connectors"][0]["connections"],
        501
    );
    assert!(
        app.run_ok("connector users calendar --user-prefix u-500")
            .out
            .contains("idle")
    );

    app.run_ok("sandbox create s --user u-500 --provider calendar");
    assert!(token_in(&app.bundle("s")).is_some());
    assert_eq!(app.service.received("/token", "refresh_token"), ["old-500"]);
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_long_refresh_tokens_is_imported() {
    let app = App::start().await;
    for length in [1_000, 2_000, 3_000] {
        let line = |n| {
            let user = format!("{length}-{n}-");
            json!({"user": user, "refresh_token": format!("{user:w<length$}")}).to_string()
        };
        app.env
            .write("grants", &Vec::from_iter((0..501).map(line)).join("\n"));
        assert_eq!(
            app.json("connector import calendar grants")["imported"],
            501
        );
    }
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn users_with_many_scopes_are_imported() {
    let app = App::start().await;
    let scope = Vec::from_iter((0..40).map(|n| format!("read:{n}"))).join(" ");
    let line =
        |n| json!({"user": format!("u{n}"), "refresh_token": format!("t{n}"), "scope": scope});
    let lines = Vec::from_iter((0..500).map(|n| line(n).to_string()));
    app.env.write("grants", &lines.join("\n"));

    assert_eq!(
        app.json("connector import calendar grants")["imported"],
        500
    );
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_is_split_further_if_the_settings_of_its_users_are_large() {
    let app = App::start().await;
    let scopes = Vec::from_iter((0..30).map(|n| format!("--scope {n:w<100}"))).join(" ");
    app.run_ok(&format!(
        "connector create desk --type zendesk --config client_id=app \
         --credential client_secret=made-up --return-to https://app.example/done {scopes}"
    ));
    let line = |n| {
        let config = json!({"subdomain": "acme"});
        json!({"user": format!("u{n}"), "refresh_token": format!("t{n}"), "config": config})
    };
    let lines = Vec::from_iter((0..500).map(|n| line(n).to_string()));
    app.env.write("grants", &lines.join("\n"));

    assert_eq!(app.json("connector import desk grants")["imported"], 500);
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_with_users_is_deleted_only_together_with_them() {
    let app = App::start().await;
    app.connect("bob").await;
    app.fails("connector delete calendar", "--delete-connections");
    app.run_ok("connector delete calendar --delete-connections");
    assert_eq!(app.json("connector list")["connectors"], json!([]));
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_mcp_server_needs_only_its_url() {
    let app = App::start().await;
    app.run_ok("connector delete calendar");
    app.run_ok("connector create calendar --type mcp --discover URL/mcp");
    app.connect(ALICE).await;
    app.connect("bob").await;
    assert_eq!(
        app.service.received("/authorize", "client_id"),
        ["client-0"; 2]
    );
    assert_eq!(app.service.received("/authorize", "scope"), ["read"; 2]);
    let server = format!("{}/mcp", app.service.url);
    for path in ["/authorize", "/token"] {
        assert!(
            app.service
                .received(path, "resource")
                .iter()
                .all(|r| *r == server),
            "{path}"
        );
    }
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_of_the_catalogue_needs_only_its_client() {
    let app = App::start().await;
    let create =
        "connector create google --type google-workspace --credential client_secret=@secret.txt";
    app.fails(create, "client_id");
    app.run_ok(&format!("{create} --config client_id=0oa1"));
    let link = app.run_ok(&format!(
        "connector link google --user u-1042 --return-to {APP}"
    ));
    let page = Browser::default()
        .load(&link.out.trim().parse().unwrap())
        .await
        .unwrap();
    assert_eq!(page.host_str(), Some("accounts.google.com"));
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_update_that_corrects_a_secret_does_not_ask_for_itself() {
    let app = App::start().await;
    app.env
        .write("users.jsonl", r#"{"user": "ann", "refresh_token": "live"}"#);
    app.run_ok("connector import calendar users.jsonl");
    app.run_ok("connector update calendar --credential client_secret=typo --no-check");
    let refused = app.run("connector rotate calendar --user ann");
    assert!(refused.out.contains("invalid_client"), "{refused:#?}");
    let remedy = "client_secret=@FILE";
    assert!(app.run_ok("connector get calendar").out.contains(remedy));

    let updated = app.run_ok("connector update calendar --credential client_secret=right");

    assert!(!updated.out.contains(remedy), "{updated:#?}");
    app.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_user_tests_a_new_secret_and_a_dead_grant_does_not_refuse_it() {
    let app = App::start().await;
    let grants = [("ann", "live"), ("zed", "dead")]
        .map(|(user, token)| json!({"user": user, "refresh_token": token}).to_string());
    app.env.write("users.jsonl", &grants.join("\n"));
    app.run_ok("connector import calendar users.jsonl");
    let sent = || {
        app.run_ok("connector rotate calendar --user ann");
        app.service
            .received("/token", "client_secret")
            .pop()
            .unwrap()
    };
    app.run_ok("connector update calendar --credential client_secret=second");
    assert_eq!(sent(), "second");

    let exported = app.run_ok("export").out;
    app.fails(
        &format!("connector update calendar --credential client_secret=typo --return-to {APP}"),
        "invalid_client",
    );
    let applied = run_with_input(
        app.env
            .command(&["apply", "-f=-"])
            .env("CALENDAR_CLIENT_SECRET", "typo"),
        &exported,
    );
    assert!(
        applied.code == Some(1) && applied.err.contains("invalid_client"),
        "{applied:#?}"
    );
    app.fails(
        "connector update calendar --config authorization_endpoint=https://other.example/auth",
        "would send the code",
    );
    assert_eq!(
        (sent(), app.run_ok("export").out),
        ("second".to_owned(), exported)
    );

    app.run_ok("connector update calendar --credential client_secret=third --no-check");
    assert_eq!(
        sent(),
        "third",
        "the user who tested a secret has kept no copy"
    );
    app.env.stop().await;
}
