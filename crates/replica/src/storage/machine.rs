//! Raft's state machine: it applies committed entries to the replicated state in memory.
//!
//! The commands themselves are executed by `evermint_core::apply`. After each group of entries, the
//! machine publishes the new state to the rest of the replica through `Views`, and the [`Recorder`]
//! copies the changed records to sled in the background.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use evermint_core::apply::{apply, apply_all};
use evermint_core::command::{Answer, Batch, Command, RaiseFeatureLevel, Refusal};
use evermint_core::id::ReplicaId;
use evermint_core::invariant;
use evermint_core::lineage::{self, Tenure};
use evermint_core::port::Touched;
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_core::version;
use evermint_failpoint::{Defect, Point, check, has_defect, hold, reach};
use futures::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};

use crate::raft::stored::EncodedBatch;
use crate::raft::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::storage::durable::{Damage, StoreError};
use crate::storage::probe::{FULL_RETRY_INTERVAL, is_shortage};
use crate::storage::snapshot::SnapshotData;
use crate::storage::state::checkpoint::Checkpoint;
use crate::storage::state::rebuild::StoreHome;
use crate::storage::state::recorder::{RecordChanges, Recorder, Rewrites};
use crate::storage::state::tables::FirstState;
use crate::storage::view::Views;
use crate::time::clock::SharedClock;

/// In debug builds, the invariants are checked if the newest position is a multiple of this.
const CHECK_EVERY: u64 = 64;

/// The state machine of one replica.
pub(crate) struct Machine {
    state: State,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    recorder: Recorder,
    /// Whether Raft has built or installed a snapshot. That state is not kept, because it would hold
    /// the old version of every changed record in memory. The current one serves as well: it only
    /// has to cover the purged entries.
    has_snapshot: bool,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) rewrites: Rewrites,
    pub(crate) views: Arc<Views>,
    clock: SharedClock,
}

impl Machine {
    /// Starts the state machine from `first`, the state that was loaded from the disk.
    pub(crate) fn start(
        first: FirstState,
        home: StoreHome,
        checkpoint: Checkpoint,
        clock: SharedClock,
    ) -> Result<Self, StoreError> {
        clock.observe(first.state().meta.clock);
        let views = Arc::new(Views::new(first.state().clone(), first.index()));
        let rewrites = Rewrites::default();
        Ok(Self {
            state: first.state().as_ref().clone(),
            applied: first.meta().last_log_id,
            membership: first.meta().last_membership.clone(),
            recorder: Recorder::start(first, home, views.clone(), rewrites.clone())?,
            rewrites,
            has_snapshot: false,
            checkpoint,
            views,
            clock,
        })
    }

    /// The index of the next entry to apply.
    pub(crate) fn next_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index + 1)
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }

    /// Applies entries, and returns the answers to the proposals of each.
    pub(crate) fn try_apply(
        &mut self,
        entries: Vec<Entry>,
    ) -> Result<Vec<Vec<Answer>>, StoreError> {
        let mut touched = Vec::new();
        let mut answers = Vec::new();
        for entry in entries {
            answers.push(match entry.payload {
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Normal(batch) => {
                    self.apply_batch(entry.log_id, &batch, &mut touched)?
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Vec::new()
                }
            });
            self.applied = Some(entry.log_id);
        }
        check_invariants(&self.state);

        touched.sort();
        touched.dedup();
        let index = self.applied.map(|id| id.index);
        self.views.publish(&self.state, index, touched.clone());
        self.record(Touched::Keys(touched));
        Ok(answers)
    }

    /// Applies the commands of one entry, and adds the keys of the records that they change to
    /// `touched`.
    fn apply_batch(
        &mut self,
        id: LogId,
        batch: &EncodedBatch,
        touched: &mut Vec<Key>,
    ) -> Result<Vec<Answer>, StoreError> {
        let batch = batch
            .decode()
            .map_err(|e| e.into_store_error(format!("log entry {}", id.index)))?;
        self.views.clock_pushed(self.clock.observe(batch.at));

        // Stop at a feature level that this release does not know, because it could not read the
        // entries after it.
        for proposal in &batch.proposals {
            if let Command::RaiseFeatureLevel(RaiseFeatureLevel { level }) = proposal.command {
                version::check(level)?;
            }
        }

        // Tests make the state of one replica differ here.
        if check(Point::Apply, "").is_err() || has_defect(Defect::MisappliesEntry) {
            self.state.meta.draining.insert(ReplicaId(0), UnixMs(0));
        }

        let writer = Tenure {
            term: id.leader_id.term,
            leader: ReplicaId(id.leader_id.node_id),
            began_at: batch.at,
        };
        lineage::record(&mut self.state, writer);
        let before = cfg!(debug_assertions).then(|| self.state.clone());
        let (answers, keys) = apply_all(&mut self.state, &batch.proposals, batch.at);
        if let Some(before) = before {
            check_refusals(before, &batch, &answers);
        }
        touched.extend(keys);

        for (proposal, answer) in batch.proposals.iter().zip(&answers) {
            if answer.outcome == Err(Refusal::Internal) {
                tracing::error!(
                    position = %answer.position,
                    index = id.index,
                    command = proposal.command.name(),
                    "a command panicked while it was applied, and changed nothing",
                );
            }
        }
        Ok(answers)
    }

    /// Copies changed records of the published state to the store, in the background.
    fn record(&mut self, touched: Touched) {
        self.recorder.write(RecordChanges {
            state: self.views.state(),
            touched,
            meta: self.meta(),
        });
    }

    /// Replaces the state by a snapshot from the leader, once that is durable as the checkpoint.
    async fn try_install(
        &mut self,
        meta: &SnapshotMeta,
        state: Arc<State>,
    ) -> Result<(), StoreError> {
        reach(Point::BeforeInstall, "");
        write_checkpoint(&self.checkpoint, meta, &state).await?;
        reach(Point::AfterInstall, "");

        self.state = state.as_ref().clone();
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.has_snapshot = true;

        self.views
            .clock_pushed(self.clock.observe(self.state.meta.clock));
        self.views
            .replace(&self.state, self.applied.map(|id| id.index));
        self.record(Touched::Everything);
        Ok(())
    }
}

/// Stores a snapshot from the leader. Waits for disk space and file descriptors, because Raft
/// stops for good after an error.
async fn write_checkpoint(
    checkpoint: &Checkpoint,
    meta: &SnapshotMeta,
    state: &Arc<State>,
) -> Result<(), StoreError> {
    loop {
        let (checkpoint, meta, state) = (checkpoint.clone(), meta.clone(), state.clone());
        let writing = evermint_runtime::on_disk(move || checkpoint.write(&meta, &state));
        match writing
            .await
            .map_err(|e| Damage::new("checkpoint", e.to_string()))?
        {
            Err(StoreError::Io { cause, .. }) if is_shortage(&cause) => {
                tokio::time::sleep(FULL_RETRY_INTERVAL).await
            }
            result => return result,
        }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        hold(Point::BeforeApply).await;
        let entries: Vec<_> = entries.try_collect().await?;
        let (entries, responders): (Vec<_>, Vec<_>) = entries.into_iter().unzip();

        // An error stops Raft at once. A panic of this task would go unnoticed until the next entry.
        let applied = catch_unwind(AssertUnwindSafe(|| {
            evermint_runtime::panic_if_planted("Raft");
            self.try_apply(entries)
        }));
        let answers = applied.map_err(|_| io::Error::other("applying an entry panicked"))??;

        for (answers, responder) in answers.into_iter().zip(responders) {
            if let Some(responder) = responder {
                responder.send(answers);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.has_snapshot = true;
        SnapshotBuilder {
            meta: self.meta(),
            state: Arc::new(self.state.clone()),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        Ok(self.try_install(meta, snapshot.0).await?)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.has_snapshot.then(|| Snapshot {
            meta: self.meta(),
            snapshot: SnapshotData(Arc::new(self.state.clone())),
        }))
    }
}

/// Takes one snapshot, in memory.
pub(crate) struct SnapshotBuilder {
    meta: SnapshotMeta,
    state: Arc<State>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: SnapshotData(self.state.clone()),
        })
    }
}

/// In debug builds, panics if an invariant is violated. Each check reads the whole state, so only
/// some states are checked. A violation usually stays.
fn check_invariants(state: &State) {
    if cfg!(debug_assertions)
        && state.meta.position.0.is_multiple_of(CHECK_EVERY)
        && let Err(violation) = invariant::check(state)
    {
        panic!("{violation}");
    }
}

/// Panics if a refused command of `batch` has changed the state. The states between its commands
/// are not kept, so this applies them again, one at a time.
fn check_refusals(mut state: State, batch: &Batch, answers: &[Answer]) {
    if answers.iter().all(|answer| answer.outcome.is_ok()) {
        return;
    }

    for proposal in &batch.proposals {
        let before = state.clone();
        let (answer, _) = apply(&mut state, proposal, batch.at);
        let checked = invariant::check_refusal(&before, &state, &proposal.command, &answer.outcome);
        if let Err(violation) = checked {
            panic!("{violation}");
        }
    }
}
