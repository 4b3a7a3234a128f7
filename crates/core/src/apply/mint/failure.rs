//! Records a failed mint: when it is retried, and what operators see until then.

use super::{describe_lost_mint, forget_loss, settle};
use crate::apply::Tx;
use crate::audit::MintEnd;
use crate::command::{Done, Outcome, Refusal};
use crate::credential::{Credential, Health, Reason, Refresh, Ticket, TicketEnd, Verdict};
use crate::doubt::served;
use crate::id::CredentialId;
use crate::mint::{Failure, FailureClass, FailureKind};
use crate::settings::Settings;
use crate::time::UnixMs;
use crate::version::Feature;
use crate::{legacy_causes, refresh};

/// This many failures in a row each get an audit record. See `is_unaudited_repeat` for the later
/// ones.
const FAILURES_RECORDED: u32 = 8;

impl Tx<'_> {
    /// Closes the ticket of a failed mint, and schedules the retry.
    pub(super) fn count_failure(
        &mut self,
        id: &CredentialId,
        ticket: &Ticket,
        failure: &Failure,
    ) -> Outcome {
        let mut credential = self.credential(id)?;
        let mut refresh = credential.refresh.take().ok_or(Refusal::NoRefresh)?;

        // The outcome is known now, even if the mint had been recorded as lost.
        forget_loss(&mut refresh, ticket);
        let mut is_repeated = false;

        // Earlier releases tested a changed client in place. If this failure undoes such a change,
        // it is not counted.
        let is_rolled_back = self.undo_amendment(&mut refresh, ticket, failure);
        if !is_rolled_back {
            refresh.failures = refresh.failures.saturating_add(1);
            is_repeated = is_unaudited_repeat(&refresh, failure);
            self.record_failure(&credential, &mut refresh, failure);
        }

        settle(&mut credential, ticket.id, TicketEnd::Failed);

        // An API may have refused the current key, so that its command was run to get another one.
        // That run has now failed, so operators get the warning about the refused key. Does nothing
        // for any other mint.
        credential.confirm_refusal(self.stamp);
        if is_repeated {
            refresh.unrecorded += 1;
        }

        credential.refresh = Some(refresh);
        self.put_credential(credential);
        if !is_repeated {
            self.audit_mint(id, ticket, MintEnd::Failed(failure.cause.clone()));
        }
        Ok(Done::Settled)
    }

    /// Sets the time of the retry, and the health that operators see until then.
    ///
    /// Up to four steps write `refresh.due_at`, and the last one that applies decides: the ordinary
    /// retry, the grace period after a lost mint, the backoff after a refusal, and the pause of a
    /// key's command.
    fn record_failure(&self, credential: &Credential, refresh: &mut Refresh, failure: &Failure) {
        // The ordinary retry, which stands unless a step below changes it.
        refresh.due_at = self.retry_at(&self.settings(), credential, refresh, failure);

        // After a lost mint, move the retry into the issuer's grace period. If that is over, put it
        // off until the current token has to be replaced.
        self.keep_to_grace(credential, refresh);

        // An operator's request to rotate keeps its reason.
        if refresh.due_reason != Reason::Rotate {
            refresh.due_reason = Reason::Retry;
        }

        let mut health = self.diagnose(credential, refresh, failure);
        health.kind = self.storable(failure.kind);
        let former_health = std::mem::replace(&mut refresh.health, health);

        // If the material is safe to send again, a refusal does not stop the mints: this clears
        // `is_final`, and replaces the time above with that of a retry after a refusal.
        if self.state.has(Feature::RetriedRefusals) {
            self.start_backoff(credential, refresh, failure, former_health);
        }

        // A key's command has longer pauses of its own, because each run may open a dialog. They
        // replace any time that was set above.
        if self.state.has(Feature::RareCommandRuns)
            && let Some(pause) = credential.pause_after_failure(refresh)
        {
            refresh.due_at = self.stamp.at + pause;
        }

        // A refused scope can show that a narrowed mint has taken scopes away from the grant.
        self.check_shrinking(refresh, Err(failure));
    }

    /// The time of the retry after a failure. It respects `Retry-After`, and a minimum pause after
    /// a refusal.
    fn retry_at(
        &self,
        settings: &Settings,
        credential: &Credential,
        refresh: &Refresh,
        failure: &Failure,
    ) -> UnixMs {
        let min_delay_ms = match failure.class {
            FailureClass::UnknownRefusal | FailureClass::ConfigRefused => {
                refresh::refusal_floor_ms(settings, refresh.failures)
            }
            FailureClass::Unsent
            | FailureClass::Transient
            | FailureClass::Throttled
            | FailureClass::Unclear
            | FailureClass::GrantRefused => 0,
        };

        refresh::retry_at(
            settings,
            &credential.id,
            credential.attempt.0,
            refresh.failures,
            self.stamp.at,
            served(credential),
            failure.retry_after_ms.unwrap_or(0).max(min_delay_ms),
        )
    }

    /// The health that operators see after a failure. `is_final` stops the mints until an operator
    /// acts.
    fn diagnose(&self, credential: &Credential, refresh: &Refresh, failure: &Failure) -> Health {
        let health = |verdict| self.health(verdict, failure.cause.clone(), failure.remedy.clone());

        match failure.class {
            FailureClass::Unsent
            | FailureClass::Transient
            | FailureClass::Unclear
            | FailureClass::UnknownRefusal => health(Verdict::Retrying),
            FailureClass::Throttled => health(Verdict::Throttled),
            FailureClass::ConfigRefused => {
                self.diagnose_configuration(credential, refresh, failure)
            }
            FailureClass::GrantRefused => {
                let mut health = health(Verdict::NeedsReauthorization);
                if let Some(lost) = refresh.suspected_mint() {
                    let cause = &failure.cause;
                    health.cause = format!(
                        "{cause}; an earlier mint was lost: {}",
                        describe_lost_mint(lost)
                    );
                }
                if let Some(ticket) = refresh.superseded_tickets().first() {
                    health.remedy = format!(
                        "if replica {} is down, start it with its disk, which may have the new refresh token; otherwise {}",
                        ticket.owner, failure.remedy
                    );
                }
                health.is_final = true;
                health
            }
        }
    }

    /// The health of a refresh whose configuration was refused.
    fn diagnose_configuration(
        &self,
        credential: &Credential,
        refresh: &Refresh,
        failure: &Failure,
    ) -> Health {
        // An operator cannot correct a client that Evermint registered dynamically, but a new login
        // replaces it.
        let client_owner = refresh.connector().unwrap_or(credential.id.provider);
        let needs_new_client = self.kind_of(failure) == FailureKind::InvalidClient
            && self.state.has_dynamic_client(client_owner);

        let cause = failure.cause.clone();
        let mut health = if needs_new_client {
            let remedy = "the issuer no longer knows the client that Evermint registered; \
                          log in again to register a new one";
            self.health(Verdict::NeedsReauthorization, cause, remedy.to_owned())
        } else {
            self.health(Verdict::Misconfigured, cause, failure.remedy.clone())
        };
        if refresh.health.verdict == health.verdict {
            health.since = refresh.health.since;
        }

        // Retries stop when the refusal has persisted and no valid token is left. If the material
        // is safe to retry, `start_backoff` clears `is_final` again afterwards.
        let is_confirmed = health.since + refresh::REFUSAL_CONFIRMATION <= self.stamp.at;
        let is_served = served(credential).is_some_and(|s| s.expires_at > self.stamp.at);
        health.is_final = is_confirmed && !is_served;
        health
    }

    /// The kind of a failure, as every replica of the cluster understands it.
    pub(crate) fn kind_of(&self, failure: &Failure) -> FailureKind {
        if self.state.has(Feature::FailureKinds) {
            failure.kind
        } else {
            legacy_causes::failure_kind(failure)
        }
    }

    /// The kind that a status may store at the cluster's feature level.
    pub(crate) fn storable(&self, kind: FailureKind) -> FailureKind {
        if self.state.has(Feature::FailureKinds) {
            kind
        } else {
            FailureKind::Other
        }
    }
}

/// Whether a failed mint gets no audit record. After [`FAILURES_RECORDED`] failures in a row, of
/// any cause, a failure is recorded only if its cause differs from the one in the status, or if the
/// count is a power of two (16, 32, and so on).
fn is_unaudited_repeat(refresh: &Refresh, failure: &Failure) -> bool {
    refresh.failures > FAILURES_RECORDED
        && !refresh.failures.is_power_of_two()
        && refresh.health.cause == failure.cause
}
