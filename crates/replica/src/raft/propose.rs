//! Sends proposals to the Raft log. The leader writes them to its own log, and other replicas
//! forward them to it.
//!
//! A retry uses the same request id as any attempt that may have taken effect, so `apply`
//! recognizes the duplicate.

mod deliver;

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use evermint_core::audit::Origin;
use evermint_core::command::{Answer, Command, Proposal, Refusal};
use evermint_core::forwarding;
use evermint_core::id::{Position, ReplicaId, RequestId};
use evermint_core::port::ProposeError;
use evermint_core::version::LEVEL_MIN;
use evermint_proto::replica::v1 as wire;
use evermint_proto::replica::v1::proposal_outcome::Result as Proposed;
use evermint_proto::replica::v1::read_index_response::Result as ReadAt;
use evermint_runtime::lock;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};
use uuid::Uuid;

use crate::local::Local;
use crate::network::peers::was_not_sent;
use crate::network::quorum_read;
use crate::raft::batch::{PROPOSALS_MAX, SubmitError};
use crate::raft::forward::Forwarded;

/// The delay between two attempts. A change of leader cuts it short.
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// The result of one attempt.
enum AttemptOutcome<T> {
    Done(T),
    /// The proposal certainly had no effect; it is retried.
    NotApplied(String),
    /// The proposal may have had an effect; it is retried.
    Unknown(String),
    /// The proposal had no effect, and is not retried.
    Refused(String),
}

/// The request id that the attempts of one proposal share.
#[derive(Clone, Copy)]
struct Request {
    id: RequestId,
    /// Whether an attempt with this id may have taken effect.
    may_be_applied: bool,
}

impl Request {
    fn after(applied: Position) -> Self {
        Self {
            id: RequestId::after(applied, Uuid::new_v4().as_u128()),
            may_be_applied: false,
        }
    }

    /// Records the start of an attempt, and returns the request as it was before.
    ///
    /// The flag is set in advance, because [`retry`] can cancel an attempt that has already reached
    /// the leader.
    fn begin_attempt(&mut self) -> Self {
        let before = *self;
        self.may_be_applied = true;
        before
    }
}

/// Proposes `command`, and retries until its outcome is known or `timing.propose` has elapsed.
pub(crate) async fn propose(local: &Local, command: Command) -> Result<Answer, ProposeError> {
    propose_for(local, None, command).await
}

/// Proposes `command` for the caller `by`.
pub(crate) async fn propose_for(
    local: &Local,
    by: Option<Origin>,
    command: Command,
) -> Result<Answer, ProposeError> {
    let needs = command.feature_level();
    reach_level(local, needs.min(LEVEL_MIN)).await?;

    let state = local.views.state();
    let has = state.meta.feature_level;
    if needs > has {
        return Ok(Answer {
            position: state.meta.position,
            outcome: Err(Refusal::FeatureLevel { needs, has }),
        });
    }

    let request = &Mutex::new(Request::after(state.meta.position));
    drop(state);

    let by = &by;
    let command = &command;
    let proposed = retry(local, |leader| async move {
        let before = lock(request).begin_attempt();
        let proposal = Proposal {
            by: by.clone(),
            request: before.id,
            command: command.clone(),
        };

        match attempt(local, leader, proposal).await {
            AttemptOutcome::Done(Answer {
                position,
                outcome: Err(refusal @ Refusal::TooOld),
            }) => {
                // With a new id, the command could be applied a second time.
                if before.may_be_applied {
                    return AttemptOutcome::Refused(refusal.to_string());
                }

                // The id was already too old when it first arrived: this replica is far behind, or
                // many proposals were queued. Nothing was applied, so a new id is safe.
                *lock(request) = Request::after(position);
                AttemptOutcome::NotApplied(refusal.to_string())
            }
            outcome @ AttemptOutcome::NotApplied(_) => {
                lock(request).may_be_applied = before.may_be_applied;
                outcome
            }
            outcome => outcome,
        }
    })
    .await;

    match proposed {
        Ok(answer) => Ok(answer),
        // Every write carries this future, so the rare path is boxed.
        Err(error) => Box::pin(deliver::through_any_member(local, command))
            .await
            .ok_or(error),
    }
}

/// Waits until the cluster has `level`. This must not end with a refusal, because the result of a
/// mint is dropped if it is refused.
async fn reach_level(local: &Local, level: u32) -> Result<(), ProposeError> {
    let until = Instant::now() + local.timing.propose;
    while local.stamper.feature_level() < level {
        if Instant::now() >= until {
            let problem = "the cluster is starting, or has a replica before 0.1.11";
            return Err(ProposeError::Unavailable(problem.to_owned()));
        }
        tokio::time::sleep(RETRY_EVERY).await;
    }
    Ok(())
}

async fn attempt(local: &Local, leader: ReplicaId, proposal: Proposal) -> AttemptOutcome<Answer> {
    if leader == local.me.replica {
        return match local.batcher.submit(proposal).await {
            Ok(answer) => AttemptOutcome::Done(answer),
            Err(e @ SubmitError::NotLeader) => AttemptOutcome::NotApplied(e.to_string()),
            Err(SubmitError::NotTaken(problem)) => AttemptOutcome::Refused(problem),
            Err(SubmitError::Unknown(problem)) => AttemptOutcome::Unknown(problem),
        };
    }

    if proposal.command.is_leader_only() {
        return AttemptOutcome::Refused("this replica is not the leader".to_owned());
    }
    forward(local, leader, &proposal).await
}

/// Returns a position that is confirmed after the start of the call: by the leader, or without one
/// by a quorum.
pub(crate) async fn read_index(local: &Local) -> Result<Position, ProposeError> {
    tokio::select! {
        position = ask_leader(local) => position,
        position = quorum_read::run(local) => Ok(position),
    }
}

async fn ask_leader(local: &Local) -> Result<Position, ProposeError> {
    retry(local, |leader| async move {
        if leader == local.me.replica {
            return match local.confirmed_position().await {
                Ok(position) => AttemptOutcome::Done(position),
                Err(error) => AttemptOutcome::NotApplied(error.to_string()),
            };
        }

        let mut client = match local.client(leader) {
            Ok(client) => client,
            Err(error) => return AttemptOutcome::NotApplied(error.to_string()),
        };

        let envelope = local.peer_status.envelope(leader);
        match client.read_index(wire::ReadIndexRequest { envelope }).await {
            Ok(response) => match response.into_inner().result {
                Some(ReadAt::Position(position)) => AttemptOutcome::Done(Position(position)),
                _ => AttemptOutcome::NotApplied("the leader has changed".to_owned()),
            },
            // A read has no effect, so a retry is safe.
            Err(status) => AttemptOutcome::NotApplied(status.message().to_owned()),
        }
    })
    .await
}

/// On the leader, writes the proposals that `sender` has forwarded into the log, and returns their
/// outcomes.
///
/// # Errors
/// `INVALID_ARGUMENT` if there are too many.
pub(crate) async fn receive(
    local: &Local,
    sender: ReplicaId,
    proposals: &[Bytes],
) -> Result<Vec<wire::ProposalOutcome>, Status> {
    if proposals.len() > PROPOSALS_MAX {
        return Err(Status::invalid_argument("too many proposals in one call"));
    }

    let outcomes = proposals.iter().map(|proposal| async move {
        let result = Some(match submit_for(local, sender, proposal).await {
            Ok(answer) => Proposed::Answer(answer.encode().into()),
            Err(SubmitError::NotLeader) => Proposed::NotLeader(wire::Empty {}),
            Err(SubmitError::NotTaken(problem)) => Proposed::Refused(problem),
            Err(SubmitError::Unknown(problem)) => Proposed::Unknown(problem),
        });
        wire::ProposalOutcome { result }
    });
    Ok(join_all(outcomes).await)
}

async fn submit_for(local: &Local, sender: ReplicaId, bytes: &[u8]) -> Result<Answer, SubmitError> {
    let unreadable = |_| SubmitError::NotTaken("the leader cannot read the proposal".to_owned());
    let proposal = Proposal::decode(bytes).map_err(unreadable)?;
    let proposal = forwarding::admit(&local.views.state(), sender, proposal)
        .map_err(|e| SubmitError::NotTaken(e.to_string()))?;
    local.batcher.submit(proposal).await
}

async fn forward(local: &Local, leader: ReplicaId, proposal: &Proposal) -> AttemptOutcome<Answer> {
    let client = match local.client(leader) {
        Ok(client) => client,
        Err(error) => return AttemptOutcome::NotApplied(error.to_string()),
    };
    let forwarded = Forwarded {
        leader,
        client,
        envelope: local.peer_status.envelope(leader),
        proposal: proposal.encode().into(),
    };

    let outcome = match local.forwarder.send(forwarded).await {
        Ok(outcome) => outcome,
        Err(status) => return outcome_of_failed_call(&status),
    };

    match outcome.result {
        Some(Proposed::Answer(answer)) => match Answer::decode(&answer) {
            Ok(answer) => AttemptOutcome::Done(answer),
            Err(_) => AttemptOutcome::Unknown("the leader's answer cannot be read".to_owned()),
        },
        Some(Proposed::NotLeader(_)) => {
            AttemptOutcome::NotApplied("the leader has changed".to_owned())
        }
        Some(Proposed::Refused(problem)) => AttemptOutcome::Refused(problem),
        Some(Proposed::Unknown(problem)) => AttemptOutcome::Unknown(problem),
        None => AttemptOutcome::Unknown("an answer without a result".to_owned()),
    }
}

/// Decides whether a proposal may have taken effect although the call to the leader failed.
fn outcome_of_failed_call(status: &Status) -> AttemptOutcome<Answer> {
    let problem = status.message().to_owned();
    match status.code() {
        _ if was_not_sent(status) => AttemptOutcome::NotApplied(problem),
        // This error is returned before the proposal is written.
        Code::FailedPrecondition => AttemptOutcome::NotApplied(problem),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
            AttemptOutcome::Refused(problem)
        }
        _ => AttemptOutcome::Unknown(problem),
    }
}

/// Retries `attempt` with the current leader until `timing.propose` has elapsed. A change of leader
/// cancels the running attempt.
async fn retry<T, F>(
    local: &Local,
    mut attempt: impl FnMut(ReplicaId) -> F,
) -> Result<T, ProposeError>
where
    F: Future<Output = AttemptOutcome<T>>,
{
    let deadline = Instant::now() + local.timing.propose;
    let mut last_problem = "no leader is known".to_owned();
    let mut may_be_applied = false;

    let problem = loop {
        let leader = local.leader();
        if let Some(leader) = leader {
            let tried = tokio::select! {
                tried = timeout_at(deadline, attempt(leader)) => {
                    tried.unwrap_or_else(|_| AttemptOutcome::Unknown("no answer in time".to_owned()))
                }
                _ = local.leader_changed(Some(leader)) => AttemptOutcome::Unknown("the leader changed".to_owned()),
            };

            match tried {
                AttemptOutcome::Done(value) => return Ok(value),
                AttemptOutcome::NotApplied(problem) => last_problem = problem,
                AttemptOutcome::Unknown(problem) => {
                    may_be_applied = true;
                    last_problem = problem;
                }
                AttemptOutcome::Refused(problem) => break problem,
            }
        }

        // Pause before the next attempt, unless the leader changes first.
        let pause = deadline.min(Instant::now() + RETRY_EVERY);
        let changed = timeout_at(pause, local.leader_changed(leader)).await;
        if Instant::now() >= deadline {
            break last_problem;
        }
        if matches!(changed, Ok(false)) {
            break "the replica has stopped".to_owned();
        }
    };

    if may_be_applied {
        Err(ProposeError::Unknown(problem))
    } else {
        Err(ProposeError::Unavailable(problem))
    }
}
