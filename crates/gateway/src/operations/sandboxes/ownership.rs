//! Finds the sandbox that a request names, and keeps a backend to the sandboxes that it created.

use std::sync::Arc;

use evermint_core::id::{Name, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::state::State;

use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::page::{List, PageRequest};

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

    /// Lists the `wanted` sandboxes of one workspace, or with `None` of all. A backend gets only
    /// its own.
    pub(crate) fn list_sandboxes(
        &self,
        call: &Call,
        workspace: Option<&Workspace>,
        page: PageRequest,
        wanted: impl Fn(&Sandbox) -> bool,
    ) -> Result<List<Sandbox>, Error> {
        let Some((backend, workspace)) = call.caller.backend().zip(workspace) else {
            return self.list_where(call, workspace, page, wanted);
        };

        call.require_backend_or(Role::Reader, workspace)?;
        Ok(self.page_of(page, |sandbox| backend.owns(sandbox) && wanted(sandbox)))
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
