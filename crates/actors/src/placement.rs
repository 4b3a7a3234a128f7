//! Runs one actor for each shard that this replica owns.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::Credential;
use evermint_core::id::ShardId;
use evermint_core::placement::shard_of;
use evermint_core::port::{Change, Touched};
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::time::millis;
use futures::StreamExt;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::app::AppState;
use crate::resting::{SEARCH_INTERVAL, is_resting};
use crate::shard::{ShardActor, ShardMsg};

/// Interval between checks of the cluster clock.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);
/// How far the cluster clock may get ahead of the timers before they are set again.
const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(5);

pub(crate) struct PlacementActor;

pub(crate) enum PlacementMsg {
    /// Entries were applied.
    Changed(Change),
    /// Compare the cluster clock with the timers.
    CheckClock,
    /// Start the actors of connections that are due soon.
    WakeConnections,
    /// Answer when all running mints have finished.
    Drain(oneshot::Sender<()>),
}

pub(crate) struct PlacementState {
    app: Arc<AppState>,
    shards: BTreeMap<ShardId, ActorRef<ShardMsg>>,
    names: HashMap<ActorId, ShardId>,
    drained: Vec<oneshot::Sender<()>>,
    /// The lowest [`clock_offset`] since all timers were set.
    timer_offset: i128,
    _feed: AbortOnDropHandle<()>,
    _clock: AbortOnDropHandle<()>,
    _search: AbortOnDropHandle<()>,
}

impl Actor for PlacementActor {
    type Msg = PlacementMsg;
    type State = PlacementState;
    type Arguments = Arc<AppState>;

    async fn pre_start(
        &self,
        myself: ActorRef<PlacementMsg>,
        app: Arc<AppState>,
    ) -> Result<PlacementState, ActorProcessingErr> {
        let mut changes = app.view.changes();
        let feed = {
            let myself = myself.clone();
            tokio::spawn(async move {
                while let Some(change) = changes.next().await {
                    if myself.cast(PlacementMsg::Changed(change)).is_err() {
                        break;
                    }
                }
            })
        };
        // Process entries that were applied before the subscription.
        myself.cast(PlacementMsg::Changed(Change {
            state: app.view.state(),
            touched: Touched::Everything,
        }))?;
        let clock = myself.send_interval(CLOCK_INTERVAL, || PlacementMsg::CheckClock);
        let search = myself.send_interval(SEARCH_INTERVAL, || PlacementMsg::WakeConnections);
        Ok(PlacementState {
            timer_offset: clock_offset(&app),
            app,
            shards: BTreeMap::new(),
            names: HashMap::new(),
            drained: Vec::new(),
            _feed: AbortOnDropHandle::new(feed),
            _clock: AbortOnDropHandle::new(clock),
            _search: AbortOnDropHandle::new(search),
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<PlacementMsg>,
        message: PlacementMsg,
        state: &mut PlacementState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            PlacementMsg::Changed(change) => state.changed(&myself, change).await?,
            PlacementMsg::CheckClock => state.check_clock(),
            PlacementMsg::WakeConnections => state.wake_connections(),
            PlacementMsg::Drain(done) => {
                state.drained.push(done);
                state.notify_shards();
            }
        }
        state.report_drained();
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<PlacementMsg>,
        event: SupervisionEvent,
        state: &mut PlacementState,
    ) -> Result<(), ActorProcessingErr> {
        let remove_child = match event {
            SupervisionEvent::ActorTerminated(child, ..) => state.names.remove(&child.get_id()),
            SupervisionEvent::ActorFailed(child, error) => {
                let shard = state.names.remove(&child.get_id());
                tracing::error!(?shard, %error, "shard actor failed; restarting it");
                shard
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => None,
        };
        if let Some(shard) = remove_child {
            state.shards.remove(&shard);
            // The shard may have been assigned to this replica again in the meantime.
            let applied = state.app.view.state();
            state.reconcile(&myself, &applied).await?;
        }
        state.report_drained();
        Ok(())
    }
}

/// How far the cluster clock is ahead of the monotonic clock, which timers use, in milliseconds.
fn clock_offset(app: &AppState) -> i128 {
    let now = app.now();
    i128::from(now.cluster.0) - i128::from(now.clocks.mono.0)
}

impl PlacementState {
    async fn changed(
        &mut self,
        myself: &ActorRef<PlacementMsg>,
        change: Change,
    ) -> Result<(), ActorProcessingErr> {
        let Touched::Keys(keys) = change.touched else {
            self.notify_shards();
            self.check_everything(&change.state, |shard| self.shards.contains_key(&shard));
            return self.reconcile(myself, &change.state).await;
        };
        let moved: BTreeSet<ShardId> = keys
            .iter()
            .filter_map(|key| match key {
                Key::Shard(shard) => Some(*shard),
                _ => None,
            })
            .collect();
        if !moved.is_empty() {
            let mut returned = BTreeSet::new();
            for (id, shard) in self.shards.iter().filter(|(id, _)| moved.contains(id)) {
                drop(shard.cast(ShardMsg::CheckAll));
                // A shard may return while its actor still finishes a mint; the other actors have stopped.
                if self.app.owns(&change.state, *id) {
                    returned.insert(*id);
                }
            }
            if !returned.is_empty() {
                self.check_everything(&change.state, |shard| returned.contains(&shard));
            }
            self.reconcile(myself, &change.state).await?;
        }
        let shards = change.state.settings().shards;
        for key in keys {
            if let Key::Credential(id) = key
                && let Some(shard) = self.shards.get(&shard_of(&id, shards))
            {
                drop(shard.cast(ShardMsg::Check(vec![id])));
            }
        }
        Ok(())
    }

    /// Starts actors for owned shards that have none. Actors of other shards stop by themselves when
    /// their mints have finished.
    async fn reconcile(
        &mut self,
        myself: &ActorRef<PlacementMsg>,
        state: &State,
    ) -> Result<(), ActorProcessingErr> {
        let mut started = BTreeSet::new();
        for shard in state.shards.keys() {
            if !self.shards.contains_key(shard) && self.app.owns(state, *shard) {
                let arguments = (Arc::clone(&self.app), *shard);
                let cell = myself.get_cell();
                let (child, _) =
                    ShardActor::spawn_linked(None, ShardActor, arguments, cell).await?;
                self.names.insert(child.get_id(), *shard);
                self.shards.insert(*shard, child);
                started.insert(*shard);
            }
        }
        if !started.is_empty() {
            tracing::info!(
                started = started.len(),
                owned = self.shards.len(),
                "took over shards"
            );
            self.check_everything(state, |shard| started.contains(&shard));
        }
        Ok(())
    }

    fn check_everything(&self, state: &State, wanted: impl Fn(ShardId) -> bool) {
        self.check_credentials(state, |credential| wanted(credential.shard));
    }

    fn wake_connections(&self) {
        let state = self.app.view.state();
        if state.connection_count() > 0 {
            self.check_credentials(&state, Credential::is_connection);
        }
    }

    fn check_credentials(&self, state: &State, wanted: impl Fn(&Credential) -> bool) {
        let now = self.app.view.now();
        let mut by_shard: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        let credentials = state.credentials.values();
        for credential in credentials.filter(|c| wanted(c) && !is_resting(c, now)) {
            let credentials = by_shard.entry(credential.shard).or_default();
            credentials.push((credential.needed_by(), &credential.id));
        }
        for (shard, mut credentials) in by_shard {
            if let Some(shard) = self.shards.get(&shard) {
                // Thousands of actors take seconds to start, so the most urgent ones start first.
                credentials.sort_unstable();
                let ids = credentials.into_iter().map(|(_, id)| id.clone()).collect();
                drop(shard.cast(ShardMsg::Check(ids)));
            }
        }
    }

    /// Sets the timers again if the cluster clock has jumped ahead, such as after the machine was suspended: credentials
    /// can be due before their timers end.
    fn check_clock(&mut self) {
        let offset = clock_offset(&self.app);
        self.timer_offset = self.timer_offset.min(offset);
        if offset - self.timer_offset > i128::from(millis(CLOCK_AHEAD_MAX)) {
            self.notify_shards();
        }
    }

    /// Makes each credential's actor read the state and set its timer.
    fn notify_shards(&mut self) {
        self.timer_offset = clock_offset(&self.app);
        for shard in self.shards.values() {
            drop(shard.cast(ShardMsg::CheckAll));
        }
    }

    fn report_drained(&mut self) {
        if self.shards.is_empty() {
            for done in self.drained.drain(..) {
                // The receiver may have timed out.
                let _ = done.send(());
            }
        }
    }
}
