//! Deletes providers. All other changes of providers go through [`plan`](super::plan).

use evermint_core::command::{Command, DeleteProvider, RevokeProvider};
use evermint_core::id::{Name, Workspace};
use evermint_core::provider::Provider;

use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::Error;
use crate::operations::{Operations, Written};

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
        let command = |&Provider { id, .. }: &Provider| {
            Ok(if revoke {
                Command::RevokeProvider(RevokeProvider { id })
            } else {
                Command::DeleteProvider(DeleteProvider { id })
            })
        };
        self.delete(&permit, workspace, name, command).await
    }
}
