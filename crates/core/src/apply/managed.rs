//! Applies the commands for objects that are managed as code: their labels, and the *set* that they
//! belong to.
//!
//! A set is the named group of files from which `evermint apply` created an object.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::provider::check_count;
use super::{Tx, changed};
use crate::command::{AssignSet, Command, CreateForSet, Outcome, Refusal, SetLabels};
use crate::labels::{LABELS_MAX, Labels};
use crate::record::Key;

impl Tx<'_> {
    pub(super) fn set_labels(&mut self, command: &SetLabels) -> Outcome {
        let mut provider = self.provider(command.provider)?;
        let labels = changed_labels(&provider.labels, &command.labels)?;
        if labels == provider.labels {
            return changed(false);
        }

        provider.labels = labels;
        provider.version += 1;
        self.audit_provider("set-labels", &provider);
        self.put_provider(provider);
        changed(true)
    }

    /// Runs a command that creates objects, and assigns the new objects to the set.
    pub(super) fn create_for_set(
        &mut self,
        CreateForSet { set, command }: &CreateForSet,
    ) -> Outcome {
        if !CreateForSet::takes(command) {
            return Err(Refusal::Internal);
        }

        let done = self.execute(command)?;
        let objects = match command {
            Command::CreateProvider(c) => vec![Key::Provider(c.id)],
            Command::ImportProfiles(c) => c
                .profiles
                .iter()
                .map(|p| Key::Profile(c.scope.clone(), p.id.clone()))
                .collect(),
            Command::SetRoute(c) => {
                let key = (c.workspace.clone(), c.name.clone());

                // The same command also updates routes, and an existing route keeps its set.
                let new = self.state.routes.get(&key).filter(|r| r.version == 1);
                Vec::from_iter(new.map(|r| Key::Route(r.workspace.clone(), r.name.clone())))
            }
            Command::CreateSandbox(c) => vec![Key::Sandbox(c.id)],
            Command::CreateClient(c) => vec![Key::Client(c.id)],
            _ => Vec::new(),
        };

        for object in objects {
            self.put_set(object, set);
        }
        Ok(done)
    }

    pub(super) fn assign_set(&mut self, AssignSet { object, set }: &AssignSet) -> Outcome {
        let Some(name) = self.put_set(object.clone(), set) else {
            return changed(false);
        };
        self.audit_change("assign-set", format_args!("{name} set={set}"));
        changed(true)
    }

    /// Assigns an object to a set. Returns the object's name for the audit trail, or `None` if it
    /// does not exist.
    fn put_set(&mut self, object: Key, set: &str) -> Option<String> {
        // Updates one record, and formats its name from the given fields. The records have
        // different types, so this cannot be a function.
        macro_rules! put {
            ($map:expr, $id:expr, $scope:ident, $($name:ident).+) => {{
                let found = Arc::make_mut($map.get_mut($id)?);
                set.clone_into(&mut found.set);
                format!("{}/{}", found.$scope, found.$($name).+)
            }};
        }

        let state = &mut *self.state;
        let name = match object.clone() {
            Key::Provider(id) => put!(state.providers, &id, workspace, name),
            Key::Profile(scope, id) => put!(state.profiles, &(scope, id), scope, profile.id),
            Key::Route(of, name) => put!(state.routes, &(of, name), workspace, name),
            Key::Sandbox(id) => put!(state.sandboxes, &id, workspace, name),
            Key::Client(id) => put!(state.clients, &id, workspace, name),
            Key::Webhook(id) => put!(state.webhooks.all, &id, workspace, name),
            _ => return None,
        };
        self.touched.insert(object);
        Some(name)
    }
}

/// The labels after setting some, and deleting those with `None`.
pub(super) fn changed_labels(
    labels: &Labels,
    changes: &BTreeMap<String, Option<String>>,
) -> Result<Labels, Refusal> {
    let mut labels = labels.clone();
    for (name, value) in changes {
        match value {
            Some(value) => labels.insert(name.clone(), value.clone()),
            None => labels.remove(name),
        };
    }
    check_count("labels", labels.len(), LABELS_MAX)?;
    Ok(labels)
}
