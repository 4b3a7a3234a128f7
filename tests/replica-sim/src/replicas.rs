//! Runs real replicas under a seeded simulation: the `replica` and `actors` crates, with openraft,
//! tonic and sled.
//!
//! docs/internals/testing.md explains what is simulated and how. These variables choose what runs:
//!
//! - `SEEDS=2000` runs the first 2,000 seeds, and `SEEDS=100..200` a range.
//! - `SEED=17` replays one seed and prints its events. `RUST_LOG=evermint=info` adds the logs of
//!   the replicas.
//! - `MUTANT=FollowsAnyHistory` disables one safeguard. With `SEEDS`, the test then passes only if
//!   a seed finds the fault.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod checks;
mod disk;
mod excuses;
mod faults;
mod grant_checks;
mod host;
mod issuer;
mod mutant;
mod network;
mod process;
mod scenarios;
mod system;
mod workload;
mod world;

use std::env;
use std::ops::Range;
use std::process::Command;
use std::sync::Mutex;

use crate::mutant::Mutant;
use crate::world::World;

/// The seeds of `cargo test`.
const DEFAULT_SEEDS: Range<u64> = 0..2;

/// A busy loop in a replica stops the simulated clock. This limit in real time makes its seed fail.
const RUN_TIME_MAX: &str = "10m";

#[test]
fn random_faults_break_no_guarantee() {
    let mutant = env::var("MUTANT").ok().map(|name| Mutant::named(&name));
    if let Ok(seed) = env::var("SEED") {
        return World::new(seed.parse().expect("SEED is a number"), mutant).run();
    }

    if let Some(mutant) = mutant {
        let finds = |run: &Run| {
            mutant
                .breaks()
                .iter()
                .any(|promise| run.verdict().starts_with(&format!("VIOLATED {promise}:")))
        };
        let run = seeds()
            .map(Run::with_seed)
            .find(finds)
            .expect("no seed finds the planted defect");
        println!(
            "{mutant:?} is found by seed {}: {}",
            run.seed,
            run.verdict()
        );
        assert_eq!(
            run.events,
            Run::with_seed(run.seed).events,
            "the failing seed does not replay"
        );
        return;
    }

    let seeds = Mutex::new(seeds());
    let next_seed = || seeds.lock().unwrap().next();
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(run) = next_seed().map(Run::with_seed) {
                    println!("SEED={}: {}", run.seed, run.verdict());
                    if !run.has_passed {
                        failed.lock().unwrap().push(run.seed);
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [0; 0], "these seeds fail");
}

#[test]
fn a_seed_replays_event_for_event() {
    let seed = seeds().end;
    let first = Run::with_seed(seed);

    assert!(first.has_passed, "SEED={seed}: {}", first.verdict());
    assert_eq!(first.events, Run::with_seed(seed).events);
}

fn seeds() -> Range<u64> {
    let Ok(text) = env::var("SEEDS") else {
        return DEFAULT_SEEDS;
    };
    let (start, end) = text.split_once("..").unwrap_or(("0", &text));
    let parse = |number: &str| number.parse().expect("SEEDS is a count or a range");
    parse(start)..parse(end)
}

/// The result of one seed.
struct Run {
    seed: u64,
    has_passed: bool,
    /// The last event of a run that passes has a digest of all states that the replicas went
    /// through.
    events: Vec<String>,
}

impl Run {
    /// Runs a seed in a new process. Libraries keep counters and random generators in global
    /// variables, so a second run in one process would differ from the first.
    fn with_seed(seed: u64) -> Self {
        let output = Command::new("timeout")
            .arg(RUN_TIME_MAX)
            .arg(env::current_exe().unwrap())
            .args(["--exact", "random_faults_break_no_guarantee", "--nocapture"])
            .env("SEED", seed.to_string())
            .output()
            .unwrap();

        let events = String::from_utf8_lossy(&output.stderr);
        let events = events.lines().filter(|line| line.starts_with('@'));
        Self {
            seed,
            has_passed: output.status.success(),
            events: events.map(str::to_owned).collect(),
        }
    }

    fn verdict(&self) -> &str {
        let last = self.events.last().and_then(|event| event.split_once(' '));
        last.map_or("the process printed nothing", |(_, text)| text)
    }
}
