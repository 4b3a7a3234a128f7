//! Why a step of a run failed. A violated guarantee is not an error: the checks of the history
//! report it.

use std::fmt::Display;
use std::process::ExitStatus;
use std::time::Duration;

/// A step of a run could not be carried out.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file, socket or process of the harness failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A system command exited with an error.
    #[error("{command}: {status}: {stderr}")]
    CommandFailed {
        /// The command line.
        command: String,
        /// Its exit status.
        status: ExitStatus,
        /// Its error output.
        stderr: String,
    },
    /// A system command did not exit in time.
    #[error("{command}: not within {bound:?}")]
    CommandTimeout {
        /// The command line.
        command: String,
        /// The time that it was given.
        bound: Duration,
    },
    /// A condition that the run waited for did not come true in time.
    #[error("{condition}: not within {bound:?}: {last_seen}")]
    Timeout {
        /// What the run waited for.
        condition: String,
        /// How long it waited.
        bound: Duration,
        /// What the last attempt observed instead.
        last_seen: String,
    },
    /// Another error, with the file or activity that it concerns.
    #[error("{context}: {source}")]
    Context {
        /// The file or activity.
        context: String,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The host or the cluster is in a state that the step cannot work with.
    #[error("{0}")]
    Unexpected(String),
}

impl Error {
    /// Creates an [`Error::Context`].
    pub fn context(
        context: impl Display,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self::Context {
            context: context.to_string(),
            source: Box::new(source),
        }
    }
}

impl From<String> for Error {
    fn from(observed: String) -> Self {
        Self::Unexpected(observed)
    }
}

impl From<&str> for Error {
    fn from(observed: &str) -> Self {
        Self::Unexpected(observed.to_owned())
    }
}
