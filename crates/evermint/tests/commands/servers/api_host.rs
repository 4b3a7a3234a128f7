//! Providers that have both an `API_HOST` and another address.

use super::{CHAT, GATEWAY, Team};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_with_a_new_base_url_leaves_an_unchanged_api_host() {
    let team = Team::start().await;
    team.create("--type generic-oauth2 --credential KEY=old --config API_HOST=api.example");
    let hosts_with = |value| Vec::from_iter(team.hosts_with(value));
    team.apply(&format!(
        "providers: [{{name: llm, type: generic-oauth2, credentials: {{KEY: {{file: key}}}}, \
         config: {{API_HOST: api.example, BASE_URL: '{GATEWAY}'}}}}]"
    ));
    assert_eq!(hosts_with("new"), ["llm.corp.example"]);

    // Neither a rotation nor a profile brings that host back.
    team.0.write("key", "rotated");
    team.ok("apply -f file.yaml");
    let profile = team.ok("provider profile export generic-oauth2").out;
    team.0.write("profile.yaml", &profile);
    team.ok("provider profile import profile.yaml");
    assert_eq!(hosts_with("rotated"), ["llm.corp.example"]);

    // A key that comes with that host returns there, and no route takes it to the base URL.
    team.ok(CHAT);
    team.ok("provider update llm --credential KEY=own --config API_HOST=api.example");
    team.ok("inference delete inference.local");
    assert!(team.run(CHAT).err.contains("--url"));
    assert_eq!(hosts_with("own"), ["api.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_keeps_both_the_api_host_and_the_base_url() {
    let team = Team::start().await;
    let (host, url) = (
        "--config API_HOST=api.example",
        format!("--config BASE_URL={GATEWAY}"),
    );
    team.create(&format!(
        "--type generic-oauth2 --credential KEY=old {host} {url}"
    ));

    for settings in [host, &url, &format!("{host} {url}")] {
        team.ok(&format!(
            "provider update llm --credential KEY=new {settings}"
        ));
        let hosts = Vec::from_iter(team.hosts_with("new"));
        assert_eq!(hosts, ["api.example", "llm.corp.example"], "{settings}");
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_takes_a_routed_key_to_its_new_api_host_beside_another_key() {
    let team = Team::start().await;
    team.create(
        "--type generic-oauth2 --credential KEY=old --add-credential SPARE_KEY=spare \
         --config API_HOST=old.example",
    );
    team.0.write("spare", "spare");
    let file = format!(
        "providers: [{{name: llm, type: generic-oauth2, config: {{API_HOST: new.example}}, \
         credentials: {{KEY: {{file: key}}, SPARE_KEY: {{file: spare}}}}}}]\n\
         routes: [{{provider: llm, model: m, credential_key: KEY, url: '{GATEWAY}'}}]"
    );
    team.apply(&file).succeeds();
    assert_eq!(Vec::from_iter(team.hosts_with("new")), ["new.example"]);
    team.0.stop().await;
}
