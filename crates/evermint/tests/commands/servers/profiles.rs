//! The hosts of a key when its profile changes.

use std::collections::BTreeSet;

use super::{GATEWAY, Team, command_key, static_key};

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_that_ignores_a_setting_does_not_release_the_key_to_the_vendor() {
    for (kind, key, setting, vendor) in [
        (
            "openai",
            "OPENAI_API_KEY",
            format!("base_url={GATEWAY}"),
            "api.openai.com",
        ),
        (
            "github",
            "GITHUB_TOKEN",
            "GITHUB_HOST=git.corp.example".to_owned(),
            "api.github.com",
        ),
        (
            "gitlab",
            "GITLAB_TOKEN",
            "GITLAB_HOST=git.corp.example".to_owned(),
            "gitlab.com",
        ),
    ] {
        let team = Team::start().await;
        team.create(&format!(
            "--type {kind} --credential {key}=own --config {setting}"
        ));
        team.0.write(
            "profile.yaml",
            &format!("{{id: {kind}, credentials: [{{name: key, env_vars: [{key}]}}], endpoints: [{{host: {vendor}, port: 443}}]}}"),
        );
        team.ok("provider profile import profile.yaml");
        assert!(!team.hosts_with("own").contains(vendor), "{kind}");
        team.0.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_adds_an_endpoint_for_its_own_keys_and_says_so() {
    let team = Team::start().await;
    let profile = |more: &str| {
        let text = format!(
            "{{id: crm, credentials: [{{name: key, env_vars: [KEY]}}], config: [{{name: HOST, format: host}}], \
             endpoints: [{{host: '{{HOST}}', port: 443}}{more}]}}"
        );
        team.0.write("profile.yaml", &text);
    };
    profile("");
    team.ok("provider profile import profile.yaml");
    team.create("--type crm --credential KEY=own --config HOST=crm.corp.example");

    profile(", {host: files.crm.example, port: 443}");
    let said = team.ok("provider profile update profile.yaml").err;
    assert!(
        said.contains("KEY of provider llm may also be sent to files.crm.example:443"),
        "{said}"
    );
    assert_eq!(team.hosts_with("own").len(), 2);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_does_not_give_the_providers_host_a_key_that_has_its_own_server() {
    let team = Team::start().await;
    team.create(
        "--type generic-oauth2 --credential ACCESS_TOKEN=own --config API_HOST=api.corp.example",
    );
    team.ok(&format!(
        "provider update llm --add-credential OTHER_KEY=other --config server.OTHER_KEY={GATEWAY}"
    ));

    let profile = team.ok("provider profile export generic-oauth2").out;
    team.0.write("profile.yaml", &profile);
    team.ok("provider profile import profile.yaml");

    assert!(team.hosts_with("own").contains("api.corp.example"));
    assert!(!team.hosts_with("other").contains("api.corp.example"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_the_profile_does_not_give_the_vendor_a_rotated_key_that_had_no_host() {
    let team = Team::start().await;
    let file = format!(
        "profiles: [{{id: acme, credentials: [{{name: key, env_vars: [KEY], auth_style: bearer}}], \
           endpoints: [{{host: api.acme.example, port: 443}}], \
           inference: [{{base_url: 'https://api.acme.example/v1', protocols: [openai_chat_completions]}}]}}]\n\
         providers: [{{name: llm, type: acme, credentials: {{KEY: {{env: KEY}}, SPARE: {{env: SPARE}}}}, \
           extra_credentials: [SPARE]}}]\n\
         routes: [{{provider: llm, model: m, url: '{GATEWAY}', credential_key: KEY}}]\n\
         sandboxes: [{{name: box, providers: [llm]}}]\n"
    );
    team.0.write("file.yaml", &file);

    for spare in ["first", "second"] {
        team.ok(&format!("KEY=own SPARE={spare} apply -f file.yaml"));
        assert_eq!(team.routes(), ["inference.local own llm.corp.example"]);
        assert_eq!(team.hosts_with(spare), BTreeSet::new(), "{spare}");
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_a_profile_of_the_platform_by_a_file_is_announced() {
    let team = Team::start().await;
    let profile = |host: &str| format!("{{id: crm, endpoints: [{{host: {host}, port: 443}}]}}");
    team.0.write("profile.yaml", &profile("new.example"));
    team.ok("provider profile import profile.yaml --platform");

    let applied = team.apply(&format!("platform_profiles: [{}]", profile("old.example")));
    assert!(
        applied
            .err
            .contains("replaces the profile that all workspaces use"),
        "{applied:#?}"
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_new_host_of_a_profile_waits_for_the_new_key_in_the_same_files() {
    let team = Team::start().await;
    let profile = |host: &str| {
        format!(
            "profiles: [{{id: crm, credentials: [{{name: key, env_vars: [OPENAI_API_KEY]}}], \
             endpoints: [{{host: {host}, port: 443}}]}}]\n"
        )
    };
    team.apply(&(profile("old.example") + &static_key("").replace("openai", "crm")));
    team.ok("sandbox create box --provider llm");

    let file = profile("new.example") + &command_key("").replace("openai", "crm");
    assert_eq!(team.apply(&file).code, Some(3));
    assert_eq!(team.hosts_with("new"), BTreeSet::new());

    team.0.write("vault", "printed");
    team.ok("provider rotate llm --wait");
    assert_eq!(Vec::from_iter(team.hosts_with("printed")), ["new.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn openshell_does_not_get_the_profiles_host_for_a_gateways_key_without_a_route() {
    let team = Team::start().await;
    team.0.write(
        "profile.yaml",
        "{id: acme, credentials: [{name: key, env_vars: [KEY], auth_style: bearer}], \
          endpoints: [{host: api.acme.example, port: 443}], \
          inference: [{base_url: 'https://api.acme.example/v1', protocols: [openai_chat_completions]}]}",
    );
    team.ok("provider profile import profile.yaml");
    team.create("--type acme --credential KEY=own");
    let integrate = "integrate openshell --provider llm --client-id app";
    assert!(team.ok(integrate).out.contains("host: api.acme.example"));

    team.ok(&format!(
        "inference set corp --provider llm --model m --url {GATEWAY}"
    ));
    team.ok("inference delete corp");

    let printed = team.ok(integrate);
    assert!(!printed.out.contains("api.acme.example"), "{printed:#?}");
    assert!(printed.err.contains("No host is known"), "{printed:#?}");
    team.0.stop().await;
}
