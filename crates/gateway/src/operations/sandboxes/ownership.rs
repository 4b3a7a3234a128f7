//! Finds the sandbox that a request names, and keeps a backend to the sandboxes that it created.

use std::sync::Arc;

use evermint_core::connector::UserId;
use evermint_core::id::{Name, SandboxId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::sandbox_index::SandboxGroup;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;

use crate::auth::caller::{Call, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::objects::Object as _;
use crate::operations::page::{self, List, PageRequest};

impl Operations {
    /// Finds a sandbox that the caller may change.
    pub(super) async fn editable_sandbox(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<(Permit, Arc<Sandbox>), Error> {
        let permit = call.require_backend_or(Role::Editor, workspace)?;
        let sandbox = self.find::<Sandbox>(workspace, name).await?;
        check_owner(call, &sandbox)?;
        Ok((permit, sandbox))
    }

    /// Finds a sandbox that the caller may see, and returns it with the state that it is from.
    pub(crate) async fn get_sandbox(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        consistent: bool,
    ) -> Result<(Arc<State>, Arc<Sandbox>), Error> {
        call.require_backend_or(Role::Reader, workspace)?;
        let (state, sandbox) = self.read_named(workspace, name, consistent).await?;
        check_owner(call, &sandbox)?;
        Ok((state, sandbox))
    }

    /// Lists the sandboxes of one workspace, or with `None` of all. With a `user`, it lists only
    /// that user's. A backend gets only its own.
    pub(crate) fn list_sandboxes(
        &self,
        call: &Call,
        workspace: Option<&Workspace>,
        user: Option<&str>,
        page: PageRequest,
    ) -> Result<List<Sandbox>, Error> {
        let group = if let Some((backend, workspace)) = call.caller.backend().zip(workspace) {
            call.require_backend_or(Role::Reader, workspace)?;
            SandboxGroup::Backend(backend.id)
        } else {
            let target = workspace.map_or(RoleTarget::Everywhere, RoleTarget::from);
            call.require(Role::Reader, target)?;
            workspace.map_or(SandboxGroup::All, SandboxGroup::Workspace)
        };

        let state = self.state();
        let with_age = |sandbox: &Arc<Sandbox>| (sandbox.age(), Arc::clone(sandbox));
        let (items, next) = if let Some(user) = user {
            let user = user.parse::<UserId>().ok();
            let sandboxes = user.iter().flat_map(|user| state.sandboxes_of(user));
            let sandboxes = sandboxes.filter(|sandbox| group.contains(sandbox));
            page::by_age(sandboxes.map(with_age), page)
        } else {
            let after = page.after.map(|(at, id)| (CalendarMs(at), SandboxId(id)));
            page::of_sorted(state.sandboxes_by_age(group, after).map(with_age), page)
        };
        Ok(List { items, next, state })
    }
}

/// Refuses a backend that has not created `sandbox`.
pub(super) fn check_owner(call: &Call, sandbox: &Sandbox) -> Result<(), Error> {
    match call.caller.backend() {
        Some(backend) if !backend.owns(sandbox) => Err(not_its_own()),
        Some(_) | None => Ok(()),
    }
}

pub(super) fn not_its_own() -> Error {
    error::denied("a backend can use only the sandboxes that it has created")
}
