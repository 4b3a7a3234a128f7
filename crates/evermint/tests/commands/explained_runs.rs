//! What `agent run` tells its user: the decisions with `-v`, and the last lines of a failed run.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, Uri};
use evermint_harness::CommandResult;
use evermint_mocks::serve;

use crate::test_env::TestEnv;

const LIVE_KEY: &str = "the-live-key";
/// The program's calls go to loopback, which it would reach without the proxy.
const CURL: &str = r#"curl -sSf --noproxy '' -x "$HTTPS_PROXY""#;
const WITH_KEY: &str = r#"-H "authorization: Bearer $CRM_KEY""#;

/// A replica with the provider `crm`, whose API responds with the status in a request's
/// header `x-status`, or else in its path.
struct Crm {
    env: TestEnv,
    host: String,
}

impl Crm {
    async fn start() -> Self {
        Self::start_in(TestEnv::start().await).await
    }

    async fn start_in(env: TestEnv) -> Self {
        let respond = async |uri: Uri, headers: HeaderMap| {
            let header = headers.get("x-status").map(|value| value.to_str().unwrap());
            let status = header.unwrap_or(&uri.path()[1..]);
            status.parse().unwrap_or(StatusCode::OK)
        };
        let port = serve(Router::new().fallback(respond)).await.port();

        let profile = format!(
            "id: crm\ncredentials: [{{name: key, env_vars: [CRM_KEY], auth_style: bearer}}]\n\
             endpoints: [{{host: 127.0.0.1, port: {port}}}]\n\
             category: inference\n\
             inference: [{{base_url: 'http://127.0.0.1:{port}/v1'}}]\n"
        );
        env.run_ok(&[
            "provider",
            "profile",
            "import",
            &env.write("crm.yaml", &profile),
        ]);
        let key = format!("--credential=CRM_KEY={LIVE_KEY}");
        env.run_ok(&["provider", "create", "crm", "--type=crm", &key]);
        Self {
            env,
            host: format!("127.0.0.1:{port}"),
        }
    }

    /// Runs a shell script, in which `$API` is the URL of the API.
    fn run(&self, options: &[&str], script: &str) -> CommandResult {
        let cli = self.env.cli();
        let cli = cli
            .with("API", format!("http://{}", self.host))
            .with("CRM_KEY", "the-users-own-key")
            .with("OTHER_API_KEY", "the-users-other-key");
        cli.run(
            [&["agent", "run"], options, &["--", "sh", "-c", script]]
                .concat()
                .as_slice(),
        )
    }
}

/// The lines that the agent adds to a failed run.
fn last_lines(ran: &CommandResult) -> Vec<&str> {
    let lines = ran.err.lines();
    lines
        .filter_map(|line| line.strip_prefix("evermint: "))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn verbose_shows_the_names_of_variables_and_a_line_per_call_but_no_value() {
    let crm = Crm::start().await;
    crm.env.run_ok(&[
        "inference",
        "set",
        "--provider=crm",
        "--model=m-1",
        "--no-check",
    ]);
    let script = format!(
        r#"{CURL} {WITH_KEY} -H 'x-own: in-a-header' "$API/200?secret=in-the-query"
           {CURL} {WITH_KEY} -X DELETE $API/201
           curl -sSf $OPENAI_BASE_URL/chat/completions -d '{{"prompt": "in-the-body"}}'"#
    );
    let ran = crm
        .run(&["-v", "--provider=crm", "--deny=DELETE"], &script)
        .succeeds();

    let host = &crm.host;
    for (start, part) in [
        ("variables set: ".to_owned(), "HTTPS_PROXY"),
        ("variables set in place of yours: ".to_owned(), "CRM_KEY"),
        ("variables kept".to_owned(), "OTHER_API_KEY"),
        ("variables removed: ".to_owned(), "EVERMINT_GATEWAY"),
        (
            format!("GET {host}/200 -> 200: "),
            "provider crm; allowed by its rules",
        ),
        (
            format!("DELETE {host}/201 -> 403 rule-refused: "),
            "deny DELETE /**",
        ),
        (
            format!("POST {host}/v1/chat/completions -> 200: "),
            "route inference.local; model m-1",
        ),
    ] {
        let lines = Vec::from_iter(ran.err.lines().filter(|line| line.contains(&start)));
        assert!(
            matches!(lines[..], [line] if line.contains(part)),
            "{start}{part}\n{}",
            ran.err
        );
    }
    for value in [
        LIVE_KEY,
        "the-users-",
        "in-a-header",
        "in-the-query",
        "in-the-body",
    ] {
        assert!(!ran.err.contains(value), "{value}\n{}", ran.err);
    }
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_run_ends_with_what_the_agent_has_seen() {
    let crm = Crm::start().await;
    for (script, expected) in [
        ("exit 3".to_owned(), "no call reached the agent"),
        (
            format!("{CURL} {WITH_KEY} $API/401"),
            "--credential CRM_KEY=@FILE",
        ),
        (
            format!("{CURL} $API/401"),
            "the program has to send the value of CRM_KEY",
        ),
        (
            format!("{CURL} {WITH_KEY} $API/404"),
            "the API responded with status 404",
        ),
        (
            format!("{CURL} {WITH_KEY} $API/200; {CURL} {WITH_KEY} $API/429"),
            "the API responded with status 429",
        ),
        (
            format!("{CURL} {WITH_KEY} -X POST $API/405"),
            "the API responded with status 405",
        ),
        (
            format!(r#"{CURL} -H "x-key: $CRM_KEY" $API/200"#),
            "may not be sent in this part",
        ),
        (
            format!(
                "{CURL} --cacert /dev/null --capath /nowhere https://{}/200",
                crm.host
            ),
            "does not trust the agent's CA",
        ),
    ] {
        let ran = crm.run(&["--provider=crm"], &script);
        assert!(
            matches!(last_lines(&ran)[..], [line] if line.contains(expected)),
            "{script}\n{}",
            ran.err
        );
    }

    // The agent has nothing to add to a success, or to a failure after calls that have worked.
    for script in [
        format!("{CURL} {WITH_KEY} $API/404; true"),
        format!("{CURL} {WITH_KEY} $API/200; exit 3"),
        format!("{CURL} {WITH_KEY} $API/429; {CURL} {WITH_KEY} $API/200; exit 3"),
        format!("{CURL} {WITH_KEY} $API/404; {CURL} {WITH_KEY} $API/200; exit 3"),
        format!("{CURL} $API/401; {CURL} {WITH_KEY} $API/200; exit 3"),
        format!("{CURL} {WITH_KEY} $API/401; {CURL} {WITH_KEY} $API/200; exit 3"),
        format!(r#"{CURL} -H "x-key: $CRM_KEY" $API/200; {CURL} {WITH_KEY} $API/200; exit 3"#),
        format!("{CURL} {WITH_KEY} $API/405"),
        format!("{CURL} {WITH_KEY} -H 'x-status: 404' $API/.well-known/openid-configuration"),
        format!("{CURL} --proxytunnel {WITH_KEY} $API/200; exit 3"),
    ] {
        assert_eq!(
            last_lines(&crm.run(&["--provider=crm"], &script)),
            [""; 0],
            "{script}"
        );
    }

    let everything = format!(
        r#"{CURL} {WITH_KEY} $API/404; {CURL} {WITH_KEY} $API/401; {CURL} {WITH_KEY} -X PUT $API/200
           {CURL} -H "x-key: $CRM_KEY" $API/200"#
    );
    let ran = crm.run(&["--provider=crm", "--access=read-only"], &everything);
    assert_eq!(
        (ran.code, last_lines(&ran).len()),
        (Some(22), 3),
        "{}",
        ran.err
    );
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_option_that_a_failed_run_names_allows_the_refused_call() {
    let crm = Crm::start().await;
    let call = r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"send"}}"#;
    let script = format!("{CURL} {WITH_KEY} -H 'x-status: 201' --json '{call}' $API/mcp");

    for (rule, option, value) in [
        ("--access=read-only", "--allow", "crm:POST /mcp"),
        ("--allow-tool=read_*", "--allow-tool", "crm:send"),
    ] {
        let refused = crm.run(&["--provider=crm", rule], &script);
        let remedy = last_lines(&refused)[0].replace('\'', "");
        assert!(
            remedy.ends_with(&format!("add {option} {value}")),
            "{remedy}"
        );
        crm.run(&["--provider=crm", rule, option, value], &script)
            .succeeds();
    }

    crm.env.run_ok(&["sandbox", "create", "box"]);
    crm.env
        .run_ok(&["sandbox", "attach", "box", "crm", "--deny=POST"]);
    crm.run(&["--sandbox=box"], &script).fails_with(
        22,
        "remove --deny 'POST /**' in `evermint sandbox attach box crm",
    );
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_sandbox_ends_the_run_with_the_clusters_reason() {
    let env = TestEnv::start().await;
    env.cli()
        .run("agent run --sandbox=nowhere --ready-timeout=4s -- true")
        .fails_with(1, "error: sandbox nowhere not found");

    env.run_ok(&["sandbox", "create", "box"]);
    env.run_ok(&["sandbox", "token", "box", "--out=token"]);
    env.run_ok(&["sandbox", "revoke", "box"]);
    let token = std::fs::read_to_string(env.path().join("token")).unwrap();
    let refused = env
        .cli()
        .with("EVERMINT_SANDBOX_TOKEN", token.trim())
        .run("agent run --sandbox=box -- true")
        .fails_with(1, "get a new token with");
    assert!(!refused.err.contains("waiting"), "{refused:#?}");

    env.run(&["sandbox", "calls", "nowhere"])
        .fails_with(1, "has no call on record since");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_learns_of_a_missing_sandbox_and_can_still_create_it() {
    use std::io::{BufRead as _, BufReader};

    let env = TestEnv::start().await;
    let mut run = env.cli().command("agent run --sandbox=late -- true");
    let run = run
        .stdin(std::process::Stdio::null())
        .stderr(std::process::Stdio::piped());
    let mut run = run.spawn().unwrap();

    let mut lines = BufReader::new(run.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let notice = lines.find(|line| line.contains("waiting for that to change"));
    assert!(notice.unwrap().contains("sandbox late not found"));
    env.run_ok(&["sandbox", "create", "late"]);

    let rest = Vec::from_iter(lines);
    assert!(run.wait().unwrap().success(), "{rest:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_in_the_env_file_that_the_agent_hides_is_reported_without_its_value() {
    let crm = Crm::start().await;
    crm.env.write(
        ".env",
        "# HTTP_PROXY=commented\nexport HTTPS_PROXY='from-the-file'\nNO_PROXY=\nOWN=1\n",
    );

    let ran = crm.run(&["--provider=crm"], "true").succeeds();
    assert!(
        ran.err.contains("hide HTTPS_PROXY in ./.env"),
        "{}",
        ran.err
    );
    assert!(!ran.err.contains("from-the-file"), "{}", ran.err);
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_with_a_refused_key_ends_with_the_remedy_of_explain() {
    let crm = Crm::start().await;
    crm.env.write("key", LIVE_KEY);
    for line in [
        "provider create dated --type=crm --credential=CRM_KEY=@key --credential-expires-at=CRM_KEY=+9h",
        "sandbox create renamed",
        "sandbox attach renamed crm --variable=CRM_KEY=SECOND_KEY",
        "connector create own --type=crm",
        "connector set-key own --user=ann --key=@key",
    ] {
        crm.env.cli().run(line).succeeds();
    }

    for (options, variable, explain, step) in [
        (
            &["--sandbox=renamed"][..],
            "SECOND_KEY",
            &["explain", "crm"][..],
            "update crm --credential CRM_KEY=@FILE",
        ),
        (
            &["--provider=dated"],
            "CRM_KEY",
            &["explain", "dated"],
            "update dated --credential CRM_KEY=@FILE",
        ),
        (
            &["--provider=own", "--user=ann"],
            "CRM_KEY",
            &["explain", "own", "--user=ann"],
            "ask the user for a new one",
        ),
    ] {
        let script = format!(r#"{CURL} -H "authorization: Bearer ${variable}" $API/401"#);
        let ran = crm.run(options, &script);

        let (_, remedy) = last_lines(&ran)[0].split_once("; ").unwrap();
        assert!(remedy.contains(step), "{remedy}");

        // Only `explain` ends its command with the path of the operator's token.
        let remedy = remedy.trim_end_matches('`');
        crm.env
            .run_until(explain, |explained| explained.out.contains(remedy))
            .await;
    }

    for command in ["explain own", "doctor"] {
        let shown = crm.env.cli().run(command).succeeds().out;
        assert!(
            shown.contains("refuses the keys of 1 of 1 users"),
            "{shown}"
        );
        assert!(!shown.contains("no user of this connector has"), "{shown}");
    }
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_table_of_calls_does_not_give_an_allow_rule_as_the_reason_for_a_refusal() {
    let crm = Crm::start().await;
    crm.env.run_ok(&["sandbox", "create", "box"]);
    crm.env
        .run_ok(&["sandbox", "attach", "box", "crm", "--allow=GET /200"]);
    crm.run(&["--sandbox=box"], &format!("{CURL} {WITH_KEY} $API/201"));

    let table = crm.env.run_ok(&["sandbox", "calls", "box"]).out;
    assert!(
        table.contains("attachment: not covered by allow GET /200"),
        "{table}"
    );
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_with_a_refused_key_says_that_its_command_is_failing_and_explain_says_why() {
    let env = TestEnv::start_without_auth(|dir, settings| {
        let key = dir.join("vault-key");
        std::fs::write(&key, LIVE_KEY).unwrap();
        let line = serde_json::json!({"command": ["/bin/cat", key]});
        let line = serde_json::from_value(line).unwrap();
        settings.exec_commands.insert("vault".to_owned(), line);
    });
    let crm = Crm::start_in(env.await).await;
    let create = "provider create read --type=crm --command=vault";
    crm.env.cli().run(create).succeeds();
    std::fs::remove_file(crm.env.path().join("vault-key")).unwrap();

    let ran = crm.run(&["--provider=read"], &format!("{CURL} {WITH_KEY} $API/401"));

    let [refusal] = last_lines(&ran)[..] else {
        panic!("{}", ran.err);
    };
    assert!(refusal.contains("its command is failing"), "{refusal}");
    // This line has the text that sandboxes can read.
    assert!(!refusal.contains("No such file"), "{refusal}");
    let explained = crm.env.run_ok(&["explain", "read"]).out;
    assert!(explained.contains("No such file"), "{explained}");
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_read_only_refuses_ends_with_read_code() {
    let crm = Crm::start().await;
    // Like git, the script first tries without a login, and fails with status 128.
    let fetch = format!(
        "{CURL} -A git/2.47 -H 'x-status: 401' $API/app.git/info/refs
         {CURL} -A git/2.47 {WITH_KEY} -H 'content-type: application/x-git-upload-pack-request' \
             -d 0000 $API/app.git/git-upload-pack || exit 128"
    );
    let refused = crm
        .run(&["--provider=crm", "--access=read-only"], &fetch)
        .fails_with(128, "the access level read-code allows it");
    assert!(
        matches!(last_lines(&refused)[..], [line] if line.ends_with("use --access crm:read-code")),
        "{}",
        refused.err
    );
    crm.run(&["--provider=crm", "--access=crm:read-code"], &fetch)
        .succeeds();

    for (path, is_named) in [
        ("app.git/info/lfs/objects/batch", true),
        ("graphql", true),
        ("app.git/git-receive-pack", false),
    ] {
        let script = format!("{CURL} {WITH_KEY} -d '{{}}' $API/{path}");
        let ran = crm.run(&["--provider=crm", "--access=read-only"], &script);
        let line = last_lines(&ran)[0];
        assert_eq!(line.contains("read-code"), is_named, "{line}");
    }
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rule_that_would_allow_graphql_comes_with_a_caution() {
    let crm = Crm::start().await;
    for (path, has_caution) in [("graphql", true), ("api/graphql", true), ("orders", false)] {
        let script = format!("{CURL} {WITH_KEY} -d '{{}}' $API/{path}");
        let ran = crm.run(&["--provider=crm", "--allow=GET /repos/**"], &script);
        let line = last_lines(&ran)[0];
        assert!(line.contains(&format!("'crm:POST /{path}'")), "{line}");
        assert_eq!(line.contains("every query"), has_caution, "{line}");
    }
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_url_of_a_local_server_without_tls_is_corrected_to_http() {
    let crm = Crm::start().await;
    let without_scheme = "inference set --provider=crm --model=m-1 --url=localhost:11434";
    let refused = crm.env.cli().run(without_scheme).err;
    assert!(refused.contains("http://localhost"), "{refused}");

    let route = format!(
        "inference set --provider=crm --model=m-1 --credential-key=CRM_KEY --url=https://{}/v1",
        crm.host
    );
    let mut set = crm.env.command(&Vec::from_iter(route.split(' ')));
    let checked = set.env_remove("EVERMINT_NO_CHECK").output().unwrap();

    let said = String::from_utf8_lossy(&checked.stderr);
    assert!(said.contains("use http:// in its URL"), "{said}");
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_provider_is_suggested_only_for_a_last_call_that_may_have_needed_it() {
    let crm = Crm::start().await;
    crm.env.run_ok(&["sandbox", "create", "empty"]);
    let other = crm.host.replace("127.0.0.1", "localhost");

    for (script, expected) in [
        (format!("{CURL} $API/401"), Some("got no token")),
        (
            format!("{CURL} --proxytunnel $API/401"),
            Some("if it needs one"),
        ),
        (format!("{CURL} $API/200; exit 3"), None),
        (format!("{CURL} $API/404"), None),
        (
            format!("{CURL} --proxytunnel $API/200; {CURL} http://{other}/404"),
            None,
        ),
    ] {
        let ran = crm.run(
            &["--sandbox=empty", "--allow-local=127.0.0.1,localhost"],
            &script,
        );
        let lines = last_lines(&ran);
        let suggestion = lines.iter().find(|line| line.contains("attach empty crm"));
        assert_eq!(
            suggestion.is_some(),
            expected.is_some(),
            "{script}: {lines:?}"
        );
        assert!(
            suggestion
                .zip(expected)
                .is_none_or(|(line, part)| line.contains(part))
        );
    }
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_credential_is_named_only_if_the_api_has_then_refused_the_call() {
    let crm = Crm::start().await;
    for (status, count) in [(401, 1), (200, 0)] {
        let script = format!("{CURL} -H 'authorization: Bearer second' $API/{status}; exit 3");
        let ran = crm.run(
            &["--provider=crm", "--allow-host=packages.example"],
            &script,
        );

        let lines = last_lines(&ran);
        assert_eq!(lines.len(), count, "{lines:?}");
        assert!(
            lines
                .iter()
                .all(|line| line.contains("the agent removed a credential"))
        );
    }
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_run_adds_only_json_to_a_json_log() {
    let crm = Crm::start().await;
    crm.env
        .run_ok(&["sandbox", "create", "box", "--provider=crm"]);

    for (script, expected) in [
        ("exit 3".to_owned(), "no call reached the agent"),
        (format!("{CURL} {WITH_KEY} $API/404 2>&1"), "status 404"),
        (
            format!("{CURL} http://localhost:9 2>&1"),
            "--allow-local localhost:9",
        ),
    ] {
        for filter in ["--log-filter=warn", "--log-filter=error"] {
            let ran = crm.run(&["--sandbox=box", "--log-format=json", filter], &script);
            for line in ran.err.lines() {
                let parsed = serde_json::from_str::<serde_json::Value>(line);
                assert!(parsed.is_ok(), "{line}");
            }
            assert!(ran.err.contains(expected), "{filter}: {}", ran.err);
        }
    }
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_without_a_route_does_not_suggest_changing_its_temporary_sandbox() {
    let crm = Crm::start().await;
    let ran = crm.run(
        &["--provider=crm"],
        &format!("{CURL} -d {{}} http://inference.local/v1/messages"),
    );

    let line = last_lines(&ran)[0];
    assert!(line.ends_with("with --provider PROVIDER"), "{line}");
    crm.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_endpoint_that_does_not_exist_is_named_with_the_command_that_changes_it() {
    let env = TestEnv::start().await;
    let token_url = format!("http://{}/token", serve(Router::new()).await);
    let created = env.cli().run(&*format!(
        "provider create crm --type generic-oauth2 --credential-key T --token-url {token_url} \
         --config client_id=a --credential client_secret=b"
    ));

    assert!(created.err.contains(&token_url), "{created:#?}");
    assert!(created.err.contains("--token-url URL"), "{created:#?}");
    assert!(!created.err.contains("replaces a secret"), "{created:#?}");
    env.stop().await;
}
