//! `--revoke`: also revokes deleted tokens at their issuer, and shows the result.

pub mod view;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::{NO_OUTCOME, advised};
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_proto::v1::revocation::State;
use tokio::time::Instant;

use crate::common::context::ClientContext;
use crate::common::deletion::Attempted;
use crate::common::hints::hint;
use crate::common::view::Deletion;
use crate::common::{PAGE, for_each_page};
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
    /// Wait for the issuer's response, for up to TIME (default 60s). The exit code is 1 if the
    /// revocation failed, and 3 if its outcome is not known yet.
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
    pub async fn finish(&self, attempted: Attempted, client: &ClientContext) -> Result<ExitCode> {
        let Attempted {
            mut done,
            mut failure,
        } = attempted;

        // The deletions are reported even if their revocations cannot be read.
        for deletion in done.deletions.iter_mut().filter(|_| self.revoke) {
            match self.revocations_of(deletion, client).await {
                Ok(revocations) => deletion.revocations = revocations,
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let done = Attempted { done, failure }.show(client)?;
        self.erasure.wait(&done, client).await?;

        Ok(match self.wait {
            Some(_) => exit_code(done.deletions.iter().flat_map(|d| &d.revocations)),
            None => ExitCode::SUCCESS,
        })
    }

    async fn revocations_of(
        &self,
        deletion: &Deletion,
        client: &ClientContext,
    ) -> Result<Vec<v1::Revocation>> {
        let bound = self.wait.unwrap_or_default().get();
        if deletion.deleted {
            return ended(deletion.position, bound, client).await;
        }

        // The name is that of a provider, or `PROVIDER/KEY`.
        let (provider, key) = deletion
            .name
            .split_once('/')
            .unwrap_or((&deletion.name, ""));
        let is_meant =
            |r: &v1::Revocation| r.user.is_empty() && (key.is_empty() || r.credential_key == key);
        let earlier = find_for_earlier_deletion(provider, is_meant, bound, client).await?;
        if earlier.is_empty() {
            note(&format!(
                "warning: nothing of {} was revoked, and no earlier revocation is known",
                deletion.name
            ));
        }
        Ok(earlier)
    }
}

/// The revocations of the newest deletion that `is_meant` selects. A script that repeats a deletion
/// still has to learn whether the grant is revoked.
pub(crate) async fn find_for_earlier_deletion(
    provider: &str,
    is_meant: impl Fn(&v1::Revocation) -> bool,
    bound: Duration,
    client: &ClientContext,
) -> Result<Vec<v1::Revocation>> {
    let known = list(provider, 0, client).await?.revocations;
    let deletions = known.iter().filter(|r| r.grant && is_meant(r));
    let Some(newest) = deletions.max_by_key(|r| r.position) else {
        return Ok(Vec::new());
    };
    if newest.outdated {
        bail!(
            "the last grant of {provider} is not known to be revoked, because the newest revocation may be that \
             of an earlier one (provider {}); revoke it in the issuer's console",
            newest.provider_id
        );
    }

    let mut revocations = ended(newest.position, bound, client).await?;
    revocations.retain(|r| r.user.is_empty() || is_meant(r));
    Ok(revocations)
}

/// The exit code of a command that has waited for these revocations.
pub(crate) fn exit_code<'r>(revocations: impl IntoIterator<Item = &'r v1::Revocation>) -> ExitCode {
    let states = Vec::from_iter(revocations.into_iter().map(v1::Revocation::state));
    if states.contains(&State::NotRevoked) {
        ExitCode::FAILURE
    } else if states.contains(&State::Open) {
        ExitCode::from(NO_OUTCOME)
    } else {
        ExitCode::SUCCESS
    }
}

pub(crate) fn has_failed(revocation: &v1::Revocation) -> bool {
    revocation.state() == State::NotRevoked
}

/// Returns the revocations that the command at `position` requested: when all of them have ended,
/// when no try is due within `bound`, or after `bound`.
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
                hint!("provider refresh revocations").to_string(),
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
    let request = |page_token| v1::ListRevocationsRequest {
        workspace: client.workspace.clone(),
        provider: provider.to_owned(),
        position,
        page_size: PAGE,
        page_token,
    };

    let mut all = v1::ListRevocationsResponse::default();
    for_each_page(client, request, |page| {
        all.revocations.extend(page.revocations);
        all.applied = page.applied;
        all.server_time_ms = page.server_time_ms;
        Ok(page.next_page_token)
    })
    .await?;
    Ok(all)
}

pub async fn show(provider: Option<String>, client: &ClientContext) -> Result<()> {
    let answer = list(&provider.unwrap_or_default(), 0, client).await?;
    client.out.show(&answer)
}
