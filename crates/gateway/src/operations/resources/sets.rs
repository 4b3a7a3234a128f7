//! Tracks which set of files an object belongs to.
//!
//! `evermint apply` records its set in every object that it creates. `--prune` deletes only the
//! objects of its own set, and `--adopt` moves existing objects into it.

use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::audit::Origin;
use evermint_core::command::{Answer, AssignSet, Command, CreateForSet};
use evermint_core::port::{ProposeError, Proposer};
use evermint_core::profile::Scope;
use evermint_core::record::Key;
use evermint_proto::reason::Reason;

use super::Stored;
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::plan::diff::Diff;

/// The set of files that one run of `evermint apply` applies.
pub(crate) struct Set {
    pub(crate) name: String,
    /// Whether the run takes over existing objects that are not in this set.
    pub(crate) adopts: bool,
}

impl Set {
    /// Checks the set of an existing object that the run declares. Returns the command that adopts
    /// it, if the run does.
    pub(crate) fn claim(
        &self,
        stored: Stored<'_>,
        changes: &mut Diff,
    ) -> Result<Option<AssignSet>, Error> {
        let own = self.name.as_str();
        let other = stored.set();
        if own == other {
            return Ok(None);
        }
        if self.adopts {
            changes.add("set", other, own);
            return Ok(Some(AssignSet {
                object: stored.key(),
                set: own.to_owned(),
            }));
        }

        // A name that was derived from paths can differ for the same files, so only two chosen
        // names are a conflict.
        if is_named(own) && is_named(other) {
            let message = format!(
                "belongs to the set {other}, whose --prune would delete it; --adopt moves it to the set {own}"
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }

        if !other.is_empty() {
            changes.warnings.push(format!(
                "belongs to the set {other}, so only that set can prune it; --adopt moves it"
            ));
        } else if is_named(own) {
            changes
                .warnings
                .push("belongs to no set, so --prune never deletes it; --adopt adds it".to_owned());
        }
        Ok(None)
    }
}

/// Whether somebody chose the name. Otherwise it is the paths of the files or their digest, and
/// differs between checkouts.
fn is_named(set: &str) -> bool {
    let is_digest = set.len() == 64 && set.bytes().all(|b| b.is_ascii_hexdigit());
    !(set.is_empty() || set.starts_with('/') || is_digest)
}

impl Operations {
    /// Operations that record `set` in the objects that they create.
    pub(crate) fn for_set(&self, set: String) -> Self {
        let proposer = Arc::clone(&self.ports.proposer);
        self.redirected(
            Arc::new(SetRecorder { set, proposer }),
            Arc::clone(&self.replica),
        )
    }

    /// Moves an object to another set. That set's `--prune` can then delete it, so this needs the
    /// role for deleting the object.
    pub(crate) async fn adopt(
        &self,
        call: &Call,
        scope: &Scope,
        command: AssignSet,
    ) -> Result<(), Error> {
        let role = if matches!(command.object, Key::Provider(_)) {
            Role::Maintainer
        } else {
            Role::Editor
        };
        let permit = call.require(role, scope)?;
        self.propose(&permit, Command::AssignSet(command))
            .await
            .map(drop)
    }
}

/// A proposer that adds the set to every command that creates an object.
struct SetRecorder {
    set: String,
    proposer: Arc<dyn Proposer>,
}

impl SetRecorder {
    fn mark(&self, command: Command) -> Command {
        let set = self.set.clone();
        match command {
            command if set.is_empty() => command,
            Command::ApplyPlan(mut plan) => {
                // `CreateForSet` cannot wrap the creation of a connector or a webhook, so a further
                // command assigns their set.
                let object = plan.edits.iter().find_map(|edit| match edit {
                    Command::CreateConnector(new) => Some(Key::Provider(new.provider.id)),
                    Command::CreateWebhook(new) => Some(Key::Webhook(new.id)),
                    _ => None,
                });
                let assigned = object.map(|object| Command::AssignSet(AssignSet { object, set }));
                for commands in [&mut plan.edits, &mut plan.routes] {
                    *commands = commands.drain(..).map(|c| self.mark(c)).collect();
                }
                plan.edits.extend(assigned);
                Command::ApplyPlan(plan)
            }
            command if CreateForSet::takes(&command) => {
                Command::CreateForSet(Box::new(CreateForSet { set, command }))
            }
            command => command,
        }
    }
}

#[async_trait]
impl Proposer for SetRecorder {
    async fn propose_for(
        &self,
        by: Option<Origin>,
        command: Command,
    ) -> Result<Answer, ProposeError> {
        self.proposer.propose_for(by, self.mark(command)).await
    }
}
