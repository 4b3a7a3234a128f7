//! Checks that two builds of `apply` write the same bytes, as replicas of two releases must.
//!
//! One build records the logs of simulation runs, with a digest of each entry's effect. The other
//! build applies the same logs, and has to get the same digests:
//!
//! ```sh
//! LOGS=/tmp/logs SEEDS=2000 cargo test -p evermint-sim --test replay -- --nocapture record  # old
//! LOGS=/tmp/logs cargo test -p evermint-sim --test replay -- --nocapture compare            # new
//! ```
//!
//! `record` skips the seeds that already have a file, so an interrupted run can be continued.

#![allow(
    clippy::print_stdout,
    reason = "the tests report how much they have compared"
)]

mod digest;
mod probes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, fs};

use evermint_core::command::Proposal;
use evermint_core::encoding;
use evermint_core::time::UnixMs;
use evermint_core::version::FEATURE_LEVEL;
use evermint_sim::{Config, World};

use crate::digest::Replayer;

/// The contents of a file: the seed, and each entry with the digest of its effect.
type Recording = (u64, Vec<(UnixMs, Proposal, u64)>);

fn directory() -> PathBuf {
    let directory = env::var_os("LOGS").expect("LOGS names the directory of the recordings");
    PathBuf::from(directory)
}

#[test]
fn record() {
    let seeds = env::var("SEEDS").expect("SEEDS is the number of runs");
    let directory = directory();
    fs::create_dir_all(&directory).expect("the directory can be created");

    for seed in 0..seeds.parse().expect("SEEDS is a number") {
        let path = directory.join(format!("{seed:05}.log"));
        if path.exists() {
            continue;
        }

        let level = 1 + (seed % u64::from(FEATURE_LEVEL)) as u32;
        let log = World::new(Config::at_level(seed, level), None).into_log();

        let mut replayer = Replayer::new(seed);
        let mut entries = Vec::new();
        for (at, proposal) in log {
            let digest = replayer.apply(&proposal, at);
            entries.push((at, proposal, digest));
        }

        // Renaming keeps an interrupted run from leaving half a recording.
        let recording: Recording = (seed, entries);
        let partial = path.with_extension("partial");
        fs::write(&partial, encoding::encode(&recording)).expect("the file can be written");
        fs::rename(partial, path).expect("the file can be renamed");
    }
}

#[test]
fn compare() {
    let mut paths: Vec<_> = fs::read_dir(directory())
        .expect("the directory exists")
        .map(|file| file.expect("the directory can be listed").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .collect();
    paths.sort();
    assert!(!paths.is_empty(), "there are no recordings");

    let mut entries_by_level = BTreeMap::<u32, u64>::new();
    let mut outcomes = BTreeMap::<String, u64>::new();
    for path in &paths {
        let bytes = fs::read(path).expect("the file can be read");
        let (seed, entries): Recording = encoding::decode(&bytes).expect("it is a recording");

        let mut replayer = Replayer::new(seed);
        for (index, (at, proposal, recorded)) in entries.iter().enumerate() {
            *entries_by_level.entry(replayer.level()).or_default() += 1;
            assert!(
                replayer.apply(proposal, *at) == *recorded,
                "seed {seed} differs at entry {index}, at level {}, in one of these commands: {:#?}",
                replayer.level(),
                replayer.last_commands
            );
        }

        for (outcome, count) in replayer.outcomes {
            *outcomes.entry(outcome).or_default() += count;
        }
    }

    for (outcome, count) in outcomes {
        println!("{count:>10}  {outcome}");
    }
    println!("{} logs without a difference", paths.len());
    println!("entries by feature level: {entries_by_level:?}");
}
