//! The size of the store and the memory over a long time, while many tokens are replaced at a
//! steady rate.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use crate::cluster::MEMBERS;
use crate::credentials::{LIFETIME, Population};
use crate::measure::say;
use crate::outage::{Answers, cluster, good_issuer};

/// Lines of the report.
const ROWS: u32 = 12;

pub(crate) async fn run(count: usize, rate: usize, time: Duration) -> anyhow::Result<()> {
    let answers = Answers::default();
    let population = Population {
        count,
        age: Duration::ZERO,
        // A token is replaced after three quarters of its lifetime.
        spread: LIFETIME * 3 / 4,
        token_urls: vec![good_issuer(answers.clone()).await?],
    };
    let cluster = cluster(&population, 60 * rate).await?;
    say(format_args!(
        "\n{count} credentials with tokens of {LIFETIME:?}; the largest of three replicas"
    ));
    say("minute     mints  data directory     memory");
    for row in 1..=ROWS {
        tokio::time::sleep(time / ROWS).await;
        let (mut disk, mut memory) = (0, 0);
        for n in 0..MEMBERS {
            disk = disk.max(size(&cluster.data_dir(n))?);
        }
        for process in cluster.members.iter().flat_map(|member| &member.process) {
            memory = memory.max(process.memory()?);
        }
        say(format_args!(
            "{:>6}  {:>8}  {:>10} MiB  {:>5} MiB",
            (time / ROWS * row).as_secs() / 60,
            answers.count(),
            disk >> 20,
            memory >> 20,
        ));
    }
    Ok(())
}

/// Bytes of all files below `path`. A file that a replica has just removed counts as empty.
fn size(path: &Path) -> io::Result<u64> {
    if !path.is_dir() {
        return Ok(fs::metadata(path).map_or(0, |file| file.len()));
    }
    fs::read_dir(path)?.map(|entry| size(&entry?.path())).sum()
}
