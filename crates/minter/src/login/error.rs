//! The failures of a login.

use evermint_core::mint::Failure;

/// Why a login failed. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// A redirect that belongs to another login, or to none.
    #[error("the redirect does not belong to this login")]
    Foreign,
    /// The redirect names another issuer than the login began with, or none although it has to.
    #[error("the code of the login was not used (RFC 9207): {0}")]
    OtherIssuer(&'static str),
    /// The user or the issuer refused.
    #[error("the issuer refused the login: {0}")]
    Denied(String),
    /// The user did not log in in time.
    #[error("the code expired before anyone entered it")]
    Expired,
    /// A request failed.
    #[error("{0}")]
    Failed(String),
}

impl From<Failure> for LoginError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure.cause)
    }
}

/// A server's text for a terminal: one short line.
pub(super) fn plain(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}
