//! Replicated durable writes per second, beside etcd, and beside a bare tonic server that stores
//! nothing.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use tonic::transport::Channel;

use crate::bare::Bare;
use crate::cluster::{Cluster, MEMBERS, System, VALUE_BYTES};
use crate::measure::{Sample, closed_loop, median, ms, say};

/// Numbers of clients.
pub(crate) const CLIENTS: [usize; 3] = [1, 64, 256];
/// Connections that many clients share, to each member.
const CONNECTIONS: usize = 3;

/// What the clients write.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    /// Each client writes ever new values to its own key.
    Different,
    /// All clients write the same value to one key, like copies of one provisioning script.
    Identical,
}

/// A sample, and the CPU time of all members for one write.
type Cost = (Sample, Duration);

pub(crate) async fn run(
    evermint: &Cluster,
    etcd: Option<&Cluster>,
    (step, rounds): (Duration, usize),
) -> anyhow::Result<()> {
    say(format_args!(
        "\nWrites of {VALUE_BYTES} bytes to three members, acknowledged when a majority has synced them"
    ));
    say(
        "clients  evermint/s      p50      p99  CPU/write    etcd/s      p50      p99  CPU/write  ratio  bare tonic/s  CPU/write  bare/etcd",
    );
    let bare = Bare::start(&Bytes::new(), evermint.dir()).await?;
    let bare_urls = vec![bare.url.clone(); MEMBERS];
    let of_cluster = async |cluster: &Cluster, load, clients| {
        let cpu = || cluster.cpu();
        writes(cluster.system, &cluster.urls(), cpu, load, clients, step).await
    };
    for clients in CLIENTS {
        let (mut ours, mut theirs, mut limit) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..rounds {
            ours.push(of_cluster(evermint, Load::Different, clients).await?);
            if let Some(etcd) = etcd {
                theirs.push(of_cluster(etcd, Load::Different, clients).await?);
                let cpu = || bare.process.cpu();
                limit.push(
                    writes(
                        System::Evermint,
                        &bare_urls,
                        cpu,
                        Load::Different,
                        clients,
                        step,
                    )
                    .await?,
                );
            }
        }
        let ours = middle(ours);
        let row = format!("{clients:>7}  {}", columns(ours));
        if theirs.is_empty() {
            say(row);
            continue;
        }
        let theirs = middle(theirs);
        let ratio = ours.0.per_second / theirs.0.per_second;
        let (limit, cpu) = middle(limit);
        say(format_args!(
            "{row}  {}  {ratio:>5.2}  {:>12.0}  {:>9}  {:>9.2}",
            columns(theirs),
            limit.per_second,
            ms(cpu),
            limit.per_second / theirs.0.per_second
        ));
    }

    say("\nHand-overs for each write of one client, without those of idle clusters");
    for (name, cluster) in [("evermint", Some(evermint)), ("etcd", etcd)] {
        let Some(cluster) = cluster else { continue };
        let idle = hand_overs(cluster)?;
        tokio::time::sleep(step).await;
        let before = hand_overs(cluster)?;
        let (sample, _) = of_cluster(cluster, Load::Different, 1).await?;
        let after = hand_overs(cluster)?;
        let writes = sample.per_second * step.as_secs_f64();
        let [switches, segments] = [0, 1].map(|n| {
            let background = before[n].saturating_sub(idle[n]);
            after[n].saturating_sub(before[n] + background) as f64 / writes
        });
        say(format_args!(
            "{name:>8}: {switches:.0} context switches, {segments:.1} TCP segments"
        ));
    }

    say("\nIdentical updates of one provider, beside different ones");
    say("clients  different/s  identical/s  ratio");
    for clients in CLIENTS {
        let mut different = Vec::new();
        let mut identical = Vec::new();
        for _ in 0..rounds {
            different.push(of_cluster(evermint, Load::Different, clients).await?);
            identical.push(of_cluster(evermint, Load::Identical, clients).await?);
        }

        let [different, identical] = [different, identical].map(|costs| middle(costs).0.per_second);
        let ratio = identical / different;
        say(format_args!(
            "{clients:>7}  {different:>11.0}  {identical:>11.0}  {ratio:>5.2}"
        ));
    }
    Ok(())
}

/// The context switches of all members so far, and the TCP segments that were sent.
fn hand_overs(cluster: &Cluster) -> anyhow::Result<[u64; 2]> {
    let mut switches = 0;
    for process in cluster
        .members
        .iter()
        .filter_map(|member| member.process.as_ref())
    {
        switches += process.context_switches()?;
    }

    // Each protocol has a line with names, and then one with values.
    let counters = std::fs::read_to_string("/proc/net/snmp")?;
    let mut lines = counters.lines().filter(|line| line.starts_with("Tcp:"));
    let (names, values) = lines.next().zip(lines.next()).unwrap_or_default();
    let (_, segments) = names
        .split(' ')
        .zip(values.split(' '))
        .find(|(name, _)| *name == "OutSegs")
        .context("the kernel does not count TCP segments")?;
    Ok([switches, segments.parse()?])
}

fn columns((sample, cpu): Cost) -> String {
    let (rate, p50, p99) = (sample.per_second, ms(sample.p50), ms(sample.p99));
    format!("{rate:>10.0}  {p50:>7}  {p99:>7}  {:>9}", ms(cpu))
}

/// The sample with the median rate, and the median cost.
fn middle(costs: Vec<Cost>) -> Cost {
    let (samples, mut cpu): (Vec<_>, Vec<_>) = costs.into_iter().unzip();
    cpu.sort_unstable();
    (median(samples), cpu[cpu.len() / 2])
}

/// Each client writes again and again, to each member in turn. A single client with one member
/// would measure whether that member is the leader.
pub(crate) async fn writes(
    system: System,
    urls: &[String],
    cpu: impl Fn() -> anyhow::Result<Duration>,
    load: Load,
    clients: usize,
    step: Duration,
) -> anyhow::Result<Cost> {
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS {
        for url in urls {
            channels.push(
                Channel::from_shared(url.clone())?
                    .tcp_nodelay(true)
                    .connect()
                    .await?,
            );
        }
    }
    let channels = Arc::new(channels);
    let workers = (0..clients).map(|n| (n, 0));
    let before = cpu()?;
    let sample = closed_loop(workers.collect(), step, move |(n, count): (usize, u64)| {
        let member = channels[(n + count as usize) % channels.len()].clone();
        async move {
            match load {
                Load::Different => system.write(member, n, count).await?,
                Load::Identical => system.write(member, 0, 0).await?,
            }
            Ok((n, count + 1))
        }
    })
    .await?;
    let writes = sample.per_second * step.as_secs_f64();
    let cpu = (cpu()? - before).div_f64(writes.max(1.0));
    Ok((sample, cpu))
}
