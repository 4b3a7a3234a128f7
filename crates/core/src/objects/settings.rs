//! Cluster-wide settings, which are part of the replicated state so that all replicas use the same
//! values.
//!
//! The bootstrap sets them, and `evermint cluster settings` changes them. Each replica also has
//! local settings, which are in the `server` crate.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Cluster-wide settings. All times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Number of shards; 1 to 4096.
    pub shards: u16,
    /// Validity of a mint ticket on the leader's monotonic clock.
    pub ticket_ttl_ms: u64,
    /// The owner stops this much earlier, to compensate for clock rates and delays.
    pub ticket_margin_ms: u64,
    /// Minimum time for which a mint in doubt waits for its replica.
    pub doubt_wait_ms: u64,
    /// First step of the exponential backoff.
    pub backoff_base_ms: u64,
    /// Maximum step of the exponential backoff.
    pub backoff_cap_ms: u64,
    /// Lifetime of a token if neither the issuer nor the token contains one.
    pub default_lifetime_ms: u64,
    /// Maximum number of audit records of security events.
    pub audit_retention: u32,
    /// Maximum age of audit records.
    pub audit_max_age_ms: u64,
    /// Maximum number of routine audit records: mints, revocations and renewed sandbox tokens.
    #[serde(
        default = "routine_retention",
        skip_serializing_if = "is_routine_retention"
    )]
    pub audit_routine_retention: u32,
}

fn routine_retention() -> u32 {
    10_000
}

fn is_routine_retention(retention: &u32) -> bool {
    *retention == routine_retention()
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            shards: 256,
            ticket_ttl_ms: 60_000,
            ticket_margin_ms: 10_000,
            doubt_wait_ms: 120_000,
            backoff_base_ms: 1_000,
            backoff_cap_ms: 300_000,
            default_lifetime_ms: 3_600_000,
            audit_retention: 10_000,
            audit_max_age_ms: 365 * 24 * 3_600_000,
            audit_routine_retention: routine_retention(),
        }
    }
}

/// A setting with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} {problem}")]
pub struct SettingsError {
    /// The setting's name.
    pub setting: &'static str,
    /// The problem and the allowed values.
    pub problem: &'static str,
}

impl Settings {
    /// How long the owner of a ticket may work under it, counted from before it requests the
    /// ticket.
    pub fn mint_budget(&self) -> Duration {
        Duration::from_millis(self.ticket_ttl_ms.saturating_sub(self.ticket_margin_ms))
    }

    /// The margin of a ticket that lasts `ttl_ms`. A shortened ticket has a proportionally shorter
    /// margin.
    pub fn margin_ms(&self, ttl_ms: u64) -> u64 {
        self.ticket_margin_ms * ttl_ms / self.ticket_ttl_ms.max(1)
    }

    /// These settings with some of them changed, by their names.
    ///
    /// # Errors
    /// The first change that is not possible, or the first setting that does not fit the others.
    pub fn changed(&self, changes: &BTreeMap<String, u64>) -> Result<Self, SettingsError> {
        let mut new = self.clone();
        for (name, &value) in changes {
            let count = u32::try_from(value).unwrap_or(u32::MAX);
            match name.as_str() {
                "ticket_ttl_ms" => new.ticket_ttl_ms = value,
                "ticket_margin_ms" => new.ticket_margin_ms = value,
                "doubt_wait_ms" => new.doubt_wait_ms = value,
                "backoff_base_ms" => new.backoff_base_ms = value,
                "backoff_cap_ms" => new.backoff_cap_ms = value,
                "default_lifetime_ms" => new.default_lifetime_ms = value,
                "audit_retention" => new.audit_retention = count,
                "audit_max_age_ms" => new.audit_max_age_ms = value,
                "audit_routine_retention" => new.audit_routine_retention = count,
                "shards" => {
                    return Err(SettingsError {
                        setting: "shards",
                        problem: "cannot be changed: it determines the shard of each credential",
                    });
                }
                _ => {
                    return Err(SettingsError {
                        setting: "a changed setting",
                        problem: "is not one of those that `evermint cluster settings get` shows",
                    });
                }
            }
        }
        new.validate()?;
        Ok(new)
    }

    /// Checks that each setting is within its bounds, and fits the others.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let margins = self.ticket_ttl_ms / 10..=self.ticket_ttl_ms / 2;
        let (setting, problem) = if !(1..=4096).contains(&self.shards) {
            ("shards", "must be 1 to 4096")
        } else if !(1_000..=600_000).contains(&self.ticket_ttl_ms) {
            ("ticket_ttl_ms", "must be 1000 to 600000")
        } else if !margins.contains(&self.ticket_margin_ms) {
            (
                "ticket_margin_ms",
                "must be at least a tenth and at most half of ticket_ttl_ms",
            )
        } else if self.doubt_wait_ms > 3_600_000 {
            ("doubt_wait_ms", "must be at most 3600000")
        } else if !(10..=self.backoff_cap_ms).contains(&self.backoff_base_ms) {
            (
                "backoff_base_ms",
                "must be at least 10 and at most backoff_cap_ms",
            )
        } else if self.backoff_cap_ms > 86_400_000 {
            ("backoff_cap_ms", "must be at most 86400000")
        } else if !(1_000..=86_400_000).contains(&self.default_lifetime_ms) {
            ("default_lifetime_ms", "must be 1000 to 86400000")
        } else if !(100..=1_000_000).contains(&self.audit_retention) {
            ("audit_retention", "must be 100 to 1000000")
        } else if !(100..=1_000_000).contains(&self.audit_routine_retention) {
            ("audit_routine_retention", "must be 100 to 1000000")
        } else if self.audit_max_age_ms < 3_600_000 {
            ("audit_max_age_ms", "must be at least 3600000")
        } else {
            return Ok(());
        };
        Err(SettingsError { setting, problem })
    }
}
