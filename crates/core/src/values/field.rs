//! Problems of fields that operators fill in.

/// A wrong field of a request, a configuration or a profile. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} {problem}")]
pub struct FieldError {
    /// The field as its writer knows it, such as `token_url` or `material["client_id"]`.
    pub field: String,
    /// The problem and the allowed values, as the end of a sentence that begins with the field.
    pub problem: String,
    /// Whether the field is public and its value looks like a secret, so that no client should show
    /// it again.
    pub is_misplaced_secret: bool,
}

impl FieldError {
    /// Creates an error.
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            problem: problem.into(),
            is_misplaced_secret: false,
        }
    }
}
