//! `apply`, `diff` and `export`, labels, and `client update`.

use evermint_issuer::{Client, Seeded};
use serde_json::{Value, json};

use crate::test_env::{CommandResult, TestEnv, run_with_input};

const GUIDE: &str = include_str!("../../../../docs/guides/as-code.md");

pub(crate) const STATIC: &str = "\
providers:
  - name: 007
    type: openai
    labels: {team: sales}
    credentials:
      OPENAI_API_KEY: {file: key.txt}
";

pub(crate) fn changes(env: &TestEnv, args: &[&str]) -> Vec<String> {
    let ran = env.run(&[args, &["-o", "json"]].concat());
    let report: Value = serde_json::from_str(&ran.out).unwrap_or_else(|_| panic!("{ran:#?}"));
    let changes = report["changes"].as_array().unwrap();
    let is_difference = args[0] == "diff" && !changes.is_empty();
    assert_eq!(ran.code, Some(is_difference.into()), "{ran:#?}");
    let told = |c: &Value| {
        ["action", "kind", "name"]
            .map(|field| c[field].as_str().unwrap())
            .join(" ")
    };
    changes.iter().map(told).collect()
}

#[track_caller]
pub(crate) fn refused(ran: &CommandResult, parts: &[&str]) {
    assert_eq!(ran.code, Some(2), "{ran:#?}");
    for part in parts {
        assert!(ran.err.contains(part), "{part}: {ran:#?}");
    }
}

pub(crate) fn names(env: &TestEnv, more: &[&str]) -> Vec<String> {
    let list = env.json(&[&["provider", "list"], more].concat());
    let providers = list["providers"].as_array().unwrap().iter();
    let mut names: Vec<_> = providers
        .map(|p| p["name"].as_str().unwrap().to_owned())
        .collect();
    names.sort();
    names
}

/// Writes the secrets of a provider with a single-use grant, and returns its declaration.
pub(crate) fn with_grant(env: &TestEnv) -> (Seeded, String) {
    let grant = env.issuer().seed(Client::new("app").secret("app-secret"));
    env.write("token.txt", grant.refresh_token.expose());
    env.write("secret.txt", "app-secret\n");
    let url = env.issuer.token_url();
    let text = format!(
        "providers:
  - name: crm
    type: generic-oauth2
    config: {{client_id: app}}
    credentials:
      client_secret: {{command: [cat, secret.txt]}}
      refresh_token: {{file: token.txt}}
    refresh:
      credential_key: T
      token_url: {url}
"
    );
    (grant, text)
}

async fn minted(env: &TestEnv) {
    env.run_until(&["provider", "refresh", "status", "crm"], |ran| {
        ran.out.contains("fresh")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applying_again_touches_no_grant_and_a_changed_setting_keeps_it() {
    let env = TestEnv::start().await;
    let (grant, text) = with_grant(&env);
    env.write("e.yaml", &text);
    assert_eq!(
        changes(&env, &["diff", "-f", "e.yaml"]),
        ["create provider crm"]
    );
    assert!(names(&env, &[]).is_empty());
    assert_eq!(env.issuer().history().records().count(), 0);
    assert_eq!(
        changes(&env, &["apply", "-f", "e.yaml"]),
        ["create provider crm"]
    );
    minted(&env).await;
    env.run_ok(&["provider", "rotate", "crm", "--wait"]);

    let position = || env.json(&["cluster", "status"])["position"].clone();
    let before = position();
    assert!(changes(&env, &["apply", "-f", "e.yaml"]).is_empty());
    assert_eq!(env.run_ok(&["diff", "-f", "e.yaml"]).out, "");
    assert_eq!(
        (position(), env.issuer().history().records().count()),
        (before, 2)
    );

    env.write("e.yaml", &format!("{text}      refresh_before: 7m\n"));
    let diff = env.run(&["diff", "-f", "e.yaml"]);
    assert!(
        diff.out
            .contains("refresh.T.refresh_before_ms: (none) -> 420000"),
        "{diff:#?}"
    );
    assert_eq!(
        changes(&env, &["apply", "-f", "e.yaml"]),
        ["update provider crm"]
    );
    assert!(changes(&env, &["diff", "-f", "e.yaml"]).is_empty());

    // A file without the refresh leaves the grant, as one from `provider login`.
    env.write("e.yaml", "providers: [{name: crm, type: generic-oauth2}]");
    assert!(changes(&env, &["apply", "-f", "e.yaml"]).is_empty());
    env.run_ok(&["provider", "rotate", "crm", "--wait"]);
    let history = env.issuer().history();
    assert_eq!(history.reuse_detected(), 0);
    assert_eq!(
        history.records().next_back().unwrap().grant_id.as_ref(),
        Some(&grant.grant_id)
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_secret_is_told_but_not_shown_and_a_stored_one_goes_to_no_other_endpoint() {
    let env = TestEnv::start().await;
    let (_, text) = with_grant(&env);
    env.write("key.txt", "sk-first");
    env.write("e.yaml", &format!("{text}---\n{STATIC}"));
    env.run_ok(&["apply", "-f", "e.yaml"]);
    minted(&env).await;
    env.write("key.txt", "sk-second");
    env.write("secret.txt", "app-secret-2");
    let diff = env.run(&["diff", "-f", "e.yaml"]);
    for field in ["credentials.OPENAI_API_KEY", "refresh.T.client_secret"] {
        assert!(
            diff.out
                .contains(&format!("{field}: (secret) -> (another secret)")),
            "{diff:#?}"
        );
    }
    assert!(
        !["sk-", "app-secret", "refresh_token"]
            .iter()
            .any(|part| diff.out.contains(part)),
        "{diff:#?}"
    );

    let exported = env.run_ok(&["export"]).out;
    env.write(
        "moved.yaml",
        &exported.replace(
            &env.issuer.token_url().to_string(),
            "http://127.0.0.1:9/token",
        ),
    );
    refused(
        &env.run(&["apply", "-f", "moved.yaml"]),
        &["another endpoint"],
    );
    // With a refresh that takes no material, the stored secret would be served.
    let served = "providers: [{name: crm, type: generic-oauth2, allow_long_lived: true, \
                  credentials: {client_secret: {env: NOT_SET_ANYWHERE, optional: true}}, \
                  refresh: {credential_key: T, strategy: external}}]";
    env.write("served.yaml", served);
    refused(
        &env.run(&["apply", "-f", "served.yaml"]),
        &["served.yaml:1: provider crm"],
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_problem_is_told_with_its_line_before_anything_changes() {
    let env = TestEnv::start().await;
    env.write("key.txt", "sk-1");
    let apply = |text: &str| {
        env.write("e.yaml", &format!("{STATIC}{text}"));
        env.run(&["apply", "-f", "e.yaml"])
    };
    let literal = apply("      OTHER: sk-literal\n    colour: red\n");
    refused(
        &literal,
        &["e.yaml:7: OTHER must be a reference", "e.yaml:8: "],
    );
    assert!(!literal.err.contains("sk-literal"), "{literal:#?}");
    refused(
        &apply("      OTHER: {env: NOT_SET_ANYWHERE}\n"),
        &["e.yaml:7: provider 007", "NOT_SET_ANYWHERE"],
    );
    refused(
        &apply("      OTHER: {command: [\"false\"]}\n"),
        &["e.yaml:7: ", "false failed"],
    );
    refused(
        &apply("  - {name: 007, type: openai}\n"),
        &["e.yaml:7: provider 007: is also declared at e.yaml:2"],
    );
    let by_cluster = apply(
        "sandboxes:\n  - name: a\n    providers: [007, missing]\n\
         clients:\n  - name: c\n    providers: [007]\n    networks:\n      - 10.0.0.0/8\n      - nowhere\n",
    );
    refused(
        &by_cluster,
        &[
            "e.yaml:8: sandbox a",
            "missing",
            "e.yaml:15: client c: networks[1]",
        ],
    );
    refused(
        &apply(&format!("routes: {}", "[".repeat(100))),
        &["e.yaml:7: ", "nested too deeply"],
    );
    let laughs = (1..30).map(|n| format!("a{n}: &a{n} [*a{m}, *a{m}, *a{m}, *a{m}]\n", m = n - 1));
    refused(
        &apply(&format!(
            "a0: &a0 {}\n{}",
            "x".repeat(10_000),
            laughs.collect::<String>()
        )),
        &["too large"],
    );
    assert!(names(&env, &[]).is_empty());
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_as_people_save_them_give_the_same_result() {
    let env = TestEnv::start().await;
    env.write("key.txt", "sk-1");
    env.write("e.yaml", STATIC);
    assert_eq!(
        changes(&env, &["apply", "-f", "e.yaml", "--set=s"]),
        ["create provider 007"]
    );
    let anchored = "providers:\n  - <<: &base {type: &type openai, allow_long_lived: True}\n    type: *type\n    name: '007'\n    \
                    labels: {team: sales}\n    credentials: {OPENAI_API_KEY: {file: ./key.txt}}\n";
    for text in [
        format!("\u{feff}{}", STATIC.replace('\n', "\r\n")),
        format!("# comment\n---\nroutes:\n---\n{STATIC}...\n---\n"),
        anchored.to_owned(),
    ] {
        env.write("e.yaml", &text);
        assert!(
            changes(&env, &["diff", "-f", "e.yaml", "--set=s", "--prune"]).is_empty(),
            "{text}"
        );
    }
    let utf16: Vec<u8> = format!("\u{feff}{STATIC}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    std::fs::write(env.path().join("e.yaml"), utf16).unwrap();
    assert!(changes(&env, &["diff", "-f", "e.yaml", "--set=s", "--prune"]).is_empty());
    let piped = run_with_input(&mut env.command(&["diff", "-f", "-", "--set=s"]), STATIC);
    assert_eq!(piped.code, Some(0), "{piped:#?}");
    let schema: Value = serde_json::from_str(&env.run_ok(&["apply", "--schema"]).out).unwrap();
    assert_eq!(
        schema["$defs"]["provider"]["required"],
        json!(["name", "type"])
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prune_deletes_only_what_the_same_set_has_created_and_asks_for_a_grant() {
    let env = TestEnv::start().await;
    let (_, text) = with_grant(&env);
    env.write("key.txt", "sk-1");
    let plain = |name: &str| format!("providers: [{{name: {name}, type: generic-oauth2}}]\n");
    env.run_ok(&["provider", "create", "adopted", "--type=generic-oauth2"]);
    env.write("other.yaml", &plain("other"));
    env.run_ok(&["apply", "-f", "other.yaml"]);
    let all = format!(
        "{text}---\n{}---\n{STATIC}sandboxes: [{{name: s, providers: [007]}}]\n---\nworkspace: b\n{}",
        plain("adopted"),
        plain("far")
    );
    env.write("e.yaml", &all);
    env.run_ok(&["apply", "-f", "e.yaml", "--set=s"]);
    env.run_ok(&["sandbox", "create", "manual", "--provider=007"]);

    env.write("e.yaml", "providers: []\n");
    assert!(changes(&env, &["apply", "-f", "e.yaml"]).is_empty());
    let unnamed = ["apply", "-f", "e.yaml", "--prune"];
    refused(&env.run(&unnamed), &["--prune needs a named set"]);
    let prune = ["apply", "-f", "./e.yaml", "--set=s", "--prune"];
    refused(&env.run(&prune), &["sandbox manual uses provider 007"]);
    env.run_ok(&["sandbox", "delete", "manual"]);
    refused(&env.run(&prune), &["the grant of provider crm", "--yes"]);
    assert_eq!(names(&env, &["-A"]).len(), 5);
    let deleted = changes(&env, &[&prune[..], &["--yes"]].concat());
    assert_eq!(
        deleted,
        [
            "delete sandbox s",
            "delete provider 007",
            "delete provider crm"
        ]
    );
    assert_eq!(names(&env, &["-A"]), ["adopted", "far", "other"]);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_of_the_guide_is_exported_and_applied_to_another_cluster() {
    let (env, other) = (TestEnv::start().await, TestEnv::start().await);
    let (_, crm) = with_grant(&env);
    let example = GUIDE
        .split("```yaml\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    let example = example.replace(
        "https://idp.example/oauth2/token",
        &env.issuer.token_url().to_string(),
    );
    let profile = "\
profiles:
  - id: inhouse
    display_name: In house
    credentials: [{name: key, env_vars: [INHOUSE_KEY]}]
    endpoints: [{host: api.inhouse.example, port: 443}]
providers: [{name: inhouse, type: inhouse, credentials: {INHOUSE_KEY: {file: secret.txt, expires_at: 2099-01-01T00:00:00Z}}}]
sandboxes: [{name: reader, providers: [{name: inhouse, access: read-only, deny: ['GET /admin/**']}]}]
";
    std::fs::create_dir(env.path().join("secrets")).unwrap();
    env.write("secrets/billing.txt", "billing-secret");
    env.write("e.yaml", &format!("{example}---\n{crm}---\n{profile}"));
    let run = |env: &TestEnv, args: &[&str], variables: &[(&str, &str)]| {
        run_with_input(env.command(args).envs(variables.iter().copied()), "")
    };
    let applied = run(
        &env,
        &["apply", "-f", "e.yaml"],
        &[("OPENAI_API_KEY", "sk-1")],
    );
    assert!(
        applied.out.contains("9 created") && applied.out.contains("client_secret: in "),
        "{applied:#?}"
    );
    assert_eq!(
        run(
            &env,
            &["diff", "-f", "e.yaml"],
            &[("OPENAI_API_KEY", "sk-1")]
        )
        .out,
        ""
    );

    let exported = env.run_ok(&["export"]).out;
    assert!(
        !exported.contains("sk-1") && !exported.contains("app-secret"),
        "{exported}"
    );
    env.write("out.yaml", &exported);
    assert!(changes(&env, &["diff", "-f", "out.yaml"]).is_empty());
    other.write("out.yaml", &exported);
    refused(
        &other.run(&["apply", "-f", "out.yaml"]),
        &["the cluster has no value"],
    );
    let variables = [
        "OPENAI_OPENAI_API_KEY",
        "BILLING_CLIENT_SECRET",
        "CRM_CLIENT_SECRET",
        "CRM_REFRESH_TOKEN",
        "INHOUSE_INHOUSE_KEY",
    ];
    let variables = variables.map(|name| (name, "another"));
    let applied = run(&other, &["apply", "-f", "out.yaml"], &variables);
    assert_eq!(applied.code, Some(0), "{applied:#?}");
    let diff = run(&other, &["diff", "-f", "out.yaml"], &variables);
    assert_eq!((diff.code, diff.out.as_str()), (Some(0), ""), "{diff:#?}");
    assert_eq!(other.run_ok(&["export"]).out, exported);

    env.write(
        "e.yaml",
        &exported
            .replace("read-only", "full")
            .replace("10.0.0.0/8", "10.1.0.0/16"),
    );
    assert_eq!(
        changes(&env, &["apply", "-f", "e.yaml"]),
        [
            "update sandbox agent-1",
            "update sandbox reader",
            "update client reports"
        ]
    );
    assert!(changes(&env, &["diff", "-f", "e.yaml"]).is_empty());
    env.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_keeps_its_secret_through_updates_and_reads_providers_by_label() {
    let env = TestEnv::start().await;
    let create = |name: &str, more: &[&str]| {
        env.run_ok(
            &[
                &[
                    "provider",
                    "create",
                    name,
                    "--type=openai",
                    "--credential=OPENAI_API_KEY=sk-1",
                ],
                more,
            ]
            .concat(),
        )
    };
    create("a", &["--label=team=sales", "--label=stage=prod"]);
    create("b", &["--label=team=sales"]);
    create("c", &[]);
    create("far", &["--label=team=sales", "--workspace=other"]);
    assert_eq!(names(&env, &["-l", "team=sales"]), ["a", "b"]);
    assert_eq!(
        names(&env, &["-l", "team=sales", "-l", "stage=prod"]),
        ["a"]
    );
    let client = env.json(&["client", "create", "ci", "--label=team=sales"]);
    let readable = async || {
        let mut readable = Vec::new();
        for name in ["a", "b", "c", "far"] {
            let request = reqwest::Client::new().get(format!("{}/v1/token/{name}", env.url));
            let request = request.basic_auth(
                client["client_id"].as_str().unwrap(),
                client["client_secret"].as_str(),
            );
            if request.send().await.unwrap().status().is_success() {
                readable.push(name);
            }
        }
        readable
    };
    assert_eq!(readable().await, ["a", "b"]);
    env.run_ok(&["provider", "update", "b", "--remove-label=team"]);
    assert_eq!(readable().await, ["a"]);
    env.run_ok(&["client", "update", "ci", "--provider=c"]);
    assert!(
        env.run_ok(&["client", "update", "ci", "--provider=c"])
            .out
            .contains("is unchanged")
    );
    assert_eq!(readable().await, ["a", "c"]);
    env.run_ok(&[
        "client",
        "update",
        "ci",
        "--remove-label=team",
        "--provider=b",
        "--remove-provider=c",
    ]);
    assert_eq!(readable().await, ["b"]);
    env.run_ok(&["client", "update", "ci", "--allow-network=10.0.0.0/8"]);
    assert!(readable().await.is_empty());
    assert_eq!(
        env.run(&["provider", "update", "a", "--label=team=two words"])
            .code,
        Some(1)
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_providers_get_no_copy_of_one_single_use_token() {
    let env = TestEnv::start().await;
    let (_, crm) = with_grant(&env);
    // More than a batch lies between them.
    let others: String = (0..260)
        .map(|n| format!("  - {{name: p{n}, type: generic-oauth2}}\n"))
        .collect();
    let text = format!("{crm}{others}---\n{}", crm.replace("crm", "zoo"));
    env.write("e.yaml", &text);
    refused(
        &env.run(&["apply", "-f", "e.yaml"]),
        &["e.yaml:273: provider zoo", "also that of provider crm"],
    );
    assert!(names(&env, &[]).is_empty());

    let reusable = "credential_key: T\n      replay_policy: reusable";
    env.write("e.yaml", &text.replace("credential_key: T", reusable));
    assert_eq!(changes(&env, &["diff", "-f", "e.yaml"]).len(), 262);
    assert_eq!(env.issuer().history().records().count(), 0);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_counts_for_all_files_together() {
    let env = TestEnv::start_without_auth(|_, settings| settings.limit_credentials = 300).await;
    let sandboxes: String = (0..301).map(|n| format!("  - name: s{n:03}\n")).collect();
    env.write("e.yaml", &format!("sandboxes:\n{sandboxes}"));
    refused(
        &env.run(&["apply", "-f", "e.yaml"]),
        &[
            "nothing was changed",
            "e.yaml:302: sandbox s300",
            "room for 300",
        ],
    );
    assert_eq!(env.json(&["sandbox", "list"])["sandboxes"], json!([]));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_of_a_client_is_neither_overwritten_nor_printed_for_a_wrong_file() {
    let env = TestEnv::start().await;
    env.write("key.txt", "sk-1");
    let apply = |a: &str, b: &str| {
        let clients = format!(
            "x-client: &client {{providers: [007]}}\n\
             clients: [{{<<: *client, name: a, secret_file: {a}}}, {{<<: *client, name: b, secret_file: {b}}}]"
        );
        env.write("e.yaml", &format!("{STATIC}{clients}"));
        env.run(&["apply", "-f", "e.yaml"])
    };
    refused(
        &apply("a.txt", "./a.txt"),
        &["e.yaml:8: client a: secret_file is also that of client b"],
    );
    refused(
        &apply("a.txt", "key.txt/b"),
        &["client b: secret_file cannot be written"],
    );
    assert!(names(&env, &[]).is_empty());

    let applied = apply("a.txt", "new/b.txt");
    let secret = std::fs::read_to_string(env.path().join("new/b.txt")).unwrap();
    assert!(
        applied.code == Some(0) && !applied.out.contains(&secret),
        "{applied:#?}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_end_when_the_file_drops_them_but_not_when_a_value_is_missing() {
    let env = TestEnv::start().await;
    env.write("key.txt", "sk-1");
    let declare = |terms: &str| {
        env.write(
            "e.yaml",
            &format!("{STATIC}sandboxes:\n- name: s\n  providers:\n  - name: 007\n    {terms}\n"),
        );
    };
    let is_restricted = || {
        env.run_ok(&["sandbox", "get", "s"])
            .out
            .contains("read-only")
    };
    declare("access: read-only");
    env.run_ok(&["apply", "-f", "e.yaml"]);
    for empty in [
        "access:",
        "access: ''",
        "allow: []",
        "narrow:",
        "narrow: {}",
    ] {
        declare(empty);
        refused(
            &env.run(&["apply", "-f", "e.yaml"]),
            &["e.yaml:11: ", "is empty"],
        );
    }
    assert!(is_restricted());

    declare("");
    assert_eq!(
        changes(&env, &["apply", "-f", "e.yaml"]),
        ["update sandbox s"]
    );
    assert!(!is_restricted());
    assert!(changes(&env, &["diff", "-f", "e.yaml"]).is_empty());
    env.stop().await;
}
