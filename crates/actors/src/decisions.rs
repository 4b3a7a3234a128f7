//! The debug log of a mint's decisions. It has the names of material, and never its values.
//!
//! Nothing is logged between the issuer's response and its journal entry, because a log that blocks
//! could lose the response.

use std::time::Duration;

use evermint_core::command::{Answer, Command};
use evermint_core::id::CredentialId;
use evermint_core::port::ProposeError;
use evermint_core::priority::Priority;
use evermint_protocol::owner::MintTask;
use tracing::{Level, debug, enabled};

use crate::app::AppState;

const TARGET: &str = "evermint::decisions";

/// How long a follower waits for the result of a mint, to say when the next one is due.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn queued(credential: &CredentialId, priority: Priority, is_attended: bool) {
    debug!(target: TARGET, %credential, ?priority, is_attended, "a mint waits for its turn at the issuer");
}

pub(crate) fn proposing(credential: &CredentialId, command: &Command) {
    match command {
        Command::GrantTicket(grant) => debug!(
            target: TARGET,
            %credential,
            reason = grant.reason.as_str(),
            budget_ms = grant.budget_ms,
            "asking for a ticket"
        ),
        Command::CommitMint(commit) => debug!(
            target: TARGET,
            %credential,
            lifetime_ms = commit.mint.lifetime_ms,
            replaced_material = ?commit.mint.new_material.keys(),
            is_unchanged = commit.mint.is_unchanged,
            "committing the token"
        ),
        Command::FailMint(fail) => debug!(
            target: TARGET,
            %credential,
            class = ?fail.failure.class,
            retry_after_ms = fail.failure.retry_after_ms,
            "recording the failure"
        ),
        Command::AbandonTicket(_) => debug!(target: TARGET, %credential, "giving up the ticket"),
        _ => {}
    }
}

pub(crate) fn starting(task: &MintTask) {
    if let Some(refresh) = &task.credential.refresh {
        debug!(
            target: TARGET,
            strategy = %refresh.config.strategy,
            replay = ?refresh.config.replay,
            material = ?refresh.material.iter().map(|(name, _)| name).collect::<Vec<_>>(),
            is_narrowed = task.derivation.is_some(),
            "starting the mint"
        );
    }
}

/// Logs why a proposal had no effect, or what follows from it.
pub(crate) async fn proposed(
    app: &AppState,
    credential: &CredentialId,
    result: Result<Answer, ProposeError>,
) {
    let answer = match result {
        Ok(answer) => answer,
        Err(error) => {
            return debug!(target: TARGET, %credential, %error, "no answer to the proposal");
        }
    };
    if let Err(refusal) = &answer.outcome {
        return debug!(target: TARGET, %credential, %refusal, "the proposal was refused");
    }

    app.view.reached(answer.position, APPLY_TIMEOUT).await;
    let state = app.view.state();
    let settled = state.credentials.get(credential);
    let Some(settled) = settled.filter(|stored| stored.ticket().is_none()) else {
        return;
    };
    if let Some((at, reason)) = settled.due() {
        let delay = at.since(app.view.now());
        debug!(target: TARGET, %credential, reason = reason.as_str(), ?delay, "the next mint is scheduled");
    } else {
        debug!(target: TARGET, %credential, "no further mint is scheduled");
    }
}

pub(crate) fn are_logged() -> bool {
    enabled!(target: TARGET, Level::DEBUG)
}
