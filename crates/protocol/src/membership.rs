//! Steps by which the leader changes Raft's membership to what the replicated state says. A change
//! that was interrupted is continued by the next leader.
//!
//! A registered replica follows the log as a standby; [`voters`](crate::voters) decides which
//! replicas vote. A replica whose disk was replaced joins under a new id, and the old id is removed
//! once it is lost.
//!
//! In Raft's terms, a standby is a *learner*. While the voters change, Raft has a *joint
//! configuration* with both the old and the new set.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::id::ReplicaId;
use evermint_core::state::{Replica, State};
use evermint_core::version::LEVEL_MIN;

use crate::voters::{RegisteredReplicas, VoterHealth, check_removal, chosen_voters, next_voters};

/// One change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Replicate to the replica at this address, without a vote.
    AddLearner(ReplicaId, String),
    /// Make exactly these replicas the voters.
    SetVoters(BTreeSet<ReplicaId>),
    /// Stop replicating to these replicas.
    DropLearners(BTreeSet<ReplicaId>),
    /// Record that a replica has moved to this address, which no other one has.
    SettleAddress(ReplicaId, String),
    /// Remove a replica from the state: another one has joined at its address.
    RemoveReplica(ReplicaId),
}

/// Raft's membership.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    /// The voters; two sets while one replaces the other.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// All replicas to which the log is replicated, with the address at which each one has
    /// *settled*: it has joined there, or has had that address to itself after a move.
    pub nodes: BTreeMap<ReplicaId, String>,
}

/// The next step, if one is needed, as decided by `leader`.
pub fn next_step(
    state: &State,
    leader: ReplicaId,
    membership: &Membership,
    health: &RegisteredReplicas,
) -> Option<MembershipStep> {
    // Finish a joint configuration first.
    if let [_, next] = &membership.voters[..] {
        return Some(MembershipStep::SetVoters(next.clone()));
    }

    let voters = membership.voters.first()?;
    let registered = &state.replicas;
    let nodes = &membership.nodes;

    // Start replicating to a newly registered replica.
    if let Some(replica) = registered.values().find(|r| !nodes.contains_key(&r.id)) {
        return Some(MembershipStep::AddLearner(
            replica.id,
            replica.peer_address.clone(),
        ));
    }

    // The voters are chosen automatically, unless an operator has listed them in the state.
    let next = if state.meta.voters.is_empty() {
        next_voters(leader, voters, health)
    } else {
        chosen_voters(&state.meta.voters, voters, health)
    };
    if let Some(next) = next {
        return Some(MembershipStep::SetVoters(next));
    }

    let is_settled = |r: &Replica| nodes.get(&r.id) == Some(&r.peer_address);
    let neighbours = |r: &Replica| {
        let others = registered.values().filter(|other| other.id != r.id);
        Vec::from_iter(others.filter(|other| other.peer_address == r.peer_address))
    };
    let mut replicas = registered.values();
    if let Some(moved) = replicas.find(|r| !is_settled(r) && neighbours(r).is_empty()) {
        return Some(MembershipStep::SettleAddress(
            moved.id,
            moved.peer_address.clone(),
        ));
    }

    // Remove a lost replica whose address a new one has taken over. A replica that has moved to the
    // address of another member has not settled there. It may only have copied settings, so it
    // neither replaces that member nor is replaced by it.
    let has_health =
        |id: &ReplicaId, what: fn(VoterHealth) -> bool| health.get(id).is_some_and(|h| what(*h));
    let is_successor = |r: &Replica| is_settled(r) && has_health(&r.id, VoterHealth::answers);
    if let Some(replaced) = registered.values().find(|r| {
        has_health(&r.id, |h| h == VoterHealth::Lost)
            && is_settled(r)
            && neighbours(r).iter().any(|other| is_successor(other))
            && check_removal(leader, voters, health, r.id).is_ok()
    }) {
        return Some(MembershipStep::RemoveReplica(replaced.id));
    }

    // Stop replicating to replicas that were removed from the state.
    let is_stray = |id: &ReplicaId| !voters.contains(id) && !registered.contains_key(id);
    let stray: BTreeSet<_> = nodes.keys().copied().filter(is_stray).collect();
    (!stray.is_empty()).then_some(MembershipStep::DropLearners(stray))
}

/// The feature level that every registered replica supports, if it is higher than the cluster's.
/// `supported` is `None` for a replica that has not sent a heartbeat yet.
pub fn next_feature_level(
    level: u32,
    supported: impl IntoIterator<Item = Option<u32>>,
) -> Option<u32> {
    let supported: Vec<u32> = supported.into_iter().collect::<Option<_>>()?;
    supported.into_iter().min().filter(|least| *least > level)
}

/// Whether a cluster at `level` may rise to [`LEVEL_MIN`] although some replicas are silent: most
/// voters support it, and no replica is known not to. So a dead member does not block an upgrade.
pub fn can_rise_to_min(
    level: u32,
    voters: &BTreeSet<ReplicaId>,
    supported: &BTreeMap<ReplicaId, u32>,
) -> bool {
    let heard = voters.iter().filter(|id| supported.contains_key(id));
    level < LEVEL_MIN
        && supported.values().all(|level| *level >= LEVEL_MIN)
        && heard.count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use VoterHealth::{Lost, Silent, Stable};
    use evermint_core::id::InstallationId;
    use evermint_core::time::CalendarMs;

    use super::*;

    fn state(replicas: &[(u64, &str)]) -> State {
        let mut state = State::default();
        for (id, address) in replicas {
            let id = ReplicaId(*id);
            let replica = Replica {
                id,
                installation: InstallationId(id.0.into()),
                peer_address: (*address).to_owned(),
                api_address: String::new(),
                joined_at: CalendarMs(0),
            };
            state.replicas.insert(id, Arc::new(replica));
        }
        state
    }

    fn set(ids: &[u64]) -> BTreeSet<ReplicaId> {
        ids.iter().copied().map(ReplicaId).collect()
    }

    #[track_caller]
    fn check(
        what: &str,
        registered: &[(u64, &str)],
        (voters, nodes): (&[&[u64]], &[(u64, &str)]),
        health: &[(u64, VoterHealth)],
        step: Option<MembershipStep>,
    ) {
        let nodes = nodes
            .iter()
            .map(|(id, at)| (ReplicaId(*id), (*at).to_owned()));
        let membership = Membership {
            voters: voters.iter().map(|ids| set(ids)).collect(),
            nodes: nodes.collect(),
        };
        let health = health.iter().map(|(id, health)| (ReplicaId(*id), *health));
        let next = next_step(
            &state(registered),
            ReplicaId(1),
            &membership,
            &health.collect(),
        );
        assert_eq!(next, step, "{what}");
    }

    #[test]
    fn the_membership_follows_the_registered_replicas_step_by_step() {
        const ABC: [(u64, &str); 3] = [(1, "a"), (2, "b"), (3, "c")];
        let stable = [(1, Stable), (2, Stable), (3, Stable)];
        check(
            "as it should be",
            &ABC,
            (&[&[1, 2, 3]], &ABC),
            &stable,
            None,
        );
        check(
            "a new replica is a standby first",
            &ABC[..2],
            (&[&[1]], &ABC[..1]),
            &stable[..2],
            Some(MembershipStep::AddLearner(ReplicaId(2), "b".to_owned())),
        );
        check(
            "and stays one",
            &ABC[..2],
            (&[&[1]], &ABC[..2]),
            &stable[..2],
            None,
        );
        check(
            "until a third one is there",
            &ABC,
            (&[&[1]], &ABC),
            &stable,
            Some(MembershipStep::SetVoters(set(&[1, 2, 3]))),
        );
        check(
            "a change that was interrupted is completed",
            &ABC,
            (&[&[1], &[1, 2, 3]], &ABC),
            &[],
            Some(MembershipStep::SetVoters(set(&[1, 2, 3]))),
        );
        check(
            "a removed replica loses its vote",
            &ABC[..2],
            (&[&[1, 2, 3]], &ABC),
            &stable[..2],
            Some(MembershipStep::SetVoters(set(&[1]))),
        );
        check(
            "and is then dropped",
            &ABC[..2],
            (&[&[1]], &ABC),
            &stable[..2],
            Some(MembershipStep::DropLearners(set(&[3]))),
        );
    }

    #[test]
    fn a_replaced_disk_gives_its_vote_to_its_successor_and_is_forgotten() {
        let all = [(1, "a"), (2, "b"), (3, "c"), (4, "c")];
        let health = |third| [(1, Stable), (2, Stable), (3, third), (4, Stable)];
        let before: (&[&[u64]], _) = (&[&[1, 2, 3]], &all[..]);
        check("not yet lost", &all, before, &health(Silent), None);
        let next = Some(MembershipStep::SetVoters(set(&[1, 2, 4])));
        check("lost", &all, before, &health(Lost), next);
        let after: (&[&[u64]], _) = (&[&[1, 2, 4]], &all[..]);
        check(
            "replaced",
            &all,
            after,
            &health(Lost),
            Some(MembershipStep::RemoveReplica(ReplicaId(3))),
        );
    }

    #[test]
    fn a_replaced_disk_loses_its_vote_also_without_another_standby() {
        let all = [(1, "a"), (2, "b"), (3, "c"), (4, "d"), (5, "d")];
        let before: (&[&[u64]], _) = (&[&[1, 2, 3, 4, 5]], &all[..]);
        let health = [
            (1, Stable),
            (2, Stable),
            (3, Stable),
            (4, Lost),
            (5, Stable),
        ];
        let step = Some(MembershipStep::RemoveReplica(ReplicaId(4)));
        check("five voters, four machines", &all, before, &health, step);
    }

    #[test]
    fn a_later_replica_is_removed_if_the_earlier_one_at_its_address_has_returned() {
        let all = [(1, "a"), (2, "b"), (3, "c"), (4, "c")];
        let joined: (&[&[u64]], _) = (&[&[1, 2, 3]], &all[..]);
        let health = [(1, Stable), (2, Stable), (3, Stable), (4, Lost)];
        let step = Some(MembershipStep::RemoveReplica(ReplicaId(4)));
        check("both have joined there", &all, joined, &health, step);
    }

    #[test]
    fn a_replica_that_moved_to_the_address_of_another_one_replaces_nobody() {
        // Replica 3 joined at c, and is now where 2 was.
        let moved = [(1, "a"), (2, "b"), (3, "b"), (4, "d")];
        let joined: (&[&[u64]], _) = (&[&[1, 3, 4]], &[(1, "a"), (2, "b"), (3, "c"), (4, "d")][..]);
        let health = [(1, Stable), (2, Lost), (3, Stable), (4, Stable)];
        check("it keeps its place", &moved, joined, &health, None);

        let health = [(1, Stable), (2, Stable), (3, Lost), (4, Stable)];
        let voters: &[&[u64]] = &[&[1, 2, 4]];
        check(
            "nor is it replaced",
            &moved,
            (voters, joined.1),
            &health,
            None,
        );

        // Replica 2 has moved to the address of 3, which joined later.
        let copied = [(1, "a"), (2, "c"), (3, "c"), (4, "d")];
        let health = [(1, Stable), (2, Lost), (3, Stable), (4, Stable)];
        check("nor by a later one", &copied, joined, &health, None);
    }

    #[test]
    fn a_replica_that_moved_to_a_free_address_is_replaced_there() {
        // Replica 2 has taken the address that 3 has left.
        let shifted = [(1, "a"), (2, "c"), (3, "e"), (4, "d")];
        let voters: &[&[u64]] = &[&[1, 3, 4]];
        let joined = [(1, "a"), (2, "b"), (3, "c"), (4, "d")];
        let health = [(1, Stable), (2, Lost), (3, Stable), (4, Stable)];
        let step = Some(MembershipStep::SettleAddress(ReplicaId(2), "c".to_owned()));
        check("it settles", &shifted, (voters, &joined), &health, step);
        check("and stays", &shifted, (voters, &shifted), &health, None);

        let all = [&shifted[..], &[(5, "c")]].concat();
        let health = [&health[..], &[(5, Stable)]].concat();
        let step = Some(MembershipStep::RemoveReplica(ReplicaId(2)));
        check("a new disk", &all, (voters, &all), &health, step);
    }

    #[test]
    fn the_feature_level_is_raised_once_every_replica_supports_it() {
        for (supported, expected) in [
            (&[Some(2), Some(2), Some(3)][..], Some(2)),
            (&[Some(2), Some(1), Some(2)], None),
            (&[Some(2), None, Some(2)], None),
            (&[], None),
        ] {
            let next = next_feature_level(1, supported.iter().copied());
            assert_eq!(next, expected, "{supported:?}");
        }
        assert_eq!(next_feature_level(2, [Some(2)]), None);
    }

    #[test]
    fn most_voters_are_enough_for_the_lowest_level_unless_a_replica_is_known_to_lack_it() {
        let voters = BTreeSet::from([1, 2, 3].map(ReplicaId));
        let (old, new) = (LEVEL_MIN - 1, LEVEL_MIN + 1);
        for (level, supported, expected) in [
            (old, &[(1, new), (2, LEVEL_MIN)][..], true),
            (old, &[(1, new)], false),
            (old, &[(1, new), (4, new)], false),
            (old, &[(1, new), (2, new), (4, old)], false),
            (LEVEL_MIN, &[(1, new), (2, new)], false),
        ] {
            let supported = supported.iter().map(|&(id, level)| (ReplicaId(id), level));
            let supported = BTreeMap::from_iter(supported);
            let can_rise = can_rise_to_min(level, &voters, &supported);
            assert_eq!(can_rise, expected, "{supported:?}");
        }
    }
}
