//! Decides when a connection needs no actor.
//!
//! A connector can have very many connections, most of them idle, and an actor takes more memory
//! than a connection's records. So each one gets an actor only around its requests to the issuer,
//! and is *resting* in between. The connector's *template*, the credential that only stores the
//! shared OAuth client, rests in the same way.

use std::time::Duration;

use evermint_core::credential::{Credential, Phase};
use evermint_core::time::UnixMs;

/// Interval between the searches for connections that are due soon.
pub(crate) const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

/// A connection gets its actor this long before it is due, so that at least one search finds it in
/// time.
pub(crate) const WAKE_BEFORE_DUE: Duration = Duration::from_secs(75);

/// Whether a credential is a template, or a connection without a mint in the near future.
pub(crate) fn is_resting(credential: &Credential, now: UnixMs) -> bool {
    (credential.is_connection() || credential.is_template())
        && credential.phase == Phase::Idle
        && credential
            .due()
            .is_none_or(|(at, _)| now + WAKE_BEFORE_DUE < at)
}
