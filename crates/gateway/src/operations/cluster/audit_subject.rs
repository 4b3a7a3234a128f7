//! Finds the audit records about one provider or connector, which may have been renamed or deleted.
//!
//! That provider is the *subject* of a search. The record of a change has an *object*, a text that
//! names what was changed: a provider as `WORKSPACE/NAME`, and a credential as `ID:KEY`. Many
//! records also have an *owner*, which lists the providers that they concern by id.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::audit::{AuditEvent, EventKind};
use evermint_core::command::Kind;
use evermint_core::id::{CredentialKey, Name, ProviderId, Workspace};
use evermint_core::involved::Involved;
use evermint_core::labels::has_all;
use evermint_core::profile::Scope;
use evermint_core::provider::Provider;
use evermint_core::state::State;

use super::audit_owners::credential_in;
use crate::error::{self, Error};

/// The changes whose object is the name of a provider or a connector.
const PROVIDER_COMMANDS: [&str; 9] = [
    "create-provider",
    "update-provider",
    "rename-provider",
    "delete-provider",
    "set-labels",
    "create-connector",
    "update-connector",
    "resume-connector",
    "delete-connector",
];

/// The changes whose object is `SCOPE/ID, ID, …`.
const PROFILE_COMMANDS: [&str; 3] = ["import-profiles", "update-profile", "delete-profile"];

/// The provider of the wanted records.
pub(crate) struct AuditSubject {
    /// The ids of the providers that have or had the name. Empty if it is deleted, and the record
    /// of its creation is gone.
    ids: Vec<ProviderId>,
    /// `WORKSPACE/NAME`; `None` if the caller has given an id.
    object: Option<String>,
    /// `None` if it is deleted.
    current: Option<Arc<Provider>>,
}

impl AuditSubject {
    /// Resolves `name`, which may also be the id of a provider. `kind` is the kind of event that
    /// the caller searches for.
    ///
    /// A name stands for every provider that has had it, so that a new one cannot hide who had
    /// access to an old one. The exception is a search for mints alone: `evermint explain` shows it
    /// as the history of the current provider.
    pub(crate) fn find(
        state: &State,
        workspace: &Workspace,
        name: &Name,
        kind: Option<EventKind>,
    ) -> Result<Self, Error> {
        let object = Some(format!("{workspace}/{name}"));
        if let Some(provider) = state.provider_named(workspace, name) {
            let mut ids = vec![provider.id];
            if kind != Some(EventKind::Mint) {
                ids.extend(former_ids(state, workspace, name));
            }
            return Ok(Self {
                ids,
                object,
                current: Some(Arc::clone(provider)),
            });
        }
        if let Ok(id) = name.as_str().parse() {
            return Ok(Self {
                ids: vec![id],
                object: None,
                current: state.providers.get(&id).cloned(),
            });
        }

        // No provider has the name now. It is valid only if some record is about it.
        let former = Self {
            ids: former_ids(state, workspace, name),
            object,
            current: None,
        };
        if state
            .audit
            .values()
            .any(|record| former.matches(&record.event, record.involved.as_deref(), None))
        {
            Ok(former)
        } else {
            Err(error::not_found(Kind::Provider, name))
        }
    }

    /// Whether an event with this `owner` is about the provider, and if given, about its credential
    /// `key`.
    pub(crate) fn matches(
        &self,
        event: &AuditEvent,
        owner: Option<&Involved>,
        key: Option<&CredentialKey>,
    ) -> bool {
        let mut involved = owner.into_iter().flat_map(|owner| &owner.providers);
        let is_involved = involved.any(|(id, _)| self.ids.contains(id))
            || owner.is_some_and(|owner| self.is_selected_by(owner));

        let is_key = |other: &str| key.is_none_or(|key| key.as_str() == other);
        let is_named = |other: &str| is_involved || self.object.as_deref() == Some(other);
        let has_id = |id: ProviderId| is_involved || self.ids.contains(&id);

        match event {
            AuditEvent::Mint { credential, .. } | AuditEvent::Revocation { credential, .. } => {
                has_id(credential.provider) && is_key(credential.key.as_str())
            }
            AuditEvent::Refused(_) => false,
            AuditEvent::Change { command, object }
                if matches!(command.as_str(), "read-token" | "read-issuer-response") =>
            {
                // The object is `WORKSPACE/NAME KEY`.
                let mut words = object.split(' ');
                words.next().is_some_and(is_named) && words.next().is_some_and(is_key)
            }
            AuditEvent::Change { command, object }
                if PROVIDER_COMMANDS.contains(&command.as_str()) =>
            {
                key.is_none()
                    && renamed(object).map_or(is_named(object), |(old, new)| {
                        is_named(old) || is_named(&new)
                    })
            }
            AuditEvent::Change { command, object }
                if PROFILE_COMMANDS.contains(&command.as_str()) =>
            {
                is_involved || self.has_type_in(object)
            }
            // Records of sandboxes, routes and clients count for all credentials of a provider.
            AuditEvent::Change { object, .. } => {
                credential_in(object).map_or(is_involved, |(id, other)| has_id(id) && is_key(other))
            }
        }
    }

    /// Whether the record of a client has a label selector that matches the provider now. The
    /// record cannot list a provider that got its labels only later.
    fn is_selected_by(&self, client: &Involved) -> bool {
        self.current.as_ref().is_some_and(|provider| {
            let mut selections = client.selections.iter();
            provider.workspace == client.workspace
                && selections.any(|selection| has_all(&provider.labels, selection))
        })
    }

    /// Whether the object of a record lists a profile that the provider can use.
    fn has_type_in(&self, object: &str) -> bool {
        let (Some(provider), Some((scope, ids))) = (&self.current, object.split_once('/')) else {
            return false;
        };
        let scopes = [
            Scope::Platform,
            Scope::Workspace(provider.workspace.clone()),
        ];
        scopes.iter().any(|usable| usable.to_string() == scope)
            && ids.split(", ").any(|id| id == provider.kind.as_str())
    }
}

/// The ids of the providers that have had this name, as far as the trail and the revocations still
/// show them.
fn former_ids(state: &State, workspace: &Workspace, name: &Name) -> Vec<ProviderId> {
    let revoked = state
        .revocations
        .values()
        .filter(|r| (&r.workspace, &r.provider) == (workspace, name));
    let mut ids = Vec::from_iter(revoked.map(|r| r.id.credential.provider));

    let involved = state
        .audit
        .values()
        .filter_map(|record| record.involved.as_ref());
    for (id, known) in involved
        .filter(|i| i.workspace == *workspace)
        .flat_map(|i| &i.providers)
    {
        if known == name && !ids.contains(id) {
            ids.push(*id);
        }
    }

    // Records from below feature level 7 link a name to an id only by their order. So replay the
    // trail, and keep track of the id that each name stands for.
    let wanted = format!("{workspace}/{name}");
    let mut named: BTreeMap<String, ProviderId> = BTreeMap::new();
    let mut created = None;
    for record in state.audit.values() {
        let AuditEvent::Change { command, object } = &record.event else {
            continue;
        };

        match command.as_str() {
            "create-provider" | "create-connector" => {
                named.remove(object);
                created = Some((record.position, object));
            }
            // The command that creates a provider also configures its refreshes, and their records
            // have its id.
            "configure-refresh" => {
                if let Some((_, name)) =
                    created.filter(|(position, _)| *position == record.position)
                    && let Some((id, _)) = credential_in(object)
                {
                    named.insert(name.clone(), id);
                }
            }
            "rename-provider" => {
                if let Some((old, new)) = renamed(object)
                    && let Some(id) = named.remove(old)
                {
                    named.insert(new, id);
                }
            }
            _ => continue,
        }
        ids.extend(named.get(&wanted).filter(|id| !ids.contains(id)).copied());
    }
    ids
}

/// Both names in `WORKSPACE/OLD to NEW`, each with the workspace.
fn renamed(object: &str) -> Option<(&str, String)> {
    let (old, new) = object.split_once(" to ")?;
    let (workspace, _) = old.split_once('/')?;
    Some((old, format!("{workspace}/{new}")))
}
