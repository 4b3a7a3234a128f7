//! Refuses to join or to move at the peer address of another member.
//!
//! Such an address usually comes from copied settings. The leader could not reach the replica
//! there, so its vote would be missing without a visible cause. A new host at the address of a lost
//! one passes, because the new replica itself responds there.

use evermint_core::id::{InstallationId, ReplicaId};
use evermint_core::state::State;
use evermint_proto::replica::v1 as wire;

use crate::error::Error;
use crate::membership::survey::Survey;
use crate::network::peers::PeerClients;

/// Checks the address of a new replica that is about to join `cluster`, or has found none.
///
/// # Errors
/// [`Error::Config`] if a member responds there: one of `cluster`, or else of any.
pub(crate) async fn check_new(
    peers: &PeerClients,
    cluster: Option<&[u8]>,
    me: InstallationId,
    address: &str,
) -> Result<(), Error> {
    let hello = peers.hello(address).await.ok();
    let member = hello.filter(|hello| hello.replica != 0);
    match member.and_then(|hello| other_member(&hello, cluster.unwrap_or(&hello.cluster), me)) {
        Some(other) => Err(taken("this new replica", address, other)),
        None => Ok(()),
    }
}

/// Checks the address of a member, if the cluster has another one for it.
///
/// # Errors
/// [`Error::Config`] if another member responds there, or is registered there while nothing
/// responds.
pub(crate) async fn check_move(
    survey: &Survey<'_>,
    state: &State,
    address: &str,
) -> Result<(), Error> {
    let registered = state.replicas.get(&survey.me.replica);
    let Some(me) = registered.filter(|me| me.peer_address != address) else {
        return Ok(());
    };

    let cluster = survey.me.cluster.0.to_be_bytes();
    let holder = if let Some(hello) = survey.hello(address).await {
        other_member(&hello, &cluster, me.installation)
    } else {
        // The other member may be down for a moment. In a real move, this process would respond.
        let mut replicas = state.replicas.values();
        let other = replicas.find(|other| other.peer_address == address);
        other.map(|other| other.id)
    };
    match holder {
        Some(other) => Err(taken(&format!("replica {}", me.id), address, other)),
        None => Ok(()),
    }
}

/// The member of `cluster` that has sent `hello`, unless it has the data directory `me`.
fn other_member(
    hello: &wire::HelloResponse,
    cluster: &[u8],
    me: InstallationId,
) -> Option<ReplicaId> {
    let is_other = hello.cluster[..] == *cluster && hello.installation[..] != me.0.to_be_bytes();
    is_other.then_some(ReplicaId(hello.replica))
}

fn taken(me: &str, address: &str, other: ReplicaId) -> Error {
    Error::Config(format!(
        "{me} advertises {address}, which is the peer address of replica {other}; give each \
         replica its own address in --peer-advertise (peer.advertise), and check api.advertise too"
    ))
}
