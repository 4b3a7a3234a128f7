//! What the methods of the APIs share: writing to the log, planning changes, reading tokens, and
//! background work.
//!
//! The check of the caller's role yields a `Permit`, which a write on behalf of a caller needs. For a dry
//! run, the same operations run on a *copy* of the state; see `resources/staging.rs`.

pub(crate) mod access;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod commit;
pub(crate) mod connectors;
pub(crate) mod destinations;
pub(crate) mod idempotency;
pub(crate) mod login;
pub(crate) mod objects;
pub(crate) mod page;

pub(crate) mod plan;
pub(crate) mod profiles;

pub(crate) mod reads;
pub(crate) mod refresh;
pub(crate) mod resources;
pub(crate) mod route_plan;
pub(crate) mod routes;
pub(crate) mod sandboxes;
pub(crate) mod secrets;

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::command::{Answer, Command, Done, Refusal};
use evermint_core::id::{CredentialId, Position};
use evermint_core::port::Proposer;
use evermint_core::secret::{Sealed, Secret};
use evermint_core::state::State;
use evermint_core::version::Feature;
use evermint_seal::{Context, Keyring};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::auth::caller::Permit;
use crate::bundle::cache::BundleCache;
use crate::error::{self, Error};
use crate::limits::bounds::Bounds;
use crate::limits::quotas;
use crate::operations::login::address::LoginConfig;
use crate::operations::reads::{assertions, client_reads, operator_reads, wakeups};
use crate::operations::sandboxes::calls::records::CallRecords;
use crate::operations::secrets::Sealer;
use crate::ports::Ports;
use crate::replica_state::ReplicaState;

/// Maximum number of concurrent dry runs per replica.
const DRY_RUNS_MAX: usize = 4;

/// Delay before a write is tried again that a running mint has blocked.
pub(crate) const RETRY_EVERY: Duration = Duration::from_millis(200);

/// The operations of one replica.
pub(crate) struct Operations {
    pub(crate) ports: Ports,
    pub(crate) replica: Arc<ReplicaState>,
    pub(crate) bundles: Arc<BundleCache>,
    pub(crate) login: LoginConfig,
    /// The credentials for which this replica is proposing a mint on demand or the report of a
    /// refused key, so that concurrent readers share one proposal.
    demands: Mutex<HashSet<CredentialId>>,
    pub(crate) calls: CallRecords,
    quotas: Bounds,
    pub(crate) dry_runs: Arc<Semaphore>,
    /// Set if these operations change a copy of the state instead of the cluster, as in a dry run
    /// of `evermint apply`.
    copy: Option<Arc<resources::StateCopy>>,
    assertions: assertions::LocalAssertions,
    client_reads: client_reads::ReadGroups,
    unrecorded_reads: Arc<operator_reads::UnrecordedReads>,
    pub(crate) wakeups: Arc<wakeups::Wakeups>,
    shutdown: CancellationToken,
}

/// A committed change.
pub(crate) struct Written<T> {
    /// The operation's result.
    pub(crate) result: T,
    /// The position of the change.
    pub(crate) position: Position,
    /// A state that contains the change.
    pub(crate) state: Arc<State>,
}

impl<T> Written<T> {
    pub(crate) fn map<U>(self, map: impl FnOnce(T, &State) -> U) -> Written<U> {
        Written {
            result: map(self.result, &self.state),
            position: self.position,
            state: self.state,
        }
    }
}

impl Operations {
    pub(crate) fn new(
        ports: Ports,
        replica: Arc<ReplicaState>,
        quotas: Bounds,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            bundles: BundleCache::new(
                Arc::clone(&ports.view),
                Arc::clone(&ports.keyring),
                Arc::clone(&ports.catalog),
                ports.http_networks.clone(),
            ),
            login: Default::default(),
            demands: Default::default(),
            calls: CallRecords::new(&*ports.control, &ports.view),
            ports,
            replica,
            quotas,
            dry_runs: Arc::new(Semaphore::new(DRY_RUNS_MAX)),
            copy: None,
            assertions: assertions::LocalAssertions::default(),
            client_reads: client_reads::ReadGroups::default(),
            unrecorded_reads: Arc::default(),
            wakeups: Arc::default(),
            shutdown,
        }
    }

    /// Returns a copy of these operations that writes to `proposer` and reads from `replica`.
    fn redirected(&self, proposer: Arc<dyn Proposer>, replica: Arc<ReplicaState>) -> Self {
        let view = Arc::clone(&replica.view);
        Self {
            ports: Ports {
                proposer,
                view,
                ..self.ports.clone()
            },
            replica,
            bundles: Arc::clone(&self.bundles),
            login: self.login.clone(),
            demands: Default::default(),
            calls: CallRecords::new(&*self.ports.control, &self.ports.view),
            quotas: self.quotas.clone(),
            dry_runs: Arc::clone(&self.dry_runs),
            copy: self.copy.clone(),
            assertions: assertions::LocalAssertions::default(),
            client_reads: client_reads::ReadGroups::default(),
            unrecorded_reads: Arc::clone(&self.unrecorded_reads),
            wakeups: Arc::clone(&self.wakeups),
            shutdown: self.shutdown.clone(),
        }
    }

    /// Refuses a call while a replica that lacks the feature may be in the cluster.
    pub(crate) fn require_feature(&self, feature: Feature) -> Result<(), Error> {
        let needs = feature.level();
        let has = self.state().meta.feature_level;
        if has < needs {
            Err(Refusal::FeatureLevel { needs, has }.into())
        } else {
            Ok(())
        }
    }

    #[cfg(test)]
    pub(crate) fn shut_down(&self) {
        self.shutdown.cancel();
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.replica.latest()
    }

    /// Proposes a command, and waits until this replica has applied it: callers read their own
    /// writes. Returns whether the command changed anything.
    pub(crate) async fn propose(
        &self,
        permit: &Permit,
        command: Command,
    ) -> Result<Written<bool>, Error> {
        let Answer { position, outcome } = self.try_propose(permit, command).await?;
        let result = outcome? != Done::Changed(false);
        if self.replica.reach(position).await.is_err() {
            return Err(error::not_applied_yet(position));
        }
        Ok(self.written(result, position))
    }

    /// The `result` of a change at `position`, which this replica has applied.
    fn written<T>(&self, result: T, position: Position) -> Written<T> {
        Written {
            result,
            position,
            state: self.state(),
        }
    }

    /// Like [`propose`](Self::propose), with no change if there is no command.
    pub(crate) async fn propose_if_any(
        &self,
        permit: &Permit,
        command: Option<Command>,
    ) -> Result<Written<bool>, Error> {
        match command {
            Some(command) => self.propose(permit, command).await,
            None => Ok(self.written(false, self.state().meta.position)),
        }
    }

    /// Calls `find` on every new state until it returns something. `None` if `until` passes or the
    /// replica stops first. On a copy of the state, where nothing else happens, it looks only once.
    async fn wait_for<T>(&self, until: Instant, find: impl Fn(&State) -> Option<T>) -> Option<T> {
        loop {
            let state = self.state();
            let found = find(&state);
            let left = until.saturating_duration_since(Instant::now());
            if found.is_some() || left.is_zero() || self.is_copy() {
                return found;
            }
            let next = self
                .replica
                .view
                .reached(Position(state.meta.position.0 + 1), left);
            drop(state);
            self.shutdown
                .run_until_cancelled(next)
                .await
                .filter(|has_changed| *has_changed)?;
        }
    }

    /// Proposes a command, and leaves a refusal by the state machine to the caller.
    pub(crate) async fn try_propose(
        &self,
        permit: &Permit,
        command: Command,
    ) -> Result<Answer, Error> {
        self.replica.admit_writer().await?;
        quotas::check(&self.quotas, &self.state(), &command)?;
        if Self::may_move_user_keys(&command) {
            return Box::pin(self.propose_unless_user_keys_move(permit, command)).await;
        }
        let proposer = &self.ports.proposer;
        Ok(proposer.propose_for(Some(permit.origin()), command).await?)
    }

    /// The keyring, with all data keys of the newest state.
    pub(crate) fn keyring(&self) -> &Keyring {
        self.bundles.load_keys(&self.state());
        &self.ports.keyring
    }

    pub(crate) fn sealer(&self) -> Sealer<'_> {
        Sealer(self.keyring())
    }

    pub(crate) fn open(&self, context: &Context<'_>, sealed: &Sealed) -> Result<Secret, Error> {
        self.sealer().open(context, sealed)
    }

    pub(crate) fn seal(&self, context: &Context<'_>, secret: &Secret) -> Result<Sealed, Error> {
        self.sealer().seal(context, secret)
    }
}
