//! What a program under `agent run` gets, and for how long.

use std::os::unix::process::ExitStatusExt as _;
use std::time::Instant;

use super::{Place, ends, text, through};
use crate::test_env::{TIMEOUT, run_with_input};

#[tokio::test(flavor = "multi_thread")]
async fn each_end_stops_new_calls_and_open_streams() {
    let place = Place::start().await;
    for (sandbox, end) in [
        ("a", "sandbox revoke a"),
        ("a", "keys rotate-signing-key --revoke"),
        ("a", "sandbox detach a a"),
        ("b", "sandbox delete b"),
    ] {
        let (_agent, program) = place.run(&format!("--sandbox {sandbox}"), &[]);
        let stream = place.call(&program, "/stream").await;
        place.run_ok(end);
        ends(stream, end).await;
        assert_eq!(place.call(&program, "/").await.status(), 403, "{end}");
    }
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on timing: the sandbox expires after 5 s"]
async fn an_outage_ends_nothing_and_the_ttl_needs_no_cluster() {
    let place = Place::start().await;
    let (_lasting_agent, lasting) = place.run("--sandbox a", &[]);

    // On a busy machine, the start of the agent can use up the sandbox's whole lifetime. Then try a
    // longer one.
    let mut ttl = 5;
    let (_short_agent, short, stream) = loop {
        let began = Instant::now();
        let (agent, short) = place.run(&format!("--provider a --ttl {ttl}s"), &[]);
        if began.elapsed().as_secs() < ttl / 2 {
            let stream = place.call(&short, "/stream").await;
            break (agent, short, stream);
        }
        ttl *= 3;
        assert!(ttl < TIMEOUT.as_secs(), "the agent does not start in time");
    };

    place.env.stop().await;
    ends(stream, "the ttl").await;
    for (program, status) in [(short, 403), (lasting, 200)] {
        let answer = through(&program)
            .get(&place.api)
            .bearer_auth(&program["CRM_KEY"])
            .send()
            .await;
        assert_eq!(answer.unwrap().status(), status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_placeholder_lasts_as_long_as_its_attachment() {
    let place = Place::start().await;
    let (_agent, program) = place.run("--sandbox a", &[]);
    let refresh = format!(
        "provider refresh-config a --credential-key CRM_KEY --strategy oauth2-client-credentials --material client_id=crm \
         --secret-material client_secret=crm-secret --wait --token-url {}",
        place.env.issuer.token_url()
    );
    for change in [
        "provider update a --credential CRM_KEY=the-second-key",
        &format!("{refresh} --scope a"),
        &format!("{refresh} --scope b"),
        "provider rename a renamed",
    ] {
        place.run_ok(change);
        let (_later_agent, later) = place.run("--sandbox a", &[]);
        let with_newest_token = place.until_answer(&later, "Bearer").await;
        place.until_answer(&program, &with_newest_token).await;
    }
    place.run_ok("sandbox detach a renamed");
    place.run_ok("sandbox attach a b");
    place.until_answer(&program, "credential_unresolved").await;
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn inherited_credentials_of_an_attached_service_do_not_reach_the_program() {
    let place = Place::start().await;
    place.run_ok("provider create gh --type github-app --credential GITHUB_TOKEN=a-token");
    place.run_ok("provider create claude --type anthropic --credential ANTHROPIC_API_KEY=a-key");
    let names = [
        "GH_TOKEN",
        "GITHUB_APP_PRIVATE_KEY",
        "ANTHROPIC_AUTH_TOKEN",
        "CLAUDE_CODE_OAUTH_TOKEN",
        "GITLAB_TOKEN",
    ];
    let (_agent, mut program) = place.run(
        "--provider gh --provider claude",
        &names.map(|name| (name, "my-own")),
    );
    assert_eq!(program["GH_TOKEN"], program["GITHUB_TOKEN"]);
    program.retain(|_, value| value == "my-own");
    assert_eq!(Vec::from_iter(program.keys()), ["GITLAB_TOKEN"]);
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupt_that_ends_the_command_ends_the_agent_in_the_same_way() {
    let place = Place::start().await;
    let script = [
        "agent",
        "run",
        "--provider=a",
        "--",
        "sh",
        "-c",
        "kill -INT $PPID $$",
    ];
    assert_eq!(
        place.env.command(&script).output().unwrap().status.signal(),
        Some(2)
    );
    assert!(!place.run_ok("sandbox list").out.contains("run-"));
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_http_goes_through_the_proxy_of_its_own_variable() {
    let place = Place::start().await;
    let proxy = place.api.replace("//", "//me:word@");
    let (_agent, program) = place.run(
        "--sandbox a --proxies environment --allow-host *.invalid",
        &[("http_proxy", &proxy)],
    );
    let get = async |url| text(through(&program).get(url).send().await.unwrap()).await;
    let seen = get("http://mirror.invalid/a").await;
    assert!(
        seen.starts_with("GET http://mirror.invalid/a ") && seen.contains("Basic bWU6d29yZA=="),
        "{seen}"
    );
    assert!(get("http://mirror.test/a").await.contains("--allow-host"));
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_bubblewrap_an_isolated_command_does_not_run() {
    let place = Place::start().await;
    let mut command = place.env.command(&[
        "agent",
        "run",
        "--isolate",
        "--provider=a",
        "--",
        "/bin/echo",
        "ran",
    ]);
    let ran = run_with_input(command.env("PATH", "/nowhere").env("HOME", "/nowhere"), "");
    assert!(
        ran.code == Some(1) && ran.out.is_empty() && ran.err.contains("cannot isolate"),
        "{ran:?}"
    );
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on timing: the agent has to start within the sandbox's 5 s"]
async fn a_program_that_outlives_its_sandbox_is_told_that_it_has_expired() {
    let place = Place::start().await;
    let (_agent, program) = place.run("--provider a --ttl 5s", &[]);
    place
        .env
        .run_until(&["audit"], |ran| ran.out.contains("expire-sandbox"))
        .await;

    // The agent learns of the deletion within this time (G21).
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let call = through(&program)
        .get(&place.api)
        .bearer_auth(&program["CRM_KEY"]);
    let said = text(call.send().await.unwrap()).await;
    assert!(
        said.contains("has expired") && said.contains("--ttl") && !said.contains("deleted"),
        "{said}"
    );
    place.env.stop().await;
}
