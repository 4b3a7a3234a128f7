//! The failpoints and their actions.

/// A failpoint.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::Display,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Point {
    /// A mint is due; the ticket was not requested yet.
    BeforeTicket,
    /// The ticket is granted; the journal does not contain it yet.
    AfterTicket,
    /// The journal contains `sending`; no request was sent.
    BeforeSend,
    /// The issuer's response is only in memory.
    AfterAnswer,
    /// The journal contains the response.
    AfterJournal,
    /// The result is about to be proposed.
    BeforeCommit,
    /// The result is committed; the journal still contains it.
    AfterCommit,
    /// The leader is about to expire a ticket.
    BeforeExpire,
    /// The leader has expired a ticket.
    AfterExpire,
    /// The leader is about to assign shards.
    BeforeAssign,
    /// The leader has assigned shards.
    AfterAssign,
    /// Data was written to the store, but not synced to disk.
    BeforeSync,
    /// Data was synced to disk, but not acknowledged.
    AfterSync,
    /// Log entries are about to be applied.
    BeforeApply,
    /// A log entry is applied. If this fails, the state differs from that of the other replicas.
    Apply,
    /// A snapshot was received, but not written.
    BeforeInstall,
    /// A snapshot was written; the old state is still active.
    BeforeSwitch,
    /// A snapshot is active.
    AfterInstall,
}

impl Point {
    /// The steps of a mint in order. The subject is the credential's key.
    pub const MINT: [Self; 7] = [
        Self::BeforeTicket,
        Self::AfterTicket,
        Self::BeforeSend,
        Self::AfterAnswer,
        Self::AfterJournal,
        Self::BeforeCommit,
        Self::AfterCommit,
    ];

    /// The leader's tasks. The subject of an expiry is the credential's key.
    pub const LEADER_TASKS: [Self; 4] = [
        Self::BeforeExpire,
        Self::AfterExpire,
        Self::BeforeAssign,
        Self::AfterAssign,
    ];

    /// Operations of the store.
    pub const STORE: [Self; 6] = [
        Self::BeforeSync,
        Self::AfterSync,
        Self::BeforeApply,
        Self::BeforeInstall,
        Self::BeforeSwitch,
        Self::AfterInstall,
    ];

    /// The name of the file that arms the point.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The action at an armed failpoint.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::Display, strum::EnumString,
)]
#[strum(serialize_all = "kebab-case")]
pub enum FailpointAction {
    /// The process kills itself with SIGKILL.
    Kill,
    /// The process stops itself with SIGSTOP until it receives SIGCONT.
    Stop,
    /// The operation returns an error; only with [`check`](crate::check).
    Fail,
    /// The operation waits until the file is removed; only with [`hold`](crate::hold) or
    /// [`check`](crate::check).
    Hold,
}

impl FailpointAction {
    /// The first word in the file of an armed point.
    pub fn name(self) -> &'static str {
        self.into()
    }
}
