//! Finds the sandbox that a request names, and keeps backends and runners to the sandboxes that they
//! have created.

use std::sync::Arc;

use evermint_core::id::{Name, Workspace};
use evermint_core::provider::Sandbox;
use evermint_proto::reason::Reason;

use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;

impl Operations {
    /// Finds a sandbox that the caller may change.
    pub(crate) async fn editable_sandbox(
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
pub(crate) fn check_owner(call: &Call, sandbox: &Sandbox) -> Result<(), Error> {
    match call.caller.backend() {
        Some(backend) if !backend.owns(sandbox) => Err(not_its_own()),
        Some(_) | None => Ok(()),
    }
}

pub(crate) fn not_its_own() -> Error {
    error::denied("a backend can use only the sandboxes that it has created")
}
