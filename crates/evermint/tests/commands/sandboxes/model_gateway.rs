//! Routes with their own URL and headers.

use super::{Place, Variables, text};

/// Returns the head of the request that the gateway got.
async fn call(program: &Variables, route: &str, path: &str) -> String {
    let agent = program["OPENAI_BASE_URL"].trim_end_matches("/v1");
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = http
        .post(format!("{agent}/route/{route}{path}"))
        .header("x-team", "another")
        .body("{}");
    text(request.send().await.unwrap()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn urls_work_in_the_forms_that_consoles_show() {
    const CHAT: &str = "/v1/chat/completions";
    const DEPLOYMENT: &str = "/openai/deployments/d/chat/completions?api-version=2024-10-21";
    const RESPONSES: &str = "/openai/responses?api-version=2025-04-01-preview";

    // The route's URL, the program's request, and the request at the gateway.
    let cases = [
        ("/", CHAT, CHAT),
        (CHAT, "/v1/embeddings", "/v1/embeddings"),
        ("/llm", CHAT, "/llm/chat/completions"),
        (
            "/v1?team=7",
            "/v1/responses?T%65am=8&x=1",
            "/v1/responses?team=7&x=1",
        ),
        (DEPLOYMENT, CHAT, DEPLOYMENT),
        ("/openai/deployments/d", CHAT, DEPLOYMENT),
        (RESPONSES, "/v1/responses", RESPONSES),
        ("/openai/v1/", DEPLOYMENT, "/openai/v1/chat/completions"),
        ("/anthropic", "/v1/messages", "/anthropic/v1/messages"),
        (
            "/c/v1/messages",
            "/v1/messages/count_tokens",
            "/c/v1/messages/count_tokens",
        ),
    ];
    let place = Place::start().await;
    for (n, (url, ..)) in cases.iter().enumerate() {
        place.run_ok(&format!(
            "inference set r{n} --provider a --model m --url {}{url}",
            place.api
        ));
    }

    let (_agent, program) = place.run("--sandbox a", &[]);
    for (n, (url, path, expected)) in cases.iter().enumerate() {
        let seen = call(&program, &format!("r{n}"), path).await;
        assert!(
            seen.starts_with(&format!("POST {expected} ")),
            "{url}: {seen}"
        );
    }
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_are_checked_when_they_are_set_and_secret_ones_stay_hidden() {
    let place = Place::start().await;
    place.run_ok("provider update a --add-credential A_KEY=hunter2-hunter2");
    place.run_ok(&format!("inference set r --provider a --model m --url {} --header X-Key:k={{A_KEY}} --header X-Team=7", place.api));

    for (option, reason) in [
        ("--header=hunter2", "NAME: VALUE"),
        ("--header=X Key: hunter2", "invalid header name"),
        ("--header=X-A: hunter2\r\nX-B: 1", "line breaks"),
        ("--header=X-A:", "must have a value"),
        ("--header=Host: hunter2", "the agent controls"),
        ("--header=Api-Key: hunter2", "looks like a secret"),
        ("--header=X-A: {hunter2}", "does not have"),
        ("--header=X-A: {A_KEY}!", "at the end"),
        ("--header=Authorization: {A_KEY}", "route's token"),
        (
            "--url=https://a.invalid?subscription-key=hunter2",
            "secret in its query",
        ),
        ("--url=https://me:hunter2@a.invalid", "user or password"),
        ("--url=https://a.invalid:99999", "port"),
        ("--url=https://a.invalid/{deployment-id}", "placeholders"),
        ("--url=http://a.invalid", "allow_http_networks"),
    ] {
        let ran = place
            .env
            .run(&["inference", "set", "r", "--provider=a", "--model=m", option]);
        assert!(
            ran.code != Some(0) && ran.err.contains(reason) && !ran.err.contains("hunter2"),
            "{option}: {ran:?}"
        );
    }

    // The route has survived these commands, and also a round trip through a file.
    let exported = place.run_ok("export").out;
    place.env.write("exported.yaml", &exported);
    place.run_ok("inference delete r");
    place.run_ok("apply -f exported.yaml");

    let (_agent, program) = place.run("--sandbox a", &[]);
    let seen = call(&program, "r", "/v1/chat/completions").await;
    for header in [
        "x-key: k=hunter2-hunter2\r",
        "x-team: 7\r",
        "authorization: Bearer key-of-a\r",
    ] {
        assert!(seen.contains(header), "{seen}");
    }
    assert!(!format!("{exported}{program:?}").contains("hunter2"));
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_further_credential_does_not_replace_the_token_of_a_route() {
    let place = Place::start().await;
    place.run_ok(&format!(
        "inference set r --provider a --model m --url {}",
        place.api
    ));
    place.run_ok("inference set plain --provider a --model m");

    let updated = place.run_ok("provider update a --add-credential A_KEY=another-secret");
    assert!(!updated.err.contains("route "), "{updated:?}");

    let (_agent, program) = place.run("--sandbox a", &[]);
    for route in ["r", "plain"] {
        let sent = call(&program, route, "/v1/chat/completions").await;
        assert!(sent.contains("Bearer key-of-a"), "{route}: {sent}");
    }
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_refuses_the_vendor_the_key_of_a_gateway_and_names_the_setting() {
    let place = Place::start().await;
    place.run_ok("inference set r --provider a --model m --url https://gateway.invalid/v1");
    let call_vendor = async || {
        let (_agent, program) = place.run("--sandbox a --allow-host pypi.invalid", &[]);
        let request = super::through(&program)
            .get(&place.api)
            .bearer_auth(&program["CRM_KEY"]);
        let response = request.send().await.unwrap();
        (response.status().as_u16(), text(response).await)
    };

    let (status, text) = call_vendor().await;
    assert!(
        status == 403 && text.contains("allow_vendor_hosts=true"),
        "{status}: {text}"
    );

    place.run_ok("provider update a --config allow_vendor_hosts=true");
    assert_eq!(call_vendor().await.0, 200);
    place.env.stop().await;
}
