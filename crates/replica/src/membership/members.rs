//! The leader's task that changes Raft's membership, and the checks before an operator changes it.
//!
//! The replicated state lists the replicas that should be members. `run` assesses their health,
//! asks [`evermint_protocol::membership`] for the next step, such as adding a learner or changing
//! the voters, and passes that step to openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use evermint_core::command::{Command, RemoveReplica};
use evermint_core::id::ReplicaId;
use evermint_core::state::State;
use evermint_core::time::MonoMs;
use evermint_protocol::membership::{Membership, MembershipStep, next_step};
use evermint_protocol::progress::Impairment;
use evermint_protocol::voters::{
    Contact, Observer, RegisteredReplicas, check_choice, check_removal,
};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver as _;

use crate::error::Error;
use crate::local::Local;
use crate::raft::{Metrics, Peer, StoredMembership, instance};

/// Number of log entries that a replica may be behind and still count as caught up.
const LAG_MAX: u64 = 100;

/// Maximum interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long one step may take.
const STEP_DEADLINE: Duration = Duration::from_secs(10);

fn membership(metrics: &Metrics) -> Membership {
    let membership = metrics.membership_config.membership();
    let nodes = membership.nodes();
    Membership {
        voters: voter_sets(&metrics.membership_config),
        nodes: nodes
            .map(|(id, n)| (ReplicaId(*id), n.address.clone()))
            .collect(),
    }
}

/// Whether a replica votes or is nearly caught up, according to the leader.
pub(crate) fn is_caught_up(metrics: &Metrics, replica: u64) -> bool {
    let mut voters = metrics.membership_config.membership().voter_ids();
    voters.any(|id| id == replica) || is_near(metrics, replica)
}

/// Whether a replica's log is at most [`LAG_MAX`] entries behind, according to the leader.
fn is_near(metrics: &Metrics, replica: u64) -> bool {
    let behind = lag(metrics).get(&ReplicaId(replica)).copied().flatten();
    replica == metrics.id || behind.is_some_and(|behind| behind <= LAG_MAX)
}

/// How many entries each other replica is behind, according to the leader.
pub(crate) fn lag(metrics: &Metrics) -> BTreeMap<ReplicaId, Option<u64>> {
    let last = metrics.last_log_index.unwrap_or(0);
    let others = metrics.replication.iter().flatten();
    others
        .filter(|(id, _)| **id != metrics.id)
        .map(|(id, matched)| {
            let behind = matched.map(|matched| last.saturating_sub(matched.index));
            (ReplicaId(*id), behind)
        })
        .collect()
}

/// Changes the membership while this replica leads, until it stops.
pub(crate) async fn run(local: Arc<Local>) {
    let mut server = local.raft.server_metrics();
    let mut observer = None;
    let mut failed_since = BTreeMap::new();
    loop {
        if local.leads() && local.views.state().meta.settings.is_some() {
            let observer = observer.get_or_insert_with(|| {
                Observer::new(local.timing.lost_after, local.timing.stable_after)
            });
            let (state, metrics) = (local.views.state(), local.metrics());
            let health = observe(&local, &state, &metrics, observer, &mut failed_since);
            let step = next_step(&state, local.me.replica, &membership(&metrics), &health);
            if let Some(step) = step {
                tracing::info!(?step, "change the membership");
                match tokio::time::timeout(STEP_DEADLINE, take(&local, step)).await {
                    Ok(Ok(())) => continue,
                    Ok(Err(error)) => tracing::warn!(error, "membership step failed; will retry"),
                    Err(_) => tracing::warn!("membership step took too long; will retry"),
                }
            }
        } else {
            observer = None;
            failed_since.clear();
        }

        let look = tokio::time::timeout(poll_interval(&local), server.changed()).await;
        if matches!(look, Ok(Err(_))) {
            return;
        }
    }
}

/// Interval between checks. It is short enough that the observer can recognize a longer gap as a
/// pause of this process.
fn poll_interval(local: &Local) -> Duration {
    POLL_INTERVAL.min(local.timing.lost_after / 3)
}

/// Determines the health of all registered replicas, and stores it for operators.
fn observe(
    local: &Local,
    state: &State,
    metrics: &Metrics,
    observer: &mut Observer,
    failed_since: &mut BTreeMap<ReplicaId, MonoMs>,
) -> RegisteredReplicas {
    let now = local.clock.boot();
    let last_contact = local.peer_status.each(|report| report.at);
    let mut contact = |id: &ReplicaId| {
        let heard = if *id == local.me.replica {
            Some(now)
        } else {
            last_contact.get(id).copied()
        };
        let impairment = local.peer_status.impairment(*id);

        // A replica that sends heartbeats but makes no progress is treated as if it had stopped
        // responding.
        let last_contact = if impairment.is_some_and(Impairment::is_failure) {
            let since = *failed_since.entry(*id).or_insert(now);
            heard.min(Some(since - local.timing.lost_after))
        } else {
            failed_since.remove(id);
            heard
        };

        // A replica with another state is about to be stopped. If it got a vote now, the new voters
        // could lose their majority.
        let has_same_state = !local.views.digests().is_different(*id);
        Contact {
            last_contact,
            caught_up: impairment.is_none() && is_near(metrics, id.0) && has_same_state,
        }
    };

    let contacts = state.replicas.keys().map(|id| (*id, contact(id)));
    let health = observer.assess(&contacts.collect(), now);
    local.peer_status.set_health(health.clone());
    health
}

/// Refuses to remove a replica if the other voters would have no majority.
pub(crate) fn may_remove(local: &Local, replica: ReplicaId) -> Result<(), Error> {
    let server = local.raft.server_metrics().borrow_watched().clone();
    let voters = voters(&server.membership_config);
    let leader = ReplicaId(server.current_leader.unwrap_or(local.me.replica.0));
    let members = local.health();
    let Err(missing) = check_removal(leader, &voters, &members, replica) else {
        return Ok(());
    };
    Err(Error::NoMajority {
        replica,
        missing: problems(&missing, &members),
    })
}

/// Refuses voters that have no majority now.
pub(crate) fn may_choose(local: &Local, chosen: &BTreeSet<ReplicaId>) -> Result<(), Error> {
    let voters = voters(&instance::membership(&local.raft));
    let members = local.health();
    let checked = check_choice(chosen, &voters, &members);
    checked.map_err(|missing| Error::VotersMissing(problems(&missing, &members)))
}

/// Whether a replica may still be a voter, as far as this replica knows. While a change of the
/// membership is not applied here, every replica counts as one.
pub(crate) fn votes(local: &Local, replica: ReplicaId) -> bool {
    let metrics = local.metrics();
    let membership = &metrics.membership_config;
    let is_committed = metrics.last_applied >= *membership.log_id();
    !is_committed || voters(membership).contains(&replica)
}

/// Waits until a removed replica is no longer a voter.
///
/// # Errors
/// [`Error::StillVotes`] if that takes too long, or if this replica stops first.
pub(crate) async fn vote_removed(local: &Local, replica: ReplicaId) -> Result<(), Error> {
    let mut metrics = local.raft.metrics();
    let removed = async {
        while votes(local, replica) && !local.removed.load(Ordering::Relaxed) {
            // The leader may stop replicating to this replica before the change arrives; then the
            // heartbeats report it.
            let changed = tokio::time::timeout(local.timing.status_interval, metrics.changed());
            if matches!(changed.await, Ok(Err(_))) {
                return local.removed.load(Ordering::Relaxed) || !votes(local, replica);
            }
        }
        true
    };
    match tokio::time::timeout(STEP_DEADLINE, removed).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(Error::StillVotes { replica }),
    }
}

pub(crate) fn voters(membership: &StoredMembership) -> BTreeSet<ReplicaId> {
    let voters = membership.membership().voter_ids();
    voters.map(ReplicaId).collect()
}

/// The sets of voters of which a quorum needs a majority each. There are two while the voters
/// change.
pub(crate) fn voter_sets(membership: &StoredMembership) -> Vec<BTreeSet<ReplicaId>> {
    let sets = membership.membership().get_joint_config().iter();
    sets.map(|ids| ids.iter().copied().map(ReplicaId).collect())
        .collect()
}

/// Describes the problem of each missing replica.
fn problems(missing: &BTreeSet<ReplicaId>, members: &RegisteredReplicas) -> String {
    let problem = |id: &ReplicaId| match members.get(id).map(|health| health.answers()) {
        Some(true) => format!("replica {id} is not ready to vote"),
        Some(false) => {
            format!("replica {id} does not answer (start it again, or remove it instead)")
        }
        None => format!("there is no replica {id}"),
    };
    let problems: Vec<String> = missing.iter().map(problem).collect();
    problems.join(", ")
}

/// Runs one step of a membership change.
async fn take(local: &Local, step: MembershipStep) -> Result<(), String> {
    let ids = |ids: BTreeSet<ReplicaId>| ids.into_iter().map(|id| id.0).collect();
    let change: ChangeMembers<u64, Peer> = match step {
        MembershipStep::AddLearner(id, address) => {
            ChangeMembers::AddNodes(BTreeMap::from([(id.0, Peer::new(&address))]))
        }
        // Raft's messages name their receiver, so a wrong address cannot give one replica two votes.
        MembershipStep::SettleAddress(id, address) => {
            ChangeMembers::SetNodes(BTreeMap::from([(id.0, Peer::new(&address))]))
        }
        // A replica that loses its vote stays as a standby.
        MembershipStep::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(ids(voters)),
        MembershipStep::DropLearners(learners) => ChangeMembers::RemoveNodes(ids(learners)),
        MembershipStep::RemoveReplica(replica) => {
            let command = Command::RemoveReplica(RemoveReplica::unconditional(replica));
            let done = local.submit(command).await;
            return done.map(|_| ()).map_err(|e| e.to_string());
        }
    };
    let changed = local.raft.change_membership(change, true).await;
    changed.map(|_| ()).map_err(|e| e.to_string())
}
