//! What this replica knows about the others: their addresses, wall clocks, heartbeat reports and
//! health.
//!
//! Each message between members has an *envelope* with the address of its sender. The addresses in
//! the replicated state are not enough: a replica that moved can change its registered address only
//! through a leader, and a leader is elected only by replicas that reach each other.
//!
//! Heartbeats to the leader contain a fuller report. The leader includes all reports in its
//! responses, so that operators can ask any replica for the status of the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::id::{Position, ReplicaId, SessionId};
use evermint_core::time::{CalendarMs, MonoMs, millis};
use evermint_proto::replica::v1 as wire;
use evermint_protocol::clock::{PeerWall, ROUND_TRIP_MAX};
use evermint_protocol::progress::Impairment;
use evermint_protocol::status::MemberStatus;
use evermint_protocol::voters::{RegisteredReplicas, VoterHealth};
use evermint_runtime::lock;

use crate::config::RaftTiming;
use crate::storage::identity::Member;
use crate::storage::view::Views;
use crate::time::clock::SharedClock;

/// The status of the other replicas, as far as this one knows it.
pub(crate) struct PeerStatus {
    me: Member,
    address: String,
    clock: SharedClock,
    views: Arc<Views>,
    senders: Mutex<BTreeMap<ReplicaId, Sender>>,
    reports: Mutex<BTreeMap<ReplicaId, HeartbeatReport>>,
    health: Mutex<RegisteredReplicas>,
    /// A clock reading counts only if its response arrived within this time.
    round_trip_max: Duration,
}

/// The address and the wall clock that another replica has sent.
#[derive(Clone, Debug, Default)]
struct Sender {
    address: Option<ReportedAddress>,
    wall: Option<PeerWall>,
    /// When it last responded to the search of a replica without a leader.
    found_at: Option<MonoMs>,
}

/// The address that a replica reported.
#[derive(Clone, Debug)]
struct ReportedAddress {
    address: String,
    /// The address in the state at that time. If the state has another one now, that one is newer.
    registered: Option<String>,
}

/// The report of a replica about itself, from a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HeartbeatReport {
    pub(crate) session: SessionId,
    /// When the heartbeat was received, in this replica's boot time.
    pub(crate) at: MonoMs,
    /// Its wall clock then.
    pub(crate) wall: CalendarMs,
    pub(crate) applied: Position,
    /// Its log contains nothing up to this position.
    pub(crate) purged: Position,
    pub(crate) keks: Vec<String>,
    /// The newest feature level that its version knows.
    pub(crate) feature_level: u32,
    pub(crate) version: String,
    pub(crate) backups: BackupStatus,
    /// The impairment that it reports, or that the leader has detected.
    pub(crate) impairment: Option<Impairment>,
}

/// The scheduled backups of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The date of the newest one.
    pub newest: Option<CalendarMs>,
    /// Why the last attempt failed; empty if it did not.
    pub problem: String,
}

/// Maximum length of a problem with a backup, in characters.
const PROBLEM_MAX: usize = 300;

/// The version of this program.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Maximum length of a peer's version, in characters.
const VERSION_MAX: usize = 40;

/// A peer's version, in a form that is safe to print.
pub(crate) fn version_from_wire(version: &str) -> String {
    version
        .chars()
        .filter(char::is_ascii_graphic)
        .take(VERSION_MAX)
        .collect()
}

impl BackupStatus {
    pub(crate) fn to_wire(&self) -> wire::Backups {
        wire::Backups {
            newest_ms: self.newest.map(|at| at.0),
            problem: self.problem.clone(),
        }
    }

    pub(crate) fn from_wire(backups: Option<wire::Backups>) -> Self {
        let backups = backups.unwrap_or_default();
        Self {
            newest: backups.newest_ms.map(CalendarMs),
            problem: backups.problem.chars().take(PROBLEM_MAX).collect(),
        }
    }
}

impl PeerStatus {
    pub(crate) fn new(
        me: Member,
        address: String,
        clock: SharedClock,
        views: Arc<Views>,
        timing: &RaftTiming,
    ) -> Self {
        Self {
            me,
            address,
            clock,
            views,
            senders: Mutex::default(),
            reports: Mutex::default(),
            health: Mutex::default(),
            // A vote that arrives in time to elect a leader must also count as a clock reading, or
            // that leader could not stamp its entries.
            round_trip_max: ROUND_TRIP_MAX.max(timing.election_timeout_min),
        }
    }

    /// The envelope of a message from this replica to the member `to`.
    pub(crate) fn envelope(&self, to: ReplicaId) -> Option<wire::Envelope> {
        Some(wire::Envelope {
            cluster: self.me.cluster.0.to_be_bytes().to_vec().into(),
            from: self.me.replica.0,
            to: to.0,
            address: self.address.clone(),
            wall_ms: self.clock.wall().0,
        })
    }

    /// Stores the address of an authenticated member.
    pub(crate) fn set_address(&self, replica: ReplicaId, address: &str) {
        if address.is_empty() {
            return;
        }
        let registered = self.registered(replica);
        let address = address.to_owned();
        lock(&self.senders).entry(replica).or_default().address = Some(ReportedAddress {
            address,
            registered,
        });
    }

    /// Records that a member has responded to this replica's search.
    pub(crate) fn set_found(&self, replica: ReplicaId) {
        lock(&self.senders).entry(replica).or_default().found_at = Some(self.clock.boot());
    }

    /// Whether a member has responded to a search within the last `age_max`.
    pub(crate) fn was_found(&self, replica: ReplicaId, age_max: Duration) -> bool {
        let found_at = lock(&self.senders)
            .get(&replica)
            .and_then(|sender| sender.found_at);
        found_at.is_some_and(|at| self.clock.boot().since(at) <= age_max)
    }

    /// The time at which a request is sent, for [`set_wall`](Self::set_wall).
    pub(crate) fn now(&self) -> MonoMs {
        self.clock.boot()
    }

    /// Stores the wall clock reading in the response to a request that was `sent_at`, unless the
    /// response is late.
    pub(crate) fn set_wall(&self, replica: ReplicaId, wall_ms: u64, sent_at: MonoMs) {
        let now = self.clock.boot();
        if now.since(sent_at) <= self.round_trip_max {
            self.heard_wall(replica, CalendarMs(wall_ms), now);
        }
    }

    fn heard_wall(&self, replica: ReplicaId, wall: CalendarMs, at: MonoMs) {
        if wall.0 != 0 {
            let mut senders = lock(&self.senders);
            let known = &mut senders.entry(replica).or_default().wall;
            known.get_or_insert(PeerWall::new(wall, at)).heard(wall, at);
        }
    }

    /// The newest known address of a replica.
    pub(crate) fn address(&self, replica: ReplicaId) -> Option<String> {
        let registered = self.registered(replica);
        match lock(&self.senders)
            .get(&replica)
            .and_then(|s| s.address.as_ref())
        {
            Some(own) if own.registered == registered => Some(own.address.clone()),
            Some(_) | None => registered,
        }
    }

    fn registered(&self, replica: ReplicaId) -> Option<String> {
        let state = self.views.state();
        let known = state.replicas.get(&replica);
        known.map(|known| known.peer_address.clone())
    }

    /// The wall clock of another replica `now`, by its messages and reports.
    pub(crate) fn wall(&self, replica: ReplicaId, now: MonoMs) -> Option<CalendarMs> {
        Some(lock(&self.senders).get(&replica)?.wall?.read(now))
    }

    /// Stores the report of a replica.
    pub(crate) fn set_report(&self, replica: ReplicaId, report: HeartbeatReport) {
        lock(&self.reports).insert(replica, report);
    }

    /// Replaces all reports by those that the leader sent. Replicas without one are not members any
    /// more.
    pub(crate) fn set_reports(&self, reports: Vec<wire::PeerReport>, asked_at: MonoMs) {
        let now = self.clock.boot();
        let is_prompt = now.since(asked_at) <= self.round_trip_max;
        let reports = reports.into_iter().filter_map(|report| {
            let session = <[u8; 16]>::try_from(&report.session[..]).ok()?;
            let id = ReplicaId(report.replica);
            let is_wall_reliable = is_prompt && !report.wall_is_unverified;
            let report = HeartbeatReport {
                impairment: impairment_from_wire(report.impairment()),
                session: SessionId(u128::from_be_bytes(session)),
                at: now - Duration::from_millis(report.age_ms),
                wall: CalendarMs(report.wall_ms),
                applied: Position(report.applied),
                purged: Position(report.purged),
                keks: names(report.keks),
                version: version_from_wire(&report.version),
                feature_level: report.feature_level,
                backups: BackupStatus::from_wire(report.backups),
            };
            if is_wall_reliable {
                self.heard_wall(id, report.wall, report.at);
            }
            Some((id, report))
        });
        let reports = reports.collect();
        *lock(&self.reports) = reports;
    }

    /// All reports, for the other replicas.
    pub(crate) fn reports(&self) -> Vec<wire::PeerReport> {
        let now = self.clock.boot();
        let reports = lock(&self.reports);

        // A heartbeat may have been delayed, so the clock reading in it is not passed on as
        // reliable.
        let verified_wall = |replica: ReplicaId, report: &HeartbeatReport| {
            if replica == self.me.replica {
                return Some(report.wall);
            }
            Some(self.wall(replica, now)?.minus(now.since(report.at)))
        };
        let reports = reports.iter().map(|(replica, report)| wire::PeerReport {
            replica: replica.0,
            session: report.session.0.to_be_bytes().to_vec().into(),
            age_ms: millis(now.since(report.at)),
            applied: report.applied.0,
            purged: report.purged.0,
            keks: report.keks.clone(),
            wall_ms: verified_wall(*replica, report).unwrap_or(report.wall).0,
            wall_is_unverified: verified_wall(*replica, report).is_none(),
            feature_level: report.feature_level,
            version: report.version.clone(),
            backups: Some(report.backups.to_wire()),
            impairment: impairment_to_wire(report.impairment).into(),
        });
        reports.collect()
    }

    /// The impairment in the newest report of a replica.
    pub(crate) fn impairment(&self, replica: ReplicaId) -> Option<Impairment> {
        lock(&self.reports).get(&replica)?.impairment
    }

    /// Returns one value of each report.
    pub(crate) fn each<T>(&self, value: impl Fn(&HeartbeatReport) -> T) -> BTreeMap<ReplicaId, T> {
        let reports = lock(&self.reports);
        reports
            .iter()
            .map(|(id, report)| (*id, value(report)))
            .collect()
    }

    /// Returns the status of all members at `date`. Removes the reports of other replicas.
    pub(crate) fn members(
        &self,
        date: CalendarMs,
        is_member: impl Fn(ReplicaId) -> bool,
    ) -> BTreeMap<ReplicaId, MemberStatus> {
        let now = self.clock.boot();
        lock(&self.reports).retain(|replica, _| is_member(*replica));
        self.each(|report| {
            let age = now.since(report.at);
            let wall_ms = (report.wall + age).0.cast_signed();
            MemberStatus {
                session: Some(report.session),
                last_contact: Some(age),
                applied: Some(report.applied),
                purged: Some(report.purged),
                keks: report.keks.clone(),
                clock_ahead_ms: Some(wall_ms.saturating_sub(date.0.cast_signed())),
                version: report.version.clone(),
                feature_level: report.feature_level,
                last_backup: report.backups.newest,
                backup_problem: report.backups.problem.clone(),
                impairment: report.impairment,
                ..MemberStatus::default()
            }
        })
    }

    /// Stores the health of the registered replicas, as the leader sees it.
    pub(crate) fn set_health(&self, members: RegisteredReplicas) {
        *lock(&self.health) = members;
    }

    pub(crate) fn health(&self) -> RegisteredReplicas {
        lock(&self.health).clone()
    }
}

/// Encodes the health of the replicas for a message.
pub(crate) fn health_to_wire(members: RegisteredReplicas) -> Vec<wire::ReplicaHealth> {
    let entry = |(replica, health): (ReplicaId, VoterHealth)| wire::ReplicaHealth {
        replica: replica.0,
        health: match health {
            VoterHealth::Stable => wire::Health::Stable,
            VoterHealth::Settling => wire::Health::Settling,
            VoterHealth::Silent => wire::Health::Silent,
            VoterHealth::Lost => wire::Health::Lost,
        }
        .into(),
    };
    members.into_iter().map(entry).collect()
}

pub(crate) fn health_from_wire(replica_health: Vec<wire::ReplicaHealth>) -> RegisteredReplicas {
    let health = |entry: &wire::ReplicaHealth| match entry.health() {
        wire::Health::Stable => VoterHealth::Stable,
        wire::Health::Settling => VoterHealth::Settling,
        wire::Health::Lost => VoterHealth::Lost,
        wire::Health::Silent | wire::Health::Unspecified => VoterHealth::Silent,
    };
    let replica_health = replica_health.iter();
    replica_health
        .map(|j| (ReplicaId(j.replica), health(j)))
        .collect()
}

pub(crate) fn impairment_to_wire(impairment: Option<Impairment>) -> wire::Impairment {
    match impairment {
        None => wire::Impairment::Unspecified,
        Some(Impairment::DiskHangs) => wire::Impairment::DiskHangs,
        Some(Impairment::DiskCrawls) => wire::Impairment::DiskCrawls,
        Some(Impairment::Behind) => wire::Impairment::Behind,
        Some(Impairment::Unreachable) => wire::Impairment::Unreachable,
        Some(Impairment::DiskFull) => wire::Impairment::DiskFull,
        Some(Impairment::JournalFails) => wire::Impairment::JournalFails,
        Some(Impairment::LostData) => wire::Impairment::LostData,
        Some(Impairment::CertificateExpired) => wire::Impairment::CertificateExpired,
    }
}

pub(crate) fn impairment_from_wire(impairment: wire::Impairment) -> Option<Impairment> {
    match impairment {
        wire::Impairment::Unspecified => None,
        wire::Impairment::DiskHangs => Some(Impairment::DiskHangs),
        wire::Impairment::DiskCrawls => Some(Impairment::DiskCrawls),
        wire::Impairment::Behind => Some(Impairment::Behind),
        wire::Impairment::Unreachable => Some(Impairment::Unreachable),
        wire::Impairment::DiskFull => Some(Impairment::DiskFull),
        wire::Impairment::JournalFails => Some(Impairment::JournalFails),
        wire::Impairment::LostData => Some(Impairment::LostData),
        wire::Impairment::CertificateExpired => Some(Impairment::CertificateExpired),
    }
}

/// Maximum number of key-encryption keys of one replica, and maximum length of a key's name in
/// bytes.
const KEKS_MAX: (usize, usize) = (4, 64);

/// Returns the key names that a peer sent, if they are valid.
pub(crate) fn names(keks: Vec<String>) -> Vec<String> {
    let keks = keks.into_iter().filter(|name| name.len() <= KEKS_MAX.1);
    keks.take(KEKS_MAX.0).collect()
}

#[cfg(test)]
mod tests {
    use evermint_core::id::InstallationId;
    use evermint_core::state::{Replica, State};

    use super::*;
    use crate::storage::identity::ClusterId;
    use crate::time::clock::SystemClock;

    fn state(address: &str) -> State {
        let mut state = State::default();
        let id = ReplicaId(2);
        let replica = Replica {
            id,
            installation: InstallationId(2),
            peer_address: address.to_owned(),
            api_address: String::new(),
            joined_at: CalendarMs(0),
        };
        state.replicas.insert(id, Arc::new(replica));
        state
    }

    fn peer_status() -> (PeerStatus, Arc<Views>) {
        let views = Arc::new(Views::new(Arc::new(state("old")), None));
        let me = Member {
            cluster: ClusterId(1),
            replica: ReplicaId(1),
        };
        let clock = SharedClock::new(Arc::new(SystemClock));
        let status = PeerStatus::new(
            me,
            "a".to_owned(),
            clock,
            views.clone(),
            &RaftTiming::default(),
        );
        (status, views)
    }

    #[test]
    fn a_follower_has_the_reports_of_its_leader_and_their_age() {
        let (leader, follower) = (peer_status().0, peer_status().0);
        let now = leader.clock.boot();
        let report = |age| HeartbeatReport {
            session: SessionId(9),
            at: now - Duration::from_millis(age),
            wall: CalendarMs(7_000_000),
            applied: Position(40),
            purged: Position(30),
            keks: vec!["k".to_owned()],
            feature_level: 1,
            version: VERSION.to_owned(),
            impairment: Some(Impairment::DiskHangs),
            backups: BackupStatus {
                newest: Some(CalendarMs(6_000_000)),
                problem: "the disk is full".to_owned(),
            },
        };
        leader.set_report(ReplicaId(1), report(0));
        leader.set_report(ReplicaId(2), report(30_000));
        follower.set_report(ReplicaId(3), report(0));
        follower.set_reports(leader.reports(), follower.now());
        let known = follower.members(CalendarMs(7_000_000), |_| true);
        assert_eq!(known.len(), 2, "the leader did not name the third");
        let second = &known[&ReplicaId(2)];
        assert_eq!(second.last_contact.unwrap().as_secs() / 10, 3);
        assert_eq!(second.impairment, Some(Impairment::DiskHangs));
        assert_eq!(second.clock_ahead_ms.unwrap() / 10_000, 3);
        assert_eq!(second.purged, Some(Position(30)));
        let backups = report(0).backups;
        assert_eq!(second.last_backup, backups.newest);
        assert_eq!(second.backup_problem, backups.problem);
        let members = follower.members(CalendarMs(7_000_000), |id| id == ReplicaId(1));
        assert_eq!(members.len(), 1);
    }

    #[test]
    fn a_clock_reading_in_a_late_response_does_not_count() {
        let (peers, _) = peer_status();
        let (other, now) = (ReplicaId(2), peers.now());

        peers.set_wall(other, 7_000_000, now - ROUND_TRIP_MAX * 2);
        assert_eq!(peers.wall(other, now), None);

        peers.set_wall(other, 7_000_000, now + Duration::from_secs(60));
        assert_eq!(peers.wall(other, now), Some(CalendarMs(7_000_000)));
    }

    #[test]
    fn the_newest_address_is_used_whether_it_was_reported_or_registered() {
        let (peers, views) = peer_status();
        let address = || peers.address(ReplicaId(2)).unwrap();
        assert_eq!(address(), "old");
        peers.set_address(ReplicaId(2), "moved");
        assert_eq!(address(), "moved");
        views.replace(&state("moved again"), None);
        assert_eq!(address(), "moved again");
        peers.set_address(ReplicaId(2), "and again");
        assert_eq!(address(), "and again");
    }
}
