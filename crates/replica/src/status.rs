//! The status of a replica and its cluster, for operators.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_protocol::progress::Impairment;
use evermint_protocol::status::{MemberRole, MemberStatus};
use evermint_protocol::voters::{VoterHealth, tolerated_failures};
use evermint_runtime::lock;
use openraft::ServerState;

use crate::error::Error;
use crate::local::Local;
use crate::membership::members;
use crate::network::search;

/// The status of a replica and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its id.
    pub replica: ReplicaId,
    /// Its Raft role.
    pub role: MemberRole,
    /// Its Raft term.
    pub term: u64,
    /// The leader that it follows, as long as that one has a majority.
    pub leader: Option<ReplicaId>,
    /// Indices of its log.
    pub log: LogStatus,
    /// The replicas that vote.
    pub voters: Vec<ReplicaId>,
    /// The standbys: replicas that follow the log without a vote.
    pub learners: Vec<ReplicaId>,
    /// How many voters may fail before writes stop; `None` without a majority.
    pub tolerated_failures: Option<usize>,
    /// The members, as the leader knows them. Only the leader knows their lag.
    pub members: BTreeMap<ReplicaId, MemberStatus>,
    /// Time since the replica was last known to be caught up.
    pub staleness: Option<Duration>,
    /// Why it has stopped, if it has.
    pub stopped: Option<String>,
    /// Whether the leader has reported that it is no longer a member.
    pub is_removed: bool,
}

/// Indices of a Raft log; `None` before there is one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStatus {
    /// The newest entry stored.
    pub last: Option<u64>,
    /// The newest entry applied.
    pub applied: Option<u64>,
    /// The newest entry that the snapshot contains.
    pub snapshot: Option<u64>,
    /// The newest purged entry.
    pub purged: Option<u64>,
}

/// Collects the status.
pub(crate) fn collect(local: &Local) -> Status {
    let metrics = local.metrics();
    let membership = metrics.membership_config.membership();

    let removed = local.removed.load(Ordering::Relaxed);
    let mut health = local.health();
    let has_leader = local.without_leader() <= local.patience();
    let leader = local.leader_id().filter(|_| has_leader);
    let leads = has_leader && local.leads();
    let report_age = local.clock.boot().since(*lock(&local.reported));

    // The health of the others comes from the leader, so it counts only while this replica leads or
    // is in contact with the leader.
    let is_informed = leads || has_leader && report_age.min(local.awake_for()) <= local.patience();
    let is_failed = local.impairment().is_some_and(Impairment::is_failure);
    for (id, health) in &mut health {
        // Show a replica as silent if its reported health cannot be trusted: this one if it has
        // failed, and the others if the report is outdated.
        let is_silent = if *id == local.me.replica {
            is_failed
        } else {
            !is_informed
        };
        if is_silent {
            *health = VoterHealth::Silent.max(*health);
        }
    }

    let voters = membership.voter_ids().map(ReplicaId).collect();
    let tolerated_failures = tolerated_failures(&voters, &health);

    // Without a leader, operators have to see which replicas have survived.
    if leader.is_none() {
        for (id, health) in &mut health {
            let responds = if *id == local.me.replica {
                !is_failed
            } else {
                search::has_found(local, *id)
            };
            if responds {
                *health = VoterHealth::Settling.min(*health);
            }
        }
    }

    let mut statuses = reports(local);
    for (id, health) in health {
        statuses.entry(id).or_default().health = Some(health);
    }
    if leads {
        for (id, lag) in members::lag(&metrics) {
            statuses.entry(id).or_default().lag = lag;
        }
    }

    Status {
        replica: local.me.replica,
        role: match (&metrics.running_state, metrics.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => MemberRole::Down,
            (_, ServerState::Leader) if leads => MemberRole::Leader,
            // Raft can still report the leader role while its task hangs, or after the majority is
            // lost.
            (_, ServerState::Leader) if leader.is_some() => MemberRole::Follower,
            (_, ServerState::Leader) => MemberRole::Candidate,
            (_, ServerState::Follower) => MemberRole::Follower,
            (_, ServerState::Candidate) => MemberRole::Candidate,
            (_, ServerState::Learner) => MemberRole::Learner,
        },
        term: leader.map_or(metrics.current_term, |(term, _)| term),
        leader: leader.map(|(_, leader)| leader),
        log: LogStatus {
            last: metrics.last_log_index,
            applied: metrics.last_applied.map(|id| id.index),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
        },
        voters: membership.voter_ids().map(ReplicaId).collect(),
        learners: membership.non_write_voter_ids().map(ReplicaId).collect(),
        tolerated_failures,
        members: statuses,
        staleness: local.staleness(),
        stopped: match metrics.running_state {
            Err(e) => Some(e.to_string()),
            Ok(()) if local.fatal.get().is_some() => local.fatal.get().cloned(),
            Ok(()) => removed.then(|| Error::Removed.to_string()),
        },
        is_removed: removed,
    }
}

/// Returns the status of all members, with the current one of this replica.
fn reports(local: &Local) -> BTreeMap<ReplicaId, MemberStatus> {
    let (me, state) = (local.me.replica, local.views.state());
    local.peer_status.set_report(me, local.report());
    let date = state.date(local.clock.now());
    let is_member = |id| state.replicas.contains_key(&id);
    let mut reports = local.peer_status.members(date, is_member);
    for report in reports.values_mut() {
        // The impairment in an outdated report says nothing about the present.
        if report.last_contact > Some(local.patience()) {
            report.impairment = None;
        }
    }
    reports
}
