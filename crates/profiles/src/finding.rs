//! The errors and warnings from reading and checking a provider profile, each with its field and
//! line.

use std::fmt;

use evermint_core::field::FieldError;

/// A problem in a profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The line, from 1; `None` if the profile was not read from a text.
    pub line: Option<usize>,
    /// Whether the profile can be used despite the problem.
    pub severity: Severity,
    /// The problem. The field is empty for the whole document.
    pub error: FieldError,
}

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The profile is rejected.
    Error,
    /// The profile is accepted, but may contain a mistake.
    Warning,
}

impl Finding {
    /// Creates a finding without a line.
    pub fn new(severity: Severity, field: impl Into<String>, message: impl fmt::Display) -> Self {
        Self {
            line: None,
            severity,
            error: FieldError::new(field, message.to_string()),
        }
    }

    pub(crate) fn at(mut self, line: usize) -> Self {
        self.line = Some(line);
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        let error = self.error.to_string();
        match self.severity {
            Severity::Error => write!(f, "error: {}", error.trim_start()),
            Severity::Warning => write!(f, "warning: {}", error.trim_start()),
        }
    }
}
