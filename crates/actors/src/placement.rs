//! Follows the replicated state, starts the actors of shards, and tells them which of their
//! credentials may have changed.
//!
//! A credential's id decides its *home* shard. It can join another shard when its replica cannot
//! reach the issuer, but its actor always runs under the actor of the home shard.
//!
//! Two timers cover what no change of the state announces: a jump of the cluster clock, and a
//! connection that becomes due while it is idle and has no actor.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::Credential;
use evermint_core::id::{CredentialId, Position, ShardId};
use evermint_core::placement::shard_of;
use evermint_core::port::{StateUpdate, Touched};
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::time::millis;
use futures::StreamExt as _;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::app::AppState;
use crate::feed;
use crate::resting::{SEARCH_INTERVAL, WAKE_BEFORE_DUE, is_resting};
use crate::shard::{ShardActor, ShardMsg};

/// Interval between checks of the cluster clock.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);
/// How far the cluster clock may get ahead of the timers before they are set again.
const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(5);

pub(crate) struct PlacementActor;

pub(crate) enum PlacementMsg {
    /// Entries were applied.
    Changed(StateUpdate),
    /// Compare the cluster clock with the timers.
    CheckClock,
    /// Start the actors of connections that are due soon.
    WakeConnections,
    /// A gateway has announced waiting readers of these credentials.
    Awaited(Vec<CredentialId>),
    /// Answer when all running mints have finished.
    Drain(oneshot::Sender<()>),
}

pub(crate) struct PlacementState {
    app: Arc<AppState>,
    shards: BTreeMap<ShardId, ActorRef<ShardMsg>>,
    /// The reverse of `shards`, because supervision events name only the actor.
    shard_by_actor: HashMap<ActorId, ShardId>,
    /// The `Drain` requests of a shutdown that have not been answered yet.
    drain_waiters: Vec<oneshot::Sender<()>>,
    /// The lowest [`clock_offset`] since all timers were last set again. If the offset has grown
    /// since then, timers can be late by up to the difference.
    timer_offset: i128,
    /// The position of the last `Changed`. Tokens after it are new.
    seen: Position,
    /// The tasks that send the messages. They stop with the actor.
    _feed: AbortOnDropHandle<()>,
    _readers: AbortOnDropHandle<()>,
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
        let actor = myself.clone();
        let feed = feed::start(&app, move |app, change| {
            if !change.state.meta.reschedules.is_empty() {
                app.has_reschedules.notify_one();
            }

            let affects_actors = |key: &Key| matches!(key, Key::Shard(_) | Key::Credential(_));
            if change.touched.any(affects_actors) {
                drop(actor.cast(PlacementMsg::Changed(change)));
            }
        });

        let actor = myself.clone();
        let readers = tokio::spawn(app.view.announced_readers().for_each(move |ids| {
            drop(actor.cast(PlacementMsg::Awaited(ids)));
            std::future::ready(())
        }));

        let clock = myself.send_interval(CLOCK_INTERVAL, || PlacementMsg::CheckClock);
        let search = myself.send_interval(SEARCH_INTERVAL, || PlacementMsg::WakeConnections);
        Ok(PlacementState {
            timer_offset: clock_offset(&app),
            seen: app.view.state().meta.position,
            app,
            shards: BTreeMap::new(),
            shard_by_actor: HashMap::new(),
            drain_waiters: Vec::new(),
            _feed: feed,
            _readers: AbortOnDropHandle::new(readers),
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
            PlacementMsg::WakeConnections => {
                state.app.offers.prune();
                state.app.readers.prune(state.app.view.now());
                state.wake_connections(&myself).await?;
            }
            PlacementMsg::Awaited(ids) => state.promote(&myself, ids).await?,
            PlacementMsg::Drain(done) => {
                state.drain_waiters.push(done);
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
        let stopped_shard = match event {
            SupervisionEvent::ActorTerminated(child, ..) => {
                state.shard_by_actor.remove(&child.get_id())
            }
            SupervisionEvent::ActorFailed(child, error) => {
                let shard = state.shard_by_actor.remove(&child.get_id());
                tracing::error!(?shard, %error, "shard actor failed; restarting it");
                shard
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => None,
        };

        // Checking its credentials again restarts the shard's actor if it is still needed.
        if let Some(shard) = stopped_shard {
            state.shards.remove(&shard);
            if !state.app.is_draining() {
                let applied = state.app.view.state();
                let is_orphaned =
                    |credential: &Credential| credential.home_shard(&applied) == shard;
                state
                    .check_credentials(&myself, &applied, is_orphaned)
                    .await?;
            }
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
    /// Passes on the credentials that have changed, and all credentials of the shards whose owner
    /// has changed.
    async fn changed(
        &mut self,
        myself: &ActorRef<PlacementMsg>,
        change: StateUpdate,
    ) -> Result<(), ActorProcessingErr> {
        let state = &change.state;
        let seen = std::mem::replace(&mut self.seen, state.meta.position);
        let Touched::Keys(keys) = change.touched else {
            self.notify_shards();
            return self.check_credentials(myself, state, |_| true).await;
        };

        let mut moved_shards = BTreeSet::new();
        for key in keys {
            match key {
                Key::Shard(shard) => {
                    moved_shards.insert(shard);
                }
                Key::Credential(id) => {
                    if let Some(credential) = state.credentials.get(&id) {
                        let is_minted = credential.value.iter().any(|value| value.position > seen);
                        let offers = &self.app.offers;
                        offers.note_change(credential, is_minted, state.meta.clock);
                    }

                    let home = shard_of(&id, state.settings().shards);
                    self.check_shard(myself, state, home, vec![id]).await?;
                }
                _ => {}
            }
        }
        if moved_shards.is_empty() {
            return Ok(());
        }

        let gained = moved_shards
            .iter()
            .filter(|shard| self.app.owns(state, **shard))
            .count();
        if gained > 0 {
            tracing::info!(gained, "took over shards");
        }
        self.check_credentials(myself, state, |credential| {
            moved_shards.contains(&credential.shard)
        })
        .await
    }

    /// Lets the mints overtake for which a reader has begun to wait.
    async fn promote(
        &mut self,
        myself: &ActorRef<PlacementMsg>,
        announced: Vec<CredentialId>,
    ) -> Result<(), ActorProcessingErr> {
        let state = self.app.view.state();
        for id in self.app.readers.record(announced, self.app.view.now()) {
            let home = shard_of(&id, state.settings().shards);
            self.check_shard(myself, &state, home, vec![id]).await?;
        }
        Ok(())
    }

    async fn wake_connections(
        &mut self,
        myself: &ActorRef<PlacementMsg>,
    ) -> Result<(), ActorProcessingErr> {
        let state = self.app.view.state();
        if state.connection_count() == 0 {
            return Ok(());
        }
        self.check_credentials(myself, &state, Credential::is_connection)
            .await
    }

    /// Passes each `wanted` credential to the actor of its home shard, except for those that need
    /// no actor at present.
    async fn check_credentials(
        &mut self,
        myself: &ActorRef<PlacementMsg>,
        state: &State,
        wanted: impl Fn(&Credential) -> bool,
    ) -> Result<(), ActorProcessingErr> {
        let now = self.app.view.now();
        let mut by_shard: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        let candidates = state
            .credentials_of_named_providers()
            .chain(state.connections_due_by(now + WAKE_BEFORE_DUE));
        for credential in candidates {
            if wanted(credential) && !is_resting(credential, now) {
                let credentials = by_shard.entry(credential.home_shard(state)).or_default();
                credentials.push((credential.needed_by(), credential.id.clone()));
            }
        }

        for (home, mut credentials) in by_shard {
            // Thousands of actors take seconds to start, so the most urgent ones start first.
            credentials.sort_unstable();
            let ids = credentials.into_iter().map(|(_, id)| id).collect();
            self.check_shard(myself, state, home, ids).await?;
        }
        Ok(())
    }

    /// Passes credentials to the actor of their `home` shard. Starts that actor if this replica
    /// owns one of them.
    async fn check_shard(
        &mut self,
        myself: &ActorRef<PlacementMsg>,
        state: &State,
        home: ShardId,
        ids: Vec<CredentialId>,
    ) -> Result<(), ActorProcessingErr> {
        let is_owned = |id: &CredentialId| {
            let credential = state.credentials.get(id);
            credential.is_some_and(|credential| self.app.owns(state, credential.shard))
        };
        if !self.shards.contains_key(&home) && ids.iter().any(is_owned) {
            let app = Arc::clone(&self.app);
            let (child, _) =
                ShardActor::spawn_linked(None, ShardActor, app, myself.get_cell()).await?;
            self.shard_by_actor.insert(child.get_id(), home);
            self.shards.insert(home, child);
        }

        if let Some(shard) = self.shards.get(&home) {
            drop(shard.cast(ShardMsg::Check(ids)));
        }
        Ok(())
    }

    /// Sets the timers again if the cluster clock has jumped ahead, such as after the machine was
    /// suspended: credentials can be due before their timers end.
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

    /// Answers the waiting `Drain` messages once the last shard actor has stopped.
    fn report_drained(&mut self) {
        if self.shards.is_empty() {
            for done in self.drain_waiters.drain(..) {
                // The receiver may have timed out.
                let _ = done.send(());
            }
        }
    }
}
