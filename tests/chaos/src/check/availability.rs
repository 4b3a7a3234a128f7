//! Checks guarantee G8: a sandbox's read of its tokens does not fail while a majority of the
//! replicas is up and unaffected by faults.

use super::Violation;
use super::seen::{Seen, ms};
use crate::history::{Event, Nanos, Place};

/// A replica counts as up after this time, in which it starts, finds a leader and catches up.
const SETTLED: Nanos = ms(10_000);
/// How much later than a reader the harness may notice that a process has ended.
const NOTICED: Nanos = ms(1_000);

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for line in seen.lines {
        let Event::ReadFailed {
            sandbox,
            reader,
            asked,
            said,
            ..
        } = &line.event
        else {
            continue;
        };
        let up = up(seen, *asked, line.at);
        if up.len() * 2 > seen.run.replicas {
            violations.push(Violation {
                promise: "G8",
                at: line.at,
                what: format!("{sandbox}, {reader}: a read failed while {up:?} were up: {said:?}"),
            });
        }
    }
    violations
}

/// Returns the replicas that were up during the whole request, and had been long enough before it.
pub(super) fn up(seen: &Seen<'_>, asked: Nanos, answered: Nanos) -> Vec<Place> {
    let (since, until) = (asked.saturating_sub(SETTLED), answered + NOTICED);
    (0..seen.run.replicas)
        .filter(|place| was_up(seen, *place, since, until))
        .collect()
}

/// Whether the process at `place` ran all the time, and no fault affected it.
fn was_up(seen: &Seen<'_>, place: Place, from: Nanos, to: Nanos) -> bool {
    let mut runs_since: Option<Nanos> = None;
    for line in seen.processes.iter().take_while(|line| line.at <= to) {
        match line.event {
            Event::ReplicaStarts { replica, .. } if replica == place => runs_since = Some(line.at),
            Event::ReplicaEnds { replica, .. } if replica == place => runs_since = None,
            _ => {}
        }
    }
    let lived = runs_since.is_some_and(|since| since <= from);
    let spared = !seen
        .faults
        .iter()
        .any(|fault| fault.replicas.contains(&place) && fault.touches(from, to));
    lived && spared
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;
    use crate::history::ReadMode;

    fn started() -> HistoryBuilder {
        (0..3).fold(HistoryBuilder::begin(), |builder, replica| {
            builder.note(1, Event::ReplicaStarts { replica, pid: 7 })
        })
    }

    fn fails(builder: HistoryBuilder, asked: u64, at: u64) -> HistoryBuilder {
        builder.note(
            at,
            Event::ReadFailed {
                sandbox: "s".to_owned(),
                reader: "a".to_owned(),
                way: ReadMode::Polling,
                asked: ms(asked),
                said: vec![(0, "no".to_owned())],
            },
        )
    }

    fn ends(builder: HistoryBuilder, at: u64, replica: Place) -> HistoryBuilder {
        builder.note(
            at,
            Event::ReplicaEnds {
                replica,
                expected: true,
                how: "SIGKILL".to_owned(),
            },
        )
    }

    #[test]
    fn a_read_that_fails_while_a_majority_is_up_is_found() {
        let builder = ends(started(), 19_000, 2);
        fails(builder, 20_000, 25_000).is_bad(check, "while [0, 1] were up");
    }

    #[test]
    fn a_read_may_fail_while_a_majority_is_down_paused_or_just_back() {
        let one = ends(started(), 19_000, 2);
        for noticed in [21_000, 25_900] {
            let two = ends(one.clone(), noticed, 1);
            fails(two, 20_000, 25_000).is_good(check);
        }
        let later = ends(one.clone(), 26_100, 1);
        fails(later, 20_000, 25_000).is_bad(check, "while [0, 1] were up");
        let paused = one
            .clone()
            .fault((18_000, 22_000), "process", "pause", &[1]);
        fails(paused, 20_000, 25_000).is_good(check);
        let back = ends(one, 19_100, 1).note(19_200, Event::ReplicaStarts { replica: 1, pid: 8 });
        fails(back, 20_000, 25_000).is_good(check);
    }
}
