//! Describes why a request got no response, and whether it may have reached the issuer.

use std::time::Duration;

use evermint_core::cause::root_cause;
use evermint_core::mint::Blocked;

use super::trust;
use crate::http::endpoint::EndpointRefused;
use crate::limits::issuer_limiter::Hold;

/// Why there is no complete response. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// The endpoint is not allowed; nothing was sent.
    Refused(EndpointRefused),
    /// Nothing was sent, and nothing will be.
    Unsent {
        /// One line for the operator.
        cause: String,
        /// What the operator can do; empty if only waiting helps.
        remedy: &'static str,
        /// When to retry, if that is known.
        retry_after: Option<Duration>,
    },
    /// The request was sent, but there was no complete response.
    Lost {
        /// One line for the operator.
        cause: String,
    },
}

/// Whether the material in a failed request may have reached the issuer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Unsent,
    MaybeSent,
}

pub(super) fn unsent(cause: String) -> NoAnswer {
    NoAnswer::Unsent {
        cause,
        retry_after: None,
        remedy: "",
    }
}

pub(super) fn no_response(issuer: &str) -> NoAnswer {
    NoAnswer::Lost {
        cause: format!("{issuer} did not answer before the deadline"),
    }
}

pub(super) fn unsent_by_limit(issuer: &str, hold: Hold) -> NoAnswer {
    let cause = match hold.reason {
        Blocked::Rate => "has reached its rate limit (issuers.requests_per_minute)",
        Blocked::Slots => {
            "is busy with the maximum number of simultaneous requests (issuers.concurrency)"
        }
        // Only circuit breakers are left for a request that waits in no queue.
        _ => "did not answer the last requests, and is paused for a while",
    };
    NoAnswer::Unsent {
        cause: format!("{issuer} {cause}"),
        remedy: "",
        retry_after: hold.wait,
    }
}

/// Describes an error of the HTTP client. Its own text would contain the URL.
pub(super) fn describe(issuer: &str, error: &reqwest::Error, delivery: Delivery) -> NoAnswer {
    let (why, remedy) = if error.is_timeout() && error.is_connect() {
        ("the connection was not established in time".to_owned(), "")
    } else {
        trust::explain(root_cause(error))
    };

    if delivery == Delivery::Unsent {
        NoAnswer::Unsent {
            cause: format!("cannot reach {issuer}: {why}"),
            remedy,
            retry_after: None,
        }
    } else {
        NoAnswer::Lost {
            cause: format!("no complete response from {issuer}: {why}"),
        }
    }
}
