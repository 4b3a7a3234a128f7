//! Asks the operator for confirmation before a command deletes a grant, which only a new login can
//! bring back.

use anyhow::Result;
use clap::Args;
use evermint_core::mint::FailureKind;
use evermint_core::strategy::Strategy;
use evermint_proto::v1;
use tonic::Code;

use crate::common::context::ClientContext;
use crate::common::prompt::{confirm, is_interactive};
use crate::refresh::mint_outcome::has_cause;

#[derive(Args, Clone, Copy, Debug)]
pub struct ConsentArgs {
    /// Do not ask for confirmation before deleting a grant.
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
}

impl ConsentArgs {
    /// Scripts are not asked.
    fn asks(self) -> bool {
        !self.yes && is_interactive()
    }

    /// Asks before `grants` are deleted.
    pub(crate) fn ask(self, grants: &str, client: &ClientContext) -> Result<()> {
        if self.asks() {
            confirm(&format!(
                "This deletes {grants} in the cluster at {}. Only a new login brings a grant back. Continue?",
                client.gateways.cluster()
            ))?;
        }
        Ok(())
    }

    /// Asks for each of these providers that has a grant: in the credential `key`, or in any if
    /// that is empty.
    pub(crate) async fn ask_for(
        self,
        providers: &[String],
        key: &str,
        client: &ClientContext,
    ) -> Result<()> {
        if !self.asks() {
            return Ok(());
        }

        for provider in providers {
            let request = v1::GetRefreshStatusRequest {
                workspace: client.workspace.clone(),
                provider: provider.clone(),
                credential_key: key.to_owned(),
                consistent: true,
            };
            let found = client.gateways.read_unless(Code::NotFound, request).await?;
            if found
                .iter()
                .flat_map(|found| &found.refreshes)
                .any(has_grant)
            {
                let workspace = &client.workspace;
                self.ask(
                    &format!("the grant of provider {provider} (workspace {workspace})"),
                    client,
                )?;
            }
        }
        Ok(())
    }
}

fn has_grant(status: &v1::RefreshStatus) -> bool {
    let has_long_lived_grant = status
        .strategy
        .parse()
        .is_ok_and(Strategy::has_long_lived_grant);
    let has_refresh_token = status
        .material
        .iter()
        .any(|name| name.ends_with("refresh_token"));

    !has_cause(status, FailureKind::NoLogin) && (has_long_lived_grant || has_refresh_token)
}

/// Whether a strategy has no grant, so that a change to it ends a stored one.
pub(crate) fn is_without_grant(strategy: &str) -> bool {
    strategy
        .parse()
        .is_ok_and(|strategy: Strategy| !strategy.has_long_lived_grant())
}
