//! Planted defects, one at a time. The simulation has to find each of them.

/// A defect in the code around the protocol's state machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The owner ignores its deadline.
    SkipDeadline,
    /// The leader measures tickets by its wall clock.
    ExpireByWallClock,
    /// A result is accepted for any current ticket.
    AcceptReplacedTicket,
    /// A new owner of a shard does not wait for the tickets of the old one.
    ReassignWithoutWaiting,
    /// A replica that restarts does not read its journal.
    ForgetJournal,
    /// A ticket is granted without a check of its attempt number.
    NoAttemptCheck,
    /// The request is sent without a journal entry.
    SendUnannounced,
    /// The response is proposed without a journal entry.
    CommitUnjournalled,
    /// A replica serves readers that have seen a newer state than its own.
    IgnoreMinGeneration,
    /// A replica serves a token that other replicas may not know, to a client that sends no
    /// position.
    ServeUnsettled,
    /// A replica measures its staleness by a clock that stops while the machine is suspended.
    StalenessByMonotonicClock,
    /// The state does not record that a sandbox caused an early mint.
    ForgetEarly,
    /// The leader uses its own wall clock for the cluster clock.
    StampByOwnWall,
    /// A mint in doubt is retried as soon as there is a majority again.
    GambleAtOnce,
    /// A leaving replica stops before the change that removes its vote is committed.
    LeaveBeforeCommit,
    /// The feature level is raised as soon as one replica supports it.
    RaiseLevelEarly,
    /// A refresh token replaces the working one before it has minted.
    ReplaceWithoutTrial,
    /// Mints do not record the refresh tokens that they spend.
    ForgetSpentTokens,
    /// A replica is removed without waiting for its mints.
    RemoveWhileMinting,

    /// The refresh token in the answer for a derived credential does not reach its parent.
    ForgetLentRotation,
    /// The settings of a plan apply before its grant has minted.
    EditBeforeTrial,
    /// A revocation ends with its first failure.
    GiveUpRevocation,
    /// A disconnect revokes only the newest grant of its user.
    ForgetReplacedGrant,
    /// A replaced grant is revoked although that ends the new one.
    RevokeReplacedAtOnce,
    /// An event that the receiver has refused counts as delivered.
    DropRefusedEvent,
    /// A response is refused once its mint has been retried.
    RefuseLateResponse,
}

impl Mutant {
    /// All mutants.
    pub const ALL: [Self; 26] = [
        Self::SkipDeadline,
        Self::ExpireByWallClock,
        Self::AcceptReplacedTicket,
        Self::ReassignWithoutWaiting,
        Self::ForgetJournal,
        Self::NoAttemptCheck,
        Self::SendUnannounced,
        Self::CommitUnjournalled,
        Self::IgnoreMinGeneration,
        Self::ServeUnsettled,
        Self::StalenessByMonotonicClock,
        Self::ForgetEarly,
        Self::StampByOwnWall,
        Self::GambleAtOnce,
        Self::LeaveBeforeCommit,
        Self::RaiseLevelEarly,
        Self::ReplaceWithoutTrial,
        Self::ForgetSpentTokens,
        Self::RemoveWhileMinting,
        Self::ForgetLentRotation,
        Self::EditBeforeTrial,
        Self::GiveUpRevocation,
        Self::ForgetReplacedGrant,
        Self::RevokeReplacedAtOnce,
        Self::DropRefusedEvent,
        Self::RefuseLateResponse,
    ];

    /// The guarantee that this defect violates.
    pub fn breaks(self) -> &'static str {
        match self {
            Self::NoAttemptCheck => "G1",
            Self::SkipDeadline | Self::ExpireByWallClock | Self::ReassignWithoutWaiting => "G2",
            Self::AcceptReplacedTicket => "G3",
            Self::ForgetJournal
            | Self::SendUnannounced
            | Self::CommitUnjournalled
            | Self::ForgetSpentTokens
            | Self::ForgetLentRotation
            | Self::RefuseLateResponse
            | Self::GambleAtOnce => "G5",
            Self::IgnoreMinGeneration | Self::ServeUnsettled => "G6",
            Self::StalenessByMonotonicClock | Self::StampByOwnWall => "G7",
            Self::ReplaceWithoutTrial | Self::RemoveWhileMinting | Self::EditBeforeTrial => "G13",
            Self::GiveUpRevocation | Self::ForgetReplacedGrant | Self::RevokeReplacedAtOnce => {
                "G23"
            }
            Self::DropRefusedEvent => "events",
            Self::ForgetEarly => "G16",
            Self::LeaveBeforeCommit => "liveness",
            Self::RaiseLevelEarly => "upgrade",
        }
    }
}
