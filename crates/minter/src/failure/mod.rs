//! What a failed mint means, and how it is shown.

pub(crate) mod classify;
pub(crate) mod redact;
pub(crate) mod remedy;

use evermint_core::mint::{Failure, FailureClass, FailureKind};

/// A failure without a special kind or a time to retry. `remedy` may be empty.
pub(crate) fn new(
    class: FailureClass,
    cause: impl Into<String>,
    remedy: impl Into<String>,
) -> Failure {
    Failure {
        class,
        kind: FailureKind::Other,
        cause: cause.into(),
        remedy: remedy.into(),
        retry_after_ms: None,
    }
}

/// The failure of a mint that has sent nothing to its issuer. Long texts are truncated.
pub(crate) fn unsent(cause: impl Into<String>, remedy: &str) -> Failure {
    let [cause, remedy] = [cause.into(), remedy.to_owned()].map(redact::bounded);
    new(FailureClass::Unsent, cause, remedy)
}
