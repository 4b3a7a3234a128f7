//! The arithmetic of [`crate::schedule`]: times from a lifetime, the settings and a credential's id.
//!
//! There are two windows before a token's expiry, proportional to its lifetime. In the *advisory*
//! window the token is replaced. In the *mandatory* window, the last minute, retries are fast. The
//! jitter is a hash of credential and generation, so it is the same on every replica, and
//! credentials that were created together are not due together.

use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use crate::credential::RefreshConfig;
use crate::id::{CredentialId, Generation};
use crate::settings::Settings;
use crate::time::UnixMs;
pub use crate::timing::ADVISORY_MAX_MS;

/// Maximum mandatory window in milliseconds.
pub const MANDATORY_MAX_MS: u64 = 60_000;
/// Maximum delay between attempts in the mandatory window, in milliseconds.
pub const URGENT_RETRY_MS: u64 = 5_000;
/// Maximum lifetime of a token in milliseconds: ten years.
pub const LIFETIME_MAX_MS: u64 = 10 * 366 * 86_400_000;
/// Maximum accepted `Retry-After` in milliseconds.
pub const RETRY_AFTER_MAX_MS: u64 = 3_600_000;
/// Maximum of [`refusal_floor_ms`], in multiples of the backoff base.
const REFUSAL_FLOOR_BASES: u64 = 30;

/// A number from 0 to `bound` that depends only on the credential and `salt`.
pub(crate) fn jitter(credential: &CredentialId, salt: (&str, u64), bound: u64) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(&credential.provider.0.to_be_bytes());
    hasher.update(credential.key.as_str().as_bytes());
    hasher.update(salt.0.as_bytes());
    hasher.update(&salt.1.to_be_bytes());
    match bound.checked_add(1) {
        Some(n) => hasher.digest() % n,
        None => hasher.digest(),
    }
}

/// The lifetime of a token in milliseconds: the issuer's value or the configured default, limited
/// by the configured maximum.
pub fn lifetime_ms(settings: &Settings, config: &RefreshConfig, issued: Option<u64>) -> u64 {
    issued
        .unwrap_or(settings.default_lifetime_ms)
        .min(config.timing.max_lifetime_ms.unwrap_or(LIFETIME_MAX_MS))
        .min(LIFETIME_MAX_MS)
}

/// The time in milliseconds from the request for a token until its replacement.
///
/// The window before the expiry is `refresh_before_ms`, or min(15 min, lifetime / 4), with a jitter
/// of ±10 %, and at most half of the lifetime. The configured minimum age has priority.
pub fn due_after_ms(
    config: &RefreshConfig,
    credential: &CredentialId,
    generation: Generation,
    lifetime_ms: u64,
) -> u64 {
    let window = config
        .timing
        .refresh_before_ms
        .unwrap_or_else(|| (lifetime_ms / 4).min(ADVISORY_MAX_MS));

    let tenth = window / 10;
    let jittered = window - tenth + jitter(credential, ("due", generation.0), 2 * tenth);
    let due = lifetime_ms - jittered.min(lifetime_ms / 2);
    due.max(config.timing.not_before_ms.unwrap_or(0))
        .min(lifetime_ms)
}

/// The current token during retries.
#[derive(Clone, Copy, Debug)]
pub struct Served {
    /// The time of its request.
    pub issued_at: UnixMs,
    /// The expiry.
    pub expires_at: UnixMs,
}

impl Served {
    /// The beginning of the mandatory window.
    pub fn mandatory_from(self) -> UnixMs {
        let eighth = self.expires_at.since(self.issued_at) / 8;
        let window = eighth.min(Duration::from_millis(MANDATORY_MAX_MS));
        self.expires_at.minus(window)
    }
}

/// Minimum delay after a refusal in milliseconds: 4, 16 and then 30 times the backoff base. Issuers
/// lock clients that fail too often.
pub fn refusal_floor_ms(settings: &Settings, failures: u32) -> u64 {
    let bases = 4_u64.saturating_pow(failures).min(REFUSAL_FLOOR_BASES);
    (settings.backoff_base_ms * bases).min(settings.backoff_cap_ms)
}

/// The time of the next attempt after `failures` failures in a row.
///
/// Exponential backoff with full jitter. An attempt is never delayed beyond the beginning of the
/// mandatory window. In that window, the delay is at most [`URGENT_RETRY_MS`]. The issuer's
/// `Retry-After` has priority.
pub fn retry_at(
    settings: &Settings,
    credential: &CredentialId,
    attempt: u64,
    failures: u32,
    now: UnixMs,
    served: Option<Served>,
    floor_ms: u64,
) -> UnixMs {
    let doublings = failures.saturating_sub(1).min(32);
    let mut step = settings
        .backoff_base_ms
        .saturating_mul(1 << doublings)
        .min(settings.backoff_cap_ms);

    let urgent_from = served
        .filter(|s| s.expires_at > now)
        .map(Served::mandatory_from);
    if urgent_from.is_some_and(|from| from <= now) {
        step = step.min(URGENT_RETRY_MS);
    }

    let mut delay = jitter(credential, ("retry", attempt), step).max(1);
    if let Some(from) = urgent_from.filter(|from| *from > now) {
        delay = delay.min(crate::time::millis(from.since(now)));
    }
    now + Duration::from_millis(delay.max(floor_ms.min(RETRY_AFTER_MAX_MS)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{CredentialKey, ProviderId};
    use crate::strategy::Strategy;
    use crate::timing::RefreshTiming;

    fn credential(n: u128) -> CredentialId {
        CredentialId {
            provider: ProviderId(n),
            key: CredentialKey::new("TOKEN").unwrap(),
        }
    }

    fn config() -> RefreshConfig {
        RefreshConfig::new(
            Strategy::OAuth2ClientCredentials,
            "https://issuer.example/token",
        )
    }

    const HOUR: u64 = 3_600_000;

    #[test]
    fn a_token_is_replaced_in_its_advisory_window() {
        for (name, lifetime, change, low, high) in [
            ("an hour", HOUR, (None, None), 2_610_000, 2_790_000),
            ("a day", 24 * HOUR, (None, None), 85_410_000, 85_590_000),
            ("ten seconds", 10_000, (None, None), 7_250, 7_750),
            (
                "override",
                HOUR,
                (Some(600_000), None),
                2_940_000,
                3_060_000,
            ),
            (
                "never more than half",
                HOUR,
                (Some(HOUR), None),
                HOUR / 2,
                HOUR / 2,
            ),
            ("floor", HOUR, (None, Some(3_500_000)), 3_500_000, 3_500_000),
            (
                "floor beyond the end",
                HOUR,
                (None, Some(2 * HOUR)),
                HOUR,
                HOUR,
            ),
            ("no lifetime", 0, (None, None), 0, 0),
        ] {
            let config = RefreshConfig {
                timing: RefreshTiming {
                    refresh_before_ms: change.0,
                    not_before_ms: change.1,
                    max_lifetime_ms: None,
                },
                ..config()
            };
            for n in 0..50 {
                let due = due_after_ms(&config, &credential(n), Generation(3), lifetime);
                assert!((low..=high).contains(&due), "{name}: {due}");
            }
        }
    }

    #[test]
    fn credentials_registered_together_do_not_fall_due_together() {
        let due: Vec<u64> = (0..1000)
            .map(|n| due_after_ms(&config(), &credential(n), Generation(1), HOUR))
            .collect();
        let busiest_second = (2_610..=2_790)
            .map(|s| due.iter().filter(|d| **d / 1000 == s).count())
            .max()
            .unwrap();
        assert!(busiest_second < 30, "{busiest_second} in one second");
    }

    #[test]
    fn backoff_grows_and_stays_below_its_cap() {
        let settings = Settings::default();
        for failures in 1..40 {
            for n in 0..50 {
                let at = retry_at(&settings, &credential(n), 1, failures, UnixMs(0), None, 0);
                let step = (1_000 * (1_u64 << (failures - 1).min(20))).min(300_000);
                assert!((1..=step).contains(&at.0), "{failures}: {}", at.0);
            }
        }
    }

    #[test]
    fn urgency_cuts_backoff_short_but_not_retry_after() {
        let settings = Settings::default();
        let served = Some(Served {
            issued_at: UnixMs(0),
            expires_at: UnixMs(HOUR),
        });
        let mandatory = HOUR - MANDATORY_MAX_MS;
        for n in 0..50 {
            let id = credential(n);
            let before = retry_at(&settings, &id, 1, 30, UnixMs(mandatory - 10), served, 0);
            assert!(before.0 <= mandatory);
            let inside = retry_at(&settings, &id, 1, 30, UnixMs(mandatory + 10), served, 0);
            assert!(inside.0 <= mandatory + 10 + URGENT_RETRY_MS);
            let asked = retry_at(
                &settings,
                &id,
                1,
                30,
                UnixMs(mandatory + 10),
                served,
                20_000,
            );
            assert_eq!(asked.0, mandatory + 20_010);
        }
    }

    #[test]
    fn a_lifetime_is_never_for_ever() {
        let settings = Settings::default();
        assert_eq!(lifetime_ms(&settings, &config(), None), HOUR);
        assert_eq!(
            lifetime_ms(&settings, &config(), Some(u64::MAX)),
            LIFETIME_MAX_MS
        );
        let capped = RefreshConfig {
            timing: RefreshTiming {
                max_lifetime_ms: Some(5),
                ..RefreshTiming::default()
            },
            ..config()
        };
        assert_eq!(lifetime_ms(&settings, &capped, Some(HOUR)), 5);
    }
}
