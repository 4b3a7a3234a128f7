//! Changes that give a key another value, another server, or both.

mod api_host;
mod environment;
mod exports;
mod leftovers;
mod names;
mod own_issuer;
mod profiles;
mod rules;
mod stopped_routes;
mod whole_runs;

use std::collections::BTreeSet;

use evermint_minter::CommandLine;
use serde_json::Value;

use crate::test_env::{ADMIN_TOKEN, CommandResult, TestEnv, run_with_input};

const GATEWAY: &str = "https://llm.corp.example/v1";
const CHAT: &str = "inference set --provider llm --model m";

/// A workspace with the command `vault`, which prints the file of that name, and fails without it.
struct Team(TestEnv);

impl Team {
    async fn start() -> Self {
        let env = TestEnv::start_with(Some(ADMIN_TOKEN), |dir, settings| {
            let line = CommandLine {
                command: vec![
                    "/bin/cat".to_owned(),
                    dir.join("vault").display().to_string(),
                ],
                ..CommandLine::default()
            };
            settings.exec_commands.insert("vault".to_owned(), line);
        });
        Self(env.await)
    }

    /// The provider `llm` has the key `old`, and a route to OpenAI.
    async fn with_vendor() -> Self {
        let team = Self::start().await;
        team.create("--type openai --credential OPENAI_API_KEY=old");
        team.ok(CHAT);
        team
    }

    fn create(&self, options: &str) {
        self.ok(&format!("provider create llm {options}"));
        self.ok("sandbox create box --provider llm");
    }

    /// Runs a command, before which there may be variables.
    fn run(&self, line: &str) -> CommandResult {
        let words = Vec::from_iter(line.split_whitespace());
        let start = words.iter().position(|word| !word.contains('=')).unwrap();
        let mut command = self.0.command(&words[start..]);
        command.envs(
            words[..start]
                .iter()
                .filter_map(|word| word.split_once('=')),
        );
        run_with_input(&mut command, "")
    }

    #[track_caller]
    fn ok(&self, line: &str) -> CommandResult {
        let ran = self.run(line);
        assert_eq!(ran.code, Some(0), "{line}: {ran:#?}");
        ran
    }

    /// Runs a command that has to fail with `reason`.
    #[track_caller]
    fn refused(&self, line: &str, reason: &str) -> CommandResult {
        let ran = self.run(line);
        let is_refused = ran.code != Some(0) && ran.err.contains(reason);
        assert!(is_refused, "{line}: {ran:#?}");
        ran
    }

    /// Runs the first command that a message suggests, with the file `key` for each secret.
    #[track_caller]
    fn follow(&self, said: &CommandResult) -> CommandResult {
        let command = said.err.split('`').nth(1);
        let command = command.and_then(|command| command.strip_prefix("evermint "));
        let command = command.unwrap_or_else(|| panic!("no command in {said:#?}"));
        self.ok(&command.replace("@FILE", "@key").replace('\'', ""))
    }

    fn apply(&self, text: &str) -> CommandResult {
        self.0.write("key", "new");
        self.0.write("file.yaml", text);
        self.run("apply -f file.yaml")
    }

    /// Each route as `NAME VALUE HOST`, without those that do not work.
    fn routes(&self) -> Vec<String> {
        let bundle = self.0.json(&["sandbox", "bundle", "box", "--reveal"]);
        let routes = bundle["routes"].as_array().unwrap().iter();
        let described = routes.filter_map(|route| {
            let host = route["base_url"].as_str()?.split('/').nth(2)?;
            let name = route["name"].as_str()?;
            Some(format!("{name} {} {host}", value_of(route)?))
        });
        described.collect()
    }

    /// The hosts at which the placeholder of `value` works.
    fn hosts_with(&self, value: &str) -> BTreeSet<String> {
        let bundle = self.0.json(&["sandbox", "bundle", "box", "--reveal"]);
        let credentials = bundle["credentials"].as_array().unwrap().iter();
        credentials
            .filter(|credential| value_of(credential) == Some(value))
            .flat_map(|credential| credential["endpoints"].as_array().unwrap())
            .map(|endpoint| endpoint["host"].as_str().unwrap().to_owned())
            .collect()
    }
}

fn value_of(holder: &Value) -> Option<&str> {
    let values = holder["token"]["values"].as_object()?;
    values.values().next()?.as_str()
}

fn static_key(more: &str) -> String {
    format!(
        "providers: [{{name: llm, type: openai, credentials: {{OPENAI_API_KEY: {{file: key}}}}{more}}}]\n"
    )
}

fn command_key(more: &str) -> String {
    let refresh = "{credential_key: OPENAI_API_KEY, strategy: exec, material: {command: vault, format: plain}}";
    format!("providers: [{{name: llm, type: openai, refresh: {refresh}{more}}}]\n")
}

fn route_to_gateway(name: &str) -> String {
    format!("routes: [{{name: {name}, provider: llm, model: m, url: '{GATEWAY}'}}]\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_commits_a_key_with_its_route_and_reports_both() {
    let team = Team::with_vendor().await;
    let applied = team.apply(&(static_key("") + &route_to_gateway("inference.local")));
    for part in [
        "~ route inference.local",
        "OPENAI_API_KEY of provider llm moves from",
        "2 updated",
    ] {
        assert!(applied.out.contains(part), "{part}: {applied:#?}");
    }
    assert_eq!(team.routes(), ["inference.local new llm.corp.example"]);

    let trail = team.ok("audit -o json").out;
    let trail: Value = serde_json::from_str(&trail).unwrap();
    let position_of = |command: &str| {
        let mut records = trail["records"].as_array().unwrap().iter();
        records
            .rfind(|record| record["command"] == command)
            .unwrap()["position"]
            .clone()
    };
    assert_eq!(position_of("update-provider"), position_of("set-route"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_server_waits_for_the_first_key_of_a_command() {
    for file in [
        command_key(&format!(", config: {{base_url: '{GATEWAY}'}}")),
        command_key("") + &route_to_gateway("inference.local"),
    ] {
        let team = Team::with_vendor().await;
        for _ in 0..2 {
            let applied = team.apply(&file);
            assert_eq!(applied.code, Some(3), "{applied:#?}");
            assert_eq!(team.routes(), ["inference.local old api.openai.com"]);
        }

        // Another option of the same command does not forget where its key belongs.
        team.run("provider update llm --interval 1h");
        team.0.write("vault", "printed");
        team.ok("provider rotate llm --wait");
        assert_eq!(team.routes(), ["inference.local printed llm.corp.example"]);
        assert!(!team.hosts_with("printed").contains("api.openai.com"));
        team.0.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_route_does_not_undo_a_later_change_of_it() {
    let team = Team::with_vendor().await;
    team.apply(&(command_key("") + &route_to_gateway("inference.local")));
    team.ok("inference set --provider llm --model later");

    team.0.write("vault", "printed");
    team.ok("provider rotate llm --wait");
    assert_eq!(
        team.0.json(&["inference", "get"])["route"]["model"],
        "later"
    );
    assert!(team.routes().is_empty() && team.hosts_with("printed").is_empty());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_takes_a_command_and_the_server_of_its_key() {
    let team = Team::with_vendor().await;
    team.0.write("vault", "printed");
    let added = team.ok(&format!(
        "provider update llm --command vault --credential-key CORP_KEY --config server.CORP_KEY={GATEWAY}"
    ));
    assert!(!added.err.contains("warning"), "{added:#?}");
    assert!(team.hosts_with("printed").is_empty());

    team.ok(&format!(
        "inference set corp --provider llm --model m --url {GATEWAY}"
    ));
    assert_eq!(
        team.routes(),
        [
            "corp printed llm.corp.example",
            "inference.local old api.openai.com"
        ]
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_with_a_new_server_leaves_the_routes_of_the_old_one() {
    for setting in ["server.OPENAI_API_KEY", "base_url"] {
        let team = Team::with_vendor().await;
        team.ok(&format!("{CHAT} --url https://api.openai.com/v1"));
        let moved = team.ok(&format!(
            "provider update llm --credential OPENAI_API_KEY=new --config {setting}={GATEWAY}"
        ));
        assert!(
            moved.err.contains("route inference.local stops working"),
            "{moved:#?}"
        );
        assert!(team.routes().is_empty() && !team.hosts_with("new").contains("api.openai.com"));
        team.0.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_setting_for_a_server_works_in_types_without_models() {
    let team = Team::start().await;
    team.create("--type github --credential GITHUB_TOKEN=public");
    team.ok("provider update llm --credential CORP_TOKEN=own --config server.CORP_TOKEN=https://git.corp.example");
    assert_eq!(
        team.hosts_with("own"),
        ["git.corp.example".to_owned()].into()
    );
    assert!(team.hosts_with("public").contains("api.github.com"));

    // The provider's own host moves only the key that has no server of its own.
    team.ok("provider update llm --config server.CORP_TOKEN=https://api.github.com --config GITHUB_HOST=git.corp.example");
    let own = team.hosts_with("own");
    assert!(
        own.contains("github.com") && !own.contains("git.corp.example"),
        "{own:?}"
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_its_own_server_does_not_follow_the_address_of_its_provider() {
    for (kind, key, setting, host) in [
        ("generic-oauth2", "KEY", "api_host=", "api.corp.example"),
        (
            "openai",
            "OPENAI_API_KEY",
            "base_url=https://",
            "eu.api.openai.com",
        ),
    ] {
        let team = Team::start().await;
        team.create(&format!(
            "--type {kind} --credential {key}=own --config server.{key}={GATEWAY}"
        ));
        team.ok(&format!("provider update llm --config {setting}{host}"));
        assert_eq!(team.hosts_with("own"), BTreeSet::new(), "{kind}");
        team.0.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_has_to_choose_among_the_keys_for_a_new_gateway() {
    let team = Team::with_vendor().await;
    team.ok("provider update llm --add-credential OTHER_KEY=other");
    let set = "inference set corp --provider llm --model m --url http://127.0.0.1:9/v1";
    team.refused(
        &format!("EVERMINT_NO_CHECK=false {set}"),
        "--credential-key",
    );
    assert!(!team.ok("audit export").out.contains("read-token"));

    team.ok(&format!("{set} --credential-key OTHER_KEY"));
    team.ok("inference delete inference.local");
    assert!(team.hosts_with("old").contains("api.openai.com"));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_drops_the_key_of_a_route_changes_nothing() {
    let team = Team::start().await;
    team.create("--type openai --credential OPENAI_API_KEY=team --add-credential BATCH_KEY=batch");
    team.apply("routes: [{provider: llm, model: m, credential_key: BATCH_KEY}]");
    let applied = team.apply("routes: [{provider: llm, model: m}]");
    assert!(
        applied.out.contains("0 updated, 0 deleted, 1 unchanged"),
        "{applied:#?}"
    );
    assert_eq!(team.routes(), ["inference.local batch api.openai.com"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_follows_when_the_only_key_is_exchanged_for_a_minted_one() {
    let team = Team::with_vendor().await;
    team.0.write("vault", "printed");
    team.ok("provider update llm --command vault --credential-key TEAM_KEY --remove-credential OPENAI_API_KEY");
    assert_eq!(team.routes(), ["inference.local printed api.openai.com"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_github_app_keeps_its_key_for_another_installation_but_not_for_another_server() {
    let team = Team::start().await;
    let account = team
        .0
        .issuer()
        .service_account("robot@example.test")
        .unwrap();
    let file = account.key_file("https://oauth2.googleapis.com");
    team.0
        .write("app.pem", file["private_key"].as_str().unwrap());
    team.create(
        "--type github-app --config GITHUB_APP_ID=Iv23 --config GITHUB_APP_INSTALLATION_ID=42 \
         --credential GITHUB_APP_PRIVATE_KEY=@app.pem --token-url http://127.0.0.1:9 --no-wait",
    );

    team.run("provider update llm --config GITHUB_APP_INSTALLATION_ID=77");
    let status = team.ok("provider refresh status llm -o json").out;
    assert!(status.contains("\"77\""), "{status}");
    let moved = team.run("provider refresh configure llm --credential-key GITHUB_TOKEN --token-url http://127.0.0.1:10");
    assert!(moved.err.contains("another endpoint"), "{moved:#?}");
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_vendors_new_key_does_not_go_to_the_gateway_of_a_route() {
    const VENDOR: &str = "https://api.openai.com/v1";
    for update in [
        format!("provider update llm --credential OPENAI_API_KEY=new --config base_url={VENDOR}"),
        format!("OPENAI_API_KEY=new OPENAI_BASE_URL={VENDOR} provider update llm --from-existing"),
    ] {
        let team = Team::start().await;
        team.create("--type openai --credential OPENAI_API_KEY=old");
        team.ok(&format!("{CHAT} --url {GATEWAY}"));

        let updated = team.ok(&update);
        assert!(
            updated.err.contains("route inference.local stops working"),
            "{updated:#?}"
        );
        assert_eq!(team.routes(), [""; 0]);
        assert!(team.hosts_with("new").contains("api.openai.com"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_for_a_region_of_openrouter_stays_in_that_region() {
    for (settings, hosts) in [
        (
            "",
            &["eu.openrouter.ai", "openrouter.ai", "us.openrouter.ai"][..],
        ),
        (
            "--config base_url=https://eu.openrouter.ai/api/v1",
            &["eu.openrouter.ai"],
        ),
    ] {
        let team = Team::start().await;
        team.create(&format!(
            "--type openrouter --credential OPENROUTER_API_KEY=key {settings}"
        ));
        assert_eq!(Vec::from_iter(team.hosts_with("key")), hosts);

        team.ok(CHAT);
        assert_eq!(Vec::from_iter(team.hosts_with("key")), hosts);
        let host = if settings.is_empty() {
            "openrouter.ai"
        } else {
            hosts[0]
        };
        assert_eq!(team.routes(), [format!("inference.local key {host}")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_with_a_new_path_stops_no_route_but_a_new_host_does() {
    const REGION: &str = "https://eu.corp.example/v1";
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --config server.OPENAI_API_KEY={GATEWAY}"
    ));
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    team.ok(&format!(
        "inference set eu --provider llm --model m --url {REGION} --credential-key OPENAI_API_KEY"
    ));

    let update =
        "provider update llm --credential OPENAI_API_KEY=new --config server.OPENAI_API_KEY";
    team.ok(&format!("{update}={GATEWAY}/team"));
    assert_eq!(
        team.routes(),
        [
            "eu new eu.corp.example",
            "inference.local new llm.corp.example"
        ]
    );

    team.ok(&format!("{update}={REGION}"));
    assert_eq!(team.routes(), ["eu new eu.corp.example"]);
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_restores_its_gateway_after_a_return_to_the_vendor_by_hand() {
    let team = Team::start().await;
    let file = static_key("") + &route_to_gateway("inference.local");
    team.0.write("key", "new");
    team.0.write("file.yaml", &file);
    let planned = team.run("diff -f file.yaml").out;
    assert!(
        planned.contains("OPENAI_API_KEY of provider llm may be sent to llm.corp.example:443"),
        "{planned}"
    );

    team.apply(&file);
    team.ok("sandbox create box --provider llm");
    team.ok("provider update llm --credential OPENAI_API_KEY=old --config base_url=https://api.openai.com/v1");
    let applied = team.apply(&file);
    assert!(!applied.err.contains("does not work"), "{applied:#?}");
    assert_eq!(team.routes(), ["inference.local new llm.corp.example"]);
    assert_eq!(team.hosts_with("new"), BTreeSet::new());
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_credentials_get_a_new_source_and_a_new_server_in_one_change() {
    let team = Team::start().await;
    team.create(
        "--type generic-oauth2 --credential A_KEY=old --credential B_KEY=old --config API_HOST=old.example",
    );
    let refresh = |key: &str| {
        format!(
            "{{credential_key: {key}, strategy: exec, material: {{command: vault, format: plain}}}}"
        )
    };
    let file = format!(
        "providers: [{{name: llm, type: generic-oauth2, config: {{API_HOST: new.example}}, refresh: [{}, {}]}}]",
        refresh("A_KEY"),
        refresh("B_KEY")
    );
    let applied = team.apply(&file);
    assert_eq!(applied.code, Some(3), "{applied:#?}");
    assert_eq!(Vec::from_iter(team.hosts_with("old")), ["old.example"]);

    // The second key is there before the first, with which the settings change.
    team.0.write("vault", "second");
    team.ok("provider rotate llm --credential-key B_KEY --wait");
    assert!(!team.hosts_with("second").contains("old.example"));
    assert!(!team.hosts_with("old").contains("new.example"));

    team.0.write("vault", "first");
    team.ok("provider rotate llm --credential-key A_KEY --wait");
    for value in ["first", "second"] {
        assert_eq!(Vec::from_iter(team.hosts_with(value)), ["new.example"]);
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_comes_with_the_first_resource_leaves_the_host_of_an_old_route() {
    let team = Team::start().await;
    team.create("--type azure-openai --credential AZURE_OPENAI_API_KEY=old --config resource=west");
    team.ok(&format!(
        "{CHAT} --url https://west.openai.azure.com/openai/v1"
    ));
    team.ok("provider update llm --remove-config resource");

    team.ok("provider update llm --credential AZURE_OPENAI_API_KEY=new --config resource=east");

    let hosts = team.hosts_with("new");
    assert!(hosts.contains("east.openai.azure.com"), "{hosts:?}");
    assert!(
        hosts.iter().all(|host| host.starts_with("east.")),
        "{hosts:?}"
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_base_url_takes_back_a_key_although_another_key_is_there() {
    const VENDOR: &str = "https://api.openai.com/v1";
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --config base_url={VENDOR} \
         --credential OPENAI_API_KEY=old --config server.OPENAI_API_KEY={GATEWAY} \
         --add-credential BATCH_KEY=batch --config server.BATCH_KEY={VENDOR}"
    ));
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    let update = format!("provider update llm --config base_url={VENDOR} --credential");

    // With both keys, the address is that of the key which is there.
    team.ok(&format!(
        "{update} OPENAI_API_KEY=rotated --add-credential BATCH_KEY=batch"
    ));
    assert_eq!(team.routes(), ["inference.local rotated llm.corp.example"]);

    team.ok(&format!("{update} OPENAI_API_KEY=new"));
    assert_eq!(team.routes(), [""; 0]);
    for value in ["new", "batch"] {
        assert!(team.hosts_with(value).contains("api.openai.com"), "{value}");
    }
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_that_repeats_its_resource_stops_no_route() {
    let url = |name| format!("https://{name}.openai.azure.com/openai/v1");
    let team = Team::start().await;
    team.create(&format!(
        "--type azure-openai --credential AZURE_OPENAI_API_KEY=old --config resource=east \
         --config server.AZURE_OPENAI_API_KEY={}",
        url("east")
    ));
    for name in ["east", "west"] {
        team.ok(&format!(
            "inference set {name} --provider llm --model m --url {} --credential-key AZURE_OPENAI_API_KEY",
            url(name)
        ));
    }

    team.ok("provider update llm --credential AZURE_OPENAI_API_KEY=new --config resource=east");
    assert_eq!(
        team.routes(),
        [
            "east new east.openai.azure.com",
            "west new west.openai.azure.com"
        ]
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_route_to_the_vendor_does_not_replace_the_named_gateway() {
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=old --config server.OPENAI_API_KEY={GATEWAY}"
    ));
    team.ok(&format!(
        "{CHAT} --url https://api.openai.com/v1 --credential-key OPENAI_API_KEY"
    ));
    team.ok("inference delete inference.local");

    assert_eq!(team.hosts_with("old"), BTreeSet::new());
    assert!(team.ok("provider get llm").out.contains(GATEWAY));
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_that_repeats_its_server_keeps_a_route_to_another() {
    let team = Team::start().await;
    let key = "--credential OPENAI_API_KEY";
    let server = format!("--config server.OPENAI_API_KEY={GATEWAY}");
    team.create(&format!("--type openai {key}=old {server}"));

    team.ok("inference set eu --provider llm --model m --url https://eu.corp.example/v1 --credential-key OPENAI_API_KEY");
    team.ok(&format!("provider update llm {key}=new {server}"));
    team.ok(&format!("{CHAT} --url {GATEWAY}"));
    assert_eq!(
        team.routes(),
        [
            "eu new eu.corp.example",
            "inference.local new llm.corp.example"
        ]
    );
    team.0.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_needs_no_url_for_a_new_header_key_at_its_base_url() {
    let team = Team::start().await;
    team.create(&format!(
        "--type openai --credential OPENAI_API_KEY=new --add-credential TEAM_KEY=team \
         --config base_url={GATEWAY} --config server.TEAM_KEY=https://eu.corp.example/v1"
    ));
    team.0.write("team", "second");
    let provider = static_key(&format!(", config: {{base_url: '{GATEWAY}'}}"))
        .replace("{file: key}", "{file: key}, TEAM_KEY: {file: team}");
    let route = "routes: [{provider: llm, model: m, headers: {x-team: '{TEAM_KEY}'}}]";

    team.apply(&(provider + route)).succeeds();
    let bundle = team.ok("sandbox bundle box -o json").out;
    assert!(!bundle.contains("another server"), "{bundle}");
    assert!(bundle.contains(GATEWAY), "{bundle}");
    team.0.stop().await;
}
