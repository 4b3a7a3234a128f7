//! Converts an [`Error`] to a gRPC status. No other module does.

use axum::http::HeaderMap;
use evermint_core::field::FieldError;
use evermint_core::time::millis;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, FieldViolation, StatusExt as _};

use crate::error::Error;

pub use evermint_proto::metadata::REASON;

/// The metadata key of the retry delay in milliseconds
/// ([gRFC A6](https://github.com/grpc/proposal/blob/master/A6-client-retries.md)).
pub const RETRY: &str = "grpc-retry-pushback-ms";

/// The header that holds the code of a call that failed at once.
const GRPC_STATUS: &str = "grpc-status";

/// The reason of a field violation for a secret in a public field.
const MISPLACED_SECRET: &str = "MISPLACED_SECRET";

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let code = error.code();
        let mut details = ErrorDetails::new();
        if !error.fields.is_empty() {
            details.set_bad_request(Vec::from_iter(error.fields.into_iter().map(violation)));
        }
        if code == Code::ResourceExhausted {
            details.set_retry_info(error.retry_after);
        }

        let has_details = details.has_bad_request_violations() || details.retry_info().is_some();
        let mut status = if has_details {
            Self::with_error_details(code, error.message, details)
        } else {
            Self::new(code, error.message)
        };

        let metadata = status.metadata_mut();
        metadata.insert(REASON, MetadataValue::from_static(error.reason.as_str()));
        if let Some(delay) = error.retry_after {
            metadata.insert(RETRY, MetadataValue::from(millis(delay)));
        }
        status
    }
}

fn violation(error: FieldError) -> FieldViolation {
    let mut violation = FieldViolation::new(error.field, error.problem);
    if error.is_misplaced_secret {
        MISPLACED_SECRET.clone_into(&mut violation.reason);
    }
    violation
}

/// The code in the headers of an answer. Streams can still fail later, in their trailers.
pub(crate) fn code(headers: &HeaderMap) -> Code {
    let code = headers.get(GRPC_STATUS);
    code.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()))
}

/// Extracts the invalid fields from a status that this server has sent.
pub fn field_errors(status: &Status) -> Vec<FieldError> {
    let request = status.get_details_bad_request().into_iter();
    request
        .flat_map(|request| request.field_violations)
        .map(|violation| FieldError {
            is_misplaced_secret: violation.reason == MISPLACED_SECRET,
            field: violation.field,
            problem: violation.description,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error;

    #[test]
    fn a_status_carries_the_invalid_fields_for_clients() {
        let problems = vec![
            FieldError::new("name", "must not be empty"),
            FieldError {
                is_misplaced_secret: true,
                ..FieldError::new("config", "holds a key")
            },
        ];
        let status = Status::from(error::invalid(problems.clone()));
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_eq!(field_errors(&status), problems);
        let other = Status::from(error::shutting_down());
        assert_eq!(field_errors(&other), []);
        assert!(other.metadata().contains_key(RETRY));
    }
}
