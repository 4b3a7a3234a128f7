//! Why an isolated command did not run.

use evermint_environment::files::FileError;

/// An error before the command has started.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The sandbox cannot be set up.
    #[error("cannot isolate the command: {0}")]
    Isolation(String),
    /// The agent cannot write its files, or the command cannot be executed.
    #[error(transparent)]
    Agent(#[from] evermint_agent::Error),
}

impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        Self::Agent(error.into())
    }
}
