//! Revocations of tokens at their issuer ([RFC 7009](https://www.rfc-editor.org/rfc/rfc7009)).
//!
//! A revocation needs the material that a deletion removes. So the command that deletes a refresh,
//! or replaces a value, moves the material to an open revocation. It is not served or used for
//! mints any more. The owner of the credential's shard *claims* each attempt in the log, which also
//! counts it. So only one replica at a time makes an attempt. After the last one, at the latest
//! after [`RETRY_PERIOD`], the material is deleted, and only the result is kept for a while.
//!
//! A claim expires on the cluster clock, unlike a mint ticket, because revoking twice is harmless.
//!
//! An open revocation can be on *hold*: it makes no attempts, because it would also revoke a grant
//! that is still in use. See [`Hold`].

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connector::UserId;
use crate::credential::RefreshConfig;
use crate::id::{
    CredentialId, Generation, Name, Position, ProviderId, ReplicaId, SessionId, ShardId, TicketId,
    Workspace,
};
use crate::secret::Sealed;
use crate::spent::Fingerprint;
use crate::time::UnixMs;

/// Time after which a due revocation is given up.
pub const RETRY_PERIOD: Duration = Duration::from_secs(3 * 86_400);

/// Maximum number of running revocations of one provider or connector.
pub const RUNNING_MAX: usize = 10_000;

/// Maximum number of replaced grants that are kept for one credential.
pub const HELD_MAX: usize = 8;

/// Maximum number of stored results that need no attention.
pub const ENDED_MAX: usize = 256;

/// Maximum number of stored failures, and of stored [`End::Kept`].
pub const UNREVOKED_MAX: usize = 4_096;

/// Maximum number of attempts below feature level 4.
pub const TRIES_MAX: u32 = 4;

/// [`RETRY_PERIOD`] below feature level 4.
pub const BOUND: Duration = Duration::from_secs(300);

/// Maximum number of open revocations of a cluster below feature level 4.
pub const OPEN_MAX: usize = 1024;

/// The cause of a revocation with [`Work::lacks_token`].
pub const FOREIGN_TOKEN: &str = "the token that was served did not come from the last configuration of the refresh, \
                                 so it was not sent to that configuration's issuer";

/// First backoff in milliseconds; doubles with each attempt.
const BACKOFF_MS: u64 = 2_000;

/// Limits the backoff to eight and a half minutes.
const DOUBLINGS_MAX: u32 = 8;

/// Identifies a revocation by its credential and the command that requested it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevocationId {
    /// The credential whose tokens are revoked.
    pub credential: CredentialId,
    /// The log position of the request.
    pub asked: Position,
}

/// A revocation, from the request until some time after its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The unique id.
    pub id: RevocationId,
    /// The workspace of the provider, which may be deleted.
    pub workspace: Workspace,
    /// The provider's name.
    pub provider: Name,
    /// The shard, which determines the responsible replica.
    pub shard: ShardId,
    /// The revoked object.
    pub target: Target,
    /// The time of the request.
    pub asked_at: UnixMs,
    /// The state.
    pub stage: Stage,
    /// The user of a connection, until the grant is revoked.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub user: Option<UserId>,
    /// The position of the command that ended its [hold](Hold), if it had one.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub resumed: Option<Position>,
    /// Whether a mint without a result may have replaced the refresh token that is revoked.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub has_lost_mint: bool,
}

/// The revoked object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// A deleted refresh: its grant and the current token.
    Grant,
    /// The value of this generation, after its replacement.
    Value(Generation),
}

/// The state of a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The issuer must revoke the tokens.
    Open(Box<Work>),
    /// The revocation has ended, and its material is deleted.
    Ended(Ended),
}

/// Everything that an open revocation still needs: the data for the request to the issuer, and the
/// schedule of its attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    /// Strategy and endpoints.
    pub config: RefreshConfig,
    /// Sealed material of the refresh by name.
    pub material: BTreeMap<String, Sealed>,
    /// Sealed access tokens; the oldest is first.
    pub tokens: Vec<Sealed>,
    /// The ticket of a mint that was running during the deletion. Its result is revoked, too.
    pub awaits: Option<TicketId>,
    /// The time at which the tokens expire, if revoking them is unnecessary from then on.
    pub needless_from: Option<UnixMs>,
    /// The time of the next attempt.
    pub due_at: UnixMs,
    /// The time at which the revocation is given up.
    pub until: UnixMs,
    /// The number of attempts.
    pub tries: u32,
    /// The current attempt.
    pub claim: Option<RevocationAttempt>,
    /// The error of the last attempt; empty without one.
    pub cause: String,
    /// Whether the credential had a live token that is not in `tokens`, because this refresh did
    /// not mint it.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub lacks_token: bool,
    /// Whether it is retried for [`RETRY_PERIOD`], without a limit of attempts. False if it began
    /// below feature level 4, where [`TRIES_MAX`] and [`BOUND`] apply.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    #[serde(rename = "is_lasting")]
    pub retries_for_days: bool,
    /// Whether it is on hold, for either reason. Read it through [`Self::hold`].
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub(crate) is_held: bool,
    /// The connector of a user's grant. While the connector exists, its current client secrets are
    /// used.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub connector: Option<ProviderId>,
    /// The expiry of the last of `tokens`, if it is known.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub token_ends_at: Option<UnixMs>,
    /// The issuer's id of the account, if it is known.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub account: Option<String>,
    /// The fingerprint of the grant's token, which identifies other credentials that hold the same
    /// grant.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub token: Option<Fingerprint>,
    /// Whether the reason of the hold is [`Hold::SharedAccount`].
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub(crate) is_deferred: bool,
    /// The secrets of an amendment that was still pending. They are tried if the issuer refuses the
    /// stored client.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub pending_material: BTreeMap<String, Sealed>,
}

/// Why an open revocation makes no attempts for now: it would also revoke a grant that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The credential has got a new grant or new material. The two are revoked together.
    Replaced,
    /// Another credential uses the same account. The revocation starts when the last one leaves.
    SharedAccount,
}

/// The right to make one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevocationAttempt {
    /// The replica that makes the attempt.
    pub owner: ReplicaId,
    /// The process of the replica.
    pub session: SessionId,
    /// The expiry of the claim.
    pub ends_at: UnixMs,
    /// Whether more tokens were added after the claim.
    pub is_outdated: bool,
}

/// The result of a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// The time of the end.
    pub at: UnixMs,
    /// The log position of the end, where the material was deleted.
    pub position: Position,
    /// The number of attempts.
    pub tries: u32,
    /// The outcome.
    pub end: End,
}

/// Outcomes of revocations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The issuer revoked the tokens.
    #[serde(rename = "Told")]
    Revoked,
    /// The revocation failed with this cause. The tokens may be valid until their expiry.
    #[serde(rename = "NotTold")]
    NotRevoked(String),
    /// The token expired before it was due for revocation.
    #[serde(rename = "Needless")]
    Expired,
    /// The issuer was not asked, for this reason. The grant stays valid.
    Kept(String),
}

impl End {
    /// The name in status and audit records.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Revoked => "revoked",
            Self::NotRevoked(_) | Self::Kept(_) => "not-revoked",
            Self::Expired => "ended-by-itself",
        }
    }

    /// The cause of a failure; empty without one.
    pub fn cause(&self) -> &str {
        match self {
            Self::NotRevoked(cause) | Self::Kept(cause) => cause,
            Self::Revoked | Self::Expired => "",
        }
    }
}

impl Revocation {
    /// The position of the command that has made it due.
    pub fn position(&self) -> Position {
        self.resumed.unwrap_or(self.id.asked)
    }

    /// Whether attempts are made.
    pub fn is_running(&self) -> bool {
        self.work().is_some_and(|work| work.hold().is_none())
    }

    pub(crate) fn work_mut(&mut self) -> Option<&mut Work> {
        match &mut self.stage {
            Stage::Open(work) => Some(work),
            Stage::Ended(_) => None,
        }
    }

    /// The remaining work of an open revocation.
    pub fn work(&self) -> Option<&Work> {
        match &self.stage {
            Stage::Open(work) => Some(work),
            Stage::Ended(_) => None,
        }
    }

    /// Why it must not be sent yet; `None` if it is running or has ended.
    pub(crate) fn hold(&self) -> Option<Hold> {
        self.work()?.hold()
    }
}

impl Work {
    /// What it waits for; `None` while it makes attempts.
    pub fn hold(&self) -> Option<Hold> {
        if self.is_deferred {
            Some(Hold::SharedAccount)
        } else {
            self.is_held.then_some(Hold::Replaced)
        }
    }

    pub(crate) fn set_hold(&mut self, hold: Option<Hold>) {
        self.is_held = hold.is_some();
        self.is_deferred = hold == Some(Hold::SharedAccount);
    }

    pub(crate) fn has_endpoint(&self) -> bool {
        !self.config.revoke_url.is_empty()
    }

    /// Sets the time of the first attempt, and from it the time limit.
    pub(crate) fn start_at(&mut self, at: UnixMs) {
        self.due_at = at;
        self.until = at
            + if self.retries_for_days {
                RETRY_PERIOD
            } else {
                BOUND
            };
    }

    /// When a replica may claim the next attempt: when that is due, or when the current claim
    /// expires. Never while the revocation is on hold. A claim after [`is_over`](Self::is_over)
    /// ends the revocation.
    pub fn next_at(&self) -> UnixMs {
        if self.hold().is_some() {
            return UnixMs(u64::MAX);
        }
        self.claim.as_ref().map_or(self.due_at, |c| c.ends_at)
    }

    /// Whether the revocation has run out of attempts or time at `now`.
    pub fn is_over(&self, now: UnixMs) -> bool {
        (self.tries >= TRIES_MAX && !self.retries_for_days) || self.until <= now
    }

    /// The cause for giving up.
    pub fn why_over(&self) -> String {
        match self.cause.as_str() {
            "" => "no attempt ended in time".to_owned(),
            cause => cause.to_owned(),
        }
    }

    /// The backoff after a failed attempt, in milliseconds.
    pub fn backoff_ms(&self, retry_after_ms: Option<u64>) -> u64 {
        let doublings = self.tries.saturating_sub(1).min(DOUBLINGS_MAX);
        (BACKOFF_MS << doublings).max(retry_after_ms.unwrap_or(0))
    }
}
