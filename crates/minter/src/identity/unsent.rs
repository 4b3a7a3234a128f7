//! The failure of a mint that has no identity to send.

use evermint_core::mint::{Failure, FailureClass};

use crate::failure::redact::bounded;

pub(super) fn unsent(cause: String, remedy: &str) -> Failure {
    Failure {
        class: FailureClass::Unsent,
        cause: bounded(cause),
        remedy: bounded(remedy.to_owned()),
        kind: Default::default(),
        retry_after_ms: None,
    }
}
