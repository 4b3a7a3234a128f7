//! `Local`: the state that all tasks of a running replica share, and their common queries about
//! leadership, freshness and health.
//!
//! `Node` creates it once Raft has started. It uses these terms:
//! - A *session* is one run of the replica's process.
//! - A *confirmation* is the leader's statement that a log position includes everything that was
//!   committed at a certain time. A replica that has applied that position is *caught up* as of
//!   that time, and may answer reads for a short while: it holds a *read lease*.
//! - A position is *stable* once every holder of a read lease has applied it. HTTP readers, who
//!   remember no position, get only stable values, so that they never go back to an older token.
//!
//! `docs/internals/cluster.md` explains the design.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::command::{Answer, Command};
use evermint_core::id::{Position, ReplicaId, SessionId};
use evermint_core::port::LeaderContact;
use evermint_core::time::{MonoMs, UnixMs};
use evermint_core::version::FEATURE_LEVEL;
use evermint_failpoint::{Defect, has_defect};
use evermint_proto::replica::v1 as wire;
use evermint_protocol::leader::Leader;
use evermint_protocol::progress::{DiskWatch, Impairment, STALL};
use evermint_protocol::reader::{Freshness, RECENT};
use evermint_protocol::voters::{RegisteredReplicas, VoterHealth};
use evermint_runtime::lock;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{ReadPolicy, ServerState};
use tokio::sync::{Notify, watch};
use uuid::Uuid;

use crate::config::{Config, RaftTiming};
use crate::error::Error;
use crate::membership::refused::RefusedJoins;
use crate::network::leases::{LeaderId, LeaseBook};
use crate::network::peer_status::{BackupStatus, HeartbeatReport, PeerStatus, VERSION};
use crate::network::peers::{PeerClient, PeerClients, PeerError, TrafficClass};
use crate::network::readers::Announcements;
use crate::raft::batch::{Batcher, SubmitError};
use crate::raft::forward::Forwarder;
use crate::raft::instance::{Raft, membership};
use crate::raft::{Metrics, own_proposal};
use crate::storage::identity::Member;
use crate::storage::trust::DiskTrust;
use crate::storage::view::Views;
use crate::time::clock::SharedClock;
use crate::time::stamp::Stamper;

/// State that all parts of a running replica share.
pub(crate) struct Local {
    pub(crate) me: Member,
    pub(crate) session: SessionId,
    pub(crate) raft: Raft,
    pub(crate) views: Arc<Views>,
    pub(crate) clock: SharedClock,
    pub(crate) peers: PeerClients,
    pub(crate) peer_status: Arc<PeerStatus>,
    pub(crate) batcher: Batcher,
    pub(crate) forwarder: Forwarder,
    /// Expires tickets and assigns shards while this replica leads.
    pub(crate) leader_machine: Mutex<Leader>,
    /// Notified when `leader_machine` has got a heartbeat.
    pub(crate) heartbeats: Notify,
    pub(crate) timing: RaftTiming,
    /// The names of the key-encryption keys that this replica has.
    pub(crate) keks: Vec<String>,
    /// Whether this replica is about to stop, and should own no shards.
    pub(crate) draining: AtomicBool,
    /// Whether the leader reported that this replica is not a member.
    pub(crate) removed: AtomicBool,
    pub(crate) backups: Mutex<BackupStatus>,
    /// Answers the messages of other gateways.
    pub(crate) share_handler: std::sync::OnceLock<evermint_core::port::ShareHandler>,
    pub(crate) readers: Announcements,
    pub(crate) refused: RefusedJoins,
    pub(crate) stamper: Stamper,
    /// The position up to which deleted secrets have been erased from this replica's files.
    purged: AtomicU64,
    freshness: Mutex<Freshness>,
    /// Notified when a confirmation arrives whose position is not applied yet.
    pub(crate) awaits_entries: Notify,
    pub(crate) leases: Arc<LeaseBook>,
    /// The newest stable position.
    pub(crate) stable: watch::Sender<Position>,
    /// The newest position for which a reader is waiting until it is stable.
    pub(crate) wanted: watch::Sender<Position>,
    /// When the last append arrived, or on the leader, when a quorum last confirmed it. In boot
    /// time.
    pub(crate) appended: Mutex<MonoMs>,
    /// When the leader last responded to a heartbeat, or this replica last led. In boot time.
    pub(crate) reported: Mutex<MonoMs>,
    pub(crate) disk: Arc<Mutex<DiskWatch>>,
    /// Whether committed entries in this replica's log have not been applied for seconds.
    pub(crate) stuck: AtomicBool,
    pub(crate) trust: DiskTrust,
    /// Why this replica has to stop, although Raft runs.
    pub(crate) fatal: std::sync::OnceLock<String>,
    /// A caller waits for the erasure of the secrets that were deleted up to this position.
    pub(crate) erase_up_to: watch::Sender<Position>,
    /// Whether the actors cannot write their journal.
    pub(crate) journal_fails: AtomicBool,
    /// Whether this process has stopped waiting for a change of the voters before it is ready.
    pub(crate) has_awaited_voters: AtomicBool,
}

/// Moves a watched position forward to `to`, unless it is already there or beyond.
pub(crate) fn raise(position: &watch::Sender<Position>, to: Position) {
    position.send_if_modified(|position| {
        let is_newer = *position < to;
        *position = to.max(*position);
        is_newer
    });
}

/// Why a quorum has not confirmed this replica as the leader.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfirmError {
    /// Raft reports that this replica is not the leader, or that it reaches no quorum.
    #[error(transparent)]
    NoQuorum(Box<dyn std::error::Error + Send + Sync>),
    #[error("there is no leader")]
    NoLeader,
    #[error("the wall clocks of a majority are not known yet")]
    WallClocksUnknown,
    #[error("the replica is stopping")]
    Stopping,
}

impl Local {
    pub(crate) fn new(
        me: Member,
        raft: Raft,
        (views, trust): (Arc<Views>, DiskTrust),
        clock: SharedClock,
        peers: PeerClients,
        (peer_status, leases): (Arc<PeerStatus>, Arc<LeaseBook>),
        config: &Config,
    ) -> Self {
        let timing = config.timing;
        let stamper = Stamper {
            me: me.replica,
            raft: raft.clone(),
            views: views.clone(),
            clock: clock.clone(),
            peer_status: peer_status.clone(),
        };
        Self {
            me,
            session: SessionId(Uuid::new_v4().as_u128()),
            batcher: Batcher::start(raft.clone(), stamper.clone()),
            forwarder: Forwarder::start(),
            readers: Announcements::default(),
            raft,
            views,
            clock,
            peers,
            peer_status,
            leader_machine: Mutex::new(Leader::new(timing.lost_after)),
            heartbeats: Notify::new(),
            timing,
            keks: config.keyring.kek_names(),
            draining: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            trust,
            fatal: std::sync::OnceLock::new(),
            erase_up_to: watch::Sender::new(Position(0)),
            backups: Mutex::default(),
            share_handler: std::sync::OnceLock::new(),
            refused: RefusedJoins::default(),
            stamper,
            purged: AtomicU64::new(0),
            freshness: Mutex::new(Freshness::new(timing.lost_after)),
            awaits_entries: Notify::new(),
            leases,
            stable: watch::Sender::new(Position(0)),
            wanted: watch::Sender::new(Position(0)),
            appended: Mutex::default(),
            reported: Mutex::default(),
            disk: Arc::default(),
            stuck: AtomicBool::new(false),
            journal_fails: AtomicBool::new(false),
            has_awaited_voters: AtomicBool::new(false),
        }
    }

    /// The position up to which deleted secrets have been erased from this replica's files.
    pub(crate) fn purged(&self) -> Position {
        Position(self.purged.load(Ordering::Relaxed))
    }

    pub(crate) fn set_purged(&self, position: Position) {
        self.purged.fetch_max(position.0, Ordering::Relaxed);
    }

    /// Tells the process to exit with `error`, and accepts no more writes.
    pub(crate) fn stop(&self, error: &Error) {
        self.batcher.close();
        self.fatal.get_or_init(|| error.to_string());
    }

    /// The report of this replica about itself.
    pub(crate) fn report(&self) -> HeartbeatReport {
        HeartbeatReport {
            session: self.session,
            at: self.clock.boot(),
            wall: self.clock.wall(),
            applied: self.views.state().meta.position,
            purged: self.purged(),
            keks: self.keks.clone(),
            feature_level: FEATURE_LEVEL,
            version: VERSION.to_owned(),
            backups: self.backups(),
            impairment: self.impairment(),
        }
    }

    /// The scheduled backups of this replica.
    pub(crate) fn backups(&self) -> BackupStatus {
        lock(&self.backups).clone()
    }

    /// Copies Raft's metrics. Holding a reference would block Raft.
    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The newest leader that this replica knows. Messages count too, because Raft's task stops
    /// while the disk hangs.
    pub(crate) fn leader_id(&self) -> Option<LeaderId> {
        let (vote, is_elected) = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote.leader_id, metrics.current_leader.is_some())
        };
        let own = (vote.term, ReplicaId(vote.node_id));
        let announced = self.leases.announced().filter(|leader| *leader >= own);
        announced.or(is_elected.then_some(own))
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        self.leader_id().map(|(_, leader)| leader)
    }

    /// Whether Raft has this replica as the leader, and no message has announced a later one.
    pub(crate) fn leads(&self) -> bool {
        let (vote, state) = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote.leader_id, metrics.state)
        };
        state == ServerState::Leader
            && self.leases.announced() <= Some((vote.term, self.me.replica))
    }

    /// Waits until the leader is not `known`. Returns `false` if Raft stops first.
    pub(crate) async fn leader_changed(&self, known: Option<ReplicaId>) -> bool {
        let (mut metrics, mut announced) =
            (self.raft.server_metrics(), self.leases.announcements());
        while self.leader() == known {
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return false },
                _ = announced.changed() => {}
            }
        }
        true
    }

    /// Records the leader of a message, if the ballot is that of another replica that was elected.
    pub(crate) fn announce(&self, ballot: wire::Ballot) {
        let leader = ReplicaId(ballot.candidate);
        if ballot.committed && leader != self.me.replica && !self.trust.is_forked(leader) {
            self.leases.announce((ballot.term, leader));
        }
    }

    /// For how long this replica has been leading without a pause; zero on a follower.
    pub(crate) fn led_for(&self) -> Duration {
        let leader = self.leader_id().filter(|_| self.leads());
        let led = leader.map(|leader| self.leases.led_for(leader));
        led.unwrap_or_default().min(self.awake_for())
    }

    /// The time without a message after which a connection counts as broken.
    pub(crate) fn patience(&self) -> Duration {
        self.timing.lost_after.max(STALL)
    }

    /// The newest known address of a replica, or else the one with which it joined.
    pub(crate) fn address(&self, replica: ReplicaId) -> Option<String> {
        if let Some(address) = self.peer_status.address(replica) {
            return Some(address);
        }
        let members = membership(&self.raft);
        let node = members.membership().get_node(&replica.0);
        node.map(|node| node.address.clone())
    }

    /// The health of all registered replicas, as the leader last reported it.
    pub(crate) fn health(&self) -> RegisteredReplicas {
        let mut known = self.peer_status.health();

        // This replica serves requests before the leader has first assessed it.
        let own = known.entry(self.me.replica);
        own.or_insert(VoterHealth::Settling);

        let state = self.views.state();
        let health = |id: &ReplicaId| known.get(id).copied().unwrap_or(VoterHealth::Silent);
        state.replicas.keys().map(|id| (*id, health(id))).collect()
    }

    /// Whether a replica was removed: it is neither in the state nor in Raft's membership, which
    /// changes later.
    pub(crate) fn was_removed(&self, replica: ReplicaId) -> bool {
        let state = self.views.state();
        let is_unknown = replica.0 >= state.meta.next_replica;
        if is_unknown || state.replicas.contains_key(&replica) {
            return false;
        }
        let members = membership(&self.raft);
        members.membership().get_node(&replica.0).is_none()
    }

    pub(crate) fn client(&self, replica: ReplicaId) -> Result<PeerClient, PeerError> {
        let address = self.address(replica);
        let address = address.ok_or(PeerError::NoAddress(replica))?;
        self.peers.client(replica, &address, TrafficClass::Bulk)
    }

    /// Writes a command of the leader into the local log, without retries.
    pub(crate) async fn submit(&self, command: Command) -> Result<Answer, SubmitError> {
        self.batcher.submit(own_proposal(command)).await
    }

    /// On the leader, returns a *read index*: a position that includes everything that was
    /// committed before the call. A quorum confirms the leadership anew for each call.
    ///
    /// # Errors
    /// If this replica is not the leader, or reaches no quorum.
    pub(crate) async fn confirmed_position(&self) -> Result<Position, ConfirmError> {
        let as_of = self.clock.boot();
        let (index, _) = self
            .raft
            .get_read_log_id(ReadPolicy::ReadIndex)
            .await
            .map_err(|e| ConfirmError::NoQuorum(Box::new(e)))?;
        let index = index.index();
        lock(&self.freshness).leader_confirmed(as_of);

        // Confirmed entries are committed, and will be applied in a moment.
        let state = self.views.applied_index(index).await;
        let state = state.ok_or(ConfirmError::Stopping)?;
        Ok(state.meta.position)
    }

    /// On the leader, has a quorum confirm its leadership. This renews its own freshness, and the
    /// basis of the leases that it grants.
    pub(crate) async fn confirm(&self) -> Result<(), ConfirmError> {
        let as_of = self.clock.boot();

        // Without the cluster time, the leader could serve expired tokens.
        let stamp = self.stamper.stamp();
        let stamp = stamp.ok_or(ConfirmError::WallClocksUnknown)?;
        let leader = self.leader_id().ok_or(ConfirmError::NoLeader)?;

        self.confirmed_position().await?;

        // A confirmed leader sets the clock, as its entries do. Otherwise a leader that was just
        // started would continue at the time of its last entry, and serve expired tokens.
        self.views.clock_pushed(self.clock.synchronize(stamp));
        if self.leader_id() == Some(leader) && leader.1 == self.me.replica {
            self.leases.confirmed(leader, as_of);
        }

        let now = self.clock.boot();
        *lock(&self.appended) = now;
        lock(&self.freshness).caught_up(as_of, now);
        Ok(())
    }

    /// Records a confirmation from the leader. The leader made it no earlier than `after`, in this
    /// replica's boot time.
    pub(crate) fn take_confirmation(&self, confirmed: wire::Confirmed, after: MonoMs) {
        let now = self.clock.boot();
        let as_of = after.min(now) - Duration::from_millis(confirmed.age_ms);
        lock(&self.freshness).confirmed(Position(confirmed.position), as_of, now);
        self.mark_stable(Position(confirmed.settled));
        if self.note_applied() {
            self.awaits_entries.notify_one();
        }
    }

    /// Records that an append has arrived, and accepts its lease if that is addressed to this
    /// session.
    pub(crate) fn take_append(&self, lease: Option<wire::Lease>) {
        *lock(&self.appended) = self.clock.boot();
        if let Some(lease) = lease.filter(|lease| lease.session == self.short_session())
            && let Some(confirmed) = lease.confirmed
        {
            let made_after = MonoMs(lease.boot_ms);
            let moved = self.clock.follow_leader(UnixMs(lease.clock_ms), made_after);
            self.views.clock_pushed(moved);
            self.take_confirmation(confirmed, made_after);
        }
    }

    /// The receipt for the response to an append. The leader echoes its clock reading in the next
    /// lease, which lets this replica date the lease on its own clock.
    pub(crate) fn receipt(&self) -> wire::Receipt {
        wire::Receipt {
            session: self.short_session(),
            boot_ms: self.clock.boot().0,
            applied: self.views.state().meta.position.0,
        }
    }

    /// The lower 64 bits of the session id, as receipts and leases carry it.
    pub(crate) fn short_session(&self) -> u64 {
        Uuid::from_u128(self.session.0).as_u64_pair().1
    }

    /// Uses the confirmations whose positions are applied. Returns whether others still wait.
    pub(crate) fn note_applied(&self) -> bool {
        let applied = self.views.state().meta.position;
        let mut freshness = lock(&self.freshness);
        freshness.reached(applied, self.clock.boot());
        freshness.is_waiting()
    }

    /// Records that this process runs, and marks the positions that it has known for long enough as stable.
    pub(crate) fn tick(&self) {
        let (applied, now) = (self.views.state().meta.position, self.clock.boot());
        let by_time = {
            let mut freshness = lock(&self.freshness);
            freshness.applied(applied, now);
            freshness.stable_position(now)
        };
        self.mark_stable(by_time.max(self.leases.stable_position()));
    }

    /// Records that `position` is stable.
    pub(crate) fn mark_stable(&self, position: Position) {
        raise(&self.stable, position);
    }

    pub(crate) fn staleness(&self) -> Option<Duration> {
        lock(&self.freshness).staleness(self.clock.boot())
    }

    pub(crate) fn without_leader(&self) -> Duration {
        lock(&self.freshness).without_leader(self.clock.boot())
    }

    /// Classifies the contact with the leader. Both directions count: a replica that only receives
    /// cannot forward a write, and one that only sends does not learn of changes.
    pub(crate) fn leader_contact(&self) -> LeaderContact {
        let now = self.clock.boot();
        let staleness = lock(&self.freshness).staleness(now);
        let received = *lock(&self.appended);
        let sent = *lock(&self.reported);
        let silence = staleness
            .unwrap_or(Duration::MAX)
            .max(now.since(received.min(sent)));

        let election = self.timing.election_timeout_max;
        if silence <= RECENT.max(election) {
            return LeaderContact::Current;
        }

        // An election takes up to two timeouts, and longer if votes are split. The time for which
        // this process was paused says nothing about the leader.
        let is_overdue = silence.min(self.awake_for()) >= STALL.max(election * 4);
        if is_overdue && self.views.state().replicas.len() > 1 {
            LeaderContact::Lost
        } else {
            LeaderContact::Interrupted
        }
    }

    pub(crate) fn awake_for(&self) -> Duration {
        lock(&self.freshness).awake_for(self.clock.boot())
    }

    /// Whether this replica fails to apply entries that it knows to be committed. A replica that
    /// only lacks a leader to send them does not count as behind, and serves what it has.
    pub(crate) fn is_behind(&self) -> bool {
        let lacks_entries = lock(&self.freshness).is_behind(self.clock.boot());
        self.stuck.load(Ordering::Relaxed)
            || lacks_entries && (self.without_leader() < STALL || self.disk_hangs_now())
    }

    /// Whether a test of the disk is overdue at this moment.
    pub(crate) fn disk_hangs_now(&self) -> bool {
        lock(&self.disk).is_overdue(self.clock.mono())
    }

    /// What keeps this replica from making progress.
    pub(crate) fn impairment(&self) -> Option<Impairment> {
        if has_defect(Defect::HeartbeatsAreHealth) {
            return None;
        }

        let disk = lock(&self.disk).impairment(self.clock.mono());
        match disk {
            Some(Impairment::DiskHangs | Impairment::DiskFull) => disk,
            _ if self.journal_fails.load(Ordering::Relaxed) => Some(Impairment::JournalFails),
            _ if self.trust.has_lost_data() => Some(Impairment::LostData),
            _ if self.is_behind() => Some(Impairment::Behind),
            _ if self.is_certificate_expired() => Some(Impairment::CertificateExpired),
            _ => disk,
        }
    }

    /// A replica without peers works with any certificate.
    fn is_certificate_expired(&self) -> bool {
        self.peers.security().has_expired() && self.views.state().replicas.len() > 1
    }

    pub(crate) fn contact_duration(&self) -> Duration {
        lock(&self.freshness).contact_duration(self.clock.boot())
    }
}
