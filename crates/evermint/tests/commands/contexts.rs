//! Contexts, `whoami`, `workspace list`, and the lists of the JSON API as curl asks for them.

use serde_json::{Value, json};

use crate::test_env::{CommandResult, TestEnv, is_exhaustive, program, run_with_input};

/// Runs a command without the variables of the site, outside of its directory.
fn bare(env: &TestEnv, line: &str) -> CommandResult {
    let mut command = program();
    command.env("XDG_CONFIG_HOME", env.path()).current_dir("/");
    run_with_input(command.args(line.split(' ')), "")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_context_supplies_the_login_but_not_to_a_gateway_that_is_given() {
    let env = TestEnv::start().await;
    let mut set = env.command(&["context", "set", "prod", "--admin-token-file=admin"]);
    assert_eq!(
        run_with_input(set.env("XDG_CONFIG_HOME", env.path()), "").code,
        Some(0)
    );
    let json = |line: &str| {
        let done = bare(&env, &format!("{line} -o json"));
        assert_eq!(done.code, Some(0), "{line}: {done:#?}");
        serde_json::from_str::<Value>(&done.out).unwrap()
    };
    json("context set prod --workspace sales");
    json("sandbox create a");
    json("sandbox create b --workspace ops");
    let listed = &json("workspace list")["workspaces"];
    assert_eq!([&listed[0]["name"], &listed[1]["name"]], ["ops", "sales"]);
    assert_eq!(listed[1]["sandboxes"], 1);
    let me = json("whoami");
    assert_eq!(
        [&me["context"], &me["workspace"], &me["caller"]["name"]],
        ["prod", "sales", "admin-token:admin"]
    );
    assert_eq!(me["caller"]["roles"], json!({"*": "admin"}));

    let given = format!("whoami --gateway {}", env.url);
    let refused = bare(&env, &given);
    assert!(
        refused.err.contains("missing authorization"),
        "{refused:#?}"
    );
    json(&format!("{given} --context prod"));

    for wrong in [
        "--gateway localhost",
        "--workspace A/B",
        "--admin-token-file none",
        "--tls-ca none",
    ] {
        assert_ne!(
            bare(&env, &format!("context set prod {wrong}")).code,
            Some(0),
            "{wrong}"
        );
    }
    assert!(bare(&env, "context use other").err.contains("no context"));
    assert_eq!(json("context set other")["current"], "prod");
    assert_eq!(json("whoami"), me);
    assert_eq!(json("context delete prod")["current"], Value::Null);

    env.write("evermint/contexts.toml", "\ntoken = hunter2");
    let broken = bare(&env, "context set prod").err;
    assert!(
        broken.contains("line 2") && !broken.contains("hunter2"),
        "{broken}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_take_labels_without_brackets_and_a_page_size() {
    let env = TestEnv::start().await;
    for team in ["sales", "ops"] {
        env.run_ok(&[
            "provider",
            "create",
            team,
            "--type=generic",
            &format!("--label=team={team}"),
        ]);
    }
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let get = async |path: &str| {
        let answer = http
            .get(format!("{}/v1/{path}", env.url))
            .bearer_auth(crate::test_env::ADMIN_TOKEN)
            .send()
            .await;
        serde_json::from_str::<Value>(&answer.unwrap().text().await.unwrap()).unwrap()
    };
    for filter in ["label=team=ops", "label=team%3Dops", "labels[team]=ops"] {
        let found = &get(&format!("providers?{filter}")).await["providers"];
        assert_eq!(
            (&found[0]["name"], &found[1]),
            (&json!("ops"), &Value::Null)
        );
    }
    assert_eq!(
        get("providers?label=team").await["error"],
        "invalid-argument"
    );
    for list in ["profiles", "revocations", "webhooks", "workspaces"] {
        let (mut paged, mut token) = (Vec::new(), String::new());
        loop {
            let page = get(&format!("{list}?page_size=25&page_token={token}")).await;
            let entries = page[list].as_array().unwrap();
            assert!(entries.len() <= 25);
            paged.extend_from_slice(entries);
            token = page["next_page_token"].as_str().unwrap().to_owned();
            if token.is_empty() {
                break;
            }
        }
        assert_eq!(get(list).await[list], json!(paged));
    }
    env.stop().await;
}

/// Both clusters accept the same token, so a command succeeds exactly if the token was sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_and_its_credentials_come_from_one_source() {
    let (prod, staging) = tokio::join!(TestEnv::start(), TestEnv::start());
    prod.run_ok(&["sandbox", "create", "in-prod"]);
    staging.run_ok(&["sandbox", "create", "in-staging"]);

    let token = prod.path().join("admin").display().to_string();
    let run = |variables: &[(&str, &str)], line: &str| {
        let mut command = program();
        command
            .env("XDG_CONFIG_HOME", prod.path())
            .envs(variables.iter().copied());
        run_with_input(command.args(line.split_whitespace()), "")
    };
    for (name, url) in [("prod", &prod.url), ("staging", &staging.url)] {
        run(
            &[],
            &format!("context set {name} --gateway {url} --admin-token-file {token}"),
        );
    }

    let exported = [
        ("EVERMINT_GATEWAY", prod.url.as_str()),
        ("EVERMINT_ADMIN_TOKEN_FILE", &token),
    ];
    let named = [("EVERMINT_CONTEXT", "prod")];
    let conflicting = [exported[0], exported[1], ("EVERMINT_CONTEXT", "staging")];
    let foreign = format!("--gateway {}", staging.url);
    let alias = format!("--gateway {}", prod.url.replace("127.0.0.1", "localhost"));
    run(&exported, "context set staging --workspace default");
    for credentials in [String::new(), format!(" --admin-token-file {token}")] {
        let moved = run(&[], &format!("context set prod {foreign}{credentials}"));
        assert!(moved.err.contains("context delete prod"), "{moved:#?}");
    }
    let listed = run(&exported, "context list");
    assert!(
        listed.err.contains("EVERMINT_GATEWAY is set"),
        "{listed:#?}"
    );

    for (variables, flags, expected) in [
        (&exported[..], "--context staging", Some("in-staging")),
        (&exported, "", Some("in-prod")),
        (&exported, &alias, Some("in-prod")),
        (&named, &alias, Some("in-prod")),
        (&exported, &foreign, None),
        (&named, &foreign, None),
        (&[], &format!("--context prod {foreign}"), None),
        (&conflicting, "", None),
    ] {
        let listed = run(variables, &format!("sandbox list {flags}"));
        let found = ["in-prod", "in-staging"]
            .into_iter()
            .find(|name| listed.out.contains(name));
        assert_eq!(found, expected, "{variables:?} {flags}: {listed:#?}");
    }

    let deleted = run(&exported, "--context staging sandbox delete in-staging");
    assert!(
        deleted.err.contains(&format!(
            "{} (context staging), workspace default",
            staging.url
        )),
        "{deleted:#?}"
    );
    tokio::join!(prod.stop(), staging.stop());
}

/// How a command comes to the context `prod`, which has the workspace `sales` and the token file
/// `admin`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Naming {
    Current,
    Variable,
    Flag,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Address {
    /// The context's own.
    Listed,
    /// Another name of the same replica.
    Alias,
    /// A replica of another cluster.
    Foreign,
}

/// The options of one command. The exported workspace is `acme`, and the exported token file is
/// `exported`.
#[derive(Clone, Copy, Debug)]
struct Given {
    naming: Naming,
    gateway_flag: Option<Address>,
    gateway_variable: Option<Address>,
    exports_workspace: bool,
    exports_token: bool,
}

#[derive(Debug, PartialEq)]
struct Target {
    gateway: Address,
    workspace: &'static str,
    token: Option<&'static str>,
    has_conflict: bool,
}

impl Given {
    fn all() -> Vec<Self> {
        let addresses = [
            None,
            Some(Address::Listed),
            Some(Address::Alias),
            Some(Address::Foreign),
        ];
        let mut all = Vec::new();
        for naming in [Naming::Current, Naming::Variable, Naming::Flag] {
            for gateway_flag in addresses {
                for gateway_variable in addresses {
                    for (exports_workspace, exports_token) in
                        [(false, false), (false, true), (true, false), (true, true)]
                    {
                        all.push(Self {
                            naming,
                            gateway_flag,
                            gateway_variable,
                            exports_workspace,
                            exports_token,
                        });
                    }
                }
            }
        }
        all
    }

    /// What the section "Contexts" in docs/reference/settings.md says. `None` if the command is
    /// refused.
    fn documented_target(self) -> Option<Target> {
        let is_foreign = |address| address == Address::Foreign;
        let mut gateway = self.gateway_flag.or(self.gateway_variable);
        let mut workspace = self.exports_workspace.then_some("acme");
        let mut token = self.exports_token.then_some("exported");
        let mut has_conflict = false;

        // A gateway, and no named context.
        let mut uses_context = self.naming != Naming::Current || gateway.is_none();

        // `--context` and the variables.
        match (self.naming, self.gateway_variable) {
            (Naming::Flag, None) => has_conflict = token.take().is_some(),
            (Naming::Flag, Some(exported @ (Address::Alias | Address::Foreign))) => {
                gateway = self.gateway_flag;
                has_conflict = workspace.take().is_some();
                has_conflict |= token.take().is_some() && !is_foreign(exported);
            }
            _ => {}
        }

        // Exported credentials stay in their cluster.
        if let Some((flag, variable)) = self.gateway_flag.zip(self.gateway_variable)
            && is_foreign(flag) != is_foreign(variable)
        {
            token = None;
        }

        // A context's credentials stay in its cluster.
        let has_own_token = self.gateway_flag.is_some() && token.is_some();
        if uses_context && gateway.is_some_and(is_foreign) && !has_own_token {
            if self.naming == Naming::Flag || self.gateway_flag.is_none() {
                return None;
            }
            uses_context = false;
            has_conflict = workspace.is_none();
        }

        Some(Target {
            gateway: gateway.unwrap_or(Address::Listed),
            workspace: workspace.unwrap_or(if uses_context { "sales" } else { "default" }),
            token: token.or(uses_context.then_some("admin")),
            has_conflict,
        })
    }
}

/// Two clusters that accept the same token, and the context `prod` for the first one.
struct Clusters {
    prod: TestEnv,
    other: TestEnv,
}

impl Clusters {
    async fn start() -> Self {
        let (prod, other) = tokio::join!(TestEnv::start(), TestEnv::start());
        prod.write("exported", crate::test_env::ADMIN_TOKEN);

        let mut set = prod.command(&["context", "set", "prod", "--workspace=sales"]);
        assert_eq!(
            run_with_input(set.env("XDG_CONFIG_HOME", prod.path()), "").code,
            Some(0)
        );
        Self { prod, other }
    }

    fn url(&self, address: Address) -> String {
        match address {
            Address::Listed => self.prod.url.clone(),
            Address::Alias => self.prod.url.replace("127.0.0.1", "localhost"),
            Address::Foreign => self.other.url.clone(),
        }
    }

    fn run(&self, given: Given, line: &str) -> CommandResult {
        let mut command = program();
        command
            .env("XDG_CONFIG_HOME", self.prod.path())
            .current_dir(self.prod.path())
            .args(line.split(' '));
        match given.naming {
            Naming::Current => &mut command,
            Naming::Variable => command.env("EVERMINT_CONTEXT", "prod"),
            Naming::Flag => command.arg("--context=prod"),
        };

        if let Some(address) = given.gateway_flag {
            command.args(["--gateway", &self.url(address)]);
        }
        if let Some(address) = given.gateway_variable {
            command.env("EVERMINT_GATEWAY", self.url(address));
        }
        if given.exports_workspace {
            command.env("EVERMINT_WORKSPACE", "acme");
        }
        if given.exports_token {
            command.env(
                "EVERMINT_ADMIN_TOKEN_FILE",
                self.prod.path().join("exported"),
            );
        }
        run_with_input(&mut command, "")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_combination_of_flags_variables_and_context_follows_the_manual() {
    let clusters = Clusters::start().await;
    // No option has seven values, so the sample has each value of each option.
    let step = if is_exhaustive() { 1 } else { 7 };
    for given in Given::all().into_iter().step_by(step) {
        let read = clusters.run(given, "whoami -o json");
        let write = clusters.run(given, "sandbox delete absent");
        let Some(target) = given.documented_target() else {
            assert_eq!(
                (read.code, write.code),
                (Some(2), Some(2)),
                "{given:?}: {read:#?}"
            );
            continue;
        };

        let me: Value =
            serde_json::from_str(&read.out).unwrap_or_else(|_| panic!("{given:?}: {read:#?}"));
        let token = me["admin_token_file"]
            .as_str()
            .and_then(|path| path.rsplit('/').next());
        let url = clusters.url(target.gateway);
        assert_eq!(
            (&me["gateway"], &me["workspace"], token),
            (&json!([url]), &json!(target.workspace), target.token),
            "{given:?}"
        );

        if target.has_conflict {
            assert!(read.err.contains("warning: "), "{given:?}: {read:#?}");
            assert!(
                write.code == Some(2) && write.err.contains("nothing was changed"),
                "{given:?}: {write:#?}"
            );
        } else if target.token.is_some() {
            let place = format!("workspace {}\n", target.workspace);
            assert!(
                write.code == Some(0) && write.err.contains(&place),
                "{given:?}: {write:#?}"
            );
        } else {
            assert!(
                write.err.contains("missing authorization"),
                "{given:?}: {write:#?}"
            );
        }
    }
    tokio::join!(clusters.prod.stop(), clusters.other.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_names_both_values_and_flags_settle_it() {
    let clusters = Clusters::start().await;
    let given = Given {
        naming: Naming::Flag,
        gateway_flag: None,
        gateway_variable: Some(Address::Alias),
        exports_workspace: true,
        exports_token: true,
    };
    clusters.prod.write("box.yaml", "sandboxes: [{name: box}]");

    for line in ["sandbox create box", "apply -f box.yaml"] {
        let refused = clusters.run(given, line);
        let error = refused
            .err
            .lines()
            .find(|line| line.starts_with("error"))
            .unwrap();
        for value in [
            "sales",
            "acme",
            "/admin",
            "/exported",
            "--workspace",
            "--admin-token-file",
        ] {
            assert!(error.contains(value), "{line}: {value}: {refused:#?}");
        }
    }
    assert!(
        clusters
            .run(given, "diff -f box.yaml")
            .out
            .contains("1 to create")
    );

    let settled = clusters.run(
        given,
        "sandbox create box --workspace acme --admin-token-file exported",
    );
    assert_eq!(
        (settled.code, settled.err.contains("warning")),
        (Some(0), false),
        "{settled:#?}"
    );
    tokio::join!(clusters.prod.stop(), clusters.other.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_does_not_follow_the_gateway_flag_while_its_own_gateway_is_down() {
    let env = TestEnv::start().await;
    let mut command = env.command(&["sandbox", "list", "--gateway", &env.url]);
    // Port 1 on loopback has no listener.
    let listed = run_with_input(command.env("EVERMINT_GATEWAY", "http://127.0.0.1:1"), "");

    assert!(
        listed.code == Some(1) && listed.err.contains("list all replicas in EVERMINT_GATEWAY"),
        "{listed:#?}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_workspace_does_not_override_the_context() {
    let clusters = Clusters::start().await;
    for flag in [None, Some("--workspace=")] {
        let mut command = program();
        command
            .env("XDG_CONFIG_HOME", clusters.prod.path())
            .env("EVERMINT_WORKSPACE", "");
        let deleted = run_with_input(command.args(["sandbox", "delete", "absent"]).args(flag), "");

        assert!(
            format!("{deleted:?}").contains(", workspace sales"),
            "{deleted:#?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn https_at_a_replica_without_tls_gets_a_hint() {
    let env = TestEnv::start().await;
    let url = env.url.replace("http:", "https:");
    let refused = env.run(&["--gateway", &url, "provider", "list"]);
    assert!(refused.err.contains("use http://"), "{refused:#?}");
    env.stop().await;
}
