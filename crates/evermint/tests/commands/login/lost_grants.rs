//! An issuer that replaces refresh tokens, and whose responses get lost.

use std::collections::BTreeSet;
use std::sync::Mutex;

use serde_json::json;

use super::connector::App;
use super::service::{Request, Service, answer};
use crate::test_env::{CommandResult, TestEnv};

/// Loses the response to the first use of a token, and refuses the second.
fn lossy(request: &Request) -> Option<axum::response::Response> {
    static SPENT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    let token = request.get("refresh_token").to_owned();
    Some(if SPENT.lock().unwrap().insert(token) {
        answer(504, &json!({"message": "upstream timeout"}))
    } else {
        answer(400, &json!({"error": "invalid_grant"}))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_total_loss_is_reported_and_a_waiting_mint_names_it() {
    let app = App {
        env: TestEnv::start().await,
        service: Service::start(lossy).await,
    };
    app.run_ok(
        "connector create desk --type generic-oauth2 --config client_id=app \
         --authorization-endpoint URL/authorize --token-url URL/token --scope read",
    );
    let line = |n| {
        let (user, token) = (format!("u{n:02}"), format!("t{n}"));
        json!({"user": user, "refresh_token": token, "last_used_at": "2020-01-01T00:00:00Z"})
    };
    let lines = Vec::from_iter((0..60).map(|n| line(n).to_string()));
    app.env.write("grants", &lines.join("\n"));
    app.run_ok("connector import desk grants");

    let reports = |ran: &CommandResult| ran.out.contains("in the last hour, grants were lost");
    app.env.run_until(&["doctor", "-o=json"], reports).await;

    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let metrics = http.get(format!("{}/metrics", app.env.console_url()));
    let metrics = metrics.send().await.unwrap().text().await.unwrap();
    let issuer = app.service.url.trim_start_matches("http://");
    let alert = format!("evermint_issuer_losing_grants{{issuer=\"{issuer}\"}} 1");
    assert!(metrics.contains(&alert), "{metrics}");

    let sent = BTreeSet::from_iter(app.service.received("/token", "refresh_token"));
    assert!(sent.len() < 30, "{} grants were put at risk", sent.len());

    let spared = (0..60).rfind(|n| !sent.contains(&format!("t{n}"))).unwrap();
    let user = format!("--user=u{spared:02}");
    let names_it = |ran: &CommandResult| ran.out.contains("has lost grants with their responses");
    app.env
        .run_until(&["explain", "desk", &user], names_it)
        .await;
    app.env.stop().await;
}
