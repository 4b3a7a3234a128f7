//! The name of a scheduled backup: `evermint-REPLICA-DATE-CLUSTER.backup`, or `…-change.backup`.
//!
//! Every cluster numbers its replicas from 1, so only the cluster's part shows who wrote a file.
//! Releases up to 0.1.4 left it out.

use evermint_core::id::ReplicaId;
use evermint_core::time::CalendarMs;

const DATE: &str = "%Y%m%dT%H%M%SZ";

/// Why a backup was made. Each kind is kept in its own number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The interval `backup.every` has passed.
    Regular,
    /// An operator has changed something.
    Change,
}

/// A scheduled backup, as far as its name describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Backup {
    pub(super) name: String,
    pub(super) replica: ReplicaId,
    pub(super) date: CalendarMs,
    /// The start of the cluster's id, in hexadecimal.
    pub(super) cluster: Option<String>,
    pub(super) kind: Kind,
}

impl Backup {
    pub(super) fn file_name(
        replica: ReplicaId,
        date: CalendarMs,
        cluster: &str,
        kind: Kind,
    ) -> String {
        let seconds = i64::try_from(date.0 / 1_000).unwrap_or(i64::MAX);
        let date = jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX);
        let kind = if kind == Kind::Change { "-change" } else { "" };
        format!(
            "evermint-{}-{}-{cluster}{kind}.backup",
            replica.0,
            date.strftime(DATE)
        )
    }

    /// `None` for any other name, including one that somebody has extended, as in `-copy`.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let parts = name.strip_prefix("evermint-")?.strip_suffix(".backup")?;
        let (replica, date, cluster, kind) = match Vec::from_iter(parts.split('-'))[..] {
            [replica, date] => (replica, date, None, Kind::Regular),
            [replica, date, cluster] => (replica, date, Some(cluster), Kind::Regular),
            [replica, date, cluster, "change"] => (replica, date, Some(cluster), Kind::Change),
            _ => return None,
        };

        let is_id = |text: &str| text.len() == 8 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let date = jiff::civil::DateTime::strptime(DATE, date).ok()?;
        let date = date.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok()?;
        cluster.is_none_or(is_id).then_some(Self {
            name: name.to_owned(),
            replica: ReplicaId(replica.parse().ok()?),
            date: CalendarMs(u64::try_from(date.timestamp().as_millisecond()).ok()?),
            cluster: cluster.map(str::to_owned),
            kind,
        })
    }
}

/// Puts the oldest first. A backup dated after `now` was made while a clock was wrong, and counts as
/// the oldest.
pub(super) fn sort(backups: &mut [Backup], now: CalendarMs) {
    backups.sort_by_key(|backup| (backup.date <= now, backup.date, backup.kind == Kind::Change));
}
