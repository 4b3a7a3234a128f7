//! The rows of the table in `docs/reference/destinations.md` that refuse a change, or leave a key
//! where it is.

use std::collections::BTreeSet;

use super::{CHAT, GATEWAY, Team};

const VENDOR: &str = "https://api.openai.com/v1";
const OTHER: &str = "https://eu.corp.example/v1";

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_key_follows_a_changed_address_only_with_its_value() {
    #[rustfmt::skip]
    let rows = [
        ("openai", "OPENAI_API_KEY", "base_url", GATEWAY, OTHER),
        ("github", "GITHUB_TOKEN", "GITHUB_HOST", "llm.corp.example", "eu.corp.example"),
        ("generic", "KEY", "API_HOST", "llm.corp.example", "eu.corp.example"),
    ];
    for (kind, key, setting, old, new) in rows {
        let team = Team::start().await;
        team.create(&format!(
            "--type {kind} --credential {key}=own --config {setting}={old}"
        ));
        let before = team.hosts_with("own");

        let update = format!("provider update llm --config {setting}={new}");
        team.refused(&update, &format!("server.{key}="));
        if kind != "generic" {
            team.refused(
                &format!("provider update llm --remove-config {setting}"),
                key,
            );
        }
        assert_eq!(team.hosts_with("own"), before, "{kind}");

        team.ok(&format!("{update} --credential {key}=own"));
        let after = team.hosts_with("own");
        assert!(
            after.contains("eu.corp.example") && after.is_disjoint(&before),
            "{after:?}"
        );
        team.0.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_the_change_does_not_name_stays_behind() {
    let team = Team::start().await;
    team.create("--type github --credential GITHUB_TOKEN=old --add-credential BOT_TOKEN=bot");

    let moved = team.ok(
        "provider update llm --credential GITHUB_TOKEN=new --config GITHUB_HOST=git.corp.example",
    );
    assert!(
        moved.err.contains("BOT_TOKEN stays with its server"),
        "{moved:#?}"
    );
    assert!(team.hosts_with("new").contains("git.corp.example"));
    assert!(
        team.hosts_with("bot")
            .iter()
            .all(|host| !host.contains("corp"))
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_value_beside_the_address_of_another_key_has_to_name_its_server() {
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --config base_url={GATEWAY} \
         --credential EU_KEY=eu --config server.EU_KEY={OTHER}"
    ));

    let update = format!("provider update llm --credential EU_KEY=new --config base_url={GATEWAY}");
    team.refused(&update, "server.EU_KEY=URL");
    team.ok(&format!("{update} --config server.EU_KEY={GATEWAY}"));
    assert_eq!(Vec::from_iter(team.hosts_with("new")), ["llm.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_keeps_the_gateway_of_its_last_route() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old");
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    team.ok("inference delete inference.local");

    for url in [VENDOR, OTHER] {
        team.refused(
            &format!("{CHAT} --url {url}"),
            "the key of llm.corp.example",
        );
    }
    team.ok("provider update llm --add-credential SPARE_KEY=spare");
    assert_eq!(team.hosts_with("spare"), BTreeSet::new());

    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    assert_eq!(team.routes(), ["inference.local old llm.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_lists_a_static_key_of_both_the_vendor_and_a_gateway() {
    const FINDING: &str = "llm/OPENAI_API_KEY in workspace default may reach";
    let team = Team::with_vendor().await;
    team.ok(&format!(
        "inference set corp --provider llm --model m --url {GATEWAY} --credential-key OPENAI_API_KEY"
    ));
    assert!(team.run("doctor").out.contains(FINDING));

    team.ok("provider update llm --config allow_vendor_hosts=true");
    assert!(!team.run("doctor").out.contains(FINDING));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_a_route_again_keeps_what_the_command_does_not_mention() {
    let team = Team::with_vendor().await;
    let route = || team.0.json(&["inference", "get"])["route"].clone();
    team.ok(&format!(
        "{CHAT} --limit-models --timeout 30s --header x-team:blue"
    ));
    let before = route();

    team.ok(CHAT);
    for field in ["limit_models", "timeout_secs", "headers"] {
        assert!(!before[field].is_null(), "{field}: {before}");
        assert_eq!(route()[field], before[field], "{field}");
    }
    team.ok(&format!("{CHAT} --no-limit-models"));
    assert_ne!(route()["limit_models"], true);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_secret_keeps_the_scopes() {
    let team = Team::start().await;
    team.0.create_crm_with_secret("crm-secret");
    let configure = "provider refresh configure crm --credential-key CRM_TOKEN --wait";
    team.ok(&format!("{configure} --scope a"));

    team.ok(&format!(
        "{configure} --strategy oauth2-client-credentials --token-url {} --material client_id=crm \
         --secret-material client_secret=crm-secret",
        team.0.issuer.token_url()
    ));
    let status = team.0.json(&["provider", "refresh", "status", "crm"]);
    assert!(status.to_string().contains(r#""scopes":["a"]"#), "{status}");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repeated_key_of_a_stopped_routes_header_follows_a_new_token_to_the_base_url() {
    let team = Team::start().await;
    let write = |config: &str, url: &str| {
        let file = format!(
            "providers: [{{name: llm, type: openai, config: {{{config}}}, extra_credentials: [SUB], \
               credentials: {{OPENAI_API_KEY: {{env: KEY}}, SUB: {{env: SUB}}}}}}]\n\
             routes: [{{provider: llm, model: m, credential_key: OPENAI_API_KEY, headers: {{x-sub: '{{SUB}}'}}{url}}}]\n\
             sandboxes: [{{name: box, providers: [llm]}}]\n"
        );
        team.0.write("file.yaml", &file);
    };
    write("", ", url: 'https://south.example/v1'");
    team.ok("KEY=old SUB=sub apply -f file.yaml");
    team.ok("provider update llm --credential OPENAI_API_KEY=home --config base_url=https://api.openai.com/v1");

    write(&format!("base_url: '{GATEWAY}'"), "");
    let applied = team.ok("KEY=new SUB=sub apply -f file.yaml");

    let moved = "SUB of provider llm moves from south.example:443 to llm.corp.example:443";
    assert!(applied.out.contains(moved), "{applied:#?}");
    assert_eq!(Vec::from_iter(team.hosts_with("new")), ["llm.corp.example"]);
    team.0.stop().await;
}
