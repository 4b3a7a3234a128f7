//! Rules and the record of calls, from the operator's command to the API; and `agent run` with a
//! sandbox of its own.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use evermint_mocks::Recorder;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::test_env::{TestEnv, test_output};

/// A test environment with a provider `crm`, whose API answers everything. Returns the URL of the
/// API.
async fn test_env(endpoint: &str) -> (TestEnv, String) {
    let api = Recorder::start(r#"{"usage":{"prompt_tokens":11,"completion_tokens":5}}"#).await;
    let port = api.address().port();
    let env = TestEnv::start().await;
    let profile = format!(
        "id: crm\ncredentials: [{{name: key, env_vars: [CRM_KEY], auth_style: bearer}}]\n\
         endpoints: [{{host: 127.0.0.1, port: {port}, {endpoint}}}]\n\
         inference: [{{base_url: 'http://127.0.0.1:{port}/v1'}}]\n"
    );
    env.run_ok(&[
        "provider",
        "profile",
        "import",
        &env.write("crm.yaml", &profile),
    ]);
    env.run_ok(&[
        "provider",
        "create",
        "crm",
        "--type=crm",
        "--credential=CRM_KEY=the-live-key",
    ]);
    (env, format!("http://127.0.0.1:{port}"))
}

/// A command under an agent, which waits for the end of its input.
struct Program {
    process: Child,
    variables: BTreeMap<String, String>,
}

impl Program {
    fn start(env: &TestEnv, options: &[&str]) -> Self {
        let command = ["--", "sh", "-c", "env; echo; cat; exit 7"];
        let mut command = env.command(&[&["agent", "run"], options, &command].concat());
        let admin = env.path().join("admin");
        let header = format!("Bearer {}", std::fs::read_to_string(&admin).unwrap());
        command
            .env("OWN_HEADER", header)
            .env("OWN_FILE", admin)
            .env("OTHER", "stays")
            .stderr(test_output());
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = process.unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let lines = lines
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty());
        let variables = lines.filter_map(|line| {
            let (name, value) = line.split_once('=')?;
            Some((name.to_owned(), value.to_owned()))
        });
        Self {
            variables: variables.collect(),
            process,
        }
    }

    /// The status of a request with the placeholder.
    async fn call(&self, method: &str, url: String, body: Value) -> u16 {
        let proxy = reqwest::Proxy::all(&self.variables["HTTPS_PROXY"]).unwrap();
        let client = reqwest::Client::builder().proxy(proxy).build().unwrap();
        let request = client.request(method.parse().unwrap(), url);
        let request = request
            .bearer_auth(&self.variables["CRM_KEY"])
            .body(body.to_string());
        let answer = request.send().await.unwrap();
        let status = answer.status().as_u16();
        answer.bytes().await.unwrap();
        status
    }

    fn end(mut self) -> Option<i32> {
        self.process.wait().unwrap().code()
    }
}

fn sandboxes(env: &TestEnv) -> Vec<Value> {
    env.json(&["sandbox", "list"])["sandboxes"]
        .as_array()
        .unwrap()
        .clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_profile_and_attachment_bind_the_calls_of_a_task() {
    let (env, api) = test_env(
        "protocol: rest, access: read-write, deny_rules: [{method: GET, path: /admin/**}]",
    )
    .await;
    let options = [
        "--provider=crm",
        "--access=read-only",
        "--allow=POST /v1/chat/*",
        "--call-log=calls",
    ];
    let program = Program::start(&env, &options);
    let name = sandboxes(&env)[0]["name"].as_str().unwrap().to_owned();
    let calls = [
        ("GET", "/items?key=private", 200, ""),
        (
            "PUT",
            "/items",
            403,
            "attachment: access read-only, allow POST /v1/chat/*",
        ),
        ("GET", "/admin/keys", 403, "profile: deny GET /admin/**"),
        ("POST", "/v1/chat/completions", 200, ""),
    ];
    for (method, path, status, _) in calls {
        assert_eq!(
            program
                .call(method, format!("{api}{path}"), json!("private"))
                .await,
            status
        );
    }
    assert_eq!(program.end(), Some(7));

    let listed = env.json(&["sandbox", "calls", &name]);
    let written = std::fs::read_to_string(env.path().join("calls")).unwrap();
    let lines: Vec<Value> = written
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(
        (&listed["calls"], &listed["deleted"]),
        (&json!(lines), &json!(true))
    );
    assert_eq!(lines.len(), calls.len());
    for (line, (method, path, status, rule)) in lines.iter().zip(calls) {
        let found =
            ["sandbox", "provider", "method", "path", "status", "rule"].map(|key| &line[key]);
        let path = path.split('?').next();
        assert_eq!(
            json!(found),
            json!([name, "crm", method, path, status, rule])
        );
        assert!(
            line["time"].is_string() && line["generation"].is_u64(),
            "{line}"
        );
    }
    assert!(!written.contains("private") && !written.contains("the-live-key"));
    let totals = &listed["totals"][0];
    let found = json!([
        totals["calls"],
        totals["refused"],
        totals["usage"]["input_tokens"]
    ]);
    assert_eq!(found, json!([4, 2, 11]));
    let table = env.run_ok(&["sandbox", "calls", &name, "--limit=1"]).out;
    assert!(
        table.contains("11 in, 5 out") && !table.contains("/admin"),
        "{table}"
    );
    let elsewhere = env.run(&["--workspace=other", "sandbox", "calls", &name]);
    assert!(
        elsewhere.code != Some(0) && elsewhere.out.is_empty(),
        "{elsewhere:?}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_have_to_pass_the_rules_of_profile_and_attachment_and_are_recorded() {
    let (env, api) = test_env(
        "protocol: mcp, mcp: {allow_all_known_mcp_methods: true}, deny_rules: [{tool: read_secrets}]",
    )
    .await;
    env.run_ok(&["sandbox", "create", "box"]);
    env.run_ok(&[
        "sandbox",
        "attach",
        "box",
        "crm",
        "--allow-tool=read_*",
        "--deny-tool=*_mail",
    ]);
    let attachment = &sandboxes(&env)[0]["attachments"][0];
    assert_eq!(
        json!([attachment["rules"], attachment["deny_rules"]]),
        json!([["TOOL read_*"], ["TOOL *_mail"]])
    );

    let program = Program::start(&env, &["--sandbox=box"]);
    let tools = [
        ("read_note", 200),
        ("read_secrets", 403),
        ("read_mail", 403),
        ("delete_note", 403),
    ];
    for (tool, status) in tools {
        let call =
            json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool}});
        assert_eq!(
            program.call("POST", format!("{api}/mcp"), call).await,
            status,
            "{tool}"
        );
    }
    program.end();

    let listed = env.json(&["sandbox", "calls", "box"]);
    let calls = listed["calls"].as_array().unwrap().iter();
    let recorded = Vec::from_iter(calls.map(|call| json!([call["tool"], call["status"]])));
    assert_eq!(json!(recorded), json!(tools));
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_would_ignore_rules_gets_no_token() {
    let (env, api) = test_env("protocol: rest").await;
    env.run_ok(&["sandbox", "create", "box", "--provider=crm"]);
    let token = env.json(&["sandbox", "token", "box"])["token"]
        .as_str()
        .unwrap()
        .to_owned();
    let is_served = async || {
        let request = reqwest::Client::new().get(format!("{}/v1/token/crm", env.url));
        let by_http = request
            .bearer_auth(&token)
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        let bundle = env.run_ok(&["sandbox", "bundle", "box", "--reveal"]).out;
        [by_http, bundle].map(|answer| answer.contains("the-live-key"))
    };
    assert_eq!(is_served().await, [true; 2]);
    env.run_ok(&["sandbox", "attach", "box", "crm", "--deny=DELETE"]);
    assert_eq!(is_served().await, [false; 2]);

    let before = sandboxes(&env);
    assert_eq!(
        before[0]["attachments"][0]["deny_rules"],
        json!(["DELETE /**"])
    );
    for wrong in [
        "--access=readonly",
        "--deny=DELTE /a",
        "--allow=GET /a/../b",
        "--deny=TOOL crm:read_secrets",
    ] {
        assert_ne!(
            env.run(&["sandbox", "attach", "box", "crm", wrong]).code,
            Some(0),
            "{wrong}"
        );
    }
    env.run_ok(&["sandbox", "attach", "box", "crm"]);
    assert_eq!(sandboxes(&env), before);
    env.run_ok(&["sandbox", "attach", "box", "crm", "--deny=PUT /a"]);
    assert_eq!(is_served().await, [false; 2]);
    env.run_ok(&["sandbox", "attach", "box", "crm", "--access=full"]);
    assert_eq!(is_served().await, [true; 2]);

    env.run_ok(&[
        "inference",
        "set",
        "--provider=crm",
        "--model=small",
        "--limit-models",
    ]);
    assert_eq!(is_served().await, [false; 2]);
    let program = Program::start(&env, &["--sandbox=box"]);
    for (model, status) in [("small", 200), ("large", 403)] {
        let call = program.call(
            "POST",
            format!("{api}/v1/responses"),
            json!({"model": model}),
        );
        assert_eq!(call.await, status);
    }
    program.end();
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sandbox_of_a_command_ends_with_it_in_any_case() {
    let (env, _) = test_env("protocol: rest").await;
    for signal in [Signal::TERM, Signal::HUP] {
        let mut program = Program::start(&env, &["--provider=crm"]);
        assert!(sandboxes(&env)[0]["expires_at"].is_string());
        let variables = format!("{:?}", program.variables);
        for hidden in ["OWN_HEADER", "OWN_FILE", "EVERMINT_"] {
            assert!(!variables.contains(hidden), "{variables}");
        }
        assert_eq!(program.variables["OTHER"], "stays");
        let _input = program.process.stdin.take();
        kill_process(Pid::from_child(&program.process), signal).unwrap();
        assert_eq!(program.end(), Some(128 + signal.as_raw()));
        assert_eq!(sandboxes(&env), Vec::<Value>::new());
    }
    for wrong in [
        &["--provider=crm", "--provider=missing", "--", "true"][..],
        &["--provider=crm", "--", "no-such-program"],
        &["--provider=crm", "--call-log=missing/calls", "--", "true"],
        &["--provider=crm", "--sandbox=box", "--", "true"],
        &["--sandbox=box", "--access=read-only", "--", "true"],
        &["--", "true"],
    ] {
        let ran = env.run(&[&["agent", "run"], wrong].concat());
        assert!(matches!(ran.code, Some(1..=9)), "{wrong:?}: {ran:?}");
        assert_eq!(sandboxes(&env), Vec::<Value>::new(), "{wrong:?}");
    }
    let mut killed = Program::start(&env, &["--provider=crm", "--ttl=4s"]);
    killed.process.kill().unwrap();
    killed.end();
    env.run_until(&["sandbox", "list"], |ran| !ran.out.contains("run-"))
        .await;
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_protection_that_is_not_enforced_gives_a_warning() {
    let env = TestEnv::start().await;
    for (n, (fields, warned)) in [
        (
            "protocol: rest, access: read-only, enforcement: enforce",
            "",
        ),
        (
            "rules: [{allow: {method: GET, path: /a, query: {b: {any: [c, 1]}}}}]",
            "",
        ),
        ("access: read-only, enforcement: audit", "enforcement"),
        ("enforcement: enforce", "enforcement"),
        ("access: readonly", "access"),
        ("protocol: graphql, access: read-only", ""),
        (
            "protocol: mcp, rules: [{allow: {method: tools/call, tool: search}}]",
            "",
        ),
        ("protocol: mcp, rules: [{allow: {method: '*'}}]", "rules[0]"),
        ("protocol: mcp, access: read-only", "access"),
        (
            "protocol: json-rpc, rules: [{allow: {method: sum}}]",
            "rules",
        ),
        (
            "rules: [{allow: {method: GET, path: '/a/*'}}]",
            "write /a/{*}",
        ),
        ("rules: [{allow: {method: GET, path: '/a/{*}'}}]", ""),
        (
            "access: read-only, rules: [{allow: {method: POST, path: /a, command: SELECT}}]",
            "rules[0]",
        ),
        ("deny_rules: [{path: /a}]", "deny_rules[0]"),
        ("allowed_ips: [10.0.0.0/8]", "allowed_ips"),
    ]
    .into_iter()
    .enumerate()
    {
        let profile =
            format!("id: p{n}\nendpoints: [{{host: api.example, port: 443, {fields}}}]\n");
        let ran = env.run_ok(&[
            "provider",
            "profile",
            "import",
            &env.write("p.yaml", &profile),
        ]);
        let told = ran.out + &ran.err;
        assert_eq!(
            told.contains("endpoints[0]."),
            !warned.is_empty(),
            "{fields}: {told}"
        );
        assert!(told.contains(warned), "{fields}: {told}");
    }
    env.stop().await;
}
