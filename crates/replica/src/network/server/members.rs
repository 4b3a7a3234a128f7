//! Handles the calls of other members: Raft's messages, forwarded proposals, heartbeats and reads.
//!
//! Each handler first authorizes the sender. Raft's messages get further checks before openraft
//! sees them, because a disk may have lost data or been restored from an older snapshot.
//! `check_history` refuses a leader that would overwrite committed entries. `check_leader` and
//! `answer_vote` keep a replica that has lost data out of quorums. `proto/replica/v1/replica.proto`
//! documents each call.

use std::sync::Arc;

use evermint_core::encoding::decode;
use evermint_core::id::{Position, ReplicaId};
use evermint_core::lineage::History;
use evermint_failpoint::{Defect, has_defect};
use evermint_proto::replica::v1 as wire;
use evermint_proto::replica::v1::install_snapshot_request::Part;
use evermint_proto::replica::v1::read_index_response::Result as ReadAt;
use evermint_proto::replica::v1::replica_server::Replica;
use evermint_protocol::reader::LEASE_WAIT;
use futures::stream::{self, BoxStream, StreamExt as _};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use tokio::sync::oneshot;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::ServerState;
use super::authorize::{MessageKind, conflicting_history};
use crate::local::Local;
use crate::membership::survey;
use crate::network::appends::{self, STREAM_AGE};
use crate::network::{heartbeat, quorum_read, stable_position};
use crate::raft::stored::{
    Members, UnreadableBytes, from_wire, to_wire, vote_from_wire, vote_to_wire,
};
use crate::raft::{LogId, Snapshot, SnapshotMeta, TypeConfig, Vote, propose};
use crate::storage::snapshot::{Assembly, SnapshotData};

#[tonic::async_trait]
impl Replica for ServerState {
    type AppendStreamStream = BoxStream<'static, Result<wire::AppendResponse, Status>>;

    async fn append(
        &self,
        request: Request<wire::AppendRequest>,
    ) -> Result<Response<wire::AppendResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let append = self.accept_append(&extensions, request)?;
        let local = self.running()?;
        let result = local.raft.append_entries(append).await.map_err(stopped)?;
        Ok(Response::new(appends::response(
            result,
            local.clock.wall().0,
            local.receipt(),
        )))
    }

    async fn append_stream(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let (_, extensions, messages) = request.into_parts();
        let local = self.running()?;
        let this = self
            .this
            .upgrade()
            .ok_or_else(|| stopped("the replica is stopping"))?;
        let ended = tokio::time::timeout(STREAM_AGE * 2, self.stop.clone().cancelled_owned());

        // The first message that is refused ends the stream with its status, after the responses to
        // those before it.
        let (refuse, mut refusal) = oneshot::channel::<Status>();
        let mut refuse = Some(refuse);
        let accepted = messages.take_until(ended).scan((), move |_, message| {
            let append = message.and_then(|message| this.accept_append(&extensions, message));
            let append = append.map_err(|status| refuse.take().map(|refuse| refuse.send(status)));
            std::future::ready(append.ok())
        });

        let follower = local.clone();
        let responses = local.raft.stream_append(accepted).map(move |result| {
            let result = result.map_err(stopped)?;
            let (wall, receipt) = (follower.clock.wall(), follower.receipt());
            Ok(appends::response(result, wall.0, receipt))
        });
        let refused =
            stream::poll_fn(move |_| std::task::Poll::Ready(refusal.try_recv().ok().map(Err)));
        Ok(Response::new(responses.chain(refused).boxed()))
    }

    async fn vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        self.answer_vote(request, false).await
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        self.answer_vote(request, true).await
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::Empty>, Status> {
        let (_, extensions, request) = request.into_parts();
        let envelope = request.envelope.as_ref();
        let local = self.authorize(&extensions, envelope, MessageKind::Ballot(request.vote))?;
        let vote = vote_from_wire(present(request.vote, "vote")?);
        if request.successor == local.me.replica.0 && !local.trust.is_complete() {
            return Err(lacks_data());
        }
        let transfer =
            TransferLeaderRequest::new(vote, request.successor, request.last.map(from_wire));
        let handled = local.raft.handle_transfer_leader(transfer).await;
        let handled = handled.map_err(stopped)?;
        handled.map_err(|e| Status::failed_precondition(e.to_string()))?;
        Ok(Response::new(wire::Empty {}))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::InstallSnapshotRequest>>,
    ) -> Result<Response<wire::InstallSnapshotResponse>, Status> {
        let (_, extensions, mut messages) = request.into_parts();
        let Some(Part::Header(header)) = messages.message().await?.and_then(|m| m.part) else {
            return Err(Status::invalid_argument(
                "a snapshot begins with its header",
            ));
        };

        let sent = MessageKind::Ballot(header.vote);
        let local = self.authorize(&extensions, header.envelope.as_ref(), sent)?;
        check_history(local, header.vote, header.last, None)?;
        check_leader(local, header.vote, None)?;

        let _alone = self
            .installing
            .try_acquire()
            .map_err(|_| Status::resource_exhausted("another snapshot is being installed"))?;
        let vote = vote_from_wire(present(header.vote, "vote")?);
        let members: Members = decode(&header.membership)
            .map_err(|_| unreadable(UnreadableBytes::Damaged("a membership")))?;
        let meta = SnapshotMeta {
            last_log_id: header.last.map(from_wire),
            last_membership: members.into(),
        };

        let assembly = Assembly::replacing(local.views.state());
        let data = receive(assembly, messages, local.timing.snapshot).await?;
        check_history(
            local,
            header.vote,
            header.last,
            Some(History::from_state(&data.0)),
        )?;
        if let Some(end) = meta.last_log_id {
            discard_superseded_entries(local, vote, end).await?;
        }

        let snapshot = Snapshot {
            meta,
            snapshot: data,
        };

        // While the log is being flushed, openraft can postpone the installation, and apply later
        // entries before it.
        wait_until_flushed(local).await?;
        let installed = local.raft.install_full_snapshot(vote, snapshot).await;
        let installed = installed.map_err(stopped)?;

        // An installed snapshot becomes the end of the log only in openraft's next step.
        wait_until_flushed(local).await?;
        let vote = Some(vote_to_wire(installed.vote));
        Ok(Response::new(wire::InstallSnapshotResponse { vote }))
    }

    async fn propose(
        &self,
        request: Request<wire::ProposeRequest>,
    ) -> Result<Response<wire::ProposeResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Call)?;
        let sender = ReplicaId(request.envelope.map_or(0, |e| e.from));
        let outcomes = propose::receive(local, sender, &request.proposals).await?;
        Ok(Response::new(wire::ProposeResponse { outcomes }))
    }

    async fn beat(
        &self,
        request: Request<wire::HeartbeatRequest>,
    ) -> Result<Response<wire::HeartbeatResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let envelope = request.envelope.as_ref();
        let local = self.authorize(&extensions, envelope, MessageKind::Heartbeat)?;
        let from = ReplicaId(envelope.map_or(0, |e| e.from));
        Ok(Response::new(heartbeat::answer(local, from, &request)))
    }

    async fn await_applied(
        &self,
        request: Request<wire::PositionRequest>,
    ) -> Result<Response<wire::AwaitAppliedResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Call)?;
        local
            .views
            .reached(Position(request.position), LEASE_WAIT)
            .await;
        let applied = local.views.state().meta.position.0;
        Ok(Response::new(wire::AwaitAppliedResponse { applied }))
    }

    async fn await_settled(
        &self,
        request: Request<wire::PositionRequest>,
    ) -> Result<Response<wire::AwaitSettledResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Call)?;
        let Position(settled) = stable_position::as_leader(local, Position(request.position)).await;
        Ok(Response::new(wire::AwaitSettledResponse { settled }))
    }

    async fn get_log_end(
        &self,
        request: Request<wire::ReadIndexRequest>,
    ) -> Result<Response<wire::LogEnd>, Status> {
        let (_, extensions, request) = request.into_parts();
        let envelope = request.envelope.as_ref();

        // A copy of this replica asks whether the original runs. A replica that has just joined has
        // to respond too, although its own state does not list it as a member yet.
        let kind = if envelope.is_some_and(|envelope| envelope.from == envelope.to) {
            MessageKind::Survey
        } else {
            MessageKind::Call
        };
        let local = self.authorize(&extensions, envelope, kind)?;

        let end = quorum_read::log_end(local).await;
        let (next_index, _) = end.ok_or_else(|| stopped("the replica is stopping"))?;
        let from = ReplicaId(request.envelope.map_or(0, |e| e.from));
        if from != local.me.replica && !local.trust.is_complete() {
            return Err(lacks_data());
        }
        Ok(Response::new(wire::LogEnd {
            next_index,
            committed: local.metrics().local_committed.map(to_wire),
            session: local.short_session(),
            caller_address: local.address(from).unwrap_or_default(),
        }))
    }

    async fn get_history(
        &self,
        request: Request<wire::HistoryRequest>,
    ) -> Result<Response<wire::HistoryResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Survey)?;
        Ok(Response::new(survey::respond(local, &request)))
    }

    async fn share(
        &self,
        request: Request<wire::ShareRequest>,
    ) -> Result<Response<wire::ShareResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Call)?;
        let handler = local.share_handler.get();
        let handler = handler.ok_or_else(|| Status::unavailable("the replica is starting"))?;
        let payload = handler(&request.payload).into();
        Ok(Response::new(wire::ShareResponse { payload }))
    }

    async fn announce_readers(
        &self,
        request: Request<wire::AnnounceReadersRequest>,
    ) -> Result<Response<wire::Empty>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Call)?;
        let damaged = |_| unreadable(UnreadableBytes::Damaged("a list of credentials"));
        if request.turned_away.is_empty() {
            let waiting = decode(&request.credentials).map_err(damaged)?;
            local.readers.waiting.deliver(waiting);
        } else {
            let turned_away = decode(&request.turned_away).map_err(damaged)?;
            local.readers.turned_away.deliver(Arc::new(turned_away));
        }
        Ok(Response::new(wire::Empty {}))
    }

    async fn explain_wait(
        &self,
        request: Request<wire::ExplainWaitRequest>,
    ) -> Result<Response<wire::ExplainWaitResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Call)?;
        let id = decode(&request.credential)
            .map_err(|_| unreadable(UnreadableBytes::Damaged("the id of a credential")))?;
        let reason = local.readers.explain_wait(&id);
        Ok(Response::new(wire::ExplainWaitResponse { reason }))
    }

    async fn read_index(
        &self,
        request: Request<wire::ReadIndexRequest>,
    ) -> Result<Response<wire::ReadIndexResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let local = self.authorize(&extensions, request.envelope.as_ref(), MessageKind::Call)?;
        let result = if local.leads() {
            let position = local.confirmed_position().await;
            ReadAt::Position(position.map_err(|e| Status::unavailable(e.to_string()))?.0)
        } else {
            ReadAt::NotLeader(wire::Empty {})
        };
        let result = Some(result);
        Ok(Response::new(wire::ReadIndexResponse { result }))
    }
}

impl ServerState {
    /// Checks the sender of an append, and decodes it.
    fn accept_append(
        &self,
        extensions: &Extensions,
        message: wire::AppendRequest,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let envelope = message.envelope.as_ref();
        let local = self.authorize(extensions, envelope, MessageKind::Ballot(message.vote))?;

        let mentioned = [message.previous, message.committed, message.acknowledged];
        let ids = mentioned
            .into_iter()
            .chain(message.entries.iter().map(|entry| entry.id));
        let history = if message.history.is_empty() {
            None
        } else {
            decode(&message.history).ok()
        };
        check_history(local, message.vote, ids.flatten(), history)?;
        if local.staleness().is_none() {
            // This replica has not caught up since its start, so its disk may be an older copy.
            // Remember what the leader has committed, so that it does not vote for a candidate with
            // less.
            local
                .trust
                .learn_committed(message.committed.map(from_wire));
        }
        check_leader(local, message.vote, message.acknowledged)?;

        local.take_append(message.lease);
        appends::received(message)
    }

    async fn answer_vote(
        &self,
        request: Request<wire::VoteRequest>,
        is_pre_vote: bool,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let envelope = request.envelope.as_ref();
        let local = self.authorize(&extensions, envelope, MessageKind::Ballot(request.vote))?;
        if !local.trust.may_vote(request.last.map(from_wire)) {
            return Err(lacks_data());
        }

        let vote = VoteRequest {
            vote: vote_from_wire(present(request.vote, "vote")?),
            last_log_id: request.last.map(from_wire),
            leadership_transfer_from: request.transfer_from.map(vote_from_wire),
        };

        let response = if is_pre_vote {
            local.raft.pre_vote(vote).await
        } else {
            local.raft.vote(vote).await
        };
        let response = response.map_err(stopped)?;
        Ok(Response::new(wire::VoteResponse {
            vote: Some(vote_to_wire(response.vote)),
            granted: response.vote_granted,
            last: response.last_log_id.map(to_wire),
            wall_ms: local.clock.wall().0,
        }))
    }
}

/// Waits until everything that Raft has accepted so far is on the disk.
async fn wait_until_flushed(local: &Local) -> Result<(), Status> {
    quorum_read::log_end(local).await;
    let flushed = tokio::time::timeout(appends::APPEND_DEADLINE, local.trust.activity.flushed());
    flushed.await.map_err(appends::late)
}

/// Refuses a leader that would overwrite what this replica has committed. `ids` are entries in the
/// leader's log.
fn check_history(
    local: &Local,
    ballot: Option<wire::Ballot>,
    ids: impl IntoIterator<Item = wire::LogId>,
    history: Option<History>,
) -> Result<(), Status> {
    let leader = vote_from_wire(present(ballot, "vote")?);
    let conflicts = local
        .trust
        .is_contradicted_by(&leader, ids.into_iter().map(from_wire))
        || history.is_some_and(|theirs| {
            theirs.conflicts_with(&History::from_state(&local.views.state()))
        });

    if conflicts && !has_defect(Defect::FollowsAnyHistory) {
        local.trust.suspicion.notify_one();
        return Err(conflicting_history());
    }
    Ok(())
}

/// Removes the uncommitted entries that come before the `end` of a snapshot, but are from a later
/// term.
///
/// A leader that was deposed before it could commit leaves such entries. openraft truncates the log
/// only if it reaches the snapshot's index, but both openraft and our log store assume that a
/// snapshot never lowers the last log id.
async fn discard_superseded_entries(local: &Local, vote: Vote, end: LogId) -> Result<(), Status> {
    let log = &local.trust.log;
    let is_superseded = |id: &LogId| id.index < end.index && id.leader_id > end.leader_id;
    let Some(mut first) = log.last().map(LogId::from).filter(is_superseded) else {
        return Ok(());
    };

    let first_uncommitted = log.committed().map_or(0, |id| id.index + 1);
    log.for_each(first_uncommitted, first.index, |entries| {
        let ids = entries.iter().map(|entry| entry.log_id);
        first = ids.filter(is_superseded).fold(first, LogId::min);
        Ok(())
    })
    .map_err(stopped)?;

    // An append whose previous entry does not match makes Raft truncate the log there, provided
    // that the vote is current.
    let mismatch = AppendEntriesRequest {
        vote,
        prev_log_id: Some(LogId::new(end.leader_id, first.index)),
        entries: Vec::new(),
        leader_commit: None,
    };
    let _conflict = local.raft.append_entries(mismatch).await.map_err(stopped)?;
    Ok(())
}

/// Records the leader, and refuses it while this replica has lost data and must not count for its
/// quorum.
fn check_leader(
    local: &Local,
    ballot: Option<wire::Ballot>,
    acknowledged: Option<wire::LogId>,
) -> Result<(), Status> {
    let ballot = present(ballot, "vote")?;
    local.announce(ballot);

    let leader = vote_from_wire(ballot);
    let may_follow = local.trust.may_follow(&leader, acknowledged.map(from_wire));
    may_follow.then_some(()).ok_or_else(lacks_data)
}

fn lacks_data() -> Status {
    Status::unavailable("this replica, or the candidate, lacks committed entries")
}

/// Assembles a snapshot from the chunks that follow its header. Each may take `chunk_timeout`, so a
/// slow link does not limit the size of the state.
async fn receive(
    mut assembly: Assembly,
    mut messages: Streaming<wire::InstallSnapshotRequest>,
    chunk_timeout: std::time::Duration,
) -> Result<SnapshotData, Status> {
    let bad = |e: evermint_core::record::BadRecord| Status::data_loss(e.to_string());
    loop {
        let message = tokio::time::timeout(chunk_timeout, messages.message()).await;
        let message =
            message.map_err(|_| Status::deadline_exceeded("the snapshot has stalled"))??;
        match message.and_then(|m| m.part) {
            Some(Part::Chunk(chunk)) => {
                let added =
                    evermint_runtime::compute(move || assembly.add(chunk).map(|()| assembly));
                let added = added.await.map_err(|e| Status::internal(e.to_string()))?;
                assembly = added.map_err(bad)?;
            }
            Some(Part::Trailer(trailer)) => {
                let whole = evermint_runtime::compute(move || assembly.finish(&trailer));
                let whole = whole.await.map_err(|e| Status::internal(e.to_string()))?;
                return whole.map_err(bad);
            }
            Some(Part::Header(_)) => return Err(Status::invalid_argument("a second header")),
            None => return Err(Status::data_loss("a snapshot that ends too early")),
        }
    }
}

fn present<T>(field: Option<T>, name: &str) -> Result<T, Status> {
    field.ok_or_else(|| Status::invalid_argument(format!("no {name}")))
}

fn unreadable(e: UnreadableBytes) -> Status {
    Status::invalid_argument(e.to_string())
}

fn stopped(e: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("Raft has stopped: {e}"))
}
