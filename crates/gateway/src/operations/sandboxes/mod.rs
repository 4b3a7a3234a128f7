//! Creates, deletes and expires sandboxes, and attaches providers to them.

pub(crate) mod attachments;
pub(crate) mod calls;
mod environment;
mod grant_risk;
pub(crate) mod ownership;
pub(crate) mod tokens;

use std::sync::Arc;
use std::time::Duration;

use evermint_core::clock_changes::ClockChanges;
use evermint_core::command::{
    AttachProvider, Command, CreateSandbox, DeleteSandbox, DetachProvider, ExpireSandboxes,
};
use evermint_core::id::{Name, ShardId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::state::State;
use evermint_core::version::Feature;

use super::{Operations, Written};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};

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

/// A sandbox after a change, and whether the change had an effect.
type Changed = Written<(Option<Arc<Sandbox>>, bool)>;

impl Operations {
    /// Creates the sandbox `new`, and attaches the providers and connectors with these names.
    pub(crate) async fn create_sandbox(
        &self,
        call: &Call,
        mut new: CreateSandbox,
        providers: &[Name],
    ) -> Result<Written<Option<Arc<Sandbox>>>, Error> {
        let (id, workspace) = (new.id, &new.workspace);
        let permit = call.require_backend_or(Role::Runner, workspace)?;
        if let Some(backend) = call.caller.backend() {
            check_sandbox_of_backend(&new)?;
            new.backend = Some(backend.id);
        } else if new.user.is_some() || new.identity.is_some() {
            // These lead to the tokens of the workspace's users, and to logins of other programs.
            call.require(Role::Editor, workspace)?;
        } else if call.require(Role::Editor, workspace).is_err() {
            self.require_feature(Feature::Custody)?;
        }

        self.check_identity_rule(call, workspace, new.identity.as_ref())
            .await?;
        let rule = new.identity.clone().map(|rule| (workspace.clone(), rule));
        for provider in providers {
            new.providers
                .push(self.find_source(workspace, provider).await?.id);
        }
        let written = self.propose(&permit, Command::CreateSandbox(new)).await?;

        // Another replica may have stored a conflicting identity rule at the same time.
        let undo = Command::DeleteSandbox(DeleteSandbox { id });
        self.confirm_identity_rule(call, &permit, rule, undo)
            .await?;
        Ok(written.map(|_, state| state.sandboxes.get(&id).cloned()))
    }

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

    /// Deletes a sandbox. Returns whether it existed.
    pub(crate) async fn delete_sandbox(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<Written<bool>, Error> {
        let permit = call.require_backend_or(Role::Runner, workspace)?;
        let command = |sandbox: &Sandbox| {
            ownership::check_may_use(call, sandbox)?;
            Ok(Command::DeleteSandbox(DeleteSandbox { id: sandbox.id }))
        };
        self.delete(&permit, workspace, name, command).await
    }

    pub(crate) async fn attach_provider(
        &self,
        call: &Call,
        pair: &Attachment,
        expected_version: Option<u64>,
    ) -> Result<Changed, Error> {
        let workspace = &pair.workspace;
        let (permit, sandbox) = self
            .editable_sandbox(call, workspace, &pair.sandbox)
            .await?;
        let sandbox = sandbox.id;
        let command = Command::AttachProvider(AttachProvider {
            sandbox,
            provider: self.find_source(workspace, &pair.provider).await?.id,
            expected_version,
        });
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|changed, state| (state.sandboxes.get(&sandbox).cloned(), changed)))
    }

    pub(crate) async fn detach_provider(
        &self,
        call: &Call,
        pair: &Attachment,
        expected_version: Option<u64>,
    ) -> Result<Changed, Error> {
        let workspace = &pair.workspace;
        let (permit, sandbox) = self
            .editable_sandbox(call, workspace, &pair.sandbox)
            .await?;
        let sandbox = sandbox.id;
        let command = Command::DetachProvider(DetachProvider {
            sandbox,
            provider: self.find_source(workspace, &pair.provider).await?.id,
            expected_version,
        });
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|changed, state| (state.sandboxes.get(&sandbox).cloned(), changed)))
    }
}

/// Refuses the settings that a backend's sandbox cannot have.
fn check_sandbox_of_backend(new: &CreateSandbox) -> Result<(), Error> {
    // The backend could name an issuer of its own, and then read the sandbox's bundle.
    if new.identity.is_some() {
        return Err(error::denied(
            "a backend cannot give a sandbox an identity rule; use a shared agent",
        ));
    }
    if new.ttl_ms.is_none() {
        let problem = "is missing; the sandbox of a backend needs a limited lifetime";
        return Err(error::invalid_field("ttl_ms", problem));
    }
    Ok(())
}
