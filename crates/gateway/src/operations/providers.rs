//! Deletes providers. [`registration`](super::registration) creates and changes them.

use evermint_core::command::{Command, DeleteProvider, RevokeProvider};
use evermint_core::id::{Name, Workspace};
use evermint_core::state::State;

use super::{Operations, Written, has_changed};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::Error;

impl Operations {
    /// Deletes a provider; with `revoke`, its grants are revoked at their issuers. Returns whether
    /// the provider existed.
    pub(crate) async fn delete_provider(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        revoke: bool,
    ) -> Result<Written<bool>, Error> {
        let permit = call.require(Role::Maintainer, workspace)?;
        let look_up = |state: &State| state.provider_named(workspace, name).map(|p| p.id);
        let Some(id) = self.replica.find(look_up).await? else {
            return Ok(self.unchanged());
        };
        let command = match revoke {
            false => Command::DeleteProvider(DeleteProvider { id }),
            true => Command::RevokeProvider(RevokeProvider { id }),
        };
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|done, _| has_changed(&done)))
    }

    /// The result of a deletion that had nothing to delete.
    pub(super) fn unchanged(&self) -> Written<bool> {
        let state = self.state();
        Written {
            result: false,
            position: state.meta.position,
            state,
        }
    }
}
