//! Groups the failing connections of each connector by cause, for `doctor`, the console and the
//! alerts.
//!
//! A connector can have very many users, and some of them always have a revoked grant. Operators
//! therefore see counts and one example per cause, and `Summary::is_serious` decides whether they
//! have to act.

use std::collections::BTreeMap;

use crate::credential::{Refresh, Verdict};
use crate::id::ProviderId;
use crate::state::State;

/// Maximum number of distinct causes per verdict. Further causes are counted with the last one.
const CAUSES_MAX: usize = 4;

/// A problem of fewer users than this does not suggest a problem of their connector.
const USERS_MIN: u64 = 3;

/// The health of one connector's connections.
#[derive(Debug, Default)]
pub struct Summary<'a> {
    /// The number of connections.
    pub all: u64,
    /// The number of connections whose user has to log in again.
    pub ended: u64,
    /// The number of connections with another problem.
    pub failing: u64,
    /// The number of users whose own key an API refuses.
    pub refused_keys: u64,
    /// The number of failing connections that are in doubt, stopped, or have failed repeatedly.
    persistently_failing: u64,
    /// The problems by cause, the most frequent first.
    pub problems: Vec<Problem<'a>>,
}

/// The connections that have one cause.
#[derive(Debug)]
pub struct Problem<'a> {
    /// The number of connections with this cause.
    pub users: u64,
    /// One of these connections.
    pub example: ProviderId,
    /// The refresh of that example.
    pub refresh: &'a Refresh,
}

impl<'a> Summary<'a> {
    /// Summarizes every connector that has connections.
    pub fn of_all(state: &'a State) -> BTreeMap<ProviderId, Self> {
        let mut all: BTreeMap<_, Self> = BTreeMap::new();
        for (connector, _, count) in state.connection_verdicts() {
            all.entry(connector).or_default().all += count;
        }

        for credential in state.unhealthy_connections() {
            let Some((connector, refresh)) =
                credential.connector().zip(credential.refresh.as_ref())
            else {
                continue;
            };
            let summary = all.entry(connector).or_default();
            summary.refused_keys += u64::from(credential.key_refusal().is_some());
            match refresh.health().verdict {
                Verdict::Fresh | Verdict::Pending => continue,
                Verdict::NeedsReauthorization if !refresh.is_restored() => summary.ended += 1,
                verdict => {
                    summary.failing += 1;
                    summary.persistently_failing +=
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

    /// Whether an operator has to act on a problem. It is normal for some users to revoke their
    /// grants.
    pub fn is_serious(&self, Problem { refresh, .. }: &Problem<'_>) -> bool {
        match refresh.health().verdict {
            _ if refresh.is_restored() => true,
            Verdict::Misconfigured => true,
            Verdict::NeedsReauthorization => self.ended >= USERS_MIN && self.ended * 2 >= self.all,
            // Idle connections are not minted and so cannot fail. Compare with a fixed number
            // instead of a share of all users.
            _ => self.persistently_failing >= USERS_MIN.min(self.all),
        }
    }

    /// Adds a connection to the problem with the same verdict and cause, or starts a new problem.
    fn count(&mut self, example: ProviderId, refresh: &'a Refresh) {
        let kind = |r: &Refresh| (r.health().verdict, r.is_restored());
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

/// The beginning of the cause, without the details, which often contain a request id. `None` for a
/// mint in doubt, so that all of those form one group.
fn headline(refresh: &Refresh) -> Option<&str> {
    let is_doubt = refresh.health().verdict == Verdict::InDoubt;
    refresh
        .health()
        .cause
        .split([':', ';', '('])
        .next()
        .filter(|_| !is_doubt)
}
