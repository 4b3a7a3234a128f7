//! The call histories of one replica, in bounded memory.

use std::collections::{BTreeMap, HashMap};

use evermint_core::time::CalendarMs;

use super::history::CallHistory;

/// Maximum memory for all histories, in bytes. The least recently updated ones are dropped first.
const BYTES_MAX: usize = 32 << 20;

/// Workspace and name of a sandbox.
type SandboxName = (String, String);

pub(crate) struct CallStore {
    /// The key of each history in `by_age`.
    keys: HashMap<SandboxName, u64>,
    /// The key is the value of `reports` at the last update, so the least recently updated history
    /// is first.
    by_age: BTreeMap<u64, Entry>,
    /// The number of reports so far.
    reports: u64,
    bytes: usize,
    /// No report that has arrived after this date was dropped.
    known_since: CalendarMs,
}

struct Entry {
    history: CallHistory,
    /// In bytes.
    size: usize,
    /// The store's `known_since` when this history began. Dropping others does not affect it.
    known_since: CalendarMs,
    updated_at: CalendarMs,
}

impl CallStore {
    pub(super) fn new(now: CalendarMs) -> Self {
        Self {
            keys: HashMap::new(),
            by_age: BTreeMap::new(),
            reports: 0,
            bytes: 0,
            known_since: now,
        }
    }

    /// Merges a report into the history of its sandbox, and drops old histories if the store is
    /// then too large.
    pub(super) fn add(&mut self, report: CallHistory, now: CalendarMs) {
        self.reports += 1;
        let before = self.keys.insert(name(&report), self.reports);
        let before = before.and_then(|key| self.by_age.remove(&key));
        let mut entry = before.unwrap_or_else(|| Entry {
            history: CallHistory::default(),
            size: 0,
            known_since: self.known_since,
            updated_at: now,
        });

        self.bytes -= entry.size;
        entry.history.merge(report);
        entry.size = entry.history.size();
        entry.updated_at = now;
        self.bytes += entry.size;
        self.by_age.insert(self.reports, entry);

        while self.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.keys.remove(&name(&oldest.history));
            self.bytes -= oldest.size;
            self.known_since = self.known_since.max(oldest.updated_at);
        }
    }

    /// The history with the workspace and the name of `wanted`, and its `known_since`. It has no
    /// id if there is none.
    pub(crate) fn get(&self, wanted: &CallHistory) -> CallHistory {
        let key = self.keys.get(&name(wanted));
        match key.and_then(|key| self.by_age.get(key)) {
            Some(entry) => CallHistory {
                known_since: entry.known_since.0,
                ..entry.history.clone()
            },
            None => CallHistory {
                known_since: self.known_since.0,
                ..CallHistory::default()
            },
        }
    }
}

fn name(history: &CallHistory) -> SandboxName {
    (history.workspace.clone(), history.name.clone())
}

#[cfg(test)]
mod tests {
    use evermint_proto::v1;

    use super::*;

    #[test]
    fn the_sandbox_without_calls_for_the_longest_time_is_dropped() {
        let history = |n: usize| CallHistory {
            name: n.to_string(),
            id: n.to_string(),
            agents: vec![v1::CallReport {
                count: 1,
                calls: vec![v1::Call {
                    path: "x".repeat(1 << 20),
                    ..v1::Call::default()
                }],
                ..v1::CallReport::default()
            }],
            ..CallHistory::default()
        };
        let mut store = CallStore::new(CalendarMs(1_000));
        for n in 1..100 {
            let now = CalendarMs(1_000 + n as u64);
            store.add(history(0), now);
            store.add(history(n), now);
        }
        assert!(store.bytes <= BYTES_MAX && store.keys.len() == 31);
        let is_kept = |n| !store.get(&history(n)).id.is_empty();
        assert_eq!([0, 1, 99].map(is_kept), [true, false, true]);

        // The histories from 70 on are left, and that of 0 was never dropped.
        let known_since = |n| store.get(&history(n)).known_since;
        assert_eq!([0, 1].map(known_since), [1_000, 1_069]);
    }
}
