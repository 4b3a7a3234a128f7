//! The report of a run: counts, failovers, a timeline, and the result of the checks.

pub mod picture;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::check::Violation;
use crate::history::{Event, Failover, FaultId, Line, Nanos, Run};

/// A fault, from start to end.
#[derive(Clone, Debug)]
pub struct Injection {
    /// When the fault began.
    pub began: Nanos,
    /// When the damage was repaired; the end of the history if it never was.
    pub ended: Nanos,
    /// The group of faults that it belongs to.
    pub family: String,
    /// Name of the fault.
    pub name: String,
    /// The affected replicas.
    pub replicas: Vec<usize>,
    /// The observed effect.
    pub evidence: Option<String>,
}

/// The counts of a run.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Settings of the run.
    pub run: Run,
    /// Duration in nanoseconds.
    pub length: Nanos,
    /// Every fault, in order.
    pub injections: Vec<Injection>,
    /// The kinds of faults that the availability schedule has injected, and all that it has.
    pub covered_kinds: Option<(usize, usize)>,
    /// Every measured failover.
    pub failovers: Vec<Failover>,
    /// Requests to issuers.
    pub requests: u64,
    /// Requests that were answered with a token.
    pub mints: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Reads that no replica answered.
    pub failed_reads: u64,
    /// Number of operators' calls, and of acknowledged ones.
    pub calls: (u64, u64),
    /// Processes that ended before the end of the run.
    pub deaths: u64,
    /// Changes of the leader.
    pub leaders: u64,
    /// Token families that were lost, each after a lost response.
    pub lost_grants: u64,
}

impl Summary {
    /// Counts the events of a history.
    pub fn from_history(history: &[Line]) -> Self {
        let mut this = Self {
            length: history.last().map_or(0, |line| line.at),
            ..Self::default()
        };
        let mut open: BTreeMap<FaultId, usize> = BTreeMap::new();
        let mut last_leader = None;
        for line in history {
            match &line.event {
                Event::Run(run) => this.run = run.clone(),
                Event::FaultBegins {
                    fault,
                    family,
                    name,
                    replicas,
                    ..
                } => {
                    open.insert(*fault, this.injections.len());
                    this.injections.push(Injection {
                        began: line.at,
                        ended: this.length,
                        family: family.clone(),
                        name: name.clone(),
                        replicas: replicas.clone(),
                        evidence: None,
                    });
                }
                Event::FaultTookEffect { fault, evidence } => {
                    if let Some(injection) = open.get(fault).map(|n| &mut this.injections[*n]) {
                        injection.evidence.get_or_insert(evidence.clone());
                    }
                }
                Event::FaultEnds { fault } => {
                    if let Some(n) = open.remove(fault) {
                        this.injections[n].ended = line.at;
                    }
                }
                Event::KindsCovered { injected, all } => {
                    this.covered_kinds = Some((*injected, *all));
                }
                Event::Failover(failover) => this.failovers.push(failover.clone()),
                Event::Mint { record, .. } => {
                    this.requests += 1;
                    this.mints += u64::from(record.status == Some(200));
                }
                Event::Read { .. } => this.reads += 1,
                Event::ReadFailed { .. } => this.failed_reads += 1,
                Event::Invoke { .. } => this.calls.0 += 1,
                Event::Ok { .. } => this.calls.1 += 1,
                Event::ReplicaEnds { .. } => this.deaths += 1,
                Event::Leads {
                    replica: Some(replica),
                    ..
                } => {
                    this.leaders += u64::from(last_leader != Some(*replica));
                    last_leader = Some(*replica);
                }
                // Users end their grants on purpose.
                Event::FinalFamily {
                    alive: false,
                    client,
                    ..
                } if crate::users::connectors().all(|name| name != *client) => {
                    this.lost_grants += 1
                }
                _ => {}
            }
        }
        this
    }

    /// Returns how often each kind of fault was injected.
    pub fn kinds(&self) -> BTreeMap<(&str, &str), u64> {
        let mut kinds = BTreeMap::new();
        for injection in &self.injections {
            let kind = (injection.family.as_str(), injection.name.as_str());
            *kinds.entry(kind).or_default() += 1;
        }
        kinds
    }

    /// Returns the counts and the timeline as text.
    pub fn text(&self) -> String {
        let mut text = String::new();
        let run = &self.run;
        // Writing to a string does not fail.
        let _ = writeln!(
            text,
            "seed {} · {} replicas · faults for {} s · {} · ticket {} ms (margin {} ms) · staleness {} ms · tokens {} ms",
            run.seed,
            run.replicas,
            run.seconds,
            run.network,
            run.ticket_ttl_ms,
            run.ticket_margin_ms,
            run.max_staleness_ms,
            run.access_ttl_ms,
        );
        let _ = writeln!(
            text,
            "{} mints by {} requests · {} reads, {} failed · {} calls of operators, {} acknowledged · {} processes ended · {} changes of leader · {} grants replaced",
            self.mints,
            self.requests,
            self.reads,
            self.failed_reads,
            self.calls.0,
            self.calls.1,
            self.deaths,
            self.leaders,
            self.lost_grants,
        );
        text.push_str("\nfaults\n");
        for ((family, name), count) in self.kinds() {
            let _ = writeln!(text, "{count:>6}  {family}: {name}");
        }
        text.push_str("\ntime after the kill of a replica with an open mint\n");
        let _ = writeln!(
            text,
            "        acknowledged write: {}",
            spread(self.failovers.iter().map(|f| f.write_ms))
        );
        let _ = writeln!(
            text,
            "  mint of that credential: {}",
            spread(self.failovers.iter().map(|f| f.mint_ms))
        );
        let failed_reads: u64 = self.failovers.iter().map(|f| f.failed_reads).sum();
        let _ = writeln!(text, "             failed reads: {failed_reads}");
        self.timeline(&mut text);
        text
    }

    /// Returns the violations, the failures, and the command that repeats the run.
    pub fn result(&self, violations: &[Violation], failed: &[String]) -> String {
        let mut text = String::new();
        if let Some((injected, all)) = self.covered_kinds {
            let _ = writeln!(
                text,
                "the availability schedule injected {injected} of its {all} kinds of faults"
            );
        }
        for violation in violations.iter().take(50) {
            let _ = writeln!(text, "BROKEN  {violation}");
        }
        if violations.len() > 50 {
            let _ = writeln!(text, "BROKEN  … and {} more", violations.len() - 50);
        }
        for why in failed {
            let _ = writeln!(text, "FAILED  {why}");
        }
        let promises: BTreeSet<_> = violations.iter().map(|v| v.promise).collect();
        let _ = match (violations.is_empty(), failed.is_empty()) {
            (true, true) => writeln!(text, "result: no violations"),
            _ => writeln!(
                text,
                "result: {} violations of {promises:?}, {} failures; repeat with: {}",
                violations.len(),
                failed.len(),
                self.run.command
            ),
        };
        text
    }

    fn timeline(&self, text: &mut String) {
        text.push_str("\ntimeline (seconds)\n");
        for injection in &self.injections {
            let _ = writeln!(
                text,
                "{:>8.1} – {:<8.1} {}: {} {:?}{}",
                seconds(injection.began),
                seconds(injection.ended),
                injection.family,
                injection.name,
                injection.replicas,
                match &injection.evidence {
                    Some(evidence) => format!(" · {evidence}"),
                    None => " · NO EFFECT SEEN".to_owned(),
                }
            );
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "for people")]
fn seconds(at: Nanos) -> f64 {
    at as f64 / 1e9
}

/// Returns median, 95th percentile and maximum of times in milliseconds.
fn spread(times: impl Iterator<Item = Option<u64>>) -> String {
    let (mut known, mut missing) = (Vec::new(), 0);
    for time in times {
        match time {
            Some(ms) => known.push(ms),
            None => missing += 1,
        }
    }
    known.sort_unstable();
    let at = |percent: usize| known[(known.len() - 1) * percent / 100];
    let seen = match known.len() {
        0 => "none measured".to_owned(),
        n => format!(
            "median {} ms, 95 % within {} ms, worst {} ms, of {n}",
            at(50),
            at(95),
            at(100)
        ),
    };
    match missing {
        0 => seen,
        n => format!("{seen}; {n} not within the bound"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_says_how_many_kinds_of_faults_it_covers() {
        let event = Event::KindsCovered {
            injected: 7,
            all: 77,
        };
        let line = Line {
            at: 0,
            unix_ms: 0,
            event,
        };
        let result = Summary::from_history(&[line]).result(&[], &[]);
        assert!(result.contains("7 of its 77 kinds"), "{result}");
    }

    #[test]
    fn spread_names_median_and_worst_and_what_is_missing() {
        #[track_caller]
        fn check(times: &[Option<u64>], expected: &str) {
            assert_eq!(spread(times.iter().copied()), expected);
        }
        check(&[], "none measured");
        check(
            &[Some(3), Some(1), Some(2)],
            "median 2 ms, 95 % within 2 ms, worst 3 ms, of 3",
        );
        check(
            &[Some(5), None],
            "median 5 ms, 95 % within 5 ms, worst 5 ms, of 1; 1 not within the bound",
        );
    }
}
