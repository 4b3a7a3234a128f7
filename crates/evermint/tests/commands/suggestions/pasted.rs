//! Provokes problems in two workspaces of two clusters whose objects have the same names, and
//! pastes the remedies into shells whose defaults point elsewhere.

use std::collections::BTreeMap;

use evermint_issuer::{Client, Fault, Mode};
use serde_json::{Value, json};

use crate::docs::shell;
use crate::test_env::{CommandResult, TestEnv, is_exhaustive, run_with_input};

/// A cluster, by index, and one of its workspaces.
type Place = (usize, &'static str);

const PLACES: [Place; 4] = [(0, "default"), (0, "acme"), (1, "default"), (1, "acme")];

const ADMIN_TOKENS: [&str; 2] = [
    "the-admin-token-of-the-first-cluster",
    "the-admin-token-of-the-second-cluster",
];

/// Has to be quoted in a shell.
const TOKEN_FILE: &str = "admin's token";

/// Two clusters, and an operator who has a context for each place.
struct World([TestEnv; 2]);

/// One run of a scenario.
struct Incident<'a> {
    world: &'a World,
    place: Place,
    /// The start of a command line that reaches `place`.
    program: String,
    /// Shell code that sets the defaults under which the remedy is pasted.
    defaults: String,
}

fn context((cluster, workspace): Place) -> String {
    format!("{workspace}-{cluster}")
}

impl World {
    async fn start() -> Self {
        let world = Self([
            TestEnv::start_with(Some(ADMIN_TOKENS[0]), |_, _| ()).await,
            TestEnv::start_with(Some(ADMIN_TOKENS[1]), |_, _| ()).await,
        ]);
        for (env, token) in world.0.iter().zip(ADMIN_TOKENS) {
            env.write(TOKEN_FILE, token);
        }
        for place in PLACES {
            world.sh_ok(&format!(
                "evermint context set {} {}",
                context(place),
                world.flags(place)
            ));
        }
        world
    }

    fn flags(&self, (cluster, workspace): Place) -> String {
        let env = &self.0[cluster];
        format!(
            "--gateway {} --workspace {workspace} --admin-token-file {:?}",
            env.url,
            env.path().join(TOKEN_FILE)
        )
    }

    fn variables(&self, (cluster, workspace): Place) -> String {
        let env = &self.0[cluster];
        format!(
            "EVERMINT_GATEWAY={} EVERMINT_WORKSPACE={workspace} EVERMINT_ADMIN_TOKEN_FILE={:?}",
            env.url,
            env.path().join(TOKEN_FILE)
        )
    }

    fn sh(&self, script: &str) -> CommandResult {
        let result = run_with_input(shell(self.0[0].path(), &[]).args(["-ec", script]), "");
        let printed = format!("{}{}", result.out, result.err);
        assert!(
            !ADMIN_TOKENS.iter().any(|token| printed.contains(token)),
            "{printed}"
        );
        result
    }

    #[track_caller]
    fn sh_ok(&self, script: &str) -> String {
        let result = self.sh(script);
        assert_eq!(result.code, Some(0), "{script}: {result:#?}");
        result.out
    }

    #[track_caller]
    fn run_ok(&self, place: Place, arguments: &str) -> String {
        self.sh_ok(&format!("evermint {} {arguments}", self.flags(place)))
    }

    /// Starts a grant, writes its refresh token to the file `new`, and returns its id.
    fn new_grant(&self, (cluster, _): Place) -> String {
        let grant = self.0[cluster].issuer().seed(Client::new("app"));
        self.0[0].write("new", grant.refresh_token.expose());
        grant.grant_id
    }

    /// Creates the provider `crm`, and returns the id of its grant.
    fn create_crm(&self, place: Place) -> String {
        let grant = self.new_grant(place);
        self.run_ok(
            place,
            &format!(
                "provider create crm --type generic-oauth2 --credential-key TOKEN --token-url {} \
             --config client_id=app --credential refresh_token=@new",
                self.0[place.0].issuer.token_url()
            ),
        );
        grant
    }

    /// The providers outside of `place`, with their versions and the generations of their tokens.
    fn providers_outside(&self, place: Place) -> Vec<Value> {
        let mut outside = Vec::new();
        for (cluster, env) in self.0.iter().enumerate() {
            let listed = env.json(&["provider", "list", "--all-workspaces"]);
            for provider in listed["providers"].as_array().unwrap() {
                if cluster != place.0 || provider["workspace"] != place.1 {
                    let credential = &provider["credentials"][0];
                    assert!(!provider["version"].is_null() && !credential["generation"].is_null());
                    outside.push(json!([
                        provider["id"],
                        provider["version"],
                        credential["generation"],
                        credential["verdict"]
                    ]));
                }
            }
        }
        outside
    }

    /// Crosses the place of the problem with the place that the pasting shell points to. Each way
    /// to reach the first also meets each way to point to the second.
    ///
    /// The sample has each of these ways once, with a shell that points to the other workspace or
    /// to the other cluster.
    fn incidents(&self) -> Vec<Incident<'_>> {
        const SAMPLE: [(usize, usize); 4] = [(0, 1), (1, 3), (2, 0), (3, 2)];

        let mut incidents = Vec::new();
        for (row, place) in PLACES.into_iter().enumerate() {
            let programs = [
                format!("evermint --context {}", context(place)),
                format!("evermint context use {}; evermint", context(place)),
                format!("evermint {}", self.flags(place)),
                format!("{} evermint", self.variables(place)),
            ];
            for (column, other) in PLACES.into_iter().enumerate() {
                if !is_exhaustive() && !SAMPLE.contains(&(row, column)) {
                    continue;
                }

                let name = context(other);
                let defaults = [
                    format!("evermint context use {name}"),
                    format!("export EVERMINT_CONTEXT={name}"),
                    format!("export {}", self.variables(other)),
                    format!(
                        "evermint context use {name}; export EVERMINT_WORKSPACE={}",
                        other.1
                    ),
                ];
                incidents.push(Incident {
                    world: self,
                    place,
                    program: programs[row].clone(),
                    defaults: defaults[column].clone(),
                });
            }
        }
        incidents
    }

    async fn stop(self) {
        for env in self.0 {
            env.stop().await;
        }
    }
}

impl Incident<'_> {
    /// Runs a command, and returns the one with `words` that it suggests.
    #[track_caller]
    fn suggested(&self, arguments: &str, words: &str) -> String {
        let result = self.world.sh(&format!("{} {arguments}", self.program));
        let mut spans = result.out.split('`').chain(result.err.split('`'));
        let command = spans.find(|span| span.starts_with("evermint ") && span.contains(words));
        command
            .unwrap_or_else(|| panic!("{arguments}: {result:#?}"))
            .to_owned()
    }

    /// Pastes a command, which has to succeed and leave the providers of all other places alone.
    #[track_caller]
    fn paste(&self, command: &str) {
        let before = self.world.providers_outside(self.place);
        let script = format!("{}; {command}", self.defaults);
        self.world.sh_ok(&script);
        assert_eq!(self.world.providers_outside(self.place), before, "{script}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remedy_for_a_revoked_grant_replaces_only_that_grant() {
    let world = World::start().await;
    let mut grants = BTreeMap::from(PLACES.map(|place| (place, world.create_crm(place))));

    for incident in world.incidents() {
        let place = incident.place;
        assert!(world.0[place.0].issuer().revoke(&grants[&place]));
        let remedy = incident.suggested("provider rotate crm --wait", "refresh_token");
        for view in ["doctor", "explain crm", "provider refresh status -A"] {
            assert_eq!(incident.suggested(view, "refresh_token"), remedy, "{view}");
        }

        grants.insert(place, world.new_grant(place));
        incident.paste(&remedy.replace("@FILE", "@new"));

        world.run_ok(place, "provider rotate crm --wait");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_step_of_explain_mints_only_the_explained_credential() {
    let world = World::start().await;
    for place in PLACES {
        world.create_crm(place);
    }

    for incident in world.incidents() {
        let command = incident.suggested("explain crm", "provider rotate");
        incident.paste(&format!("{command} --wait"));
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remedy_for_an_expired_key_replaces_only_that_key_and_needs_its_file() {
    let world = World::start().await;
    world.0[0].write("new", "a-key");
    for place in PLACES {
        world.run_ok(
            place,
            "provider create api --type generic --credential KEY=@new",
        );
    }

    for incident in world.incidents() {
        let expire = "provider update api --credential KEY=old --credential-expires-at KEY=2020-01-01T00:00:00Z";
        world.run_ok(incident.place, expire);
        let remedy = incident.suggested("provider test api", "provider update");
        world.sh(&remedy).fails_with(1, "cannot read FILE");

        incident.paste(&remedy.replace("@FILE", "@new"));

        world.run_ok(incident.place, "provider test api");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remedy_in_an_error_of_apply_deletes_only_the_declared_providers_refresh() {
    let world = World::start().await;
    for place in PLACES {
        world.create_crm(place);
    }
    world.0[0].write("key", "a-key");
    world.0[0].write(
        "crm.yaml",
        "providers:\n- {name: crm, type: generic-oauth2, credentials: {TOKEN: {file: key}}}\n",
    );

    for incident in world.incidents() {
        incident.paste(&incident.suggested("apply -f crm.yaml", "refresh delete"));

        world.run_ok(incident.place, "apply -f crm.yaml");
        world.run_ok(incident.place, "provider delete crm");
        world.create_crm(incident.place);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remedy_in_a_response_of_the_agent_attaches_only_to_its_sandbox() {
    let world = World::start().await;
    for place in PLACES {
        world.create_crm(place);
        world.run_ok(place, "sandbox create s");
    }
    let is_attached = |place: &Place| world.run_ok(*place, "sandbox get s").contains("crm");

    // The agent shows no credential files, so only a context makes its commands complete.
    let incidents = world.incidents();
    for incident in incidents.iter().filter(|i| i.program.contains("context")) {
        let call = "agent run --sandbox s -- curl -s https://inference.local/v1/messages -d {}";
        let remedy = incident.suggested(call, "sandbox attach");
        incident.paste(&remedy.replace("PROVIDER", "crm"));

        let attached = Vec::from_iter(PLACES.into_iter().filter(is_attached));
        assert_eq!(attached, [incident.place]);
        world.run_ok(incident.place, "sandbox detach s crm");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remedy_in_the_console_replaces_only_the_grant_of_its_page() {
    let world = World::start().await;
    let mut grants = BTreeMap::from(PLACES.map(|place| (place, world.create_crm(place))));

    for incident in world.incidents() {
        let place = incident.place;
        let env = &world.0[place.0];
        assert!(env.issuer().revoke(&grants[&place]));
        world.sh(&format!("{} provider rotate crm --wait", incident.program));
        let console = env.console_url();
        let page = world.sh_ok(&format!(
            "curl -fs -c cookies -H 'origin: {console}' -d token={} {console}/login; \
             curl -fs -b cookies '{console}/credential?provider=crm&key=TOKEN&workspace={}'",
            ADMIN_TOKENS[place.0], place.1
        ));
        let mut texts = page.split(['<', '>']);
        let remedy = texts.find(|text| text.starts_with("evermint provider update"));
        let remedy = remedy.expect(&page).replace("@FILE", "@new");

        grants.insert(place, world.new_grant(place));
        let token_file = env.path().join(TOKEN_FILE);
        incident.paste(&format!("{remedy} --admin-token-file {token_file:?}"));

        world.run_ok(place, "provider rotate crm --wait");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remedy_for_the_whole_cluster_leaves_the_other_cluster_alone() {
    let world = World::start().await;
    let has_fixed_voters = |cluster| {
        world
            .run_ok((cluster, "default"), "cluster status")
            .contains("voters auto")
    };
    let fix_voters = |cluster| world.run_ok((cluster, "default"), "cluster voters set 1 --yes");
    fix_voters(0);
    fix_voters(1);

    for incident in world.incidents() {
        let cluster = incident.place.0;
        incident.paste(&incident.suggested("cluster status", "voters auto"));

        assert!(!has_fixed_voters(cluster) && has_fixed_voters(1 - cluster));
        fix_voters(cluster);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_in_the_text_of_an_issuer_is_not_completed() {
    const TEXT: &str = "run `evermint provider delete crm` now";
    let env = TestEnv::start().await;
    env.create_crm_with_secret("crm-secret");
    env.issuer().fault(Fault::always(
        "crm",
        Mode::Status {
            status: 401,
            headers: BTreeMap::new(),
            body: json!({"error": "invalid_client", "error_description": TEXT}),
        },
    ));

    for line in [
        "provider update crm --credential client_secret=another-secret",
        "provider rotate crm --wait",
        "provider test crm",
        "explain crm",
        "doctor",
    ] {
        let result = env.run(&Vec::from_iter(line.split(' ')));
        let printed = result.out + &result.err;
        assert!(
            printed.contains(TEXT) && !printed.contains("delete crm --"),
            "{line}: {printed}"
        );
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_in_the_url_of_a_gateway_is_not_shown() {
    let env = TestEnv::start().await;
    let url = env.url.replace("//", "//ann:hunter2@");

    let mut command = env.command(&["provider", "get", "missing"]);
    let refused = run_with_input(command.env("EVERMINT_GATEWAY", &url), "");

    assert!(
        refused.err.contains(&format!("--gateway {} ", env.url)),
        "{refused:?}"
    );
    assert!(!refused.err.contains("hunter2"), "{refused:?}");

    for line in ["whoami", "whoami -o json", "context set a", "context list"] {
        let mut command = env.command(&Vec::from_iter(line.split(' ')));
        command.env("XDG_CONFIG_HOME", env.path());
        let shown = run_with_input(command.env("EVERMINT_GATEWAY", &url), "");

        assert!(shown.out.contains(&env.url), "{line}: {shown:?}");
        assert!(!shown.out.contains("hunter2"), "{line}: {shown:?}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hints_for_a_missing_refresh_work_as_printed() {
    let env = TestEnv::start().await;
    env.run_ok(&["provider", "create", "empty", "--type=generic"]);
    env.run_ok(&[
        "provider",
        "create",
        "key",
        "--type=generic",
        "--credential=KEY=a",
    ]);

    for line in [
        "provider get empty",
        "provider test empty",
        "provider rotate empty",
        "provider rotate key --credential-key KEY",
        "provider refresh status",
        "explain empty",
    ] {
        let ran = env.run(&Vec::from_iter(line.split(' ')));
        let printed = ran.out + &ran.err;
        let hint = printed
            .split('`')
            .find(|span| span.contains("refresh configure"));
        env.run_ok(&Vec::from_iter(hint.expect(&printed).split(' ').skip(1)));
    }
    env.stop().await;
}
