//! Deletes providers. All other changes of providers go through [`plan`](super::plan).

use evermint_core::command::{Command, DeleteProvider, RevokeProvider};
use evermint_core::id::{Name, Workspace};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_proto::reason::Reason;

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

        let mut deleted = self.delete(&permit, workspace, name, command).await;
        if let Err(error) = &mut deleted
            && error.reason == Reason::InUse
            && revoke
            && let Some(advice) = revocation_advice(&self.state(), workspace, name)
        {
            error.message = format!("{}; {advice}", error.message);
        }
        deleted
    }
}

/// Names the command that revokes the grant of a provider which is in use.
fn revocation_advice(state: &State, workspace: &Workspace, name: &Name) -> Option<String> {
    let provider = state.provider_named(workspace, name)?;
    let mut refreshed = state
        .credentials_of(provider)
        .filter(|c| c.refresh.is_some());
    let key = &refreshed.next()?.id.key;

    let command = suggest!(
        "provider refresh delete {} --credential-key {} --revoke",
        name,
        key
    );
    let others = if refreshed.next().is_some() {
        ", and likewise for its other credentials"
    } else {
        ""
    };
    Some(format!(
        "nothing was revoked; to revoke its grant while it is in use, run {}{others}",
        command.in_workspace(workspace)
    ))
}
