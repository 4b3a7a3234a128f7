//! Keeps narrowed tokens working when a provider changes between a key and an identity.

use evermint_core::derived;
use evermint_proto::reason::Reason;

use super::planner::Planner;
use super::stages::{Draft, PlannedRefresh};
use crate::error::{self, Error};

impl Planner<'_> {
    /// Refuses a change between a key and an identity that would leave narrowed sandboxes or
    /// clients without a token.
    pub(super) fn check_narrowings(&self, draft: &Draft) -> Result<(), Error> {
        for new in &draft.refreshes {
            let users = self.stranded_users(draft, new).join(", ");
            if !users.is_empty() {
                let message = format!(
                    "the narrowed tokens of {users} cannot be minted after this change, so nothing was changed; detach the provider there first and narrow it again afterwards, or move them to a new provider"
                );
                return Err(error::new(Reason::FailedPrecondition, message));
            }
        }
        Ok(())
    }

    /// Names the sandboxes and clients whose narrowed tokens the refresh `new` could no longer
    /// mint.
    fn stranded_users(&self, draft: &Draft, new: &PlannedRefresh) -> Vec<String> {
        let config = &new.plan.config;
        let old = self.stored_refresh(&new.id).map(|(_, old)| old);
        let Some(old) = old.filter(|old| old.config.identity() != config.identity()) else {
            return Vec::new();
        };

        let mut users = Vec::new();
        for child in derived::children(self.state, &new.id) {
            let Some(narrowing) = child
                .narrowing()
                .filter(|n| n.strategy == old.config.strategy)
            else {
                continue;
            };
            let checked = self.ports.policy.narrow(
                config,
                &new.plan.secrets,
                narrowing.clone(),
                &draft.provider.name,
            );
            if narrowing.strategy == config.strategy && checked.is_ok() {
                continue;
            }

            let sandboxes = self
                .state
                .sandboxes_with(child.id.provider)
                .filter(|sandbox| {
                    sandbox
                        .attachment(child.id.provider)
                        .narrowed
                        .is_some_and(|used| used.key == child.id.key)
                });
            users.extend(sandboxes.map(|sandbox| format!("sandbox {}", sandbox.name)));
            let clients = self
                .state
                .clients
                .values()
                .filter(|client| client.may_read(&child.id));
            users.extend(clients.map(|client| format!("client {}", client.name)));
        }
        users
    }
}
