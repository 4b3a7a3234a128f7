//! Counts refused calls for the audit trail.
//!
//! Anybody who can reach a replica can cause any number of refused calls, which must fill neither
//! the log nor the memory. So calls with the same caller, method and reason are counted in one
//! record.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use evermint_core::audit::{Origin, RefusedCalls};
use evermint_core::time::UnixMs;

/// Maximum number of records that are counted separately.
const KINDS_MAX: usize = 256;

/// Caller, method and reason of the record that counts all further calls.
const OTHERS: &str = "(others)";

/// Caller, method and reason.
type DeniedCallKey = (Origin, String, String);

/// The groups that are not written yet, each with its number of calls and the time of the first
/// one.
#[derive(Debug, Default)]
pub struct DeniedCallGroups(BTreeMap<DeniedCallKey, (u64, UnixMs)>);

impl DeniedCallGroups {
    /// Adds calls to their group. If there are too many groups, a new one is merged into a common
    /// group for all others.
    pub fn add(&mut self, by: Origin, calls: RefusedCalls<UnixMs>) {
        let mut kind = (by, calls.method, calls.reason);
        if self.0.len() >= KINDS_MAX && !self.0.contains_key(&kind) {
            let by = Origin {
                who: OTHERS.to_owned(),
                name: String::new(),
                from: String::new(),
                replica: kind.0.replica,
                login: Default::default(),
            };
            kind = (by, OTHERS.to_owned(), OTHERS.to_owned());
        }

        let (count, since) = self.0.entry(kind).or_insert((0, calls.since));
        *count = count.saturating_add(calls.count);
        *since = calls.since.min(*since);
    }

    /// Removes the `max` records with the most calls.
    pub fn take(&mut self, max: usize) -> Vec<(Origin, RefusedCalls<UnixMs>)> {
        let mut all: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
        all.sort_by_key(|(_, (count, _))| Reverse(*count));
        self.0.extend(all.split_off(max.min(all.len())));

        let record = |((by, method, reason), (count, since))| {
            let calls = RefusedCalls {
                method,
                reason,
                count,
                since,
            };
            (by, calls)
        };
        all.into_iter().map(record).collect()
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::ReplicaId;

    use super::*;

    fn call(n: usize, since: u64) -> (Origin, RefusedCalls<UnixMs>) {
        let by = Origin {
            who: format!("caller {n}"),
            name: String::new(),
            from: "10.0.0.1".to_owned(),
            replica: ReplicaId(1),
            login: Default::default(),
        };
        let calls = RefusedCalls {
            method: "/m".to_owned(),
            reason: "denied".to_owned(),
            count: 1,
            since: UnixMs(since),
        };
        (by, calls)
    }

    #[test]
    fn calls_of_one_kind_are_one_record_and_records_are_bounded() {
        let mut refusals = DeniedCallGroups::default();
        for n in 0..KINDS_MAX * 4 {
            for (by, calls) in [call(n, 5), call(7, 4)] {
                refusals.add(by, calls);
            }
        }
        assert_eq!(refusals.0.len(), KINDS_MAX + 1);
        let taken = refusals.take(2);
        let counts = taken
            .iter()
            .map(|(by, calls)| (by.who.as_str(), calls.count));
        let expected = [
            ("caller 7", KINDS_MAX as u64 * 4 + 1),
            (OTHERS, KINDS_MAX as u64 * 3),
        ];
        assert_eq!(counts.collect::<Vec<_>>(), expected);
        assert_eq!(taken[0].1.since, UnixMs(4));
        // The others wait, and none is counted twice.
        assert_eq!(refusals.take(usize::MAX).len(), KINDS_MAX - 1);
        assert!(refusals.is_empty());
    }
}
