//! The traits that connect the crates. Each has a production and a test implementation.
//!
//! `replica` implements `Proposer` and `StateView`, `minter` implements `Minter` and `Prober`, and
//! `clock` implements `Clock`. The gateway and the actors use only these traits, so they depend on
//! neither Raft nor an HTTP client.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::audit::Origin;
use crate::command::{Answer, Command};
use crate::id::{CredentialId, Position, ReplicaId, SessionId};
use crate::losses::{GrantSource, Losses};
use crate::mint::{
    Admission, Blocked, DueMint, Failure, MintOrder, Minted, Outage, Probed, RevokeOrder,
};
use crate::profile::login::ConnectionValue;
use crate::record::Key;
use crate::secret::Secret;
use crate::state::State;
use crate::time::{CalendarMs, Clocks, MonoMs, UnixMs};

/// Proposes commands to the replicated log, from any replica.
#[async_trait]
pub trait Proposer: Send + Sync + 'static {
    /// Proposes `command` to the leader and waits for its outcome. Retries are safe because all of
    /// them have the same request id. A refusal is an outcome, not an error.
    ///
    /// # Errors
    /// [`ProposeError`] if the outcome is not known in time.
    async fn propose(&self, command: Command) -> Result<Answer, ProposeError> {
        self.propose_for(None, command).await
    }

    /// Like [`propose`](Self::propose), with the caller for the audit trail.
    ///
    /// # Errors
    /// See [`propose`](Self::propose).
    async fn propose_for(
        &self,
        by: Option<Origin>,
        command: Command,
    ) -> Result<Answer, ProposeError>;
}

/// Why the outcome of a proposal is not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was not applied, because no leader was reached. Try again later.
    #[error("cannot reach a leader: {0}")]
    Unavailable(String),
    /// The command may have been applied: the response was lost.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

/// Whether a replica exchanges messages, in both directions, with a leader that has a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderContact {
    /// It does, and its state is recent.
    Current,
    /// It does not, but an ordinary election could be the reason.
    Interrupted,
    /// It has not for longer than an election takes. The other replicas may still have a leader.
    Lost,
}

/// The applied state of this replica.
#[async_trait]
pub trait StateView: Send + Sync + 'static {
    /// The newest applied state. Cheap, because copies share their data.
    fn state(&self) -> Arc<State>;

    /// A stream of changes. If the reader is slow, missed changes are merged into one with
    /// [`Touched::Everything`].
    fn changes(&self) -> BoxStream<'static, StateUpdate>;

    /// Waits at most `bound` until `position` is applied here. Returns whether it is.
    async fn reached(&self, position: Position, bound: Duration) -> bool;

    /// Returns the newest position, confirmed by a quorum after the call began. A read at this
    /// position is linearizable.
    ///
    /// # Errors
    /// If no quorum confirms a position in time.
    async fn read_index(&self) -> Result<Position, ProposeError>;

    /// Time since this replica was last up to date with a leader that had a quorum; `None` if it
    /// never was.
    fn staleness(&self) -> Option<Duration>;

    /// The newest position that every replica with a recent state has applied. A value up to this
    /// position is safe for HTTP readers, who remember no position: no other replica can give them
    /// an older one afterwards.
    fn stable_position(&self) -> Position;

    /// Waits at most `bound` until `position` is [stable](Self::stable_position). Returns whether
    /// it is.
    async fn wait_until_stable(&self, position: Position, _bound: Duration) -> bool {
        self.stable_position() >= position
    }

    /// How long this process has been running without a message from a leader that has a quorum. A
    /// pause of the process starts this time again.
    fn without_leader(&self) -> Duration {
        self.staleness().unwrap_or_default()
    }

    /// Whether this replica is in contact with a leader. Clients prefer replicas that are.
    fn leader_contact(&self) -> LeaderContact {
        LeaderContact::Current
    }

    /// Whether this replica has been failing for several seconds to apply entries that it knows to
    /// be committed.
    fn is_behind(&self) -> bool {
        false
    }

    /// Whether load balancers should send requests to this replica: it makes progress, or it can
    /// still serve reads and no other replica is in a better state.
    fn wants_traffic(&self) -> bool {
        !self.is_behind()
    }

    /// Whether this ticket of an earlier process was already on the disk when the replica started.
    /// If not, the disk may have been restored from an older snapshot, and a missing journal entry
    /// does not prove that nothing was sent.
    fn started_with(&self, _ticket: crate::id::TicketId) -> bool {
        true
    }

    /// Reports whether the mint journal can be written. While it cannot, other replicas get the
    /// shards.
    fn report_journal(&self, _works: bool) {}

    /// Tells the owner of a credential that a reader is [waiting](crate::priority) for its token.
    /// The message bypasses the log, and may be lost.
    fn announce_reader(&self, _credential: &CredentialId) {}

    /// The credentials for which a replica has announced readers to this one.
    fn announced_readers(&self) -> BoxStream<'static, Vec<CredentialId>> {
        Box::pin(futures::stream::pending())
    }

    /// Tells all replicas that the readers who wait for a credential now would wait in vain. The
    /// message bypasses the log, and may be lost.
    fn turn_away_readers(&self, _credential: &CredentialId) {}

    /// The credentials whose readers are turned away after this call.
    fn turned_away(&self) -> BoxStream<'static, Arc<BTreeSet<CredentialId>>> {
        Box::pin(futures::stream::pending())
    }

    /// Sets the function with which this replica answers [`why_waiting`](Self::why_waiting).
    fn explain_waits_with(&self, _explain: WaitExplainer) {}

    /// Asks the owner of a credential what holds back its mint. `None` if nothing does, or if the
    /// owner does not respond promptly.
    fn why_waiting(&self, _credential: &CredentialId) -> BoxFuture<'static, Option<String>> {
        Box::pin(std::future::ready(None))
    }

    /// Duration of the current contact with a leader that has a quorum; zero without contact.
    fn contact_duration(&self) -> Duration;

    /// The cluster clock as calculated by this replica.
    fn now(&self) -> UnixMs;

    /// The most that this replica's cluster clock can be ahead of the leader's, judging by their
    /// last contact. `None` if that is unknown.
    fn max_clock_lead(&self) -> Option<Duration> {
        None
    }

    /// The cluster time at which this replica, as the only voter, last came back from a restart or
    /// a pause. Its machine may have been restored from a snapshot then, and no other voter can
    /// confirm that it was not. `None` with several voters.
    fn resumed_alone_at(&self) -> Option<UnixMs> {
        None
    }

    /// Real time: what the wall clocks of a majority of the replicas show. Unlike the cluster
    /// clock, it can be set back.
    fn wall(&self) -> CalendarMs {
        self.state().date(self.now())
    }

    /// This replica and its current process.
    fn identity(&self) -> (ReplicaId, SessionId);
}

/// The effect of some applied entries.
#[derive(Clone, Debug)]
pub struct StateUpdate {
    /// The state after the entries.
    pub state: Arc<State>,
    /// The changed objects.
    pub touched: Touched,
}

/// The objects that changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Touched {
    /// These objects.
    Keys(Vec<Key>),
    /// Any object may have changed, because a snapshot was installed or the reader was too slow.
    Everything,
}

impl Touched {
    /// Whether an object with such a key may have changed.
    pub fn any(&self, is_wanted: impl Fn(&Key) -> bool) -> bool {
        match self {
            Self::Keys(keys) => keys.iter().any(is_wanted),
            Self::Everything => true,
        }
    }
}

/// Mints and revokes tokens at issuers.
#[async_trait]
pub trait Minter: Send + Sync + 'static {
    /// Waits until this replica's limits for the mint's issuer allow one more request, without a
    /// time limit. The caller passes the returned [`Admission`] on to the mint, through its
    /// [deadline](crate::mint::MintDeadline::admission).
    fn admit(&self, mint: DueMint<'_>) -> BoxFuture<'static, Admission>;

    /// A place among the readers whom the issuer's rate limit can serve in time, to be kept until
    /// the mint is admitted. `None` if all are taken.
    fn place_for_reader(&self, _mint: DueMint<'_>) -> Option<Admission> {
        Some(Box::new(()))
    }

    /// Waits until this replica holds back requests to the issuer of a mint because earlier ones
    /// failed.
    fn outage(&self, _mint: DueMint<'_>) -> BoxFuture<'static, Outage> {
        Box::pin(std::future::pending())
    }

    /// Ends the current pause of an [outage](Self::outage), so that one request tests the issuer.
    fn probe_now(&self, _mint: DueMint<'_>) {}

    /// What keeps a mint from being admitted now.
    fn blocked(&self, _mint: DueMint<'_>) -> Option<Blocked> {
        None
    }

    /// Replaces what the limits know about lost grants. `now` is the cluster's time.
    fn note_losses(&self, _losses: BTreeMap<GrantSource, Losses>, _now: UnixMs) {}

    /// Runs one mint. Returns by the order's deadline, after closing the connection.
    ///
    /// # Errors
    /// A [`Failure`] without secrets.
    async fn mint(&self, order: MintOrder) -> Result<Minted, Failure>;

    /// Revokes tokens. A token that the issuer does not know counts as revoked. Returns by the
    /// order's deadline.
    ///
    /// # Errors
    /// A [`Failure`] without secrets.
    async fn revoke(&self, order: RevokeOrder) -> Result<(), Failure>;
}

/// Finds what holds back the mint of a credential that this replica owns.
pub type WaitExplainer = Arc<dyn Fn(&CredentialId) -> Option<Blocked> + Send + Sync>;

/// Tests a refresh configuration.
#[async_trait]
pub trait Prober: Send + Sync + 'static {
    /// Checks that the token endpoint answers, and runs one mint if the strategy does not consume
    /// its material. Needs no ticket. Returns by the order's deadline.
    async fn probe(&self, order: MintOrder) -> Probed;

    /// Describes the first request of a mint, without secrets. Sends nothing.
    ///
    /// # Errors
    /// Why there is no request.
    async fn explain(&self, order: MintOrder) -> Result<String, Failure>;

    /// Exchanges the authorization code of a user's login, if the material contains one, and finds
    /// the `wanted` values. Needs no ticket, because no refresh uses the code.
    ///
    /// # Errors
    /// A [`Failure`] without secrets. The code may be used up.
    async fn finish_login(
        &self,
        order: MintOrder,
        wanted: &[ConnectionValue],
    ) -> Result<FinishedLogin, Failure>;

    /// Registers a new OAuth client (RFC 7591), if the issuer confirms that it no longer knows the
    /// one in `order`. Returns `None` if that client still exists.
    ///
    /// # Errors
    /// The problem in one sentence.
    async fn replace_client(
        &self,
        order: MintOrder,
        registration: Registration,
    ) -> Result<Option<NewClient>, String>;
}

/// The input for registering a new OAuth client at an issuer.
#[derive(Debug)]
pub struct Registration {
    /// The server whose metadata names the issuer.
    pub server: String,
    /// The issuer's identifier.
    pub issuer: String,
    /// The cluster's redirect URI.
    pub redirect_uri: String,
    /// The scopes of a login.
    pub scopes: Vec<String>,
}

/// A client that an issuer has just registered.
#[derive(Debug)]
pub struct NewClient {
    /// Its `client_id`.
    pub id: String,
    /// Its authentication method and its secret; `None` for a public client.
    pub authentication: Option<(String, Secret)>,
}

/// The result of [`Prober::finish_login`]; empty if the material has no code.
#[derive(Debug, Default)]
pub struct FinishedLogin {
    /// The material that replaces the code.
    pub material: BTreeMap<String, Secret>,
    /// Whether the material has the access token of the login in place of a refresh token.
    pub lacks_refresh_token: bool,
    /// The expiry of that access token, if it is known.
    pub ends_at: Option<CalendarMs>,
    /// The wanted values by setting, as the issuer sent them.
    pub connection: BTreeMap<String, Vec<String>>,
}

/// The clocks of this process.
pub trait Clock: Send + Sync + 'static {
    /// Reads all clocks.
    fn read(&self) -> Clocks;

    /// Reads only the time since boot, which each request needs several times.
    fn boot(&self) -> MonoMs {
        self.read().boot
    }
}

/// Responds to a *share*: a message that the gateway of another replica sends directly, outside of
/// the log, such as a report of a sandbox's API calls.
pub type ShareHandler = Box<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

/// The response of each other replica to a share; `None` if it gave none.
pub type ShareAnswers = BTreeMap<ReplicaId, Option<Vec<u8>>>;
