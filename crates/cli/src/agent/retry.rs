//! Runs a provider's failing command again before a program starts.
//!
//! A person renews a login of gcloud, or unlocks a password manager, without Evermint seeing it. The
//! replica would find out only after its pause, which grows with each failure.

use std::time::Duration;

use anyhow::Result;
use evermint_agent::Agent;
use evermint_core::strategy::Strategy;
use evermint_process::duration::Time;
use evermint_proto::v1;
use futures::future::join_all;
use tokio::time::timeout;

use crate::common::context::ClientContext;
use crate::common::gateways::ClientArgs;
use crate::common::prompt::is_interactive;
use crate::common::queries;
use crate::refresh::mint_outcome::{MintOutcome, wait_for_mint};

/// How long the retries may delay the start of a person's program.
const RETRY_TIMEOUT: Time = Time::secs(10);
/// The same in a script, which may have a time limit and no need for the token. The replica goes on
/// with the retry.
const SCRIPT_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a new token may take from the replica to the agent.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Retries the failing commands of the sandbox's providers that have no token, or a refused key.
///
/// It does so only on the personal replica. In a shared cluster, many runs would defeat the backoff.
pub(super) async fn retry_failing_commands(agent: &Agent, operator: &ClientArgs) {
    let providers = agent.providers_without_working_token();
    if providers.is_empty() {
        return;
    }
    let Ok(client) = ClientContext::new(operator) else {
        return;
    };
    if client.gateways.personal_replica().is_none() {
        return;
    }

    // The program starts in any case. If it needs the token, its call fails with the cause.
    let retries = providers.iter().map(|name| retry(agent, name, &client));
    let bound = if is_interactive() {
        RETRY_TIMEOUT.get()
    } else {
        SCRIPT_RETRY_TIMEOUT
    };
    let _ = timeout(bound, join_all(retries)).await;
}

async fn retry(agent: &Agent, provider: &str, client: &ClientContext) -> Result<()> {
    for status in queries::statuses(client, provider, "", false)
        .await?
        .refreshes
    {
        if status.failures == 0 || status.strategy != Strategy::Exec.as_str() {
            continue;
        }

        let request = v1::RotateCredentialRequest {
            workspace: client.workspace.clone(),
            provider: provider.to_owned(),
            credential_key: status.credential_key,
            ..Default::default()
        };
        let answer = client.gateways.write(request).await?;
        let requested = answer.status.unwrap_or_default();
        let (outcome, _) =
            wait_for_mint(client, &requested, answer.position, RETRY_TIMEOUT).await?;

        if outcome == MintOutcome::Minted {
            agent.wait_for_tokens(provider, DELIVERY_TIMEOUT).await;
        }
    }
    Ok(())
}
