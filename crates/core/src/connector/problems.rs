//! The problems of connections, summed up by cause, for `doctor`, the console and the alerts.

use std::collections::BTreeMap;

use crate::credential::{Refresh, Verdict};
use crate::id::ProviderId;
use crate::state::State;

/// Most causes with one verdict that are told apart. Further ones count for the last of them.
const CAUSES_MAX: usize = 4;

/// Fewer users with a problem say nothing about their connector.
const USERS_MIN: u64 = 3;

/// The connections of one connector.
#[derive(Debug, Default)]
pub struct Summary<'a> {
    /// Their number.
    pub all: u64,
    /// Those whose user has to log in.
    pub ended: u64,
    /// Those with another problem.
    pub failing: u64,
    /// Those of the failing ones that have failed repeatedly.
    lasting: u64,
    /// The most frequent one first.
    pub problems: Vec<Problem<'a>>,
}

/// The connections that have one cause.
#[derive(Debug)]
pub struct Problem<'a> {
    /// Their number.
    pub users: u64,
    /// One of them.
    pub example: ProviderId,
    /// The refresh of that example.
    pub refresh: &'a Refresh,
}

impl<'a> Summary<'a> {
    /// Those of all connectors that have connections. Takes time for all credentials.
    pub fn of_all(state: &'a State) -> BTreeMap<ProviderId, Self> {
        let mut all: BTreeMap<_, Self> = BTreeMap::new();
        for credential in state.credentials.values() {
            let Some((connector, refresh)) =
                credential.connector().zip(credential.refresh.as_ref())
            else {
                continue;
            };
            let summary = all.entry(connector).or_default();
            summary.all += 1;
            match refresh.health.verdict {
                Verdict::Fresh | Verdict::Pending => continue,
                Verdict::NeedsReauthorization if !refresh.is_restored() => summary.ended += 1,
                verdict => {
                    summary.failing += 1;
                    summary.lasting +=
                        u64::from(verdict == Verdict::InDoubt || credential.trouble().is_some());
                }
            }
            summary.count(credential.id.provider, refresh);
        }
        for summary in all.values_mut() {
            summary
                .problems
                .sort_by_key(|problem| std::cmp::Reverse(problem.users));
        }
        all
    }

    /// Whether an operator has to act. That some users revoke their grants is normal.
    pub fn is_serious(&self, Problem { refresh, .. }: &Problem<'_>) -> bool {
        match refresh.health.verdict {
            _ if refresh.is_restored() => true,
            Verdict::Misconfigured => true,
            Verdict::NeedsReauthorization => self.ended >= USERS_MIN && self.ended * 2 >= self.all,
            // Idle users cannot fail, so the share of all users says little.
            _ => self.lasting >= USERS_MIN.min(self.all),
        }
    }

    fn count(&mut self, example: ProviderId, refresh: &'a Refresh) {
        let kind = |r: &Refresh| (r.health.verdict, r.is_restored());
        let similar = self
            .problems
            .iter_mut()
            .filter(|p| kind(p.refresh) == kind(refresh));
        let known = (1..)
            .zip(similar)
            .find(|(n, p)| *n == CAUSES_MAX || headline(p.refresh) == headline(refresh));
        match known {
            Some((_, problem)) => problem.users += 1,
            None => self.problems.push(Problem {
                users: 1,
                example,
                refresh,
            }),
        }
    }
}

/// A cause without its details, which often have the id of a request.
fn headline(refresh: &Refresh) -> Option<&str> {
    let is_doubt = refresh.health.verdict == Verdict::InDoubt;
    refresh
        .health
        .cause
        .split([':', ';', '('])
        .next()
        .filter(|_| !is_doubt)
}
