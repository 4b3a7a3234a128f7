//! One agent for many sandboxes, beside an agent for one or the shared agent of another build.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use evermint_mocks::Api;
use evermint_proto::v1;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::Request;
use http_body_util::{BodyExt as _, Full};
use tokio::time::sleep;

use crate::calls::{Http, TOKEN, client};
use crate::cluster::{Cluster, evermint, free};
use crate::measure::{Sample, closed_loop, ms, say};
use crate::process::Process;

/// Sandboxes that call at a time.
const CALLERS: usize = 16;
/// Time for the reports of calls, before the memory is read.
const SETTLE: Duration = Duration::from_secs(3);
/// The time over which the idle CPU time is measured.
const IDLE: Duration = Duration::from_secs(15);

pub(crate) async fn run(step: Duration, rounds: usize, baseline: Option<&Path>) -> Result<()> {
    let api = Api::checking(Arc::new(|_| async { Ok(()) }.boxed())).await;
    let cluster = Cluster::evermint(&[]).await?;
    let url = api.url();
    done(
        &cluster,
        &format!(
            "provider create model --type openai --credential OPENAI_API_KEY={TOKEN} --config base_url={url}/v1"
        ),
    )?;
    done(
        &cluster,
        "inference set --provider model --model routed --no-check",
    )?;
    let login: serde_json::Value = serde_json::from_slice(&done(
        &cluster,
        "client create agents --agent --out secret -o json",
    )?)?;
    let id = login["client_id"].as_str().context("a client id")?;
    let mut secrets = create(&cluster, 0..CALLERS).await?;
    let options = format!("--all-sandboxes --client-id {id} --client-secret-file secret");
    let (process, shared) = serve(evermint()?, &cluster, &options, &secrets[0]).await?;
    let (peer_name, peer_program, peer_options) = match baseline {
        Some(program) => (
            "the baseline's shared agent",
            Command::new(program),
            options.as_str(),
        ),
        None => (
            "an agent for one sandbox (goal: 1.15)",
            evermint()?,
            "--sandbox task-0",
        ),
    };
    let (_peer, peer) = serve(peer_program, &cluster, peer_options, &secrets[0]).await?;
    let empty = process.memory()?;

    say(format_args!(
        "\nA shared agent (goal: 20 KiB for an idle sandbox) beside {peer_name}"
    ));
    say("sandboxes  KiB each  idle CPU  callers  shared p50    peer p50    / peer");
    for count in [1_000, 10_000] {
        secrets.extend(create(&cluster, secrets.len()..count).await?);
        call_from_each(shared, &secrets).await?;
        if baseline.is_some() {
            call_from_each(peer, &secrets).await?;
        }

        sleep(SETTLE).await;
        let (each, before) = (
            process.memory()?.saturating_sub(empty) / 1024 / count as u64,
            process.cpu()?,
        );
        sleep(IDLE).await;
        let idle = (process.cpu()? - before).div_duration_f64(IDLE) * 100.0;
        for callers in [1, CALLERS] {
            let (ours, theirs) =
                median_round([shared, peer], &secrets[..callers], step, rounds).await?;
            say(format_args!(
                "{count:>9}  {each:>8}  {idle:>6.1} %  {callers:>7}  {:>10}  {:>10}  {:>8.2}",
                ms(ours),
                ms(theirs),
                ours.div_duration_f64(theirs)
            ));
        }
    }
    Ok(())
}

/// Makes an agent follow all sandboxes.
async fn call_from_each(agent: SocketAddr, secrets: &[String]) -> Result<()> {
    let http = client();
    stream::iter(secrets)
        .map(|secret| call(&http, agent, secret))
        .buffer_unordered(CALLERS)
        .try_collect()
        .await
}

/// Measures two agents in turn, and returns their latencies in the round with the median ratio.
///
/// The speed of a shared machine drifts, so only measurements that follow each other directly are
/// comparable.
async fn median_round(
    [ours, theirs]: [SocketAddr; 2],
    secrets: &[String],
    step: Duration,
    rounds: usize,
) -> Result<(Duration, Duration)> {
    let mut pairs = Vec::new();
    for _ in 0..rounds {
        pairs.push((
            calls(ours, secrets, step).await?.p50,
            calls(theirs, secrets, step).await?.p50,
        ));
    }

    let ratio = |(ours, theirs): &(Duration, Duration)| ours.div_duration_f64(*theirs);
    pairs.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
    pairs
        .get(rounds / 2)
        .copied()
        .context("--rounds must be at least 1")
}

pub(crate) fn command(cluster: &Cluster, line: &str) -> Result<Command> {
    Ok(with_arguments(evermint()?, cluster, line))
}

fn with_arguments(mut command: Command, cluster: &Cluster, line: &str) -> Command {
    command
        .current_dir(cluster.dir())
        .args(["--gateway", &cluster.urls().join(",")])
        .args(line.split_whitespace());
    command
}

pub(crate) fn done(cluster: &Cluster, line: &str) -> Result<Vec<u8>> {
    let output = command(cluster, line)?.output()?;
    ensure!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

/// Starts an agent, and waits for its first answer.
async fn serve(
    program: Command,
    cluster: &Cluster,
    options: &str,
    secret: &str,
) -> Result<(Process, SocketAddr)> {
    let (address, http) = (free()?, client());
    let mut command = with_arguments(
        program,
        cluster,
        &format!("agent serve --listen {address} --local-listen 127.0.0.1:0 {options}"),
    );
    let process = Process::start(&mut command, &cluster.dir().join("agents.log"));
    let began = Instant::now();
    while let Err(error) = call(&http, address, secret).await {
        ensure!(began.elapsed() < IDLE, error);
        sleep(Duration::from_millis(50)).await;
    }
    Ok((process, address))
}

/// Creates sandboxes, and returns their secrets.
async fn create(cluster: &Cluster, numbers: std::ops::Range<usize>) -> Result<Vec<String>> {
    let sandboxes = SandboxesClient::new(cluster.members[0].connect().await?);
    let one = async |n| {
        let (mut sandboxes, name) = (sandboxes.clone(), format!("task-{n}"));
        sandboxes
            .create_sandbox(v1::CreateSandboxRequest {
                name: name.clone(),
                providers: vec!["model".to_owned()],
                ..Default::default()
            })
            .await?;
        let request = v1::IssueSandboxSecretRequest {
            sandbox: name,
            ..Default::default()
        };
        Ok(sandboxes
            .issue_sandbox_secret(request)
            .await?
            .into_inner()
            .secret)
    };
    stream::iter(numbers)
        .map(one)
        .buffered(64)
        .try_collect()
        .await
}

async fn calls(agent: SocketAddr, secrets: &[String], step: Duration) -> Result<Sample> {
    let workers = secrets.iter().map(|secret| (client(), secret.clone()));
    closed_loop(workers.collect(), step, move |(http, secret)| async move {
        call(&http, agent, &secret).await?;
        Ok((http, secret))
    })
    .await
}

async fn call(http: &Http<Full<Bytes>>, agent: SocketAddr, secret: &str) -> Result<()> {
    let request = Request::post(format!("http://{agent}/v1/chat/completions"))
        .header("authorization", format!("Bearer {secret}"));
    let (head, body) = http
        .request(request.body(Full::from(r#"{"messages":[]}"#))?)
        .await?
        .into_parts();
    let body = body.collect().await?.to_bytes();
    ensure!(head.status.is_success(), "{body:?}");
    Ok(())
}
