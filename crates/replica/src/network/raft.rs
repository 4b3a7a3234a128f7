//! Implements openraft's network traits with gRPC calls to other replicas: appends, votes,
//! leadership transfers and snapshots.
//!
//! The receiving side is in `server/members.rs`. Responses to votes and single appends also carry
//! the peer's wall clock, from which a leader computes the cluster time.

use std::sync::Arc;

use evermint_core::encoding::encode;
use evermint_core::id::ReplicaId;
use evermint_proto::replica::v1::install_snapshot_request::Part;
use evermint_proto::replica::v1::{self as wire};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::network::appends::{self, APPEND_DEADLINE, AppendLink, Network};
use crate::network::peers::{PeerClient, TrafficClass};
use crate::raft::stored::{Members, from_wire, to_wire, vote_from_wire, vote_to_wire};
use crate::raft::{Peer, Snapshot, TypeConfig, Vote};
use crate::storage::snapshot::{self, SnapshotData};

type RpcError = RPCError<TypeConfig>;

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerLink;

    async fn new_client(&mut self, target: u64, node: &Peer) -> PeerLink {
        PeerLink {
            network: self.clone(),
            to: ReplicaId(target),
            address: node.address.clone(),
            streams: true,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> PeerLink {
        PeerLink {
            streams: false,
            ..self.new_client(target, node).await
        }
    }
}

/// The connection to one peer.
pub(crate) struct PeerLink {
    network: Network,
    to: ReplicaId,
    /// Its address in Raft's membership. It is used if no newer one is known.
    address: String,
    /// Whether appends share a stream. Opening one takes a round trip, which a single heartbeat has
    /// no time for.
    streams: bool,
}

impl PeerLink {
    fn client(&self, class: TrafficClass) -> Result<PeerClient, Status> {
        let known = self.network.peer_status.address(self.to);
        let address = known.as_ref().unwrap_or(&self.address);
        let client = self.network.peers.client(self.to, address, class);
        client.map_err(|e| Status::unavailable(e.to_string()))
    }

    fn appends(&self) -> AppendLink {
        AppendLink {
            to: self.to,
            network: self.network.clone(),
        }
    }

    async fn try_append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        let link = self.appends();
        let message = link.encode(&request)?;
        let mut client = self.client(TrafficClass::Raft)?;

        let sent_at = self.network.peer_status.now();
        let response = timeout(appends::deadline(&message), client.append(message)).await;
        let response = response.map_err(appends::late)??.into_inner();
        self.network
            .peer_status
            .set_wall(self.to, response.wall_ms, sent_at);
        link.decode(response, (request.prev_log_id, request.last_log_id()))
    }

    async fn try_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        let message = wire::VoteRequest {
            envelope: self.network.peer_status.envelope(self.to),
            vote: Some(vote_to_wire(request.vote)),
            last: request.last_log_id.map(to_wire),
            transfer_from: request.leadership_transfer_from.map(vote_to_wire),
        };
        let mut client = self.client(TrafficClass::Raft)?;
        let sent_at = self.network.peer_status.now();

        let answer = if is_pre_vote {
            timeout(APPEND_DEADLINE, client.pre_vote(message)).await
        } else {
            timeout(APPEND_DEADLINE, client.vote(message)).await
        };
        let response = answer.map_err(appends::late)??.into_inner();
        self.network
            .peer_status
            .set_wall(self.to, response.wall_ms, sent_at);

        let vote = response.vote.map(vote_from_wire);
        Ok(VoteResponse::new(
            vote.ok_or_else(|| Status::internal("the vote response contains no vote"))?,
            response.last.map(from_wire),
            response.granted,
        ))
    }

    async fn try_transfer(&self, request: TransferLeaderRequest<TypeConfig>) -> Result<(), Status> {
        let message = wire::TransferLeaderRequest {
            envelope: self.network.peer_status.envelope(self.to),
            vote: Some(vote_to_wire(*request.from_leader())),
            successor: *request.to_node_id(),
            last: request.last_log_id().copied().map(to_wire),
        };
        let mut client = self.client(TrafficClass::Raft)?;
        client.transfer_leader(message).await.map(drop)
    }

    async fn try_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        progress: Arc<Notify>,
    ) -> Result<SnapshotResponse<TypeConfig>, Status> {
        let meta = snapshot.meta;
        let header = Part::Header(wire::SnapshotHeader {
            envelope: self.network.peer_status.envelope(self.to),
            vote: Some(vote_to_wire(vote)),
            last: meta.last_log_id.map(to_wire),
            membership: encode(&Members::from(&meta.last_membership)).into(),
            snapshot_id: String::new(),
        });
        let parts = std::iter::once(header).chain(snapshot::parts(snapshot.snapshot.0));

        // Encoding a large state takes too long for the threads that answer calls.
        let messages = stream::unfold(parts, |mut parts| async move {
            let encoding = evermint_runtime::compute(move || Some((parts.next()?, parts)));
            let (part, rest) = encoding.await.ok()??;
            Some((wire::InstallSnapshotRequest { part: Some(part) }, rest))
        })
        .inspect(move |_| progress.notify_one())
        .fuse();
        let mut client = self.client(TrafficClass::Bulk)?;
        let response = client.install_snapshot(messages).await?;
        let vote = response.into_inner().vote.map(vote_from_wire);
        vote.map(SnapshotResponse::new)
            .ok_or_else(|| Status::internal("the snapshot response contains no vote"))
    }
}

impl RaftNetworkV2<TypeConfig> for PeerLink {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        self.try_append(rpc).await.map_err(failed)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.streams {
                let opened = match self.client(TrafficClass::Raft) {
                    Ok(client) => self.appends().open(client).await,
                    Err(status) => Err(status),
                };
                match opened {
                    Ok(stream) => {
                        let results = stream.send(input.boxed());
                        return Ok(results.map(|result| result.map_err(failed)).boxed());
                    }
                    Err(status) => {
                        // openraft's own backoff runs only when `input` is polled, which has not
                        // happened. So wait here.
                        tokio::time::sleep(self.network.retry).await;
                        return Err(failed(status));
                    }
                }
            }
            stream_append_sequential(self, input, option).await
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.try_vote(rpc, false).await.map_err(failed)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.try_vote(rpc, true).await.map_err(failed)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let sent = timeout(APPEND_DEADLINE, self.try_transfer(rpc)).await;
        sent.map_err(appends::late)
            .flatten()
            .map(Ok)
            .map_err(failed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let deadline = self.network.snapshot_deadline;
        let progress = Arc::new(Notify::new());
        let stalled = async { while timeout(deadline, progress.notified()).await.is_ok() {} };
        let sent = tokio::select! {
            closed = cancel => return Err(closed.into()),
            sent = self.try_snapshot(vote, snapshot, progress.clone()) => sent,
            () = stalled => Err(Status::deadline_exceeded("the snapshot has stalled")),
        };
        sent.map_err(|status| StreamingError::Unreachable(Unreachable::new(&status)))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.network.retry)))
    }
}

/// Converts an error for openraft. `Unreachable` makes it pause before the next attempt, which
/// suits a peer that is down or refuses this replica.
fn failed(status: Status) -> RpcError {
    match status.code() {
        Code::Unavailable
        | Code::FailedPrecondition
        | Code::Unimplemented
        | Code::Unauthenticated
        | Code::PermissionDenied => RPCError::Unreachable(Unreachable::new(&status)),
        _ => RPCError::Network(NetworkError::new(&status)),
    }
}
