//! Detects *impaired* replicas, which run and send heartbeats, but make no progress or too little.
//!
//! [`DiskWatch`] checks the local disk. [`may_own_shards`] and [`successor`] decide when an
//! impaired replica gives up its shards and its leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::id::ReplicaId;
use evermint_core::time::MonoMs;

use crate::voters::majority;

/// After this time, a sync that has not returned counts as hanging, and a replica that has not
/// applied a committed entry counts as behind.
pub const STALL: Duration = Duration::from_secs(3);

/// Interval between two syncs that test the disk.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A disk counts as slow if every sync takes at least this long for the duration of [`STALL`].
const SLOW_SYNC: Duration = Duration::from_millis(300);

/// Number of fast syncs in a row after which a disk is healthy again.
const FAST_SYNCS: u8 = 2;

/// Why a running replica makes no progress, or too little.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Impairment {
    /// A sync does not return, or fails.
    #[error("its disk does not answer")]
    DiskHangs,
    /// Syncs return, but slowly. The replica still counts for a majority.
    #[error("its disk is slow")]
    DiskCrawls,
    /// It knows of committed entries, and does not apply them.
    #[error("it does not keep up with the log")]
    Behind,
    /// Its heartbeats arrive, but it does not answer the leader.
    #[error("the leader cannot reach its peer address")]
    Unreachable,
    /// Its disk has no room for a new file.
    #[error("its disk is full")]
    DiskFull,
    /// No mint can begin, because none can be recorded.
    #[error("it cannot write its mint journal")]
    JournalFails,
    /// Its disk was damaged, or restored from an older snapshot. It does not vote until it has the
    /// data again.
    #[error(
        "its disk has lost data, and restoring the data requires a majority of the other replicas"
    )]
    LostData,
    /// Its connections to other replicas still work, and it gets no new ones. It counts for a
    /// majority as long as they last, because all certificates may expire together.
    #[error("its peer certificate has expired")]
    CertificateExpired,
}

impl Impairment {
    /// The label in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DiskHangs => "disk-hangs",
            Self::DiskCrawls => "disk-crawls",
            Self::Behind => "behind",
            Self::Unreachable => "unreachable",
            Self::DiskFull => "disk-full",
            Self::JournalFails => "journal-fails",
            Self::LostData => "lost-data",
            Self::CertificateExpired => "certificate-expired",
        }
    }

    /// Whether the replica counts as failed.
    pub fn is_failure(self) -> bool {
        !matches!(self, Self::DiskCrawls | Self::CertificateExpired)
    }
}

/// Whether a replica may own shards. A healthy one may, and a failed one may not. One that is
/// impaired but has not failed, such as one with a slow disk, may only while no replica is healthy.
pub fn may_own_shards(impairment: Option<Impairment>, any_is_healthy: bool) -> bool {
    impairment.is_none_or(|impairment| !impairment.is_failure() && !any_is_healthy)
}

/// Detects a slow or hung disk from the durations of test syncs.
#[derive(Clone, Debug, Default)]
pub struct DiskWatch {
    /// The start of the running sync.
    running: Option<MonoMs>,
    /// The start of the first of the slow syncs in a row.
    slow_since: Option<MonoMs>,
    /// The impairment that was found, and the number of fast syncs since then.
    verdict: Option<(Impairment, u8)>,
}

impl DiskWatch {
    /// A sync begins.
    pub fn begin(&mut self, now: MonoMs) {
        self.running = Some(now);
    }

    /// Records that the sync has returned. A verdict needs slow or failed syncs for [`STALL`], and
    /// is lifted after two fast ones in a row.
    pub fn end(&mut self, has_failed: bool, now: MonoMs) {
        let began = self.running.take().unwrap_or(now);
        let took = now.since(began);
        if !has_failed && took < SLOW_SYNC {
            self.slow_since = None;
            let verdict = self.verdict.map(|(verdict, fast)| (verdict, fast + 1));
            self.verdict = verdict.filter(|(_, fast)| *fast < FAST_SYNCS);
        } else if now.since(*self.slow_since.get_or_insert(began)) >= STALL {
            self.verdict = Some(if has_failed || took >= STALL {
                (Impairment::DiskHangs, 0)
            } else {
                (Impairment::DiskCrawls, 0)
            });
        }
    }

    /// The test has ended because the disk has no room.
    pub fn end_full(&mut self) {
        self.running = None;
        self.verdict = Some((Impairment::DiskFull, 0));
    }

    /// What is wrong with the disk at `now`.
    pub fn impairment(&self, now: MonoMs) -> Option<Impairment> {
        if self.is_overdue(now) {
            Some(Impairment::DiskHangs)
        } else {
            self.verdict.map(|(verdict, _)| verdict)
        }
    }

    /// Whether the running sync has taken [`STALL`] so far.
    pub fn is_overdue(&self, now: MonoMs) -> bool {
        self.running.is_some_and(|began| now.since(began) >= STALL)
    }
}

/// What the leader knows about another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// It answers the leader's appends.
    pub answers: bool,
    /// Its heartbeats arrive, so it can connect to the leader.
    pub connects: bool,
    /// What its newest heartbeat said.
    pub impairment: Option<Impairment>,
    /// The number of entries that it lacks.
    pub lag: u64,
}

/// The voter to which a leader should hand over: because of its `own` impairment, or because a
/// majority cannot connect to it. `None` if it should stay, or if the others could not work without
/// it.
pub fn successor(
    own: Option<Impairment>,
    followers: &BTreeMap<ReplicaId, Follower>,
) -> Option<ReplicaId> {
    let majority = majority(followers.len() + 1);
    let connected = 1 + followers.values().filter(|f| f.connects).count();

    // A leader does not need to reach issuers.
    if own.is_none() && connected >= majority {
        return None;
    }

    // The other voters must be able to form a majority without this one.
    // A new leader needs new connections, which an expired certificate prevents. Only a leader
    // that has failed loses nothing by trying.
    let has_failed = own.is_some_and(Impairment::is_failure);
    let works = |f: &Follower| match f.impairment {
        Some(Impairment::CertificateExpired) => f.answers && has_failed,
        impairment => f.answers && !impairment.is_some_and(Impairment::is_failure),
    };
    if followers.values().filter(|f| works(f)).count() < majority {
        return None;
    }

    // One slow disk is no better than another.
    let is_only_slow = connected >= majority && own == Some(Impairment::DiskCrawls);
    let candidates = followers
        .iter()
        .filter(|(_, f)| works(f) && !(is_only_slow && f.impairment.is_some()));
    let best = candidates.min_by_key(|(_, f)| (f.impairment.is_some(), !f.connects, f.lag));
    best.map(|(replica, _)| *replica)
}

/// Whether `replicas` contain a majority of each set of voters. There are two sets while the voters
/// change.
pub fn is_quorum(voters: &[BTreeSet<ReplicaId>], replicas: &BTreeSet<ReplicaId>) -> bool {
    let has_majority =
        |set: &BTreeSet<ReplicaId>| set.intersection(replicas).count() >= majority(set.len());
    !voters.is_empty() && voters.iter().all(has_majority)
}

#[cfg(test)]
mod tests {
    use super::Impairment::{Behind, CertificateExpired, DiskCrawls, DiskHangs};
    use super::*;

    /// The verdict after syncs of these lengths in milliseconds.
    fn verdict(syncs: &[u64]) -> Option<Impairment> {
        let (mut disk, mut now) = (DiskWatch::default(), MonoMs(0));
        for ms in syncs {
            disk.begin(now);
            now = now + Duration::from_millis(*ms);
            disk.end(false, now);
            now = now + PROBE_INTERVAL;
        }
        disk.impairment(now)
    }

    #[test]
    fn a_disk_is_slow_after_seconds_and_not_after_one_slow_sync() {
        assert_eq!(verdict(&[1, 2_900, 1, 2_900]), None);
        assert_eq!(verdict(&[400, 400]), None);
        assert_eq!(verdict(&[400, 400, 400]), Some(DiskCrawls));
        assert_eq!(verdict(&[3_000]), Some(DiskHangs));
        assert_eq!(verdict(&[60_000, 500]), Some(DiskCrawls));
        assert_eq!(verdict(&[60_000, 1]), Some(DiskHangs));
        assert_eq!(verdict(&[60_000, 1, 1]), None);
    }

    #[test]
    fn a_full_disk_owns_no_shards_until_two_tests_have_passed() {
        let (mut disk, now) = (DiskWatch::default(), MonoMs(0));
        disk.end_full();
        for _ in 0..2 {
            assert!(!may_own_shards(disk.impairment(now), true));
            disk.end(false, now);
        }
        assert_eq!(disk.impairment(now), None);
    }

    #[test]
    fn a_sync_that_does_not_return_is_noticed_meanwhile() {
        let mut disk = DiskWatch::default();
        disk.begin(MonoMs(1_000));
        assert_eq!(disk.impairment(MonoMs(3_999)), None);
        assert_eq!(disk.impairment(MonoMs(4_000)), Some(DiskHangs));
    }

    #[test]
    fn a_leader_hands_over_only_if_that_helps() {
        let well = Follower {
            answers: true,
            connects: true,
            impairment: None,
            lag: 0,
        };
        let with = |impairment| Follower {
            impairment: Some(impairment),
            ..well
        };
        let mute = Follower {
            connects: false,
            ..well
        };
        let down = Follower {
            answers: false,
            ..mute
        };
        let late = Follower { lag: 5, ..well };
        let slow = with(DiskCrawls);
        let expired = with(CertificateExpired);
        for (own, followers, expected) in [
            (None, vec![well, well], None),
            (None, vec![mute, well], None),
            (None, vec![mute, mute], Some(0)),
            (None, vec![mute, down], None),
            (None, vec![mute, mute, mute, well], Some(3)),
            (Some(DiskHangs), vec![late, well], Some(1)),
            (Some(DiskHangs), vec![slow, slow], Some(0)),
            (Some(DiskHangs), vec![well, with(Behind)], None),
            (Some(DiskHangs), vec![], None),
            (Some(DiskCrawls), vec![slow, late], Some(1)),
            (Some(DiskCrawls), vec![slow, slow], None),
            (Some(CertificateExpired), vec![late, well], Some(1)),
            (Some(CertificateExpired), vec![well, expired], None),
            (Some(CertificateExpired), vec![expired, expired], None),
            (Some(CertificateExpired), vec![well, down], None),
            (Some(DiskHangs), vec![expired, well], Some(1)),
        ] {
            let known = (0..).map(ReplicaId).zip(followers).collect();
            let chosen = successor(own, &known);
            assert_eq!(chosen, expected.map(ReplicaId), "{own:?} {known:?}");
        }
    }

    #[test]
    fn a_quorum_has_a_majority_of_the_old_and_of_the_new_voters() {
        let set = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect::<BTreeSet<_>>();
        let joint = [set(&[1, 2, 3]), set(&[3, 4, 5])];
        assert!(is_quorum(&joint[..1], &set(&[1, 2])));
        assert!(!is_quorum(&joint, &set(&[1, 2, 4])));
        assert!(is_quorum(&joint, &set(&[1, 3, 4])));
        assert!(!is_quorum(&[], &set(&[1])));
    }
}
