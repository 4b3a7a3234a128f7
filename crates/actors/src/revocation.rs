//! Schedules the attempts to revoke tokens at their issuers.
//!
//! A *revocation* is a record in the replicated state, which a deletion or a rotation creates. It
//! belongs to a shard, and the replica that owns the shard carries it out. Each one has a state
//! machine, an [`evermint_protocol::revoker`], that decides when to claim an attempt in the log and
//! when to send it. This actor performs those actions, and limits how many attempts run at once.
//! `revoke` sends the request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evermint_core::id::{Name, Workspace};
use evermint_core::port::{StateUpdate, Touched};
use evermint_core::record::Key;
use evermint_core::revocation::RevocationId;
use evermint_protocol::revoker::{RevocationFacts, Revoker, RevokerAction, RevokerEvent};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::app::AppState;
use crate::feed;
use crate::revoke;

/// Maximum number of simultaneous attempts for one provider or connector on this replica.
const ATTEMPTS_MAX: usize = 8;

/// Maximum time between checks: the cluster clock may jump ahead of the timer.
const CHECK_INTERVAL_MAX: std::time::Duration = std::time::Duration::from_secs(60);

pub(crate) struct RevocationActor;

pub(crate) enum RevocationMsg {
    /// The state changed.
    Check(StateUpdate),
    /// An event for one revocation.
    Event(RevocationId, RevokerEvent),
}

pub(crate) struct RevocationState {
    app: Arc<AppState>,
    machines: BTreeMap<RevocationId, RunningRevoker>,
    /// By the workspace and the name of the provider or connector.
    lanes: BTreeMap<(Workspace, Name), Lane>,
    /// Proposals and attempts; aborted with the actor.
    tasks: JoinSet<()>,
    /// The task that turns changes of the state into `Check` messages.
    _feed: AbortOnDropHandle<()>,
}

/// The revocations of one provider or connector. Each lane has its own limit, so that an issuer
/// that hangs does not delay the revocations of other providers.
#[derive(Default)]
struct Lane {
    /// The revocations with a running attempt.
    busy: BTreeSet<RevocationId>,
    /// The revocations that wait because [`ATTEMPTS_MAX`] are running. They have no timer;
    /// `unblock` resumes them.
    blocked: BTreeSet<RevocationId>,
}

/// The state machine of one revocation, with its key in `lanes` and the timer that wakes it.
struct RunningRevoker {
    lane: (Workspace, Name),
    revoker: Revoker,
    timer: Option<AbortOnDropHandle<()>>,
}

impl Actor for RevocationActor {
    type Msg = RevocationMsg;
    type State = RevocationState;
    type Arguments = Arc<AppState>;

    async fn pre_start(
        &self,
        myself: ActorRef<RevocationMsg>,
        app: Arc<AppState>,
    ) -> Result<RevocationState, ActorProcessingErr> {
        let feed = feed::start(&app, move |_, change| {
            if affects_revocations(&change) {
                drop(myself.cast(RevocationMsg::Check(change)));
            }
        });
        Ok(RevocationState {
            app,
            machines: BTreeMap::new(),
            lanes: BTreeMap::new(),
            tasks: JoinSet::new(),
            _feed: feed,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<RevocationMsg>,
        message: RevocationMsg,
        state: &mut RevocationState,
    ) -> Result<(), ActorProcessingErr> {
        while state.tasks.try_join_next().is_some() {}
        match message {
            RevocationMsg::Check(change) => state.check(&myself, &change),
            RevocationMsg::Event(id, event) => state.step(&myself, &id, event),
        }

        while let Some(id) = state.unblock() {
            state.step(&myself, &id, RevokerEvent::Changed);
        }
        Ok(())
    }
}

/// Whether a change affects revocations.
fn affects_revocations(change: &StateUpdate) -> bool {
    change
        .touched
        .any(|key| matches!(key, Key::Revocation(_) | Key::Shard(_)))
}

impl RevocationState {
    /// Steps the revocations that changed. If a shard has moved, it steps all of them, because any
    /// may have a new owner.
    fn check(&mut self, myself: &ActorRef<RevocationMsg>, change: &StateUpdate) {
        let moved = change.touched.any(|key| matches!(key, Key::Shard(_)));
        let ids: BTreeSet<RevocationId> = match &change.touched {
            Touched::Keys(keys) if !moved => {
                let named = keys.iter().filter_map(|key| match key {
                    Key::Revocation(id) => Some(id.clone()),
                    _ => None,
                });
                named.collect()
            }
            Touched::Keys(_) | Touched::Everything => {
                let open = change.state.revocations.iter();
                let open = open.filter(|(_, r)| r.is_running());
                open.map(|(id, _)| id.clone())
                    .chain(self.machines.keys().cloned())
                    .collect()
            }
        };
        for id in ids {
            self.step(myself, &id, RevokerEvent::Changed);
        }
    }

    /// Takes a blocked revocation for which there is room.
    fn unblock(&mut self) -> Option<RevocationId> {
        self.lanes
            .retain(|_, lane| !lane.busy.is_empty() || !lane.blocked.is_empty());
        let mut with_room = self
            .lanes
            .values_mut()
            .filter(|lane| lane.busy.len() < ATTEMPTS_MAX);
        with_room.find_map(|lane| lane.blocked.pop_first())
    }

    /// The part of the state from which a state machine decides. During a shutdown, this replica
    /// counts as owning no shard.
    fn facts(&self, id: &RevocationId) -> RevocationFacts {
        let mut facts = RevocationFacts::from_state(&self.app.view.state(), id, self.app.me);
        if self.app.is_draining() {
            facts.owned = None;
        }
        facts
    }

    /// Passes an event to a state machine and runs its actions. Creates the state machine if there
    /// is work for it.
    fn step(&mut self, myself: &ActorRef<RevocationMsg>, id: &RevocationId, event: RevokerEvent) {
        let facts = self.facts(id);
        if let Some(revocation) = &facts.revocation {
            self.machines
                .entry(id.clone())
                .or_insert_with(|| RunningRevoker {
                    lane: (revocation.workspace.clone(), revocation.provider.clone()),
                    revoker: Revoker::new(id.clone(), self.app.me),
                    timer: None,
                });
        }
        let Some(machine) = self.machines.get_mut(id) else {
            return;
        };

        // The revocation's own attempt does not count against the limit. It is added again below if
        // it is still running.
        let lane = self.lanes.entry(machine.lane.clone()).or_default();
        lane.busy.remove(id);
        let may_start = lane.busy.len() < ATTEMPTS_MAX;
        let actions = machine
            .revoker
            .step(event, self.app.now(), &facts, may_start);

        if machine.revoker.is_busy() {
            lane.busy.insert(id.clone());
        } else if !may_start {
            lane.blocked.insert(id.clone());
        }
        if machine.revoker.is_done(&facts) {
            self.machines.remove(id);
        }

        for action in actions {
            self.run(myself, id, action);
        }
    }

    fn run(&mut self, myself: &ActorRef<RevocationMsg>, id: &RevocationId, action: RevokerAction) {
        let app = Arc::clone(&self.app);
        let send_event = {
            let (myself, id) = (myself.clone(), id.clone());
            // The actor may have stopped.
            move |event| drop(myself.cast(RevocationMsg::Event(id, event)))
        };

        match action {
            RevokerAction::Propose(command) => {
                self.tasks.spawn(async move {
                    send_event(RevokerEvent::Proposed(app.proposer.propose(*command).await));
                });
            }
            RevokerAction::Revoke(task) => {
                self.tasks.spawn(async move {
                    send_event(RevokerEvent::Revoked(revoke::run(&app, &task).await));
                });
            }
            RevokerAction::WakeAt(at) => {
                let delay = at.since(self.app.clock.read().mono).min(CHECK_INTERVAL_MAX);
                let timer = tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    send_event(RevokerEvent::Woken);
                });
                if let Some(machine) = self.machines.get_mut(id) {
                    machine.timer = Some(AbortOnDropHandle::new(timer));
                }
            }
        }
    }
}
