//! `Tree`, the public handle that starts and stops a replica's actors, and the root actor, which
//! restarts its three children when they exit. The crate's documentation shows the tree.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use evermint_core::port::{Clock, Minter, Proposer, StateView};
use evermint_protocol::owner::Identity;
use evermint_seal::Keyring;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::{Notify, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::task::AbortOnDropHandle;

use crate::app::AppState;
use crate::journal::{Journal, JournalError};
use crate::keyed_mutex::KeyedMutex;
use crate::offer_pacer::OfferPacer;
use crate::placement::{PlacementActor, PlacementMsg};
use crate::readers::AnnouncedReaders;
use crate::recovery::RecoveryActor;
use crate::responses::Responses;
use crate::revocation::RevocationActor;
use crate::running::RunningMints;
use crate::{losses, mint, reschedule};

/// Delay before a failed actor is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// How long a replica that stops tries to commit its last result. Without a leader, the result stays
/// in the journal.
const COMMIT_WAIT: Duration = Duration::from_secs(30);

/// The dependencies of the actor tree.
pub struct Config {
    /// The replicated log.
    pub proposer: Arc<dyn Proposer>,
    /// The applied state.
    pub view: Arc<dyn StateView>,
    /// The issuer client.
    pub minter: Arc<dyn Minter>,
    /// Decrypts the secrets that are sent to issuers, and encrypts the tokens that they return.
    pub keyring: Arc<Keyring>,
    /// The clocks of this process.
    pub clock: Arc<dyn Clock>,
    /// The directory of the mint journal. It must be on the same disk as the replica's store.
    pub journal_dir: PathBuf,
    /// Responses of issuers that cannot be read.
    pub responses: Arc<Responses>,
}

/// Why a tree could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The journal cannot be read.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The actor system failed.
    #[error("cannot start the actors: {0}")]
    Actors(SpawnErr),
}

/// The running actors of a replica.
pub struct Tree {
    root: ActorRef<RootMsg>,
    /// Completes when the root actor has stopped.
    ended: JoinHandle<()>,
    /// The task that reports whether the journal can be written.
    _journal_watch: AbortOnDropHandle<()>,
    /// The task that continues the changes of connectors.
    _reschedules: AbortOnDropHandle<()>,
    _losses: AbortOnDropHandle<()>,
    app: Arc<AppState>,
}

impl Tree {
    /// Reads the journal and starts the actors.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let (replica, session) = config.view.identity();
        let journal = Arc::new(Journal::open(config.journal_dir)?.begin(session)?);
        let app = Arc::new(AppState {
            started_at: config.clock.read().mono,
            proposer: config.proposer,
            view: config.view,
            minter: config.minter,
            keyring: config.keyring,
            clock: config.clock,
            journal,
            responses: config.responses,
            mint_locks: KeyedMutex::default(),
            running_mints: RunningMints::default(),
            offers: OfferPacer::default(),
            readers: AnnouncedReaders::default(),
            has_reschedules: Notify::new(),
            me: Identity { replica, session },
            draining: AtomicBool::new(false),
        });

        let losses = losses::report(&app);
        let explained = Arc::downgrade(&app);
        app.view.explain_waits_with(Arc::new(move |id| {
            mint::blocked(&*explained.upgrade()?, id)
        }));

        let spawned = RootActor::spawn(None, RootActor, Arc::clone(&app)).await;
        let (root, ended) = spawned.map_err(StartError::Actors)?;

        // Report a failing journal, because this replica cannot mint without one.
        let watched = Arc::clone(&app);
        let watch = evermint_runtime::supervise("journal check", move || {
            let view = Arc::clone(&watched.view);
            Arc::clone(&watched.journal).watch(move |works| view.report_journal(works))
        });

        let shared = Arc::clone(&app);
        let reschedules = evermint_runtime::supervise("connector changes", move || {
            reschedule::run(Arc::clone(&shared))
        });
        Ok(Self {
            root,
            ended,
            _journal_watch: AbortOnDropHandle::new(tokio::spawn(watch)),
            _reschedules: AbortOnDropHandle::new(tokio::spawn(reschedules)),
            _losses: losses,
            app,
        })
    }

    /// Starts no new mints and waits up to `grace` for the running ones. Returns whether all of
    /// them finished in time.
    pub async fn shutdown(self, grace: Duration) -> bool {
        self.app.draining.store(true, Ordering::Relaxed);
        let (done, drained) = oneshot::channel();
        let finished = self.root.cast(RootMsg::Drain(done)).is_ok()
            && tokio::select! {
                biased;
                done = drained => done.is_ok(),
                () = self.app.running_mints.idle_for(COMMIT_WAIT) => false,
                () = tokio::time::sleep(grace) => false,
            };
        self.root.stop(None);
        // A panic of the root also means that it has ended.
        let _ = self.ended.await;
        finished
    }
}

struct RootActor;

enum RootMsg {
    /// Start this child, or start it again.
    Start(Supervised),
    /// Answer when all running requests for tokens have finished.
    Drain(oneshot::Sender<()>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Supervised {
    Placement,
    Recovery,
    Revocation,
}

struct RootState {
    app: Arc<AppState>,
    placement: Option<ActorRef<PlacementMsg>>,
    supervised: HashMap<ActorId, Supervised>,
    /// The timers of pending restarts.
    restarts: JoinSet<()>,
}

impl Actor for RootActor {
    type Msg = RootMsg;
    type State = RootState;
    type Arguments = Arc<AppState>;

    async fn pre_start(
        &self,
        myself: ActorRef<RootMsg>,
        app: Arc<AppState>,
    ) -> Result<RootState, ActorProcessingErr> {
        // Recovery starts first. A credential cannot be refreshed while a request from before the
        // restart is still open in the replicated state, and recovery closes those.
        myself.cast(RootMsg::Start(Supervised::Recovery))?;
        myself.cast(RootMsg::Start(Supervised::Placement))?;
        myself.cast(RootMsg::Start(Supervised::Revocation))?;
        Ok(RootState {
            app,
            placement: None,
            supervised: HashMap::new(),
            restarts: JoinSet::new(),
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<RootMsg>,
        message: RootMsg,
        state: &mut RootState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RootMsg::Start(child_kind) => {
                if let Err(error) = state.start(&myself, child_kind).await {
                    tracing::error!(?child_kind, %error, "cannot start a supervised actor; will retry");
                    state.restart_later(myself, child_kind);
                }
            }
            RootMsg::Drain(done) => {
                // Without a placement actor there is nothing to wait for. Dropping `done` ends the
                // wait, as an incomplete drain.
                if let Some(placement) = &state.placement {
                    placement.cast(PlacementMsg::Drain(done))?;
                }
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<RootMsg>,
        event: SupervisionEvent,
        state: &mut RootState,
    ) -> Result<(), ActorProcessingErr> {
        let (child, error) = match event {
            SupervisionEvent::ActorTerminated(child, ..) => (child, None),
            SupervisionEvent::ActorFailed(child, error) => (child, Some(error)),
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {
                return Ok(());
            }
        };

        let Some(child_kind) = state.supervised.remove(&child.get_id()) else {
            return Ok(());
        };
        if child_kind == Supervised::Placement {
            state.placement = None;
        }
        tracing::error!(
            ?child_kind,
            error = error.map(|e| e.to_string()),
            "supervised actor exited; restarting it"
        );

        state.restart_later(myself, child_kind);
        Ok(())
    }
}

impl RootState {
    fn restart_later(&mut self, myself: ActorRef<RootMsg>, child_kind: Supervised) {
        while self.restarts.try_join_next().is_some() {}
        self.restarts.spawn(async move {
            tokio::time::sleep(RESTART_DELAY).await;
            drop(myself.cast(RootMsg::Start(child_kind)));
        });
    }

    async fn start(
        &mut self,
        myself: &ActorRef<RootMsg>,
        child_kind: Supervised,
    ) -> Result<(), ActorProcessingErr> {
        let app = Arc::clone(&self.app);
        let cell = myself.get_cell();
        let id = match child_kind {
            Supervised::Placement => {
                let (child, _) =
                    PlacementActor::spawn_linked(None, PlacementActor, app, cell).await?;
                let id = child.get_id();
                self.placement = Some(child);
                id
            }
            Supervised::Recovery => {
                let (child, _) =
                    RecoveryActor::spawn_linked(None, RecoveryActor, app, cell).await?;
                child.get_id()
            }
            Supervised::Revocation => {
                let (child, _) =
                    RevocationActor::spawn_linked(None, RevocationActor, app, cell).await?;
                child.get_id()
            }
        };
        self.supervised.insert(id, child_kind);
        Ok(())
    }
}
