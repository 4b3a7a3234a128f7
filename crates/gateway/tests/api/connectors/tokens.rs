//! The tokens of users: who gets them, and when they are minted.

use evermint_core::command::Command;
use tonic::Streaming;

use super::*;
use crate::clients::{GRANT, post};

async fn next_bundle(watch: &mut Streaming<v1::WatchBundleResponse>) -> v1::Bundle {
    let next = async {
        loop {
            if let Some(bundle) = watch.message().await.unwrap().unwrap().bundle {
                return bundle;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), next)
        .await
        .unwrap()
}

/// The next bundle that has this token, or with `None` one that asks for a login.
async fn bundle_with(
    watch: &mut Streaming<v1::WatchBundleResponse>,
    token: Option<&str>,
) -> v1::Bundle {
    loop {
        let bundle = next_bundle(watch).await;
        let served = bundle.credentials[0].token.as_ref();
        if served.map(|t| &*t.values["ACCESS_TOKEN"]) == token
            && bundle.logins.is_empty() == token.is_some()
        {
            return bundle;
        }
    }
}

#[tokio::test]
async fn no_user_and_no_app_gets_the_token_of_another() {
    let w = World::start().await;
    done(w.connect("ann", "good").await);
    done(w.connect("bob", "good").await);
    let of_ann = w.sandbox("task", "ann").await;
    let read = async |path: &str| {
        let request = http(&w.harness, Method::GET, path).bearer_auth(&of_ann);
        send(request.header("accept", "application/json")).await
    };
    for own in ["/v1/token/calendar", "/v1/token/calendar?user=ann"] {
        assert_eq!(done(read(own).await)["value"], "live-1");
    }
    for other in ["bob", "Ann", "nobody"] {
        refused(
            read(&format!("/v1/token/calendar?user={other}")).await,
            403,
            "permission-denied",
        );
    }
    refused(
        read("/v1/connectors/calendar/connections").await,
        403,
        "permission-denied",
    );
    let without_user = json!({"name": "shared", "providers": ["calendar"]});
    refused(
        w.admin(Method::POST, "/v1/sandboxes", without_user).await,
        409,
        "failed-precondition",
    );
    refused(w.read("").await, 400, "invalid-argument");

    // The app of another connector, and that of the same name in another workspace.
    let mut elsewhere = request("calendar");
    elsewhere.workspace = "team-b".to_owned();
    let confirmation = Browser::default()
        .log_in(&w.harness, &w.link("eve").await, "good")
        .await;
    for connector in [request("mail"), elsewhere] {
        let app = add_app(&w.harness, connector).await;
        let token = "/v1/token/calendar?user=ann&workspace=default";
        refused(
            w.by(&app, Method::GET, token, Value::Null).await,
            404,
            "unknown-credential",
        );
        let user = json!({"workspace": "default", "user": "eve"});
        let confirm = json!({"workspace": "default", "user": "eve", "confirmation": confirmation});
        for (method, path, body) in [
            (Method::GET, "connections?workspace=default", Value::Null),
            (
                Method::GET,
                "connections/ann?workspace=default",
                Value::Null,
            ),
            (
                Method::DELETE,
                "connections/ann?workspace=default",
                Value::Null,
            ),
            (Method::POST, "links", user),
            (Method::POST, "links:confirm", confirm),
        ] {
            let path = format!("/v1/connectors/calendar/{path}");
            refused(
                w.by(&app, method, &path, body).await,
                403,
                "permission-denied",
            );
        }
        let own = json!({"user": "eve", "confirmation": confirmation});
        for name in ["mail", "calendar"] {
            let path = format!("/v1/connectors/{name}/links:confirm");
            assert!(
                w.by(&app, Method::POST, &path, own.clone())
                    .await
                    .0
                    .is_client_error()
            );
        }
    }
    done(w.confirm("eve", &confirmation).await);
}

#[tokio::test]
async fn the_client_of_a_connector_can_do_nothing_else() {
    let w = World::start().await;
    let provider = json!({"name": "p", "type": "generic", "labels": {"a": "b"}, "credentials": {"KEY": {"value": "v"}}});
    done(w.admin(Method::POST, "/v1/providers", provider).await);
    refused(
        w.by(&w.app, Method::GET, "/v1/token/p", Value::Null).await,
        404,
        "unknown-credential",
    );
    for more in [
        json!({"add_credentials": ["p"]}),
        json!({"labels": {"a": "b"}}),
    ] {
        refused(
            w.admin(Method::PATCH, "/v1/clients/calendar", more).await,
            409,
            "failed-precondition",
        );
    }
    let login = format!(
        "Basic {}",
        base64_of(&format!("{}:{}", w.app.id, w.app.secret))
    );
    for method in evermint_gateway::METHODS
        .iter()
        .filter(|m| m.path.starts_with("/evermint."))
    {
        let called = crate::calls::call(&w.harness, method.path, Some(&login)).await;
        let is_its = matches!(
            method.callers,
            evermint_gateway::AllowedCallers::ClientOr(_)
        );
        let is_refused = called.is_err_and(|status| status.code() == tonic::Code::Unauthenticated);
        assert_eq!(is_refused, !is_its, "{}", method.path);
    }

    // An ordinary client manages nothing, and cannot be given a connector.
    let client = |credential: &str| json!({"name": "ci", "credentials": [credential]});
    refused(
        w.admin(Method::POST, "/v1/clients", client("calendar"))
            .await,
        400,
        "invalid-argument",
    );
    let created = done(w.admin(Method::POST, "/v1/clients", client("p")).await);
    let ci = Created {
        id: created["client"]["id"].as_str().unwrap().to_owned(),
        secret: created["secret"].as_str().unwrap().to_owned(),
    };
    for name in ["calendar", "p"] {
        let path = format!("/v1/connectors/{name}/connections");
        refused(
            w.by(&ci, Method::GET, &path, Value::Null).await,
            403,
            "permission-denied",
        );
    }
    refused(
        w.by(&ci, Method::GET, "/v1/token/p?user=ann", Value::Null)
            .await,
        400,
        "invalid-argument",
    );
}

fn base64_of(text: &str) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, text)
}

#[tokio::test]
async fn a_refusal_says_who_has_to_log_in_and_how() {
    let mut connector = request("calendar");
    connector.connect_url = "https://app.example/connect".to_owned();
    let w = World::with(connector, config()).await;
    let check = async |grant: &str| {
        let over_http = refused(w.read("ann").await, 409, "login-required");
        let over_oauth = post(&w.harness, Some(&w.app), &[GRANT, ("user", "ann")]).await;
        for body in [over_http, refused(over_oauth, 400, "interaction_required")] {
            let fields = ["connector", "user", "grant", "link_path", "connect_url"];
            let expected = [
                "calendar",
                "ann",
                grant,
                "/v1/connectors/calendar/links",
                "https://app.example/connect",
            ];
            assert_eq!(fields.map(|name| body[name].as_str().unwrap()), expected);
        }
    };
    check("missing").await;
    done(w.connect("ann", "good").await);
    let form = [GRANT, ("scope", "calendar"), ("user", "ann")];
    assert_eq!(
        done(post(&w.harness, Some(&w.app), &form).await)["access_token"],
        "live-1"
    );

    // The user revokes the grant at the issuer.
    w.issuer.refuse_all(true);
    w.pass(HOUR);
    check("ended").await;
    assert_eq!(w.issuer.presented().len(), 2);
}

#[tokio::test]
async fn a_running_sandbox_gets_the_token_after_the_login_under_the_same_placeholder() {
    let w = World::start().await;
    w.sandbox("task", "ann").await;
    let request = v1::WatchBundleRequest {
        sandbox: "task".to_owned(),
        ..Default::default()
    };
    let watch = w.harness.bundles().watch_bundle(by(ADMIN, request)).await;
    let mut watch = watch.unwrap().into_inner();
    let mut seen = vec![bundle_with(&mut watch, None).await];
    let why = seen[0].credentials[0].unavailable.as_ref().unwrap();
    assert_eq!(why.verdict(), v1::Verdict::NeedsReauthorization);

    done(w.connect("bob", "good").await);
    done(w.connect("ann", "good").await);
    seen.push(bundle_with(&mut watch, Some("live-2")).await);

    // An API refuses the token, and the issuer the grant.
    w.issuer.refuse_all(true);
    let report = json!({"provider": "calendar", "credential_key": "ACCESS_TOKEN", "generation": 1});
    done(
        w.admin(Method::POST, "/v1/sandboxes/task/bundle:report", report)
            .await,
    );
    seen.push(bundle_with(&mut watch, None).await);
    w.issuer.refuse_all(false);
    done(w.connect("ann", "good").await);
    seen.push(bundle_with(&mut watch, Some("live-4")).await);

    // The watch keeps the connection minted.
    w.pass(HOUR - Duration::from_secs(60));
    let secret = json!({"credentials": {"client_secret": {"value": "new"}}});
    done(
        w.admin(Method::PATCH, "/v1/connectors/calendar", secret)
            .await,
    );
    seen.push(bundle_with(&mut watch, Some("live-5")).await);

    done(
        w.by(
            &w.app,
            Method::DELETE,
            "/v1/connectors/calendar/connections/ann",
            Value::Null,
        )
        .await,
    );
    seen.push(bundle_with(&mut watch, None).await);
    let grants: Vec<_> = seen
        .iter()
        .flat_map(|b| &b.logins)
        .map(|l| (&*l.user, &*l.grant))
        .collect();
    assert_eq!(
        grants,
        [("ann", "missing"), ("ann", "ended"), ("ann", "missing")]
    );
    for pair in seen.windows(2) {
        assert!(pair[0].generation <= pair[1].generation);
        assert_eq!(
            pair[0].credentials[0].variables,
            pair[1].credentials[0].variables
        );
    }
}

#[tokio::test]
async fn an_idle_connection_is_minted_once_however_many_ask() {
    let w = World::start().await;
    done(w.import(&["ann", "bob", "eve"]).await);
    w.sandbox("task", "eve").await;
    for round in 1..=2 {
        w.pass(30 * HOUR);
        let path = "/v1/connectors/calendar/connections/ann";
        let idle = &done(w.by(&w.app, Method::GET, path, Value::Null).await)["connection"];
        assert_eq!((&idle["idle"], &idle["cause"]), (&json!(true), &json!("")));
        let tokens = futures::future::join_all((0..20).map(|_| w.token("ann"))).await;
        assert_eq!(tokens, vec![format!("live-{round}"); 20]);
        assert_eq!(w.issuer.presented(), vec!["rt-ann"; round]);
    }
    let log = w.harness.cluster.log();
    assert_eq!(
        log.iter()
            .filter(|c| matches!(c, Command::MintOnDemand(_)))
            .count(),
        2
    );

    // A read shortly before the expiry gets the old token, and the next one is minted meanwhile.
    w.pass(HOUR - Duration::from_secs(120));
    assert_eq!(w.token("ann").await, "live-2");
    while w.token("ann").await == "live-2" {}
    assert_eq!(w.token("ann").await, "live-3");

    let bundle = done(
        w.admin(Method::GET, "/v1/sandboxes/task/bundle", Value::Null)
            .await,
    );
    assert_eq!(
        bundle["bundle"]["credentials"][0]["token"]["values"]["ACCESS_TOKEN"],
        "live-4"
    );
    assert_eq!(w.issuer.presented()[3..], ["rt-eve"]);
}

#[tokio::test]
async fn an_app_reports_a_refused_token_and_gets_the_next_one_or_learns_of_the_end() {
    let w = World::start().await;
    done(w.connect("ann", "good").await);
    for report in ["1", "1", "2"] {
        assert_eq!(
            w.token(&format!("ann&refused={report}")).await,
            "live-2",
            "reports are limited"
        );
    }
    refused(w.read("ann&refused=live-2").await, 400, "invalid-argument");
    w.pass(Duration::from_secs(1_000));
    w.issuer.refuse_all(true);
    refused(w.read("ann&refused=2").await, 409, "login-required");
}

#[tokio::test]
async fn a_read_retries_a_refused_reusable_grant_and_waits_for_the_result() {
    let mut connector = request("calendar");
    connector.refresh.as_mut().unwrap().replay = Some(v1::ReplayPolicy {
        kind: v1::replay_policy::Kind::Safe.into(),
        grace_ms: 0,
    });
    let w = World::with(connector, config()).await;
    done(w.import(&["ann"]).await);

    w.issuer.refuse_all(true);
    for _ in 0..3 {
        refused(w.read("ann").await, 409, "login-required");
    }
    assert_eq!(
        w.issuer.presented().len(),
        1,
        "readers do not cause a storm"
    );

    w.issuer.refuse_all(false);
    w.pass(Duration::from_secs(30));
    assert_eq!(w.token("ann").await, "live-2");
}

#[tokio::test]
async fn a_read_ends_when_the_owner_turns_its_reader_away() {
    let mut w = World::start().await;
    w.issuer = Issuer::of_logins(&w.harness);
    done(w.import(&["ann"]).await);
    let cluster = &w.harness.cluster;
    let ann = || Arc::clone(cluster.state().connection_credentials().next().unwrap());
    let mut changes = cluster.changes();
    let owner = async {
        while ann().is_idle(cluster.now()) {
            changes.next().await;
        }
        cluster.turn_away_readers(&ann().id);

        // A reader who is still there would get this token.
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.mint(&ann().id, "live-late", HOUR);
    };
    refused(tokio::join!(w.read("ann"), owner).0, 503, "no-live-token");
}

#[tokio::test]
async fn a_replica_that_stops_answers_the_reads_that_wait_for_a_mint() {
    let mut w = World::start().await;
    w.issuer = Issuer::of_logins(&w.harness);
    done(w.import(&["ann"]).await);
    let cluster = &w.harness.cluster;
    let ann = || Arc::clone(cluster.state().connection_credentials().next().unwrap());
    let mut changes = cluster.changes();
    let slow_mint = async {
        while ann().is_idle(cluster.now()) {
            changes.next().await;
        }
        w.harness.shutdown.cancel();
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.mint(&ann().id, "live-late", HOUR);
    };
    assert_eq!(tokio::join!(w.token("ann"), slow_mint).0, "live-late");
}

#[tokio::test]
async fn a_bundle_does_not_wait_for_a_mint_that_earlier_readers_have_waited_for() {
    let mut w = World::start().await;
    w.issuer = Issuer::of_logins(&w.harness);
    done(w.import(&["ann"]).await);
    w.sandbox("task", "ann").await;
    let cluster = &w.harness.cluster;
    let ann = || Arc::clone(cluster.state().connection_credentials().next().unwrap());
    let read = || w.admin(Method::GET, "/v1/sandboxes/task/bundle", Value::Null);

    // The first reader gives up once the mint is queued, as an agent does.
    let mut changes = cluster.changes();
    let queued = async {
        while ann().is_keep_alive() {
            changes.next().await;
        }
    };
    tokio::select! {
        _ = read() => panic!("the first reader did not wait for the mint"),
        () = queued => {}
    }

    // A reader that waited would now get this token.
    w.pass(Duration::from_secs(11));
    let late_mint = async {
        tokio::time::sleep(Duration::from_secs(8)).await;
        cluster.mint(&ann().id, "live-late", HOUR);
        std::future::pending().await
    };
    let response = tokio::select! {
        biased;
        response = read() => response,
        never = late_mint => never,
    };
    let credential = &done(response)["bundle"]["credentials"][0];
    assert!(credential["unavailable"].is_object(), "{credential}");
}
