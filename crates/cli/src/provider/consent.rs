//! Asks the operator for confirmation before a command deletes a grant, which only a new login can
//! bring back.

use anyhow::Result;
use clap::Args;
use evermint_core::mint::FailureKind;
use evermint_core::strategy::Strategy;
use evermint_process::exit::usage;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::prompt::{confirm, is_interactive};
use crate::common::queries;
use crate::refresh::mint_outcome::has_cause;

#[derive(Args, Clone, Copy, Debug)]
pub struct ConsentArgs {
    /// Do not ask for confirmation before deleting a grant.
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
}

impl ConsentArgs {
    /// For a command whose name says that it deletes. A script means that, and is not asked.
    pub(crate) fn for_deletion(self) -> Self {
        Self {
            yes: self.yes || !is_interactive(),
        }
    }

    /// Asks before `grants` are deleted. Without a terminal, that needs `--yes`.
    pub(crate) fn ask(self, grants: &str, client: &ClientContext) -> Result<()> {
        if self.yes {
            return Ok(());
        }
        let effect = format!(
            "deletes {grants} in the cluster at {}. Only a new login brings a grant back",
            client.gateways.cluster()
        );
        if !is_interactive() {
            return Err(usage(format!("this {effect}; to go on, add --yes")));
        }
        confirm(&format!("This {effect}. Continue?"))
    }

    /// Asks for each of these providers that has a grant: in the credential `key`, or in any if
    /// that is empty.
    pub(crate) async fn ask_for(
        self,
        providers: &[String],
        key: &str,
        client: &ClientContext,
    ) -> Result<()> {
        if self.yes {
            return Ok(());
        }

        let workspace = &client.workspace;
        for provider in providers {
            let found = queries::find_refreshes(client, workspace, provider, key).await?;
            if found.unwrap_or_default().iter().any(has_grant) {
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
