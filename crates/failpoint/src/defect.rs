//! Deliberate defects. Most of them disable a safeguard, to prove that a test finds the fault which
//! the safeguard prevents.
//!
//! A test that runs replicas in its own process calls `plant_defects`. A chaos test starts a build
//! with failpoints, and names the defect in the variable [`PLANTED`](crate::PLANTED). In a release,
//! [`has_defect`] is the constant `false`.

/// A deliberate defect of a replica or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum Defect {
    /// A replica acknowledges a write before it is on disk.
    AckBeforeFlush,
    /// A replica writes its log, but never syncs it.
    NoLogSync,
    /// A replica responds to readers who have seen newer data than it has.
    NoReadBarrier,
    /// A replica serves values after their expiry.
    NoExpiry,
    /// The leader counts an event that the receiver has refused as delivered.
    RefusedEventDropped,
    /// A replica compares its history only with the members that its own disk lists.
    IgnoresConfiguredPeers,
    /// A replica follows a leader whose history conflicts with its own.
    FollowsAnyHistory,
    /// One replica with another history or state is enough to stop a replica.
    StopsWithoutMajority,
    /// A replica counts as healthy as long as it sends heartbeats.
    HeartbeatsAreHealth,
    /// A replica applies a log entry differently from the others.
    MisappliesEntry,
    /// The only voter spends single-use tokens immediately after a restart, and ignores replicas
    /// that it does not know.
    IgnoresCallers,
    /// A new leader gives each open ticket its whole lifetime again.
    RestartsTicketTimers,
    /// The leader does not record jumps of the cluster clock.
    TrustsClockJumps,
    /// The mint journal reports success without writing anything.
    NoJournal,
    /// The leader expires a ticket as soon as its shard has moved, although the former owner may
    /// still be minting.
    NoTicketFencing,
    /// A replica sends the result of a mint only to the leader that its own Raft knows.
    ResultsNeedOwnRaft,
    /// Mints are queued as if each of their readers were still waiting.
    IgnoresReaders,
    /// Waiting credentials are passed on although no replica can mint.
    OffersWithoutEvidence,
    /// The overdue keep-alives of all tenants of a connector wait in one line.
    TenantsShareLine,
    /// A credential that has failed on each replica stays where it is, although mints have resumed.
    RoundsNeverEndEarly,
    /// After three cut streams, a client polls slowly for minutes, whenever its tokens expire.
    PollsSlowly,
    /// A client keeps its stream from a replica that has no leader.
    StaysWithoutLeader,
    /// Commands and credential helpers ask only the first replica in their list.
    AsksOnlyFirstReplica,
    /// The key of a bundle's part omits the user.
    PartLacksUser,
    /// It omits the narrowing, the renames and the rules.
    PartLacksAttachment,
    /// It omits the account to which a sandbox is kept.
    PartLacksAccount,
    /// It omits that a sandbox has a backend.
    PartLacksBackend,
    /// It omits that a sandbox has allowed hosts.
    PartLacksHosts,
    /// It omits the variables that earlier providers have taken.
    PartLacksLostVariables,
}

impl Defect {
    /// The name in the environment variable [`PLANTED`](crate::PLANTED).
    pub fn name(self) -> &'static str {
        self.into()
    }
}

#[cfg(feature = "defects")]
type IsPlanted = Box<dyn Fn(Defect) -> bool + Send + Sync>;

#[cfg(feature = "defects")]
static IS_PLANTED: std::sync::OnceLock<IsPlanted> = std::sync::OnceLock::new();

/// Lets `is_planted` decide which defects the replicas of this process have. Only the first call
/// has an effect.
#[cfg(feature = "defects")]
pub fn plant_defects(is_planted: impl Fn(Defect) -> bool + Send + Sync + 'static) {
    IS_PLANTED.get_or_init(|| Box::new(is_planted));
}

/// Whether the process should behave as if it had this defect.
#[cfg(feature = "defects")]
pub fn has_defect(defect: Defect) -> bool {
    #[cfg(feature = "failpoints")]
    IS_PLANTED.get_or_init(|| {
        let name = std::env::var(crate::PLANTED).unwrap_or_default();
        Box::new(move |defect| defect.name() == name)
    });

    IS_PLANTED
        .get()
        .is_some_and(|is_planted| is_planted(defect))
}

/// Always `false`.
#[cfg(not(feature = "defects"))]
#[inline(always)]
pub const fn has_defect(_: Defect) -> bool {
    false
}
