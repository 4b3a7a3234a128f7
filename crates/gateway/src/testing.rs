//! Fakes of the traits in `ports`, for tests of this crate and others: a cluster in memory with the real
//! `apply`.
//!
//! A [`FakeCluster`] is one replica of a cluster whose leader never fails. Tests can
//! [delay](FakeCluster::hold) its entries, cut its contact to the leader, and lose answers. Its clock follows
//! tokio's, which a test may pause.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::apply::apply;
use evermint_core::audit::Origin;
use evermint_core::command::{
    Answer, AssignShards, Bootstrap, ChooseVoters, Command, CommitMint, Done, FailMint,
    GrantTicket, Outcome, Proposal, RemoveReplica, ReplaceClusterCa, RotateCredential,
};
use evermint_core::credential::{Reason, RefreshConfig};
use evermint_core::field::FieldError;
use evermint_core::id::{
    CredentialId, InstallationId, Position, ReplicaId, RequestId, SessionId, TicketId, Workspace,
};
use evermint_core::mint::{Failure, FailureClass, MintOrder, Minted, Probed, SealedMint};
use evermint_core::port::{
    Change, FinishedLogin, Prober, ProposeError, Proposer, StateView, Touched,
};
use evermint_core::port::{NewClient, Registration};
use evermint_core::profile::login::ConnectionValue;
use evermint_core::record::Key;
use evermint_core::secret::{DataKeyId, Sealed, Secret};
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;
use evermint_protocol::voters::VoterHealth;
use evermint_seal::{Context, Kek, Keyring, generate_data_key};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::BroadcastStream;
use uuid::Uuid;

use crate::ports::{
    BackupPieces, ClusterControl, ControlError, MemberRole, MemberStatus, Ports, RaftStatus,
    RefreshPolicy, StoredResponses, Web,
};

/// The cluster clock when a [`FakeCluster`] starts.
pub const START: UnixMs = UnixMs(1_800_000_000_000);

/// Number of changes that a slow reader may be behind before they are merged.
const CHANGES_MAX: usize = 64;

/// One replica of a cluster in memory. It implements all traits; cloning it is cheap.
#[derive(Clone)]
pub struct FakeCluster(Arc<Cluster>);

struct Cluster {
    inner: Mutex<Inner>,
    changes: broadcast::Sender<Change>,
    applied: watch::Sender<Position>,
    started: Instant,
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
    skipped: Duration,
    /// How far the cluster clock is ahead of real time.
    ahead: Duration,
}

/// The replica's contact with the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaderContact {
    Never,
    Connected,
    LostAt(Instant),
}

impl FakeCluster {
    /// Creates a bootstrapped cluster with a new keyring, whose replica 1 owns every shard.
    pub fn new() -> Self {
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
                skipped: Duration::ZERO,
                ahead: Duration::ZERO,
            }),
            changes: broadcast::Sender::new(CHANGES_MAX),
            applied: watch::Sender::new(Position(0)),
            started: Instant::now(),
            keyring,
        }));
        let settings = Settings {
            shards: 4,
            ..Settings::default()
        };
        cluster.apply(Command::Bootstrap(Bootstrap {
            settings,
            data_key: DataKeyId(1),
            wrapped,
            installation: InstallationId(1),
            peer_address: "127.0.0.1:1".to_owned(),
            api_address: "http://127.0.0.1:2".to_owned(),
        }));
        let session = cluster.identity().1;
        cluster.apply(Command::AssignShards(AssignShards {
            based_on: 0,
            moves: (0..4)
                .map(|shard| (evermint_core::id::ShardId(shard), ReplicaId(1), session))
                .collect(),
        }));
        cluster
    }

    /// Returns all ports, with [`AllowAll`] as policy.
    pub fn ports(&self) -> Ports {
        self.ports_with(Arc::new(AllowAll))
    }

    /// Returns all ports, with the given policy.
    pub fn ports_with(&self, policy: Arc<dyn RefreshPolicy>) -> Ports {
        Ports {
            proposer: Arc::new(self.clone()),
            view: Arc::new(self.clone()),
            keyring: Arc::clone(&self.0.keyring),
            catalog: Arc::new(evermint_profiles::catalog()),
            policy,
            prober: Arc::new(self.clone()),
            control: Arc::new(self.clone()),
            responses: Arc::new(self.clone()),
            web: Arc::new(self.clone()),
            metrics: crate::Metrics::default(),
            audit_export: None,
            http_networks: Vec::new(),
            program_environment: |program| {
                [("SECRET".to_owned(), program.secret.to_owned())].into()
            },
        }
    }

    /// The keyring of its ports.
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

    /// From now on, this replica has no contact to the leader: its staleness grows, and it can neither
    /// propose nor read consistently.
    pub fn cut_off(&self) {
        self.lock().contact = LeaderContact::LostAt(Instant::now());
    }

    /// Simulates a replica without any contact to a leader since its start.
    pub fn never_connected(&self) {
        self.lock().contact = LeaderContact::Never;
    }

    /// Restores the contact to the leader.
    pub fn reconnect(&self) {
        self.lock().contact = LeaderContact::Connected;
    }

    /// Makes the next proposal fail with this error; an [unknown](ProposeError::Unknown) one still takes
    /// effect.
    pub fn fail_next(&self, error: ProposeError) {
        self.lock().faults.push(error);
    }

    /// Sets all clocks ahead.
    pub fn push_clock(&self, by: Duration) {
        self.lock().skipped += by;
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

    /// Mints a credential: grants a ticket, and commits `token` as the value of every output. Returns the
    /// answer to the commit.
    ///
    /// # Panics
    /// If the credential has no refresh or an open ticket: the test is wrong.
    pub fn mint(&self, credential: &CredentialId, token: &str, lifetime: Duration) -> Answer {
        let ticket = self.grant(credential);
        let state = self.state();
        let refresh = state.credentials[credential].refresh.as_ref();
        let outputs = refresh.iter().flat_map(|r| r.config.outputs.values());
        let outputs = outputs.chain([&credential.key]).map(|key| {
            let context = Context::value(credential, key);
            let sealed = self.0.keyring.seal(&context, &Secret::from(token));
            (key.clone(), sealed.expect("the data key is loaded"))
        });
        self.apply(Command::CommitMint(CommitMint {
            credential: credential.clone(),
            ticket,
            mint: SealedMint {
                outputs: outputs.collect(),
                lifetime_ms: Some(evermint_core::time::millis(lifetime)),
                new_material: BTreeMap::new(),
                material_lifetimes_ms: BTreeMap::new(),
                spent: None,
                unused: None,
                excess: None,
                settings: Default::default(),
                granted: None,
            },
        }))
    }

    /// Grants a ticket, and commits a failure.
    ///
    /// # Panics
    /// As [`mint`](Self::mint).
    pub fn fail(&self, credential: &CredentialId, failure: Failure) -> Answer {
        let ticket = self.grant(credential);
        self.apply(Command::FailMint(FailMint {
            credential: credential.clone(),
            ticket,
            failure,
        }))
    }

    /// Grants a ticket; if the credential is not due, rotates it first, as an operator does.
    ///
    /// # Panics
    /// As [`mint`](Self::mint).
    pub fn grant(&self, id: &CredentialId) -> TicketId {
        let due = self.committed().credentials[id].due();
        if due.is_some_and(|(at, _)| at > self.now()) {
            self.apply(Command::RotateCredential(RotateCredential {
                credential: id.clone(),
            }));
        }
        let state = self.committed();
        let credential = &state.credentials[id];
        let next = credential.next_mint().map(|(refresh, ..)| refresh);
        let refresh = next
            .or(credential.refresh.as_ref())
            .expect("it has a refresh");
        let ticket = TicketId(Uuid::new_v4().as_u128());
        let owner = &state.shards[&credential.shard];
        let answer = self.apply(Command::GrantTicket(GrantTicket {
            credential: id.clone(),
            ticket,
            owner: owner.replica,
            session: owner.session,
            shard_epoch: owner.epoch,
            epoch: refresh.epoch,
            expected_generation: credential.generation,
            expected_attempt: credential.attempt,
            reason: Reason::Due,
            budget_ms: 0,
            derived: None,
        }));
        assert!(
            matches!(answer.outcome, Ok(Done::Granted { .. })),
            "{:?}",
            answer.outcome
        );
        ticket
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
        let (answer, keys) = apply(&mut inner.committed, &proposal, at);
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
        let change = Change {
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
        if !self.is_connected() {
            return Err(ProposeError::Unavailable("cut off".to_owned()));
        }
        let fault = self.lock().faults.pop();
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

    fn changes(&self) -> BoxStream<'static, Change> {
        let cluster = self.clone();
        BroadcastStream::new(self.0.changes.subscribe())
            .map(move |change| {
                change.unwrap_or_else(|_| Change {
                    state: cluster.state(),
                    touched: Touched::Everything,
                })
            })
            .boxed()
    }

    async fn reached(&self, position: Position, bound: Duration) -> bool {
        let mut applied = self.0.applied.subscribe();
        let reached = applied.wait_for(|applied| *applied >= position);
        matches!(tokio::time::timeout(bound, reached).await, Ok(Ok(_)))
    }

    async fn read_index(&self) -> Result<Position, ProposeError> {
        if !self.is_connected() {
            return Err(ProposeError::Unavailable("cut off".to_owned()));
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

    fn settled(&self) -> Position {
        let inner = self.lock();
        match inner.others_know {
            true => inner.visible.meta.position,
            false => Position(0),
        }
    }

    async fn settle(&self, position: Position, bound: Duration) -> bool {
        let until = Instant::now() + bound;
        while self.settled() < position && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.settled() >= position
    }

    fn without_leader(&self) -> Duration {
        match self.lock().contact {
            LeaderContact::Connected | LeaderContact::Never => Duration::ZERO,
            LeaderContact::LostAt(since) => since.elapsed(),
        }
    }

    fn is_behind(&self) -> bool {
        self.is_connected() && self.staleness() >= Some(evermint_protocol::progress::STALL)
    }

    fn contact_duration(&self) -> Duration {
        match self.lock().contact {
            LeaderContact::Connected => self.0.started.elapsed(),
            LeaderContact::Never | LeaderContact::LostAt(_) => Duration::ZERO,
        }
    }

    fn now(&self) -> UnixMs {
        let ahead = self.lock().ahead;
        self.wall() + ahead
    }

    fn wall(&self) -> UnixMs {
        let skipped = self.lock().skipped;
        START + self.0.started.elapsed() + skipped
    }

    fn identity(&self) -> (ReplicaId, SessionId) {
        (ReplicaId(1), SessionId(7))
    }
}

/// An issuer that grants every scope, unless the `client_secret` is "wrong". Its authorization codes begin
/// with `code:`.
#[async_trait]
impl Prober for FakeCluster {
    async fn probe(&self, order: MintOrder) -> Probed {
        let secret = order.secrets.get("client_secret");
        let mint = if secret.is_some_and(|s| s.expose() == b"wrong") {
            Err(Failure {
                class: FailureClass::ConfigRefused,
                cause: "the issuer answered invalid_client".to_owned(),
                remedy: "check the client secret".to_owned(),
                kind: Default::default(),
                retry_after_ms: None,
            })
        } else {
            Ok(Minted {
                token: Secret::from("a token to throw away"),
                extra_outputs: BTreeMap::new(),
                lifetime: Some(Duration::from_secs(3600)),
                new_material: BTreeMap::new(),
                material_lifetimes: BTreeMap::new(),
                scopes: Some(order.config.scopes.clone()),
                excess: None,
                settings: Default::default(),
                account: None,
            })
        };
        Probed {
            endpoint: Some(Ok("answers (HTTP 405)".to_owned())),
            mint: (!order.config.strategy.consumes_material()).then_some(mint),
        }
    }

    async fn explain(&self, order: MintOrder) -> Result<String, Failure> {
        Ok(format!("POST {}", order.config.token_url))
    }

    async fn replace_client(
        &self,
        _: MintOrder,
        _: Registration,
    ) -> Result<Option<NewClient>, String> {
        Ok(Some(NewClient {
            id: "registered-again".to_owned(),
            authentication: None,
        }))
    }

    async fn finish_login(
        &self,
        order: MintOrder,
        _: &[ConnectionValue],
    ) -> Result<FinishedLogin, Failure> {
        let refresh_token = match order.secrets.get("refresh_token").map(Secret::expose) {
            Some(b"code:good") => Secret::from("of-the-login"),
            Some(b"code:expired") => {
                return Err(Failure {
                    class: FailureClass::GrantRefused,
                    cause: "the issuer answered invalid_grant".to_owned(),
                    remedy: "log in again".to_owned(),
                    kind: Default::default(),
                    retry_after_ms: None,
                });
            }
            _ => return Ok(FinishedLogin::default()),
        };
        Ok(FinishedLogin {
            material: BTreeMap::from([("refresh_token".to_owned(), refresh_token)]),
            ..FinishedLogin::default()
        })
    }
}

/// One stored response for each credential with the key `UNREAD`.
impl StoredResponses for FakeCluster {
    fn response(&self, credential: &CredentialId) -> Option<(TicketId, Sealed)> {
        let ticket = TicketId(9);
        let body = Secret::from("{\"token\": \"new\"}");
        let sealed = self.0.keyring.seal(&Context::journal(ticket), &body).ok()?;
        (credential.key.as_str() == "UNREAD").then_some((ticket, sealed))
    }
}

/// An HTTP client that finds nothing.
#[async_trait]
impl Web for FakeCluster {
    async fn get(&self, url: &str) -> Result<Vec<u8>, String> {
        Err(format!("nothing is at {url}"))
    }
}

#[async_trait]
impl ClusterControl for FakeCluster {
    fn backup(&self, state: Arc<State>) -> Result<BackupPieces, String> {
        let records = state.records().map(|(_, bytes)| Ok(bytes));
        Ok(Box::new(records.collect::<Vec<_>>().into_iter()))
    }

    fn status(&self) -> RaftStatus {
        let (replica, session) = self.identity();
        let applied = self.state().meta.position.0;
        let own = MemberStatus {
            session: Some(session),
            lag: Some(0),
            last_contact: Some(Duration::ZERO),
            applied: Some(Position(applied)),
            purged: Some(self.state().meta.destroyed),
            keks: self.0.keyring.kek_names(),
            clock_ahead_ms: Some(0),
            health: Some(VoterHealth::Stable),
            last_backup: None,
            backup_problem: String::new(),
            impairment: None,
        };
        RaftStatus {
            role: MemberRole::Leader,
            term: 3,
            leader: Some(replica),
            voters: BTreeSet::from([replica]),
            tolerated_failures: Some(0),
            last_log_index: applied,
            applied_index: applied,
            snapshot_index: 0,
            peers: BTreeMap::from([(replica, own)]),
        }
    }

    async fn remove_replica(
        &self,
        by: Option<Origin>,
        replica: ReplicaId,
    ) -> Result<bool, ControlError> {
        if replica == self.identity().0 {
            return Err(ControlError::Refused(
                "the last voter cannot be removed".to_owned(),
            ));
        }
        let outcome: Outcome = self
            .propose_for(by, Command::RemoveReplica(RemoveReplica { replica }))
            .await?
            .outcome;
        Ok(outcome == Ok(Done::Changed(true)))
    }

    async fn choose_voters(
        &self,
        by: Option<Origin>,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), ControlError> {
        let chosen = self.propose_for(by, Command::ChooseVoters(ChooseVoters { voters }));
        let outcome: Outcome = chosen.await?.outcome;
        outcome
            .map(drop)
            .map_err(|e| ControlError::Refused(e.to_string()))
    }

    async fn replace_authority(&self, by: Option<Origin>) -> Result<(), ControlError> {
        let replace = Command::ReplaceClusterCa(ReplaceClusterCa {
            certificate: vec![2],
            key: Sealed {
                key: DataKeyId(1),
                nonce: [0; 12],
                ciphertext: vec![2],
            },
        });
        let outcome: Outcome = self.propose_for(by, replace).await?.outcome;
        outcome
            .map(drop)
            .map_err(|e| ControlError::Refused(e.to_string()))
    }
}

/// A policy without problems, which knows the usual secrets.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllowAll;

impl RefreshPolicy for AllowAll {
    fn is_secret(&self, _: Strategy, material: &str) -> bool {
        matches!(material, "client_secret" | "refresh_token" | "private_key")
    }

    fn takes(&self, _: Strategy, _: &str) -> bool {
        true
    }

    fn check(
        &self,
        _: Option<&Workspace>,
        _: &RefreshConfig,
        _: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError> {
        Vec::new()
    }
}

/// A policy with the usual requirements: `client_id` and the secret of each strategy, and a token endpoint
/// with https or on loopback.
#[derive(Clone, Copy, Debug, Default)]
pub struct WantMaterial;

impl RefreshPolicy for WantMaterial {
    fn is_secret(&self, strategy: Strategy, material: &str) -> bool {
        AllowAll.is_secret(strategy, material)
    }

    fn takes(&self, _: Strategy, material: &str) -> bool {
        matches!(
            material,
            "client_id" | "client_secret" | "refresh_token" | "client_email" | "private_key"
        )
    }

    fn check(
        &self,
        _: Option<&Workspace>,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError> {
        let (public, secret) = match config.strategy {
            Strategy::OAuth2RefreshToken => ("client_id", "refresh_token"),
            Strategy::GoogleServiceAccountJwt => ("client_email", "private_key"),
            _ => ("client_id", "client_secret"),
        };
        let mut problems = Vec::new();
        let url = &config.token_url;
        if !url.starts_with("https://") && !url.starts_with("http://127.0.0.1") {
            problems.push(FieldError::new("token_url", "must be an https URL"));
        }
        let missing = [
            (public, config.material.contains_key(public)),
            (secret, secrets.contains_key(secret)),
        ];
        for (name, there) in missing {
            if !there {
                let problem = format!("is needed by {}", config.strategy);
                problems.push(FieldError::new(name, problem));
            }
        }
        problems
    }
}
