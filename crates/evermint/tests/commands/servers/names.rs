//! A name that the type does not declare is refused, and each one that it declares has its effect.

use std::collections::BTreeMap;

use serde_json::json;

use super::Team;
use crate::test_env::TestEnv;

const UUID: &str = "11111111-2222-3333-4444-555555555555";

#[tokio::test(flavor = "multi_thread")]
async fn every_built_in_type_refuses_an_unknown_setting() {
    let env = TestEnv::start().await;
    let catalog = evermint_profiles::catalog();
    let providers = catalog.builtin().map(|profile| {
        let mut config = BTreeMap::from([("colour", "blue")]);
        for key in profile.config.iter().filter(|key| key.required) {
            let examples = ["acme", "acme.example", "https://acme.example", UUID];
            let fits = |value: &&str| key.format.check(value).is_ok();
            config.insert(&key.name, examples.into_iter().find(fits).unwrap());
        }
        json!({"name": profile.id.as_str(), "type": profile.id.as_str(), "config": config})
    });

    // A report lists only so many problems.
    for providers in Vec::from_iter(providers).chunks(20) {
        env.write("file.yaml", &json!({"providers": providers}).to_string());
        let shown = env.run(&["diff", "-f", "file.yaml"]);
        for provider in providers {
            let kind = provider["type"].as_str().unwrap();
            let problem = format!("is no setting of the type {kind}, which has");
            assert!(shown.err.contains(&problem), "{kind}: {shown:#?}");
        }
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_for_the_token_request_is_used_or_refused() {
    let team = Team::start().await;
    team.0.create_crm_with_secret("crm-secret");

    team.ok("provider update crm --config param.tenant=acme");
    let status = team.ok("provider refresh status crm -o json").out;
    assert!(status.contains("param.tenant"), "{status}");

    for (name, option) in [("scope", "--scope"), ("token_url", "--token-url")] {
        team.refused(&format!("provider update crm --config {name}=a"), option);
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_declared_name_of_a_key_replaces_it() {
    let team = Team::start().await;
    team.create("--type github --credential GITHUB_TOKEN=old");

    team.ok("provider update llm --credential GH_TOKEN=new");
    assert!(team.hosts_with("old").is_empty());
    assert!(team.hosts_with("new").contains("api.github.com"));

    team.refused(
        "provider update llm --credential GITHUB_KEY=newer",
        "--add-credential",
    );
    assert!(team.hosts_with("newer").is_empty());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misnamed_server_is_refused_with_the_names_that_exist() {
    let team = Team::start().await;
    #[rustfmt::skip]
    let rows = [
        ("gitlab", "GITLAB_TOKEN", "hostname=corp.example", "your server as GITLAB_HOST"),
        ("github", "GITHUB_TOKEN", "base_url=https://corp.example/api/v3", "your server as GITHUB_HOST"),
        ("openai", "OPENAI_API_KEY", "url=https://corp.example/v1", "your server as OPENAI_BASE_URL"),
        ("openai", "OPENAI_API_KEY", "server.OPENAI_KEY=https://corp.example", "which has OPENAI_API_KEY"),
    ];
    for (kind, key, given, meant) in rows {
        let create = format!("provider create p --type {kind} --credential {key}=own");
        team.refused(&format!("{create} --config {given}"), meant);
    }

    let created = team.0.json(&[
        "provider",
        "create",
        "v",
        "--type=vertex",
        "--config=x-owner=ann",
        "--config=project_id= shop ",
    ]);
    let expected = json!({"x-owner": "ann", "project_id": "shop"});
    assert_eq!(created["provider"]["config"], expected);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_region_is_a_default_until_it_is_given() {
    let team = Team::start().await;
    let config = || team.0.json(&["provider", "get", "llm"])["provider"]["config"].clone();
    team.ok("AWS_BEARER_TOKEN_BEDROCK=own AWS_REGION=eu-west-1 provider create llm --type bedrock --from-existing");
    assert_eq!(config()["default.AWS_REGION"], "eu-west-1");

    team.0.write("file.yaml", &team.ok("export").out);
    team.ok("diff -f file.yaml");

    team.ok("provider update llm --config region=eu-west-1");
    assert_eq!(config(), json!({"region": "eu-west-1"}));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_for_a_connector_warn_about_a_setting_without_effect() {
    let team = Team::start().await;
    for line in [
        "connector create own --type openai --config server.OPENAI_API_KEY=https://old.example/v1",
        "connector update own --config server.OPENAI_API_KEY=https://new.example/v1",
    ] {
        let ran = team.ok(line);
        assert!(ran.err.contains("keys reach no host"), "{ran:#?}");
    }
    team.0.stop().await;
}
