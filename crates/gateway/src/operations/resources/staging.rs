//! Runs operations on a copy of the state instead of the cluster.
//!
//! A dry run of `evermint apply` then makes exactly the checks of a real run, and the commands of
//! several operations can be collected into one atomic plan.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::apply::apply;
use evermint_core::audit::Origin;
use evermint_core::command::{Answer, ApplyPlan, Command, Done, Proposal, Refusal, Rollout};
use evermint_core::id::{Position, ReplicaId, RequestId, SessionId};
use evermint_core::port::{ProposeError, Proposer, StateUpdate, StateView};
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_runtime::lock;
use futures::stream::{self, BoxStream, StreamExt as _};
use uuid::Uuid;

use crate::operations::Operations;
use crate::replica_state::ReplicaState;

impl Operations {
    /// Operations that change only a copy of the newest state.
    pub(crate) fn on_copy(&self) -> Self {
        self.on_copy_with(Tests::Awaited)
    }

    /// Like [`on_copy`](Self::on_copy), but the copy becomes the state that the changes lead to if
    /// their mints succeed.
    pub(crate) fn on_preview(&self) -> Self {
        self.on_copy_with(Tests::Passed)
    }

    fn on_copy_with(&self, tests: Tests) -> Self {
        let copy = Arc::new(StateCopy {
            tests,
            has_skipped: AtomicBool::new(false),
            accepted: Mutex::default(),
            state: Mutex::new(self.state()),
            replica: Arc::clone(&self.ports.view),
        });
        let replica = ReplicaState::new(copy.clone(), self.replica.limits.clone());
        let operations = self.redirected(copy.clone(), Arc::new(replica));
        Self {
            copy: Some(copy),
            ..operations
        }
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.copy.is_some()
    }

    /// The plan that does what these operations have done to their copy.
    pub(crate) fn recorded(&self) -> ApplyPlan {
        let edits = self
            .copy
            .iter()
            .flat_map(|copy| lock(&copy.accepted).clone());
        ApplyPlan {
            edits: edits.collect(),
            ..ApplyPlan::default()
        }
    }
}

/// A private state machine that stands in for the cluster, and remembers the commands that it
/// accepted.
pub(crate) struct StateCopy {
    tests: Tests,
    has_skipped: AtomicBool,
    accepted: Mutex<Vec<Command>>,
    state: Mutex<Arc<State>>,
    replica: Arc<dyn StateView>,
}

/// What becomes of edits that wait for a mint. A copy never mints.
#[derive(PartialEq)]
enum Tests {
    Awaited,
    Passed,
}

impl StateCopy {
    /// Whether the state lacks an accepted command, because a running mint has blocked it.
    pub(super) fn has_skipped(&self) -> bool {
        self.has_skipped.load(Ordering::Relaxed)
    }
}

/// Lets the edits of a command apply immediately.
fn remove_waits(command: &mut Command) {
    match command {
        Command::ApplyPlan(plan) => {
            plan.awaits.clear();
            plan.moved = None;
            let steps = plan.edits.iter_mut().chain(&mut plan.refreshes);
            steps.for_each(remove_waits);
        }
        Command::AmendConnector(amend) if matches!(amend.rollout, Rollout::TestedBy(_)) => {
            amend.rollout = Rollout::Untested;
        }
        _ => {}
    }
}

#[async_trait]
impl Proposer for StateCopy {
    async fn propose_for(
        &self,
        by: Option<Origin>,
        mut command: Command,
    ) -> Result<Answer, ProposeError> {
        if self.tests == Tests::Passed {
            remove_waits(&mut command);
        }
        let request = RequestId(Uuid::new_v4().as_u128());
        let proposal = Proposal {
            request,
            by,
            command,
        };
        let mut state = lock(&self.state);
        let (mut answer, _) = apply(Arc::make_mut(&mut state), &proposal, self.now());

        // The real run waits for the end of a mint, which never comes here.
        if answer.outcome == Err(Refusal::TicketOutstanding) {
            answer.outcome = Ok(Done::Ok);
            self.has_skipped.store(true, Ordering::Relaxed);
        }
        if answer.outcome.is_ok() {
            lock(&self.accepted).push(proposal.command);
        }
        Ok(answer)
    }
}

#[async_trait]
impl StateView for StateCopy {
    fn state(&self) -> Arc<State> {
        Arc::clone(&lock(&self.state))
    }

    fn changes(&self) -> BoxStream<'static, StateUpdate> {
        stream::empty().boxed()
    }

    async fn reached(&self, _: Position, _: Duration) -> bool {
        true
    }

    async fn read_index(&self) -> Result<Position, ProposeError> {
        Ok(self.state().meta.position)
    }

    fn staleness(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn stable_position(&self) -> Position {
        self.state().meta.position
    }

    fn contact_duration(&self) -> Duration {
        self.replica.contact_duration()
    }

    fn now(&self) -> UnixMs {
        self.replica.now()
    }

    fn identity(&self) -> (ReplicaId, SessionId) {
        self.replica.identity()
    }
}
