//! The settings that decide when a token is replaced.

use serde::{Deserialize, Serialize};

/// Maximum length of the default *advisory window*, the time before a token's expiry in which it is
/// replaced, in milliseconds.
pub const ADVISORY_MAX_MS: u64 = 15 * 60_000;

/// When a token is replaced, as far as an operator or a profile says it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RefreshTiming {
    /// How long before its expiry a token is replaced, in milliseconds; calculated if `None`.
    pub refresh_before_ms: Option<u64>,
    /// Minimum age of a token before its replacement, in milliseconds, for issuers that refuse
    /// early refreshes.
    pub not_before_ms: Option<u64>,
    /// Maximum token lifetime in milliseconds.
    pub max_lifetime_ms: Option<u64>,
}

impl RefreshTiming {
    /// These settings, and those of `defaults` where one is missing.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        Self {
            refresh_before_ms: self.refresh_before_ms.or(defaults.refresh_before_ms),
            not_before_ms: self.not_before_ms.or(defaults.not_before_ms),
            max_lifetime_ms: self.max_lifetime_ms.or(defaults.max_lifetime_ms),
        }
    }
}
