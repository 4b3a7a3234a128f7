//! Settings and fixed times of a run.

use std::path::PathBuf;
use std::time::Duration;

use crate::history::Schedule;

/// Settings of one run. The seed determines everything else.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Seed of every random choice.
    pub seed: u64,
    /// How long faults are injected.
    pub length: Duration,
    /// Number of replicas: 3 or 5.
    pub replicas: usize,
    /// How faults are combined.
    pub schedule: Schedule,
    /// The `evermint` program under test.
    pub binary: PathBuf,
    /// Directory for all files of this run: configuration, stores, logs, history, report.
    pub dir: PathBuf,
    /// Whether replicas have network namespaces; otherwise they share loopback behind proxies.
    pub namespaces: bool,
    /// Run only nemeses whose `family/name` contains one of these; all if empty.
    pub only: Vec<String>,
    /// The command that repeats this run.
    pub command: String,
}

/// Number of places that are empty at first, for replicas that join and leave.
pub const SPARES: usize = 2;

/// Times of every run. They are shorter than in production, in the same proportions, so that
/// minutes show the behaviour of hours.
pub mod times {
    use super::Duration;

    /// How long a mint ticket is valid.
    pub const TICKET_TTL: Duration = Duration::from_millis(4_000);
    /// How long before the end of its ticket a mint stops.
    pub const TICKET_MARGIN: Duration = Duration::from_millis(1_000);
    /// Minimum wait after a mint in doubt.
    pub const DOUBT_WAIT: Duration = Duration::from_secs(2);
    /// How long a replica without contact to the leader serves bundles.
    pub const MAX_STALENESS: Duration = Duration::from_secs(20);
    /// Lifetime of access tokens.
    pub const ACCESS_TTL: Duration = Duration::from_secs(45);
    /// How long before its expiry a token is replaced. Each credential has its own time in this
    /// range, so that some are always about to be due.
    pub const REFRESH_BEFORE: std::ops::Range<Duration> =
        Duration::from_secs(18)..Duration::from_secs(30);
    /// Time within which a replaced key has to reach every program.
    pub const CHANGE_MAX: Duration = Duration::from_secs(10);
    /// Time after the last fault within which the cluster has to recover.
    pub const RECOVERY: Duration = Duration::from_secs(60);
}
