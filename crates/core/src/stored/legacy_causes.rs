//! The causes that releases before 0.1.4 identify by their text.
//!
//! These texts are part of the stored format. Old log entries have to produce the same state on
//! every replica, so they must not be reworded. This is the only module that interprets them.

use crate::mint::{Failure, FailureKind};
use crate::state::State;
use crate::version::Feature;

/// The status of a refresh that a restore has stopped.
pub(crate) const RESTORED: &str = "the cluster was restored from a saved state, and this single-use refresh token may have been used since";

/// The status of an OAuth app that has no grant yet.
pub const NO_LOGIN: &str = "it waits for its first login";

/// The status of a token that APIs reject and that no mint replaces.
pub(crate) const REFUSED_BY_API: &str =
    "an API keeps refusing the token, and the login gave no refresh token";

/// The kind of a status that was stored or sent without one.
pub fn status_kind(cause: &str) -> FailureKind {
    match cause {
        RESTORED => FailureKind::Restored,
        NO_LOGIN => FailureKind::NoLogin,
        REFUSED_BY_API => FailureKind::RefusedByApi,
        _ => FailureKind::Other,
    }
}

/// The kind of a failure, as every replica understands it: below feature level 5, by its text.
pub(crate) fn failure_kind(state: &State, failure: &Failure) -> FailureKind {
    if state.has(Feature::FailureKinds) {
        failure.kind
    } else if failure.cause.contains("invalid_scope") {
        FailureKind::InvalidScope
    } else {
        FailureKind::Other
    }
}
