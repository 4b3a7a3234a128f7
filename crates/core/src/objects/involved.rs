//! Whose tokens an audit record is about.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::connector::UserId;
use crate::id::{Name, ProviderId, Workspace};
use crate::provider::{Provider, Sandbox};
use crate::state::State;

/// The providers and the user of an event, as they were at its time. They can be renamed or deleted
/// while the record stays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Involved {
    /// The workspace of all providers.
    pub workspace: Workspace,
    /// Providers and connectors. A connection is represented by its connector and its user.
    pub providers: Vec<(ProviderId, Name)>,
    /// The user of a connection or a sandbox.
    pub user: Option<UserId>,
}

impl Involved {
    /// For an event of a provider, a connector or a connection.
    pub fn from_provider(provider: &Provider) -> Self {
        Self {
            workspace: provider.workspace.clone(),
            providers: vec![(provider.audited_id(), provider.name.clone())],
            user: provider.user().cloned(),
        }
    }

    /// For an event that concerns the access of a sandbox to `providers`.
    pub(crate) fn from_sandbox(state: &State, sandbox: &Sandbox, providers: &[ProviderId]) -> Self {
        let providers = providers.iter().filter_map(|id| state.providers.get(id));
        Self {
            workspace: sandbox.workspace.clone(),
            providers: providers.map(|p| (p.id, p.name.clone())).collect(),
            user: sandbox.user.clone(),
        }
    }

    /// Adds its part of the [exported fields](crate::audit::AuditRecord::fields).
    pub(crate) fn add_fields(&self, fields: &mut BTreeMap<&'static str, String>) {
        let ids = Vec::from_iter(self.providers.iter().map(|(id, _)| id.to_string()));
        let names = Vec::from_iter(self.providers.iter().map(|(_, name)| name.as_str()));

        fields.insert("workspace", self.workspace.to_string());
        fields.insert("provider_ids", ids.join(" "));
        fields.insert("providers", names.join(" "));
        if let Some(user) = &self.user {
            fields.insert("user", user.to_string());
        }
    }
}

impl Provider {
    /// The id under which [`Involved`] lists it: for a connection, that of its connector.
    pub fn audited_id(&self) -> ProviderId {
        self.connection
            .as_ref()
            .map_or(self.id, |connection| connection.connector)
    }
}
