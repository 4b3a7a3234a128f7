//! Group commit: proposals that arrive while the log is busy go into its next entry together.
//!
//! On the leader, every proposal goes through the `Batcher`. Its task collects a batch, stamps it
//! with the cluster time, writes it as one Raft entry, and returns each proposal's answer to its
//! caller.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::command::{Answer, Batch, Command, Proposal};
use evermint_core::id::ReplicaId;
use evermint_core::state::State;
use evermint_runtime::{catch_panic, lock};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::error::replica_list;
use crate::raft::instance::Raft;
use crate::raft::stored::EncodedBatch;
use crate::raft::{TypeConfig, own_proposal};
use crate::storage::view::Views;
use crate::time::stamp::Stamper;

/// Maximum number of proposals in one entry.
pub(crate) const PROPOSALS_MAX: usize = 256;

/// Maximum size of an entry in bytes, unless it has only one proposal.
pub(crate) const BATCH_BYTES: usize = 1024 * 1024;

/// Maximum number of waiting proposals; further callers wait until there is space.
pub(crate) const WAITING_MAX: usize = 4_096;

/// Maximum number of unfinished entries: while one is synced, the next one fills.
const IN_FLIGHT_MAX: u32 = 2;

/// Minimum time between two small entries with background mints only. An entry costs far more CPU
/// time than a command in it, and a token is replaced long before it expires.
const LINGER: Duration = Duration::from_millis(20);

/// An entry with this number of proposals does not wait for more.
const LINGER_PROPOSALS_MAX: usize = 16;

/// Why a proposal has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SubmitError {
    /// The proposal was not written, and may be retried: this replica is not the leader, or does
    /// not know the cluster time yet.
    #[error("not the leader, or the cluster clock is not synchronized yet")]
    NotLeader,
    /// The proposal was not written, and is not retried.
    #[error("{0}")]
    NotTaken(String),
    /// The proposal may be in the log.
    #[error("{0}")]
    Unknown(String),
}

struct Waiting {
    proposal: Proposal,
    bytes: usize,
    /// If set, the proposal is written only if `Meta::next_replica` still has this value, that is,
    /// if no replica has joined since.
    next_replica: Option<u64>,
    answer: oneshot::Sender<Result<Answer, SubmitError>>,
}

/// Writes proposals into the local log.
#[derive(Clone)]
pub(crate) struct Batcher {
    queue: mpsc::Sender<Waiting>,
    is_closed: Arc<AtomicBool>,
    full_disks: Arc<Mutex<Vec<ReplicaId>>>,
}

impl Batcher {
    /// Starts the task that collects proposals; it ends when the last handle is dropped.
    pub(crate) fn start(raft: Raft, stamper: Stamper) -> Self {
        let (queue, mut waiting) = mpsc::channel(WAITING_MAX);
        let is_closed = Arc::<AtomicBool>::default();
        let closed = Arc::clone(&is_closed);
        tokio::spawn(async move {
            let slots = Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize));
            while catch_panic(
                "group commit",
                gather(&mut waiting, &slots, &raft, &stamper, &closed),
            )
            .await
            .is_none()
            {}
        });
        Self {
            queue,
            is_closed,
            full_disks: Arc::default(),
        }
    }

    /// Refuses new work while these replicas have full disks; an empty list lifts that. The space
    /// that their logs have reserved then lasts for elections and running mints, so the cluster
    /// keeps its leader and goes on serving reads.
    pub(crate) fn set_full_disks(&self, replicas: Vec<ReplicaId>) {
        *lock(&self.full_disks) = replicas;
    }

    fn check_space(&self, command: &Command) -> Result<(), SubmitError> {
        let full = lock(&self.full_disks);
        if full.is_empty() || may_use_reserve(command) {
            return Ok(());
        }
        Err(SubmitError::NotTaken(format!(
            "no leader accepts writes while the disk is full on {}; free some space there, and writes resume by themselves",
            replica_list(full.iter().copied()),
        )))
    }

    /// Refuses further proposals, as if this replica were not the leader.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Writes a proposal into the log if this replica is the leader, and waits for its outcome.
    pub(crate) async fn submit(&self, proposal: Proposal) -> Result<Answer, SubmitError> {
        self.enqueue(proposal, None).await
    }

    /// Like [`submit`](Self::submit), unless a replica has joined since `state`, or is joining. The
    /// state has to contain the entries of earlier leaders.
    pub(crate) async fn submit_unless_joined(
        &self,
        proposal: Proposal,
        state: &State,
    ) -> Result<Answer, SubmitError> {
        self.enqueue(proposal, Some(state.meta.next_replica)).await
    }

    async fn enqueue(
        &self,
        proposal: Proposal,
        next_replica: Option<u64>,
    ) -> Result<Answer, SubmitError> {
        self.check_space(&proposal.command)?;

        let bytes = proposal.encoded_len();
        if bytes > Proposal::BYTES_MAX {
            let problem = format!(
                "{bytes} bytes in one command; at most {} fit",
                Proposal::BYTES_MAX
            );
            return Err(SubmitError::NotTaken(problem));
        }
        let (answer, wait) = oneshot::channel();
        let waiting = Waiting {
            proposal,
            bytes,
            next_replica,
            answer,
        };
        if self.queue.send(waiting).await.is_err() {
            return Err(SubmitError::NotTaken("the replica is stopping".to_owned()));
        }
        wait.await
            .unwrap_or_else(|_| Err(SubmitError::Unknown("the replica stopped".to_owned())))
    }
}

/// Whether a command finishes a mint, or helps to replace a replica, and so is written even when
/// disks are full.
fn may_use_reserve(command: &Command) -> bool {
    matches!(
        command,
        Command::CommitMint(_)
            | Command::FailMint(_)
            | Command::AbandonTicket(_)
            | Command::ExpireTicket(_)
            | Command::AssignShards(_)
            | Command::CreateJoinToken(_)
            | Command::AdmitReplica(_)
            | Command::RegisterReplica(_)
            | Command::DrainReplica(_)
            | Command::RemoveReplica(_)
            | Command::ChooseVoters(_)
    )
}

/// Collects proposals into batches, and writes each batch as one entry. Runs until the queue is
/// closed.
async fn gather(
    queue: &mut mpsc::Receiver<Waiting>,
    slots: &Arc<Semaphore>,
    raft: &Raft,
    stamper: &Stamper,
    is_closed: &AtomicBool,
) {
    // A proposal that did not fit into the previous batch.
    let mut held: Option<Waiting> = None;
    let mut linger_until = Instant::now();

    while let Ok(slot) = slots.clone().acquire_owned().await {
        let first = match held.take() {
            Some(first) => first,
            None => match queue.recv().await {
                Some(first) => first,
                None => return,
            },
        };

        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while batch.len() < PROPOSALS_MAX
            && let Some(next) = next_proposal(queue, &batch, &stamper.views, linger_until).await
        {
            if bytes + next.bytes > BATCH_BYTES {
                held = Some(next);
                break;
            }
            bytes += next.bytes;
            batch.push(next);
        }
        linger_until = Instant::now() + LINGER;

        if batch.iter().any(|waiting| waiting.next_replica.is_some()) {
            // Wait for the other entries in flight, so that the state shows every earlier join.
            drop(slots.acquire_many(IN_FLIGHT_MAX - 1).await);
            refuse_after_joins(&mut batch, stamper.views.state().meta.next_replica);
        }
        // A caller that has stopped waiting may have asked another replica.
        batch.retain(|waiting| !waiting.answer.is_closed());
        if batch.is_empty() {
            continue;
        }

        let (mut proposals, mut answers): (Vec<_>, Answers) =
            batch.into_iter().map(|w| (w.proposal, w.answer)).unzip();
        let is_open = leads(raft) && !is_closed.load(Ordering::Relaxed);
        let stamp = if is_open { stamper.stamp() } else { None };
        let Some(at) = stamp else {
            answer_all(answers, &SubmitError::NotLeader);
            continue;
        };

        // The jump is recorded in the same entry, so that no command is applied at the new time
        // before it.
        if let Some(command) = stamper.jump_before(at) {
            proposals.insert(0, own_proposal(command));
            answers.insert(0, oneshot::channel().0);
        }

        let entry = EncodedBatch::new(&Batch { at, proposals }, stamper.feature_level());
        let raft = raft.clone();
        let (responder, written) = ProgressResponder::complete_only();
        let sent = raft.client_write_ff(entry, Some(responder)).await;
        tokio::spawn(async move {
            match sent {
                Ok(()) => await_outcome(&raft, written, answers).await,
                Err(e) => answer_all(answers, &SubmitError::Unknown(e.to_string())),
            }
            drop(slot);
        });
    }
}

/// Refuses the proposals in `batch` that require that no replica has joined, if one has, or is
/// joining in this batch.
fn refuse_after_joins(batch: &mut Vec<Waiting>, next_replica: u64) {
    let is_joining = batch.iter().any(|waiting| {
        matches!(
            waiting.proposal.command,
            Command::RegisterReplica(_) | Command::AdmitReplica(_)
        )
    });
    let is_outdated = |waiting: &mut Waiting| {
        (waiting.next_replica).is_some_and(|expected| is_joining || expected != next_replica)
    };
    let outdated = batch.extract_if(.., is_outdated).map(|w| w.answer);
    let problem = "a replica has just joined".to_owned();
    answer_all(outdated.collect(), &SubmitError::NotTaken(problem));
}

/// The next proposal for `batch`. Only a small batch of background mints waits for one.
async fn next_proposal(
    queue: &mut mpsc::Receiver<Waiting>,
    batch: &[Waiting],
    views: &Views,
    linger_until: Instant,
) -> Option<Waiting> {
    if let Ok(next) = queue.try_recv() {
        return Some(next);
    }
    let can_wait =
        |waiting: &Waiting| is_background_mint(&waiting.proposal.command, &views.state());
    if batch.len() >= LINGER_PROPOSALS_MAX
        || !batch.iter().all(can_wait)
        || Instant::now() >= linger_until
    {
        return None;
    }
    timeout_at(linger_until, queue.recv()).await.ok()?
}

/// Whether `command` begins or ends a mint that nobody waits for.
fn is_background_mint(command: &Command, state: &State) -> bool {
    match command {
        Command::GrantTicket(grant) => !state
            .credentials
            .get(&grant.credential)
            .is_some_and(|credential| credential.is_mint_awaited(grant.reason)),
        Command::CommitMint(commit) => {
            !state
                .credentials
                .get(&commit.credential)
                .is_some_and(|credential| {
                    credential
                        .ticket()
                        .is_some_and(|ticket| credential.is_mint_awaited(ticket.reason))
                })
        }
        _ => false,
    }
}

fn leads(raft: &Raft) -> bool {
    raft.server_metrics().borrow_watched().state == ServerState::Leader
}

/// Waits for the outcome of an entry, as long as this replica leads. After that, the entry may
/// still have been committed, even if Raft reports that it was rejected: a snapshot of the next
/// leader may contain it.
async fn await_outcome(
    raft: &Raft,
    written: impl Future<Output = Result<ClientWriteResult<TypeConfig>, impl Sized>>,
    answers: Answers,
) {
    let mut metrics = raft.server_metrics();
    let deposed = async {
        // An error means that Raft has stopped.
        drop(metrics.wait_until(|m| m.state != ServerState::Leader).await);
    };
    let response = tokio::select! {
        biased;
        written = written => match written {
            Ok(Ok(response)) => response,
            // openraft also returns this from a leader that has no majority, or that is handing
            // over the leadership.
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => return answer_all(answers, &SubmitError::NotLeader),
            Ok(Err(e)) => return answer_all(answers, &SubmitError::Unknown(e.to_string())),
            Err(_) => {
                let stopped = "the replica stopped".to_owned();
                return answer_all(answers, &SubmitError::Unknown(stopped));
            }
        },
        () = deposed => {
            let deposed = "leadership lost".to_owned();
            return answer_all(answers, &SubmitError::Unknown(deposed));
        }
    };
    for (answer, given) in answers.into_iter().zip(response.data) {
        // The caller may have stopped waiting.
        drop(answer.send(Ok(given)));
    }
}

type Answers = Vec<oneshot::Sender<Result<Answer, SubmitError>>>;

fn answer_all(answers: Answers, rejection: &SubmitError) {
    for answer in answers {
        drop(answer.send(Err(rejection.clone())));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use evermint_core::command::{CommitMint, RaiseFeatureLevel, RegisterReplica};
    use evermint_core::id::{CredentialId, InstallationId, ProviderId, RequestId, TicketId};
    use evermint_core::mint::SealedMint;
    use futures::FutureExt as _;

    use super::*;

    fn waiting(command: Command) -> Waiting {
        Waiting {
            proposal: Proposal {
                request: RequestId(1),
                by: None,
                command,
            },
            bytes: 0,
            next_replica: None,
            answer: oneshot::channel().0,
        }
    }

    fn mint() -> Waiting {
        waiting(Command::CommitMint(CommitMint {
            credential: CredentialId {
                provider: ProviderId(1),
                key: "TOKEN".parse().unwrap(),
            },
            ticket: TicketId(1),
            mint: SealedMint {
                outputs: BTreeMap::new(),
                lifetime_ms: None,
                new_material: BTreeMap::new(),
                material_lifetimes_ms: BTreeMap::new(),
                spent: None,
                unused: None,
                is_unchanged: false,
                excess: None,
                settings: Default::default(),
                granted: None,
            },
        }))
    }

    #[test]
    fn the_level_is_not_raised_behind_a_replica_whose_version_is_unknown() {
        let raise = || Waiting {
            next_replica: Some(4),
            ..waiting(Command::RaiseFeatureLevel(RaiseFeatureLevel { level: 3 }))
        };
        let join = waiting(Command::RegisterReplica(RegisterReplica {
            installation: InstallationId(4),
            peer_address: String::new(),
            api_address: String::new(),
        }));
        let written = |mut batch, next_replica| {
            refuse_after_joins(&mut batch, next_replica);
            let names = batch.iter().map(|w| w.proposal.command.name());
            names.collect::<Vec<_>>().join(" ")
        };
        let both = written(vec![mint(), raise()], 4);
        assert_eq!(both, "commit-mint raise-feature-level");
        assert_eq!(written(vec![mint(), raise()], 5), "commit-mint");
        assert_eq!(written(vec![join, raise()], 4), "register-replica");
    }

    #[tokio::test]
    async fn only_a_small_batch_of_mints_soon_after_an_entry_waits() {
        let (_sender, mut queue) = mpsc::channel(1);
        let views = Views::new(Arc::default(), None);
        let mut waits = |batch: &[Waiting], until| {
            next_proposal(&mut queue, batch, &views, until)
                .now_or_never()
                .is_none()
        };
        let later = Instant::now() + Duration::from_secs(600);
        assert!(waits(&[mint()], later));
        assert!(!waits(&[mint()], Instant::now()));
        assert!(!waits(&[(); LINGER_PROPOSALS_MAX].map(|()| mint()), later));
        let other = waiting(Command::RaiseFeatureLevel(RaiseFeatureLevel { level: 1 }));
        assert!(!waits(&[mint(), other], later));
    }
}
