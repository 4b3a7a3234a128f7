//! Runs many seeds. `SEEDS=1000000` sets their number, and `FIRST_SEED` the first one. `SEED=7` runs
//! one seed and prints its result.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, thread};

use evermint_core::version::FEATURE_LEVEL;
use evermint_sim::report::{Coverage, Failure};
use evermint_sim::{Config, World, run};

/// Number of seeds in `cargo test`. The long tests of CI run more than [`COVERING_SEEDS`].
const SEEDS: u64 = 8;

/// Each of the [`REACHED`] situations happens within this number of seeds.
const COVERING_SEEDS: u64 = 2_000;

/// Situations that the simulation has to reach.
const REACHED: &[&str] = &[
    "mints in doubt that were abandoned",
    "answers committed after a restart",
    "answers read after the deadline",
    "answers that were lost after a rotation",
    "mints in doubt that were committed",
    "deadlines that passed before the request was sent",
    "disks lost",
    "disks that crawl",
    "disks that hang",
    "distant replicas",
    "leaders that handed over",
    "one-way connections",
    "tokens released before the end of all leases",
    "early mints for a report",
    "early mints for a value that is short-lived",
    "early mints refused in the log",
    "entries committed by the next leader",
    "grants known before they were applied here",
    "lost grants whose status names the lost mint",
    "journal writes that failed",
    "late answers that are revoked",
    "parents' tickets that were committed late",
    "mints under a parent's ticket",
    "narrowed tokens that were withheld",
    "narrowings that ended during their mint",
    "machines suspended",
    "majorities that returned",
    "mints interrupted by a reconfiguration",
    "panics",
    "pauses beyond a ticket",
    "proposals of unknown outcome",
    "proposals to a deposed leader",
    "reads refused as too stale",
    "reads that waited for the log",
    "refresh tokens recovered after a retry",
    "reports at a replica that is behind",
    "reports of a superseded value",
    "reports that came too early",
    "reports while a mint is due",
    "requests closed at the deadline",
    "results refused",
    "sandboxes that send reports in a loop",
    "revocations closed at the deadline",
    "revocations given up",
    "revocations that were not needed",
    "revocations that succeeded",
    "revocations whose answer was lost",
    "revocations whose replica was killed",
    "tickets abandoned after a restart",
    "tickets expired",
    "tickets that their restarted owner ended",
    "changes of voters",
    "changes of voters that were lost",
    "feature levels raised",
    "leaders that lost their vote",
    "replicas replaced after the loss of a disk",
    "replicas that could not leave",
    "replicas that left",
    "replicas removed after a drain",
    "retries in a grace period",
    "retries that waited for no journal",
    "trials during a doubt",
    "trials that replaced a grant",
    "trials that were given up",
    "upgrades",
    "events delivered twice",
    "events refused",
    "grants of disconnected users",
    "grants that users withdrew",
    "links that were confirmed",
    "plans that waited for their trial",
    "replaced grants that were revoked at once",
    "retries in doubt that a reader brought forward",
    "wall clocks set",
];

fn number(variable: &str) -> Option<u64> {
    Some(env::var(variable).ok()?.parse().expect(variable))
}

#[test]
fn every_promise_holds_in_every_seed() {
    let (first, count) = match number("SEED") {
        Some(seed) => (seed, 1),
        None => (
            number("FIRST_SEED").unwrap_or(0),
            number("SEEDS").unwrap_or(SEEDS),
        ),
    };
    let next = AtomicU64::new(first);
    let found: Mutex<Option<Box<Failure>>> = Mutex::new(None);
    let totals = Mutex::new((Coverage::default(), 0));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return;
            }
            match run(seed, None) {
                Ok(passed) => {
                    let mut totals = totals.lock().unwrap();
                    totals.0.add(&passed.coverage);
                    totals.1 += passed.events;
                }
                Err(failure) => {
                    println!("SEED={seed} fails");
                    found.lock().unwrap().get_or_insert(failure);
                }
            }
            let done = seed + 1 - first;
            if done.is_multiple_of(10_000) {
                println!("{done} of {count} seeds");
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    if let Some(failure) = found.into_inner().unwrap() {
        panic!("{failure}");
    }
    let (coverage, events) = totals.into_inner().unwrap();
    println!("{count} seeds, {events} events\n{coverage}");
    if first == 0 && count >= COVERING_SEEDS {
        for what in REACHED {
            assert!(coverage.0.contains_key(what), "never reached: {what}");
        }
    }
}

#[test]
fn most_seeds_start_at_the_newest_level_and_some_at_each_other() {
    let count = |seeds, level| {
        (0..seeds)
            .filter(|seed| Config::derive(*seed).level == level)
            .count() as u64
    };

    assert!(4 * count(40, FEATURE_LEVEL) >= 3 * 40);
    for level in 1..FEATURE_LEVEL {
        assert!(count(300, level) > 0, "no seed starts at level {level}");
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in crate::support::seeds(20) {
        let again = || World::new(Config::derive(seed), None).run();
        let first = again().map_err(|(broken, _)| broken);
        assert_eq!(first, again().map_err(|(broken, _)| broken), "seed {seed}");
    }
}
