//! Runs one actor for each credential of a shard that this replica has to refresh, and restarts the
//! actors that fail.
//!
//! A credential whose replica cannot reach the issuer *fails over* to a shard of another replica.
//! Its actor still runs under the actor of its original, *home* shard, whoever owns that. So a
//! process never has two actors for one credential.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::Credential;
use evermint_core::id::CredentialId;
use evermint_core::priority::Priority;
use evermint_protocol::owner::Event;
use evermint_protocol::recovery;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::app::AppState;
use crate::backlog::Backlog;
use crate::credential::{CredentialActor, CredentialMsg};
use crate::resting::is_resting;

/// First delay before a failed actor is restarted; doubles each time.
const RESTART_MIN: Duration = Duration::from_secs(1);
/// Maximum delay.
const RESTART_MAX: Duration = Duration::from_secs(60);
/// An actor that has not failed for this long starts with the first delay again.
const FAILURES_KEPT: Duration = Duration::from_secs(600);

pub(crate) struct ShardActor;

pub(crate) enum ShardMsg {
    /// These credentials of the shard may have changed.
    Check(Vec<CredentialId>),
    /// The owner of the shard may have changed.
    CheckAll,
    /// The delay after a failure is over.
    Restart(CredentialId),
}

pub(crate) struct ShardState {
    app: Arc<AppState>,
    children: BTreeMap<CredentialId, ActorRef<CredentialMsg>>,
    credential_by_actor: HashMap<ActorId, CredentialId>,
    /// The number of recent failures of a credential's actor, and the time of the last one.
    failures: BTreeMap<CredentialId, (u32, Instant)>,
    /// Credentials whose actors wait for their restart.
    delayed: BTreeSet<CredentialId>,
    /// The timers that send `Restart`.
    restarts: JoinSet<()>,
    /// The overdue mints that nobody waits for, until they get an actor.
    backlog: Backlog,
}

impl Actor for ShardActor {
    type Msg = ShardMsg;
    type State = ShardState;
    type Arguments = Arc<AppState>;

    async fn pre_start(
        &self,
        _: ActorRef<ShardMsg>,
        app: Self::Arguments,
    ) -> Result<ShardState, ActorProcessingErr> {
        Ok(ShardState {
            app,
            children: BTreeMap::new(),
            credential_by_actor: HashMap::new(),
            failures: BTreeMap::new(),
            delayed: BTreeSet::new(),
            restarts: JoinSet::new(),
            backlog: Backlog::default(),
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<ShardMsg>,
        message: ShardMsg,
        state: &mut ShardState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            ShardMsg::Check(ids) => {
                for id in ids {
                    state.check(&myself, id).await?;
                }
            }
            ShardMsg::Restart(id) => {
                state.delayed.remove(&id);
                state.check(&myself, id).await?;
            }
            ShardMsg::CheckAll => {
                for child in state.children.values() {
                    drop(child.cast(Event::Changed));
                }
            }
        }
        state.start_backlog(&myself).await?;
        state.stop_if_idle(&myself);
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<ShardMsg>,
        event: SupervisionEvent,
        state: &mut ShardState,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorTerminated(child, ..) => {
                if let Some(id) = state.remove_child(child.get_id()) {
                    // The shard may have been assigned to this replica again in the meantime.
                    state.check(&myself, id).await?;
                }
            }
            SupervisionEvent::ActorFailed(child, error) => {
                if let Some(id) = state.remove_child(child.get_id()) {
                    tracing::error!(credential = %id, %error, "credential actor failed; restarting it");
                    state.restart_later(&myself, id);
                }
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {}
        }
        state.start_backlog(&myself).await?;
        state.stop_if_idle(&myself);
        Ok(())
    }
}

impl ShardState {
    /// Notifies the credential's actor, or starts one if it is needed.
    async fn check(
        &mut self,
        myself: &ActorRef<ShardMsg>,
        id: CredentialId,
    ) -> Result<(), ActorProcessingErr> {
        if let Some(child) = self.children.get(&id) {
            drop(child.cast(Event::Changed));
            return Ok(());
        }

        // An overdue mint that nobody waits for stays in the backlog, without an actor.
        let state = self.app.view.state();
        if let Some(credential) = state.credentials.get(&id)
            && self.app.rank(&id, credential).priority == Priority::Background
            && self.app.owns(&state, credential.shard)
            && let Some((connector, (due_at, _))) = credential.connector().zip(credential.due())
            && due_at <= self.app.view.now()
            && let Some(refresh) = &credential.refresh
        {
            self.backlog
                .add(connector, &refresh.config.token_url, due_at, id);
            return Ok(());
        }
        self.start(myself, id).await
    }

    /// Starts actors for the backlog, as far as it has room.
    async fn start_backlog(
        &mut self,
        myself: &ActorRef<ShardMsg>,
    ) -> Result<(), ActorProcessingErr> {
        loop {
            // It has finished once its next mint is in the future. While a mint is
            // running, the credential has no due time.
            let is_running = |id: &CredentialId| {
                let (state, now) = (self.app.view.state(), self.app.view.now());
                let is_unfinished = state
                    .credentials
                    .get(id)
                    .is_some_and(|credential| credential.due().is_none_or(|(at, _)| at <= now));
                self.children.contains_key(id) && is_unfinished
            };
            match self.backlog.pop(is_running) {
                Some(id) => self.start(myself, id).await?,
                None => return Ok(()),
            }
        }
    }

    /// Starts the actor of a credential if it needs one.
    async fn start(
        &mut self,
        myself: &ActorRef<ShardMsg>,
        id: CredentialId,
    ) -> Result<(), ActorProcessingErr> {
        let state = self.app.view.state();
        let wanted = !self.delayed.contains(&id)
            && !self.children.contains_key(&id)
            && state.credentials.get(&id).is_some_and(|credential| {
                // A failed actor may have left an open ticket. Only this process can finish that
                // mint, so it needs an actor even if the shard has moved.
                let entry = self.app.journal.entry(&id);
                recovery::can_settle(credential, entry.as_ref(), self.app.me)
                    || (self.app.owns(&state, credential.shard)
                        && needs_actor(credential)
                        && !is_resting(credential, self.app.view.now()))
            });

        if wanted {
            let arguments = (Arc::clone(&self.app), id.clone());
            let cell = myself.get_cell();
            let (child, _) =
                CredentialActor::spawn_linked(None, CredentialActor, arguments, cell).await?;
            self.credential_by_actor.insert(child.get_id(), id.clone());
            self.children.insert(id, child);
        }
        Ok(())
    }

    fn remove_child(&mut self, child: ActorId) -> Option<CredentialId> {
        let id = self.credential_by_actor.remove(&child)?;
        self.children.remove(&id);
        Some(id)
    }

    fn restart_later(&mut self, myself: &ActorRef<ShardMsg>, id: CredentialId) {
        let now = Instant::now();
        self.failures
            .retain(|_, (_, last_at)| now - *last_at < FAILURES_KEPT);
        let (failures, last_at) = self.failures.entry(id.clone()).or_insert((0, now));
        *last_at = now;
        let delay = (RESTART_MIN * (1 << (*failures).min(6))).min(RESTART_MAX);
        *failures += 1;
        self.delayed.insert(id.clone());

        let myself = myself.clone();
        while self.restarts.try_join_next().is_some() {}
        self.restarts.spawn(async move {
            tokio::time::sleep(delay).await;
            drop(myself.cast(ShardMsg::Restart(id)));
        });
    }

    /// Stops the actor when the replica shuts down and the last mint has finished. Until then it
    /// stays, even without its shard: any of the shard's credentials can fail over to this replica.
    fn stop_if_idle(&self, myself: &ActorRef<ShardMsg>) {
        let at_rest = self.children.is_empty() && self.delayed.is_empty();
        if at_rest && self.app.is_draining() {
            myself.stop(None);
        }
    }
}

/// Whether a credential has work for an actor of its own. A static credential has none, unless it
/// still has a ticket from a refresh that was deleted. A derived credential that *borrows tickets*
/// uses its parent's refresh token, so the parent's actor mints for it.
fn needs_actor(credential: &Credential) -> bool {
    (credential.refresh.is_some() && !credential.borrows_tickets()) || credential.ticket().is_some()
}
