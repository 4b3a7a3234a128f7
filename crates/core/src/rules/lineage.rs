//! Tells whether two replicas have the same history.
//!
//! Raft keeps histories from forking only as long as disks keep what they have acknowledged. After
//! a disk is restored from an older snapshot, two replicas can hold different commands at the same
//! position. Log ids cannot always reveal that: a restored replica reuses terms, and purged entries
//! have no id any more. So the state lists the leaders that wrote it.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::id::{Position, ReplicaId};
use crate::state::State;
use crate::time::{CalendarMs, UnixMs};
use crate::version::Feature;

/// The number of leaders that the state remembers.
const TENURES_MAX: usize = 128;

/// The most recent leaders, by the position of the first command that each of them wrote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage(OrdMap<Position, Tenure>);

/// The period in which one process led the cluster. A process never writes two commands at one
/// position, so two histories agree at a position if the same tenure wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// The Raft term.
    pub term: u64,
    /// The replica that led.
    pub leader: ReplicaId,
    /// The timestamp of its first command, which distinguishes two processes that used the same
    /// term.
    pub began_at: UnixMs,
}

/// A summary of the commands that a replica has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The position of the newest command.
    pub position: Position,
    /// The date of the newest command.
    pub changed_at: CalendarMs,
    lineage: Lineage,
}

/// The point at which one history diverged from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The newest position that both have in common.
    pub last_common: Position,
    /// Whether this history was there first. The other one then continued from an older copy of it.
    pub is_original: bool,
}

/// Notes who wrote the log entry that is applied next. Call it before each entry with commands.
pub fn record(state: &mut State, writer: Tenure) {
    if !state.has(Feature::Lineage) {
        return;
    }

    let tenures = &mut state.meta.lineage.0;
    let newest = tenures
        .get_max()
        .map(|(_, newest)| (newest.term, newest.leader));
    if newest == Some((writer.term, writer.leader)) {
        return;
    }

    tenures.insert(Position(state.meta.position.0 + 1), writer);
    if tenures.len() > TENURES_MAX {
        *tenures = tenures.without_min().1;
    }
}

impl History {
    /// Summarizes `state`.
    pub fn from_state(state: &State) -> Self {
        Self {
            position: state.meta.position,
            changed_at: state.date(state.meta.clock),
            lineage: state.meta.lineage.clone(),
        }
    }

    /// Whether each of the two histories has a command that the other one lacks.
    ///
    /// Returns `false` if that cannot be decided, because the shorter history ends before the
    /// oldest leader that the longer one remembers.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let common_end = self.position.min(other.position);
        match (self.writer_of(common_end), other.writer_of(common_end)) {
            (Some(ours), Some(theirs)) => ours != theirs,
            _ => false,
        }
    }

    /// Finds the point at which two [conflicting](Self::conflicts_with) histories diverged.
    pub fn fork_from(&self, other: &Self) -> Option<Fork> {
        if !self.conflicts_with(other) {
            return None;
        }

        let leader_changes = self.lineage.0.keys().chain(other.lineage.0.keys());
        let differences = leader_changes.filter_map(|position| {
            let ours = self.writer_of(*position)?.1;
            let theirs = other.writer_of(*position)?.1;
            (ours != theirs).then(|| Fork {
                last_common: Position(position.0.saturating_sub(1)),
                is_original: ours.began_at < theirs.began_at,
            })
        });
        differences.min_by_key(|fork| fork.last_common)
    }

    /// The tenure that wrote `position`, with the position at which it began. `None` if it is no
    /// longer remembered.
    fn writer_of(&self, position: Position) -> Option<(&Position, &Tenure)> {
        self.lineage.0.range(..=position).next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{LEVEL_4, LEVEL_5};

    /// The history after leaders with a term and a start time have each written some commands.
    fn history(level: u32, leaders: &[(u64, u64, u64)]) -> History {
        let mut state = State::default();
        state.meta.feature_level = level;
        for &(term, began_at, commands) in leaders {
            for n in 0..commands {
                let writer = Tenure {
                    term,
                    leader: ReplicaId(1),
                    began_at: UnixMs(began_at + n),
                };
                record(&mut state, writer);
                state.meta.position.0 += 1;
            }
        }
        History::from_state(&state)
    }

    #[test]
    fn only_a_fork_is_a_conflict() {
        let cluster = history(LEVEL_5, &[(1, 100, 5), (2, 200, 5)]);
        for (what, leaders, is_fork) in [
            ("empty", &[][..], false),
            ("behind", &[(1, 100, 3)], false),
            ("ahead", &[(1, 100, 5), (2, 200, 5), (3, 300, 1)], false),
            ("has writes that the cluster lost", &[(1, 100, 6)], true),
            (
                "led alone after a restore",
                &[(1, 100, 3), (3, 300, 20)],
                true,
            ),
            ("reused a term", &[(1, 100, 5), (2, 900, 5)], true),
        ] {
            let other = history(LEVEL_5, leaders);
            assert_eq!(cluster.conflicts_with(&other), is_fork, "{what}");
            assert_eq!(other.conflicts_with(&cluster), is_fork, "{what}");
        }
    }

    #[test]
    fn the_restored_side_is_not_the_original_however_long_it_has_run() {
        let cluster = history(LEVEL_5, &[(1, 100, 5), (2, 200, 5)]);
        let restored = history(LEVEL_5, &[(1, 100, 3), (2, 900, 50)]);

        let fork = |is_original| {
            Some(Fork {
                last_common: Position(3),
                is_original,
            })
        };
        assert_eq!(cluster.fork_from(&restored), fork(true));
        assert_eq!(restored.fork_from(&cluster), fork(false));
    }

    #[test]
    fn a_replica_that_missed_more_leaders_than_are_remembered_can_catch_up() {
        let leaders: Vec<_> = (1..300).map(|term| (term, term * 10, 2)).collect();
        let cluster = history(LEVEL_5, &leaders);

        assert_eq!(cluster.lineage.0.len(), TENURES_MAX);
        assert!(!cluster.conflicts_with(&history(LEVEL_5, &leaders[..3])));
    }

    #[test]
    fn nothing_is_stored_below_level_5() {
        assert_eq!(history(LEVEL_4, &[(1, 100, 5)]).lineage, Lineage::default());
    }
}
