//! Connections have an actor only around their mints. Between them, they cost their owner no more than any replica.

use std::time::Duration;

use evermint_core::credential::{Credential, Phase};
use evermint_core::time::UnixMs;

/// Interval between the searches for connections that are due soon.
pub(crate) const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

/// A connection gets its actor this long before it is due, so that at least one search finds it in time.
const SOON: Duration = Duration::from_secs(75);

/// Whether a credential is a template, or a connection without a mint in the near future.
pub(crate) fn is_resting(credential: &Credential, now: UnixMs) -> bool {
    (credential.is_connection() || credential.is_template())
        && credential.phase == Phase::Idle
        && credential.due().is_none_or(|(at, _)| now + SOON < at)
}
