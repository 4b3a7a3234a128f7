//! Runs real replicas under a seeded simulation: the `replica` and `actors` crates, with openraft,
//! tonic and sled.
//!
//! docs/internals/testing.md explains what is simulated and how. These variables choose what runs:
//!
//! - `SEEDS=2000` runs the first 2,000 seeds, and `SEEDS=100..200` a range.
//! - `SEED=17` replays one seed and prints its events. `RUST_LOG=evermint=info` adds the logs of
//!   the replicas.
//! - `MUTANT=FollowsAnyHistory` disables one safeguard. Without `SEED`, the test then passes only
//!   if the mutant's known seed or one of `SEEDS` finds the fault. `MUTANT=all` tries each mutant.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod checks;
mod disk;
mod excuses;
mod faults;
mod grant_checks;
mod half_working;
mod host;
mod issuer;
mod limits;
mod mutant;
mod narrowing;
mod network;
mod process;
mod scenarios;
mod system;
mod users;
mod workload;
mod world;

use std::env;
use std::ops::Range;
use std::process::Command;
use std::sync::{Mutex, OnceLock};

use crate::mutant::Mutant;
use crate::scenarios::Scenario;
use crate::world::World;

/// The seeds of `cargo test`.
const DEFAULT_SEEDS: Range<u64> = 0..1;

/// A busy loop in a replica stops the simulated clock. This limit in seconds makes its seed fail.
const CPU_TIME_MAX: &str = "--cpu=600";
/// The limit for a deadlock. It is long, because `.ci/full` runs the seeds at idle priority.
const RUN_TIME_MAX: &str = "1h";

#[test]
fn random_faults_break_no_guarantee() {
    let mutant = env::var("MUTANT").ok();
    if let Ok(seed) = env::var("SEED") {
        let mutant = mutant.as_deref().map(Mutant::named);
        return World::new(seed.parse().expect("SEED is a number"), mutant).run();
    }
    if let Some(name) = mutant {
        return find_mutants(&name);
    }

    let failed = Mutex::new(Vec::new());
    run_on_all_cores(seeds(), None, |run| {
        println!("SEED={}: {}", run.seed, run.verdict());
        if !run.has_passed {
            failed.lock().unwrap().push(run.seed);
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [0; 0], "these seeds fail");
}

#[test]
fn a_seed_replays_event_for_event() {
    let seed = seeds().end;
    let first = Run::with_seed(seed, None);

    assert!(first.has_passed, "SEED={seed}: {}", first.verdict());
    assert_eq!(first.events, Run::with_seed(seed, None).events);
}

fn find_mutants(name: &str) {
    let mut missed = Vec::new();
    for &(mutant, known_seed) in Mutant::ALL {
        if name != "all" && mutant != Mutant::named(name) {
            continue;
        }
        let Some(run) = find_mutant(mutant, known_seed) else {
            missed.push(mutant);
            continue;
        };

        println!(
            "{} is found by seed {}: {}",
            mutant.name(),
            run.seed,
            run.verdict()
        );
        if run.seed != known_seed {
            println!("  make that its known seed in mutant.rs");
        }
        assert_eq!(
            run.events,
            Run::with_seed(run.seed, Some(mutant)).events,
            "the failing seed does not replay"
        );
        assert!(
            Run::with_seed(run.seed, None).has_passed,
            "the seed fails without the mutant too"
        );
    }
    assert_eq!(missed, [], "no seed finds these planted defects");
}

fn find_mutant(mutant: Mutant, known_seed: u64) -> Option<Run> {
    let run = Run::with_seed(known_seed, Some(mutant));
    if run.finds(mutant) {
        return Some(run);
    }

    // A change of the product shifts the timing of a seed, but its scenario stays the best guess.
    let mut seeds: Vec<u64> = seeds().collect();
    seeds.sort_by_key(|seed| Scenario::for_seed(*seed) != Scenario::for_seed(known_seed));

    let found = OnceLock::new();
    let until_found = seeds.into_iter().take_while(|_| found.get().is_none());
    run_on_all_cores(until_found, Some(mutant), |run| {
        if run.finds(mutant) {
            found.get_or_init(|| run);
        }
    });
    found.into_inner()
}

fn run_on_all_cores(
    seeds: impl Iterator<Item = u64> + Send,
    mutant: Option<Mutant>,
    report: impl Fn(Run) + Sync,
) {
    let seeds = Mutex::new(seeds);
    let next_seed = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    report(Run::with_seed(seed, mutant));
                }
            });
        }
    });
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
    fn with_seed(seed: u64, mutant: Option<Mutant>) -> Self {
        let output = Command::new("timeout")
            .args([RUN_TIME_MAX, "prlimit", CPU_TIME_MAX])
            .arg(env::current_exe().unwrap())
            .args(["--exact", "random_faults_break_no_guarantee", "--nocapture"])
            .env("SEED", seed.to_string())
            .env_remove("MUTANT")
            .envs(mutant.map(|mutant| ("MUTANT", mutant.name())))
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

    fn finds(&self, mutant: Mutant) -> bool {
        let mut promises = mutant.breaks().iter();
        promises.any(|promise| self.verdict().starts_with(&format!("VIOLATED {promise}:")))
    }

    fn verdict(&self) -> &str {
        let last = self.events.last().and_then(|event| event.split_once(' '));
        last.map_or("the process printed nothing", |(_, text)| text)
    }
}
