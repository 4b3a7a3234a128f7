//! Applies the [rules for retries](crate::backoff) to failed mints.
//!
//! After a failure, a credential has two retry times. `due_at` applies if nobody needs the token.
//! `earliest_retry` is the limit to which a *reader*, a sandbox or client that asks for the token,
//! can bring the retry forward. `apply/mint` calls `start_backoff` to set them.
//!
//! Even a refusal is retried, with growing pauses, if the material is safe to send again: an issuer
//! may refuse a key only for a while.

use std::time::Duration;

use crate::apply::Tx;
use crate::backoff::{Backoff, BackoffCause, retry_after_refusal};
use crate::credential::{Credential, Health, Refresh, Verdict};
use crate::mint::{Failure, FailureClass, FailureKind};
use crate::refresh::{RETRY_AFTER_MAX_MS, URGENT_RETRY_MS, refusal_floor_ms};
use crate::time::UnixMs;
use crate::version::Feature;

impl Tx<'_> {
    /// Starts the pause after `failure`. The caller has already scheduled the ordinary retry and
    /// updated `refresh.health`; `former_health` is its value before this failure.
    pub(crate) fn start_backoff(
        &self,
        credential: &Credential,
        refresh: &mut Refresh,
        failure: &Failure,
        former_health: Health,
    ) {
        let refused_since = refresh.refused_since();
        refresh.backoff = None;
        if !refresh.is_safe_to_retry(failure.class) {
            return;
        }

        let cause = match (failure.class, refused_since) {
            (FailureClass::GrantRefused | FailureClass::ConfigRefused, _) => {
                refresh.health.is_final = false;
                let since = refused_since.unwrap_or(self.stamp.at);
                BackoffCause::Refused { since }
            }
            // An outage after a refusal says nothing about the material. It must neither hide the
            // refusal in the status, nor cause fast retries of all refused grants.
            (_, Some(since)) => {
                refresh.health = former_health.clone();
                BackoffCause::Refused { since }
            }
            // Without a `Backoff`, readers cannot bring the retry forward. They must not do so if
            // the issuer limits the rate, or if the retry follows the rules for a lost mint.
            (FailureClass::Throttled, None) => return,
            (_, None) if refresh.lost.is_some() => return,
            (FailureClass::Unsent, None) => BackoffCause::Unreachable,
            (
                FailureClass::Transient | FailureClass::Unclear | FailureClass::UnknownRefusal,
                None,
            ) => BackoffCause::Unavailable,
        };

        // From this feature on, webhooks report the first refusal, and a rate limit is respected
        // after one.
        let has_prompt_refusals = self.state.has(Feature::PromptRefusals);
        let mut earliest_retry = self.earliest_retry(refresh, cause, failure);
        if let BackoffCause::Refused { since } = cause {
            let ordinary_retry = refresh.due_at;
            refresh.due_at = retry_after_refusal(credential, since, earliest_retry, self.stamp.at);

            // Readers do not shorten the pause of a rate limit. That pause ends at the backoff cap,
            // so that one 429 does not keep a repaired grant from its readers for a day.
            if has_prompt_refusals && failure.class == FailureClass::Throttled {
                let cap = self.stamp.at + Duration::from_millis(self.settings().backoff_cap_ms);
                refresh.due_at = refresh.due_at.max(ordinary_retry);
                earliest_retry = earliest_retry.max(refresh.due_at.min(cap));
            }

            // A key without an expiry has no reader who would bring the retry forward.
            if let Some(interval) = refresh.config.key_interval() {
                refresh.due_at = refresh
                    .due_at
                    .min(earliest_retry.max(self.stamp.at + interval));
            }

            // Until a reader asks again, the retry waits behind the mints that somebody needs.
            refresh.is_wanted = false;
            if refresh.health.verdict == former_health.verdict {
                refresh.health.since = former_health.since;
            }
        }
        refresh.backoff = Some(Box::new(Backoff {
            earliest_retry,
            cause,
            is_announced: has_prompt_refusals && matches!(cause, BackoffCause::Refused { .. }),
        }));
    }

    /// The earliest time to which a reader may bring the retry forward. It respects the issuer's
    /// `Retry-After`.
    fn earliest_retry(&self, refresh: &Refresh, cause: BackoffCause, failure: &Failure) -> UnixMs {
        let pause_ms = match cause {
            BackoffCause::Unreachable => URGENT_RETRY_MS,
            BackoffCause::Unavailable | BackoffCause::Refused { .. } => {
                refusal_floor_ms(&self.settings(), refresh.failures)
            }
        };
        let retry_after_ms = failure.retry_after_ms.unwrap_or(0).min(RETRY_AFTER_MAX_MS);

        self.stamp.at + Duration::from_millis(pause_ms.max(retry_after_ms))
    }

    /// Retries the refreshes that a refusal stopped before the cluster had feature level 6.
    ///
    /// A derived credential needs nothing here, because it is retried when its parent has minted.
    pub(crate) fn resume_refused_refreshes(&mut self) {
        let now = self.stamp.at;

        for stored in self.state.credentials.clone().values() {
            if stored.is_derived() || !stored.refresh.as_ref().is_some_and(can_resume) {
                continue;
            }

            let mut credential = Credential::clone(stored);
            if let Some(refresh) = &mut credential.refresh {
                refresh.health.is_final = false;
                refresh.is_wanted = false;
                refresh.due_at = now;
                refresh.backoff = Some(Box::new(Backoff {
                    earliest_retry: now,
                    is_announced: false,
                    cause: BackoffCause::Refused {
                        since: refresh.health.since,
                    },
                }));
            }
            self.put_credential(credential);
        }
    }
}

/// Whether an issuer's refusal has stopped a refresh whose material is safe to send again.
fn can_resume(refresh: &Refresh) -> bool {
    let health = &refresh.health;
    let class = match (health.kind(), health.verdict) {
        (FailureKind::Restored | FailureKind::NoLogin | FailureKind::RefusedByApi, _) => {
            return false;
        }
        (_, Verdict::Misconfigured) => FailureClass::ConfigRefused,
        _ => FailureClass::GrantRefused,
    };

    health.is_final && refresh.failures > 0 && refresh.is_safe_to_retry(class)
}
