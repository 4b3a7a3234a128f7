//! Identifies the process that runs the state machines.

use evermint_core::id::{ReplicaId, SessionId};

/// A process of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The replica, identified by its data directory.
    pub replica: ReplicaId,
    /// The process, identified by its start.
    pub session: SessionId,
}
