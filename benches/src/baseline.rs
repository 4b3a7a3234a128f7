//! Reads and writes beside those of another build.
//!
//! The builds take many short turns, so that a busy machine slows both alike.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;

use crate::cluster::{Cluster, System};
use crate::measure::{Sample, say};
use crate::sandbox::Sandbox;
use crate::{http_reads, reads, writes};

const TURN: Duration = Duration::from_millis(150);
const PAIRS: usize = 41;

/// Starts a cluster of this build and one of `program`, and prints the heading.
async fn start(program: &Path) -> anyhow::Result<[Cluster; 2]> {
    let mut other = Cluster::of_program(&|| Ok(Command::new(program)), &[])?;
    for member in &mut other.members {
        member.start();
    }
    let clusters = [Cluster::evermint(&[]).await?, other];
    for cluster in &clusters {
        cluster.settle().await?;
        cluster.prepare(256).await?;
    }
    say(format_args!(
        "\nRate / that of the baseline: median and quartiles of {PAIRS} pairs"
    ));
    Ok(clusters)
}

pub(crate) async fn run(baseline: Option<&Path>) -> anyhow::Result<()> {
    let clusters = start(baseline.context("name the other build with --baseline")?).await?;
    let mut leaders = Vec::new();
    for cluster in &clusters {
        let leader = cluster.settle().await?;
        Sandbox::create(cluster, 1).await?;
        leaders.push(http_reads::targets(cluster).await?.swap_remove(leader));
    }
    compare("HTTP reads, 64 clients", async |n| {
        leaders[n].rate(TURN).await
    })
    .await?;
    compare("bundle reads, 64 clients", async |n| {
        reads::reads(&leaders[n].url, 64, TURN).await
    })
    .await?;
    compare_writes(&clusters).await
}

pub(crate) async fn run_writes(program: &Path) -> anyhow::Result<()> {
    compare_writes(&start(program).await?).await
}

async fn compare_writes(clusters: &[Cluster; 2]) -> anyhow::Result<()> {
    for (name, clients) in [
        ("writes, 1 client", 1),
        ("writes, 64 clients", 64),
        ("writes, 256 clients", 256),
    ] {
        compare(name, async |n| {
            let (urls, cpu) = (clusters[n].urls(), || clusters[n].cpu());
            Ok(writes::writes(
                System::Evermint,
                &urls,
                cpu,
                writes::Load::Different,
                clients,
                TURN,
            )
            .await?
            .0)
        })
        .await?;
    }
    Ok(())
}

async fn compare(
    name: &str,
    turn: impl AsyncFn(usize) -> anyhow::Result<Sample>,
) -> anyhow::Result<()> {
    let mut ratios = Vec::new();
    for pair in 0..PAIRS {
        let mut rates = [0.0; 2];
        for n in [pair % 2, 1 - pair % 2] {
            rates[n] = turn(n).await?.per_second;
        }
        ratios.push(rates[0] / rates[1]);
    }
    ratios.sort_by(f64::total_cmp);
    let [low, median, high] = [1, 2, 3].map(|quarter| ratios[PAIRS * quarter / 4]);
    say(format_args!(
        "{name:<26} {median:.2}  ({low:.2} to {high:.2})"
    ));
    Ok(())
}
