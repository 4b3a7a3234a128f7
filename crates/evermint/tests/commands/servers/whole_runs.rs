//! `apply` and `diff` report the effects of a whole run, and not those of its steps.

use serde_json::{Value, json};

use super::{CHAT, GATEWAY, Team, command_key, route_to_gateway, static_key};

const NEW_GATEWAY: &str = "https://new.corp.example/v1";

impl Team {
    /// Runs `diff` and then `apply`, which have to agree. Returns `OBJECT: +GAINED -LOST` for each key.
    fn effects(&self, file: &str, options: &str) -> Vec<String> {
        self.0.write("key", "new");
        self.0.write("file.yaml", file);
        let [planned, applied] = ["diff", "apply"].map(|command| {
            effects(
                &self
                    .run(&format!("{command} -f file.yaml -o json {options}"))
                    .out,
            )
        });
        assert_eq!(planned, applied);
        applied
    }
}

fn effects(report: &str) -> Vec<String> {
    let report: Value = serde_json::from_str(report).unwrap();
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let mut effects = Vec::new();
    for changed in items(&report["changes"]) {
        for change in items(&changed["destinations"]) {
            let mut effect = format!("{}:", changed["name"].as_str().unwrap());
            for (sign, list) in [('+', "added"), ('-', "removed")] {
                for at in items(&change[list]) {
                    effect +=
                        &format!(" {sign}{}", at.as_str().unwrap().split(':').next().unwrap());
                }
            }
            effects.push(effect);
        }
    }
    effects
}

/// A file with the provider `llm`, and routes with these names and URLs.
fn with_routes(routes: &[(&str, &str)]) -> String {
    let route = |(name, url): &(&str, &str)| json!({"name": name, "provider": "llm", "model": "m", "url": url});
    static_key("")
        + &format!(
            "set: team\nroutes: {}",
            Value::from_iter(routes.iter().map(route))
        )
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_that_exchange_their_hosts_move_no_key() {
    let team = Team::start().await;
    team.apply(&with_routes(&[("a", GATEWAY), ("b", NEW_GATEWAY)]));
    let exchanged = with_routes(&[("a", NEW_GATEWAY), ("b", GATEWAY)]);
    assert_eq!(team.effects(&exchanged, ""), [""; 0]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_new_route_shows_its_own_host() {
    let team = Team::start().await;
    let mut routes = vec![("a", GATEWAY)];
    team.apply(&with_routes(&routes));
    routes.extend([("b", NEW_GATEWAY), ("c", "https://third.corp.example/v1")]);
    let effects = team.effects(&with_routes(&routes), "");
    assert_eq!(effects, ["b: +new.corp.example", "c: +third.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pruned_route_takes_its_host_from_the_key() {
    let team = Team::start().await;
    team.apply(&with_routes(&[("a", GATEWAY), ("b", NEW_GATEWAY)]));
    let effects = team.effects(&with_routes(&[("a", GATEWAY)]), "--prune");
    assert_eq!(effects, ["b: -new.corp.example"]);

    // A route that replaces a pruned one is a single move.
    let effects = team.effects(&with_routes(&[("c", NEW_GATEWAY)]), "--prune");
    assert_eq!(effects, ["c: +new.corp.example -llm.corp.example"]);
    team.0.stop().await;
}

/// The providers do not fit into one call, and each call has the profile.
#[tokio::test(flavor = "multi_thread")]
async fn a_profile_and_a_new_key_are_one_move_also_in_a_large_run() {
    const COUNT: usize = 260;
    let file = |host: &str, key: &str| {
        let profile = json!({
            "id": "crm",
            "credentials": [{"name": "key", "env_vars": ["KEY"]}],
            "endpoints": [{"host": host, "port": 443}],
        });
        let provider = |n| json!({"name": format!("p{n:03}"), "type": "crm", "credentials": {"KEY": {"file": key}}});
        json!({"profiles": [profile], "providers": Value::from_iter((0..COUNT).map(provider))})
            .to_string()
    };
    let team = Team::start().await;
    team.0.write("old", "old");
    team.apply(&file("old.example", "old"));

    let expected = (0..COUNT).map(|n| format!("p{n:03}: +new.example -old.example"));
    let effects = team.effects(&file("new.example", "key"), "");
    assert_eq!(effects, Vec::from_iter(expected));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diff_counts_a_change_that_would_wait_for_a_mint() {
    let team = Team::start().await;
    team.apply(&with_routes(&[("a", NEW_GATEWAY)]));
    team.0.write(
        "file.yaml",
        &(command_key("") + "set: team\n" + &route_to_gateway("b")),
    );

    let shown = team.run("diff -f file.yaml -o json");
    assert_eq!(
        effects(&shown.out),
        ["llm: +llm.corp.example -new.corp.example"]
    );
    assert_eq!(
        shown.err.matches("route a stops working").count(),
        1,
        "{shown:#?}"
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_that_loses_its_credential_is_reported_once() {
    let team = Team::start().await;
    team.apply(&with_routes(&[("a", GATEWAY)]));
    let applied = team.apply(
        &(static_key(", extra_credentials: [OTHER_KEY]").replace("OPENAI_API_KEY", "OTHER_KEY")
            + "set: team"),
    );
    let warning = "route a stops working: it uses OPENAI_API_KEY, which provider llm lacks";
    assert!(applied.err.contains(warning), "{applied:#?}");
    assert_eq!(applied.err.matches("route a").count(), 1, "{applied:#?}");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_reports_a_stopped_route_in_its_piped_result() {
    let team = Team::with_vendor().await;
    team.ok(&format!(
        "{CHAT} --url {GATEWAY} --credential-key OPENAI_API_KEY"
    ));
    for options in [&*format!("--config base_url={NEW_GATEWAY}"), ""] {
        let updated = team.ok(&format!(
            "provider update llm --credential OPENAI_API_KEY=new {options}"
        ));
        let mentions = updated.out.matches("route inference.local").count();
        assert_eq!(mentions, 1, "{updated:#?}");
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_warns_only_about_the_routes_that_stay_stopped() {
    let team = Team::start().await;
    let route = |name: &str, provider: &str, url: &str| {
        format!("{{name: {name}, provider: {provider}, model: m, url: '{url}'}}")
    };
    let provider = |name: &str, key: &str| {
        format!("{{name: {name}, type: openai, credentials: {{OPENAI_API_KEY: {{file: {key}}}}}}}")
    };
    team.0.write("old", "old");
    let routes = ["main", "kept", "pruned"].map(|name| route(name, "llm", GATEWAY));
    let (old, routes) = (provider("llm", "old"), routes.join(", "));
    team.apply(&format!(
        "set: team\nproviders: [{old}]\nroutes: [{routes}]"
    ));
    team.ok(&format!("{CHAT} --url {GATEWAY}"));

    let providers = [provider("llm", "key"), provider("other", "old")].join(", ");
    let main = route("main", "llm", "https://new.corp.example/v1");
    let kept = route("kept", "other", GATEWAY);
    let file = format!("set: team\nproviders: [{providers}]\nroutes: [{main}, {kept}]");
    team.0.write("file.yaml", &file);
    for (command, expected) in [
        ("diff", &["inference.local", "pruned"][..]),
        ("diff --prune", &["inference.local"]),
        ("apply --prune", &["inference.local"]),
    ] {
        let ran = team.run(&format!("{command} -f file.yaml"));
        let stopped = ran.err.lines().filter_map(|line| {
            let (start, _) = line.split_once(" stops working")?;
            start.rsplit(' ').next()
        });
        assert_eq!(Vec::from_iter(stopped), expected, "{command}: {ran:#?}");
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_is_not_said_to_stop_if_the_same_file_gives_it_what_the_provider_loses() {
    let team = Team::start().await;
    let file = |config: &str, route: &str| {
        format!(
            "providers: [{{name: llm, type: generic, credentials: {{KEY: {{file: key}}}}{config}}}]\n\
             routes: [{{provider: llm, model: m{route}}}]"
        )
    };
    team.apply(&file(&format!(", config: {{base_url: '{GATEWAY}'}}"), ""));
    team.ok("sandbox create box --provider llm");

    let applied = team.apply(&file("", &format!(", url: '{GATEWAY}'")));
    assert!(applied.out.contains("2 updated"), "{applied:#?}");
    assert!(!applied.err.contains("stops working"), "{applied:#?}");
    assert_eq!(team.routes(), ["inference.local new llm.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diff_shows_where_the_keys_of_a_connector_move() {
    let team = Team::start().await;
    team.apply("connectors: [{name: own, type: openai}]");
    let file =
        format!("connectors: [{{name: own, type: openai, config: {{base_url: '{GATEWAY}'}}}}]");
    team.0.write("file.yaml", &file);

    let shown = team.run("diff -f file.yaml");
    let line = shown.out.lines().find(|line| line.contains("moves from"));
    assert!(
        line.is_some_and(
            |line| line.contains("api.openai.com") && line.contains("to llm.corp.example")
        ),
        "{shown:#?}"
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_returns_to_an_unchanged_base_url_by_a_command_and_a_file_is_refused() {
    const AT_VENDOR: &str = "base_url: 'https://api.openai.com/v1'";
    let team = Team::start().await;
    team.create(
        "--type openai --credential OPENAI_API_KEY=old --config base_url=https://api.openai.com/v1",
    );
    let file = static_key(&format!(", config: {{{AT_VENDOR}}}"));
    let moved = team.apply(&(file + &route_to_gateway("corp")));
    assert_eq!(moved.code, Some(0), "{moved:#?}");

    team.0.write("newer", "newer");
    let rotation =
        static_key(&format!(", config: {{{AT_VENDOR}}}")).replace("file: key", "file: newer");
    let unclear = team.apply(&rotation);
    assert!(
        unclear.err.contains("server.OPENAI_API_KEY=URL"),
        "{unclear:#?}"
    );
    assert_eq!(team.routes(), ["corp new llm.corp.example"]);

    // A command that gives the vendor's URL returns to it.
    let returned = team.ok("provider update llm --credential OPENAI_API_KEY=newest --config base_url=https://api.openai.com/v1");
    assert!(returned.err.contains("route corp stops"), "{returned:#?}");
    let hosts = team.hosts_with("newest");
    assert!(hosts.contains("api.openai.com") && !hosts.contains("llm.corp.example"));
    team.0.stop().await;
}
