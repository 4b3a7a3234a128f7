//! Classifies the failed calls and streams with which a client asks the cluster for its sandbox's
//! tokens.
//!
//! It matters who produced an error. The gateway adds a reason code to its own. An error without
//! one may come from a proxy or load balancer in between, and must not make the client drop its
//! tokens.

use std::time::Duration;

pub(crate) use evermint_proto::metadata::REASON;
use evermint_proto::reason::Reason;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::error::PermanentError;

/// The metadata key of the retry delay
/// ([gRFC A6](https://github.com/grpc/proposal/blob/master/A6-client-retries.md)).
pub(crate) const RETRY: &str = "grpc-retry-pushback-ms";
/// Upper limit of the retry delay that a server can set.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// A failed call or stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CallFailure {
    pub(crate) kind: CallFailureKind,
    /// The server asked for this delay before the next request.
    pub(crate) pushback: Option<Duration>,
}

/// Failure classes, by what the client does next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallFailureKind {
    /// Temporary: try another endpoint.
    #[error("{0}")]
    Transient(String),
    /// A retry does not help, but another endpoint may have newer state.
    #[error(transparent)]
    Refused(PermanentError),
    /// A gateway says that the sandbox does not exist.
    #[error("the sandbox does not exist")]
    SandboxNotFound(PermanentError),
    /// A stream ended, or did not begin, without a status of a gateway: the connection broke, or a
    /// proxy ended it.
    #[error("the stream was cut: {0}")]
    Cut(String),
    /// A stream sent nothing in time.
    #[error("the stream sent nothing for {} ms", .0.as_millis())]
    Silent(Duration),
}

impl CallFailure {
    pub(crate) fn transient(cause: impl ToString) -> Self {
        Self {
            kind: CallFailureKind::Transient(cause.to_string()),
            pushback: None,
        }
    }

    pub(crate) fn cut(cause: impl ToString) -> Self {
        Self {
            kind: CallFailureKind::Cut(cause.to_string()),
            pushback: None,
        }
    }

    pub(crate) fn silent(bound: Duration) -> Self {
        Self {
            kind: CallFailureKind::Silent(bound),
            pushback: None,
        }
    }

    /// Classifies the status of a call.
    pub(crate) fn from_call(status: &Status) -> Self {
        let reason = reason(status.metadata());
        let refusal = || PermanentError {
            code: status.code(),
            reason: reason.clone(),
            message: status.message().to_owned(),
        };
        let kind = match status.code() {
            Code::NotFound if Reason::from_status(status) == Some(Reason::NotFound) => {
                CallFailureKind::SandboxNotFound(refusal())
            }
            Code::Unauthenticated
            | Code::PermissionDenied
            | Code::InvalidArgument
            | Code::NotFound
            | Code::Unimplemented => CallFailureKind::Refused(refusal()),
            _ => CallFailureKind::Transient(format!("{:?}: {}", status.code(), status.message())),
        };
        Self {
            kind,
            pushback: pushback(status.metadata()),
        }
    }

    /// Classifies the status that ended a stream (`began`) or prevented it.
    pub(crate) fn from_stream(status: &Status, began: bool) -> Self {
        // A status with a reason comes from a gateway. UNAVAILABLE before the stream began is a
        // failed connection. Neither is a stream that a proxy has cut.
        let is_classified_as_call =
            reason(status.metadata()).is_some() || (!began && status.code() == Code::Unavailable);
        // These codes may come from a proxy that authenticates by HTTP.
        let is_auth_error = matches!(
            status.code(),
            Code::Unauthenticated | Code::PermissionDenied
        );
        if is_classified_as_call || is_auth_error {
            Self::from_call(status)
        } else {
            Self::cut(format!("{:?}: {}", status.code(), status.message()))
        }
    }
}

impl CallFailureKind {
    /// The response, if a retry does not change it.
    pub(crate) fn refusal(&self) -> Option<&PermanentError> {
        match self {
            Self::Refused(refusal) | Self::SandboxNotFound(refusal) => Some(refusal),
            Self::Transient(_) | Self::Cut(_) | Self::Silent(_) => None,
        }
    }

    /// The response, if it proves that the sandbox was deleted or its token revoked.
    pub(crate) fn end_of_access(&self) -> Option<&PermanentError> {
        match self {
            Self::SandboxNotFound(refusal) => Some(refusal),
            // A replica that lags behind never gives these reasons by mistake.
            _ => self.refused_login().filter(|refusal| {
                matches!(
                    known_reason(refusal),
                    Some(Reason::TokenRevoked | Reason::TokenUnknown)
                )
            }),
        }
    }

    /// The response, if a gateway has rejected the credentials. A proxy's rejection has no reason,
    /// and does not count.
    pub(crate) fn refused_login(&self) -> Option<&PermanentError> {
        self.refusal().filter(|refusal| {
            refusal.reason.is_some()
                && matches!(refusal.code, Code::Unauthenticated | Code::PermissionDenied)
        })
    }

    /// Whether the stream ended because its token expired. The client may have a newer token.
    pub(crate) fn is_end_of_token(&self) -> bool {
        self.refusal().is_some_and(|refusal| {
            refusal.code == Code::Unauthenticated
                && known_reason(refusal) == Some(Reason::TokenExpired)
        })
    }
}

fn known_reason(refusal: &PermanentError) -> Option<Reason> {
    Reason::parse(refusal.reason.as_deref()?)
}

fn reason(metadata: &MetadataMap) -> Option<String> {
    Some(metadata.get(REASON)?.to_str().ok()?.to_owned())
}

fn pushback(metadata: &MetadataMap) -> Option<Duration> {
    let ms: u64 = metadata.get(RETRY)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(ms).min(RETRY_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: Code, reason: Option<&'static str>, pushback: Option<&'static str>) -> Status {
        let mut status = Status::new(code, "why");
        for (key, value) in [(REASON, reason), (RETRY, pushback)] {
            if let Some(value) = value {
                status.metadata_mut().insert(key, value.parse().unwrap());
            }
        }
        status
    }

    fn word(failure: &CallFailure) -> &'static str {
        match failure.kind {
            CallFailureKind::Transient(_) => "transient",
            CallFailureKind::Refused(_) => "refused",
            CallFailureKind::SandboxNotFound(_) => "no sandbox",
            CallFailureKind::Cut(_) => "cut",
            CallFailureKind::Silent(_) => "silent",
        }
    }

    #[test]
    fn a_failure_means_what_the_gateway_says_and_silence_means_a_cut() {
        for (code, reason, call, opening, streaming) in [
            (
                Code::Unavailable,
                Some("behind"),
                "transient",
                "transient",
                "transient",
            ),
            (Code::Unavailable, None, "transient", "transient", "cut"),
            (Code::DeadlineExceeded, None, "transient", "cut", "cut"),
            (
                Code::Internal,
                Some("internal"),
                "transient",
                "transient",
                "transient",
            ),
            (Code::Internal, None, "transient", "cut", "cut"),
            (Code::Unknown, None, "transient", "cut", "cut"),
            (Code::Unimplemented, None, "refused", "cut", "cut"),
            (
                Code::NotFound,
                Some("not-found"),
                "no sandbox",
                "no sandbox",
                "no sandbox",
            ),
            (Code::NotFound, None, "refused", "cut", "cut"),
            (
                Code::Unauthenticated,
                Some("unauthenticated"),
                "refused",
                "refused",
                "refused",
            ),
            (Code::Unauthenticated, None, "refused", "refused", "refused"),
            (
                Code::InvalidArgument,
                Some("invalid-argument"),
                "refused",
                "refused",
                "refused",
            ),
        ] {
            let status = status(code, reason, None);
            let found = [
                word(&CallFailure::from_call(&status)),
                word(&CallFailure::from_stream(&status, false)),
                word(&CallFailure::from_stream(&status, true)),
            ];
            assert_eq!(found, [call, opening, streaming], "{code:?} {reason:?}");
        }
    }

    #[test]
    fn a_server_says_when_to_come_back_within_a_bound() {
        for (text, expected) in [
            (Some("50"), Some(Duration::from_millis(50))),
            (Some("86400000"), Some(RETRY_MAX)),
            (Some("-1"), None),
            (None, None),
        ] {
            let status = status(Code::Unavailable, Some("behind"), text);
            assert_eq!(
                CallFailure::from_call(&status).pushback,
                expected,
                "{text:?}"
            );
        }
    }
}
