//! Lists the workspaces. They have no record of their own: a workspace exists while it contains an
//! object.

use std::collections::BTreeMap;

use evermint_core::id::Workspace;
use evermint_core::profile::Scope;

use crate::auth::caller::Call;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::Error;
use crate::operations::Operations;

#[derive(Default)]
pub(crate) struct ObjectCounts {
    pub(crate) providers: u64,
    pub(crate) connectors: u64,
    pub(crate) connections: u64,
    pub(crate) sandboxes: u64,
    pub(crate) clients: u64,
}

impl Operations {
    /// The workspaces that the caller may read, by name.
    pub(crate) fn workspaces(&self, call: &Call) -> Result<Vec<(Workspace, ObjectCounts)>, Error> {
        call.require(Role::Reader, RoleTarget::Anywhere)?;
        let state = self.state();
        let mut by_name: BTreeMap<&Workspace, ObjectCounts> = BTreeMap::new();
        for provider in state.named_providers() {
            let counts = by_name.entry(&provider.workspace).or_default();
            if provider.is_connector() {
                counts.connectors += 1;
                counts.connections += state.connection_count_of(provider.id);
            } else {
                counts.providers += 1;
            }
        }

        for (workspace, count) in state.sandbox_counts() {
            by_name.entry(workspace).or_default().sandboxes += count;
        }

        for client in state.clients.values() {
            by_name.entry(&client.workspace).or_default().clients += 1;
        }

        // Webhooks and profiles are not counted, but their workspaces exist.
        for webhook in state.webhooks.all.values() {
            by_name.entry(&webhook.workspace).or_default();
        }

        for (scope, _) in state.profiles.keys() {
            if let Scope::Workspace(workspace) = scope {
                by_name.entry(workspace).or_default();
            }
        }

        by_name.retain(|workspace, _| call.require(Role::Reader, *workspace).is_ok());
        Ok(by_name
            .into_iter()
            .map(|(w, counts)| (w.clone(), counts))
            .collect())
    }
}
