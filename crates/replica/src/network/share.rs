//! Lets a gateway send an opaque message to the gateways of all other replicas, outside of the log.
//! Messages may be lost, and are not retried.

use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_core::port::ShareAnswers;
use evermint_proto::replica::v1 as wire;
use futures::future::join_all;
use tokio::time::timeout;

use crate::local::Local;

/// Time for the answer of one replica.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a message to all other replicas.
pub(crate) async fn send(local: &Local, payload: Vec<u8>) -> ShareAnswers {
    let payload = bytes::Bytes::from(payload);
    let replicas: Vec<ReplicaId> = local.views.state().replicas.keys().copied().collect();
    let mut calls = Vec::new();
    for to in replicas.into_iter().filter(|id| *id != local.me.replica) {
        let request = wire::ShareRequest {
            envelope: local.peer_status.envelope(to),
            payload: payload.clone(),
        };
        calls.push(async move { (to, ask(local, to, request).await) });
    }
    join_all(calls).await.into_iter().collect()
}

async fn ask(local: &Local, to: ReplicaId, request: wire::ShareRequest) -> Option<Vec<u8>> {
    let mut client = local.client(to).ok()?;
    let answer = timeout(ANSWER_TIMEOUT, client.share(request)).await.ok()?;
    Some(answer.ok()?.into_inner().payload.into())
}
