//! Decides which replicas stop when committed histories conflict, and tells the operator what
//! happened.
//!
//! Neither side of a fork is overwritten, because each has acknowledged writes that the other
//! lacks. The side with a majority of the voters goes on. A replica on the other side stops and
//! keeps its files.
//!
//! A *fork* can arise when a disk is restored from an older snapshot. `rejoin` calls `check` with
//! the findings of each survey of the peers. The peers on the other side of the fork are this
//! replica's *opponents*.

use std::collections::BTreeSet;

use evermint_core::id::ReplicaId;
use evermint_core::lineage::History;
use evermint_core::state::State;
use evermint_failpoint::{Defect, has_defect};
use evermint_protocol::voters::majority;

use crate::error::{Error, replica_list};
use crate::membership::survey::{Findings, PeerHistory};

/// The peers whose history conflicts with this replica's.
pub(crate) fn opponents(findings: &Findings) -> BTreeSet<ReplicaId> {
    let conflicting = findings.histories.iter().filter(|(_, peer)| peer.conflicts);
    conflicting.map(|(id, _)| *id).collect()
}

/// Checks whether a replica with this `state` and these `voters` may go on.
///
/// # Errors
/// [`Error::Forked`] if it is not on the side of the majority.
pub(crate) fn check(
    state: &State,
    voters: &BTreeSet<ReplicaId>,
    findings: &Findings,
) -> Result<(), Error> {
    let opponents = opponents(findings);
    let are_majority_of = |voters: &BTreeSet<ReplicaId>| {
        voters.intersection(&opponents).count() >= majority(voters.len())
    };

    // The two sides can disagree about the voters. A disk from before the cluster grew lists fewer
    // of them, so the larger set counts. A replica that this disk does not know proves by itself
    // that the disk's list is outdated.
    let prevails = |id: &ReplicaId, peer: &PeerHistory| {
        let has_grown = peer.voters.len() > voters.len();
        let is_stranger = id.0 >= state.meta.next_replica;
        are_majority_of(voters)
            || (has_grown && (is_stranger || are_majority_of(&peer.voters)))
            || has_defect(Defect::StopsWithoutMajority)
    };

    let prevailing = findings
        .histories
        .iter()
        .filter(|(id, peer)| peer.conflicts && prevails(id, peer));
    match prevailing.max_by_key(|(_, peer)| peer.history.position) {
        None => Ok(()),
        Some((_, peer)) => Err(Error::Forked {
            others: replica_list(opponents.iter().copied()),
            comparison: compare(&History::from_state(state), peer),
        }),
    }
}

/// The error for a sole voter that has acted as the leader, although `strangers` that it does not
/// know have joined its cluster.
pub(crate) fn led_without(
    strangers: &BTreeSet<ReplicaId>,
    state: &State,
    findings: &Findings,
) -> Error {
    let comparison = match strangers.iter().find_map(|id| findings.histories.get(id)) {
        Some(peer) => compare(&History::from_state(state), peer),
        None => "This replica continued from a copy that was made before the others joined, and \
                 cannot reach them to compare the changes"
            .to_owned(),
    };

    Error::Forked {
        others: replica_list(strangers.iter().copied()),
        comparison,
    }
}

/// Says which copy is newer, and how much each side has that the other lacks.
fn compare(own: &History, peer: &PeerHistory) -> String {
    let Some(fork) = own.fork_from(&peer.history) else {
        return "The side that was not restored has the newer copy".to_owned();
    };

    let verdict = if fork.is_original {
        "This replica has the newer copy, and the others continued from an older one"
    } else {
        "The others have the newer copy, and this replica continued from an older one"
    };
    let changes = |history: &History| {
        let count = history.position.0 - fork.last_common.0;
        let date = jiff::Timestamp::from_millisecond(history.changed_at.0.cast_signed())
            .unwrap_or_default();
        format!("{count} (the last at {date:.0})")
    };
    format!(
        "{verdict}. Changes that only this replica has: {}. Changes that only the others have: {}",
        changes(own),
        changes(&peer.history)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a replica stops that knows the replicas up to `known`, when `opponents` with
    /// `their_voters` conflict with it.
    fn stops(known: u64, own_voters: &[u64], opponents: &[u64], their_voters: &[u64]) -> bool {
        let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect::<BTreeSet<_>>();
        let mut state = State::default();
        state.meta.next_replica = known + 1;

        let mut findings = Findings::default();
        for id in ids(opponents) {
            let peer = PeerHistory {
                conflicts: true,
                voters: ids(their_voters),
                ..PeerHistory::default()
            };
            findings.histories.insert(id, peer);
        }
        check(&state, &ids(own_voters), &findings).is_err()
    }

    #[test]
    fn a_majority_of_the_voters_stops_a_replica() {
        assert!(stops(3, &[1, 2, 3], &[2, 3], &[1, 2, 3]));
        assert!(stops(2, &[1], &[1], &[1]), "a standby");
    }

    #[test]
    fn a_minority_stops_nobody() {
        assert!(!stops(3, &[1, 2, 3], &[2], &[1, 2, 3]));
        assert!(
            !stops(3, &[1, 2, 3], &[1], &[1]),
            "it believes that it is alone"
        );
        assert!(
            !stops(5, &[1, 2, 3], &[3, 4, 5], &[1, 2, 3]),
            "standbys do not count"
        );
        assert!(
            !stops(5, &[1, 2, 3, 4, 5], &[1, 2], &[1, 2, 3]),
            "a former majority"
        );
    }

    #[test]
    fn a_disk_from_before_the_cluster_grew_gives_way() {
        assert!(stops(1, &[1], &[3], &[1, 2, 3]));
        assert!(stops(3, &[1], &[2, 3], &[1, 2, 3]));
    }
}
