//! `agent serve` with the variables of `agent env`.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{Place, Running, Variables, ends, text, through, variables};

impl Place {
    /// Creates a client, and returns the options with which an agent logs in as it.
    fn client(&self, name: &str, kind: &str) -> String {
        let created = self
            .env
            .json(&["client", "create", name, kind, "--out", name]);
        format!(
            "--client-id {} --client-secret-file {name}",
            created["client_id"].as_str().unwrap()
        )
    }

    /// Returns the agent and its URL, or what it says instead.
    fn serve(&self, options: &str) -> Result<(Running, String), String> {
        self.serve_at("127.0.0.1:0", options)
    }

    fn serve_at(&self, local: &str, options: &str) -> Result<(Running, String), String> {
        let mut command = self.env.command(&[
            "agent",
            "serve",
            "--listen=127.0.0.1:0",
            "--local-listen",
            local,
            "--log-format=json",
        ]);
        let mut agent = Running(
            command
                .args(options.split(' '))
                .stderr(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        let mut lines = BufReader::new(agent.0.stderr.take().unwrap())
            .lines()
            .map_while(Result::ok);
        let line = lines
            .find(|line| line.contains("agent started") || line.starts_with("error"))
            .unwrap();
        std::thread::spawn(|| lines.count());
        let started: Value = serde_json::from_str(&line).map_err(|_| line)?;
        Ok((
            agent,
            format!("http://{}", started["calls"].as_str().unwrap()),
        ))
    }

    /// Reads a bundle as the admin. `path` is below `/v1/sandboxes`.
    async fn bundle(&self, path: &str) -> Value {
        let request = direct().get(format!("{}/v1/sandboxes/{path}", self.env.url));
        let answer = request
            .bearer_auth(crate::test_env::ADMIN_TOKEN)
            .send()
            .await
            .unwrap();
        serde_json::from_str::<Value>(&answer.text().await.unwrap()).unwrap()["bundle"].take()
    }

    fn shared(&self) -> (Running, String) {
        self.serve(&format!(
            "--all-sandboxes {}",
            self.client("agents", "--agent")
        ))
        .unwrap()
    }

    fn env(&self, sandbox: &str, url: &str) -> Variables {
        variables(
            self.run_ok(&format!("agent env --sandbox {sandbox} --url {url}"))
                .out
                .lines()
                .map(str::to_owned),
        )
    }
}

fn secret(program: &Variables) -> String {
    reqwest::Url::parse(&program["HTTP_PROXY"])
        .unwrap()
        .password()
        .unwrap()
        .to_owned()
}

fn direct() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_keeps_serving_after_sighup() {
    let place = Place::start().await;
    let (mut agent, url) = place.shared();

    kill_process(Pid::from_child(&agent.0), Signal::HUP).unwrap();
    place.until_answer(&place.env("a", &url), "key-of-a").await;
    assert_eq!(agent.0.try_wait().unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_sandbox_has_its_own_tokens_rules_and_record() {
    let place = Place::start().await;
    place.run_ok("inference set --provider a --model m");
    place.run_ok("sandbox attach b b --deny GET");
    let (_agent, url) = place.shared();
    let (a, mut b) = (place.env("a", &url), place.env("b", &url));
    assert!(!format!("{a:?}").contains("key-of-a"));
    assert!(!place.until_answer(&a, "key-of-a").await.contains("proxy-"));
    place.until_answer(&b, "rule-refused").await;
    b.insert("CRM_KEY".to_owned(), a["CRM_KEY"].clone());
    place.until_answer(&b, "credential_unresolved").await;

    // All three calls use one connection.
    let model = direct()
        .post(format!("{}/chat/completions", a["OPENAI_BASE_URL"]))
        .body("{}");
    for (key, expected) in [
        (a["OPENAI_API_KEY"].as_str(), "key-of-a"),
        (&secret(&b), "no-route"),
        ("sk-1", "secret-missing"),
    ] {
        let sent = model.try_clone().unwrap().bearer_auth(key).send();
        let answer = text(sent.await.unwrap()).await;
        assert!(
            answer.contains(expected) && !answer.contains(key),
            "{answer}"
        );
    }
    assert_eq!(
        through(&a)
            .get(&place.env.url)
            .send()
            .await
            .unwrap()
            .headers()["x-evermint-reason"],
        "local-address"
    );
    let calls = place
        .env
        .run_until(&["sandbox", "calls", "a", "-o=json"], |ran| {
            ran.out.contains("/v1/chat")
        })
        .await;
    assert!(!calls.out.contains("rule-refused"));
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_secret_nor_an_agents_login_reads_a_token_alone() {
    let place = Place::start().await;
    let login = place.client("agents", "--agent");
    let (_agent, url) = place.serve(&format!("--all-sandboxes {login}")).unwrap();
    let (a, b) = (secret(&place.env("a", &url)), secret(&place.env("b", &url)));
    let (id, proof) = (
        login.split(' ').nth(1).unwrap(),
        std::fs::read_to_string(place.env.path().join("agents")).unwrap(),
    );
    for path in ["token/a", "sandboxes/a/bundle", "providers"] {
        let get = || direct().get(format!("{}/v1/{path}", place.env.url));
        let as_agent = || {
            get()
                .header("evermint-agent-id", id)
                .header("evermint-agent-proof", proof.trim())
        };
        for request in [
            get().bearer_auth(&a),
            get().basic_auth(id, Some(proof.trim())),
            as_agent(),
            as_agent().bearer_auth(&b),
        ] {
            let status = request.send().await.unwrap().status();
            assert!(
                [401, 403, 404].contains(&status.as_u16()),
                "{path}: {status}"
            );
        }
        let together = as_agent().bearer_auth(&a).send().await.unwrap().status();
        assert_eq!(together == 200, path.ends_with("bundle"), "{path}");
    }
    // The first has the operator's login.
    for options in [
        "--all-sandboxes",
        &format!("--all-sandboxes {}", place.client("reader", "--provider=a")),
    ] {
        assert!(
            place
                .serve(options)
                .err()
                .unwrap()
                .contains("credentials are refused")
        );
    }
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_secret_is_refused_with_the_cause() {
    let place = Place::start().await;
    let login = place.client("agents", "--agent");
    let (_agent, url) = place
        .serve(&format!("--sandbox a --require-secret {login}"))
        .unwrap();
    place.run_ok("--workspace other sandbox create a");
    let mut a = place.env("a", &url);
    place.until_answer(&a, "key-of-a").await;
    let proxy_of = |sandbox| place.env(sandbox, &url).remove("HTTP_PROXY").unwrap();
    for (proxy, cause) in [
        (url.clone(), "has no sandbox secret"),
        (
            proxy_of("a").replace("-1-", "-2-"),
            "not the secret of any sandbox",
        ),
        (proxy_of("b"), "another sandbox"),
        (proxy_of("a --workspace other"), "not in the workspace"),
    ] {
        a.insert("HTTP_PROXY".to_owned(), proxy);
        let answer = place.call(&a, "/").await;
        assert!(
            answer.status() == 407 && answer.headers().contains_key("proxy-authenticate"),
            "{cause}: {answer:?}"
        );
        assert!(answer.text().await.unwrap().contains(cause), "{cause}");
    }
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_ends_with_its_sandbox_a_revocation_or_the_agents_login() {
    let place = Place::start().await;
    let (_agent, url) = place.shared();
    let first = place.env("a", &url);
    place.run_ok("keys rotate-signing-key");
    assert_eq!(place.env("a", &url), first);
    for (sandbox, end, cause) in [
        ("a", "sandbox revoke a", "was revoked"),
        ("a", "keys rotate-signing-key --revoke", "not the secret"),
        ("a", "sandbox delete a", "was deleted"),
        ("b", "client delete agents", "credentials are refused"),
    ] {
        let program = place.env(sandbox, &url);
        let stream = place.call(&program, "/stream").await;
        place.run_ok(end);
        ends(stream, end).await;
        place.until_answer(&program, cause).await;
    }
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_takes_the_placeholders_of_agent_env() {
    let place = Place::start().await;
    place.run_ok("sandbox token a --out token");
    let (_agent, url) = place
        .serve("--sandbox a --sandbox-token-file token")
        .unwrap();
    let program = place.env("a --no-secret --admin-token-file token", &url);
    place.until_answer(&program, "key-of-a").await;
    let own = std::fs::read(place.env.path().join("evermint-agent/ca-cert.pem")).unwrap();
    assert!(
        std::fs::read(&program["SSL_CERT_FILE"])
            .unwrap()
            .ends_with(&own)
    );
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_ends_with_its_sandbox_is_on_record() {
    let place = Place::start().await;
    let (_agent, url) = place.shared();

    for (sandbox, end) in [("a", "sandbox delete a"), ("b", "sandbox revoke b")] {
        let stream = place.call(&place.env(sandbox, &url), "/stream").await;
        place.run_ok(end);
        ends(stream, end).await;
        place
            .env
            .run_until(&["sandbox", "calls", sandbox], |ran| {
                ran.out.contains("/stream")
            })
            .await;
    }
    assert!(
        !place.run_ok("audit -o json").out.contains("read-bundle"),
        "`agent env` reads no token"
    );
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_reports_only_with_a_genuine_key_of_its_workspace() {
    let place = Place::start().await;
    place.run_ok("--workspace other sandbox create a");
    let key_in = async |workspace: &str| {
        place
            .bundle(&format!("a/bundle?workspace={workspace}"))
            .await["report_key"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let own = key_in("default").await;
    let keys = [own.replace("/a/", "/b/"), own, key_in("other").await];
    let reports = keys.map(|key| serde_json::json!({"report_key": key}));

    for (name, kind, expected) in [
        ("agents", "--agent", r#""refused":[0,2]"#),
        ("reader", "--provider=a", "agent-refused"),
    ] {
        let client = place.env.json(&["client", "create", name, kind]);
        let request = direct()
            .post(format!("{}/v1/agents:checkIn", place.env.url))
            .header("evermint-agent-id", client["client_id"].as_str().unwrap())
            .header(
                "evermint-agent-proof",
                client["client_secret"].as_str().unwrap(),
            )
            .header("content-type", "application/json")
            .body(serde_json::json!({"reports": reports}).to_string());
        let answer = text(request.send().await.unwrap()).await;
        assert!(
            answer.replace([' ', '\n'], "").contains(expected),
            "{answer}"
        );
    }
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_outlives_a_retired_secret_only_if_the_agent_has_a_newer_one() {
    let place = Place::start().await;
    let (_agent, url) = place.shared();
    let program = place.env("a", &url);
    let mut stream = place.call(&program, "/stream").await;
    stream.chunk().await.unwrap();

    // The second rotation retires the first secret. The agent has reconnected when it knows the new
    // key.
    place.run_ok("client rotate agents --out second");
    std::fs::rename(
        place.env.path().join("second"),
        place.env.path().join("agents"),
    )
    .unwrap();
    place.run_ok("client rotate agents --out third");
    place.run_ok("provider update a --credential CRM_KEY=the-next-key");
    place.until_answer(&program, "the-next-key").await;
    let is_open = tokio::time::timeout(std::time::Duration::from_millis(100), stream.chunk())
        .await
        .is_err();
    assert!(is_open);

    place.run_ok("client rotate agents --grace 0 --out fourth");
    ends(stream, "the agent has no valid secret").await;
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_reaches_only_hosts_that_both_it_and_the_agent_allow() {
    let place = Place::start().await;
    let login = place.client("agents", "--agent");
    let (_agent, url) = place
        .serve(&format!(
            "--all-sandboxes --allow-local 127.0.0.1/32 --allow-host packages.invalid {login}"
        ))
        .unwrap();
    let api = place.api.trim_start_matches("http://");

    for (name, options, target, status) in [
        ("free", "--ttl 1h", api, 200),
        ("listed", &format!("--allow-host {api}"), api, 200),
        ("port", "--allow-host 127.0.0.1:1", api, 403),
        ("closed", "--allow-host none", api, 403),
        ("wider", "--allow-host 127.0.0.2", "127.0.0.2:1", 403),
        ("bound", "--allow-host none --provider a", api, 200),
    ] {
        place.run_ok(&format!("sandbox create {name} {options}"));
        let answer = through(&place.env(name, &url))
            .get(format!("http://{target}"))
            .send()
            .await;
        assert_eq!(answer.unwrap().status(), status, "{name}");
    }
    place
        .until_answer(&place.env("bound", &url), "key-of-a")
        .await;

    let empty = direct()
        .post(format!("{}/v1/sandboxes", place.env.url))
        .bearer_auth(crate::test_env::ADMIN_TOKEN)
        .header("content-type", "application/json")
        .body(r#"{"name": "empty", "allowed_hosts": []}"#);
    assert_eq!(empty.send().await.unwrap().status(), 400);

    // These are the fields from which earlier agents take a token.
    let credential = &place.bundle("bound/bundle").await["credentials"][0];
    assert!(
        credential["token"].is_null()
            && credential["restricted_token"].is_null()
            && credential["unavailable"].is_object()
    );
    place.env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_scrapes_a_shared_agent_by_host_name() {
    let place = Place::start().await;
    let local = evermint_ports::free_address();
    let _agent = place
        .serve_at(
            &local.to_string(),
            &format!(
                "--all-sandboxes --metrics {}",
                place.client("agents", "--agent")
            ),
        )
        .unwrap();

    let answer = direct()
        .get(format!("http://{local}/metrics"))
        .header("host", "agent-1:7481")
        .send()
        .await;
    assert!(
        answer
            .unwrap()
            .text()
            .await
            .unwrap()
            .contains("evermint_agent_sandboxes 0")
    );
    place.env.stop().await;
}

/// Python's and Go's clients show only the status line of a refused tunnel.
#[tokio::test(flavor = "multi_thread")]
async fn the_status_line_of_a_refused_tunnel_has_the_cause() {
    use std::io::Write as _;

    let place = Place::start().await;
    let (_agent, url) = place.shared();
    place.run_ok("sandbox create task --provider a --allow-host docs.example");
    let task = place.env("task", &url);
    let status_line = || {
        let mut stream = std::net::TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        let login = format!("proxy-authorization: Bearer {}", secret(&task));
        write!(
            stream,
            "CONNECT api.example:443 HTTP/1.1\r\n{login}\r\n\r\n"
        )
        .unwrap();
        BufReader::new(stream).lines().next().unwrap().unwrap()
    };

    let line = status_line();
    let start = "HTTP/1.1 403 Forbidden (evermint: api.example:443 is not among the allowed hosts";
    assert!(line.starts_with(start), "{line}");

    place.run_ok("sandbox delete task");
    place.until_answer(&task, "secret-refused").await;
    assert_eq!(
        status_line(),
        "HTTP/1.1 407 Proxy Authentication Required (evermint: the sandbox's secret is refused: \
         the token's sandbox has expired or was deleted)"
    );
    place.env.stop().await;
}
