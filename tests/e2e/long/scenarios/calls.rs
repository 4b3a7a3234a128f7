//! The record of calls in a cluster, and an agent of the last release that meets rules.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use evermint_harness::{Cluster, Options, Process, eventually, evermint, release};
use evermint_mocks::Api;
use evermint_ports::free_address;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value as Attribute;
use prost::Message as _;
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(30);

/// A command that knows only replica `n`.
fn command(binary: &Path, cluster: &Cluster, n: usize, line: &str) -> Command {
    let mut command = Command::new(binary);
    let gateway = format!("http://127.0.0.1:{}", cluster.replica(n).api_port);
    command.env_clear().env("EVERMINT_GATEWAY", gateway);
    command.args(line.split(' ')).current_dir(cluster.logs());
    command
}

fn run(cluster: &Cluster, n: usize, line: &str) -> Result<Value, String> {
    let output = command(evermint(), cluster, n, line)
        .arg("-o=json")
        .output()
        .unwrap();
    let failed = |_| String::from_utf8_lossy(&output.stderr).into_owned();
    serde_json::from_slice(&output.stdout).map_err(failed)
}

/// A cluster with a sandbox `box` that has a route to `api`.
async fn start(api: &Api) -> Cluster {
    api.accept(&["the-live-key"]);
    let cluster = Cluster::start(Options {
        // The console is used without a session, and the renewal of a sandbox's token would be an
        // entry in the log.
        login: false,
        ..Options::default()
    })
    .await;
    let url = api.url();
    for line in [
        &format!(
            "provider create models --type=openai --credential=OPENAI_API_KEY=the-live-key --config=OPENAI_BASE_URL={url}/v1"
        ),
        "inference set --provider=models --model=small --no-check",
        "sandbox create box --provider=models",
    ] {
        run(&cluster, 0, line).unwrap();
    }
    cluster
}

/// Starts an agent at replica `n`. Returns its URL for calls.
async fn agent(binary: &Path, cluster: &Cluster, n: usize, more: &str) -> (Process, String) {
    let (address, local) = (free_address(), free_address());
    let line = format!("agent serve --sandbox=box --listen={address} --local-listen={local}{more}");
    let log = cluster.logs().join("agent.log");
    let process = Process::spawn(&mut command(binary, cluster, n, &line), &log);
    eventually("the agent is ready", BOUND, async || {
        let answer = reqwest::get(format!("http://{local}/readyz")).await;
        answer
            .and_then(|a| a.error_for_status())
            .map_err(|e| e.to_string())
    })
    .await;
    (process, format!("http://{address}/v1/chat/completions"))
}

async fn call(url: &str) -> (u16, String) {
    let answer = reqwest::Client::new()
        .post(url)
        .body("{}")
        .send()
        .await
        .unwrap();
    (answer.status().as_u16(), answer.text().await.unwrap())
}

async fn has_all(cluster: &Cluster, n: usize, calls: usize) -> Value {
    eventually("a replica has all calls", BOUND, async || {
        let listed = run(cluster, n, "sandbox calls box")?;
        if listed["totals"][0]["calls"] == calls {
            Ok(listed)
        } else {
            Err(listed["totals"].to_string())
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_listed_by_each_replica_and_cost_no_log_entry() {
    const CALLS: usize = 300;
    let exported = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&exported);
    // The statuses after which a client retries, by OTLP's specification.
    let busy = Arc::new(Mutex::new(vec![429, 502, 503, 504]));
    let collect = move |body: Bytes| {
        if let Some(status) = busy.lock().unwrap().pop() {
            return std::future::ready(http::StatusCode::from_u16(status).unwrap());
        }
        let request = ExportLogsServiceRequest::decode(body).unwrap();
        let scopes = request.resource_logs.into_iter().flat_map(|r| r.scope_logs);
        received
            .lock()
            .unwrap()
            .extend(scopes.flat_map(|s| s.log_records));
        std::future::ready(http::StatusCode::OK)
    };
    let collector = axum::Router::new().route("/v1/logs", axum::routing::post(collect));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let option = format!(
        " --call-log-endpoint=http://{}/v1/logs",
        listener.local_addr().unwrap()
    );
    tokio::spawn(axum::serve(listener, collector).into_future());

    let api = Api::start().await;
    let mut cluster = start(&api).await;
    let (agent, url) = agent(evermint(), &cluster, 0, &option).await;
    let before = cluster.caught_up().await;
    for _ in 0..CALLS {
        assert_eq!(call(&url).await.0, 200);
    }
    for n in 0..cluster.len() {
        let listed = has_all(&cluster, n, CALLS).await;
        assert_eq!(listed["calls"].as_array().unwrap().len(), 200);
        assert_eq!(listed["totals"][0]["usage"]["output_tokens"], CALLS);
    }
    assert_eq!(cluster.caught_up().await, before);

    eventually("the collector has all calls", BOUND, async || {
        let count = exported.lock().unwrap().len();
        (count == CALLS).then_some(()).ok_or(count.to_string())
    })
    .await;
    let record = exported.lock().unwrap().pop().unwrap();
    let attribute = |key: &str| {
        record
            .attributes
            .iter()
            .find(|a| a.key == key)?
            .value
            .clone()?
            .value
    };
    assert_eq!(
        attribute("sandbox"),
        Some(Attribute::StringValue("box".to_owned()))
    );
    assert_eq!(
        attribute("gen_ai.usage.input_tokens"),
        Some(Attribute::IntValue(1))
    );

    let console = format!("http://localhost:{}", cluster.replica(1).admin_port);
    for (page, expected) in [
        ("/sandboxes", "sandbox=box"),
        (
            "/calls?workspace=default&sandbox=box",
            "/v1/chat/completions",
        ),
    ] {
        let html = reqwest::get(format!("{console}{page}"))
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        assert!(html.contains(expected), "{html}");
    }

    // Only this replica got the reports.
    drop(agent);
    cluster.kill(0);
    let listed = has_all(&cluster, 1, CALLS).await;
    assert_eq!(listed["silent_replicas"].as_array().unwrap().len(), 1);
    cluster.start_one(0);
    has_all(&cluster, 0, CALLS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_of_the_last_release_gets_no_token_that_has_rules() {
    let api = Api::start().await;
    let old = release("8c0609e");
    let cluster = start(&api).await;
    let (_agent, url) = agent(&old, &cluster, 0, "").await;
    assert_eq!(call(&url).await.0, 200);
    run(&cluster, 0, "sandbox attach box models --access=read-only").unwrap();
    eventually(
        "the agent says why it has no token",
        BOUND,
        async || match call(&url).await {
            (503, said) if said.contains("has rules") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )
    .await;
}
