//! Checks guarantee G14: a partial failure of one replica, such as a hanging disk, does not stop
//! the others. While it lasts, writes go on, no token expires, and the leader moves the replica's
//! shards to others. `nemesis/partial.rs` takes the measurements.

use super::Violation;
use super::seen::Seen;
use crate::history::Event;

/// The longest wait of a write, and the time within which an impaired replica loses its shards.
const BOUND_MS: u64 = 10_000;

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for line in seen.lines {
        let Event::Progress(progress) = &line.event else {
            continue;
        };
        let (write, shards) = (progress.slowest_write_ms, progress.owned_shards_ms);
        let expired = &progress.expired;
        let problems = [
            (write > BOUND_MS).then(|| format!("a write waited {write} ms")),
            (shards > BOUND_MS).then(|| format!("the replica owned shards after {shards} ms")),
            (!expired.is_empty()).then(|| format!("tokens expired: {expired:?}")),
        ];
        violations.extend(problems.into_iter().flatten().map(|problem| Violation {
            promise: "G14",
            at: line.at,
            what: format!("{}: {problem}", progress.name),
        }));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;
    use crate::history::Progress;

    fn builder(slowest_write_ms: u64, owned_shards_ms: u64, expired: &[&str]) -> HistoryBuilder {
        let progress = Progress {
            name: "a disk hangs".to_owned(),
            slowest_write_ms,
            owned_shards_ms,
            expired: expired.iter().map(|name| (*name).to_owned()).collect(),
        };
        HistoryBuilder::begin().note(60_000, Event::Progress(progress))
    }

    #[test]
    fn each_lack_of_progress_is_found() {
        builder(10_000, 10_000, &[]).is_good(check);
        builder(10_001, 0, &[]).is_bad(check, "a write waited");
        builder(0, 10_001, &[]).is_bad(check, "owned shards");
        builder(0, 0, &["crm"]).is_bad(check, "tokens expired");
    }
}
