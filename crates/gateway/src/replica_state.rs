//! Reads of the replicated state on this replica, as fresh as each caller needs them.
//!
//! The *staleness* of a replica is the time since the leader last confirmed its state. Operators
//! can ask for linearizable reads ([`ReplicaState::read`]). Reads of tokens also have to work
//! without a leader, so they use the local state within a limit of staleness.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId};
use evermint_core::port::{LeaderContact, ProposeError, StateView};
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_failpoint::{Defect, has_defect};
use evermint_protocol::reader::{LEASE_WAIT, RECENT, ReadDecision, ReadRefusal, admit};
use futures::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::bundle::read_index::ReadIndexBarrier;
use crate::error::{self, Error};

/// How long a read that should include everything committed waits for a new leader.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// How long a read that can do without it tries to catch up with the leader.
const BRIEF_CATCH_UP: Duration = Duration::from_secs(1);

/// Interval between checks of the contact with the leader while a read waits.
const CONTACT_CHECK: Duration = Duration::from_millis(20);

/// Longest time for which a write is held back while the contact with the leader is interrupted.
const WRITE_HOLD_MAX: Duration = Duration::from_secs(5);

/// Time that a linearizable read gets even without a leader, because a quorum can confirm it too.
const QUORUM_READ_WAIT: Duration = Duration::from_millis(500);

/// Allowance for the rounding of the staleness, which is measured in whole milliseconds.
const ROUNDING_ERROR: Duration = Duration::from_millis(2);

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
    /// Wakes the readers that wait for a change, when this replica falls too far behind to serve
    /// them, loses its leader, regains it, or becomes overloaded.
    pub(crate) health_changed: Notify,
    is_overloaded: AtomicBool,
    read_index: Arc<ReadIndexBarrier>,
}

impl ReplicaState {
    pub(crate) fn new(view: Arc<dyn StateView>, limits: ReadLimits) -> Self {
        Self {
            read_index: ReadIndexBarrier::new(Arc::clone(&view)),
            view,
            limits,
            health_changed: Notify::new(),
            is_overloaded: AtomicBool::new(false),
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
    pub(crate) fn date(&self) -> CalendarMs {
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
        let position = tokio::select! {
            biased;
            position = self.read_index.position() => position,
            () = self.until_leader_is_lost() => Err(no_leader()),
        };

        // A read changes nothing, so its outcome is never unknown.
        match position {
            Ok(position) => self.reach(position).await,
            Err(ProposeError::Unavailable(cause) | ProposeError::Unknown(cause)) => {
                Err(ProposeError::Unavailable(cause).into())
            }
        }
    }

    async fn until_leader_is_lost(&self) {
        tokio::time::sleep(QUORUM_READ_WAIT).await;
        while !self.has_lost_leader() {
            tokio::time::sleep(CONTACT_CHECK).await;
        }
    }

    /// Whether clients should prefer another replica.
    pub(crate) fn lacks_leader(&self) -> bool {
        self.view.leader_contact() != LeaderContact::Current
    }

    /// Whether this replica has too little CPU time for its watches.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Ordering::Relaxed)
    }

    /// Watchers learn of an overload at once, and of its end with their next message.
    pub(crate) fn set_overloaded(&self, is_overloaded: bool) {
        self.is_overloaded.store(is_overloaded, Ordering::Relaxed);
        if is_overloaded {
            self.health_changed.notify_waiters();
        }
    }

    /// Whether a leader has confirmed this replica's state within [`LEADER_WAIT`].
    pub(crate) fn had_leader_recently(&self) -> bool {
        self.view.staleness().is_some_and(|age| age <= LEADER_WAIT)
    }

    /// Whether this replica has lacked a leader for longer than an election takes.
    pub(crate) fn has_lost_leader(&self) -> bool {
        self.view.leader_contact() == LeaderContact::Lost
    }

    /// Holds a write back until there is a leader to send it to. Once it was sent into a partition,
    /// nobody could tell the caller whether it was applied.
    ///
    /// # Errors
    /// `no-leader`, after which the caller can safely send the write to another replica.
    pub(crate) async fn admit_writer(&self) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            match self.view.leader_contact() {
                LeaderContact::Lost => return Err(no_leader().into()),
                LeaderContact::Interrupted if began.elapsed() < WRITE_HOLD_MAX => {
                    tokio::time::sleep(CONTACT_CHECK).await;
                }
                // If the contact is not lost by now, messages still arrive, although slowly.
                LeaderContact::Interrupted | LeaderContact::Current => return Ok(()),
            }
        }
    }

    /// Like [`catch_up`](Self::catch_up), for reads of operators that also have to work without a
    /// leader. It gives up after [`BRIEF_CATCH_UP`], and does not try if the replica has had no
    /// contact for [`LEADER_WAIT`].
    pub(crate) async fn try_catch_up(&self) {
        if self.had_leader_recently() {
            drop(tokio::time::timeout(BRIEF_CATCH_UP, self.catch_up()).await);
        }
    }

    /// Prepares a read for a caller who does not send the position of its last read. A replica with
    /// a [`RECENT`] state answers by itself, and [`wait_until_stable`](Self::wait_until_stable) keeps the caller from
    /// getting an older value than before.
    pub(crate) async fn prepare_read(&self) -> Result<(), Error> {
        self.ensure_recent(LEADER_WAIT).await
    }

    /// Asks the leader unless the state is [`RECENT`].
    async fn ensure_recent(&self, leader_wait: Duration) -> Result<(), Error> {
        match self.view.staleness() {
            Some(staleness) if staleness <= RECENT => Ok(()),
            Some(_) | None => Box::pin(self.ask_leader(RECENT, leader_wait)).await,
        }
    }

    /// Waits until all replicas with a [`RECENT`] state know the value that was committed at
    /// `position`.
    pub(crate) async fn wait_until_stable(&self, position: Position) -> Result<(), Error> {
        let bound = LEASE_WAIT + self.limits.catch_up;
        if self.view.wait_until_stable(position, bound).await {
            Ok(())
        } else {
            Err(error::behind(self.view.stable_position(), position))
        }
    }

    /// Like [`catch_up`](Self::catch_up), for reads that have to work without a leader: a replica
    /// that has been running without one for [`LEADER_WAIT`] uses its own state, within
    /// `limits.max_staleness`.
    pub(crate) async fn catch_up_if_possible(&self) -> Result<(), Error> {
        Box::pin(self.ask_leader(Duration::ZERO, LEADER_WAIT)).await
    }

    /// Waits until the state contains everything that was committed `age` before the call, or until
    /// this replica has been running without a leader for `leader_wait`.
    async fn ask_leader(&self, age: Duration, leader_wait: Duration) -> Result<(), Error> {
        let began = Instant::now();
        let mut read_index = self.read_index.position().boxed().fuse();
        let mut is_answered = false;
        loop {
            let staleness = self.view.staleness();
            let waited = began.elapsed();
            // The leader's appends can confirm a replica that cannot connect to it.
            let is_confirmed =
                staleness.is_some_and(|s| is_answered || s + ROUNDING_ERROR < age + waited);
            let is_alone = self.view.without_leader() >= leader_wait;
            if is_confirmed || is_alone || self.view.is_behind() {
                return self.check_staleness().map(drop);
            }
            if waited >= LEADER_WAIT + BRIEF_CATCH_UP {
                self.check_staleness()?;
                return Err(ReadRefusal::Behind.into());
            }
            if let Ok(position) = tokio::time::timeout(CONTACT_CHECK, &mut read_index).await {
                // An error means that no leader can be reached.
                if let Ok(position) = position {
                    self.reach(position).await?;
                }
                is_answered = true;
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
            _ if staleness > Some(RECENT) && self.view.is_behind() => {
                Err(ReadRefusal::Behind.into())
            }
            ReadDecision::Serve | ReadDecision::WaitFor(_) => Ok(staleness.unwrap_or_default()),
        }
    }

    /// Prepares a read of secrets for a reader whose last read was at `min_position`: the reader
    /// never sees an older state. Such a reader does not wait for an election, but a replica that
    /// was paused or is behind asks the leader first.
    pub(crate) async fn admit_reader(&self, min_position: Position) -> Result<(), Error> {
        if has_defect(Defect::NoReadBarrier) {
            return Ok(());
        }

        if self.check_staleness()? > RECENT {
            self.ensure_recent(RECENT).await?;
        }
        let max = self.limits.max_staleness;
        let applied = self.latest().meta.position;

        match admit(applied, self.view.staleness(), Some(min_position), max) {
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

fn no_leader() -> ProposeError {
    ProposeError::Unavailable("this replica is cut off, or the cluster has no majority".to_owned())
}
