//! `--revoke`: also revokes deleted tokens at their issuer, and shows the result.

pub mod view;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::{NO_OUTCOME, advised};
use evermint_proto::v1;
use evermint_proto::v1::revocation::State;
use tokio::time::Instant;

use crate::common::context::ClientContext;
use crate::common::view::Deletions;
use crate::provider::consent::ConsentArgs;
use crate::provider::erasure::ErasureArgs;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of delete commands.
#[derive(Args, Debug)]
pub struct CleanupArgs {
    /// Also revoke the grant and the token at the issuer (RFC 7009), and stop serving the token.
    #[arg(long)]
    pub(crate) revoke: bool,
    /// Wait for the issuer's response, for up to TIME (default 60s). The exit code is 1 if the revocation failed, and
    /// 3 if its outcome is not known yet.
    #[arg(
        long,
        value_name = "TIME",
        requires = "revoke",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "60s"
    )]
    wait: Option<Time>,
    #[command(flatten)]
    erasure: ErasureArgs,
    #[command(flatten)]
    pub(crate) consent: ConsentArgs,
}

impl CleanupArgs {
    /// Shows the deletions with their revocations. Waits for revocations and erasure, if requested.
    pub async fn finish(&self, mut done: Deletions, client: &ClientContext) -> Result<ExitCode> {
        let bound = self.wait.unwrap_or_default().get();
        for deletion in &mut done.deletions {
            if self.revoke && deletion.deleted {
                deletion.revocations = ended(deletion.position, bound, client).await?;
            }
        }
        client.out.show(&done)?;
        self.erasure.wait(&done, client).await?;
        let revocations = done.deletions.iter().flat_map(|d| &d.revocations);
        Ok(match self.wait {
            Some(_) if revocations.clone().any(has_failed) => ExitCode::FAILURE,
            Some(_) if revocations.clone().any(|r| r.state() == State::Open) => {
                ExitCode::from(NO_OUTCOME)
            }
            Some(_) | None => ExitCode::SUCCESS,
        })
    }
}

pub(crate) fn has_failed(revocation: &v1::Revocation) -> bool {
    revocation.state() == State::NotRevoked
}

/// Returns the revocations that the command at `position` requested: when all of them have ended, when no try
/// is due within `bound`, or after `bound`.
pub async fn ended(
    position: u64,
    bound: Duration,
    client: &ClientContext,
) -> Result<Vec<v1::Revocation>> {
    let deadline = Instant::now() + bound;
    loop {
        let answer = list("", position, client).await?;
        let left = deadline.saturating_duration_since(Instant::now());
        let reach = answer.server_time_ms + evermint_core::time::millis(left);
        // A running try may end at any moment; the time of the next try says nothing about it.
        let is_awaited =
            |r: &v1::Revocation| r.due_at_ms.is_some_and(|due| due <= reach || r.tries > 0);
        let is_behind = answer.applied < position;
        if (is_behind || answer.revocations.iter().any(is_awaited)) && !left.is_zero() {
            tokio::time::sleep(POLL_INTERVAL.min(left)).await;
            continue;
        }
        if is_behind && !bound.is_zero() {
            return Err(advised(
                "the revocation was requested, but the gateway that answers does not know its outcome yet",
                "`evermint provider refresh revocations`",
            ));
        }
        return Ok(answer.revocations);
    }
}

async fn list(
    provider: &str,
    position: u64,
    client: &ClientContext,
) -> Result<v1::ListRevocationsResponse> {
    let mut all = v1::ListRevocationsResponse::default();
    loop {
        let request = v1::ListRevocationsRequest {
            workspace: client.workspace.clone(),
            provider: provider.to_owned(),
            position,
            page_size: crate::common::PAGE,
            page_token: all.next_page_token,
        };
        let mut page = client.gateways.read(request).await?;
        all.revocations.append(&mut page.revocations);
        all = v1::ListRevocationsResponse {
            revocations: all.revocations,
            ..page
        };
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

pub async fn show(provider: Option<String>, client: &ClientContext) -> Result<()> {
    let answer = list(&provider.unwrap_or_default(), 0, client).await?;
    client.out.show(&answer)
}
