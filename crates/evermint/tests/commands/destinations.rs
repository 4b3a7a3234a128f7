//! Where a credential may be sent, and the changes that could add a destination.

use serde_json::Value;

use crate::test_env::{CommandResult, TestEnv};

const GATEWAY: &str = "https://llm.corp.example/v1";
const AT_GATEWAY: &str = "llm.corp.example:443/v1/**";

fn run(env: &TestEnv, line: &str) -> CommandResult {
    env.run(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn run_ok(env: &TestEnv, line: &str) -> CommandResult {
    env.run_ok(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn refused(env: &TestEnv, line: &str, reason: &str) {
    let ran = run(env, line);
    assert!(
        ran.code != Some(0) && ran.err.contains(reason),
        "{line}: {ran:#?}"
    );
}

/// A test environment whose provider `corp` has the type `openai`, and is attached to the sandbox
/// `box`.
async fn env_with_provider(options: &str) -> TestEnv {
    let env = TestEnv::start().await;
    run_ok(
        &env,
        format!("provider create corp --type openai --credential OPENAI_API_KEY=key {options}")
            .trim_end(),
    );
    run_ok(&env, "sandbox create box --provider corp");
    env
}

/// Whether the vendor gets a credential of `corp`. The listed destinations and the bundle have to
/// agree.
#[track_caller]
fn vendor_gets(env: &TestEnv, key: &str) -> bool {
    let has_vendor = |credentials: &Value, field: &str| {
        let credential = credentials
            .as_array()
            .unwrap()
            .iter()
            .find(|c| c["key"] == key)
            .unwrap();
        credential[field]
            .as_array()
            .unwrap()
            .iter()
            .any(|entry| entry.to_string().contains("api.openai.com"))
    };
    let listed = has_vendor(
        &env.json(&["provider", "get", "corp"])["provider"]["credentials"],
        "destinations",
    );
    let bound = has_vendor(
        &env.json(&["sandbox", "bundle", "box"])["credentials"],
        "endpoints",
    );

    assert_eq!(listed, bound);
    listed
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_of_a_gateway_stays_there_whatever_happens_to_its_route() {
    let env = env_with_provider("").await;
    run_ok(
        &env,
        "provider create direct --type openai --credential OPENAI_API_KEY=other",
    );
    assert!(vendor_gets(&env, "OPENAI_API_KEY"));

    let set = format!("inference set --provider corp --model m --url {GATEWAY}");
    for change in [
        "inference delete inference.local",
        "inference set --provider direct --model m",
    ] {
        run_ok(&env, &set);
        assert!(!vendor_gets(&env, "OPENAI_API_KEY"));
        let shown = run_ok(&env, "provider get corp").out;
        assert!(
            shown.contains(&format!("OPENAI_API_KEY may be sent to {AT_GATEWAY}\n")),
            "{shown}"
        );

        for omitted in [
            "--model other",
            "--model other --url=",
            "second --model other",
        ] {
            refused(
                &env,
                &format!("inference set --provider corp {omitted}"),
                "url is missing",
            );
        }

        run_ok(&env, change);
        assert!(!vendor_gets(&env, "OPENAI_API_KEY"), "{change}");
        refused(
            &env,
            "inference set --provider corp --model m",
            "url is missing",
        );
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_vendor_gets_a_key_when_the_operator_says_so() {
    let env = env_with_provider("--add-credential SECOND_KEY=second").await;
    run_ok(
        &env,
        &format!(
            "inference set --provider corp --model m --url {GATEWAY} --credential-key OPENAI_API_KEY"
        ),
    );

    // A URL speaks only for the credential of its route.
    run_ok(
        &env,
        "inference set direct --provider corp --model m --credential-key SECOND_KEY --url https://api.openai.com/v1",
    );
    assert!(vendor_gets(&env, "SECOND_KEY") && !vendor_gets(&env, "OPENAI_API_KEY"));

    refused(
        &env,
        "provider update corp --config allow_vendor_hosts=yes",
        "true or false",
    );
    run_ok(
        &env,
        "provider update corp --config allow_vendor_hosts=true",
    );
    assert!(vendor_gets(&env, "OPENAI_API_KEY"));
    run_ok(&env, "inference set --provider corp --model m");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_url_that_is_omitted_or_empty_does_not_lead_to_the_vendor() {
    let env = env_with_provider(&format!("--config base_url={GATEWAY}")).await;
    run_ok(&env, "inference set --provider corp --model m");
    assert!(!vendor_gets(&env, "OPENAI_API_KEY"));

    let declare = |config: &str| {
        let provider = format!(
            "{{name: corp, type: openai, config: {config}, credentials: {{OPENAI_API_KEY: {{file: key}}}}}}"
        );
        env.write("key", "key");
        env.write("corp.yaml", &format!("providers: [{provider}]"));
    };
    declare("{}");
    refused(&env, "apply -f corp.yaml", "omits or empties base_url");
    assert_ne!(
        run(&env, "provider update corp --config base_url=").code,
        Some(0)
    );
    assert!(!vendor_gets(&env, "OPENAI_API_KEY"));

    declare("{allow_vendor_hosts: 'true'}");
    let diff = run(&env, "diff -f corp.yaml").out;
    assert!(
        diff.contains("config.allow_vendor_hosts: (none) -> true (widens access)"),
        "{diff}"
    );
    run_ok(&env, "apply -f corp.yaml");
    assert!(vendor_gets(&env, "OPENAI_API_KEY"));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_all_routes_to_a_gateway_does_not_release_its_key() {
    let env = env_with_provider("").await;
    let route = |name| format!("{{name: {name}, provider: corp, model: m, url: '{GATEWAY}'}}");
    env.write(
        "routes.yaml",
        &format!("routes: [{}, {}]", route("a"), route("b")),
    );
    run_ok(&env, "apply -f routes.yaml --set team");

    env.write("routes.yaml", "routes: []");
    let pruned = run_ok(&env, "apply -f routes.yaml --set team --prune");
    assert!(pruned.out.contains("2 deleted"), "{pruned:#?}");
    assert!(!vendor_gets(&env, "OPENAI_API_KEY"));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn diff_marks_new_objects_that_reach_a_stored_credential() {
    let env = env_with_provider("--label team=sales").await;
    let profile = "profiles: [{id: openai, credentials: [{name: key, env_vars: [OPENAI_API_KEY]}], \
                   endpoints: [{host: other.example, port: 443}]}]";

    for (declaration, marked) in [
        ("clients: [{name: app, providers: [corp]}]", Some("corp")),
        (
            "clients: [{name: app, labels: {team: sales}}]",
            Some("sales"),
        ),
        ("clients: [{name: app, agent: true}]", Some("true")),
        ("sandboxes: [{name: new, providers: [corp]}]", Some("corp")),
        (
            "routes: [{provider: corp, model: m, url: 'https://other.example'}]",
            Some("other.example"),
        ),
        (profile, Some("other.example:443")),
        ("sandboxes: [{name: new}]", None),
        ("routes: [{provider: corp, model: m}]", None),
    ] {
        env.write("new.yaml", declaration);
        let diff = run(&env, "diff -f new.yaml");
        assert!(diff.out.contains("1 to create"), "{declaration}: {diff:#?}");

        let line = diff
            .out
            .lines()
            .find(|line| line.ends_with("(widens access)"));
        assert_eq!(line.is_some(), marked.is_some(), "{declaration}: {diff:#?}");
        assert!(
            line.unwrap_or_default()
                .contains(marked.unwrap_or_default()),
            "{declaration}: {diff:#?}"
        );
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_that_a_route_uses_cannot_be_removed() {
    let env = env_with_provider("--add-credential SUBSCRIPTION_KEY=second").await;
    let set = format!("inference set --provider corp --model m --url {GATEWAY}");
    run_ok(
        &env,
        &format!("{set} --header X-Subscription={{SUBSCRIPTION_KEY}}"),
    );

    let again = env.run_ok(&Vec::from_iter(format!("{set} --no-check").split(' ')));
    assert!(again.err.contains("add --no-headers\n"), "{again:?}");

    for key in ["SUBSCRIPTION_KEY", "OPENAI_API_KEY"] {
        refused(
            &env,
            &format!("provider update corp --remove-credential {key}"),
            "route inference.local uses",
        );
    }

    run_ok(&env, &format!("{set} --no-headers"));
    run_ok(
        &env,
        "provider update corp --remove-credential SUBSCRIPTION_KEY",
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_vendors_key_is_not_cut_off_silently_beside_a_gateway() {
    let env = env_with_provider(&format!(
        "--credential OTHER=k --config server.OTHER={GATEWAY}"
    ))
    .await;
    let set =
        format!("inference set g --provider corp --model m --url {GATEWAY} --credential-key OTHER");
    run_ok(&env, "inference set v --provider corp --model m");
    assert_eq!(run_ok(&env, &set).err, "");
    for route in ["v", "g"] {
        run_ok(&env, &format!("inference delete {route}"));
        assert!(vendor_gets(&env, "OPENAI_API_KEY") && !vendor_gets(&env, "OTHER"));
    }
    assert_eq!(
        env.json(&["provider", "get", "corp"])["provider"]["config"]["server.OTHER"],
        GATEWAY
    );

    assert!(run_ok(&env, &set).err.contains("server.OPENAI_API_KEY=URL"));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_omitted_url_takes_no_key_to_another_resource() {
    let env = TestEnv::start().await;
    run_ok(
        &env,
        "provider create az --type azure-openai --config resource=us --credential AZURE_OPENAI_API_KEY=a --add-credential EU_KEY=b",
    );
    let set = "inference set --provider az --model m";
    run_ok(
        &env,
        &format!("{set} --url https://eu.openai.azure.com --credential-key EU_KEY"),
    );
    refused(&env, &format!("{set} --credential-key EU_KEY"), "--url");
    refused(&env, set, "--credential-key");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateways_key_with_the_vendors_name_does_not_displace_the_vendors_key() {
    let env = env_with_provider(&format!(
        "--config base_url={GATEWAY} --add-credential REAL=k"
    ))
    .await;
    let options = "--provider corp --model m --url https://api.openai.com/v1";
    run_ok(
        &env,
        &format!("inference set one {options} --credential-key REAL"),
    );
    run_ok(&env, &format!("inference set two {options}"));
    assert!(!vendor_gets(&env, "OPENAI_API_KEY"));
    env.stop().await;
}

/// The credential that the sandbox `box` gets for its route; empty if there is none.
fn key_of_route(env: &TestEnv) -> String {
    let bundle = env.json(&["sandbox", "bundle", "box"]);
    bundle["routes"][0]["credential_key"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_keeps_its_credential_when_others_come_and_go() {
    let env = env_with_provider("").await;
    let set = "inference set --provider corp --model m";

    #[rustfmt::skip]
    let steps = [
        (set, "OPENAI_API_KEY"),
        ("provider update corp --remove-credential OPENAI_API_KEY --add-credential MODEL_KEY=k", "MODEL_KEY"),
        ("provider update corp --add-credential SPARE_KEY=k", "MODEL_KEY"),
        ("provider update corp --remove-credential MODEL_KEY", ""),
        (set, "SPARE_KEY"),
        ("provider update corp --add-credential APIM_KEY=k", "SPARE_KEY"),
        (set, "SPARE_KEY"),
    ];
    for (command, key) in steps {
        run_ok(&env, command);
        assert_eq!(key_of_route(&env), key, "{command}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_url_works_without_a_route_and_the_url_of_a_route_is_marked() {
    let env = env_with_provider(&format!("--config base_url={GATEWAY}")).await;
    let bundle = env.json(&["sandbox", "bundle", "box"]);
    let endpoints = bundle["credentials"][0]["endpoints"].to_string();
    assert!(endpoints.contains("llm.corp.example"), "{bundle}");
    let plain = bundle["plain"].to_string();
    assert!(
        plain.contains("OPENAI_BASE_URL") && plain.contains(GATEWAY),
        "{bundle}"
    );

    // The key now belongs to another server.
    run_ok(
        &env,
        "inference set --provider corp --model m --url https://other.example --credential-key OPENAI_API_KEY",
    );
    let bundle = env.json(&["sandbox", "bundle", "box"]);
    assert_eq!(bundle["credentials"][0]["endpoints"], serde_json::json!([]));
    let shown = run_ok(&env, "provider get corp").out;
    assert!(
        shown
            .contains("may be sent to other.example:443\n  only through routes: other.example:443"),
        "{shown}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_azure_key_does_not_reach_other_resources_after_its_route_is_gone() {
    let env = env_with_provider("").await;
    for (name, change) in [
        ("deleted", "inference delete inference.local"),
        ("moved", "inference set --provider corp --model m"),
    ] {
        let key = "--credential AZURE_OPENAI_API_KEY=key";
        run_ok(
            &env,
            &format!("provider create {name} --type azure-openai {key}"),
        );
        let url = "https://mine.openai.azure.com/openai/v1";
        let set = format!("inference set --provider {name} --model m --url {url}");
        let shown = || run_ok(&env, &format!("provider get {name}")).out;

        run_ok(&env, &set);
        run_ok(&env, change);
        assert!(!shown().contains("*."), "{}", shown());

        run_ok(&env, &set);
        assert!(shown().contains("mine.openai.azure.com:443"), "{}", shown());
        assert!(!shown().contains("*."), "{}", shown());
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_a_route_again_keeps_the_key_that_its_base_url_gets() {
    let env = TestEnv::start().await;
    // One name comes before the vendor's key in the alphabet, and one after it.
    for (name, key) in [("one", "GATEWAY_KEY"), ("two", "PROXY_KEY")] {
        let options = format!("--add-credential {key}=own --config base_url={GATEWAY}");
        run_ok(
            &env,
            &format!("provider create {name} --type openai {options}"),
        );
        let set = format!("inference set --provider {name} --model m");
        run_ok(&env, &set);

        run_ok(
            &env,
            &format!("provider update {name} --credential OPENAI_API_KEY=vendor"),
        );
        let shown = run_ok(&env, &set).out;
        assert!(shown.contains(&format!("credential  {key}\n")), "{shown}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_follows_a_key_that_is_replaced_in_two_steps_unless_it_names_its_key() {
    let env = env_with_provider(&format!("--config base_url={GATEWAY}")).await;
    run_ok(&env, "inference set --provider corp --model m");

    // One name comes before its predecessor in the alphabet, and one after it.
    for (old, new) in [("OPENAI_API_KEY", "KEY_1"), ("KEY_1", "KEY_2")] {
        run_ok(
            &env,
            &format!("provider update corp --add-credential {new}=k"),
        );
        assert_eq!(key_of_route(&env), old);
        let removed = run_ok(
            &env,
            &format!("provider update corp --remove-credential {old}"),
        );
        assert!(
            removed
                .err
                .contains(&format!("uses {new} instead of {old}")),
            "{removed:#?}"
        );
        assert_eq!(key_of_route(&env), new);
    }

    run_ok(
        &env,
        "inference set --provider corp --model m --credential-key KEY_2",
    );
    run_ok(&env, "provider update corp --add-credential KEY_3=k");
    refused(
        &env,
        "provider update corp --remove-credential KEY_2",
        "route inference.local uses",
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_names_the_server_of_a_key_until_that_key_is_removed() {
    let env = env_with_provider("").await;
    let add = "provider update corp --add-credential PROXY_KEY=k --config server.PROXY_KEY";
    refused(&env, &format!("{add}=llm.corp.example"), "server.PROXY_KEY");
    run_ok(&env, &format!("{add}={GATEWAY}"));
    assert!(vendor_gets(&env, "OPENAI_API_KEY") && !vendor_gets(&env, "PROXY_KEY"));

    run_ok(
        &env,
        &format!("inference set --provider corp --model m --url {GATEWAY}"),
    );
    assert_eq!(key_of_route(&env), "PROXY_KEY");

    run_ok(&env, "inference delete inference.local");
    run_ok(&env, "provider update corp --remove-credential PROXY_KEY");
    assert!(!run_ok(&env, "provider get corp").out.contains("PROXY_KEY"));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_a_route_says_what_it_has_replaced() {
    let env = env_with_provider("").await;
    let set = format!("inference set --provider corp --model m --limit-models --url {GATEWAY}");
    run_ok(&env, &set);
    assert_eq!(run_ok(&env, &set).err, "");

    run_ok(
        &env,
        "provider create other --type openai --credential OPENAI_API_KEY=k",
    );
    let said = run_ok(&env, "inference set --provider other --model m").err;
    for lost in ["the provider corp", GATEWAY, "give each route a name"] {
        assert!(said.contains(lost), "{said}");
    }
    env.stop().await;
}
