//! Errors of the client, by what the caller does next.

use tonic::Code;

/// An error of the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting is missing or wrong.
    #[error("{setting} {problem}")]
    Setting {
        /// The name of the setting.
        setting: &'static str,
        /// The problem and the allowed values.
        problem: String,
    },
    /// No endpoint serves, and one of them refuses. Somebody may have to correct the configuration;
    /// the client keeps trying.
    #[error("refused: {0}")]
    Refused(PermanentError),
    /// No endpoint answered: try again.
    #[error("no answer: {0}")]
    Unanswered(String),
    /// The client or its runtime was shut down.
    #[error("the client is closed")]
    Closed,
}

impl Error {
    pub(crate) fn setting(setting: &'static str, problem: impl ToString) -> Self {
        Self::Setting {
            setting,
            problem: problem.to_string(),
        }
    }
}

impl From<PermanentError> for Error {
    fn from(error: PermanentError) -> Self {
        Self::Refused(error)
    }
}

/// A response that a retry does not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code:?}: {message}")]
pub struct PermanentError {
    /// The gRPC code, such as `UNAUTHENTICATED` or `NOT_FOUND`.
    pub code: Code,
    /// The stable reason code from Evermint's API server; `None` if something else answered, such
    /// as a proxy.
    pub reason: Option<String>,
    /// For people.
    pub message: String,
}

impl PermanentError {
    /// Whether the sandbox's token or secret is wrong, or has ended.
    pub fn is_unauthenticated(&self) -> bool {
        self.code == Code::Unauthenticated
    }
}
