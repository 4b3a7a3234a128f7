//! Exports give each key the same hosts in another cluster.

use std::collections::BTreeSet;

use super::{CHAT, GATEWAY, Team, static_key};

#[tokio::test(flavor = "multi_thread")]
async fn an_export_keeps_a_key_at_the_gateway_of_its_deleted_route() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old");
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    team.ok("inference delete inference.local");

    team.0.write("file.yaml", &team.ok("export").out);
    team.ok("sandbox delete box");
    team.ok("provider delete llm");
    team.ok("LLM_OPENAI_API_KEY=new apply -f file.yaml");
    assert_eq!(team.hosts_with("new"), BTreeSet::new());
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_applies_although_the_setting_for_a_server_names_a_second_route() {
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --config server.OPENAI_API_KEY={GATEWAY}"
    ));
    let routes = format!(
        "routes: [{{provider: llm, model: m}}, {{name: corp, provider: llm, model: m, url: '{GATEWAY}'}}]\n"
    );
    team.apply(&(static_key(", config: {base_url: 'https://eu.corp.example/v1'}") + &routes));
    assert_eq!(team.routes().len(), 2);

    team.0.write("file.yaml", &team.ok("export").out);
    team.ok("LLM_OPENAI_API_KEY=new apply -f file.yaml --workspace elsewhere");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_names_the_key_that_a_route_had_before_a_second_one_was_added() {
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --config base_url={GATEWAY} --add-credential CORP_KEY=old"
    ));
    team.ok(CHAT);
    team.ok("provider update llm --add-credential TEAM_KEY=team");

    let exported = team.ok("export").out;
    assert!(exported.contains("credential_key: CORP_KEY"), "{exported}");
    team.0.write("file.yaml", &exported);
    let keys = "LLM_CORP_KEY=old LLM_TEAM_KEY=team";
    team.ok(&format!("{keys} diff -f file.yaml"));
    team.ok(&format!("{keys} apply -f file.yaml --workspace elsewhere"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_applies_although_routes_name_a_removed_credential() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old --add-credential TEAM_KEY=team");
    team.ok(&format!("{CHAT} --header x-team:{{TEAM_KEY}}"));
    team.ok("inference set own --provider llm --model m --credential-key TEAM_KEY");
    team.apply(&static_key(""));

    let exported = team.ok("export");
    for part in ["without its header x-team", "route own does not work"] {
        assert!(exported.err.contains(part), "{part}: {exported:#?}");
    }
    team.0.write("file.yaml", &exported.out);
    team.ok("LLM_OPENAI_API_KEY=new apply -f file.yaml --workspace elsewhere");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_without_its_stopped_route_gives_the_vendor_no_further_key() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old --add-credential SPARE_KEY=spare");
    team.ok(&format!(
        "{CHAT} --url {GATEWAY} --credential-key OPENAI_API_KEY"
    ));
    team.ok("provider update llm --credential OPENAI_API_KEY=new --config server.OPENAI_API_KEY=https://api.openai.com/v1");

    team.0.write("file.yaml", &team.ok("export").out);
    team.ok("sandbox delete box");
    team.ok("inference delete inference.local");
    team.ok("provider delete llm --yes");
    team.ok("LLM_OPENAI_API_KEY=new LLM_SPARE_KEY=spare apply -f file.yaml");
    assert!(team.hosts_with("new").contains("api.openai.com"));
    assert_eq!(team.hosts_with("spare"), BTreeSet::new());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_keeps_a_route_to_the_vendor_beside_a_key_without_a_host() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old --add-credential SPARE_KEY=spare");
    let route = format!("{CHAT} --credential-key OPENAI_API_KEY");
    team.ok(&format!("{route} --url {GATEWAY}"));
    team.ok(&format!("{route} --url https://api.openai.com/v1"));
    team.ok(&route);
    assert_eq!(team.hosts_with("spare"), BTreeSet::new());

    team.0.write("file.yaml", &team.ok("export").out);
    team.ok("sandbox delete box");
    team.ok("inference delete inference.local");
    team.ok("provider delete llm --yes");
    team.ok("LLM_OPENAI_API_KEY=new LLM_SPARE_KEY=spare apply -f file.yaml");
    assert_eq!(team.routes(), ["inference.local new api.openai.com"]);
    assert_eq!(team.hosts_with("spare"), BTreeSet::new());
    team.0.stop().await;
}
