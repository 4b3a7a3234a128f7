//! Rotates a credential, and waits for the outcome.

use std::time::Duration;

use evermint_core::command::{Command, RevokeValue, RotateCredential};
use evermint_core::credential::{Reason, TicketEnd};
use evermint_core::id::CredentialId;
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::time::millis;
use futures::StreamExt as _;

use crate::auth::caller::{Call, Permit};
use crate::error::{self, Error};
use crate::operations::plan::grant::has_refresh_token;
use crate::operations::{Operations, Written};

/// Maximum wait for the outcome of a rotation.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum delay before a replaced value is revoked: one day.
const REVOKE_AFTER_MAX: Duration = Duration::from_secs(86_400);

/// How to rotate a credential.
pub(crate) struct RotateRequest {
    /// Revokes the old value this long after the new one is committed.
    pub(crate) revoke_after: Option<Duration>,
    /// How long to wait for the outcome.
    pub(crate) wait: Duration,
}

pub(crate) enum RotationOutcome {
    /// A new value is committed.
    Minted,
    /// The mint failed.
    Failed,
    /// The mint has not finished yet.
    Due,
}

impl Operations {
    /// Makes the next mint due now, and waits for its outcome.
    pub(crate) async fn rotate(
        &self,
        call: &Call,
        permit: &Permit,
        credential: CredentialId,
        request: RotateRequest,
    ) -> Result<Written<(RotationOutcome, CredentialId)>, Error> {
        // A login that gave only an access token leaves nothing with which to mint a new one.
        let state = self.state();
        if let Some(known) = state.credentials.get(&credential)
            && !known.is_derived()
            && (known.refresh.iter()).any(|r| r.config.strategy.consumes_material())
            && let Ok(secrets) = self.sealer().open_material(known)
            && !has_refresh_token(&secrets)
        {
            let message = "the credential has no refresh token; log in again to get a new token";
            return Err(error::new(
                evermint_proto::reason::Reason::FailedPrecondition,
                message,
            ));
        }
        drop(state);

        // Subscribed before the command is proposed, so that no later change is missed.
        let mut changes = self.ports.view.changes();
        let command = match request.revoke_after {
            None => Command::RotateCredential(RotateCredential {
                credential: credential.clone(),
            }),
            Some(grace) => Command::RevokeValue(RevokeValue {
                credential: credential.clone(),
                grace_ms: millis(grace.min(REVOKE_AFTER_MAX)),
            }),
        };

        let written = self.propose(permit, command).await?;
        let mut state = written.state;
        let outcome = async {
            loop {
                if let Some(rotation) = rotation(&state, &credential) {
                    return rotation;
                }
                let Some(change) = changes.next().await else {
                    return RotationOutcome::Due;
                };
                let is_relevant = change
                    .touched
                    .any(|key| matches!(key, Key::Credential(id) if *id == credential));
                if is_relevant && change.state.meta.position > state.meta.position {
                    state = change.state;
                }
            }
        };
        let rotation = tokio::select! {
            rotation = outcome => rotation,
            () = tokio::time::sleep(request.wait.min(WAIT_MAX)) => RotationOutcome::Due,
            () = self.shutdown.cancelled() => RotationOutcome::Due,
            _ = call.caller.ended(&*self.replica.view) => RotationOutcome::Due,
        };

        Ok(self.written((rotation, credential), written.position))
    }
}

/// The outcome of a rotation; `None` while it is pending. The first ticket that is granted after
/// the request and has ended decides.
pub(crate) fn rotation(state: &State, id: &CredentialId) -> Option<RotationOutcome> {
    let Some(credential) = state.credentials.get(id) else {
        return Some(RotationOutcome::Failed);
    };
    let Some(refresh) = &credential.refresh else {
        return Some(RotationOutcome::Failed);
    };
    if credential.ticket().is_some() {
        return None;
    }

    // A mint that was already running has failed permanently.
    if refresh.health().is_final {
        return Some(RotationOutcome::Failed);
    }

    // The requested mint has not had its ticket yet.
    if refresh.due_reason() == Reason::Rotate {
        return None;
    }

    let end = credential.settled.as_ref().map(|settled| settled.end);
    Some(match end {
        Some(TicketEnd::Committed(_)) => RotationOutcome::Minted,
        _ => RotationOutcome::Failed,
    })
}
