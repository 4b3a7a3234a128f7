//! The most recent API calls of one sandbox, as its agents report them.
//!
//! Merging is idempotent, so a report may arrive twice, late, or at several replicas.
//!
//! A report has an agent's newest calls without gaps, and `count`, the number of all calls since
//! that agent started. Together they give each call a number, which shows where two reports
//! overlap.

use std::collections::BTreeMap;

use evermint_core::provider::Sandbox;
use evermint_proto::v1;

/// Maximum number of calls per history.
pub(crate) const CALLS_MAX: usize = 200;
/// Maximum number of totals per history. There is one per agent process and provider.
const TOTALS_MAX: usize = 512;

/// The calls of a sandbox. Replicas also exchange it as a message.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct CallHistory {
    #[prost(string, tag = "1")]
    pub(crate) workspace: String,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// Empty in a request for the history of this name.
    #[prost(string, tag = "3")]
    pub(crate) id: String,
    /// Orders the sandboxes with this name.
    #[prost(uint64, tag = "4")]
    pub(crate) created_at: u64,
    /// One report per agent, the most recently updated one last.
    #[prost(message, repeated, tag = "5")]
    pub(crate) agents: Vec<v1::CallReport>,
    /// The id of the backend that created the sandbox, or empty. It decides who may read the
    /// history after the sandbox was deleted.
    #[prost(string, tag = "6")]
    pub(crate) backend: String,
    /// In the response to another replica, the date from which no call was dropped here.
    #[prost(uint64, tag = "7")]
    pub(crate) known_since: u64,
}

impl CallHistory {
    pub(crate) fn for_sandbox(sandbox: &Sandbox, agents: Vec<v1::CallReport>) -> Self {
        Self {
            workspace: sandbox.workspace.to_string(),
            name: sandbox.name.to_string(),
            id: sandbox.id.to_string(),
            created_at: sandbox.created_at.0,
            agents,
            backend: sandbox.backend.map(|id| id.to_string()).unwrap_or_default(),
            known_since: 0,
        }
    }

    /// Adds the calls of `other`. The history of a later sandbox with the same name replaces this
    /// one.
    pub(crate) fn merge(&mut self, other: Self) {
        if other.id != self.id {
            if (other.created_at, &other.id) > (self.created_at, &self.id) {
                *self = other;
            }
            return;
        }

        for report in other.agents {
            let known = self.agents.iter().position(|a| a.agent == report.agent);
            let merged = match known {
                Some(at) => joined(self.agents.remove(at), report),
                None => report,
            };
            self.agents.push(merged);
        }
        self.trim();
    }

    /// Drops the oldest agents and calls until the history is within its limits.
    fn trim(&mut self) {
        let size = |agent: &v1::CallReport| agent.totals.len().max(1);
        let mut totals: usize = self.agents.iter().map(size).sum();
        while totals > TOTALS_MAX {
            totals -= size(&self.agents.remove(0));
        }

        // Only the oldest calls of an agent are removed, because their numbers follow from its
        // count.
        let calls: usize = self.agents.iter().map(|agent| agent.calls.len()).sum();
        let mut removed = vec![0_usize; self.agents.len()];
        for _ in CALLS_MAX..calls {
            let oldest_per_agent = self.agents.iter().enumerate();
            let oldest_per_agent =
                oldest_per_agent.filter_map(|(i, a)| Some((a.calls.get(removed[i])?.time_ms, i)));
            if let Some((_, oldest)) = oldest_per_agent.min() {
                removed[oldest] += 1;
            }
        }

        for (agent, removed) in self.agents.iter_mut().zip(removed) {
            agent.calls.drain(..removed);
            agent.calls.shrink_to_fit();
        }
    }

    /// An estimate of its memory in bytes.
    pub(crate) fn size(&self) -> usize {
        let agent_size = |agent: &v1::CallReport| {
            size_of::<v1::CallReport>()
                + agent.calls.len() * size_of::<v1::Call>()
                + agent.totals.len() * size_of::<v1::CallTotals>()
        };
        let entries: usize = self.agents.iter().map(agent_size).sum();
        3 * size_of::<Self>() + entries + prost::Message::encoded_len(self)
    }

    /// The newest `limit` calls, oldest first.
    pub(crate) fn calls(&self, limit: usize) -> Vec<v1::Call> {
        let calls = self.agents.iter().flat_map(|agent| &agent.calls);
        let mut calls: Vec<&v1::Call> = calls.collect();
        calls.sort_by_key(|call| call.time_ms);
        let newest = calls[calls.len().saturating_sub(limit)..].iter();
        let named = newest.map(|call| v1::Call {
            sandbox: self.name.clone(),
            ..(*call).clone()
        });
        named.collect()
    }

    /// The totals of all agents, by provider.
    pub(crate) fn totals(&self) -> Vec<v1::CallTotals> {
        let mut sums: BTreeMap<&str, v1::CallTotals> = BTreeMap::new();
        for totals in self.agents.iter().flat_map(|agent| &agent.totals) {
            let sum = sums.entry(&totals.provider).or_default();
            sum.provider.clone_from(&totals.provider);
            sum.calls = sum.calls.saturating_add(totals.calls);
            sum.refused = sum.refused.saturating_add(totals.refused);
            sum.failed = sum.failed.saturating_add(totals.failed);
            sum.usage_incomplete = sum.usage_incomplete.saturating_add(totals.usage_incomplete);
            if let Some(usage) = &totals.usage {
                sum.usage.get_or_insert_default().add(usage);
            }
        }
        sums.into_values().collect()
    }
}

/// Joins two reports of one agent. The calls of the earlier one stay, unless there is a gap after
/// them.
fn joined(a: v1::CallReport, b: v1::CallReport) -> v1::CallReport {
    let (mut earlier, mut later) = if a.count <= b.count { (a, b) } else { (b, a) };

    // `before_later` calls precede the first one in `later`. If `earlier` reaches at least that
    // far, its calls up to that point go in front.
    let before_later = later.count.saturating_sub(later.calls.len() as u64);
    if let Some(overlap) = earlier.count.checked_sub(before_later) {
        let overlap = usize::try_from(overlap).unwrap_or(usize::MAX);
        let kept = earlier.calls.len().saturating_sub(overlap);
        earlier.calls.truncate(kept);
        earlier.calls.append(&mut later.calls);
        later.calls = earlier.calls;
    }
    later
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    /// The calls have their numbers as times.
    fn report(agent: u64, numbers: RangeInclusive<u64>) -> CallHistory {
        let call = |time_ms| v1::Call {
            time_ms,
            ..v1::Call::default()
        };
        let report = v1::CallReport {
            agent,
            count: *numbers.end(),
            totals: vec![v1::CallTotals {
                calls: *numbers.end(),
                ..v1::CallTotals::default()
            }],
            calls: numbers.map(call).collect(),
        };
        CallHistory {
            id: "a".to_owned(),
            agents: vec![report],
            ..CallHistory::default()
        }
    }

    fn merged(reports: impl IntoIterator<Item = CallHistory>) -> (Vec<u64>, u64) {
        let mut history = CallHistory::default();
        reports.into_iter().for_each(|report| history.merge(report));
        let times = history
            .calls(usize::MAX)
            .into_iter()
            .map(|call| call.time_ms);
        (times.collect(), history.totals()[0].calls)
    }

    #[test]
    fn repeated_late_and_overlapping_reports_count_once() {
        let ranges = [3..=4, 1..=2, 1..=2, 3..=6, 5..=5];
        let expected = (Vec::from_iter(1..=6), 6);
        assert_eq!(merged(ranges.map(|numbers| report(1, numbers))), expected);
    }

    #[test]
    fn the_newest_calls_of_all_agents_stay_and_totals_count_all() {
        let (times, total) = merged([report(1, 1..=200), report(2, 901..=1_000)]);
        assert_eq!(times, Vec::from_iter((101..=200).chain(901..=1_000)));
        assert_eq!(total, 1_200);
        let (times, total) = merged((0..600).map(|agent| report(agent, 1..=1)));
        assert_eq!((times.len(), total), (CALLS_MAX, TOTALS_MAX as u64));
    }

    #[test]
    fn a_new_sandbox_with_an_old_name_has_none_of_the_old_calls() {
        let new = CallHistory {
            id: "b".to_owned(),
            created_at: 1,
            ..report(2, 7..=7)
        };
        let reports = [report(1, 1..=2), new, report(1, 3..=3)];
        assert_eq!(merged(reports), (vec![7], 7));
    }
}
