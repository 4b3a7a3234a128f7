//! Checks guarantee G14 at the user's program: while a majority is healthy, no call fails for lack
//! of a current token, and commands succeed in time.

use std::collections::BTreeMap;
use std::fmt;

use super::Violation;
use super::excuses::{Call, Excuse, Excuses, TAKEOVER};
use super::seen::{Seen, ms};
use crate::history::{Event, Schedule, Source};

/// An availability run has to judge this share of its calls.
const JUDGED_PERCENT_MIN: usize = 90;
/// The number of excused failures that the report shows. The history has all of them.
const SHOWN_MAX: usize = 20;

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let tally = Tally::count(seen);
    let gaps = match seen.run.schedule {
        Schedule::Availability => tally.gaps(),
        Schedule::Safety => Vec::new(),
    };

    let mut violations = tally.failures;
    violations.extend(gaps.into_iter().map(|what| Violation {
        promise: "run",
        at: seen.end(),
        what,
    }));
    violations
}

/// The calls of users' programs in one run: how many were judged, failed and were excused.
#[derive(Debug, Default)]
pub struct Tally {
    /// By source and client.
    judged: BTreeMap<(Source, String), Count>,
    excused: BTreeMap<Excuse, Count>,
    failures: Vec<Violation>,
    excused_failures: Vec<(Excuse, Violation)>,
}

#[derive(Debug, Default)]
struct Count {
    calls: usize,
    failed: usize,
}

impl Tally {
    pub(super) fn count(seen: &Seen<'_>) -> Self {
        let excuses = Excuses::index(seen);
        let mut tally = Self::default();
        for line in seen.lines {
            if let Event::ProgramCall {
                client,
                source,
                asked,
                ended,
                problem,
            } = &line.event
            {
                let call = Call {
                    client,
                    source: *source,
                    asked: *asked,
                    ended: *ended,
                };
                tally.add(
                    &call,
                    failure(&call, problem.as_deref()),
                    excuses.find(&call),
                );
            }
        }
        tally
            .excused_failures
            .sort_by_key(|(_, failure)| failure.at);
        tally
    }

    /// Whether a call has failed within a stated limit.
    pub fn has_excused_failures(&self) -> bool {
        !self.excused_failures.is_empty()
    }

    fn add(&mut self, call: &Call<'_>, failure: Option<Violation>, excuse: Option<Excuse>) {
        let count = match excuse {
            Some(excuse) => self.excused.entry(excuse).or_default(),
            None => self
                .judged
                .entry((call.source, call.client.to_owned()))
                .or_default(),
        };
        count.calls += 1;

        if let Some(failure) = failure {
            count.failed += 1;
            match excuse {
                Some(excuse) => self.excused_failures.push((excuse, failure)),
                None => self.failures.push(failure),
            }
        }
    }

    fn judged_percent(&self) -> usize {
        let judged = calls(&self.judged);
        100 * judged / (judged + calls(&self.excused)).max(1)
    }

    /// The reasons why the run proves too little.
    fn gaps(&self) -> Vec<String> {
        let percent = self.judged_percent();
        if percent < JUDGED_PERCENT_MIN {
            return vec![format!("only {percent} % of the calls were judged")];
        }
        Source::ALL
            .into_iter()
            .filter(|source| !self.judged.contains_key(&(*source, "agent".to_owned())))
            .map(|source| format!("no call of agent {} was judged", source.name()))
            .collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.judged.is_empty() && self.excused.is_empty() {
            return Ok(());
        }

        writeln!(
            f,
            "calls of programs: {} judged ({} %), of which {} failed; {} excused, of which {} failed",
            calls(&self.judged),
            self.judged_percent(),
            self.failures.len(),
            calls(&self.excused),
            self.excused_failures.len(),
        )?;
        writeln!(f, " calls failed")?;
        for ((source, client), Count { calls, failed }) in &self.judged {
            writeln!(
                f,
                "{calls:>6} {failed:>6}  judged: {client} {}",
                source.name()
            )?;
        }
        for (excuse, Count { calls, failed }) in &self.excused {
            writeln!(f, "{calls:>6} {failed:>6}  excused: {}", excuse.reason())?;
        }
        for (excuse, failure) in self.excused_failures.iter().take(SHOWN_MAX) {
            writeln!(f, "EXCUSED ({}) {failure}", excuse.reason())?;
        }
        Ok(())
    }
}

fn calls<K>(counts: &BTreeMap<K, Count>) -> usize {
    counts.values().map(|count| count.calls).sum()
}

fn failure(call: &Call<'_>, problem: Option<&str>) -> Option<Violation> {
    let duration = call.ended.saturating_sub(call.asked);
    let problem = match problem {
        Some(problem) => problem.trim().replace('\n', " "),
        None if duration > TAKEOVER => "it succeeded too late".to_owned(),
        None => return None,
    };
    Some(Violation {
        promise: "G14",
        at: call.ended,
        what: format!(
            "{} {}, after {} ms: {problem}",
            call.client,
            call.source.name(),
            duration / ms(1)
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;
    use crate::history::{COMMAND, Place};
    use crate::nemesis::programs::{MINT, RESPONSE_IN_MEMORY};

    /// Three replicas, of which some are cut off from second 20 to second 60.
    fn with_partition(cut_off: &[Place]) -> HistoryBuilder {
        let mut history = HistoryBuilder::begin();
        for replica in 0..3 {
            history = history.note(1, Event::ReplicaStarts { replica, pid: 7 });
        }
        history.fault((20_000, 60_000), "network", "cut", cut_off)
    }

    fn call(client: &str, asked: u64, ended: u64, problem: Option<&str>) -> Event {
        Event::ProgramCall {
            client: client.to_owned(),
            source: Source::Key,
            asked: ms(asked),
            ended: ms(ended),
            problem: problem.map(str::to_owned),
        }
    }

    #[test]
    fn a_stale_key_is_a_violation_only_beside_a_healthy_majority() {
        let stale = call("agent", 35_000, 35_010, Some("the key was replaced"));
        with_partition(&[0])
            .note(70_000, stale.clone())
            .is_bad(check, "the key was replaced");
        with_partition(&[0, 1]).note(70_000, stale).is_good(check);
    }

    #[test]
    fn a_write_may_fail_only_if_the_fault_began_while_it_was_sent() {
        let history = |call| with_partition(&[0]).note(70_000, call);
        history(call(COMMAND, 19_990, 30_000, Some("unknown"))).is_good(check);
        history(call(COMMAND, 25_000, 35_000, Some("unknown"))).is_bad(check, "unknown");
        history(call(COMMAND, 25_000, 36_000, None)).is_bad(check, "too late");
    }

    fn agent_call(source: Source, at: u64, problem: Option<&str>) -> Event {
        Event::ProgramCall {
            client: "agent".to_owned(),
            source,
            asked: ms(at),
            ended: ms(at + 10),
            problem: problem.map(str::to_owned),
        }
    }

    /// An availability run with 20 good calls. The token of `source` expires at second 45.
    fn with_token(source: Source) -> HistoryBuilder {
        let token = "access-r1".to_owned();
        let mut history = HistoryBuilder::begin()
            .with_schedule(Schedule::Availability)
            .mint((0, 10), source.name(), ("r0", "r1"))
            .note(100, Event::ProgramToken { token });
        for source in Source::ALL.repeat(4) {
            history = history.note(200, agent_call(source, 100, None));
        }
        history
    }

    fn is_excused(history: &HistoryBuilder, source: Source, at: u64) -> bool {
        let failed = agent_call(source, at, Some("no token"));
        history
            .clone()
            .note(300_000, failed)
            .found(check)
            .is_empty()
    }

    #[test]
    fn an_availability_run_fails_if_it_judges_too_little() {
        let empty = HistoryBuilder::begin().with_schedule(Schedule::Availability);
        empty.is_bad(check, "only 0 %");
        let only_keys = empty.note(200, agent_call(Source::Key, 100, None));
        assert_eq!(only_keys.found(check).len(), Source::ALL.len() - 1);

        // A call that could have failed unnoticed is not judged, even if it succeeds.
        let unjudged = agent_call(Source::Token, 50_000, None);
        let history = with_token(Source::Token)
            .fault((30_000, 60_000), "issuer", "fall silent", &[])
            .note(70_000, unjudged.clone())
            .note(70_000, unjudged.clone());
        history.is_good(check);
        history.note(70_000, unjudged).is_bad(check, "only 86 %");
    }

    #[test]
    fn a_rolling_restart_excuses_nothing_in_an_availability_run() {
        let history = with_token(Source::Token).fault(
            (30_000, 60_000),
            "process",
            "rolling restart",
            &[0, 1, 2],
        );
        assert!(!is_excused(&history, Source::Token, 50_000));
    }

    #[test]
    fn an_outage_excuses_only_a_token_that_has_run_out() {
        let history =
            with_token(Source::Token).fault((30_000, 50_000), "issuer", "fall silent", &[]);
        let excused = [35_000, 46_000, 61_000].map(|at| is_excused(&history, Source::Token, at));
        assert_eq!(excused, [false, true, false]);
        assert!(!is_excused(&history, Source::Key, 46_000));
        assert!(!is_excused(
            &history.with_fault_detail("strict-1"),
            Source::Token,
            46_000
        ));
    }

    #[test]
    fn a_blocked_replica_excuses_only_a_single_use_grant() {
        let excused = [Source::Token, Source::Grant].map(|source| {
            let history = with_token(source).fault((30_000, 50_000), "issuer", "fall silent", &[1]);
            is_excused(&history, source, 46_000)
        });
        assert_eq!(excused, [false, true]);
    }

    #[test]
    fn a_doubt_excuses_an_expiry_only_if_a_fault_delays_the_retry() {
        let source = Source::Grant;
        let history = with_token(source).note(39_000, Event::ProgramDoubt { source });
        assert!(!is_excused(&history, source, 46_000));

        let history = history.fault((39_000, 44_000), "process", "kill", &[1]);
        assert!(is_excused(&history, source, 46_000));
    }

    /// The grant is minted at second 23, its retry is refused at 40, and its user logs in at 42.
    fn with_lost_grant(history: HistoryBuilder) -> HistoryBuilder {
        let source = Source::Grant;
        history
            .mint((23_000, 23_010), source.name(), ("r1", "r2"))
            .request((40_000, 40_010), source.name(), |record| {
                record.presented = Some("r1".to_owned());
                record.reuse = true;
            })
            .note(42_000, Event::ProgramLogin { source })
    }

    #[test]
    fn a_lost_grant_is_excused_only_if_its_response_reached_no_disk() {
        let source = Source::Grant;
        let killed = |name| {
            with_lost_grant(
                with_token(source)
                    .fault((23_100, 26_000), MINT, name, &[1])
                    .with_fault_detail(source.name()),
            )
        };

        let history = killed(RESPONSE_IN_MEMORY);
        let excused = [30_000, 41_000, 53_000].map(|at| is_excused(&history, source, at));
        assert_eq!(excused, [false, true, false]);
        assert!(!is_excused(&history, Source::Connection, 41_000));

        assert!(!is_excused(&killed("kill it later"), source, 41_000));
        assert!(!is_excused(
            &with_lost_grant(with_token(source)),
            source,
            41_000
        ));
    }
}
