//! Finds replicas that have moved, and a leader that cannot connect to this replica.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::ReplicaId;

use crate::local::Local;
use crate::network::heartbeat;
use crate::network::peers::{HELLO_TIMEOUT, PeerError};
use crate::storage::identity::ClusterId;

/// Searches for the other replicas while this one has no contact to a leader, at the registered
/// addresses and at the configured `peers`. Sends its own address to each.
pub(crate) async fn run(local: Arc<Local>, peers: Vec<String>) {
    loop {
        tokio::time::sleep(local.timing.election_timeout_max).await;
        let has_leader = local.without_leader() < local.timing.election_timeout_max;
        if has_leader && local.contact_duration() > Duration::ZERO {
            continue;
        }

        let state = local.views.state();
        let registered = state.replicas.values().map(|r| r.peer_address.clone());
        let addresses: BTreeSet<String> = peers.iter().cloned().chain(registered).collect();

        let local = &local;
        let asked = addresses.iter().map(async |address| {
            if let Err(error) = probe_address(local, address).await {
                tracing::debug!(%address, %error, "found no replica");
            }
        });
        futures::future::join_all(asked).await;
    }
}

/// Whether `replica` has responded in the latest round of the search.
pub(crate) fn has_found(local: &Local, replica: ReplicaId) -> bool {
    let round_max = local.timing.election_timeout_max + 2 * HELLO_TIMEOUT;
    local.peer_status.was_found(replica, round_max)
}

/// Asks which replica is at `address`. The response is not authenticated, so it is used only to
/// send a heartbeat to that replica.
async fn probe_address(local: &Local, address: &str) -> Result<(), PeerError> {
    let hello = local.peers.hello(address).await?;
    let cluster = <[u8; 16]>::try_from(&hello.cluster[..]).map(u128::from_be_bytes);
    let replica = ReplicaId(hello.replica);
    if cluster.ok().map(ClusterId) != Some(local.me.cluster) || replica == local.me.replica {
        return Ok(());
    }

    let announced = heartbeat::announce_address(local, replica, address);
    let announced = tokio::time::timeout(HELLO_TIMEOUT, announced).await;
    announced.map_err(|_| PeerError::Timeout)??;
    local.peer_status.set_address(replica, address);
    local.peer_status.set_found(replica);
    Ok(())
}
