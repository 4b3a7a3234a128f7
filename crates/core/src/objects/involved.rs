//! The part of an audit record that says whose tokens the event concerns: a workspace, its
//! providers, and possibly the user of a connector. Operators filter the audit trail by these.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::connector::UserId;
use crate::id::{CredentialKey, Name, ProviderId, Workspace};
use crate::labels::Labels;
use crate::provider::{Provider, Sandbox};
use crate::state::State;
use crate::time::CalendarMs;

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
    /// The labels by which a client selects providers, before and after a change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selections: Vec<Labels>,
    /// The scheme, host and port of a route's own URL. Its path and query may hold a secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
    /// When the tokens were read, if the record could only be written later, for example because
    /// the cluster had no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_at: Option<CalendarMs>,
}

impl Involved {
    /// Without providers and without a user.
    pub fn in_workspace(workspace: Workspace) -> Self {
        Self {
            workspace,
            providers: Vec::new(),
            user: None,
            selections: Vec::new(),
            destination: None,
            read_at: None,
        }
    }

    /// For an event of a provider, a connector or a connection.
    pub fn from_provider(provider: &Provider) -> Self {
        Self {
            providers: vec![(provider.audited_id(), provider.name.clone())],
            user: provider.user().cloned(),
            ..Self::in_workspace(provider.workspace.clone())
        }
    }

    /// For an event that concerns the access of a sandbox to `providers`.
    pub(crate) fn from_sandbox(state: &State, sandbox: &Sandbox, providers: &[ProviderId]) -> Self {
        let providers = providers.iter().filter_map(|id| state.providers.get(id));
        Self {
            providers: providers.map(|p| (p.id, p.name.clone())).collect(),
            user: sandbox.user.clone(),
            ..Self::in_workspace(sandbox.workspace.clone())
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
        if !self.selections.is_empty() {
            let selections = Vec::from_iter(self.selections.iter().map(selection_text));
            fields.insert("labels", selections.join(" "));
        }
        if let Some(destination) = &self.destination {
            fields.insert("destination", destination.clone());
        }
        if let Some(read_at) = self.read_at {
            fields.insert("read_at_ms", read_at.0.to_string());
        }
    }
}

fn selection_text(labels: &Labels) -> String {
    Vec::from_iter(labels.iter().map(|(name, value)| format!("{name}={value}"))).join(",")
}

impl Provider {
    /// The text in the field `object` of the record about an operator's read of the credential
    /// `key`.
    pub(crate) fn audited_token(&self, key: &CredentialKey) -> String {
        let token = format!("{}/{} {key}", self.workspace, self.name);
        match self.user() {
            Some(user) => format!("{token} user={user}"),
            None => token,
        }
    }

    /// The id under which [`Involved`] lists it: for a connection, that of its connector.
    pub fn audited_id(&self) -> ProviderId {
        self.connection
            .as_ref()
            .map_or(self.id, |connection| connection.connector)
    }
}
