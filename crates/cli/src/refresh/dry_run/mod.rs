//! `evermint provider test`: lets a replica try the steps of a mint without storing anything.

pub mod view;

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::success_if;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::{no_credential, queries};
use crate::refresh::dry_run::view::{DryRunView, DryRunViews};

pub const EXAMPLES: &str = "\
Examples:
  evermint provider test vertex
  evermint provider test vertex --credential-key VERTEX_AI_TOKEN -o json
  evermint provider test vertex --explain

Decrypts the material on a replica, checks that the token endpoint is reachable and, for strategies that
consume nothing, mints once and discards the token. A refresh token is never sent: it may be for
single use. Changes nothing. The exit code is 1 if a step failed.";

#[derive(Args, Debug)]
pub struct TestArgs {
    /// The provider's name.
    provider: String,
    /// Key of one credential; all if not given.
    #[arg(long, value_name = "KEY")]
    credential_key: Option<String>,
    /// Show the request that a mint would send, without secrets, and send nothing.
    #[arg(long)]
    explain: bool,
    /// Time for each credential, at most 60s.
    #[arg(long, value_name = "TIME", default_value = "20s")]
    timeout: Time,
}

pub async fn test(args: TestArgs, client: &ClientContext) -> Result<ExitCode> {
    let keys = match args.credential_key {
        Some(key) => vec![key],
        None => {
            let provider = queries::provider(&args.provider, false, client).await?;
            provider.credentials.into_iter().map(|c| c.key).collect()
        }
    };
    if keys.is_empty() {
        return Err(no_credential(&args.provider, ""));
    }
    let mut views = DryRunViews::default();
    for credential_key in keys {
        let request = v1::TestCredentialRequest {
            workspace: client.workspace.clone(),
            provider: args.provider.clone(),
            credential_key,
            timeout_ms: args.timeout.as_millis(),
            explain: args.explain,
        };
        // Nothing is changed, so another gateway can be asked.
        views.credentials.push(DryRunView {
            provider: args.provider.clone(),
            credential_key: request.credential_key.clone(),
            answer: client.gateways.read(request).await?,
        });
    }
    client.out.show(&views)?;
    let failed = views.credentials.iter().any(DryRunView::has_failed);
    Ok(success_if(!failed))
}
