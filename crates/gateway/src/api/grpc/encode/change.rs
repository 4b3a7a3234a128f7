//! Adds to the status of a refresh what is known about its pending or rejected change, and about a
//! mint in doubt.

use evermint_core::change::ChangeState;
use evermint_core::credential::{Credential, Doubt, Phase, Refresh, Verdict};
use evermint_core::doubt::can_be_forced;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_proto::v1;

const REPLICA_REMOVED_REMEDY: &str = "wait: the replica of the lost mint was removed, so the old refresh token is tried once more; if the issuer has replaced it, authorize again";

/// Marks the status of a refresh that has not replaced the working one yet.
pub(crate) fn on_trial(status: v1::RefreshStatus) -> v1::RefreshStatus {
    v1::RefreshStatus {
        on_trial: true,
        cause: ChangeState::OnTrial.description().to_owned(),
        ..status
    }
}

/// Whether the issuer's response to a mint in doubt can no longer arrive from any replica.
pub(crate) fn is_answer_lost(state: &State, doubt: &Doubt) -> bool {
    doubt.is_lost() || !state.replicas.contains_key(&doubt.ticket.owner)
}

/// Adds a rejected change, and completes the remedy of a mint that waits for an absent replica.
pub(crate) fn complete(
    state: &State,
    credential: &Credential,
    refresh: &Refresh,
    mut status: v1::RefreshStatus,
) -> v1::RefreshStatus {
    if let Phase::InDoubt(doubt) = &credential.phase
        && refresh.health().verdict == Verdict::InDoubt
    {
        if !state.replicas.contains_key(&doubt.ticket.owner) {
            REPLICA_REMOVED_REMEDY.clone_into(&mut status.remedy);
        } else if can_be_forced(state, doubt) && !credential.is_connection() {
            if doubt.is_wanted {
                status.cause += "; a program is waiting for a new token, because its own was refused or is missing";
            }

            let rotate = suggest!(
                "provider rotate {} --credential-key {}",
                status.provider,
                status.credential_key
            )
            .in_workspace(&credential.workspace);
            status.remedy = format!(
                "{}. If that replica cannot return and you need a new token, {rotate} starts the \
                 retry as soon as `doubt_wait` has passed; the grant is then lost if the issuer has \
                 already replaced the refresh token",
                status.remedy
            );
        }
    }
    if status.change_pending && status.cause.is_empty() {
        ChangeState::Pending
            .description()
            .clone_into(&mut status.cause);
        ChangeState::Pending.remedy().clone_into(&mut status.remedy);
    }

    let Some(rejected) = refresh.rejected() else {
        return status;
    };
    status.rejected_change = Some(v1::RejectedChange {
        position: rejected.asked.0,
        at_ms: state.date(rejected.at).0,
        cause: rejected.cause.clone(),
    });
    // Until the next mint, the newest one is that of the change. Callers read its outcome from
    // these fields.
    if refresh.last_mint_at < Some(rejected.at) && refresh.failures() == 0 {
        status.failures = 1;
        if status.cause.is_empty() {
            status.cause = format!(
                "{}: {}",
                ChangeState::Rejected.description(),
                rejected.cause
            );
            ChangeState::Rejected
                .remedy()
                .clone_into(&mut status.remedy);
        }
    }
    status
}
