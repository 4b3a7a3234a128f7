//! Campaigns: a given number of faults of selected kinds, and a table of their effects.

use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_harness::say;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::check::Violation;
use crate::error::Error;
use crate::history::{Event, FaultId, Line, Nanos};
use crate::nemesis::{Injected, Nemesis};
use crate::rng::SeededRng;
use crate::world::World;

/// Faults that run at the same time, if there are enough replicas.
const CONCURRENT_FAULTS: usize = 2;
/// Pause after a fault that could not be injected at the moment.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// A campaign that could not inject a fault for this long fails.
const INJECTION_TIMEOUT: Duration = Duration::from_secs(240);

/// How often each nemesis has to inject its fault, and how often it has started to.
struct Progress {
    wanted: usize,
    begun: Vec<usize>,
    /// How often each nemesis could not inject its fault.
    missed: Vec<usize>,
    injected: usize,
    /// When the last fault was injected.
    last: Instant,
}

/// Injects `count` faults, distributed evenly over the nemeses.
///
/// # Errors
/// If no fault could be injected for too long.
pub async fn inject(
    world: &Arc<World>,
    nemeses: Vec<Box<dyn Nemesis>>,
    count: usize,
) -> Result<(), Error> {
    if nemeses.is_empty() {
        return Err("no fault is left".into());
    }
    let progress = Arc::new(Mutex::new(Progress {
        wanted: count,
        begun: vec![0; nemeses.len()],
        missed: vec![0; nemeses.len()],
        injected: 0,
        last: Instant::now(),
    }));
    let nemeses: Arc<[_]> = nemeses.into();
    let mut lanes = JoinSet::new();
    for n in 0..CONCURRENT_FAULTS {
        let (world, nemeses, progress) = (
            Arc::clone(world),
            Arc::clone(&nemeses),
            Arc::clone(&progress),
        );
        let rng = SeededRng::new(world.settings.seed, &format!("lane-{n}"));
        lanes.spawn(async move { inject_until_done(&world, &nemeses, &progress, rng).await });
    }
    while let Some(ended) = lanes.join_next().await {
        ended.map_err(|e| Error::context("a nemesis", e))??;
    }
    Ok(())
}

/// Injects one fault after another, until the campaign has enough. Several of these run
/// concurrently.
async fn inject_until_done(
    world: &Arc<World>,
    nemeses: &[Box<dyn Nemesis>],
    progress: &Mutex<Progress>,
    mut rng: SeededRng,
) -> Result<(), Error> {
    loop {
        let next = lock(progress).next();
        let Some(n) = next else {
            return Ok(());
        };
        let nemesis = &nemeses[n];
        match nemesis.inject(world, &mut rng).await {
            Ok(Injected::Yes) => {
                let mut progress = lock(progress);
                progress.injected += 1;
                progress.last = Instant::now();
                say(&format!(
                    "{}/{} {}",
                    progress.injected,
                    progress.wanted,
                    nemesis.name()
                ));
            }
            Ok(Injected::No) => {
                let idle = lock(progress).not_injected(n);
                if idle > INJECTION_TIMEOUT {
                    return Err(format!("no occasion for {}", nemesis.name()).into());
                }
                sleep(RETRY_DELAY).await;
            }
            Err(missed) => {
                world.fail(format!(
                    "{}: {}: {missed}",
                    nemesis.family(),
                    nemesis.name()
                ));
                return Err("a fault went wrong".into());
            }
        }
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Progress {
    /// Returns the nemesis with the fewest faults so far, and among those the one with the fewest
    /// failed attempts; `None` if all faults are injected or running.
    fn next(&mut self) -> Option<usize> {
        if self.begun.iter().sum::<usize>() >= self.wanted {
            return None;
        }
        let n = (0..self.begun.len()).min_by_key(|n| (self.begun[*n], self.missed[*n]))?;
        self.begun[n] += 1;
        Some(n)
    }

    /// Records that the nemesis could not inject its fault. Returns for how long no nemesis could.
    fn not_injected(&mut self, n: usize) -> Duration {
        self.begun[n] -= 1;
        self.missed[n] += 1;
        self.last.elapsed()
    }
}

/// One fault and its effects.
struct Injection {
    name: String,
    from: Nanos,
    to: Nanos,
    write_ms: Option<u64>,
    mint_ms: Option<u64>,
    failed_reads: u64,
}

/// Returns a Markdown table with each kind of fault of `family`; `None` if the history has none.
pub fn table(history: &[Line], family: &str, violations: &[Violation]) -> Option<String> {
    let injections = injections(history, family);
    if injections.is_empty() {
        return None;
    }
    let mut names: Vec<&str> = Vec::new();
    for injection in &injections {
        if !names.contains(&injection.name.as_str()) {
            names.push(&injection.name);
        }
    }
    let mut table = String::from(
        "| fault | times | violations | next write, ms: median, max | next mint of that credential, ms: median, max | failed reads |\n| --- | --- | --- | --- | --- | --- |\n",
    );
    let mut row = |name: &str, of: &[&Injection]| {
        let broken = violations
            .iter()
            .filter(|v| of.iter().any(|s| (s.from..=s.to).contains(&v.at)));
        let failed: u64 = of.iter().map(|injection| injection.failed_reads).sum();
        let write = median_and_max(of.iter().filter_map(|injection| injection.write_ms));
        let mint = median_and_max(of.iter().filter_map(|injection| injection.mint_ms));
        let (times, broken) = (of.len(), broken.count());
        // Writing to a string cannot fail.
        let _ = writeln!(
            table,
            "| {name} | {times} | {broken} | {write} | {mint} | {failed} |"
        );
    };
    for name in names {
        let of: Vec<_> = injections.iter().filter(|s| s.name == name).collect();
        row(name, &of);
    }
    row("all", &injections.iter().collect::<Vec<_>>());
    Some(table)
}

fn median_and_max(times: impl Iterator<Item = u64>) -> String {
    let mut times: Vec<u64> = times.collect();
    times.sort_unstable();
    match times.last() {
        Some(max) => format!("{}, {max}", times[times.len() / 2]),
        None => "–".to_owned(),
    }
}

/// Collects the faults of a family from the history, with the recovery times that were measured
/// after them.
fn injections(history: &[Line], family: &str) -> Vec<Injection> {
    let mut injections: Vec<(FaultId, Injection)> = Vec::new();
    for line in history {
        match &line.event {
            Event::FaultBegins {
                fault,
                family: of,
                name,
                ..
            } if of == family => {
                let injection = Injection {
                    name: name.clone(),
                    from: line.at,
                    to: line.at,
                    write_ms: None,
                    mint_ms: None,
                    failed_reads: 0,
                };
                injections.push((*fault, injection));
            }
            Event::Failover(failover) => {
                let injection = injections.iter_mut().find(|(id, _)| *id == failover.fault);
                if let Some((_, injection)) = injection {
                    injection.to = line.at;
                    injection.write_ms = failover.write_ms;
                    injection.mint_ms = failover.mint_ms;
                    injection.failed_reads = failover.failed_reads;
                }
            }
            Event::FaultEnds { fault } => {
                let injection = injections.iter_mut().find(|(id, _)| id == fault);
                if let Some((_, injection)) = injection {
                    injection.to = injection.to.max(line.at);
                }
            }
            _ => {}
        }
    }
    injections
        .into_iter()
        .map(|(_, injection)| injection)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Failover;

    fn line(at: Nanos, event: Event) -> Line {
        let unix_ms = 0;
        Line { at, unix_ms, event }
    }

    fn inject(
        fault: FaultId,
        at: Nanos,
        name: &str,
        write_ms: u64,
        mint_ms: Option<u64>,
    ) -> [Line; 3] {
        [
            line(
                at,
                Event::FaultBegins {
                    fault,
                    family: "step".to_owned(),
                    name: name.to_owned(),
                    replicas: vec![0],
                    detail: String::new(),
                },
            ),
            line(at + 5, Event::FaultEnds { fault }),
            line(
                at + 9,
                Event::Failover(Failover {
                    fault,
                    replica: 0,
                    client: "c".to_owned(),
                    write_ms: Some(write_ms),
                    mint_ms,
                    failed_reads: 1,
                }),
            ),
        ]
    }

    #[test]
    fn a_table_has_a_row_for_each_kind_and_one_for_all() {
        let history = [
            inject(1, 10, "before-send", 100, Some(1_000)),
            inject(2, 30, "after-answer", 300, None),
            inject(3, 50, "before-send", 200, Some(3_000)),
        ]
        .concat();
        let violation = |at| Violation {
            promise: "G2",
            at,
            what: String::new(),
        };
        let table = table(&history, "step", &[violation(35), violation(25)]).unwrap();
        let rows: Vec<&str> = table.lines().skip(2).collect();
        assert_eq!(
            rows,
            [
                "| before-send | 2 | 0 | 200, 200 | 3000, 3000 | 2 |",
                "| after-answer | 1 | 1 | 300, 300 | – | 1 |",
                "| all | 3 | 1 | 200, 300 | 3000, 3000 | 3 |",
            ]
        );
    }

    #[test]
    fn nemeses_take_turns_until_there_are_enough() {
        let mut progress = Progress {
            wanted: 3,
            begun: vec![0, 0],
            missed: vec![0, 0],
            injected: 0,
            last: Instant::now(),
        };
        assert_eq!([progress.next(), progress.next()], [Some(0), Some(1)]);
        progress.not_injected(0);
        // A nemesis that cannot inject its fault does not delay the others.
        assert_eq!([progress.next(), progress.next()], [Some(0), Some(1)]);
        assert_eq!(progress.next(), None);
    }
}
