//! The time of `refresh status` and `doctor` with many credentials.

use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::Instant;

use crate::cluster::{Cluster, evermint, free};
use crate::credentials::{Population, restore, start};
use crate::measure::say;

const COMMANDS: [&str; 4] = [
    "provider refresh status",
    "provider refresh status -o json",
    "provider refresh status --problems",
    "doctor",
];

/// Compares each command at `count` credentials with itself at a tenth of them.
pub(crate) async fn run(count: usize, rounds: usize) -> anyhow::Result<()> {
    let (small, large) = (
        times(count / 10, rounds).await?,
        times(count, rounds).await?,
    );
    say(format_args!(
        "\n{:<36}{:>10}{count:>10}  ratio",
        "credentials",
        count / 10
    ));
    for ((command, small), large) in COMMANDS.iter().zip(small).zip(large) {
        let ratio = large.div_duration_f64(small);
        say(format_args!(
            "{command:<36}{small:>10.2?}{large:>10.2?}  {ratio:.1}"
        ));
    }
    Ok(())
}

/// The median time of each command, as a whole process against one replica.
async fn times(count: usize, rounds: usize) -> anyhow::Result<Vec<Duration>> {
    let mut cluster = Cluster::new_evermint(&[])?;
    let population = Population {
        count,
        age: Duration::ZERO,
        spread: Duration::ZERO,
        token_urls: vec![format!("http://{}/token", free()?)],
    };
    restore(&cluster, &population).await?;
    start(&mut cluster, 0).await?;
    let mut medians = Vec::new();
    for line in COMMANDS {
        let mut times = Vec::new();
        for _ in 0..rounds.max(1) {
            let mut command = evermint()?;
            command.args(["--gateway", &cluster.members[0].url]);
            command.args(line.split(' ')).stdout(Stdio::null());
            let started = Instant::now();
            let ended = tokio::task::spawn_blocking(move || command.status()).await??;
            ensure!(ended.success(), "`evermint {line}` failed");
            times.push(started.elapsed());
        }
        times.sort_unstable();
        medians.push(times[times.len() / 2]);
    }
    Ok(medians)
}
