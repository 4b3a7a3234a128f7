//! Reads of the replicated state on this replica, as fresh as each caller needs them.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId};
use evermint_core::port::StateView;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_failpoint::{Bug, planted};
use evermint_protocol::reader::{RECENT, ReadDecision, SETTLED, admit};
use tokio::time::Instant;

use crate::bundle::read_index::ReadIndexBarrier;
use crate::error::{self, Error};

/// How long a read that should include everything committed waits for a new leader.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// How long a read that can do without it tries to catch up with the leader.
const BRIEF_CATCH_UP: Duration = Duration::from_secs(1);

/// Interval between checks whether a position has settled.
const SETTLED_CHECK: Duration = Duration::from_millis(50);

/// Interval between checks for the first contact with the leader.
const CONTACT_CHECK: Duration = Duration::from_millis(50);

/// Limits of reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// A replica that was out of contact with the leader for longer serves no secrets.
    pub max_staleness: Duration,
    /// How long a call waits until this replica has applied what the call needs.
    pub catch_up: Duration,
    /// Longest time between two messages to a watcher.
    pub heartbeat: Duration,
    /// The version of the program, for status.
    pub version: &'static str,
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self {
            max_staleness: Duration::from_secs(300),
            catch_up: Duration::from_secs(2),
            heartbeat: Duration::from_secs(15),
            version: env!("CARGO_PKG_VERSION"),
        }
    }
}

/// The state that this replica has applied.
pub(crate) struct ReplicaState {
    pub(crate) view: Arc<dyn StateView>,
    pub(crate) limits: ReadLimits,
    read_index: Arc<ReadIndexBarrier>,
}

impl ReplicaState {
    pub(crate) fn new(view: Arc<dyn StateView>, limits: ReadLimits) -> Self {
        Self {
            read_index: ReadIndexBarrier::new(Arc::clone(&view)),
            view,
            limits,
        }
    }

    /// This replica's id.
    pub(crate) fn id(&self) -> ReplicaId {
        self.view.identity().0
    }

    /// The cluster clock.
    pub(crate) fn now(&self) -> UnixMs {
        self.view.now()
    }

    /// The date, by the cluster clock.
    pub(crate) fn date(&self) -> UnixMs {
        self.latest().date(self.now())
    }

    /// The newest applied state.
    pub(crate) fn latest(&self) -> Arc<State> {
        self.view.state()
    }

    /// The newest applied state; if `consistent`, with everything that was committed when the call
    /// began.
    pub(crate) async fn read(&self, consistent: bool) -> Result<Arc<State>, Error> {
        if consistent {
            self.catch_up().await?;
        }
        Ok(self.latest())
    }

    /// Waits until this replica has applied everything that was committed when the call began.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let position = self.read_index.position().await?;
        self.reach(position).await
    }

    /// Like [`catch_up`](Self::catch_up), for reads of operators that also have to work without a leader. It gives up after
    /// [`BRIEF_CATCH_UP`], and does not try if the replica has had no contact for [`LEADER_WAIT`].
    pub(crate) async fn try_catch_up(&self) {
        if self.view.staleness().is_some_and(|age| age <= LEADER_WAIT) {
            drop(tokio::time::timeout(BRIEF_CATCH_UP, self.catch_up()).await);
        }
    }

    /// Prepares a read of a reader who remembers no position. A replica with a [`RECENT`] state answers by itself;
    /// [`settled`](Self::settled) prevents that the reader gets an older value than before.
    pub(crate) async fn prepare_read(&self) -> Result<(), Error> {
        match self.view.staleness() {
            Some(staleness) if staleness <= RECENT => Ok(()),
            Some(_) | None => self.catch_up_if_possible().await,
        }
    }

    /// Waits until all replicas with a [`RECENT`] state know the value that was committed at `position`.
    pub(crate) async fn settled(&self, position: Position) -> Result<(), Error> {
        let mut until = None;
        while self.view.settled() < position {
            let now = Instant::now();
            if now > *until.get_or_insert(now + SETTLED + self.limits.catch_up) {
                return Err(error::behind(self.view.settled(), position));
            }
            tokio::time::sleep(SETTLED_CHECK).await;
        }
        Ok(())
    }

    /// Like [`catch_up`](Self::catch_up), for reads that have to work without a leader: if this replica was
    /// out of contact with one for [`LEADER_WAIT`], it uses its own state, within `limits.max_staleness`. A
    /// replica that has just started waits as long for its first contact.
    pub(crate) async fn catch_up_if_possible(&self) -> Result<(), Error> {
        let wait = LEADER_WAIT.saturating_sub(self.view.staleness().unwrap_or_default());
        let until = Instant::now() + wait;
        loop {
            let position = tokio::time::timeout_at(until, self.read_index.position()).await;
            let is_known = match position {
                Ok(Ok(position)) => {
                    self.reach(position).await?;
                    true
                }
                Ok(Err(_)) | Err(_) => false,
            };
            match self.view.staleness() {
                Some(_) if is_known => return Ok(()),
                None if Instant::now() < until => tokio::time::sleep(CONTACT_CHECK).await,
                Some(_) | None => return self.check_staleness().map(drop),
            }
        }
    }

    /// Waits until `position` is applied, at most for `limits.catch_up`.
    pub(crate) async fn reach(&self, position: Position) -> Result<(), Error> {
        if self.view.reached(position, self.limits.catch_up).await {
            return Ok(());
        }
        Err(error::behind(self.latest().meta.position, position))
    }

    /// Checks that this replica may serve secrets now, and returns its staleness.
    pub(crate) fn check_staleness(&self) -> Result<Duration, Error> {
        let staleness = self.view.staleness();
        match admit(Position(0), staleness, None, self.limits.max_staleness) {
            ReadDecision::Refuse(unfit) => Err(unfit.into()),
            ReadDecision::Serve | ReadDecision::WaitFor(_) => Ok(staleness.unwrap_or_default()),
        }
    }

    /// Prepares a read of secrets for a reader whose last read was at `min_position`: the reader
    /// never sees an older state.
    pub(crate) async fn admit_reader(&self, min_position: Position) -> Result<(), Error> {
        let max = self.limits.max_staleness;
        let applied = self.latest().meta.position;
        let seen = (!planted(Bug::NoReadBarrier)).then_some(min_position);
        match admit(applied, self.view.staleness(), seen, max) {
            ReadDecision::Serve => Ok(()),
            ReadDecision::Refuse(unfit) => Err(unfit.into()),
            ReadDecision::WaitFor(position) => {
                self.reach(position).await?;
                self.check_staleness().map(drop)
            }
        }
    }

    /// Looks up an object. Before `None` is returned, the replica catches up with the leader: the
    /// object may have been created a moment ago on another replica.
    pub(crate) async fn find<T>(
        &self,
        look_up: impl Fn(&State) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        if let Some(found) = look_up(&self.latest()) {
            return Ok(Some(found));
        }
        self.catch_up().await?;
        Ok(look_up(&self.latest()))
    }
}
