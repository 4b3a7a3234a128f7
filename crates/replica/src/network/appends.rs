//! Raft's `AppendEntries` calls (*appends*): their messages, and the gRPC stream on which the
//! leader keeps several in flight.
//!
//! Besides Raft's own fields, an append carries a read lease, and the newest entry that the
//! follower has acknowledged, so that the follower can detect that it lost data. The first append
//! of a stream also has a summary of the leader's history, to detect a fork.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use evermint_core::encoding::encode;
use evermint_core::id::ReplicaId;
use evermint_core::lineage::History;
use evermint_proto::replica::v1 as wire;
use evermint_proto::replica::v1::append_response::Result as Appended;
use futures::stream::{self, BoxStream, StreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::mpsc;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

use crate::network::leases::LeaseBook;
use crate::network::peer_status::PeerStatus;
use crate::network::peers::{PeerClient, PeerClients};
use crate::raft::stored::{
    UnreadableBytes, entry, from_wire, payload_bytes, to_wire, vote_from_wire, vote_to_wire,
};
use crate::raft::{LogId, Metrics, TypeConfig, Vote};
use crate::storage::activity::DiskActivity;
use crate::storage::log::has_gap;
use crate::storage::view::Views;

/// Timeout of a small append, which a slow disk or connection may delay.
pub(crate) const APPEND_DEADLINE: Duration = Duration::from_secs(5);

/// The slowest link over which a replica catches up, in bytes per second: 1 Mbit/s.
const SLOWEST_RATE: u32 = 125_000;

/// Time after which a leader replaces its stream. A connection with an old certificate can be
/// closed only when it has no streams.
pub(crate) const STREAM_AGE: Duration = Duration::from_secs(60);

/// Maximum number of appends on a stream that have no response yet.
const IN_FLIGHT_MAX: usize = 16;

type Append = AppendEntriesRequest<TypeConfig>;

/// The entry before an append, and its last one.
type Range = (Option<LogId>, Option<LogId>);

/// An append that has no response yet, and the time that it may take.
type Sent = Result<(Range, Duration), Status>;

/// Raft's metrics, once it runs.
pub(crate) type Progress = Arc<OnceLock<WatchReceiverOf<TypeConfig, Metrics>>>;

/// What Raft's connections to peers share.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) peers: PeerClients,
    pub(crate) peer_status: Arc<PeerStatus>,
    pub(crate) leases: Arc<LeaseBook>,
    pub(crate) disk: DiskActivity,
    pub(crate) views: Arc<Views>,
    pub(crate) progress: Progress,
    /// Time after which a leader whose disk does not answer stops sending, so that another replica
    /// is elected.
    pub(crate) disk_timeout: Duration,
    /// Delay between two tries to reach a peer: short, so that a restarted replica is reached by
    /// its leader before it stands for election.
    pub(crate) retry: Duration,
    /// How long a snapshot may make no progress.
    pub(crate) snapshot_deadline: Duration,
}

/// The leader's side of the appends to one peer.
#[derive(Clone)]
pub(crate) struct AppendLink {
    pub(crate) to: ReplicaId,
    pub(crate) network: Network,
}

/// An open stream, on which nothing was sent yet.
pub(crate) struct AppendStream {
    link: AppendLink,
    requests: mpsc::Sender<wire::AppendRequest>,
    responses: Streaming<wire::AppendResponse>,
}

impl AppendLink {
    /// The message for an append.
    ///
    /// # Errors
    /// `UNAVAILABLE` while this replica's disk does not answer, so that another replica is elected.
    pub(crate) fn encode(&self, request: &Append) -> Result<wire::AppendRequest, Status> {
        if self.network.disk.stalled() > self.network.disk_timeout {
            return Err(Status::unavailable("the leader's disk does not answer"));
        }

        let entries = request.entries.iter().map(|entry| wire::Entry {
            id: Some(to_wire(entry.log_id)),
            payload: payload_bytes(entry),
        });
        Ok(wire::AppendRequest {
            envelope: self.network.peer_status.envelope(self.to),
            vote: Some(vote_to_wire(request.vote)),
            previous: request.prev_log_id.map(to_wire),
            committed: request.leader_commit.map(to_wire),
            entries: entries.collect(),
            lease: self.network.leases.lease(self.to),
            acknowledged: self.acknowledged(&request.vote).map(to_wire),
            history: bytes::Bytes::new(),
        })
    }

    /// The newest entry that the peer has acknowledged to the leader with `vote`.
    fn acknowledged(&self, vote: &Vote) -> Option<LogId> {
        let metrics = self.network.progress.get()?.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&self.to.0)?;
        matched.filter(|_| metrics.vote == *vote)
    }

    /// The result in the response to the append with this range.
    pub(crate) fn decode(
        &self,
        response: wire::AppendResponse,
        (previous, last): Range,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        self.network.leases.answered(self.to, response.receipt);
        match response.result {
            Some(Appended::Stored(_)) => Ok(Ok(last)),
            Some(Appended::Partly(partly)) => Ok(Ok(partly.last.map(from_wire))),
            Some(Appended::Conflict(_)) => match previous {
                Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
                None => Err(Status::internal("a conflict before the first entry")),
            },
            Some(Appended::HigherVote(vote)) => {
                Ok(Err(AppendError::HigherVote(vote_from_wire(vote))))
            }
            None => Err(Status::internal("the append response contains no result")),
        }
    }

    /// Opens a stream.
    pub(crate) async fn open(self, mut client: PeerClient) -> Result<AppendStream, Status> {
        let (requests, mut queue) = mpsc::channel(1);
        let messages = stream::poll_fn(move |context| queue.poll_recv(context));
        let opened = timeout(APPEND_DEADLINE, client.append_stream(messages)).await;
        Ok(AppendStream {
            link: self,
            requests,
            responses: opened.map_err(late)??.into_inner(),
        })
    }
}

impl AppendStream {
    /// Sends `input`, and returns the result of each append. Dropping the results stops the
    /// sending.
    pub(crate) fn send(
        self,
        input: BoxStream<'static, Append>,
    ) -> BoxStream<'static, Result<AppendResult<TypeConfig>, Status>> {
        let (sent, in_flight) = mpsc::channel(IN_FLIGHT_MAX);
        let sending = tokio::spawn(send_all(self.link.clone(), input, self.requests, sent));
        let results = Results {
            link: self.link,
            responses: self.responses,
            in_flight,
            _sending: AbortOnDropHandle::new(sending),
        };
        let results = stream::unfold(Some(results), |results| async move {
            let mut results = results?;
            let sent = results.in_flight.recv().await?;
            let result = results.receive(sent).await;
            let goes_on = matches!(result, Ok(Ok(_)));
            Some((result, goes_on.then_some(results)))
        });
        results.boxed()
    }
}

/// Sends the appends of `input` to `requests`, and reports each one to `sent`, so that its response
/// can be matched with it.
async fn send_all(
    link: AppendLink,
    input: BoxStream<'static, Append>,
    requests: mpsc::Sender<wire::AppendRequest>,
    sent: mpsc::Sender<Sent>,
) {
    let mut input = input.take_until(Box::pin(sleep(STREAM_AGE)));
    let mut is_first = true;
    while let Some(append) = input.next().await {
        let mut message = match link.encode(&append) {
            Ok(message) => message,
            Err(status) => return drop(sent.send(Err(status)).await),
        };

        // A stream goes to one process, so one comparison of the histories is enough.
        if is_first {
            is_first = false;
            message.history = encode(&History::from_state(&link.network.views.state())).into();
        }

        let range = (append.prev_log_id, append.last_log_id());
        let in_flight = Ok((range, deadline(&message)));
        if sent.send(in_flight).await.is_err() || requests.send(message).await.is_err() {
            return;
        }
    }
}

/// The responses on a stream, which come in the order of the appends.
struct Results {
    link: AppendLink,
    responses: Streaming<wire::AppendResponse>,
    in_flight: mpsc::Receiver<Sent>,
    _sending: AbortOnDropHandle<()>,
}

impl Results {
    async fn receive(&mut self, sent: Sent) -> Result<AppendResult<TypeConfig>, Status> {
        let (range, deadline) = sent?;
        let response = timeout(deadline, self.responses.message()).await;
        let response = response.map_err(late)??;
        let response = response.ok_or_else(|| Status::aborted("the peer has ended the stream"))?;
        self.link.decode(response, range)
    }
}

/// The timeout of an append. An append that times out is sent again from its beginning, so it has to
/// include the time on the link.
pub(crate) fn deadline(message: &wire::AppendRequest) -> Duration {
    let bytes: usize = message
        .entries
        .iter()
        .map(|entry| entry.payload.len())
        .sum();
    APPEND_DEADLINE + Duration::from_secs(bytes as u64) / SLOWEST_RATE
}

/// The status of a call that has timed out.
pub(crate) fn late(_: Elapsed) -> Status {
    Status::deadline_exceeded("no answer in time")
}

/// On a follower, the append in a message.
///
/// # Errors
/// `INVALID_ARGUMENT` if a part is missing or cannot be read.
pub(crate) fn received(message: wire::AppendRequest) -> Result<Append, Status> {
    let entries = message.entries.into_iter().map(|e| {
        let id = e.id.map(from_wire);
        entry(id.ok_or(UnreadableBytes::Damaged("an entry"))?, e.payload)
    });
    let entries: Result<Vec<_>, _> = entries.collect();
    let entries = entries.map_err(|e| Status::invalid_argument(e.to_string()))?;
    let skips_start =
        message.previous.is_none() && entries.first().is_some_and(|e| e.log_id.index > 0);
    if skips_start || has_gap(message.previous.map(|id| id.index), &entries) {
        return Err(Status::invalid_argument("the entries have a gap"));
    }
    let vote = message.vote.map(vote_from_wire);
    Ok(AppendEntriesRequest {
        vote: vote.ok_or_else(|| Status::invalid_argument("no vote"))?,
        prev_log_id: message.previous.map(from_wire),
        leader_commit: message.committed.map(from_wire),
        entries,
    })
}

/// On a follower, the response to an append.
pub(crate) fn response(
    result: AppendResult<TypeConfig>,
    wall_ms: u64,
    receipt: wire::Receipt,
) -> wire::AppendResponse {
    let result = Some(match result {
        Ok(_) => Appended::Stored(wire::Empty {}),
        Err(AppendError::Conflict { .. }) => Appended::Conflict(wire::Empty {}),
        Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote_to_wire(vote)),
    });
    wire::AppendResponse {
        result,
        wall_ms,
        receipt: Some(receipt),
    }
}
