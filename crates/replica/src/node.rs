//! [`Node`], the handle of one running replica.
//!
//! It opens the data directory, joins or bootstraps a cluster, and starts Raft and the background
//! tasks. Other crates use it through the traits [`Proposer`] and [`StateView`].

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::audit::Origin;
use evermint_core::command::{Answer, ChooseVoters, Command, Done, Kind, Refusal, RemoveReplica};
use evermint_core::id::{CredentialId, Position, ReplicaId, SessionId, TicketId};
use evermint_core::port::{
    LeaderContact, ProposeError, Proposer, StateUpdate, StateView, WaitExplainer,
};
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_core::version::Feature;
use evermint_protocol::progress::Impairment;
use evermint_runtime::lock;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::config::{CACHE_BYTES, Config};
use crate::error::Error;
use crate::local::{Local, raise};
use crate::membership::succession::{self, Succession};
use crate::membership::survey::{START_TIMEOUT, Survey};
use crate::membership::{
    callers, certificates, drain, join, members, own_address, progress, readiness, refused_audit,
    rejoin, upgrade,
};
use crate::metrics::Metrics;
use crate::network::appends::Network;
use crate::network::leases::LeaseBook;
use crate::network::peer_status::{BackupStatus, PeerStatus};
use crate::network::peers::PeerClients;
use crate::network::security::{ClusterDate, Security};
use crate::network::server::ServerState;
use crate::network::transport::Listener;
use crate::network::{heartbeat, readers, search, server, stable_position};
use crate::raft::instance::{self, Raft};
use crate::raft::{leader_tasks, leadership, propose};
use crate::status;
use crate::status::Status;
use crate::storage::disk::DataDir;
use crate::storage::format::IDENTITY;
use crate::storage::identity::DiskIdentity;
use crate::storage::trust::DiskTrust;
use crate::storage::{disk, log_purge};
use crate::time::clock::SharedClock;
use crate::time::correction;

/// How long a stopping replica waits for unfinished work.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running replica. Clones share it. Dropping the last one stops it like a crash;
/// [`shutdown`](Self::shutdown) stops it gracefully.
#[derive(Clone)]
pub struct Node(Arc<NodeInner>);

struct NodeInner {
    local: Arc<Local>,
    identity: DiskIdentity,
    data_dir: PathBuf,
    metrics: Metrics,
    listen: SocketAddr,
    peer_address: String,
    security: Security,
    tasks: TaskTracker,
    /// Completes when the store's files are closed. The first shutdown takes it.
    closed: std::sync::Mutex<Option<BoxFuture<'static, ()>>>,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl Node {
    /// Whether no replica has used this data directory yet.
    pub fn is_new(data_dir: &Path) -> bool {
        !data_dir.join(IDENTITY).exists()
    }

    /// Starts a replica: continues with its data directory, or starts or joins a cluster. Returns
    /// when it is a member; it may still be catching up. Waits for its peers without a time limit.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::InUse`], [`Error::WrongKek`], [`Error::Newer`],
    /// [`Error::Damaged`] and [`Error::Io`] prevent the start.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, Error>> {
        // Without the box, each crate that calls this would compile the whole replica again.
        Box::pin(Self::try_start(config))
    }

    async fn try_start(config: Config) -> Result<Self, Error> {
        config.validate()?;
        succession::refuse_stopped(&config.data_dir)?;

        let clock = SharedClock::new(config.clock.clone());
        let disk = DataDir::open(&config.data_dir, CACHE_BYTES, clock.clone()).await?;
        if disk.log.reader.last().is_some() {
            clock.note_restart();
        }

        let cluster_date = ClusterDate::new(clock.clone(), disk.machine.views.clone());
        let security = Security::new(&config, &disk.identity, cluster_date)?;
        let (incoming, listen) = Listener::bind(config.listen)?;
        let peer_address = config
            .peer_address
            .clone()
            .unwrap_or_else(|| listen.to_string());

        // Listen first, because replicas that bootstrap together have to find each other before any
        // is a member.
        let stop = CancellationToken::new();
        let stop_on_drop = stop.clone().drop_guard();
        let tasks = TaskTracker::new();
        let state = ServerState::new(
            disk.identity.installation,
            peer_address.clone(),
            &config,
            disk.identity.member,
            security.clone(),
            stop.clone(),
        );
        tasks.spawn(server::serve(incoming, state.clone(), stop.clone()));

        // Continue as the stored member, or else join or bootstrap a cluster.
        let peers = PeerClients::new(security.clone(), Arc::clone(&config.keyring));
        let mut identity = disk.identity;
        let views = disk.machine.views.clone();
        let built_in = security.built_in();
        let is_known = built_in.is_none_or(|built_in| built_in.has_certificate(&views.state()));
        let me = match identity.member {
            Some(me) if is_known || identity.is_first_replica() => me,
            _ => {
                if config.peers.is_empty() && config.expect().is_none() {
                    let problem = "this replica is in no cluster: start a new one with \
                                   `evermint cluster init`, or join one with --peers";
                    return Err(Error::Config(problem.to_owned()));
                }
                let joiner = join::Joiner {
                    config: &config,
                    peers: &peers,
                    identity: &identity,
                    peer_address: &peer_address,
                };
                let me = join::join_or_bootstrap(joiner).await?;
                identity.member = Some(me);
                identity.store(&config.data_dir)?;
                let _ = state.member.set(me);
                tracing::info!(replica = %me.replica, "joined a cluster");
                me
            }
        };

        let succession = Arc::new(Succession::new(me, &config.data_dir, &disk, clock.clone()));
        state.succession.get_or_init(|| Arc::clone(&succession));
        if let Some(built_in) = built_in {
            built_in.set_member(me, &views.state())?;
        }
        peers.set_member(me);
        let peer_status = PeerStatus::new(
            me,
            peer_address.clone(),
            clock.clone(),
            views.clone(),
            &config.timing,
        );
        let peer_status = Arc::new(peer_status);
        let leases = Arc::new(LeaseBook::new(clock.clone(), views.clone()));

        // Before Raft starts, compare histories with the peers: this disk may have been restored
        // from an older snapshot.
        let trust = DiskTrust::new(&config.data_dir, &disk)?;
        let survey = Survey {
            me,
            timeout: START_TIMEOUT,
            peers: &peers,
            peer_status: &peer_status,
            trust: &trust,
        };
        let mut configured = config.peers.clone();
        configured.retain(|address| *address != peer_address);
        let voters = members::voters(&disk.machine.membership);
        rejoin::before_start(&survey, &succession, &views.state(), &voters, &configured).await?;
        own_address::check_move(&survey, &views.state(), &peer_address).await?;

        let network = Network {
            views: views.clone(),
            progress: Arc::default(),
            leases: leases.clone(),
            peers: peers.clone(),
            peer_status: peer_status.clone(),
            disk: disk.log.activity.clone(),
            disk_timeout: config.timing.election_timeout_min,
            retry: config.timing.heartbeat,
            snapshot_deadline: config.timing.snapshot,
        };
        let progress = Arc::clone(&network.progress);
        let raft_config = Arc::new(instance::config(&config.timing, trust.is_complete())?);
        let (metrics, closed) = (disk.log.metrics.clone(), disk.hold.released());
        drop(disk.hold);
        let purged = log_purge::Purged {
            cache: disk.log.reader.cache.clone(),
            queue: disk.log.queue.clone(),
            checkpoint: disk.machine.checkpoint.clone(),
            rewrites: disk.machine.rewrites.clone(),
            dir: config.data_dir.clone(),
        };

        let raft = Raft::new(me.replica.0, raft_config, network, disk.log, disk.machine)
            .await
            .map_err(|e| Error::Stopped(e.to_string()))?;
        progress.get_or_init(|| raft.metrics());

        let local = Local::new(
            me,
            raft,
            (views, trust),
            clock,
            peers,
            (peer_status, leases),
            &config,
        );
        let local = Arc::new(local);
        let node = Self(Arc::new(NodeInner {
            local: local.clone(),
            identity,
            data_dir: config.data_dir.clone(),
            metrics,
            listen,
            peer_address,
            security: security.clone(),
            tasks,
            closed: std::sync::Mutex::new(Some(Box::pin(closed))),
            stop,
            _stop_on_drop: stop_on_drop,
        }));

        let stopping = stop_raft(local.raft.clone(), node.0.stop.clone());
        node.0.tasks.spawn(stopping);
        let taken = state.local.set(local.clone());
        debug_assert!(taken.is_ok(), "set once");

        let address = node.0.peer_address.clone();
        node.spawn("history check", move |local| {
            rejoin::run(
                local,
                succession.clone(),
                address.clone(),
                configured.clone(),
            )
        });
        node.spawn("progress check", progress::run);

        join::bootstrap_if_first(&local, &config, &identity, &node.0.peer_address).await?;
        if let Security::BuiltIn(built_in) = security {
            if identity.is_first_replica() {
                certificates::create_ca(&built_in, &local).await?;
            }
            node.spawn("certificate renewal", move |local| {
                certificates::run_renewal(built_in.clone(), local)
            });
        }

        // The remaining background tasks run until the replica stops.
        node.spawn("heartbeats", heartbeat::run);
        node.spawn("read leases", stable_position::run);
        node.spawn("waiting readers", readers::run);
        node.spawn("disk probe", move |local| {
            progress::probe_disk(local, config.data_dir.clone())
        });
        node.spawn("leader tasks", leader_tasks::run);
        node.spawn("membership", members::run);
        node.spawn("peer search", move |local| {
            search::run(local, config.peers.clone())
        });
        node.spawn("log purge", move |local| {
            log_purge::run(local, purged.clone(), config.log_bytes)
        });
        node.spawn("audit of refused peers", refused_audit::record);
        node.spawn("feature level", upgrade::run);
        node.spawn("CA change", certificates::run_ca_change);
        node.spawn("clock correction", correction::run);
        let address = node.0.peer_address.clone();
        node.spawn("registration", move |local| {
            join::announce(local, identity, address.clone(), config.api_address.clone())
        });
        Ok(node)
    }

    /// Runs a background task, restarts it after a panic, and cancels it when the replica stops.
    fn spawn<F>(&self, name: &'static str, start: impl Fn(Arc<Local>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let local = self.0.local.clone();
        let task = evermint_runtime::supervise(name, move || start(local.clone()));
        self.0
            .tasks
            .spawn(self.0.stop.clone().run_until_cancelled_owned(task));
    }

    /// The id of its cluster. A restored or recovered cluster has a new one.
    pub fn cluster_id(&self) -> u128 {
        self.0.local.me.cluster.0
    }

    /// The address on which it listens for other replicas.
    pub fn listen_address(&self) -> SocketAddr {
        self.0.listen
    }

    /// The address at which other replicas reach it.
    pub fn peer_address(&self) -> &str {
        &self.0.peer_address
    }

    /// The status of this replica and its cluster.
    pub fn status(&self) -> Status {
        status::collect(&self.0.local)
    }

    /// What keeps this replica from making progress.
    pub fn impairment(&self) -> Option<Impairment> {
        self.0.local.impairment()
    }

    /// Bytes of its store on disk.
    pub fn disk_bytes(&self) -> u64 {
        disk::bytes(&self.0.data_dir)
    }

    /// Makes all replicas erase the secrets that were deleted up to `position` immediately, instead
    /// of with the next batch.
    pub fn erase_up_to(&self, position: Position) {
        raise(
            &self.0.local.erase_up_to,
            position.min(self.state().meta.destroyed),
        );
    }

    /// The position up to which deleted secrets have been erased from all of this replica's files.
    pub fn erased(&self) -> Position {
        self.0.local.purged()
    }

    /// What was [reported](Self::report_backups) last.
    pub fn backups(&self) -> BackupStatus {
        self.0.local.backups()
    }

    /// Metrics of its store.
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Sends a message to all other replicas, outside of the log.
    pub async fn share(&self, payload: Vec<u8>) -> evermint_core::port::ShareAnswers {
        crate::network::share::send(&self.0.local, payload).await
    }

    /// Sets the handler for the messages of [`share`](Self::share). Later calls have no effect.
    pub fn answer_shares(&self, handler: evermint_core::port::ShareHandler) {
        self.0.local.share_handler.get_or_init(|| handler);
    }

    /// Sets the state of this replica's scheduled backups for the cluster status.
    pub fn report_backups(&self, backups: BackupStatus) {
        *lock(&self.0.local.backups) = backups;
    }

    /// Lets a replica finish its mints, removes it on behalf of `by`, and waits until it has no
    /// vote. Its id is never used again; to join again, it needs an empty data directory.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is unknown or the last one, or if a condition of `removal` fails,
    /// [`Error::NoMajority`] if too few of the others answer, [`Error::Propose`] if no leader does,
    /// [`Error::StillMints`] if its mints take longer, and [`Error::StillVotes`] if the replica was
    /// removed, but its vote is still needed.
    pub async fn remove_replica(
        &self,
        by: Option<Origin>,
        mut removal: RemoveReplica,
    ) -> Result<(), Error> {
        let (local, replica) = (&self.0.local, removal.replica);

        // The running mints may still finish, so the grants are checked after the drain.
        self.check_removal(&RemoveReplica {
            keeps_grants: false,
            ..removal
        })?;
        drain::run(local, by.clone(), replica).await?;

        self.check_removal(&removal)?;
        if !self.state().has(Feature::Custody) {
            removal = RemoveReplica::unconditional(replica);
        }
        let command = Command::RemoveReplica(removal);
        match self.propose_for(by, command).await?.outcome {
            Ok(Done::Changed(false)) if !members::votes(local, replica) => {
                return Err(Refusal::NotFound(Kind::Replica).into());
            }
            Ok(_) => {}
            Err(refusal) => return Err(refusal.into()),
        }
        members::vote_removed(local, replica).await
    }

    fn check_removal(&self, removal: &RemoveReplica) -> Result<(), Error> {
        // Refusals that no option overrides come first.
        let state = self.state();
        evermint_core::removal::check(&state, &RemoveReplica::unconditional(removal.replica))?;
        members::may_remove(&self.0.local, removal.replica)?;
        Ok(evermint_core::removal::check(&state, removal)?)
    }

    /// Makes these replicas the voters, for the caller `by`. Without any, the leader chooses the
    /// voters again.
    ///
    /// # Errors
    /// [`Error::VotersMissing`] if they would have no majority, [`Error::Refused`] if one of them
    /// is no member, [`Error::Propose`] if no leader answers.
    pub async fn choose_voters(
        &self,
        by: Option<Origin>,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), Error> {
        if !voters.is_empty() {
            members::may_choose(&self.0.local, &voters)?;
        }
        let command = Command::ChooseVoters(ChooseVoters { voters });
        let answer = self.propose_for(by, command).await?;
        answer.outcome.map(drop).map_err(Error::from)
    }

    /// Starts to replace the cluster's certificate authority, for the caller `by`. The leader
    /// continues as soon as all replicas trust the next one.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is being replaced, or if certificates come from files;
    /// [`Error::Propose`] if no leader answers.
    pub async fn replace_authority(&self, by: Option<Origin>) -> Result<(), Error> {
        let built_in = self.0.security.built_in();
        let built_in = built_in.ok_or(Error::Refused(Refusal::NoClusterCa))?;
        certificates::replace_ca(built_in, &self.0.local, by).await
    }

    /// Leaves the cluster permanently, and returns when this replica has no vote. The caller has to
    /// call [`shutdown`](Self::shutdown) next. After a restart, it joins as a new replica.
    ///
    /// # Errors
    /// As [`remove_replica`](Self::remove_replica). The data directory is still needed then.
    pub async fn leave(&self) -> Result<(), Error> {
        let local = &self.0.local;
        let me = RemoveReplica {
            keeps_grants: true,
            ..RemoveReplica::unconditional(local.me.replica)
        };
        // A newly elected leader does not know yet which standbys can take over.
        let deadline = Instant::now() + local.timing.stable_after + local.timing.propose;
        // The drain keeps this replica from minting if it restarts before its removal is applied.
        while let Err(error) = self.remove_replica(None, me.clone()).await {
            if !matches!(error, Error::NoMajority { .. }) || Instant::now() > deadline {
                return Err(error);
            }
            tokio::time::sleep(local.timing.status_interval).await;
        }

        // Mark the directory only now: a single voter has the only complete copy of the data until
        // a standby has taken its vote.
        let mut identity = self.0.identity;
        identity.left = true;
        identity.write(&self.0.data_dir.join(IDENTITY))
    }

    /// Assigns this replica's shards to others, because it is about to stop. It still serves reads.
    pub async fn drain(&self) {
        let local = &self.0.local;
        local.draining.store(true, Ordering::Relaxed);
        let bound = local.timing.status_interval * 2;
        // If this heartbeat is lost, the next one reports it.
        let _ = tokio::time::timeout(bound, heartbeat::send_status(local)).await;
    }

    /// Returns the reason when the replica stops because of an error, such as a failed disk. The
    /// process has to end then, and be restarted.
    pub async fn failed(&self) -> Error {
        let mut metrics = self.0.local.raft.metrics();
        let stopped = metrics.wait_until(|m| m.running_state.is_err()).await;
        let reason = stopped.map(|m| m.running_state.as_ref().err().map(ToString::to_string));
        let reason = reason.ok().flatten();
        Error::Stopped(reason.unwrap_or_else(|| "Raft has stopped".to_owned()))
    }

    /// Whether the disk has refused a write to the log, which stops Raft.
    pub fn has_log_failed(&self) -> bool {
        self.0.local.trust.activity.has_write_error()
    }

    /// Stops gracefully: assigns shards to others, waits for unfinished work, and closes the store.
    /// Acknowledged data is on the disk in any case.
    pub async fn shutdown(&self) {
        self.drain().await;
        leadership::resign(&self.0.local).await;

        self.0.stop.cancel();
        self.0.tasks.close();
        let closed = lock(&self.0.closed).take();
        let ended = async {
            self.0.tasks.wait().await;
            if let Some(closed) = closed {
                closed.await;
            }
        };
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, ended).await.is_err() {
            tracing::warn!("replica shutdown timed out");
        }
    }
}

#[async_trait]
impl Proposer for Node {
    async fn propose_for(
        &self,
        by: Option<Origin>,
        command: Command,
    ) -> Result<Answer, ProposeError> {
        propose::propose_for(&self.0.local, by, command).await
    }
}

#[async_trait]
impl StateView for Node {
    fn state(&self) -> Arc<State> {
        self.0.local.views.state()
    }

    fn changes(&self) -> BoxStream<'static, StateUpdate> {
        self.0.local.views.changes()
    }

    async fn reached(&self, position: Position, bound: Duration) -> bool {
        self.0.local.views.reached(position, bound).await
    }

    async fn read_index(&self) -> Result<Position, ProposeError> {
        propose::read_index(&self.0.local).await
    }

    fn staleness(&self) -> Option<Duration> {
        self.0.local.staleness()
    }

    fn stable_position(&self) -> Position {
        *self.0.local.stable.borrow()
    }

    async fn wait_until_stable(&self, position: Position, bound: Duration) -> bool {
        stable_position::wait(&self.0.local, position, bound).await
    }

    fn without_leader(&self) -> Duration {
        self.0.local.without_leader()
    }

    fn leader_contact(&self) -> LeaderContact {
        self.0.local.leader_contact()
    }

    fn is_behind(&self) -> bool {
        self.0.local.is_behind()
    }

    fn wants_traffic(&self) -> bool {
        !readiness::awaits_voters(&self.0.local) && progress::wants_traffic(&self.0.local)
    }

    fn started_with(&self, ticket: TicketId) -> bool {
        self.0.local.trust.started_with(ticket)
    }

    fn report_journal(&self, works: bool) {
        self.0.local.journal_fails.store(!works, Ordering::Relaxed);
    }

    fn announce_reader(&self, credential: &CredentialId) {
        self.0.local.readers.waiting.add(credential);
    }

    fn announced_readers(&self) -> BoxStream<'static, Vec<CredentialId>> {
        self.0.local.readers.waiting.subscribe()
    }

    fn turn_away_readers(&self, credential: &CredentialId) {
        self.0.local.readers.turned_away.add(credential);
    }

    fn turned_away(&self) -> BoxStream<'static, Arc<BTreeSet<CredentialId>>> {
        self.0.local.readers.turned_away.subscribe()
    }

    fn explain_waits_with(&self, explain: WaitExplainer) {
        self.0.local.readers.explainer.get_or_init(|| explain);
    }

    fn why_waiting(&self, credential: &CredentialId) -> BoxFuture<'static, Option<String>> {
        Box::pin(readers::why_waiting(
            Arc::clone(&self.0.local),
            credential.clone(),
        ))
    }

    fn max_clock_lead(&self) -> Option<Duration> {
        self.0.local.clock.lead()
    }

    fn resumed_alone_at(&self) -> Option<UnixMs> {
        callers::resumed_alone_at(&self.0.local)
    }

    fn contact_duration(&self) -> Duration {
        self.0.local.contact_duration()
    }

    fn now(&self) -> UnixMs {
        self.0.local.clock.now()
    }

    fn wall(&self) -> CalendarMs {
        let local = &self.0.local;
        local
            .stamper
            .majority_wall()
            .unwrap_or_else(|| local.clock.wall())
    }

    fn identity(&self) -> (ReplicaId, SessionId) {
        (self.0.local.me.replica, self.0.local.session)
    }
}

/// Stops Raft when the replica stops, for any reason.
async fn stop_raft(raft: Raft, stop: CancellationToken) {
    stop.cancelled().await;
    if let Err(error) = raft.shutdown().await {
        tracing::error!(%error, "Raft shutdown failed");
    }
}
