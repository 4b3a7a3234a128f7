//! The schedule after a failed mint. [`crate::backoff`] explains which refusals are retried.

use super::{Schedule, Scheduler};
use crate::backoff::{Backoff, BackoffCause, retry_after_refusal};
use crate::credential::{Credential, Health, Reason, Verdict};
use crate::doubt::{GraceWindow, postponement_end, served};
use crate::legacy_causes::failure_kind;
use crate::mint::{Failure, FailureClass, FailureKind};
use crate::refresh::{self, RETRY_AFTER_MAX_MS, URGENT_RETRY_MS, refusal_floor_ms};
use crate::time::UnixMs;

/// The defaults of a replica's circuit breaker: the failures that open it, and its longest pause in
/// multiples of the backoff base.
const BREAKER_FAILURES: u32 = 5;
const BREAKER_PAUSE_MAX: u64 = 30;

/// The ways in which a failed mint is retried.
#[derive(Clone, Copy)]
pub(super) enum Retry {
    /// With exponential backoff, unless the status stops the mints. Readers cannot shorten it.
    Fixed,
    /// With exponential backoff, which a reader without a token can shorten.
    Outage(BackoffCause),
    /// Ever more rarely while nobody reads, because the material has been refused since then.
    Refused { since: UnixMs, is_throttled: bool },
}

impl Scheduler<'_> {
    /// A mint has failed, and has not used up its material.
    pub(crate) fn after_failure(&self, credential: &Credential, failure: &Failure) -> Schedule {
        let failures = self.refresh.failures.saturating_add(1);
        let usual_at = self.usual_retry_at(credential, failure, failures);
        let retry = self.retry_at_level(self.choose_retry(failure.class));

        let (retry_at, backoff) = match retry {
            Retry::Fixed => (usual_at, None),
            Retry::Outage(cause) => (usual_at, Some(self.backoff(cause, failure, failures))),
            Retry::Refused {
                since,
                is_throttled,
            } => {
                let backoff = self.backoff(BackoffCause::Refused { since }, failure, failures);
                let throttled_until = is_throttled.then_some(usual_at);
                self.retry_refused(credential, since, backoff, throttled_until)
            }
        };

        // A key's command has pauses of its own, because each run may open a dialog.
        let key_pause = credential.pause_after_failures(&self.refresh.config, failures);
        let due_at = match self.key_pause_at_level(key_pause) {
            Some(pause) => self.now + pause,
            None => retry_at,
        };

        let is_refused = matches!(retry, Retry::Refused { .. });
        Schedule {
            due_at,
            due_reason: self.unless_rotating(Reason::Retry),
            early_from: self.refresh.early_from,
            failures,
            health: if is_refused {
                self.health_while_refused(credential, failure)
            } else {
                self.diagnose(credential, failure)
            },
            // Until a reader asks again, refused material waits behind the mints that somebody needs.
            is_wanted: self.refresh.is_wanted && !is_refused,
            backoff,
        }
    }

    /// After a failure that may be due to the replica, failover has chosen the next one.
    pub(crate) fn after_failover(&self, class: FailureClass, is_untried_replica: bool) -> Schedule {
        let (refresh, settings) = (self.refresh, self.state.settings());

        // An operator waits for a rotation, and the retry of a lost mint has to stay within the
        // issuer's grace period.
        let is_timed = refresh.due_reason == Reason::Rotate || refresh.lost.is_some();

        self.due(
            if refresh.failures > 0 && is_untried_replica && class == FailureClass::Unsent {
                // The issuer has seen no request, so the next replica need not wait out the backoff.
                refresh.due_at.min(self.in_ms(settings.backoff_base_ms))
            } else if refresh.failures >= BREAKER_FAILURES && !class.is_refusal() && !is_timed {
                // Wait as a single circuit breaker would. Each replica has its own, so an issuer that is
                // down would otherwise get more requests from a credential that moves (G16).
                let bases = 2_u64.saturating_pow(refresh.failures - BREAKER_FAILURES + 1);
                let pause_ms = settings.backoff_base_ms * bases.min(BREAKER_PAUSE_MAX);
                let pause_end = self.in_ms(pause_ms.min(settings.backoff_cap_ms));
                refresh.due_at.max(pause_end)
            } else {
                refresh.due_at
            },
        )
    }

    /// The mint of a new grant on trial has failed. This is the schedule of that trial.
    pub(crate) fn after_failed_trial(&self, failure: &Failure) -> Schedule {
        let backoff_ms = self.state.settings().backoff_base_ms << self.refresh.failures;
        Schedule {
            failures: self.refresh.failures + 1,
            ..self.due(self.in_ms(backoff_ms.max(failure.retry_after_ms.unwrap_or(0))))
        }
    }

    fn choose_retry(&self, class: FailureClass) -> Retry {
        let refused = |since| Retry::Refused {
            since,
            is_throttled: class == FailureClass::Throttled,
        };
        match (class, self.refresh.refused_since()) {
            _ if !self.refresh.is_safe_to_retry(class) => Retry::Fixed,
            // An outage after a refusal must not cause fast retries of all refused grants.
            (_, Some(since)) => refused(since),
            (FailureClass::GrantRefused | FailureClass::ConfigRefused, None) => refused(self.now),
            (FailureClass::Throttled, None) => Retry::Fixed,
            (_, None) if self.refresh.lost.is_some() => Retry::Fixed,
            (FailureClass::Unsent, None) => Retry::Outage(BackoffCause::Unreachable),
            (
                FailureClass::Transient | FailureClass::Unclear | FailureClass::UnknownRefusal,
                None,
            ) => Retry::Outage(BackoffCause::Unavailable),
        }
    }

    /// Exponential backoff, but not before `Retry-After` or the minimum pause after a refusal.
    fn usual_retry_at(&self, credential: &Credential, failure: &Failure, failures: u32) -> UnixMs {
        let floor_ms = match failure.class {
            FailureClass::UnknownRefusal | FailureClass::ConfigRefused => {
                refusal_floor_ms(&self.state.settings(), failures)
            }
            _ => 0,
        };
        let floor_ms = floor_ms.max(failure.retry_after_ms.unwrap_or(0));
        let retry_at = self.exponential_retry_at(credential, failures, floor_ms);

        // After a lost mint, the retry has to fit into the issuer's grace period. If that is over,
        // it is put off until the current token has to be replaced.
        let window = GraceWindow::after_lost_mint(self.state, self.refresh);
        match (window, served(credential)) {
            (Some(window), _) if self.now <= window.last_start => window.limit(retry_at, self.now),
            (Some(_), Some(token)) => postponement_end(self.state, token, None).max(retry_at),
            (Some(_), None) | (None, _) => retry_at,
        }
    }

    pub(super) fn exponential_retry_at(
        &self,
        of: &Credential,
        failures: u32,
        floor_ms: u64,
    ) -> UnixMs {
        let (settings, attempt, token) = (self.state.settings(), of.attempt.0, served(of));
        refresh::retry_at(
            &settings, &of.id, attempt, failures, self.now, token, floor_ms,
        )
    }

    /// How far a reader may bring the retry forward. It respects the issuer's `Retry-After`.
    fn backoff(&self, cause: BackoffCause, failure: &Failure, failures: u32) -> Backoff {
        let pause_ms = match cause {
            BackoffCause::Unreachable => URGENT_RETRY_MS,
            _ => refusal_floor_ms(&self.state.settings(), failures),
        };
        let retry_after_ms = failure.retry_after_ms.unwrap_or(0).min(RETRY_AFTER_MAX_MS);
        Backoff {
            earliest_retry: self.in_ms(pause_ms.max(retry_after_ms)),
            cause,
            is_announced: matches!(cause, BackoffCause::Refused { .. })
                && self.announces_refusals(),
        }
    }

    /// The retry of refused material if nobody reads it, and the limit for readers.
    fn retry_refused(
        &self,
        credential: &Credential,
        since: UnixMs,
        mut backoff: Backoff,
        throttled_until: Option<UnixMs>,
    ) -> (UnixMs, Option<Backoff>) {
        let mut retry_at = retry_after_refusal(credential, since, backoff.earliest_retry, self.now);

        // Readers do not shorten the pause of a rate limit. That pause ends at the backoff cap, so
        // that one 429 does not keep a repaired grant from its readers for a day.
        if let Some(until) = throttled_until {
            let cap = self.in_ms(self.state.settings().backoff_cap_ms);
            retry_at = retry_at.max(until);
            backoff.earliest_retry = backoff.earliest_retry.max(retry_at.min(cap));
        }

        // A key without an expiry has no reader who would bring the retry forward.
        if let Some(interval) = self.refresh.config.key_interval() {
            retry_at = retry_at.min(backoff.earliest_retry.max(self.now + interval));
        }
        (retry_at, Some(backoff))
    }

    /// The status of refused material that is retried. An outage does not hide the refusal.
    fn health_while_refused(&self, credential: &Credential, failure: &Failure) -> Health {
        use FailureClass::{ConfigRefused, GrantRefused};
        if !matches!(failure.class, GrantRefused | ConfigRefused) {
            return self.refresh.health.clone();
        }

        let health = self.diagnose(credential, failure);
        Health {
            since: self.verdict_since(health.verdict),
            is_final: false,
            ..health
        }
    }

    /// The status after a failure. A refusal stops the mints until an operator acts.
    fn diagnose(&self, credential: &Credential, failure: &Failure) -> Health {
        let health = match failure.class {
            FailureClass::GrantRefused => self.diagnose_grant(failure),
            FailureClass::ConfigRefused => self.diagnose_configuration(credential, failure),
            FailureClass::Throttled => {
                self.health(Verdict::Throttled, &failure.cause, &failure.remedy)
            }
            FailureClass::Unsent
            | FailureClass::Transient
            | FailureClass::Unclear
            | FailureClass::UnknownRefusal => {
                self.health(Verdict::Retrying, &failure.cause, &failure.remedy)
            }
        };
        let kind = self.kind_at_level(failure.kind);
        Health { kind, ..health }
    }

    fn diagnose_grant(&self, Failure { cause, remedy, .. }: &Failure) -> Health {
        let mut health = self.health(Verdict::NeedsReauthorization, cause, remedy);
        if let Some(lost) = self.refresh.suspected_mint() {
            health.cause = format!("{cause}; an earlier mint was lost: {lost}");
        }
        if let Some(ticket) = self.refresh.superseded_tickets().first() {
            health.remedy = format!(
                "if replica {} is down, start it with its disk, which may have the new refresh token; otherwise {remedy}",
                ticket.owner
            );
        }
        health.is_final = true;
        health
    }

    fn diagnose_configuration(&self, credential: &Credential, failure: &Failure) -> Health {
        // An operator cannot correct a client that Evermint registered dynamically, but a new login
        // replaces it.
        let client_owner = self.refresh.connector().unwrap_or(credential.id.provider);
        let needs_new_client = failure_kind(self.state, failure) == FailureKind::InvalidClient
            && self.state.has_dynamic_client(client_owner);
        let mut health = if needs_new_client {
            let remedy = "the issuer no longer knows the client that Evermint registered; \
                          log in again to register a new one";
            self.health(Verdict::NeedsReauthorization, &failure.cause, remedy)
        } else {
            self.health(Verdict::Misconfigured, &failure.cause, &failure.remedy)
        };
        health.since = self.verdict_since(health.verdict);

        // The mints stop when the refusal has persisted and no valid token is left.
        let is_served = served(credential).is_some_and(|token| token.expires_at > self.now);
        health.is_final = health.since + refresh::REFUSAL_CONFIRMATION <= self.now && !is_served;
        health
    }

    /// Since when the refresh has had `verdict` without interruption.
    fn verdict_since(&self, verdict: Verdict) -> UnixMs {
        match &self.refresh.health {
            former if former.verdict == verdict => former.since,
            _ => self.now,
        }
    }
}
