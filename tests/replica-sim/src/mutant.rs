//! Safeguards that can be disabled one at a time, to prove that random seeds find the faults that
//! they prevent.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::audit::Origin;
use evermint_core::command::{Answer, Command, CommitMint};
use evermint_core::id::{CredentialId, ReplicaId};
use evermint_core::mint::FailureClass;
use evermint_core::port::{ProposeError, Proposer, StateView as _};
use evermint_failpoint::Defect;
use evermint_replica::Node;

use crate::host::{Host, now};
use crate::issuer::{Issuers, TOKEN_LIFETIME_MS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A defect in the replica.
    Replica(Defect),
    /// A credential stays with its owner however often its mint fails.
    FailuresNeverMove,
    /// A credential stays with an owner whose circuit breaker is open.
    WaitingNeverMoves,
    /// Material that the issuer has refused is never sent again.
    RefusalsAreFinal,
    /// The mint journal is written, but not synced.
    JournalIsNotSynced,
    /// A response is refused once its mint has been retried.
    LateResponsesAreRefused,
    /// A narrowed token that its issuer returns a second time gets a whole new lifetime.
    RepeatedTokenIsRenewed,
    /// The refresh token in the response to a narrowed mint is dropped.
    LentRotationIsLost,
    /// A connector's change ends with the leader under which it has begun.
    BatchesEndWithLeader,
    /// The limiter treats single-use refresh tokens like material that is safe to send again.
    GrantsAreNotGuarded,
    /// A refused grant counts as evidence that the issuer is healthy, and never as proof of a loss.
    RefusalsAreSuccesses,
    /// Each reader gets a place in the issuer's queue, however long that is.
    EveryReaderIsQueued,
    /// Tokens that are about to expire wait behind all readers.
    ExpiringTokensWait,
    /// Readers are served in the order of their arrival, even if they are about to leave.
    OldestReaderIsFirst,
    /// Credentials that have failed keep probing an outage, which lengthens their own backoff.
    SuspectsProbe,
    /// Readers wait in an outage, however long it has lasted.
    OutagesNeverLast,
}

impl Mutant {
    /// Each mutant with its *known seed*, which found it last time and is tried first.
    pub const ALL: &[(Self, u64)] = &[
        (Self::Replica(Defect::IgnoresConfiguredPeers), 327),
        (Self::Replica(Defect::FollowsAnyHistory), 123),
        (Self::Replica(Defect::StopsWithoutMajority), 567),
        (Self::Replica(Defect::HeartbeatsAreHealth), 5),
        (Self::Replica(Defect::IgnoresCallers), 75),
        (Self::Replica(Defect::RestartsTicketTimers), 9),
        (Self::Replica(Defect::TrustsClockJumps), 12),
        (Self::Replica(Defect::NoJournal), 249),
        (Self::Replica(Defect::NoTicketFencing), 269),
        (Self::Replica(Defect::ResultsNeedOwnRaft), 17),
        (Self::FailuresNeverMove, 99),
        (Self::WaitingNeverMoves, 19),
        (Self::RefusalsAreFinal, 4),
        (Self::JournalIsNotSynced, 249),
        (Self::LateResponsesAreRefused, 25),
        (Self::RepeatedTokenIsRenewed, 0),
        (Self::LentRotationIsLost, 0),
        (Self::BatchesEndWithLeader, 18),
        (Self::Replica(Defect::RoundsNeverEndEarly), 234),
        (Self::Replica(Defect::TenantsShareLine), 74),
        (Self::GrantsAreNotGuarded, 42),
        (Self::RefusalsAreSuccesses, 42),
        (Self::EveryReaderIsQueued, 178),
        (Self::ExpiringTokensWait, 178),
        (Self::OldestReaderIsFirst, 178),
        (Self::SuspectsProbe, 338),
        (Self::OutagesNeverLast, 210),
    ];

    pub fn named(name: &str) -> Self {
        let mut mutants = Self::ALL.iter().map(|(mutant, _)| *mutant);
        mutants
            .find(|mutant| mutant.name() == name)
            .unwrap_or_else(|| panic!("there is no mutant {name}"))
    }

    pub fn name(self) -> String {
        match self {
            Self::Replica(defect) => format!("{defect:?}"),
            _ => format!("{self:?}"),
        }
    }

    /// The checks of which one has to fail.
    pub fn breaks(self) -> &'static [&'static str] {
        match self {
            Self::Replica(Defect::IgnoresConfiguredPeers) => &["G4", "G5", "G15"],
            Self::Replica(Defect::FollowsAnyHistory) => &["last copy"],
            Self::Replica(Defect::StopsWithoutMajority) => &["majority"],
            Self::Replica(Defect::MisappliesEntry) => &["G15"],
            Self::Replica(Defect::HeartbeatsAreHealth) => &["G14"],
            Self::Replica(Defect::IgnoresCallers) => &["G5"],
            Self::Replica(Defect::RestartsTicketTimers) => &["G13"],
            Self::Replica(Defect::TrustsClockJumps) => &["G26"],
            Self::Replica(Defect::NoJournal) | Self::JournalIsNotSynced => &["journal"],
            Self::Replica(Defect::NoTicketFencing) => &["G2"],
            Self::FailuresNeverMove
            | Self::WaitingNeverMoves
            | Self::ExpiringTokensWait
            | Self::Replica(Defect::RoundsNeverEndEarly) => &["failover"],
            Self::Replica(Defect::TenantsShareLine) => &["tenants"],
            Self::GrantsAreNotGuarded | Self::RefusalsAreSuccesses => &["grants"],
            Self::EveryReaderIsQueued
            | Self::OldestReaderIsFirst
            | Self::SuspectsProbe
            | Self::OutagesNeverLast => &["readers"],
            Self::Replica(Defect::ResultsNeedOwnRaft) | Self::LateResponsesAreRefused => {
                &["survival"]
            }
            Self::RepeatedTokenIsRenewed => &["G7"],
            Self::LentRotationIsLost => &["G5"],
            Self::RefusalsAreFinal => &["liveness"],
            Self::BatchesEndWithLeader => &["batches"],
            Self::Replica(defect) => panic!("{defect:?} is for the chaos tests"),
        }
    }
}

/// The proposer of a replica's actors. It observes their commands, and changes some of them for a
/// mutant, so that the state machine needs no switch for that.
pub struct ActorProposer {
    pub node: Node,
    pub host: &'static Host,
    pub issuers: Arc<Issuers>,
    pub mutant: Option<Mutant>,
}

impl ActorProposer {
    /// G5 promises that a response is on the disk before its commit is proposed, unless the disk
    /// fails or hangs.
    fn note_commit(&self, commit: &CommitMint) {
        let mut issuers = self.issuers.lock();
        if let Some(request) = issuers.requests.get_mut(&commit.ticket)
            && self.host.has_had_healthy_disk(request.sent_at)
            && !self.host.has_crashed()
        {
            request.journalled_at.get_or_insert(now());
        }
    }

    fn is_narrowed(&self, commit: &CommitMint) -> bool {
        self.issuers.lock().requests[&commit.ticket].scope.is_some()
    }

    fn is_refused(&self, id: &CredentialId) -> bool {
        let state = self.node.state();
        let refresh = state.credentials.get(id).and_then(|c| c.refresh.as_ref());
        refresh.is_some_and(|refresh| refresh.refused_since().is_some())
    }
}

#[async_trait]
impl Proposer for ActorProposer {
    async fn propose_for(
        &self,
        by: Option<Origin>,
        mut command: Command,
    ) -> Result<Answer, ProposeError> {
        let disabled = || ProposeError::Unavailable("the mutant never does this".to_owned());

        match (&mut command, self.mutant) {
            (Command::CommitMint(commit), Some(Mutant::LateResponsesAreRefused)) => {
                self.note_commit(commit);

                // A replica that has just returned does not know of the retry yet.
                let position = self.node.read_index().await?;
                let is_current = self.node.reached(position, Duration::from_secs(1)).await;
                let state = self.node.state();
                if !is_current
                    || state.credentials[&commit.credential]
                        .superseded_ticket(commit.ticket)
                        .is_some()
                {
                    return Err(disabled());
                }
            }
            (Command::CommitMint(commit), Some(Mutant::RepeatedTokenIsRenewed))
                if self.is_narrowed(commit) =>
            {
                commit.mint.lifetime_ms = Some(TOKEN_LIFETIME_MS);
            }
            (Command::CommitMint(commit), Some(Mutant::LentRotationIsLost))
                if self.is_narrowed(commit) =>
            {
                commit.mint.new_material.clear();
            }
            (Command::CommitMint(commit), _) => self.note_commit(commit),
            // A throttled mint is retried with the same backoff, but does not move.
            (Command::FailMint(fail), Some(Mutant::FailuresNeverMove))
                if fail.failure.class == FailureClass::Unsent =>
            {
                fail.failure.class = FailureClass::Throttled;
            }
            (Command::PassCredential(_), Some(Mutant::WaitingNeverMoves)) => return Err(disabled()),
            (Command::RescheduleConnections(_), Some(Mutant::BatchesEndWithLeader))
                if self.node.status().leader != Some(ReplicaId(1)) =>
            {
                return Err(disabled());
            }
            (Command::GrantTicket(grant), Some(Mutant::RefusalsAreFinal))
                if self.is_refused(&grant.credential) =>
            {
                return Err(disabled());
            }
            _ => {}
        }
        self.node.propose_for(by, command).await
    }
}
