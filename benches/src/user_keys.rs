//! Users who bring their own API keys: the time to store one beside a plain durable write, and its
//! memory beside that of an idle OAuth connection.

use std::time::{Duration, Instant};

use evermint_proto::v1;
use evermint_proto::v1::connectors_client::ConnectorsClient;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::sleep;
use tonic::transport::Channel;

use crate::cluster::Cluster;
use crate::connections::{self, each, memory, user};
use crate::measure::{ms, quantile, say};

const CONNECTOR: &str = "keys";
/// Keys that are stored at the same time while the connector is filled.
const CONCURRENCY: usize = 64;
/// Timed writes of each kind.
const SAMPLES: usize = 300;
/// How long the replicas get to settle before their memory is measured.
const REST: Duration = Duration::from_secs(5);

pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
    say(format_args!("\n{count} users with their own keys"));
    let cluster = Cluster::evermint(&[]).await?;
    let channel = cluster.members[0].connect().await?;
    let create = v1::CreateConnectorRequest {
        name: CONNECTOR.to_owned(),
        r#type: "openai".to_owned(),
        ..Default::default()
    };
    ConnectorsClient::new(channel.clone())
        .create_connector(create)
        .await?;

    let fill = stream::iter(0..count)
        .map(|n| set_key(channel.clone(), n, 0))
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>();
    let of_keys = growth(&cluster, count, fill).await?;
    time_writes(&cluster, &channel, count).await?;
    drop(cluster);

    // No grant is due, so the issuer's address is never used.
    let cluster = Cluster::evermint(&["--issuers-allow-loopback"]).await?;
    connections::register(&cluster, "http://127.0.0.1:1").await?;

    // Each write also leaves a log entry and an audit record, so the grants get one write each too.
    let channel = cluster.members[0].connect().await?;
    let fill = stream::iter(0..count)
        .map(|n| connections::import_batch(channel.clone(), n..n + 1, None))
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>();
    let of_grants = growth(&cluster, count, fill).await?;
    say(format_args!(
        "memory of each replica: {of_keys} KiB for a key, {of_grants} KiB for an idle OAuth connection"
    ));
    Ok(())
}

/// Stores a key of 100 bytes, which is also the length of the benchmarks' refresh tokens.
async fn set_key(channel: Channel, n: usize, version: usize) -> anyhow::Result<()> {
    let request = v1::SetUserKeyRequest {
        connector: CONNECTOR.to_owned(),
        user: user(n),
        key: format!("{n:09}-{version:090}"),
        ..Default::default()
    };
    ConnectorsClient::new(channel).set_user_key(request).await?;
    Ok(())
}

/// The memory that `fill` adds to each replica, divided by `count`.
async fn growth(
    cluster: &Cluster,
    count: usize,
    fill: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<String> {
    sleep(REST).await;
    let empty = memory(cluster)?;
    fill.await?;
    cluster.settle().await?;
    sleep(REST).await;
    Ok(each(&empty, &memory(cluster)?, count))
}

/// Alternates the three kinds of writes, so that they see the same disk.
async fn time_writes(cluster: &Cluster, channel: &Channel, count: usize) -> anyhow::Result<()> {
    cluster.prepare(1).await?;
    let (mut plain, mut new, mut replaced) = (Vec::new(), Vec::new(), Vec::new());
    for n in 0..SAMPLES {
        let started = Instant::now();
        cluster
            .system
            .write(channel.clone(), 0, u64::try_from(n)?)
            .await?;
        plain.push(started.elapsed());

        for (times, version) in [(&mut new, 0), (&mut replaced, 1)] {
            let started = Instant::now();
            set_key(channel.clone(), count + n, version).await?;
            times.push(started.elapsed());
        }
    }

    let write = quantile(&mut plain, 0.5);
    for (what, mut times) in [("a new key", new), ("a replaced key", replaced)] {
        let median = quantile(&mut times, 0.5);
        say(format_args!(
            "{what}: {} (p50), {} (p99); that is {:.1} durable writes of {}",
            ms(median),
            ms(quantile(&mut times, 0.99)),
            median.as_secs_f64() / write.as_secs_f64(),
            ms(write)
        ));
    }
    Ok(())
}
