//! Credentials: their values, their refresh configuration, and the state of their mints.
//!
//! A `Credential` is one secret that a provider makes available to programs, such as
//! `GITHUB_TOKEN`. Its `Value` is either static, or kept fresh by a `Refresh`. To *mint* is to
//! request a new value from the issuer, using the refresh's *material*, such as a private key or a
//! refresh token. Secret values and material are stored *sealed*, that is, encrypted.
//!
//! Only one mint of a credential may run at a time, and `Phase` tracks it:
//! - `Idle`: no mint is running. When one is due, the replica that owns the credential's shard
//!   requests a *ticket*.
//! - `Ticketed`: that replica holds the ticket, and may send one request. It saves the response in
//!   its journal, and then commits it to the log.
//! - `InDoubt`: the ticket expired or the response was lost, so the issuer may or may not have
//!   replaced the refresh token.
//!
//! A *pushed* credential has a refresh but never mints: another system supplies its values. A
//! *template* is the credential of a connector, which holds the OAuth app's configuration and never
//! mints either. A *reader* is a sandbox or client that asks for a token.
//!
//! This module has the stored types and read-only queries. `apply/mint` changes the phase, and
//! `docs/internals/mint-protocol.md` describes the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use crate::attachment::Narrowing;
use crate::encoding;
use crate::failover::Failover;
use crate::id::{
    Attempt, AuthorizationEpoch, CredentialId, CredentialKey, Generation, Position, ReplicaId,
    SessionId, ShardEpoch, ShardId, TicketId, Workspace,
};
use crate::intern::Interner;
use crate::mint::{Failure, FailureKind};
use crate::profile::revocation::RevocationRules;
use crate::refused_key::KeyRefusal;
pub use crate::schedule::Refresh;
use crate::secret::Sealed;
use crate::small_map::SmallMap;
use crate::strategy::{ReplayPolicy, Strategy};
use crate::time::{CalendarMs, UnixMs};
use crate::timing::{ADVISORY_MAX_MS, RefreshTiming};

/// One key of a provider. Its value is static without a [`Refresh`], and minted with one.
///
/// Each replica has all credentials in memory, so the parts that are usually absent are boxed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The unique id.
    pub id: CredentialId,
    /// The workspace of its provider.
    pub workspace: Workspace,
    /// The shard, which determines the owning replica.
    pub shard: ShardId,
    /// The current value, if there is one.
    pub value: Option<Box<Value>>,
    /// The number of committed mints; for a static credential, the number of values.
    pub generation: Generation,
    /// The refresh; `None` for a static credential.
    pub refresh: Option<Refresh>,
    /// The number of granted tickets: the fencing token of the newest one. Kept during
    /// reconfiguration.
    pub attempt: Attempt,
    /// The state of the current mint. Kept during reconfiguration, so that requests with the old
    /// and the new configuration never overlap.
    pub phase: Phase,
    /// The outcome of the newest settled ticket.
    pub settled: Option<Box<Settled>>,
    /// The newest log position that changed what bundles contain of this credential. It contributes
    /// to their generation.
    pub touched: Position,
    /// Set while some replica cannot mint this credential. `shard` may then differ from the home
    /// shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<Box<Failover>>,
}

/// The result of one mint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    /// The sealed outputs by environment variable. A token has one output, an AWS STS session
    /// three.
    pub outputs: SmallMap<CredentialKey, Sealed>,
    /// The timestamp of the ticket's grant. The lifetime starts here.
    pub issued_at: UnixMs,
    /// The expiry; `None` for a key without one.
    pub expires_at: Option<UnixMs>,
    /// Whether an operator gave the expiry as a date. Then it moves with each correction of the
    /// clock.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub expires_by_date: bool,
    /// The credential's generation with this value.
    pub generation: Generation,
    /// The log position of the commit, unique among the credential's values.
    pub position: Position,
    /// Set once an API has refused this value, if the value is a [key](crate::refused_key) that
    /// Evermint cannot mint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Box<KeyRefusal>>,
}

impl Value {
    /// Whether the value has expired.
    pub fn is_expired(&self, now: UnixMs) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

/// The expiry of material, as reported by the issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LearnedExpiry {
    /// The time of the expiry.
    pub at: CalendarMs,
    /// Whether mints do not extend it. Then somebody has to replace the material before its expiry.
    pub is_fixed: bool,
}

/// A value that will be revoked after its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRevocation {
    /// The generation of the value.
    pub generation: Generation,
    /// The log position of the request.
    pub asked: Position,
    /// The time of the request.
    pub asked_at: UnixMs,
    /// The delay in milliseconds after the new value was committed, so that users can switch to it.
    pub grace_ms: u64,
}

/// The public part of a refresh configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RefreshConfig {
    /// The minting strategy.
    pub strategy: Strategy,
    /// The issuer's token endpoint.
    pub token_url: String,
    /// The issuer's revocation endpoint ([RFC 7009](https://www.rfc-editor.org/rfc/rfc7009)); empty
    /// if there is none.
    pub revoke_url: String,
    /// How that endpoint works.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub revocation: RevocationRules,
    /// The endpoints that come from a built-in or platform profile, which replicas may always call.
    /// Any other endpoint has to be allowed in the replicas' configuration.
    pub fixed_urls: BTreeSet<String>,
    /// The requested scopes.
    pub scopes: Vec<String>,
    /// Public material by name.
    pub material: BTreeMap<String, String>,
    /// Additional outputs of each mint: the name in the strategy (`session_token`) and the
    /// environment variable. They are stored and removed together with the credential.
    pub outputs: BTreeMap<String, CredentialKey>,
    /// The expiry of material, as far as the operator has configured it.
    pub material_ends: BTreeMap<String, CalendarMs>,
    /// Whether the issuer accepts a refresh token that was already used.
    pub replay: ReplayPolicy,
    /// When tokens are replaced.
    #[serde(flatten)]
    pub timing: RefreshTiming,
    /// What a derived credential asks for in place of the scopes and the material of its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub narrowing: Option<Box<Narrowing>>,
    /// The provider in whose name it mints, if it uses an [identity](Self::identity) instead of a
    /// stored key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Box<crate::identity::IdentitySubject>>,
}

impl RefreshConfig {
    /// A configuration with defaults for everything except strategy and token endpoint.
    pub fn new(strategy: Strategy, token_url: impl Into<String>) -> Self {
        Self {
            strategy,
            token_url: token_url.into(),
            revoke_url: String::new(),
            revocation: RevocationRules::default(),
            fixed_urls: BTreeSet::new(),
            scopes: Vec::new(),
            material: BTreeMap::new(),
            outputs: BTreeMap::new(),
            material_ends: BTreeMap::new(),
            replay: ReplayPolicy::default(),
            timing: RefreshTiming::default(),
            narrowing: None,
            subject: None,
        }
    }

    /// Shares the memory with equal configurations, such as those of the users of one OAuth app.
    pub(crate) fn interned(self) -> Arc<Self> {
        static CONFIGS: LazyLock<Interner<RefreshConfig>> = LazyLock::new(Interner::new);
        CONFIGS.intern(Arc::new(self))
    }

    pub(crate) fn deserialize_interned<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Arc<Self>, D::Error> {
        Self::deserialize(from).map(Self::interned)
    }
}

/// The state of a credential's mint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// No mint is running.
    Idle,
    /// One replica has the right to mint.
    Ticketed(Box<Ticket>),
    /// A mint ended without a known outcome.
    InDoubt(Box<Doubt>),
}

/// The replicated, exclusive right to run one mint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// Chosen by the owner.
    pub id: TicketId,
    /// The sequence number among the credential's tickets.
    pub attempt: Attempt,
    /// The replica that may mint.
    pub owner: ReplicaId,
    /// The process of that replica.
    pub session: SessionId,
    /// The epoch of the shard's assignment.
    pub shard_epoch: ShardEpoch,
    /// The epoch of the refresh configuration.
    pub epoch: AuthorizationEpoch,
    /// The reason of the mint.
    pub reason: Reason,
    /// The leader's timestamp of the grant.
    pub granted_at: UnixMs,
    /// Validity in milliseconds, on the leader's monotonic clock.
    pub ttl_ms: u64,
    /// The derived credential that gets the token, if this credential mints on its behalf with its
    /// own refresh token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub derived: Option<CredentialKey>,
    /// The pending [amendment](crate::amendment) that this mint uses instead of the stored
    /// material.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub amendment: Option<Position>,
}

impl Ticket {
    /// The record of this mint, if its response is lost.
    pub fn lost(&self) -> LostMint {
        LostMint {
            ticket: self.id,
            replica: self.owner,
            at: self.granted_at,
            is_interrupted: false,
        }
    }

    /// The credential that gets the token, if the ticket is stored in `credential`.
    pub fn subject(&self, credential: &CredentialId) -> CredentialId {
        credential.with_key(self.derived.as_ref().unwrap_or(&credential.key).clone())
    }
}

/// A mint with unknown outcome: the issuer may have rotated the refresh token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    /// The ticket of the mint.
    pub ticket: Ticket,
    /// The beginning of the doubt.
    pub since: UnixMs,
    /// When the old material is tried again, unless the ticket's replica has reported the outcome
    /// before then.
    pub until: UnixMs,
    /// Whether the issuer's response may still be recovered from a journal.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    #[serde(rename = "prospect")]
    pub response: ResponseStatus,
    /// Whether a reader or an operator waits for the retry.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_wanted: bool,
    /// Whether an operator has asked for the retry although a journal may still have the response.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_forced: bool,
}

/// Whether the issuer's response to a mint in doubt may still be recovered from the journal of the
/// replica that ran it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResponseStatus {
    /// Not recorded: the strategy does not consume its material, or the doubt began below feature
    /// level 3 or with a restore.
    #[default]
    Unknown,
    /// The ticket's replica has not reported what its journal contains.
    Awaited,
    /// The ticket's replica has no response in its journal, or was removed.
    Lost {
        /// The earliest retry that the failure allows.
        not_before: UnixMs,
    },
}

impl Doubt {
    /// Whether it is certain that no journal has the issuer's response.
    pub fn is_lost(&self) -> bool {
        matches!(self.response, ResponseStatus::Lost { .. })
    }

    /// Whether the cluster waits for the replica, because trying the old material again could
    /// invalidate the grant.
    pub fn waits(&self) -> bool {
        self.until > self.since
    }

    /// What the status advises an operator to do, which `failure` may know best.
    pub(crate) fn remedy(&self, failure: Option<&Failure>) -> String {
        match failure {
            Some(failure) if !failure.remedy.is_empty() => failure.remedy.clone(),
            _ if self.is_lost() => "wait: the old refresh token is tried once more before the access token expires, or at once after a `rotate`; if the issuer has replaced it, authorize again".to_owned(),
            _ => format!(
                "start replica {} again with its disk; otherwise the old token is tried once at the end of the waiting time",
                self.ticket.owner
            ),
        }
    }
}

/// A mint whose response was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("mint {ticket} by replica {replica}")]
pub struct LostMint {
    /// The ticket of the mint.
    pub ticket: TicketId,
    /// The replica that ran the mint.
    pub replica: ReplicaId,
    /// The time at which the ticket was granted.
    pub at: UnixMs,
    /// Whether the replica has not seen the loss itself, because it crashed or is cut off. Such a
    /// loss says nothing about the issuer.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_interrupted: bool,
}

/// The outcome of the newest ticket, to answer repeated commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// Identifies the mint that ended.
    pub ticket: TicketId,
    /// The outcome.
    pub end: TicketEnd,
}

/// Outcomes of tickets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TicketEnd {
    /// A value was committed.
    Committed(Generation),
    /// A failure was recorded.
    Failed,
    /// No request was sent.
    Abandoned,
    /// The result arrived after a reconfiguration and was discarded.
    Voided,
    /// A new ticket was granted while this one was in doubt.
    Superseded,
}

/// Reasons for a mint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Reason {
    /// There is no value yet.
    First,
    /// The value will expire soon.
    Due,
    /// The previous mint failed.
    Retry,
    /// An operator requested it.
    Rotate,
    /// The previous mint is still in doubt after the waiting time.
    AfterDoubt,
    /// A sandbox reported that an API rejected the value.
    Rejected,
    /// A sandbox needs a value with a longer remaining lifetime.
    ShortLived,
}

/// Reasons for which a sandbox requests a mint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Early {
    /// An API rejected the value.
    Rejected,
    /// The remaining lifetime is too short.
    ShortLived,
    /// An API rejected the token of a login that gave no refresh token. No mint follows; see
    /// [`crate::refused_token`].
    Irreplaceable,
}

impl From<Early> for Reason {
    fn from(early: Early) -> Self {
        match early {
            Early::Rejected | Early::Irreplaceable => Self::Rejected,
            Early::ShortLived => Self::ShortLived,
        }
    }
}

/// Why a sandbox's request for a mint was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyMintRefusal {
    /// The value is static or pushed, so it cannot be minted.
    Static,
    /// There is already a newer value.
    Superseded,
    /// A mint is due or running.
    InProgress,
    /// The refresh is stopped until an operator corrects it.
    Stopped,
    /// Not allowed before this time, to protect the issuer's rate limit.
    NotBefore(UnixMs),
}

impl Reason {
    /// The name in status and audit records.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The status of a refresh. Cause and remedy have one line each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The status that operators see.
    pub verdict: Verdict,
    /// The cause; empty without a problem. Contains no secret.
    pub cause: String,
    /// The hint for the operator; empty if there is nothing to do.
    pub remedy: String,
    /// The time of the last change of the verdict.
    pub since: UnixMs,
    /// Whether no mint is attempted until an operator acts.
    pub is_final: bool,
    /// Stored from feature level 5 on. Read it through [`Health::kind`].
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub(crate) kind: FailureKind,
}

impl Health {
    /// The typed cause. A status from below feature level 5 has none, so it is derived from the
    /// text of the cause.
    pub fn kind(&self) -> FailureKind {
        match self.kind {
            FailureKind::Other => crate::legacy_causes::status_kind(&self.cause),
            kind => kind,
        }
    }
}

/// Status values of a refresh. `Expired` is not stored; it is shown instead of others when the
/// value has expired.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Verdict {
    /// Configured, but not minted yet.
    Pending,
    /// The last mint succeeded.
    Fresh,
    /// The last mint failed temporarily; a retry is scheduled.
    Retrying,
    /// The issuer limits the request rate.
    Throttled,
    /// The outcome of the last mint is unknown.
    InDoubt,
    /// The issuer rejects the client or the request. It is retried with a growing
    /// [pause](crate::backoff).
    Misconfigured,
    /// The issuer refuses the grant, so a user probably has to authorize again. Reusable material
    /// is still retried.
    NeedsReauthorization,
    /// The value has expired.
    Expired,
}

impl Verdict {
    /// The name in the status.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl Credential {
    /// The credential's environment variables in order: its key, the additional outputs of its
    /// refresh, and those of the current value.
    pub fn names(&self) -> BTreeSet<&CredentialKey> {
        let configured = self.refresh.iter().flat_map(|r| r.config.outputs.values());
        let served = self.value.iter().flat_map(|v| v.outputs.keys());
        std::iter::once(&self.id.key)
            .chain(configured)
            .chain(served)
            .collect()
    }

    /// The current ticket, if a mint is running.
    pub fn ticket(&self) -> Option<&Ticket> {
        match &self.phase {
            Phase::Ticketed(ticket) => Some(ticket),
            Phase::Idle | Phase::InDoubt(_) => None,
        }
    }

    /// The ticket of a mint that is running or in doubt.
    pub fn open_ticket(&self) -> Option<&Ticket> {
        match &self.phase {
            Phase::Ticketed(ticket) => Some(ticket),
            Phase::InDoubt(doubt) => Some(&doubt.ticket),
            Phase::Idle => None,
        }
    }

    /// Time and reason of the next mint. `None` if no mint will run: the credential is static or
    /// pushed, a mint is running, or an operator has to act.
    pub fn due(&self) -> Option<(UnixMs, Reason)> {
        self.next_mint().map(|(_, at, reason)| (at, reason))
    }

    /// Like [`due`](Self::due), but also returns the refresh that mints next: the credential's own,
    /// or its trial if that is due first.
    pub fn next_mint(&self) -> Option<(&Refresh, UnixMs, Reason)> {
        let refresh = self.refresh.as_ref()?;
        let of_refresh = match &self.phase {
            _ if refresh.config.strategy.is_pushed() || self.is_template() => None,
            Phase::Ticketed(_) => return None,
            _ if refresh.health().is_final || refresh.is_unused => None,
            Phase::InDoubt(doubt) => Some((doubt.until.max(refresh.due_at()), Reason::AfterDoubt)),
            Phase::Idle if self.waits_for_request() => None,
            Phase::Idle => Some((refresh.due_at(), refresh.due_reason())),
        };
        let of_refresh = of_refresh.map(|(at, reason)| (refresh, at, reason));

        let of_trial = refresh.trial().map(|trial| &trial.refresh);
        let of_trial = of_trial.map(|next| (next, next.due_at(), Reason::First));
        of_trial
            .into_iter()
            .chain(of_refresh)
            .min_by_key(|(_, at, _)| *at)
    }

    /// When the next value is needed, which orders the mints that wait for an issuer. Usually, this
    /// is the expiry of the current value.
    ///
    /// A credential without a value is only as urgent as one that has just become due for
    /// replacement, so that registering many at once does not let the tokens of others expire. If a
    /// login or a reader is waiting for it, it is needed as soon as it is due.
    pub fn needed_by(&self) -> UnixMs {
        let end = self.value.as_ref().and_then(|v| v.expires_at);
        let due = self.refresh.as_ref().map_or(UnixMs(0), |r| r.due_at());
        let is_awaited = |r: &Refresh| r.is_logging_in() || (r.is_wanted() && end.is_none());
        if self.refresh.as_ref().is_some_and(is_awaited) {
            return due;
        }
        end.unwrap_or(due + Duration::from_millis(ADVISORY_MAX_MS))
    }

    /// Whether a person or a program waits for a mint with this reason.
    pub fn is_mint_awaited(&self, reason: Reason) -> bool {
        match reason {
            Reason::Rotate | Reason::Rejected | Reason::ShortLived => true,
            // The first mint of an imported connection may be only a keep-alive.
            Reason::First if !self.is_connection() => true,
            Reason::First | Reason::Due | Reason::Retry | Reason::AfterDoubt => self
                .refresh
                .as_ref()
                .is_some_and(|refresh| refresh.is_wanted() || refresh.is_logging_in()),
        }
    }

    /// For a credential whose values another system pushes: when the next value is due, which is
    /// immediately if there is none. `None` if the current value does not expire, or if values are
    /// not pushed.
    pub fn push_due(&self) -> Option<UnixMs> {
        let refresh = self.refresh.as_ref()?;
        let is_endless = self.value.as_ref().is_some_and(|v| v.expires_at.is_none());
        (refresh.config.strategy.is_pushed() && !is_endless).then_some(refresh.due_at())
    }

    /// Checks whether a sandbox with the value of `generation` may request a mint at `now`.
    ///
    /// # Errors
    /// [`EarlyMintRefusal`].
    pub fn check_early_mint(
        &self,
        generation: Generation,
        early: Early,
        now: UnixMs,
    ) -> Result<(), EarlyMintRefusal> {
        let refresh = self.refresh.as_ref();
        let minted = refresh.filter(|r| !r.config.strategy.is_pushed());
        let refresh = minted.ok_or(EarlyMintRefusal::Static)?;

        if generation != self.generation {
            return Err(EarlyMintRefusal::Superseded);
        }
        if refresh.health().is_final || refresh.is_grant_refused() {
            return Err(EarlyMintRefusal::Stopped);
        }
        if self.phase != Phase::Idle || refresh.due_at() <= now || refresh.failures() > 0 {
            return Err(EarlyMintRefusal::InProgress);
        }
        let Some(value) = &self.value else {
            return Err(EarlyMintRefusal::InProgress);
        };

        let issuer_min_age =
            Duration::from_millis(refresh.config.timing.not_before_ms.unwrap_or(0));

        // A value that is merely too short-lived must reach half of its lifetime first. A rejected
        // value is useless, so it need not wait.
        let min_age = match (early, value.expires_at) {
            (Early::ShortLived, Some(end)) => end.since(value.issued_at) / 2,
            // A value without an expiry lasts long enough for every sandbox.
            (Early::ShortLived, None) => return Err(EarlyMintRefusal::Superseded),
            (Early::Rejected, _) => Duration::ZERO,
            (Early::Irreplaceable, _) => return refresh.check_refusal(now),
        };
        let from = refresh
            .early_from()
            .max(value.issued_at + issuer_min_age.max(min_age));
        if from <= now {
            Ok(())
        } else {
            Err(EarlyMintRefusal::NotBefore(from))
        }
    }

    /// The status at `now`.
    pub fn verdict(&self, now: UnixMs) -> Verdict {
        let expired = self.value.as_ref().is_some_and(|v| v.is_expired(now));
        match &self.refresh {
            // A refusal tells the operator more than the expiry that follows from it.
            Some(refresh) if refresh.health().is_final || refresh.refused_since().is_some() => {
                refresh.health().verdict
            }
            // The token of a connection expires whenever nobody reads it.
            Some(refresh) if self.is_connection() || self.is_unused() => refresh.health().verdict,
            _ if expired => Verdict::Expired,
            Some(refresh) => refresh.health().verdict,
            // Its token was revoked, or its refresh was deleted before the first mint.
            None if self.value.is_none() => Verdict::Expired,
            None => Verdict::Fresh,
        }
    }
}
