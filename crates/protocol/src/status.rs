//! What operators see of the members of a cluster.

use std::time::Duration;

use evermint_core::id::{Position, SessionId};
use evermint_core::time::CalendarMs;

use crate::progress::Impairment;
use crate::voters::VoterHealth;

/// The role and progress of a replica, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// Changes with each start of its process.
    pub session: Option<SessionId>,
    /// Log entries that it lacks.
    pub lag: Option<u64>,
    /// Age of its newest heartbeat at the leader.
    pub last_contact: Option<Duration>,
    /// The newest position that it has applied.
    pub applied: Option<Position>,
    /// Its log contains nothing up to this position.
    pub purged: Option<Position>,
    /// The names of its key-encryption keys; first the one that it prefers for all data keys.
    pub keks: Vec<String>,
    /// How many milliseconds its wall clock is ahead of the cluster clock.
    pub clock_ahead_ms: Option<i64>,
    /// The version of its program; empty if unknown.
    pub version: String,
    /// The newest feature level that its program supports; 0 if unknown.
    pub feature_level: u32,
    /// Date of its newest scheduled backup.
    pub last_backup: Option<CalendarMs>,
    /// Why its last scheduled backup failed; empty if it did not.
    pub backup_problem: String,
    /// Its health, according to the leader.
    pub health: Option<VoterHealth>,
    /// Why it makes no progress although it runs.
    pub impairment: Option<Impairment>,
}

/// The Raft role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "standard Raft terms")]
pub enum MemberRole {
    Leader,
    Follower,
    Candidate,
    Learner,
    /// The replica has stopped, or is not a member yet.
    Down,
}
