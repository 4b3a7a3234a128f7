//! The overdue mints of one shard that nobody waits for.
//!
//! There can be very many: keep-alives after an import, or the mints of readers who gave up during
//! an outage. Only a few per connector get an actor at a time, so that this takes little memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use evermint_core::id::{CredentialId, ProviderId};
use evermint_core::time::UnixMs;
use evermint_failpoint::{Defect, has_defect};

/// Number of these mints of a connector that have an actor in one shard.
const STARTED: usize = 4;

/// Up to this number, a token endpoint of the connector that has no such mint gets one too.
const STARTED_MAX: usize = 16;

/// Has one lane per connector, so that an issuer that is down holds up only its own users.
#[derive(Default)]
pub(crate) struct Backlog(BTreeMap<ProviderId, Lane>);

/// The users of a connector can have different token endpoints, one for each tenant. These take
/// turns, so that a failing tenant does not hold up the others.
#[derive(Default)]
struct Lane {
    /// The connections that have been given an actor, with their endpoints.
    started: Vec<(String, CredentialId)>,
    /// The other connections, by endpoint and due time.
    waiting: BTreeMap<String, BTreeSet<(UnixMs, CredentialId)>>,
    /// The endpoint that had the last turn.
    last: String,
}

impl Backlog {
    pub(crate) fn add(
        &mut self,
        connector: ProviderId,
        endpoint: &str,
        due_at: UnixMs,
        id: CredentialId,
    ) {
        let endpoint = if has_defect(Defect::TenantsShareLine) {
            ""
        } else {
            endpoint
        };
        let lane = self.0.entry(connector).or_default();
        let waiting = lane.waiting.entry(endpoint.to_owned()).or_default();
        waiting.insert((due_at, id));
    }

    /// Takes a connection of the first connector that has room for one. A connection that was
    /// returned earlier takes up room while `is_running` is true for it.
    pub(crate) fn pop(
        &mut self,
        is_running: impl Fn(&CredentialId) -> bool,
    ) -> Option<CredentialId> {
        self.0.retain(|_, lane| {
            lane.started.retain(|(_, id)| is_running(id));
            !lane.started.is_empty() || !lane.waiting.is_empty()
        });
        self.0.values_mut().find_map(Lane::pop)
    }
}

impl Lane {
    /// Takes the most overdue connection of the next endpoint that may start one.
    fn pop(&mut self) -> Option<CredentialId> {
        if self.started.len() >= STARTED_MAX {
            return None;
        }

        let later = self
            .waiting
            .range::<String, _>((Excluded(&self.last), Unbounded));
        let (endpoint, _) = later.chain(&self.waiting).find(|(endpoint, _)| {
            self.started.len() < STARTED || self.started.iter().all(|(busy, _)| busy != *endpoint)
        })?;
        self.last = endpoint.clone();

        let waiting = self.waiting.get_mut(&self.last)?;
        let (_, id) = waiting.pop_first()?;
        if waiting.is_empty() {
            self.waiting.remove(&self.last);
        }
        self.started.push((self.last.clone(), id.clone()));
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backlog with 100 users at each of the `tenants`, those of the first being the most overdue.
    fn backlog(tenants: u128) -> Backlog {
        let mut backlog = Backlog::default();
        for n in 0..100 * tenants {
            let id = CredentialId {
                provider: ProviderId(n),
                key: "TOKEN".parse().unwrap(),
            };
            let due_at = UnixMs(n.try_into().unwrap());
            backlog.add(ProviderId(0), &(n / 100).to_string(), due_at, id);
        }
        backlog
    }

    #[test]
    fn tenants_whose_mints_never_end_hold_up_no_other_tenant() {
        for failing in [1, 4, 12] {
            let mut backlog = backlog(failing + 2);
            let is_stuck = |id: &CredentialId| id.provider.0 / 100 < failing;
            let started = std::iter::from_fn(|| backlog.pop(is_stuck));
            assert_eq!(started.filter(|id| !is_stuck(id)).count(), 200);
        }
    }

    #[test]
    fn few_connections_have_an_actor_however_many_tenants_there_are() {
        for (tenants, expected) in [(1, STARTED), (500, STARTED_MAX)] {
            let mut backlog = backlog(tenants);
            let started = std::iter::from_fn(|| backlog.pop(|_| true));
            assert_eq!(started.count(), expected);
        }
    }
}
