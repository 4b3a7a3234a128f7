//! `--revoke`: also revokes deleted tokens at their issuer, and shows the result.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use evermint_proto::v1;
use evermint_proto::v1::revocation::State;
use tokio::time::Instant;

use crate::cli::ClientContext;
use crate::duration::Time;
use crate::exit::NO_OUTCOME;

/// Interval between checks.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Options of delete commands.
#[derive(Args, Debug)]
pub struct RevocationRevokeArgs {
    /// Also let the issuer revoke the grant and the token (RFC 7009), with a limited number of tries. The
    /// token is not served any more.
    #[arg(long)]
    pub(super) revoke: bool,
    /// Wait for the issuer's response, at most for this time (default 60s). The exit code is 1 if the
    /// revocation failed, and 3 if its outcome is open.
    #[arg(
        long,
        value_name = "TIME",
        requires = "revoke",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "60s"
    )]
    wait: Option<Time>,
}

impl RevocationRevokeArgs {
    /// Returns the revocations that the command at `position` requested, with their results; waits for their
    /// ends if requested.
    pub(super) async fn outcome(
        &self,
        position: u64,
        client: &ClientContext,
    ) -> Result<Vec<v1::Revocation>> {
        match self.revoke {
            true => ended(position, self.wait, client).await,
            false => Ok(Vec::new()),
        }
    }

    /// The exit code of a delete with these revocations.
    pub(super) fn code(&self, revocations: &[v1::Revocation]) -> ExitCode {
        let has = |state| revocations.iter().any(|r| r.state() == state);
        match self.wait {
            Some(_) if has(State::NotRevoked) => ExitCode::FAILURE,
            Some(_) if has(State::Open) => ExitCode::from(NO_OUTCOME),
            Some(_) | None => ExitCode::SUCCESS,
        }
    }
}

/// Returns the revocations that the command at `position` requested: when all of them have ended, when no try
/// is due within `bound`, or after `bound`.
pub(super) async fn ended(
    position: u64,
    bound: Option<Time>,
    client: &ClientContext,
) -> Result<Vec<v1::Revocation>> {
    let deadline = Instant::now() + bound.map_or(Duration::ZERO, Time::get);
    loop {
        let answer = list("", position, client).await?;
        let left = deadline.saturating_duration_since(Instant::now());
        let reach = answer.server_time_ms + evermint_core::time::millis(left);
        // A running try may end at any moment; the time of the next try says nothing about it.
        let is_awaited =
            |r: &v1::Revocation| r.due_at_ms.is_some_and(|due| due <= reach || r.tries > 0);
        let is_behind = answer.applied < position;
        if (is_behind || answer.revocations.iter().any(is_awaited)) && !left.is_zero() {
            tokio::time::sleep(LOOK_EVERY.min(left)).await;
            continue;
        }
        return Ok(answer.revocations);
    }
}

async fn list(
    provider: &str,
    position: u64,
    client: &ClientContext,
) -> Result<v1::ListRevocationsResponse> {
    let request = v1::ListRevocationsRequest {
        workspace: client.workspace.clone(),
        provider: provider.to_owned(),
        position,
    };
    client.gateways.read(request).await
}

#[derive(Args, Debug)]
pub struct RevocationListArgs {
    /// Name of the provider, which may be deleted; all of the workspace if not given.
    provider: Option<String>,
}

pub(super) async fn show(args: RevocationListArgs, client: &ClientContext) -> Result<()> {
    let answer = list(args.provider.as_deref().unwrap_or_default(), 0, client).await?;
    client.out.show(&answer)
}
