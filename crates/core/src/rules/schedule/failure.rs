//! The schedule after a failed mint. [`crate::backoff`] explains which refusals are retried.

use std::time::Duration;

use super::{Schedule, Scheduler};
use crate::backoff::{Backoff, BackoffCause};
use crate::credential::{Credential, Health, Reason, Verdict};
use crate::doubt::{GraceWindow, postponement_end, served};
use crate::legacy_causes::failure_kind;
use crate::mint::FailureClass::{self, *};
use crate::mint::{Failure, FailureKind};
use crate::refresh::{RETRY_AFTER_MAX_MS, URGENT_RETRY_MS, jitter, refusal_floor_ms, retry_at};
use crate::time::{UnixMs, millis};

/// The longest pause between two retries of refused material that nobody reads.
const REFUSAL_PAUSE_MAX: Duration = Duration::from_secs(86_400);
/// The shortest such pause for a connection. Users often revoke their grants on purpose (G16).
const CONNECTION_PAUSE_MIN: Duration = Duration::from_secs(300);
/// How long a refused client or request is retried if its material is not safe to retry for good.
/// Entra refuses new client secrets for up to two minutes, and good ones now and then.
const REFUSAL_CONFIRMATION: Duration = Duration::from_secs(600);
/// The limit of the pauses after failed runs of a key's command, unless its interval is longer.
const KEY_PAUSE_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The defaults of a replica's circuit breaker: the failures that open it, and its longest pause in
/// multiples of the backoff base.
const BREAKER_FAILURES: u32 = 5;
const BREAKER_PAUSE_MAX: u64 = 30;

impl Scheduler<'_> {
    /// A mint has failed, and has not used up its material.
    pub(crate) fn after_failure(&self, credential: &Credential, failure: &Failure) -> Schedule {
        let failures = self.refresh.failures.saturating_add(1);
        let usual_at = self.usual_retry_at(credential, failure, failures);
        let cause = self.cause_at_level(self.backoff_cause(failure.class));
        let is_refused = matches!(cause, Some(BackoffCause::Refused { .. }));

        let (retry_at, backoff) = match cause {
            None => (usual_at, None),
            Some(BackoffCause::Refused { since }) => {
                self.retry_refused(credential, failure, since, usual_at)
            }
            Some(outage) => (usual_at, Some(self.backoff(outage, failure))),
        };
        let key_pause = self.key_pause_at_level(self.key_pause(credential, failures));

        Schedule {
            due_at: key_pause.map_or(retry_at, |pause| self.now + pause),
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

        if refresh.failures > 0 && is_untried_replica && class == Unsent {
            // The issuer has seen no request, so the next replica need not wait out the backoff.
            self.due(refresh.due_at.min(self.in_ms(settings.backoff_base_ms)))
        } else if refresh.failures >= BREAKER_FAILURES && !class.is_refusal() && !is_timed {
            // Wait as a single circuit breaker would. Each replica has its own, so an issuer that
            // is down would otherwise get more requests from a credential that moves (G16).
            let bases = 2_u64.saturating_pow(refresh.failures - BREAKER_FAILURES + 1);
            let pause_ms = settings.backoff_base_ms * bases.min(BREAKER_PAUSE_MAX);
            let pause_end = self.in_ms(pause_ms.min(settings.backoff_cap_ms));
            self.due(refresh.due_at.max(pause_end))
        } else {
            self.due(refresh.due_at)
        }
    }

    /// The mint of a new grant on trial has failed. This is the schedule of that trial.
    pub(crate) fn after_failed_trial(&self, failure: &Failure) -> Schedule {
        let backoff_ms = self.state.settings().backoff_base_ms << self.refresh.failures;
        Schedule {
            failures: self.refresh.failures + 1,
            ..self.due(self.in_ms(backoff_ms.max(failure.retry_after_ms.unwrap_or(0))))
        }
    }

    /// The kind of pause that follows. Without one, readers cannot bring the usual retry forward,
    /// and a refusal stops the mints.
    fn backoff_cause(&self, class: FailureClass) -> Option<BackoffCause> {
        match (class, self.refresh.refused_since()) {
            _ if !self.refresh.is_safe_to_retry(class) => None,
            // An outage after a refusal must not cause fast retries of all refused grants.
            (_, Some(since)) => Some(BackoffCause::Refused { since }),
            (GrantRefused | ConfigRefused, None) => Some(BackoffCause::Refused { since: self.now }),
            (Throttled, None) => None,
            (_, None) if self.refresh.lost.is_some() => None,
            (Unsent, None) => Some(BackoffCause::Unreachable),
            (Transient | Unclear | UnknownRefusal, None) => Some(BackoffCause::Unavailable),
        }
    }

    /// Exponential backoff, but not before `Retry-After` or the minimum pause after a refusal.
    fn usual_retry_at(&self, credential: &Credential, failure: &Failure, failures: u32) -> UnixMs {
        let floor_ms = match failure.class {
            UnknownRefusal | ConfigRefused => refusal_floor_ms(&self.state.settings(), failures),
            _ => 0,
        };
        let floor_ms = floor_ms.max(failure.retry_after_ms.unwrap_or(0));
        let retry_at = self.exponential(credential, failures, floor_ms);

        // After a lost mint, the retry has to fit into the issuer's grace period. If that is over,
        // it is put off until the current token has to be replaced.
        let window = GraceWindow::after_lost_mint(self.state, self.refresh);
        match (window, served(credential)) {
            (Some(window), _) if self.now <= window.last_start => window.limit(retry_at, self.now),
            (Some(_), Some(token)) => postponement_end(self.state, token, None).max(retry_at),
            (Some(_), None) | (None, _) => retry_at,
        }
    }

    pub(super) fn exponential(&self, of: &Credential, failures: u32, floor_ms: u64) -> UnixMs {
        let (settings, id, token) = (self.state.settings(), &of.id, served(of));
        retry_at(
            &settings,
            id,
            of.attempt.0,
            failures,
            self.now,
            token,
            floor_ms,
        )
    }

    /// How far a reader may bring the retry forward. It respects the issuer's `Retry-After`.
    fn backoff(&self, cause: BackoffCause, failure: &Failure) -> Backoff {
        let failures = self.refresh.failures.saturating_add(1);
        let pause_ms = match cause {
            BackoffCause::Unreachable => URGENT_RETRY_MS,
            _ => refusal_floor_ms(&self.state.settings(), failures),
        };
        let retry_after_ms = failure.retry_after_ms.unwrap_or(0).min(RETRY_AFTER_MAX_MS);
        Backoff {
            earliest_retry: self.in_ms(pause_ms.max(retry_after_ms)),
            cause,
            is_announced: false,
        }
    }

    /// The retry of refused material if nobody reads it, and the limit for readers. The pause is as
    /// long as the refusal has lasted, plus up to a tenth. It ends before a valid token expires,
    /// except for a connection, which needs a token only when somebody reads it.
    fn retry_refused(
        &self,
        credential: &Credential,
        failure: &Failure,
        since: UnixMs,
        usual_at: UnixMs,
    ) -> (UnixMs, Option<Backoff>) {
        let mut backoff = self.backoff(BackoffCause::Refused { since }, failure);
        backoff.is_announced = self.has_prompt_refusals();

        let is_connection =
            self.refresh.connector().is_some() && self.has_rare_connection_retries();
        let pause_min = if is_connection {
            CONNECTION_PAUSE_MIN
        } else {
            Duration::ZERO
        };
        let pause_ms = millis(self.now.since(since).clamp(pause_min, REFUSAL_PAUSE_MAX));
        let salt = ("refusal", credential.attempt.0);
        let mut retry_at = self.in_ms(pause_ms + jitter(&credential.id, salt, pause_ms / 10));
        if let Some(token) = served(credential).filter(|token| self.now < token.expires_at)
            && !is_connection
        {
            retry_at = retry_at.min(token.mandatory_from());
        }
        retry_at = retry_at.max(backoff.earliest_retry);

        // Readers do not shorten the pause of a rate limit. That pause ends at the backoff cap, so
        // that one 429 does not keep a repaired grant from its readers for a day.
        if failure.class == Throttled && self.has_prompt_refusals() {
            let cap = self.in_ms(self.state.settings().backoff_cap_ms);
            retry_at = retry_at.max(usual_at);
            backoff.earliest_retry = backoff.earliest_retry.max(retry_at.min(cap));
        }

        // A key without an expiry has no reader who would bring the retry forward.
        if let Some(interval) = self.refresh.config.key_interval() {
            retry_at = retry_at.min(backoff.earliest_retry.max(self.now + interval));
        }
        (retry_at, Some(backoff))
    }

    /// The pause after a failed run of a key's command, while a key without an expiry is served. It
    /// begins at the interval and doubles with each failure, because each run may open a dialog.
    fn key_pause(&self, credential: &Credential, failures: u32) -> Option<Duration> {
        let interval = self.refresh.config.key_interval()?;
        let pause = interval.saturating_mul(2_u32.saturating_pow(failures - 1));
        let is_served = credential.value.as_ref()?.expires_at.is_none();
        is_served.then(|| pause.min(KEY_PAUSE_MAX.max(interval)))
    }

    /// The status of refused material that is retried. An outage does not hide the refusal.
    fn health_while_refused(&self, credential: &Credential, failure: &Failure) -> Health {
        if !matches!(failure.class, GrantRefused | ConfigRefused) {
            return self.refresh.health.clone();
        }

        let mut health = self.diagnose(credential, failure);
        health.since = self.verdict_since(health.verdict);
        health.is_final = false;
        health
    }

    /// The status after a failure. A refusal stops the mints until an operator acts.
    fn diagnose(&self, credential: &Credential, failure: &Failure) -> Health {
        let Failure { cause, remedy, .. } = failure;
        let health = match failure.class {
            GrantRefused => self.diagnose_grant(failure),
            ConfigRefused => self.diagnose_configuration(credential, failure),
            Throttled => self.health(Verdict::Throttled, cause, remedy),
            Unsent | Transient | Unclear | UnknownRefusal => {
                self.health(Verdict::Retrying, cause, remedy)
            }
        };
        let is_lost = failure.class == GrantRefused
            && failure.kind == FailureKind::Other
            && self.refresh.may_have_spent_token();
        let kind = if is_lost && self.names_lost_responses() {
            FailureKind::LostResponse
        } else {
            self.kind_at_level(failure.kind)
        };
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
        health.is_final = health.since + REFUSAL_CONFIRMATION <= self.now && !is_served;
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
