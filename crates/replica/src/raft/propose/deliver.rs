//! Delivers the result of a mint without this replica's own Raft.
//!
//! A disk error stops both the journal and Raft, so the replica holds the only copy of a refresh
//! token and no longer learns who leads. It can still call the other members, of which the leader
//! accepts the result.

use evermint_core::command::{Answer, Command};
use evermint_failpoint::{Defect, has_defect};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::timeout;

use super::{AttemptOutcome, forward};
use crate::local::Local;
use crate::raft::own_proposal;

/// Offers the result of a mint to every other member, and returns the leader's answer. `None` for
/// any other command, and if no leader answers in time.
pub(super) async fn through_any_member(local: &Local, command: &Command) -> Option<Answer> {
    // These commands name their ticket, so a duplicate is harmless.
    let is_result = matches!(
        command,
        Command::CommitMint(_) | Command::FailMint(_) | Command::AbandonTicket(_)
    );
    if !is_result || has_defect(Defect::ResultsNeedOwnRaft) {
        return None;
    }

    let proposal = own_proposal(command.clone());
    let mut members = Vec::from_iter(local.views.state().replicas.keys().copied());
    members.retain(|member| *member != local.me.replica && !local.trust.is_forked(*member));

    let mut attempts = FuturesUnordered::new();
    for member in members {
        attempts.push(timeout(local.patience(), forward(local, member, &proposal)));
    }
    while let Some(outcome) = attempts.next().await {
        if let Ok(AttemptOutcome::Done(answer)) = outcome {
            return Some(answer);
        }
    }
    None
}
