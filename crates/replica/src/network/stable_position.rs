//! Finds out when a new value may be given to readers who remember no position, such as HTTP
//! clients.
//!
//! Such a reader must not get a new token from one replica and then the old one from another. So
//! the value's log position has to be *stable* first: applied by every replica that holds a *read
//! lease*, the right to answer reads by itself.
//!
//! A read that waits makes this replica ask the leader, which asks each lease holder. Without a
//! response, the position is stable once this replica has had it for longer than a lease lasts
//! (see `Local::tick`).

use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId};
use evermint_proto::replica::v1 as wire;
use evermint_protocol::reader::LEASE_WAIT;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::local::{Local, raise};

/// Interval between checks for the end of a lease.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Delay before a leader that could not help is asked again.
const RETRY: Duration = Duration::from_millis(50);

/// Waits at most `bound` until `position` is stable.
pub(crate) async fn wait(local: &Local, position: Position, bound: Duration) -> bool {
    raise(&local.wanted, position);
    let mut stable = local.stable.subscribe();
    let stable = timeout(bound, stable.wait_for(|stable| *stable >= position)).await;
    matches!(stable, Ok(Ok(_)))
}

/// Asks the leader to make stable the newest position for which a read is waiting, until the replica
/// stops.
pub(crate) async fn run(local: Arc<Local>) {
    let (mut wanted, mut stable) = (local.wanted.subscribe(), local.stable.subscribe());
    loop {
        let position = *wanted.borrow_and_update();
        let asking = async {
            loop {
                local.mark_stable(ask(&local, position).await.unwrap_or_default());
                sleep(RETRY).await;
            }
        };
        tokio::select! {
            biased;
            _ = stable.wait_for(|stable| *stable >= position) => {}
            () = asking => {}
        }
        if wanted.changed().await.is_err() {
            return;
        }
    }
}

async fn ask(local: &Local, position: Position) -> Option<Position> {
    let leader = local.leader()?;
    if leader == local.me.replica {
        return Some(as_leader(local, position).await);
    }
    let mut client = local.client(leader).ok()?;
    let response = client.await_settled(request(local, leader, position)).await;
    Some(Position(response.ok()?.into_inner().settled))
}

/// On the leader, waits at most [`LEASE_WAIT`] until `position` is stable. Returns the newest
/// position that is.
pub(crate) async fn as_leader(local: &Local, position: Position) -> Position {
    let asked = async {
        let holders = local.leases.lacking(position).into_iter();
        let holders = join_all(holders.map(|holder| await_applied(local, holder, position)));
        tokio::join!(holders, local.views.reached(position, LEASE_WAIT));
        poll(local, position).await;
    };
    tokio::select! {
        () = asked => {}
        _ = timeout(LEASE_WAIT, poll(local, position)) => {}
    }
    local.leases.stable_position()
}

async fn poll(local: &Local, position: Position) {
    while local.leads() && local.leases.stable_position() < position {
        sleep(POLL_INTERVAL).await;
    }
}

/// Asks a lease holder to respond once it has applied `position`, and records the result.
async fn await_applied(local: &Local, holder: ReplicaId, position: Position) {
    if let Ok(mut client) = local.client(holder)
        && let Ok(response) = client.await_applied(request(local, holder, position)).await
    {
        local
            .leases
            .applied(holder, Position(response.into_inner().applied));
    }
}

fn request(local: &Local, to: ReplicaId, position: Position) -> wire::PositionRequest {
    wire::PositionRequest {
        envelope: local.peer_status.envelope(to),
        position: position.0,
    }
}
