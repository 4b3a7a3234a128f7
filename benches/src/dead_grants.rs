//! The cost of reusable grants that their issuer keeps refusing, beside that of the same grants
//! while they were idle.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use evermint_proto::v1;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::connections::{each, import_users, memory, register_with_policy};
use crate::measure::say;

/// How long the replicas get to settle, and how long their CPU time is measured while no mint is
/// due.
const QUIET_TIME: Duration = Duration::from_secs(20);

/// How long the retries are counted after the last grant was first refused.
const RETRY_TIME: Duration = Duration::from_secs(1_200);

pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
    measure_idle(count).await?;
    measure_dead(count).await
}

async fn measure_idle(count: usize) -> anyhow::Result<()> {
    let (cluster, _) = start().await?;
    let empty = memory(&cluster)?;
    import_users(&cluster, 0..count, None).await?;
    cluster.settle().await?;
    sleep(QUIET_TIME).await;

    let cores = cores_during(&cluster, QUIET_TIME).await?;
    say(format_args!(
        "\n{count} idle grants: {:.1} % CPU for all replicas, {} KiB each",
        cores * 100.0,
        each(&empty, &memory(&cluster)?, count)
    ));
    Ok(())
}

async fn measure_dead(count: usize) -> anyhow::Result<()> {
    let (cluster, requests) = start().await?;
    let empty = memory(&cluster)?;

    // Grants that were last used long ago are all due for their keep-alive.
    let started = Instant::now();
    import_users(&cluster, 0..count, Some(1)).await?;
    while requests.load(Ordering::Relaxed) < count {
        sleep(Duration::from_secs(1)).await;
    }
    say(format_args!(
        "{count} grants were refused in {:.0?}",
        started.elapsed()
    ));

    let cores = cores_during(&cluster, RETRY_TIME).await?;
    let retries = requests.load(Ordering::Relaxed) - count;
    say(format_args!(
        "in the next {RETRY_TIME:?}: {:.2} retries per grant, {:.1} % CPU for all replicas, {} KiB each",
        retries as f64 / count as f64,
        cores * 100.0,
        each(&empty, &memory(&cluster)?, count)
    ));
    Ok(())
}

/// Starts a cluster with a connector whose issuer refuses everything. Returns the issuer's count of
/// requests too.
async fn start() -> anyhow::Result<(Cluster, Arc<AtomicUsize>)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("http://{}", listener.local_addr()?);
    let requests = Arc::<AtomicUsize>::default();
    let counter = Arc::clone(&requests);
    let refuse = move || {
        counter.fetch_add(1, Ordering::Relaxed);
        std::future::ready((StatusCode::BAD_REQUEST, r#"{"error":"invalid_grant"}"#))
    };
    let router = Router::new().route("/token", post(refuse));
    tokio::spawn(async move { axum::serve(listener, router).await });

    // Without the issuer's rate limit, only the pauses bound the retries.
    let flags = [
        "--issuers-allow-loopback",
        "--issuers-requests-per-minute=1000000",
    ];
    let cluster = Cluster::evermint(&flags).await?;
    let reusable = v1::ReplayPolicy {
        kind: v1::replay_policy::Kind::Safe.into(),
        grace_ms: 0,
    };
    register_with_policy(&cluster, &url, Some(reusable)).await?;
    Ok((cluster, requests))
}

/// The cores that all replicas use on average during the next `time`.
async fn cores_during(cluster: &Cluster, time: Duration) -> anyhow::Result<f64> {
    let before = cluster.cpu()?;
    sleep(time).await;
    Ok((cluster.cpu()? - before).as_secs_f64() / time.as_secs_f64())
}
