//! The record of calls in a cluster, and an agent of the last release that meets rules.

use std::path::Path;
use std::time::Duration;

use axum::response::IntoResponse as _;
use evermint_harness::{Cli, Cluster, Options, Process, eventually, evermint};
use evermint_mocks::{Api, Recorder};
use evermint_ports::free_address;
use http::StatusCode;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value as Attribute;
use prost::Message as _;
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(30);

/// A command line that knows only replica `n`.
fn cli(binary: &Path, cluster: &Cluster, n: usize) -> Cli {
    Cli::of(binary)
        .with("EVERMINT_GATEWAY", cluster.url(n))
        .in_dir(cluster.logs())
}

fn run(cluster: &Cluster, n: usize, line: &str) -> Result<Value, String> {
    let ran = cli(evermint(), cluster, n).run(format!("{line} -o=json"));
    serde_json::from_str(&ran.out).map_err(|_| ran.err)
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
    let process = Process::spawn(&mut cli(binary, cluster, n).command(line), &log);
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
    // The statuses after which a client retries, by OTLP's specification.
    const BUSY: [u16; 4] = [504, 503, 502, 429];
    let collector = Recorder::responding(|_, earlier| {
        let status = BUSY.get(earlier).copied().unwrap_or(200);
        Some(StatusCode::from_u16(status).unwrap().into_response())
    })
    .await;
    let option = format!(" --call-log-endpoint={}", collector.url("/v1/logs"));
    let exported = || -> Vec<_> {
        let accepted = collector.received().into_iter().skip(BUSY.len());
        accepted
            .flat_map(|request| {
                ExportLogsServiceRequest::decode(request.body)
                    .unwrap()
                    .resource_logs
            })
            .flat_map(|resource| resource.scope_logs)
            .flat_map(|scope| scope.log_records)
            .collect()
    };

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
        let count = exported().len();
        (count == CALLS).then_some(()).ok_or(count.to_string())
    })
    .await;
    let record = exported().pop().unwrap();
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
        assert!(html.replace("<wbr>", "").contains(expected), "{html}");
    }

    // Only this replica got the reports.
    drop(agent);
    cluster.kill(0);
    let listed = has_all(&cluster, 1, CALLS).await;
    assert_eq!(listed["silent_replicas"].as_array().unwrap().len(), 1);
    cluster.start_one(0);
    has_all(&cluster, 0, CALLS).await;
}
