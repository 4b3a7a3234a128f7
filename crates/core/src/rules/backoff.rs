//! Decides whether a refused mint is retried, and how far a reader can bring a retry forward.
//!
//! A refusal does not prove that the material is invalid. Google now and then refuses a valid key,
//! and a Conditional Access policy refuses valid grants until an admin changes it. So the
//! *material* decides whether Evermint retries at all, and the *error* decides only how soon.
//!
//! Material that nobody reads is retried rarely, and a reader shortens that pause.
//! [`crate::schedule`] applies these rules when a mint fails.

use serde::{Deserialize, Serialize};

use crate::credential::{Credential, Refresh, Verdict};
use crate::doubt::served;
use crate::mint::FailureClass;
use crate::strategy::ReplayPolicy;
use crate::time::UnixMs;

/// The pause after a failed mint. It ends at [`Refresh::due_at`], unless a reader needs the token
/// earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The earliest time to which a reader can bring the retry forward.
    pub earliest_retry: UnixMs,
    /// Why the pause began.
    pub cause: BackoffCause,
    /// Whether webhooks report the failure without waiting for further ones.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_announced: bool,
}

/// The kinds of failure that have different pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackoffCause {
    /// No request has reached the issuer.
    Unreachable,
    /// The issuer may have seen the request, and gave no clear response.
    Unavailable,
    /// The issuer has refused the material, and no mint has succeeded since.
    Refused {
        /// The time of the first refusal.
        since: UnixMs,
    },
}

impl Refresh {
    /// Whether a second request with the same refresh token could make the issuer revoke the grant.
    pub fn has_single_use_token(&self) -> bool {
        self.config.strategy.consumes_material() && self.config.replay != ReplayPolicy::Safe
    }

    /// Whether its single-use token was sent in a request that brought neither a token nor a
    /// refusal. That includes status 503, which a gateway can send after the issuer has done its work.
    pub fn may_have_spent_token(&self) -> bool {
        let cause = self.backoff().map(|backoff| backoff.cause);
        self.has_single_use_token()
            && (self.lost.is_some() || cause == Some(BackoffCause::Unavailable))
    }

    /// Whether the material can be sent again, for as long as it takes, after a failure of this
    /// class.
    pub(crate) fn is_safe_to_retry(&self, class: FailureClass) -> bool {
        // An authorization code works once, and expires within minutes.
        if self.is_logging_in() {
            return false;
        }

        // An issuer that rejects the client or the request has not used up the refresh token.
        let may_be_spent = class == FailureClass::GrantRefused || self.lost.is_some();
        !(self.has_single_use_token() && may_be_spent)
    }

    /// The time of the first refusal, while refused material is being retried.
    pub fn refused_since(&self) -> Option<UnixMs> {
        match self.backoff()?.cause {
            BackoffCause::Refused { since } => Some(since),
            BackoffCause::Unreachable | BackoffCause::Unavailable => None,
        }
    }

    /// Whether the issuer has refused the grant itself, whether or not Evermint still retries it.
    pub fn is_grant_refused(&self) -> bool {
        let is_refused = self.health().is_final || self.refused_since().is_some();
        is_refused && self.health().verdict == Verdict::NeedsReauthorization && !self.is_restored()
    }
}

impl Credential {
    /// The earliest time to which a reader may move the retry of a failed mint. During an outage,
    /// that is not before the current token expires. `None` if readers cannot move the retry.
    pub(crate) fn retry_wanted_from(&self) -> Option<UnixMs> {
        let backoff = self.refresh.as_ref()?.backoff()?;

        // The token of a refused grant has often been revoked too, so its expiry says little.
        let expiry = match backoff.cause {
            BackoffCause::Refused { .. } => None,
            BackoffCause::Unreachable | BackoffCause::Unavailable => {
                served(self).map(|token| token.expires_at)
            }
        };
        Some(backoff.earliest_retry.max(expiry.unwrap_or_default()))
    }
}
