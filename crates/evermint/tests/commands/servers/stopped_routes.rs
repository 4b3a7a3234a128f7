//! Routes that have stopped because their key was replaced by that of another server.

use std::collections::BTreeSet;

use super::{CHAT, GATEWAY, Team, route_to_gateway, static_key};

const OTHER_GATEWAY: &str = "https://eu.corp.example/v1";

#[tokio::test(flavor = "multi_thread")]
async fn a_route_that_is_not_in_the_file_does_not_take_the_new_key_to_the_old_server() {
    let team = Team::with_vendor().await;
    let file = static_key("") + &route_to_gateway("corp");
    let applied = team.apply(&file);
    assert!(
        applied.err.contains("route inference.local stops working"),
        "{applied:#?}"
    );

    // Neither later changes nor an edit of that route bring it back.
    team.ok(&format!(
        "inference set corp --provider llm --model other --url {GATEWAY}"
    ));
    team.ok("provider update llm --add-credential SPARE_KEY=spare");
    assert!(team.run(CHAT).err.contains("--url"));
    assert_eq!(team.routes(), ["corp new llm.corp.example"]);
    assert!(team.hosts_with("new").is_empty());
    let bundle = team.ok("sandbox bundle box -o json").out;
    assert!(
        bundle.contains("belongs to another server than api.openai.com"),
        "{bundle}"
    );
    for command in ["explain llm", "provider get llm", "doctor"] {
        let shown = team.run(command).out;
        assert!(
            shown.contains("belongs to another server than api.openai.com"),
            "{command}: {shown}"
        );
    }
    let exported = team.ok("export");
    assert!(
        exported.err.contains("route inference.local does not work")
            && exported.out.contains(r#"# - {"name":"inference.local""#),
        "{exported:#?}"
    );

    team.ok(&format!(
        "{CHAT} --url https://api.openai.com/v1 --credential-key OPENAI_API_KEY"
    ));
    assert_eq!(team.routes().len(), 2);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_the_present_key_and_its_server_restores_a_second_route() {
    let team = Team::start().await;
    let routes = format!(
        "routes: [{{provider: llm, model: m}}, {{name: corp, provider: llm, model: m, url: '{GATEWAY}'}}]\n"
    );
    let file = static_key(", config: {base_url: 'https://eu.corp.example/v1'}") + &routes;
    let update =
        "provider update llm --credential OPENAI_API_KEY=new --config server.OPENAI_API_KEY";
    team.apply(&file);
    team.ok("sandbox create box --provider llm");
    let both = team.routes();

    team.ok(&format!("{update}=https://eu.corp.example/v1"));
    team.apply(&routes);
    assert_eq!(team.routes(), ["inference.local new eu.corp.example"]);

    let applied = team.apply(&file);
    assert!(
        applied.out.contains("may also be sent to llm.corp.example"),
        "{applied:#?}"
    );
    assert_eq!(team.routes(), both);
    team.ok("diff -f file.yaml");

    // A file that lacks the key's server may have been written for another key.
    team.ok(&format!("{update}=https://api.openai.com/v1"));
    team.apply(&(static_key("") + &route_to_gateway("corp")));
    assert!(!team.routes().contains(&both[0]));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_header_key_of_a_deleted_route_does_not_follow_the_base_url_to_the_vendor() {
    const VENDOR: &str = "https://api.openai.com/v1";
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --add-credential TEAM_KEY=team --config base_url={GATEWAY}"
    ));
    team.ok(&format!(
        "{CHAT} --url {GATEWAY} --header x-team:{{TEAM_KEY}}"
    ));

    let update = "provider update llm --credential OPENAI_API_KEY=new --config";
    team.ok(&format!("{update} server.OPENAI_API_KEY={VENDOR}"));
    team.ok("inference delete inference.local");
    team.ok(&format!("{update} base_url={VENDOR}"));
    assert_eq!(team.hosts_with("team"), BTreeSet::new());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_header_key_of_a_stopped_route_to_the_vendor_stays_there() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old --add-credential TEAM_KEY=team");
    team.ok(&format!("{CHAT} --header x-team:{{TEAM_KEY}}"));
    team.ok(&format!(
        "provider update llm --credential OPENAI_API_KEY=new --config server.OPENAI_API_KEY={GATEWAY}"
    ));
    team.ok(&format!(
        "inference set corp --provider llm --model m --url {GATEWAY}"
    ));
    assert!(team.hosts_with("team").contains("api.openai.com"));
    team.0.stop().await;
}

/// The route to the gateway has stopped, because its key was replaced by the vendor's.
async fn after_a_fallback() -> (Team, String) {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old");
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    let export = team.ok("export").out;
    team.ok("provider update llm --credential OPENAI_API_KEY=vendors \
         --config server.OPENAI_API_KEY=https://api.openai.com/v1");
    (team, export)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_only_the_model_leaves_a_route_stopped() {
    let (team, export) = after_a_fallback().await;
    let only_route = format!("routes: [{{provider: llm, model: m3, url: '{GATEWAY}'}}]");

    for (model, file) in [
        ("m2", export.replace("model: m", "model: m2")),
        ("m3", only_route),
    ] {
        let applied = team.apply(&file).succeeds();
        assert!(applied.err.contains("does not work"), "{applied:#?}");
        assert!(team.ok("inference get").out.contains(model));
        assert!(!team.hosts_with("vendors").contains("llm.corp.example"));
        assert!(team.routes().is_empty());
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_route_that_is_set_again_takes_the_key_of_its_server() {
    let (team, _) = after_a_fallback().await;
    team.ok(&format!(
        "provider update llm --credential CORP=corps --config server.CORP={GATEWAY}"
    ));

    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    assert_eq!(team.routes(), ["inference.local corps llm.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_takes_a_key_from_its_named_server_only_by_name() {
    let (team, export) = after_a_fallback().await;
    team.refused(
        &format!("{CHAT} --url {GATEWAY}"),
        "--credential-key OPENAI_API_KEY",
    );

    team.ok(&format!("{CHAT} --url https://api.openai.com/v1"));
    let applied = team.apply(&export).succeeds();
    assert!(
        applied.err.contains("it is the key of api.openai.com"),
        "{applied:#?}"
    );
    team.0.stop().await;
}

/// The route to the gateway has stopped, because its key has moved with a new base URL.
async fn after_a_move() -> Team {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old");
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    team.ok(&format!(
        "provider update llm --credential OPENAI_API_KEY=new --config base_url={OTHER_GATEWAY}"
    ));
    team
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_the_path_or_the_headers_leaves_a_route_stopped() {
    let team = after_a_move().await;
    for fields in [
        format!("url: '{GATEWAY}', headers: {{x-team: blue}}"),
        format!("url: '{GATEWAY}/blue'"),
        format!("url: '{GATEWAY}', protocol: anthropic"),
    ] {
        let file = format!("routes: [{{provider: llm, model: m, {fields}}}]");
        let applied = team.apply(&file).succeeds();
        assert!(applied.err.contains("does not work"), "{applied:#?}");
        assert_eq!(team.routes(), [""; 0], "{fields}");
    }

    let shown = team.ok("inference get");
    assert!(shown.err.contains("does not work"), "{shown:#?}");

    // The file with its own key still restores it.
    team.0.write("old", "old");
    let key = static_key("").replace("file: key", "file: old");
    team.apply(&(key + &route_to_gateway("inference.local")))
        .succeeds();
    assert_eq!(team.routes(), ["inference.local old llm.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_for_an_earlier_key_is_refused_after_its_route_was_changed_by_hand() {
    let team = after_a_move().await;
    team.0
        .write("file.yaml", &route_to_gateway("inference.local"));

    for by_hand in [
        &format!("{CHAT} --url {OTHER_GATEWAY}"),
        "inference delete inference.local",
    ] {
        team.ok(by_hand);
        let reason = "would send OPENAI_API_KEY, the key of eu.corp.example, to llm.corp.example";
        team.refused("apply -f file.yaml", reason);
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_route_in_a_file_gets_no_warning_about_its_key() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old");
    let applied = team.apply(&route_to_gateway("inference.local")).succeeds();
    assert!(!applied.err.contains("warning"), "{applied:#?}");

    team.ok("inference delete inference.local");
    let hint = "OPENAI_API_KEY is sent nowhere";

    assert!(team.ok("provider get llm").out.contains(hint));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_sets_a_stopped_route_again_has_to_name_each_moved_key() {
    let team = after_a_move().await;
    team.refused(&format!("{CHAT} --url {GATEWAY}/blue"), "--credential-key");

    let update = "provider update llm --add-credential TEAM_KEY";
    let with_header = format!(
        "{CHAT} --url {GATEWAY} --credential-key OPENAI_API_KEY --header x-team:{{TEAM_KEY}}"
    );
    team.ok(&format!(
        "{update}=first --config server.TEAM_KEY={GATEWAY}"
    ));
    assert!(!team.ok(&with_header).err.contains("warning"));
    team.ok(&format!(
        "{update}=second --config server.TEAM_KEY={OTHER_GATEWAY}"
    ));
    let set = team.ok(&with_header);
    let warning = "TEAM_KEY goes to llm.corp.example, although it is the key of eu.corp.example";
    assert!(set.err.contains(warning), "{set:#?}");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_for_a_file_without_a_url_does_not_give_the_old_key_to_the_vendor() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old");
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    let file = |url| {
        format!(
            "{}routes: [{{provider: llm, model: m, {url}}}]",
            static_key("")
        )
    };

    let url = "url: https://api.openai.com";
    let refused = team.apply(&file(""));
    assert_eq!(refused.code, Some(2));
    assert!(refused.err.contains(url), "{refused:#?}");
    assert!(!refused.err.contains("allow_vendor_hosts"), "{refused:#?}");

    team.apply(&file(url)).succeeds();
    assert_eq!(team.routes(), ["inference.local new api.openai.com"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_restores_its_gateway_keeps_its_further_key_from_the_vendor() {
    let (team, _) = after_a_fallback().await;
    team.0.write("spare", "spare");
    let keys = static_key(", extra_credentials: [SPARE_KEY]")
        .replace("{file: key}", "{file: key}, SPARE_KEY: {file: spare}");
    team.apply(&(keys + &route_to_gateway("inference.local")))
        .succeeds();

    assert_eq!(team.routes(), ["inference.local new llm.corp.example"]);
    assert_eq!(team.hosts_with("spare"), BTreeSet::new());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_that_is_added_again_with_a_new_base_url_leaves_its_old_route() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=old");
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    team.apply("providers: [{name: llm, type: openai, credentials: {}}]")
        .succeeds();

    team.ok(&format!(
        "provider update llm --credential OPENAI_API_KEY=new --config base_url={OTHER_GATEWAY}"
    ));
    assert_eq!(team.routes(), [""; 0]);
    assert_eq!(Vec::from_iter(team.hosts_with("new")), ["eu.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_header_key_of_a_second_route_keeps_its_host_while_the_route_is_stopped() {
    let team = Team::with_vendor().await;
    team.ok("provider update llm --add-credential SPARE_KEY=spare --add-credential TEAM_KEY=team");
    team.ok(&format!(
        "inference set corp --provider llm --model m --url {GATEWAY} --header x-team:{{TEAM_KEY}} --credential-key OPENAI_API_KEY"
    ));

    let update = "provider update llm --credential OPENAI_API_KEY=new --config base_url";
    team.ok(&format!("{update}={OTHER_GATEWAY}"));
    team.ok(&format!("{update}=https://api.openai.com/v1"));
    assert_eq!(team.hosts_with("team"), BTreeSet::new());

    team.ok(&format!(
        "inference set trial --provider llm --model m --url {GATEWAY} --credential-key OPENAI_API_KEY"
    ));
    let shown = team.ok("provider get llm").out;
    assert!(!shown.contains("route corp does not work"), "{shown}");
    team.0.stop().await;
}
