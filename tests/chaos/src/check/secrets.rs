//! Checks guarantee G9, that no secret is in plain text on a disk or in a log. Also checks that no
//! replica panics, and that no process exits without an injected fault. The harness searches the
//! files, and records its findings as `Event::Leak`.
//!
//! sled, the embedded database, panics when a disk fails, and the replica handles that as a failed
//! sync. So panics of sled count only in runs without disk faults.

use super::Violation;
use super::seen::Seen;
use crate::history::Event;

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let disks_fail = seen
        .faults
        .iter()
        .any(|fault| matches!(fault.family, "power" | "storage"));
    let broken = seen.lines.iter().filter_map(|line| {
        let what = match &line.event {
            Event::Leak { what, .. } if disks_fail && is_sleds_panic(what) => return None,
            Event::Leak { file, what } => format!("{what} in {file}"),
            Event::ReplicaEnds {
                replica,
                expected: false,
                how,
            } => format!("replica {replica} ended by itself: {how}"),
            _ => return None,
        };
        Some(Violation {
            promise: "G9",
            at: line.at,
            what,
        })
    });
    broken.collect()
}

fn is_sleds_panic(what: &str) -> bool {
    what.contains("panicked at") && what.contains("/sled-")
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    fn ends(expected: bool) -> Event {
        Event::ReplicaEnds {
            replica: 1,
            expected,
            how: "signal 6".to_owned(),
        }
    }

    #[test]
    fn a_crash_that_was_caused_is_fine_and_another_one_is_found() {
        HistoryBuilder::begin().note(5, ends(true)).is_good(check);
        let builder = HistoryBuilder::begin().note(5, ends(false));
        builder.is_bad(check, "replica 1 ended by itself: signal 6");
    }

    #[test]
    fn a_panic_of_sled_is_tolerated_only_where_disks_fail() {
        let panic = |builder: HistoryBuilder, of: &str| {
            let leak = Event::Leak {
                file: "replica-0.log".to_owned(),
                what: format!("thread 'x' panicked at {of}/src/lib.rs:1:1:"),
            };
            builder.note(5, leak)
        };
        let cut = || HistoryBuilder::begin().fault((1, 2), "power", "cut of one", &[0]);
        panic(cut(), "/registry/sled-0.34.7").is_good(check);
        panic(cut(), "crates/replica").is_bad(check, "panicked");
        panic(HistoryBuilder::begin(), "/registry/sled-0.34.7").is_bad(check, "panicked");
    }

    #[test]
    fn every_leak_is_found() {
        let leak = Event::Leak {
            file: "replica-0.log".to_owned(),
            what: "a panic".to_owned(),
        };
        let builder = HistoryBuilder::begin().note(5, leak);
        builder.is_bad(check, "a panic in replica-0.log");
    }
}
