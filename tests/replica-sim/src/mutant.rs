//! Safeguards that can be disabled one at a time, to prove that random seeds find the faults that they prevent.

use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::audit::Origin;
use evermint_core::command::{Answer, Command};
use evermint_core::mint::FailureClass;
use evermint_core::port::{ProposeError, Proposer};
use evermint_replica::Node;
use evermint_runtime::Defect;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A defect in the replica.
    Replica(Defect),
    /// A credential stays with its owner however often its mint fails.
    FailuresNeverMove,
    /// A credential stays with an owner whose circuit breaker is open.
    WaitingNeverMoves,
}

impl Mutant {
    pub fn named(name: &str) -> Self {
        match name {
            "IgnoresConfiguredPeers" => Self::Replica(Defect::IgnoresConfiguredPeers),
            "FollowsAnyHistory" => Self::Replica(Defect::FollowsAnyHistory),
            "StopsWithoutMajority" => Self::Replica(Defect::StopsWithoutMajority),
            "HeartbeatsAreHealth" => Self::Replica(Defect::HeartbeatsAreHealth),
            "FailuresNeverMove" => Self::FailuresNeverMove,
            "WaitingNeverMoves" => Self::WaitingNeverMoves,
            _ => panic!("there is no mutant {name}"),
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
            Self::FailuresNeverMove | Self::WaitingNeverMoves => &["failover"],
        }
    }
}

/// The proposer for the actors of `node`.
pub fn proposer(node: Node, mutant: Option<Mutant>) -> Arc<dyn Proposer> {
    match mutant {
        Some(mutant) => Arc::new(MutatedProposer { node, mutant }),
        None => Arc::new(node),
    }
}

/// Disables failover by changing commands on their way to the log, so that the state machine needs no switch for it.
struct MutatedProposer {
    node: Node,
    mutant: Mutant,
}

#[async_trait]
impl Proposer for MutatedProposer {
    async fn propose_for(
        &self,
        by: Option<Origin>,
        mut command: Command,
    ) -> Result<Answer, ProposeError> {
        match (&mut command, self.mutant) {
            // A throttled mint is retried with the same backoff, but does not move.
            (Command::FailMint(fail), Mutant::FailuresNeverMove)
                if fail.failure.class == FailureClass::Unsent =>
            {
                fail.failure.class = FailureClass::Throttled;
            }
            (Command::PassCredential(_), Mutant::WaitingNeverMoves) => {
                return Err(ProposeError::Unavailable("failover is disabled".to_owned()));
            }
            _ => {}
        }
        self.node.propose_for(by, command).await
    }
}
