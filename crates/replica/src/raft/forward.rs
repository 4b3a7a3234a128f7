//! Forwards proposals to the leader. Proposals that are ready at the same time share one call.

use bytes::Bytes;
use evermint_core::id::ReplicaId;
use evermint_proto::replica::v1 as wire;
use evermint_runtime::catch_panic;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::network::peers::PeerClient;
use crate::raft::batch::{BATCH_BYTES, PROPOSALS_MAX, WAITING_MAX};

/// The queue of proposals for the leader.
pub(crate) struct Forwarder(mpsc::Sender<(Forwarded, Reply)>);

/// An encoded proposal with its destination.
pub(crate) struct Forwarded {
    pub(crate) leader: ReplicaId,
    pub(crate) client: PeerClient,
    pub(crate) envelope: Option<wire::Envelope>,
    pub(crate) proposal: Bytes,
}

type Reply = oneshot::Sender<Result<wire::ProposalOutcome, Status>>;

impl Forwarder {
    /// Starts the task that collects proposals; it ends when this is dropped.
    pub(crate) fn start() -> Self {
        let (queue, mut waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(async move {
            while catch_panic("forwarding", collect(&mut waiting))
                .await
                .is_none()
            {}
        });
        Self(queue)
    }

    /// Sends a proposal, and waits for its outcome.
    ///
    /// # Errors
    /// The status of the call that contained the proposal.
    pub(crate) async fn send(&self, forwarded: Forwarded) -> Result<wire::ProposalOutcome, Status> {
        let (reply, outcome) = oneshot::channel();

        // If the task has ended, `reply` is dropped, which ends the wait.
        drop(self.0.send((forwarded, reply)).await);
        outcome
            .await
            .map_err(|_| Status::unknown("the leader reported no outcome"))?
    }
}

/// Groups the queued proposals into calls. Each call runs in its own task, because an earlier one
/// may hang at a former leader.
async fn collect(queue: &mut mpsc::Receiver<(Forwarded, Reply)>) {
    while let Some(first) = queue.recv().await {
        // Let the tasks that are ready add their proposals.
        tokio::task::yield_now().await;
        let others = std::iter::from_fn(|| queue.try_recv().ok());
        let ready = std::iter::once(first).chain(others).take(PROPOSALS_MAX);
        let mut ready = ready.filter(|(_, reply)| !reply.is_closed()).peekable();

        while let Some((first, reply)) = ready.next() {
            let mut bytes = first.proposal.len();
            let (mut proposals, mut replies) = (vec![first.proposal], vec![reply]);
            while let Some((next, reply)) = ready.next_if(|(next, _)| {
                next.leader == first.leader && bytes + next.proposal.len() <= BATCH_BYTES
            }) {
                bytes += next.proposal.len();
                proposals.push(next.proposal);
                replies.push(reply);
            }
            let request = wire::ProposeRequest {
                envelope: first.envelope,
                proposals,
            };
            tokio::spawn(call(first.client, request, replies));
        }
    }
}

/// Makes one call, and passes each outcome to its caller. The call is cancelled when no caller
/// waits any more.
async fn call(mut client: PeerClient, request: wire::ProposeRequest, mut replies: Vec<Reply>) {
    let abandoned = async {
        for reply in &mut replies {
            reply.closed().await;
        }
    };
    let response = tokio::select! {
        response = client.propose(request) => response,
        () = abandoned => return,
    };
    match response {
        Ok(response) => {
            for (reply, outcome) in replies.into_iter().zip(response.into_inner().outcomes) {
                drop(reply.send(Ok(outcome)));
            }
        }
        Err(status) => {
            for reply in replies {
                drop(reply.send(Err(status.clone())));
            }
        }
    }
}
