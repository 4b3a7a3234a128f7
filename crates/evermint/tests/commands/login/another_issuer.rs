//! A second `provider login` at another issuer, with two token endpoints that record what they
//! receive.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::Stdio;

use axum::http::header::AUTHORIZATION;
use evermint_mocks::Recorder;
use reqwest::Url;

use super::service::{Request, Service, answer, redirect};
use crate::test_env::TestEnv;

/// A token endpoint that grants every request.
struct TokenEndpoint {
    name: &'static str,
    url: String,
    recorder: Recorder,
}

impl TokenEndpoint {
    async fn start(name: &'static str) -> Self {
        let tokens = serde_json::json!({
            "access_token": format!("access-of-{name}"), "refresh_token": format!("refresh-of-{name}"),
            "token_type": "Bearer", "expires_in": 3_600,
        });
        let recorder = Recorder::responding(move |request, _| {
            assert!(
                !request.headers.contains_key(AUTHORIZATION),
                "secrets are in the body"
            );
            let status = if request.path == "/token" { 200 } else { 404 };
            Some(answer(status, &tokens))
        })
        .await;

        let url = recorder.url("");
        Self {
            name,
            url,
            recorder,
        }
    }

    fn page(&self) -> String {
        format!("--authorization-endpoint={}/auth", self.url)
    }

    fn token_url(&self) -> String {
        format!("--token-url={}/token", self.url)
    }

    fn received(&self) -> String {
        let requests = self.recorder.received_at("/token");
        let bodies = requests
            .iter()
            .map(|request| String::from_utf8_lossy(&request.body));
        Vec::from_iter(bodies).join("\n")
    }

    /// Runs the command, and returns to it as the browser does after a login here.
    async fn log_in(&self, env: &TestEnv, more: &[&str]) {
        let (page, token_url) = (self.page(), self.token_url());
        let login = [
            "provider",
            "login",
            "crm",
            "--no-browser",
            "--timeout=1m",
            &page,
            &token_url,
        ];
        let mut command = env.command(&[&login[..], more].concat());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let (mut err, mut said) = (BufReader::new(child.stderr.take().unwrap()), String::new());
        while !said.contains("log in at ") {
            assert!(err.read_line(&mut said).unwrap() > 0, "{said}");
        }
        let page = Url::parse(said.split_once("log in at ").unwrap().1.trim()).unwrap();
        let value = |name: &str| page.query_pairs().find(|(key, _)| key == name).unwrap().1;
        let back = format!(
            "{}?code=code-of-{}&state={}",
            value("redirect_uri"),
            self.name,
            value("state")
        );
        let browser = reqwest::Client::builder().no_proxy().build().unwrap();
        browser.get(back).send().await.unwrap();
        err.read_to_string(&mut said).unwrap();
        assert!(child.wait().unwrap().success(), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_at_another_issuer_sends_neither_issuer_anything_of_the_other() {
    let env = TestEnv::start().await;
    let (old, new, public) = (
        TokenEndpoint::start("old").await,
        TokenEndpoint::start("new").await,
        TokenEndpoint::start("public").await,
    );
    let secret = |name: &str| {
        format!(
            "--credential=client_secret=@{}",
            env.write(name, &format!("secret-of-{name}"))
        )
    };
    let create = [
        "--type=generic-oauth2",
        "--credential-key=CRM_TOKEN",
        "--config=client_id=crm",
        &secret("old"),
    ];
    old.log_in(&env, &create).await;

    for (half, missing) in [
        (new.page(), "--token-url"),
        (new.token_url(), "--authorization-endpoint"),
    ] {
        let refused = env.run(&[
            "provider",
            "login",
            "crm",
            "--no-browser",
            "--timeout=1s",
            &half,
        ]);
        assert_eq!(refused.code, Some(2), "{refused:?}");
        assert!(refused.err.contains(missing), "{refused:?}");
    }
    new.log_in(&env, &[&secret("new")]).await;
    public.log_in(&env, &[]).await;

    for issuer in [&old, &new, &public] {
        let (name, received) = (issuer.name, issuer.received());
        assert!(received.contains(&format!("code-of-{name}")), "{received}");
        assert_eq!(
            received.contains("secret-of-"),
            name != "public",
            "{received}"
        );
        assert!(
            received
                .split("-of-")
                .skip(1)
                .all(|rest| rest.starts_with(name)),
            "{received}"
        );
    }
    let status = env.json(&["provider", "refresh", "status", "crm"]);
    assert_eq!(
        status["refreshes"][0]["token_url"],
        format!("{}/token", public.url)
    );
    assert!(
        env.run_ok(&["provider", "get", "crm"])
            .out
            .contains(&format!("{}/auth", public.url))
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_that_names_another_issuer_than_the_setting_is_refused() {
    let play = |request: &Request| {
        (request.path == "/authorize").then(|| redirect(request, "&iss=https://other.example"))
    };
    let (env, service) = (TestEnv::start().await, Service::start(play).await);
    let options = "--type=generic-oauth2 --config=client_id=app --token-url=URL/token \
        --authorization-endpoint=URL/authorize --config=authorization_issuer=URL";
    let said = service.log_in(&env, options).await.unwrap_err();
    assert!(said.contains("RFC 9207"), "{said}");
    assert!(service.requests("/token").is_empty());
    env.stop().await;
}
