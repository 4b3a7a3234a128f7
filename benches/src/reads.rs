//! Bundle reads per second, beside a bare tonic server with the same answer.

use std::time::Duration;

use evermint_proto::v1::bundles_client::BundlesClient;
use tonic::transport::Channel;

use crate::bare::Bare;
use crate::cluster::Cluster;
use crate::measure::{Sample, closed_loop, median, ms, say};
use crate::sandbox::{Sandbox, read};
use crate::writes::CLIENTS;

/// Connections that many clients share.
const CONNECTIONS: usize = 8;

pub(crate) async fn run(
    cluster: &Cluster,
    sandbox: &Sandbox,
    (step, rounds): (Duration, usize),
) -> anyhow::Result<()> {
    let bare = Bare::start(&sandbox.bundle, cluster.dir()).await?;
    say(format_args!(
        "\nBundle reads from one replica, {} bytes, beside a bare tonic server with the same answer",
        sandbox.bundle.len()
    ));
    say("clients  evermint/s      p50      p99   tonic/s      p50      p99   ratio");
    for clients in CLIENTS {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            theirs.push(reads(&bare.url, clients, step).await?);
            ours.push(reads(&cluster.members[0].url, clients, step).await?);
        }
        let (ours, theirs) = (median(ours), median(theirs));
        say(format_args!(
            "{clients:>7}  {:>10.0}  {:>7}  {:>7}  {:>8.0}  {:>7}  {:>7}  {:>5.2}",
            ours.per_second,
            ms(ours.p50),
            ms(ours.p99),
            theirs.per_second,
            ms(theirs.p50),
            ms(theirs.p99),
            ours.per_second / theirs.per_second
        ));
    }
    Ok(())
}

pub(crate) async fn reads(url: &str, clients: usize, step: Duration) -> anyhow::Result<Sample> {
    let mut channels = Vec::new();
    for _ in 0..clients.min(CONNECTIONS) {
        let endpoint = Channel::from_shared(url.to_owned())?.tcp_nodelay(true);
        channels.push(endpoint.connect().await?);
    }
    let workers = (0..clients).map(|n| BundlesClient::new(channels[n % channels.len()].clone()));
    closed_loop(workers.collect(), step, |mut client| async move {
        client.get_bundle(read()).await?;
        Ok(client)
    })
    .await
}
