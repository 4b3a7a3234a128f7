//! Transfers the leadership when the leader is impaired or about to stop.

use std::time::Duration;

use evermint_core::id::ReplicaId;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::VoteRequest;
use tokio::time::timeout;

use crate::local::Local;
use crate::membership::members;
use crate::raft::Vote;

/// Interval between checks of the other logs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Transfers the leadership to `next`, and steps down if that does not succeed in time.
///
/// openraft ends a failed transfer by standing for election. An impaired replica may have its
/// elections switched off, and would then remain a leader that refuses all writes.
pub(crate) async fn hand_over(local: &Local, next: ReplicaId) {
    let (before, bound) = (local.metrics().vote, local.timing.election_timeout_max * 2);
    let transfer = async {
        if local.raft.trigger().transfer_leader(next.0).await.is_ok() {
            local.leader_changed(Some(local.me.replica)).await;
        }
    };

    // Raft's task may hang on the disk. The others then elect a leader by themselves.
    if timeout(bound, transfer).await.is_ok() {
        return;
    }

    // Step down by voting for a fictitious candidate of the next term. No replica has the id 0, so
    // every real candidate of that term outranks it.
    let vote = Vote::new(before.leader_id.term + 1, 0);
    let nobody = VoteRequest {
        vote,
        last_log_id: Some(openraft::LogId::new(vote.leader_id, 0)),
        leadership_transfer_from: Some(before),
    };
    drop(timeout(bound, local.raft.vote(nobody)).await);
}

/// Transfers the leadership to another voter before a shutdown, if this replica leads. It accepts
/// no more writes, so they wait for the next leader.
pub(crate) async fn resign(local: &Local) {
    if !local.leads() || members::voters(&local.metrics().membership_config).len() == 1 {
        return;
    }
    local.batcher.close();
    let bound = local.timing.election_timeout_max * 2;
    match timeout(bound, transfer(local)).await {
        Ok(Some(leader)) => tracing::info!(%leader, "handed over leadership"),
        _ => tracing::warn!("no other replica leads yet; the next election decides"),
    }
}

/// Returns the next leader; `None` if Raft stops first.
async fn transfer(local: &Local) -> Option<ReplicaId> {
    while local.leads() {
        if let Some(successor) = successor(local) {
            let trigger = local.raft.trigger();
            trigger.transfer_leader(successor.0).await.ok()?;
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let me = local.me.replica.0;
    let mut metrics = local.raft.server_metrics();
    let another = metrics.wait_until(|m| m.current_leader.is_some_and(|leader| leader != me));
    another.await.ok()?.current_leader.map(ReplicaId)
}

/// Returns another voter that has all entries of this replica's log.
fn successor(local: &Local) -> Option<ReplicaId> {
    let metrics = local.metrics();
    let lag = members::lag(&metrics);
    let mut voters = members::voters(&metrics.membership_config).into_iter();
    voters.find(|id| *id != local.me.replica && lag.get(id) == Some(&Some(0)))
}
