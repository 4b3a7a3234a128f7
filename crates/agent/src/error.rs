//! Errors of the agent, by what the operator has to correct.

use std::net::SocketAddr;

use evermint_client::PermanentError;
use evermint_environment::files::FileError;

/// An error of the agent.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is wrong.
    #[error("{setting} {problem}")]
    Setting {
        /// The name of the setting.
        setting: &'static str,
        /// The problem and the allowed values.
        problem: String,
    },
    /// The address is in use or does not exist on this machine.
    #[error("cannot listen on {address}: {cause}")]
    Listen {
        /// As configured for the listener.
        address: SocketAddr,
        /// The error of the operating system.
        cause: std::io::Error,
    },
    /// The state directory cannot be used, or a file in it is damaged.
    #[error(transparent)]
    State(#[from] FileError),
    /// The cluster has not sent the sandbox's tokens and routes in time.
    #[error("not ready within {waited:?}: {cause}")]
    NotReady {
        /// The time waited.
        waited: std::time::Duration,
        /// The last error.
        cause: String,
    },
    /// The cluster keeps refusing to send them.
    #[error("the cluster refuses the sandbox: {}", .0.message)]
    Refused(PermanentError),
    /// The command cannot be started.
    #[error("cannot run {command:?}: {cause}")]
    Command {
        /// The program.
        command: String,
        /// The error of the operating system.
        cause: std::io::Error,
    },
}

impl Error {
    pub(crate) fn setting(setting: &'static str, problem: impl Into<String>) -> Self {
        Self::Setting {
            setting,
            problem: problem.into(),
        }
    }
}
