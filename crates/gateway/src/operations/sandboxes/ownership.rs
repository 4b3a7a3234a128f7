//! Finds the sandbox that a request names, and keeps backends and runners to the sandboxes that they
//! have created.

use std::sync::Arc;

use evermint_core::connector::UserId;
use evermint_core::id::{Name, SandboxId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::sandbox_index::SandboxGroup;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_proto::reason::Reason;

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
        let permit = call.require_backend_or(Role::Runner, workspace)?;
        let sandbox = self.find::<Sandbox>(workspace, name).await?;
        check_may_use(call, &sandbox)?;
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

/// Whether a runner whom the audit trail names `who` may change and read `sandbox`. One with a user
/// or an identity is from a time when they were an editor.
pub(crate) fn is_runners_own(sandbox: &Sandbox, who: &str) -> bool {
    sandbox.creator == who && sandbox.user.is_none() && sandbox.identity.is_none()
}

/// Refuses a backend or a runner that has not created `sandbox`.
pub(crate) fn check_may_use(call: &Call, sandbox: &Sandbox) -> Result<(), Error> {
    if call.caller.backend().is_some() {
        return check_owner(call, sandbox);
    }

    match call.require(Role::Editor, &sandbox.workspace) {
        Err(_) if !is_runners_own(sandbox, &call.caller.to_string()) => Err(error::new(
            Reason::RoleMissing,
            format!(
                "role 'editor' required in workspace {}, because a runner can use only the \
                 sandboxes that they have created",
                sandbox.workspace
            ),
        )),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Refuses a backend that has not created `sandbox`.
fn check_owner(call: &Call, sandbox: &Sandbox) -> Result<(), Error> {
    match call.caller.backend() {
        Some(backend) if !backend.owns(sandbox) => Err(not_its_own()),
        Some(_) | None => Ok(()),
    }
}

pub(super) fn not_its_own() -> Error {
    error::denied("a backend can use only the sandboxes that it has created")
}
