//! `apply` where nobody watches: sets, renames, blank values, warnings and `--wait`.

use crate::apply::{STATIC, changes, names, refused, with_grant};
use crate::test_env::{CommandResult, TestEnv, run_with_input};

fn run(env: &TestEnv, line: &str, text: &str) -> CommandResult {
    env.write("key.txt", "k");
    env.write("e.yaml", text);
    env.run(&line.split(' ').chain(["-f=e.yaml"]).collect::<Vec<_>>())
}

#[track_caller]
fn ends(ran: &CommandResult, code: i32, part: &str) {
    assert!(
        ran.code == Some(code) && (ran.out.contains(part) || ran.err.contains(part)),
        "{part}: {ran:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_stays_within_the_workspaces_that_the_input_lists() {
    let env = TestEnv::start().await;
    env.write("key.txt", "k");
    env.write("blank.yaml", "");
    let prune = |text: &str, more: &[&str]| {
        env.write("e.yaml", text);
        env.run(&[&["apply", "-f=e.yaml", "--set=s", "--prune", "--yes"], more].concat())
    };
    for workspace in ["--workspace=default", "--workspace=staging"] {
        assert_eq!(prune(STATIC, &[workspace]).code, Some(0));
    }
    for nothing in ["", "# Source: chart\n---\n", "set: s\nproviders:\n"] {
        refused(&prune(nothing, &[]), &["declares nothing"]);
    }
    refused(
        &prune("routes: []", &["-f=blank.yaml"]),
        &["blank.yaml is empty"],
    );
    let emptied = prune("set: s\n---\nworkspace: staging\nproviders: []", &[]);
    assert!(
        emptied.err.contains("does not prune: default"),
        "{emptied:#?}"
    );
    let report = prune("workspace: staging\nproviders: []", &["-o=json"]);
    assert!(
        report.out.contains("does not prune: default"),
        "{report:#?}"
    );
    assert!(names(&env, &["--workspace=staging"]).is_empty());
    assert_eq!(names(&env, &[]), ["007"]);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_is_exported_and_changes_its_set_only_by_adoption() {
    let env = TestEnv::start().await;
    let url = env.issuer().url();
    let text = format!(
        "{STATIC}profiles: [{{id: mine, credentials: [{{name: key, env_vars: [KEY]}}]}}]
connectors:
  - name: cal
    type: generic-oauth2
    config: {{client_id: app, authorization_endpoint: '{url}/auth'}}
    credentials: {{client_secret: {{file: key.txt}}}}
    refresh: {{token_url: '{url}/token'}}
    scopes: [read]
    return_to: [https://app.example/done]
routes: [{{provider: 007, model: m}}]
sandboxes: [{{name: s, providers: [007]}}]
clients: [{{name: app, connector: cal, expires_at: 2020-01-01T00:00:00Z}}]
webhooks: [{{name: w, url: '{url}/events?key=canary', secret_file: whsec.txt}}]"
    );
    ends(&run(&env, "apply", &text), 0, "7 created");
    assert!(
        std::fs::read_to_string(env.path().join("whsec.txt"))
            .unwrap()
            .starts_with("whsec_")
    );
    ends(&run(&env, "apply --set=a", &text), 0, "--adopt moves it");
    ends(&run(&env, "apply --set=a --adopt", &text), 0, "7 updated");
    let other = run(&env, "apply --set=b", &text);
    assert_eq!(
        (
            other.code,
            other.err.matches("belongs to the set a").count()
        ),
        (Some(2), 7),
        "{other:#?}"
    );

    let exported = env.run_ok(&["export"]).out;
    assert!(
        exported.contains("2020-01-01") && !exported.contains("canary"),
        "{exported}"
    );
    ends(&run(&env, "apply --set=a", &exported), 0, "7 unchanged");
    let mut copy = env.command(&["apply", "-f=-", "--workspace=copy", "--set=c"]);
    copy.envs([
        ("_007_OPENAI_API_KEY", "k"),
        ("CAL_CLIENT_SECRET", "k"),
        ("W_URL", &format!("{url}/?k")),
    ]);
    ends(&run_with_input(&mut copy, &exported), 0, "7 created");
    assert_eq!(env.run_ok(&["export", "--workspace=copy"]).out, exported);
    for options in ["--set=a", "--set=c --workspace=copy"] {
        ends(
            &run(&env, &format!("apply --prune {options}"), "providers: []"),
            0,
            "7 deleted",
        );
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_follows_a_rename_and_its_token_is_refused_everywhere_else() {
    let env = TestEnv::start().await;
    let text = with_grant(&env).1 + "sandboxes: [{name: s, providers: [crm]}]\nset: team\n";
    ends(&run(&env, "apply --wait", &text), 0, "2 created");
    let renamed = text.replace("crm", "sales");
    let elsewhere = run(&env, "apply --workspace=other", &renamed);
    refused(&elsewhere, &["knows this refresh token"]);
    assert!(
        !elsewhere.err.contains("crm") && !elsewhere.err.contains("default"),
        "{elsewhere:#?}"
    );
    refused(
        &run(&env, "apply --prune --yes", &renamed),
        &["provider crm has used up"],
    );

    env.write(
        "e.yaml",
        &renamed.replace("    type:", "    renamed_from: crm\n    type:"),
    );
    assert_eq!(
        changes(&env, &["apply", "-f=e.yaml", "--prune"]),
        ["update provider sales"]
    );
    env.run_ok(&["diff", "-f=e.yaml", "--prune"]);
    env.run_ok(&["provider", "rename", "sales", "third"]);
    env.run_ok(&["provider", "rotate", "third", "--wait"]);
    assert!(
        env.run_ok(&["sandbox", "bundle", "s", "-o=json"])
            .out
            .contains("third")
    );

    ends(
        &run(&env, "apply --set=team --prune --yes", "providers: []"),
        0,
        "2 deleted",
    );
    refused(
        &run(&env, "apply", &text),
        &["a deleted provider has used up"],
    );
    assert_eq!(env.issuer().history().reuse_detected(), 0);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blank_lifts_no_restriction_and_a_removed_one_is_marked() {
    let env = TestEnv::start().await;
    let text = format!(
        "{STATIC}profiles: [{{id: mine, endpoints: [{{access: read-only, host: a.example, port: 443}}]}}]
routes: [{{limit_models: true, provider: 007, model: m}}]
sandboxes: [{{name: s, providers: [{{deny: ['* /admin'], name: 007}}]}}]
clients: [{{networks: [10.0.0.0/8], expires_at: 2090-01-01T00:00:00Z, name: c, providers: [007]}}]"
    );
    ends(&run(&env, "apply", &text), 0, "5 created");
    for (key, value, blank, lifted) in [
        ("access", "read-only", "''", ""),
        ("limit_models", "true", "''", ""),
        ("deny", "['* /admin']", "[]", ""),
        ("networks", "[10.0.0.0/8]", "[]", ""),
        (
            "expires_at",
            "2090-01-01T00:00:00Z",
            "''",
            "expires_at: never,",
        ),
    ] {
        let with = |other: &str| text.replace(&format!("{key}: {value},"), other);
        for blank in ["", blank] {
            refused(
                &run(&env, "apply", &with(&format!("{key}: {blank},"))),
                &[&format!("{key} is empty")],
            );
        }
        ends(&run(&env, "diff", &with(lifted)), 1, "(widens access)");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_would_not_work_is_refused_or_named() {
    let env = TestEnv::start().await;
    ends(
        &run(&env, "diff", &STATIC.replace("type: openai", "type: opnai")),
        1,
        "no profile describes the type opnai",
    );
    ends(
        &run(&env, "diff", "{id: mine, binaries: [/bin/sh]}"),
        1,
        "is not enforced",
    );
    ends(
        &run(
            &env,
            "apply",
            &format!("{STATIC}routes: [{{provider: 007, model: m}}]"),
        ),
        0,
        "2 created",
    );
    refused(
        &run(&env, "apply", "{id: openai}"),
        &["inference.local to provider 007 stops working"],
    );
    ends(
        &env.run(&["provider", "profile", "import", "e.yaml", "--platform"]),
        1,
        "stops working",
    );

    ends(&env.create_crm_with_secret("crm-secret"), 0, "minted");
    let narrowed = "sandboxes: [{name: s, providers: [{name: crm, narrow: {scope: a}}]}]";
    env.issuer().register(
        evermint_issuer::Client::new("crm")
            .secret("crm-secret")
            .scopes(&["b"]),
    );
    ends(&run(&env, "apply", narrowed), 1, "did not narrow");
    ends(&env.run(&["sandbox", "get", "s"]), 1, "not found");

    let text = with_grant(&env).1.replace("name: crm", "name: other");
    env.write("token.txt", "typo");
    for _ in 0..2 {
        ends(&run(&env, "apply --wait", &text), 1, "T does not mint");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_still_matches_after_its_profile_has_gained_a_default() {
    let env = TestEnv::start().await;
    let url = env.issuer.token_url();
    let profile = |more: &str| {
        let refresh = format!(
            "{{strategy: oauth2-client-credentials, token_url_from_operator: true, material: [{{name: client_id}}, {{name: client_secret, secret: true}}]{more}}}"
        );
        format!(
            "profiles: [{{id: own, credentials: [{{name: token, env_vars: [TOKEN], refresh: {refresh}}}]}}]\n"
        )
    };
    let provider = format!(
        "providers: [{{name: p, type: own, config: {{client_id: crm}}, credentials: {{client_secret: {{file: key.txt}}}}, refresh: {{token_url: '{url}'}}}}]"
    );
    ends(
        &run(&env, "apply --set=s", &(profile("") + &provider)),
        0,
        "provider",
    );
    ends(
        &run(
            &env,
            "apply --set=s",
            &profile(", max_lifetime_seconds: 1800"),
        ),
        0,
        "profile",
    );

    let diff = run(&env, "diff", &env.run_ok(&["export"]).out);
    assert_eq!(diff.code, Some(0), "{diff:#?}");

    // A file that leaves the timing to the profile picks the new default up.
    let diff = run(&env, "diff --set=s", &provider);
    assert!(diff.out.contains("max_lifetime"), "{diff:#?}");
    env.stop().await;
}
