//! Versions that run together: which commands and fields a cluster may use.
//!
//! Each version of Evermint knows features up to a level. The cluster has a level of its own, in
//! the replicated state. The leader raises it by a command once every replica knows the next one;
//! until then, a replica can go back to the version before. Commands and fields of a level are used
//! only from then on, so no replica ever finds something in the log that it cannot read.

/// The newest feature level that this build knows. It grows with each version that adds a command
/// or a stored field.
///
/// The feature `next-version` of this crate pretends to be the next version, for tests of upgrades.
pub const FEATURE_LEVEL: u32 = if cfg!(feature = "next-version") {
    14
} else {
    13
};

/// The lowest level at which this build proposes commands: that of the previous release. A cluster
/// below it first has to rise to it, for which a majority of the voters is enough.
pub const LEVEL_MIN: u32 = LEVEL_12;

/// From this level on, replicas store audit records and answers in groups.
pub const GROUPED_RECORDS: u32 = 2;

/// The level of release 0.1.2.
pub const LEVEL_3: u32 = 3;

/// The level of release 0.1.3.
pub const LEVEL_4: u32 = 4;

/// The level of release 0.1.4.
pub const LEVEL_5: u32 = 5;

/// The level of release 0.1.5.
pub const LEVEL_6: u32 = 6;

/// The level of release 0.1.6.
pub const LEVEL_7: u32 = 7;

/// The level of release 0.1.7.
pub const LEVEL_8: u32 = 8;

/// The level of release 0.1.8.
pub const LEVEL_9: u32 = 9;

/// The level of release 0.1.9.
pub const LEVEL_10: u32 = 10;

/// The level of release 0.1.10.
pub const LEVEL_11: u32 = 11;

/// The level of release 0.1.11.
pub const LEVEL_12: u32 = 12;

/// The level of release 0.2.0.
pub const LEVEL_13: u32 = 13;

/// A command, stored field or rule that replicas of an earlier release do not know. Those up to
/// [`LEVEL_MIN`] remain because old log entries are applied by their old rules.
///
/// Code checks for a feature with [`State::has`](crate::state::State::has) instead of comparing
/// levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// A sandbox keeps the account of its user's connection when the user connects another.
    KeptAccounts,
    /// Scopes, accounts and tenants of connections, names of apps, refusals of non-expiring tokens,
    /// and events of recovery.
    ConnectionDetails,
    /// A mint in doubt records whether a journal may still supply the response, and is retried
    /// within the issuer's grace period.
    DoubtRecovery,
    /// A replica settles its mints before it is removed.
    Draining,
    /// A credential moves to another replica when its owner cannot mint it.
    Failover,
    /// The state records which leaders wrote it, so that replicas can detect a forked history.
    Lineage,
    /// Readers and operators mark the mints that they wait for, and a refused event does not pause
    /// its webhook.
    FairQueues,
    /// Revocations are retried for days, follow the issuer's rules, and cover replaced grants.
    RevocationRetries,
    /// Narrowed tokens are kept for the next task, and a grant is checked after its first
    /// narrowing.
    ReusedNarrowings,
    /// A retried proposal is refused if the stored result of its first attempt may have been
    /// dropped.
    ForgottenAnswers,
    /// Single-use assertions, rules that require a workspace, and revocation of a sandbox's
    /// identity tokens.
    IdentityGuards,
    /// Fingerprints of refresh tokens hold across workspaces, cover unused ones, and outlast their
    /// provider.
    KnownTokens,
    /// Revocation accounts for values that were not minted or have expired.
    RevocationOfValues,
    /// Logins of shared agents, and secrets of sandboxes.
    SharedAgents,
    /// Fingerprints of used-up refresh tokens.
    SpentTokens,
    /// The audit trail stores the sandbox changes that every task makes as routine records.
    TaskRecords,
    /// A changed client or request is stored apart from the working one until it has minted.
    PendingAmendments,
    /// A grant is revoked only when nobody else depends on it, and again after its client secret
    /// was corrected.
    SharedGrants,
    /// Failures and statuses carry a [`FailureKind`](crate::mint::FailureKind).
    FailureKinds,
    /// Failed first logins are removed, and the tokens of disconnected users are remembered.
    ConnectionCleanup,
    /// The cluster's issuer records whether its next key was exported.
    KeyExports,
    /// Refused material that is safe to send again is retried, and readers can bring a retry
    /// forward.
    RetriedRefusals,
    /// The state records jumps of the cluster clock, so that a wrong clock deletes nothing.
    ClockChanges,
    /// A token that new material has replaced is kept, so that it can still be revoked.
    ReplacedTokens,
    /// The response of a mint in doubt supplies its refresh token even after a retry, and a
    /// revocation records that such a response is missing.
    LateResponses,
    /// A refusal reaches webhooks immediately, and is retried from other replicas within rate
    /// limits.
    PromptRefusals,
    /// An expired sandbox causes no mints and blocks no deletion while it waits for its own.
    SuspendedSandboxes,
    /// Audit records name the providers and the user whose tokens they concern.
    InvolvedRecords,
    /// A route keeps its credential when the keys of its provider change.
    PinnedRoutes,
    /// Audit records of routes, clients and profiles name their providers, and reads of secrets can
    /// be recorded late.
    CompleteRecords,
    /// The `servers` of profiles, the server of a credential without a route, and the mark on a
    /// route whose credential was pinned.
    CredentialServers,
    /// The server of each key is stored, and a plan commits a provider together with its routes.
    StoredServers,
    /// A refused command is rolled back even if it has already written records.
    AtomicRefusals,
    /// The pauses between runs of a key's command grow while it fails or prints a refused key.
    RareCommandRuns,
    /// A single-use grant is refreshed early enough to outlast the wait for an absent owner, and the
    /// retry of a mint in doubt leaves time for a failure.
    EarlyRetries,
    /// The id of an account is stored whole, and matches the masked ids of earlier releases.
    WholeAccountIds,
    /// A backend may add rules to an attachment that it may no longer make.
    TightenedAttachments,
    /// Storing a user's key is a routine record of the audit trail.
    RoutineUserKeys,
    /// Refused calls and copied sandbox tokens displace no other security record.
    BoundedAlarms,
    /// A change of a connector reaches its connections in batches.
    BatchedReschedules,
    /// Records are stored and sent in compressed groups.
    PackedRecords,
    /// A refused connection that nobody reads waits for minutes before its first retry.
    RareConnectionRetries,
    /// A credential can leave its owner during the pause between two rounds of failover.
    EarlyRounds,
    /// A response is read after its ticket has expired, and one that is certainly lost is retried
    /// within seconds.
    PromptRetries,
    /// A lost mint records whether its replica kept running, and the status of a refused grant says
    /// if a lost response is the likely cause.
    CountedLosses,
    /// Objects record who holds their secrets, and can be suspended. Sandboxes record their creator,
    /// for the role `runner`. A client keeps all replaced secrets until their grace periods end.
    Custody,
}

impl Feature {
    /// The level from which a cluster uses the feature.
    pub const fn level(self) -> u32 {
        match self {
            Self::DoubtRecovery
            | Self::Draining
            | Self::ForgottenAnswers
            | Self::IdentityGuards
            | Self::RevocationOfValues
            | Self::SpentTokens => LEVEL_3,
            Self::ConnectionDetails
            | Self::SharedAgents
            | Self::KnownTokens
            | Self::FairQueues
            | Self::RevocationRetries
            | Self::ReusedNarrowings
            | Self::TaskRecords => LEVEL_4,
            Self::Failover
            | Self::PendingAmendments
            | Self::SharedGrants
            | Self::FailureKinds
            | Self::ConnectionCleanup
            | Self::KeyExports
            | Self::Lineage => LEVEL_5,
            Self::RetriedRefusals | Self::ClockChanges | Self::ReplacedTokens => LEVEL_6,
            Self::LateResponses
            | Self::PromptRefusals
            | Self::SuspendedSandboxes
            | Self::InvolvedRecords
            | Self::PinnedRoutes => LEVEL_7,
            Self::CredentialServers | Self::CompleteRecords => LEVEL_8,
            Self::StoredServers | Self::AtomicRefusals | Self::RareCommandRuns => LEVEL_9,
            Self::EarlyRetries | Self::WholeAccountIds | Self::TightenedAttachments => LEVEL_10,
            Self::RoutineUserKeys
            | Self::BoundedAlarms
            | Self::BatchedReschedules
            | Self::PackedRecords => LEVEL_11,
            Self::RareConnectionRetries | Self::EarlyRounds => LEVEL_12,
            Self::PromptRetries | Self::CountedLosses | Self::KeptAccounts | Self::Custody => {
                LEVEL_13
            }
        }
    }
}

/// Data of a later version of Evermint. They are intact, but this build cannot read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data were written by a newer version of Evermint (format {found}; this version reads up to {known}); they are intact: start that version or a later one"
)]
pub struct Newer {
    /// The format of the data.
    pub found: u32,
    /// The newest format that this build can read.
    pub known: u32,
}

/// Checks that this build can read data of a feature level.
///
/// # Errors
/// [`Newer`] if it cannot.
pub fn check(found: u32) -> Result<(), Newer> {
    if found <= FEATURE_LEVEL {
        Ok(())
    } else {
        Err(Newer {
            found,
            known: FEATURE_LEVEL,
        })
    }
}
