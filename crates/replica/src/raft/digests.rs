//! Finds a replica whose state differs from that of the others.
//!
//! Every replica applies the same log, so all states are equal at equal log indexes. A defect on
//! some replicas, or two versions that apply a command differently, would change that. Each
//! heartbeat contains the digest of the sender's newest state, and the leader compares it with its
//! own at that index. A replica stops only if a majority of the voters has another state. That can
//! be the leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use evermint_core::id::ReplicaId;
use evermint_failpoint::{Defect, has_defect};
use evermint_protocol::progress::is_quorum;

/// Number of stored digests, one for each batch of entries that a follower may be behind.
const KEPT: usize = 4_096;

/// The digest of a state, after the log entry at an index was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateDigest {
    pub(crate) index: u64,
    pub(crate) sum: u64,
}

/// The state digests of all replicas, as the leader knows them.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    own: VecDeque<StateDigest>,
    compared: BTreeMap<ReplicaId, Compared>,
}

/// The result of the comparisons with another replica.
#[derive(Clone, Copy, Debug)]
enum Compared {
    /// The states are equal up to this log index.
    EqualUpTo(u64),
    /// The states were found to differ from the first to the last of these log indexes.
    Different { first: u64, last: u64 },
}

/// The replica that has to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Differs {
    /// The replica that sent the digest.
    Sender,
    /// The replica that compares: a majority differs from it.
    Own,
}

impl Digests {
    /// Stores this replica's own digest after another batch of entries.
    pub(crate) fn add(&mut self, digest: StateDigest) {
        if self.own.len() == KEPT {
            self.own.pop_front();
        }
        self.own.push_back(digest);
    }

    /// The newest digest of this replica.
    pub(crate) fn newest(&self) -> Option<StateDigest> {
        self.own.back().copied()
    }

    /// Whether the state of `replica` differed from this replica's at their last comparison.
    pub(crate) fn is_different(&self, replica: ReplicaId) -> bool {
        matches!(
            self.compared.get(&replica),
            Some(Compared::Different { .. })
        )
    }

    /// Compares the state of `from` with that of this replica, `me`. If they differ and a quorum of
    /// the `voters` is on one side, returns the other side.
    pub(crate) fn compare(
        &mut self,
        me: ReplicaId,
        from: ReplicaId,
        theirs: StateDigest,
        voters: &[BTreeSet<ReplicaId>],
    ) -> Option<Differs> {
        let at = self
            .own
            .binary_search_by_key(&theirs.index, |own| own.index)
            .ok()?;
        if self.own[at].sum == theirs.sum {
            let equal = Compared::EqualUpTo(theirs.index);
            self.compared.insert(from, equal);
            return None;
        }

        let since = match self.compared.get(&from) {
            Some(Compared::Different { first, .. }) => (*first).min(theirs.index),
            Some(Compared::EqualUpTo(_)) | None => {
                tracing::error!(replica = %from, index = theirs.index, "the states of the leader and of a replica differ");
                theirs.index
            }
        };
        let difference = Compared::Different {
            first: since,
            last: theirs.index,
        };
        self.compared.insert(from, difference);

        // Count both sides at one log index: the one at which the sender began to differ.
        let mut equal = BTreeSet::from([me]);
        let mut different = BTreeSet::new();
        for (replica, compared) in &self.compared {
            match compared {
                Compared::Different { first, last } if (*first..=*last).contains(&since) => {
                    different.insert(*replica)
                }
                Compared::EqualUpTo(index) if *index >= since => equal.insert(*replica),
                // It may be on either side at that index. A restart or a snapshot can have repaired
                // an earlier difference.
                Compared::Different { .. } | Compared::EqualUpTo(_) => false,
            };
        }

        if is_quorum(voters, &different) {
            Some(Differs::Own)
        } else if is_quorum(voters, &equal) || has_defect(Defect::StopsWithoutMajority) {
            Some(Differs::Sender)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ReplicaId = ReplicaId(2);
    const B: ReplicaId = ReplicaId(3);

    fn at(index: u64, sum: u64) -> StateDigest {
        StateDigest { index, sum }
    }

    const ME: ReplicaId = ReplicaId(1);

    fn voters(count: u64) -> [BTreeSet<ReplicaId>; 1] {
        [(1..=count).map(ReplicaId).collect()]
    }

    #[test]
    fn a_tie_stops_nobody_and_standbys_do_not_break_it() {
        let mut leader = leader();
        assert_eq!(
            leader.compare(ME, ReplicaId(4), at(5, 50), &voters(3)),
            None
        );
        assert_eq!(leader.compare(ME, A, at(5, 1), &voters(3)), None);
        assert_eq!(leader.compare(ME, ReplicaId(5), at(5, 1), &voters(3)), None);
    }

    #[test]
    fn a_replica_is_different_until_a_later_state_is_equal() {
        let mut leader = leader();
        assert!(!leader.is_different(A));

        leader.compare(ME, A, at(5, 1), &voters(3));
        assert!(leader.is_different(A));
        assert!(!leader.is_different(B));

        leader.compare(ME, A, at(9, 90), &voters(3));
        assert!(!leader.is_different(A));
    }

    fn leader() -> Digests {
        let mut digests = Digests::default();
        for index in [3, 5, 9] {
            digests.add(at(index, index * 10));
        }
        digests
    }

    #[test]
    fn only_states_at_equal_indexes_are_compared() {
        let mut leader = leader();
        assert_eq!(leader.compare(ME, A, at(5, 50), &voters(1)), None);
        assert_eq!(leader.compare(ME, A, at(4, 1), &voters(1)), None);
        assert_eq!(
            leader.compare(ME, A, at(5, 1), &voters(1)),
            Some(Differs::Sender)
        );
    }

    #[test]
    fn the_minority_differs_even_if_it_leads() {
        let mut one = leader();
        assert_eq!(
            one.compare(ME, A, at(5, 1), &voters(3)),
            None,
            "B has not reported yet"
        );
        assert_eq!(one.compare(ME, B, at(5, 50), &voters(3)), None);
        assert_eq!(
            one.compare(ME, A, at(9, 1), &voters(3)),
            Some(Differs::Sender)
        );

        let mut two = leader();
        assert_eq!(two.compare(ME, A, at(5, 1), &voters(3)), None);
        assert_eq!(two.compare(ME, B, at(5, 1), &voters(3)), Some(Differs::Own));
    }

    #[test]
    fn replicas_that_differed_at_separate_times_are_no_majority() {
        let mut repaired = leader();
        let mut unrepaired = leader();
        for leader in [&mut repaired, &mut unrepaired] {
            assert_eq!(leader.compare(ME, A, at(3, 1), &voters(3)), None);
            assert_eq!(leader.compare(ME, B, at(5, 1), &voters(3)), None);
        }

        repaired.compare(ME, A, at(9, 90), &voters(3));
        assert_eq!(
            repaired.compare(ME, B, at(9, 1), &voters(3)),
            Some(Differs::Sender)
        );

        unrepaired.compare(ME, A, at(9, 1), &voters(3));
        assert_eq!(
            unrepaired.compare(ME, B, at(9, 1), &voters(3)),
            Some(Differs::Own)
        );
    }

    #[test]
    fn a_comparison_from_before_the_difference_does_not_count() {
        let mut leader = leader();
        assert_eq!(leader.compare(ME, A, at(3, 30), &voters(3)), None);
        assert_eq!(leader.compare(ME, B, at(3, 30), &voters(3)), None);
        assert_eq!(
            leader.compare(ME, A, at(5, 1), &voters(3)),
            None,
            "B may differ too"
        );
        assert_eq!(
            leader.compare(ME, A, at(9, 1), &voters(3)),
            None,
            "B may differ too"
        );
        assert_eq!(
            leader.compare(ME, B, at(5, 1), &voters(3)),
            Some(Differs::Own)
        );
    }
}
