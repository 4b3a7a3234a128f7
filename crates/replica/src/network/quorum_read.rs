//! Linearizable reads without a leader, so that reads do not wait for an election.
//!
//! Each committed entry is in the logs of a quorum. So if the logs of a quorum end with entries
//! that this replica has applied, it has applied everything that was committed when it asked.

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId};
use evermint_proto::replica::v1 as wire;
use evermint_protocol::progress::is_quorum;
use evermint_protocol::reader::RECENT;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{sleep, timeout};

use crate::local::Local;

/// Time without a leader after which the other voters are asked.
const LEADER_WAIT: Duration = Duration::from_millis(500);

/// Delay between two tries.
const RETRY: Duration = Duration::from_millis(20);

/// Returns a position that contains everything that was committed when the call began. Never
/// returns while the leader is in contact, or while a quorum has entries that are not applied here.
pub(crate) async fn run(local: &Local) -> Position {
    loop {
        if local.without_leader() >= LEADER_WAIT
            && let Ok(Some(position)) = timeout(RECENT, attempt(local)).await
        {
            return position;
        }
        sleep(RETRY).await;
    }
}

/// Asks the voters where their logs end. Returns the applied position if no log of a quorum goes
/// beyond it.
async fn attempt(local: &Local) -> Option<Position> {
    let applied = local.views.watch().borrow().clone();
    let next = applied.index? + 1;

    // This replica's own log must be fully applied too. That also ensures that the membership from
    // which `voters` comes is committed.
    let (own, voters) = log_end(local).await?;
    if own > next || !local.trust.is_complete() {
        return None;
    }

    let mut agreed = BTreeSet::from([local.me.replica]);
    let all: BTreeSet<ReplicaId> = voters.iter().flatten().copied().collect();
    let mut asked = FuturesUnordered::new();
    for voter in all.difference(&agreed) {
        asked.push(ask(local, *voter));
    }

    while !is_quorum(&voters, &agreed) {
        match asked.next().await? {
            Some((voter, end)) if end <= next => agreed.insert(voter),
            // This voter has entries that are not applied here. Give up now: waiting for a voter
            // that is down would delay the next attempt.
            Some(_) => return None,
            None => false,
        };
    }
    Some(applied.state.meta.position)
}

async fn ask(local: &Local, voter: ReplicaId) -> Option<(ReplicaId, u64)> {
    let envelope = local.peer_status.envelope(voter);
    let mut client = local.client(voter).ok()?;
    let response = client
        .get_log_end(wire::ReadIndexRequest { envelope })
        .await;
    Some((voter, response.ok()?.into_inner().next_index))
}

/// The index after the newest entry that this replica has accepted, and the sets of voters in its
/// log. This reads Raft's own state, because its metrics can lag behind an entry that was already
/// acknowledged.
pub(crate) async fn log_end(local: &Local) -> Option<(u64, Vec<BTreeSet<ReplicaId>>)> {
    let read = local.raft.with_raft_state(|raft| {
        let membership = raft.membership_state.effective().membership();
        let ids = |ids: &BTreeSet<u64>| ids.iter().copied().map(ReplicaId).collect();
        let voters = membership.get_joint_config().iter().map(ids).collect();
        (raft.log_ids.last().map_or(0, |id| id.index + 1), voters)
    });
    read.await.ok()
}
