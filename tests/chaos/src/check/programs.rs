//! Checks guarantee G14 at the user's program: while a majority is healthy, no call fails for lack
//! of a current token, and commands succeed in time.

use super::Violation;
use super::availability::up;
use super::seen::{Seen, ms};
use crate::history::{COMMAND, Event, Nanos};

/// The longest time that a call or a command may take.
const DURATION_MAX: Nanos = ms(10_000);
/// The uncertainty of the time at which a fault takes effect.
const FAULT_DELAY: Nanos = ms(1_000);

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for line in seen.lines {
        let Event::ProgramCall {
            client,
            asked,
            ended,
            problem,
        } = &line.event
        else {
            continue;
        };
        let duration = ended.saturating_sub(*asked);
        let problem = match problem {
            Some(problem) => problem.trim(),
            None if duration > DURATION_MAX => "it succeeded too late",
            None => continue,
        };

        let is_excused = !has_healthy_majority(seen, *asked, *ended)
            || client == COMMAND && was_interrupted(seen, *asked, *ended);
        if !is_excused {
            violations.push(Violation {
                promise: "G14",
                at: *ended,
                what: format!(
                    "{client}, after {} ms beside a healthy majority: {problem}",
                    duration / ms(1)
                ),
            });
        }
    }
    violations
}

/// While further replicas vote, a majority of those that the programs know is no quorum.
fn has_healthy_majority(seen: &Seen<'_>, asked: Nanos, ended: Nanos) -> bool {
    let has_other_voters = seen
        .faults
        .iter()
        .any(|fault| fault.family == "membership" && fault.touches(asked, ended));
    !has_other_voters && up(seen, asked, ended).len() * 2 > seen.run.replicas
}

/// Whether a replica failed while a write may have been on its way. No client can then know the
/// outcome, and the command must not send the write again.
fn was_interrupted(seen: &Seen<'_>, asked: Nanos, ended: Nanos) -> bool {
    let in_flight =
        asked.saturating_sub(FAULT_DELAY)..ended.min(asked + DURATION_MAX / 2) + FAULT_DELAY;
    seen.lines.iter().any(|line| {
        in_flight.contains(&line.at)
            && matches!(
                line.event,
                Event::FaultBegins { .. } | Event::ReplicaEnds { .. }
            )
    })
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;
    use crate::history::Place;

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
}
