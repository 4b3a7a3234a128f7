//! What the methods about sandboxes share, and their expiry.

pub(crate) mod attachments;
pub(crate) mod calls;

mod grant_risk;
pub(crate) mod ownership;
pub(crate) mod tokens;

use std::time::Duration;

use evermint_core::clock_changes::ClockChanges;
use evermint_core::command::{Command, ExpireSandboxes};
use evermint_core::id::{Name, ShardId, Workspace};
use evermint_core::state::State;

use super::Operations;

/// How often a replica looks for expired sandboxes.
const EXPIRY_CHECK: Duration = Duration::from_millis(250);

/// The owner of the first shard deletes expired sandboxes. The other replicas wait this long before
/// they do, so that normally only one proposes the command.
const EXPIRY_DELAY: Duration = Duration::from_secs(3);

/// A sandbox and a provider, by their names.
pub(crate) struct Attachment {
    pub(crate) workspace: Workspace,
    pub(crate) sandbox: Name,
    pub(crate) provider: Name,
}

impl Operations {
    /// Suspends expired sandboxes, and deletes them once their expiry is certain. Never returns.
    pub(crate) async fn expire_sandboxes(&self) {
        // The inputs from which `next_expiry` was calculated. Clients are among them, because the
        // sandboxes of a deleted backend are deleted too.
        let mut seen_sandboxes = State::default().sandboxes;
        let mut seen_clients = State::default().clients;
        let mut seen_changes = ClockChanges::default();
        let mut next_expiry = None;
        loop {
            tokio::time::sleep(EXPIRY_CHECK).await;
            let state = self.state();

            // Finding the next expiry scans the suspended sandboxes, so it is repeated only after a change.
            if !seen_sandboxes.ptr_eq(&state.sandboxes)
                || !seen_clients.ptr_eq(&state.clients)
                || seen_changes != state.meta.clock_changes
            {
                seen_sandboxes = state.sandboxes.clone();
                seen_clients = state.clients.clone();
                seen_changes.clone_from(&state.meta.clock_changes);
                next_expiry = state.next_sandbox_expiry();
            }

            let (me, _) = self.replica.view.identity();
            let delay = match state.shards.get(&ShardId(0)) {
                Some(owner) if owner.replica == me => Duration::ZERO,
                Some(_) | None => EXPIRY_DELAY,
            };
            drop(state);
            if next_expiry.is_some_and(|end| end + delay <= self.replica.now()) {
                let command = Command::ExpireSandboxes(ExpireSandboxes {});
                if let Err(error) = self.ports.proposer.propose(command).await {
                    tracing::debug!(%error, "cannot delete expired sandboxes yet");
                }
            }
        }
    }
}
