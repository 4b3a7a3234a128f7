//! The call histories of one replica, in bounded memory.

use std::collections::{BTreeMap, HashMap};

use super::history::CallHistory;

/// Maximum memory for all histories, in bytes. The least recently updated ones are dropped first.
const BYTES_MAX: usize = 32 << 20;

/// Workspace and name of a sandbox.
type SandboxName = (String, String);

#[derive(Default)]
pub(super) struct CallStore {
    /// The key of each history in `by_age`.
    keys: HashMap<SandboxName, u64>,
    /// Each history and its size in bytes. The key is the value of `reports` at its last update, so
    /// the least recently updated one is first.
    by_age: BTreeMap<u64, (CallHistory, usize)>,
    /// The number of reports so far.
    reports: u64,
    bytes: usize,
}

impl CallStore {
    /// Merges a report into the history of its sandbox, and drops old histories if the store is
    /// then too large.
    pub(super) fn add(&mut self, report: CallHistory) {
        self.reports += 1;
        let before = self.keys.insert(name(&report), self.reports);
        let before = before.and_then(|key| self.by_age.remove(&key));
        let (mut history, former_size) = before.unwrap_or_default();
        history.merge(report);
        let size = history.size();
        self.bytes = self.bytes - former_size + size;
        self.by_age.insert(self.reports, (history, size));

        while self.bytes > BYTES_MAX
            && let Some((_, (oldest, size))) = self.by_age.pop_first()
        {
            self.keys.remove(&name(&oldest));
            self.bytes -= size;
        }
    }

    /// The history with the workspace and the name of `wanted`.
    pub(super) fn get(&self, wanted: &CallHistory) -> Option<&CallHistory> {
        let (history, _) = self.by_age.get(self.keys.get(&name(wanted))?)?;
        Some(history)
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
        let mut store = CallStore::default();
        for n in 1..100 {
            store.add(history(0));
            store.add(history(n));
        }
        assert!(store.bytes <= BYTES_MAX && store.keys.len() == 31);
        let is_kept = |n| store.get(&history(n)).is_some();
        assert_eq!([0, 1, 99].map(is_kept), [true, false, true]);
    }
}
