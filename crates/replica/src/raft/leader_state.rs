//! Holds the leader's state machine, which expires tickets and assigns shards.
//!
//! Incoming heartbeats update it, and the task in [`leader_tasks`](crate::raft::leader_tasks)
//! proposes its commands.

use std::sync::Mutex;
use std::time::Duration;

use evermint_core::id::{ReplicaId, SessionId};
use evermint_core::time::MonoMs;
use evermint_protocol::leader::Leader;
use tokio::sync::Notify;

use crate::mutex::lock;

/// The tasks of the leader, idle on other replicas.
pub(crate) struct LeaderTasks {
    leader: Mutex<Leader>,
    pub(crate) heartbeats: Notify,
}

impl LeaderTasks {
    pub(crate) fn new(lost_after: Duration) -> Self {
        Self {
            leader: Mutex::new(Leader::new(lost_after)),
            heartbeats: Notify::new(),
        }
    }

    /// Handles a heartbeat.
    pub(crate) fn heartbeat(
        &self,
        replica: ReplicaId,
        session: SessionId,
        eligible: bool,
        now: MonoMs,
    ) {
        self.with(|leader| leader.heartbeat(replica, session, eligible, now));
        self.heartbeats.notify_one();
    }

    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut Leader) -> T) -> T {
        // Continue after a panic in an earlier call.
        f(&mut lock(&self.leader))
    }
}
