//! One replica of a cluster in memory, with the real `apply`.
//!
//! Tests can [delay](FakeCluster::hold) its entries, cut its contact to the leader, and lose
//! responses. Its clock follows tokio's, which a test may pause.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::apply::apply;
use evermint_core::audit::Origin;
use evermint_core::command::{
    Answer, AssignShards, Bootstrap, Command, CreateProvider, Proposal, RaiseFeatureLevel,
};
use evermint_core::id::{
    CredentialId, InstallationId, Name, Position, ProviderId, ProviderType, ReplicaId, RequestId,
    SessionId, ShardId, Workspace,
};
use evermint_core::invariant;
use evermint_core::port::{
    self, Clock as _, ProposeError, Proposer, StateUpdate, StateView, Touched,
};
use evermint_core::record::Key;
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs, millis};
use evermint_core::version::FEATURE_LEVEL;
use evermint_seal::{Kek, Keyring, generate_data_key};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::BroadcastStream;
use uuid::Uuid;

use crate::{DATA_KEY, TokioClock};

/// Number of changes that a slow reader may be behind before they are merged.
const CHANGES_MAX: usize = 64;

/// One replica of a cluster in memory. It implements all traits; cloning it is cheap.
#[derive(Clone)]
pub struct FakeCluster(Arc<Cluster>);

struct Cluster {
    inner: Mutex<Inner>,
    changes: broadcast::Sender<StateUpdate>,
    readers: broadcast::Sender<Vec<CredentialId>>,
    turned_away: broadcast::Sender<Arc<BTreeSet<CredentialId>>>,
    applied: watch::Sender<Position>,
    /// The number of calls that wait for entries to be applied or to reach other replicas.
    waiting: watch::Sender<usize>,
    clock: Arc<TokioClock>,
    keyring: Arc<Keyring>,
}

struct Inner {
    /// The committed state.
    committed: State,
    /// The part that this replica has applied.
    visible: Arc<State>,
    /// Committed entries that are not applied here, and since when.
    backlog: Option<(Instant, Vec<Key>)>,
    /// Whether other replicas know what this one knows.
    others_know: bool,
    contact: LeaderContact,
    faults: Vec<ProposeError>,
    log: Vec<Command>,
    /// Whether the responses to all proposals are lost.
    loses_answers: bool,
    /// Whether each command is checked against the invariants, which is slow for a large state.
    is_checked: bool,
    /// How far the cluster clock is ahead of real time.
    ahead: Duration,
}

/// Counts a call in [`Cluster::waiting`] until it is dropped.
struct WaitingCall<'c>(&'c watch::Sender<usize>);

impl<'c> WaitingCall<'c> {
    fn begin(cluster: &'c Cluster) -> Self {
        cluster.waiting.send_modify(|count| *count += 1);
        Self(&cluster.waiting)
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// The replica's contact with the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaderContact {
    Never,
    Connected,
    LostAt(Instant),
}

impl FakeCluster {
    /// Creates a bootstrapped cluster with a new keyring, whose replica 1 owns every shard. Like
    /// every new cluster, it has the newest feature level.
    pub fn new() -> Self {
        Self::at_level(FEATURE_LEVEL)
    }

    /// Like [`new`](Self::new), for tests of mixed versions.
    pub fn at_level(level: u32) -> Self {
        Self::bootstrap(
            level,
            Settings {
                shards: 4,
                ..Settings::default()
            },
            Arc::default(),
        )
    }

    /// Like [`new`](Self::new), for tests that run actors: it shares their clock, and checks the
    /// invariants after each command.
    pub fn checked(settings: Settings, clock: Arc<TokioClock>) -> Arc<Self> {
        Self::checked_at_level(FEATURE_LEVEL, settings, clock)
    }

    /// Like [`checked`](Self::checked), for tests of mixed versions.
    pub fn checked_at_level(level: u32, settings: Settings, clock: Arc<TokioClock>) -> Arc<Self> {
        let cluster = Self::bootstrap(level, settings, clock);
        cluster.lock().is_checked = true;
        Arc::new(cluster)
    }

    /// Stops checking the invariants after each command.
    pub fn stop_checking(&self) {
        self.lock().is_checked = false;
    }

    fn bootstrap(level: u32, settings: Settings, clock: Arc<TokioClock>) -> Self {
        let kek = Kek::generate().expect("the system gives random bytes");
        let wrapped = generate_data_key(&kek).expect("the system gives random bytes");
        let keyring = Arc::new(Keyring::new(kek));
        let cluster = Self(Arc::new(Cluster {
            inner: Mutex::new(Inner {
                committed: State::default(),
                visible: Arc::new(State::default()),
                backlog: None,
                others_know: true,
                contact: LeaderContact::Connected,
                faults: Vec::new(),
                log: Vec::new(),
                loses_answers: false,
                is_checked: false,
                ahead: Duration::ZERO,
            }),
            changes: broadcast::Sender::new(CHANGES_MAX),
            readers: broadcast::Sender::new(CHANGES_MAX),
            turned_away: broadcast::Sender::new(CHANGES_MAX),
            applied: watch::Sender::new(Position(0)),
            waiting: watch::Sender::new(0),
            clock,
            keyring,
        }));

        let shards = (0..settings.shards).map(ShardId);
        cluster.apply(Command::Bootstrap(Bootstrap {
            settings,
            data_key: DATA_KEY,
            wrapped,
            installation: InstallationId(1),
            peer_address: "127.0.0.1:1".to_owned(),
            api_address: "http://127.0.0.1:2".to_owned(),
        }));
        cluster.apply(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }));
        cluster.assign_all(shards, cluster.identity().1);
        cluster
    }

    /// Assigns `shards` to this replica in the session `session`.
    pub fn assign_all(&self, shards: impl IntoIterator<Item = ShardId>, session: SessionId) {
        let based_on = self.lock().committed.meta.placement_version;
        self.apply(Command::AssignShards(AssignShards {
            based_on,
            moves: shards
                .into_iter()
                .map(|shard| (shard, self.identity().0, session))
                .collect(),
        }));
    }

    /// Creates a provider without credentials.
    pub fn provider(&self, id: u128, name: &str) -> ProviderId {
        self.apply(Command::CreateProvider(CreateProvider {
            id: ProviderId(id),
            workspace: Workspace::default_workspace(),
            name: Name::new(name).expect("a name"),
            kind: ProviderType::new("generic").expect("a type"),
            config: BTreeMap::new(),
            credentials: BTreeMap::new(),
            refreshes: Default::default(),
        }));
        ProviderId(id)
    }

    /// Reports that any record may have changed, as a replica does after a jump of the cluster
    /// clock.
    pub fn touch_everything(&self) {
        let (state, touched) = (self.state(), Touched::Everything);
        // There may be no receiver.
        let _ = self.0.changes.send(StateUpdate { state, touched });
    }

    /// Waits until the state satisfies `holds`; also checks the present one.
    pub async fn until<T>(&self, what: &str, holds: impl Fn(&State) -> Option<T>) -> T {
        let mut applied = self.0.applied.subscribe();
        let wait = async {
            loop {
                applied.borrow_and_update();
                if let Some(found) = holds(&self.lock().committed) {
                    return found;
                }
                applied.changed().await.expect("the cluster is running");
            }
        };
        match tokio::time::timeout(Duration::from_secs(86_400), wait).await {
            Ok(found) => found,
            Err(_) => panic!("not within a day: {what}"),
        }
    }

    /// The keyring for the secrets of this cluster.
    pub fn keyring(&self) -> &Arc<Keyring> {
        &self.0.keyring
    }

    /// The committed state, which this replica may not have applied yet.
    pub fn committed(&self) -> State {
        self.lock().committed.clone()
    }

    /// Every command that was committed, in order.
    pub fn log(&self) -> Vec<Command> {
        self.lock().log.clone()
    }

    /// From now on, entries do not reach this replica, although it has contact to the leader.
    pub fn hold(&self) {
        let start = || (Instant::now(), Vec::new());
        self.lock().backlog.get_or_insert_with(start);
    }

    /// Returns as soon as `count` calls wait for entries that are [held](Self::hold), or that the
    /// [other replicas](Self::others_know) do not know yet.
    pub async fn until_calls_wait(&self, count: usize) {
        let mut waiting = self.0.waiting.subscribe();
        let enough = waiting.wait_for(|waiting| *waiting >= count);
        let arrived = tokio::time::timeout(Duration::from_secs(60), enough).await;
        assert!(arrived.is_ok(), "fewer than {count} calls wait");
    }

    /// Delivers entries again, including the delayed ones.
    pub fn release(&self) {
        let mut inner = self.lock();
        if let Some((_, keys)) = inner.backlog.take() {
            self.publish(&mut inner, keys);
        }
    }

    /// Sets whether other replicas know what this one knows.
    pub fn others_know(&self, known: bool) {
        self.lock().others_know = known;
    }

    /// From now on, this replica has no contact to the leader: its staleness grows, and it can
    /// neither propose nor read consistently.
    pub fn cut_off(&self) {
        self.lock().contact = LeaderContact::LostAt(Instant::now());
    }

    /// Simulates a replica without any contact to a leader since its start.
    pub fn never_connected(&self) {
        self.lock().contact = LeaderContact::Never;
    }

    /// Restores the contact to the leader, and its responses.
    pub fn reconnect(&self) {
        let mut inner = self.lock();
        inner.contact = LeaderContact::Connected;
        inner.loses_answers = false;
    }

    /// From now on, proposals take effect, but their responses are lost.
    pub fn lose_answers(&self) {
        let mut inner = self.lock();
        inner.contact = LeaderContact::Connected;
        inner.loses_answers = true;
    }

    /// Makes the next proposal fail with this error; an [unknown](ProposeError::Unknown) one still
    /// takes effect.
    pub fn fail_next(&self, error: ProposeError) {
        self.lock().faults.push(error);
    }

    /// Sets all clocks ahead.
    pub fn push_clock(&self, by: Duration) {
        self.0.clock.set_wall_ahead(millis(by));
    }

    /// Sets the cluster clock ahead of real time, as wrong wall clocks may.
    pub fn push_cluster_clock(&self, by: Duration) {
        self.lock().ahead += by;
    }

    /// Commits a command directly, without the ports.
    pub fn apply(&self, command: Command) -> Answer {
        self.apply_for(None, command)
    }

    fn apply_for(&self, by: Option<Origin>, command: Command) -> Answer {
        let at = self.now();
        let mut inner = self.lock();
        self.commit(&mut inner, by, command, at)
    }

    fn commit(
        &self,
        inner: &mut Inner,
        by: Option<Origin>,
        command: Command,
        at: UnixMs,
    ) -> Answer {
        inner.log.push(command.clone());
        let proposal = Proposal {
            by,
            request: RequestId(Uuid::new_v4().as_u128()),
            command,
        };

        let before = inner.is_checked.then(|| inner.committed.clone());
        let (answer, keys) = apply(&mut inner.committed, &proposal, at);
        if let Some(before) = before {
            invariant::check_step(&before, &inner.committed).expect("apply keeps the promises");
        }

        match &mut inner.backlog {
            Some((_, backlog)) => backlog.extend(keys),
            None => self.publish(inner, keys),
        }
        answer
    }

    fn publish(&self, inner: &mut Inner, keys: Vec<Key>) {
        let state = Arc::new(inner.committed.clone());
        let data_keys = state.data_keys.iter().map(|(id, key)| (*id, key.as_ref()));
        self.0.keyring.load(data_keys).expect("the KEK is the same");
        let position = state.meta.position;
        inner.visible = Arc::clone(&state);
        let change = StateUpdate {
            state,
            touched: Touched::Keys(keys),
        };
        // There may be no receiver.
        let _ = self.0.changes.send(change);
        self.0.applied.send_replace(position);
    }

    fn is_connected(&self) -> bool {
        self.lock().contact == LeaderContact::Connected
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for FakeCluster {
    fn default() -> Self {
        Self::new()
    }
}

#[async_trait]
impl Proposer for FakeCluster {
    async fn propose_for(
        &self,
        by: Option<Origin>,
        command: Command,
    ) -> Result<Answer, ProposeError> {
        // A real proposal never completes without letting other tasks run.
        tokio::task::yield_now().await;
        if !self.is_connected() {
            return Err(ProposeError::Unavailable("no leader".to_owned()));
        }
        let lost = self
            .lock()
            .loses_answers
            .then(|| ProposeError::Unknown("the response was lost".to_owned()));
        let fault = self.lock().faults.pop().or(lost);
        match fault {
            Some(error @ ProposeError::Unavailable(_)) => Err(error),
            Some(error @ ProposeError::Unknown(_)) => {
                self.apply_for(by, command);
                Err(error)
            }
            None => Ok(self.apply_for(by, command)),
        }
    }
}

#[async_trait]
impl StateView for FakeCluster {
    fn state(&self) -> Arc<State> {
        Arc::clone(&self.lock().visible)
    }

    fn changes(&self) -> BoxStream<'static, StateUpdate> {
        let cluster = self.clone();
        BroadcastStream::new(self.0.changes.subscribe())
            .map(move |change| {
                change.unwrap_or_else(|_| StateUpdate {
                    state: cluster.state(),
                    touched: Touched::Everything,
                })
            })
            .boxed()
    }

    fn announce_reader(&self, credential: &CredentialId) {
        // Nobody may be listening.
        let _ = self.0.readers.send(vec![credential.clone()]);
    }

    fn turn_away_readers(&self, credential: &CredentialId) {
        let credentials = BTreeSet::from([credential.clone()]);
        drop(self.0.turned_away.send(Arc::new(credentials)));
    }

    fn turned_away(&self) -> BoxStream<'static, Arc<BTreeSet<CredentialId>>> {
        BroadcastStream::new(self.0.turned_away.subscribe())
            .map(Result::unwrap_or_default)
            .boxed()
    }

    fn announced_readers(&self) -> BoxStream<'static, Vec<CredentialId>> {
        BroadcastStream::new(self.0.readers.subscribe())
            .map(Result::unwrap_or_default)
            .boxed()
    }

    async fn reached(&self, position: Position, bound: Duration) -> bool {
        let mut applied = self.0.applied.subscribe();
        let _waiting = (*applied.borrow() < position).then(|| WaitingCall::begin(&self.0));
        let reached = applied.wait_for(|applied| *applied >= position);
        matches!(tokio::time::timeout(bound, reached).await, Ok(Ok(_)))
    }

    async fn read_index(&self) -> Result<Position, ProposeError> {
        if !self.is_connected() {
            return Err(ProposeError::Unavailable("no leader".to_owned()));
        }
        Ok(self.lock().committed.meta.position)
    }

    fn staleness(&self) -> Option<Duration> {
        let inner = self.lock();
        match inner.contact {
            LeaderContact::Never => None,
            LeaderContact::Connected => {
                let held = inner.backlog.as_ref();
                Some(held.map_or(Duration::ZERO, |(since, _)| since.elapsed()))
            }
            LeaderContact::LostAt(since) => Some(since.elapsed()),
        }
    }

    fn stable_position(&self) -> Position {
        let inner = self.lock();
        if inner.others_know {
            inner.visible.meta.position
        } else {
            Position(0)
        }
    }

    async fn wait_until_stable(&self, position: Position, bound: Duration) -> bool {
        let _waiting = (self.stable_position() < position).then(|| WaitingCall::begin(&self.0));
        let until = Instant::now() + bound;
        while self.stable_position() < position && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.stable_position() >= position
    }

    fn without_leader(&self) -> Duration {
        match self.lock().contact {
            LeaderContact::Connected | LeaderContact::Never => Duration::ZERO,
            LeaderContact::LostAt(since) => since.elapsed(),
        }
    }

    fn leader_contact(&self) -> port::LeaderContact {
        if self.is_connected() {
            port::LeaderContact::Current
        } else {
            port::LeaderContact::Lost
        }
    }

    fn is_behind(&self) -> bool {
        self.is_connected() && self.staleness() >= Some(evermint_protocol::progress::STALL)
    }

    fn contact_duration(&self) -> Duration {
        Duration::MAX
    }

    fn now(&self) -> UnixMs {
        let ahead = self.lock().ahead;
        self.wall().to_cluster_time(ahead)
    }

    fn wall(&self) -> CalendarMs {
        self.0.clock.read().date()
    }

    fn identity(&self) -> (ReplicaId, SessionId) {
        (ReplicaId(1), SessionId(77))
    }
}
