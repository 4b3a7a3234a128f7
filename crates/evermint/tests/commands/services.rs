//! What the built-in profiles know about their services, as operators and clients see it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_issuer::{Client, Seeded};
use serde_json::{Value, json};

use crate::registration::Cloud;
use crate::test_env::{TestEnv, run_with_input};

/// A test environment whose issuer plays these token endpoints.
async fn playing(endpoints: &[&str]) -> TestEnv {
    TestEnv::start_without_auth(|_, settings| {
        let overrides = &mut settings.issuers_endpoint_overrides;
        let own = overrides[0].to_string();
        let (_, issuer) = own.split_once('=').unwrap();
        for endpoint in endpoints {
            overrides.push(format!("{endpoint}={issuer}").parse().unwrap());
        }
    })
    .await
}

/// Creates a provider with the name of its type.
fn create(env: &TestEnv, kind: &str, lifetime: Duration, more: &[&str]) -> Seeded {
    let client = Client::new(kind).secret("secret").access_ttl(lifetime);
    let grant = env.issuer().seed(client);
    let token = grant.refresh_token.expose();
    let words = [
        "provider",
        "create",
        kind,
        &format!("--type={kind}"),
        &format!("--config=client_id={kind}"),
        "--credential=client_secret=secret",
        &format!("--credential=refresh_token={token}"),
    ];
    env.run_ok(&[&words, more].concat());
    grant
}

fn status(env: &TestEnv, name: &str) -> Value {
    env.json(&["provider", "refresh", "status", name])["refreshes"][0].clone()
}

/// Creates a client of a provider, and returns the remaining seconds that the token endpoint tells
/// it.
async fn expires_in(env: &TestEnv, provider: &str, more: &[&str]) -> u64 {
    let option = format!("--provider={provider}");
    let created = env.json(&[&["client", "create", provider, &option], more].concat());
    let text = |name: &str| created[name].as_str().unwrap().to_owned();
    let request = reqwest::Client::builder()
        .no_proxy()
        .build()
        .unwrap()
        .post(format!("{}/oauth2/token", env.url))
        .basic_auth(text("client_id"), Some(text("client_secret")))
        .header("content-type", "application/x-www-form-urlencoded")
        .body("grant_type=client_credentials");
    let body = request.send().await.unwrap().text().await.unwrap();
    let answer: Value = serde_json::from_str(&body).unwrap();
    answer["expires_in"].as_u64().expect(&body)
}

/// GitLab revokes the access token with each refresh (its page "OAuth 2.0 identity provider API");
/// Linear does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_the_next_mint_revokes_is_told_to_end_at_that_mint() {
    let env = playing(&[
        "https://gitlab.com/oauth/token",
        "https://api.linear.app/oauth/token",
    ])
    .await;
    for kind in ["gitlab", "linear"] {
        create(&env, kind, Duration::from_secs(7_200), &[]);
    }
    let gitlab = status(&env, "gitlab");
    // Seconds of the day in a date such as 2026-12-26T17:18:12.429Z, counted from the mint.
    let of_day = |name: &str| {
        let parts = gitlab[name].as_str().unwrap()[11..19].split(':');
        parts.fold(0, |sum, part| sum * 60 + part.parse::<u64>().unwrap())
    };
    let after_mint = |name: &str| (86_400 + of_day(name) - of_day("issued_at")) % 86_400;
    let until_mint = after_mint("due_at");
    let told = expires_in(&env, "gitlab", &[]).await;
    assert!((until_mint - 600..=until_mint).contains(&told), "{told}");
    assert!(expires_in(&env, "linear", &[]).await > 6_600);
    // The token is still served while the issuer is down.
    assert_eq!(after_mint("expires_at"), 7_200);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on timing: the token expires after 12 s"]
async fn no_client_shortens_the_lifetime_that_others_were_told() {
    let env = playing(&["https://gitlab.com/oauth/token"]).await;
    let lifetime = Duration::from_secs(12);
    create(&env, "gitlab", lifetime, &[]);
    // After half of the lifetime, `--min-ttl` causes a mint for other profiles.
    tokio::time::sleep(lifetime / 2).await;
    expires_in(&env, "gitlab", &["--min-ttl=1m"]).await;
    let audit = env.run_ok(&["audit", "--provider=gitlab", "-o=json"]).out;
    assert!(audit.contains("first"), "{audit}");
    assert!(!audit.contains("short"), "{audit}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_replay_policy_that_the_profile_had_wrong_and_its_remedy_works() {
    let env = playing(&["https://api.linear.app/oauth/token"]).await;
    let former = ["--replay-policy=single-use"];
    create(&env, "linear", Duration::from_secs(86_400), &former);
    let warned = status(&env, "linear");
    assert_eq!(warned["verdict"], "fresh");
    let cause = warned["cause"].as_str().unwrap();
    assert!(cause.contains("single-use is wrong"), "{cause}");
    assert!(cause.contains("grace=30m"), "{cause}");
    let remedy: Vec<&str> = warned["remedy"].as_str().unwrap().split(' ').collect();
    env.run_ok(&remedy[1..]);
    let corrected = status(&env, "linear");
    assert_eq!(corrected["cause"].as_str().unwrap_or_default(), "");
    assert_eq!(corrected["generation"], warned["generation"]);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_gets_the_client_id_that_calls_need() {
    let env = playing(&["https://id.twitch.tv/oauth2/token"]).await;
    create(&env, "twitch", Duration::from_secs(3_600), &[]);
    env.run_ok(&["sandbox", "create", "box", "--provider=twitch"]);
    let plain = &env.json(&["sandbox", "bundle", "box"])["plain"][0];
    let variable = (&plain["key"], &plain["value"]);
    assert_eq!(variable, (&json!("TWITCH_CLIENT_ID"), &json!("twitch")));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_of_profiles_marks_those_without_a_source() {
    let env = TestEnv::start().await;
    let list = env.run_ok(&["provider", "profile", "list"]).out;
    for (id, mark) in [("gitlab ", " vendor "), ("nvidia ", " unverified ")] {
        let row = list.lines().find(|line| line.starts_with(id)).unwrap();
        assert!(row.contains(mark), "{row}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_federation_is_refused_with_what_it_lacks() {
    let env = TestEnv::start().await;
    let rule = "--config=federation_rule_id=fdrl_1";
    let refused = env.run(&["provider", "create", "claude", "--type=anthropic", rule]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("organization_id"), "{refused:?}");
    assert!(refused.err.contains("service_account_id"), "{refused:?}");
    env.stop().await;
}

/// The exchange and the call are those of `lib/credentials` in Anthropic's Python SDK 2.25.0.
#[tokio::test(flavor = "multi_thread")]
async fn a_route_to_anthropic_works_without_a_key_and_each_mint_reads_the_token_file() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let cloud = Cloud::start(move |request| {
        seen.lock().unwrap().push(request.to_owned());
        let body = if request.starts_with("POST /v1/oauth/token") {
            r#"{"access_token":"federated","token_type":"Bearer","expires_in":600}"#
        } else {
            r#"{"type":"message","content":[{"type":"text","text":"pong"}]}"#
        };
        ("200 OK", "application/json", body.to_owned())
    });
    let env = TestEnv::start_without_auth(|dir, settings| {
        let moved =
            format!("https://api.anthropic.com/v1/oauth/token=http://{cloud}/v1/oauth/token");
        settings.issuers_endpoint_overrides = vec![moved.parse().unwrap()];
        settings.issuers_token_file_dirs = vec![dir.to_owned().into()];
    })
    .await;
    let file = env.write("identity", "identity-1");
    env.run_ok(&[
        "provider",
        "create",
        "claude",
        "--type=anthropic",
        &format!("--config=identity_token_file={file}"),
        "--config=federation_rule_id=fdrl_1",
        "--config=organization_id=org-1",
        "--config=service_account_id=svac_1",
        &format!("--config=base_url=http://{cloud}/v1"),
    ]);
    env.write("identity", "identity-2");
    env.run_ok(&["provider", "rotate", "claude", "--wait"]);
    let mut set = env.command(&["inference", "set", "--provider=claude", "--model=m"]);
    assert_eq!(
        run_with_input(set.env_remove("EVERMINT_NO_CHECK"), "").code,
        Some(0)
    );
    let requests = requests.lock().unwrap().clone();
    let has = |text: &str| requests.iter().any(|request| request.contains(text));
    assert!(has(r#""assertion":"identity-1""#) && has(r#""assertion":"identity-2""#));
    let call = requests.last().unwrap().to_lowercase();
    assert!(call.contains("authorization: bearer federated"), "{call}");
    assert!(call.contains("anthropic-beta: oauth-2025-04-20"), "{call}");
    assert!(!call.contains("x-api-key"), "{call}");
    env.stop().await;
}
