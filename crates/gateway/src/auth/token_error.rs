//! The ends of a login.

use std::time::Duration;

use evermint_core::custody::Suspension;
use evermint_core::suggest;
use evermint_proto::reason::Reason;

use crate::error::{self, Error};

/// Why a token or a certificate is not valid any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("the token has expired")]
    Expired,
    /// An operator revoked it.
    #[error("the token was revoked")]
    Revoked,
    /// The sandbox is deleted, or this replica has not applied its creation yet.
    #[error("the token's sandbox has expired or was deleted")]
    Unknown,
    /// An admin can resume it.
    #[error("the {0} is suspended, because {1}; an admin can review that with {list}, and end it with `access resume`", list = suggest!("access list"))]
    Suspended(&'static str, Suspension),
}

impl From<TokenError> for Error {
    fn from(error: TokenError) -> Self {
        let reason = match error {
            TokenError::Expired => Reason::TokenExpired,
            // With this reason, agents of every release drop their tokens and keep trying.
            TokenError::Revoked | TokenError::Suspended(..) => Reason::TokenRevoked,
            TokenError::Unknown => Reason::TokenUnknown,
        };
        let refusal = error::new(reason, error.to_string());
        match error {
            // The same secret works again once an admin has resumed it, so followers keep trying.
            TokenError::Suspended("client", Suspension::Restored) => {
                refusal.retry(Duration::from_secs(2))
            }
            _ => refusal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restored_client_is_told_to_try_again() {
        let may_retry = |error: TokenError| Error::from(error).retry_after.is_some();

        assert!(may_retry(TokenError::Suspended(
            "client",
            Suspension::Restored
        )));
        assert!(!may_retry(TokenError::Suspended(
            "client",
            Suspension::HolderLeft
        )));
        assert!(!may_retry(TokenError::Revoked));
    }
}
