//! The input and output of a *mint*, one request to an issuer for a new token, and of a revocation.
//!
//! A credential's actor passes a `MintOrder` to the minter, and gets `Minted` or a `Failure` back.
//! It encrypts the result as a `SealedMint` for its journal and the Raft log. Types with plaintext
//! secrets are never stored or proposed.
//!
//! Before that, a due mint waits in the minter's queue for its issuer, until it gets an
//! `Admission`. A *circuit breaker* holds the queue back while the issuer keeps failing.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::credential::RefreshConfig;
use crate::granted::{Account, Granted};
use crate::id::{CredentialId, CredentialKey, TicketId};
use crate::priority::Priority;
use crate::requester::Requester;
use crate::secret::{Sealed, Secret};
use crate::spent::Fingerprint;
use crate::time::UnixMs;

/// A mint that is due and has no ticket yet. The minter uses these fields to place it in its
/// issuer's queue.
#[derive(Clone, Copy)]
pub struct DueMint<'a> {
    /// Strategy, endpoints and public material.
    pub config: &'a RefreshConfig,
    /// Secret material by name.
    pub secrets: &'a BTreeMap<String, Secret>,
    /// The workspace and the OAuth app of the mint. Workspaces take turns in the queue, and both
    /// decide which circuit breakers apply.
    pub requester: &'a Requester,
    /// Orders the mints of a workspace.
    pub priority: Priority,
    /// When the new token is needed. It orders the mints that have the same priority.
    pub needed_by: UnixMs,
    /// Whether this is the first attempt. It does not wait for an issuer that does not answer: its
    /// failure tells the operator why there is no token.
    pub is_first: bool,
    /// Whether a person has just asked for this mint. It probes a failing issuer without waiting
    /// for the circuit breaker.
    pub is_attended: bool,
}

/// Why a mint that is due has not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Blocked {
    /// The circuit breaker of its issuer or its workspace is open.
    #[display("recent requests to its issuer have failed, so only probes are sent")]
    IssuerFails,
    /// The circuit breaker of its OAuth app is open.
    #[display("recent requests of its OAuth app have failed, so only probes are sent")]
    AppFails,
    /// The issuer has responded to its OAuth app with status 429.
    #[display("the issuer limits the rate of its OAuth app")]
    Throttled,
    /// Its connector or token endpoint has [lost grants](crate::losses).
    #[display("its issuer has lost grants with their responses, so few are put at risk at a time")]
    LosingGrants,
    /// Retries have yet to show whether its connector or token endpoint loses grants.
    #[display("several mints at its issuer are in doubt, and their retries come first")]
    MintsInDoubt,
    /// Its OAuth app uses all simultaneous requests that one app may have.
    #[display(
        "its OAuth app has its full share of the simultaneous requests (issuers.concurrency)"
    )]
    AppShare,
    /// Keep-alives and retries use all simultaneous requests that they may have.
    #[display(
        "keep-alives and retries have their full share of the simultaneous requests (issuers.concurrency)"
    )]
    BackgroundShare,
    /// The maximum number of simultaneous requests is running.
    #[display("its issuer has the maximum number of simultaneous requests (issuers.concurrency)")]
    Slots,
    /// The configured rate limit is reached.
    #[display("its issuer has reached the rate limit (issuers.requests_per_minute)")]
    Rate,
}

/// Why a replica holds back its requests to an issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The reason in one line.
    pub cause: String,
    /// Whether only the requests of the mint's OAuth app are known to fail.
    pub is_of_one_app: bool,
    /// Whether it has outlasted a reader's wait, and no probe is about to show its end.
    pub is_lasting: bool,
}

/// The right to send one request to an issuer, within the issuer's limits. Dropping it returns the
/// right.
pub type Admission = Box<dyn Any + Send>;

/// The input of one mint.
#[derive(Clone)]
pub struct MintOrder {
    /// The credential that receives the token.
    pub credential: CredentialId,
    /// The right to run this mint.
    pub ticket: TicketId,
    /// Strategy, endpoints and public material.
    pub config: RefreshConfig,
    /// Secret material by name.
    pub secrets: BTreeMap<String, Secret>,
    /// The time limit of the ticket, as measured by its owner.
    pub deadline: Arc<dyn MintDeadline>,
}

impl std::fmt::Debug for MintOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MintOrder")
            .field("credential", &self.credential)
            .field("ticket", &self.ticket)
            .field("strategy", &self.config.strategy)
            .finish_non_exhaustive()
    }
}

/// The time limit of a mint. It is checked in every poll of a request, and again directly before
/// the request is written (guarantee G2).
pub trait MintDeadline: Send + Sync {
    /// Whether the limit has passed on *any* clock of this process. Never becomes false again.
    fn passed(&self) -> bool;
    /// Remaining time on the clock that shows the least; zero after the limit.
    fn remaining(&self) -> Duration;
    /// Remaining time for the response to a request that was sent. Unlike
    /// [`remaining`](Self::remaining), it does not end when a wall clock is set.
    fn remaining_for_response(&self) -> Duration {
        self.remaining()
    }
    /// Remaining time in which a response can still save the grant, although its mint is overdue.
    fn remaining_for_late_response(&self) -> Duration {
        self.remaining_for_response()
    }
    /// Confirms that the ticket is still the current one. Called directly before the request is
    /// written.
    ///
    /// # Errors
    /// The reason why nothing may be sent.
    fn confirm(&self) -> BoxFuture<'static, Result<(), TicketNotConfirmed>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Takes the [`Admission`] that the mint got before its ticket. `None` if it got none, and on
    /// later calls.
    fn admission(&self) -> Option<Admission> {
        None
    }
    /// The workspace and the OAuth app of the mint, as in `DueMint::requester`; `None` for a
    /// request that needs no ticket.
    fn requester(&self) -> Option<&Requester> {
        None
    }
    /// Stores a successful response that cannot be parsed, before anything else is decided: it may
    /// contain the only copy of a new refresh token. Returns a description of where it is stored;
    /// `None` if responses are not stored.
    fn save_response(&self, response: Secret) -> BoxFuture<'static, Option<String>> {
        drop(response);
        Box::pin(std::future::ready(None))
    }
}

/// The result of a successful mint.
#[derive(Clone, Debug)]
pub struct Minted {
    /// The token; `extra_outputs` contains the other outputs.
    pub token: Secret,
    /// Additional outputs by their names in the strategy, such as the secret key of an STS session.
    pub extra_outputs: BTreeMap<String, Secret>,
    /// Lifetime from before the request was sent; `None` if neither the response nor the token
    /// contains it.
    pub lifetime: Option<Duration>,
    /// New material by name, such as a rotated refresh token.
    pub new_material: BTreeMap<String, Secret>,
    /// Lifetimes of material from before the request was sent, as far as the issuer reports them.
    pub material_lifetimes: BTreeMap<String, Duration>,
    /// The granted scopes. Without them, the requested scopes were granted
    /// ([RFC 6749 §5.1](https://www.rfc-editor.org/rfc/rfc6749#section-5.1)).
    pub scopes: Option<Vec<String>>,
    /// Set if the token allows more than a narrowing asked for, with the explanation. The token is
    /// then discarded, but the new material is still stored.
    pub excess: Option<String>,
    /// Settings of the provider that the exchange of a login's code has found.
    pub settings: BTreeMap<String, String>,
    /// The user's account at the issuer, if the exchange of a login's code has reported it.
    pub account: Option<Account>,
}

impl Minted {
    /// A token without other outputs, new material or scopes.
    pub fn new(token: Secret, lifetime: Option<Duration>) -> Self {
        Self {
            token,
            extra_outputs: BTreeMap::new(),
            lifetime,
            new_material: BTreeMap::new(),
            material_lifetimes: BTreeMap::new(),
            scopes: None,
            excess: None,
            settings: BTreeMap::new(),
            account: None,
        }
    }
}

/// The result of a mint, sealed for the journal and the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedMint {
    /// The outputs by the names of their environment variables.
    pub outputs: BTreeMap<CredentialKey, Sealed>,
    /// Lifetime in milliseconds from before the request was sent; `None` if the issuer sent none.
    pub lifetime_ms: Option<u64>,
    /// New material by name, such as a rotated refresh token.
    pub new_material: BTreeMap<String, Sealed>,
    /// Lifetimes of material in milliseconds from before the request was sent, as far as the issuer
    /// sent them.
    pub material_lifetimes_ms: BTreeMap<String, u64>,
    /// The fingerprint of the refresh token that `new_material` replaces. Set from feature level 3
    /// on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spent: Option<Fingerprint>,
    /// The fingerprint of the refresh token in `new_material`. Set from feature level 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused: Option<Fingerprint>,
    /// [`Minted::excess`]; there are no outputs then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excess: Option<String>,
    /// [`Minted::settings`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// What the answer says about a user's grant. Set from feature level 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted: Option<Box<Granted>>,
    /// Whether a [command](crate::key_command) has printed the key that is already stored.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_unchanged: bool,
}

/// The input of one revocation.
#[derive(Clone)]
pub struct RevokeOrder {
    /// The credential whose grant or token is revoked.
    pub credential: CredentialId,
    /// Strategy and endpoints.
    pub config: RefreshConfig,
    /// Secret material by name.
    pub secrets: BTreeMap<String, Secret>,
    /// The access tokens to revoke.
    pub tokens: Vec<Secret>,
    /// Whether the grant is revoked, too.
    pub with_grant: bool,
    /// The time limit of the attempt, as measured by its owner.
    pub deadline: Arc<dyn MintDeadline>,
}

impl std::fmt::Debug for RevokeOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RevokeOrder")
            .field("credential", &self.credential)
            .field("strategy", &self.config.strategy)
            .field("with_grant", &self.with_grant)
            .finish_non_exhaustive()
    }
}

/// The result of a dry run. Nothing of it is stored.
#[derive(Clone, Debug)]
pub struct Probed {
    /// Whether the token endpoint answered; `None` for a strategy without an endpoint.
    pub endpoint: Option<Result<String, Failure>>,
    /// The discarded result of a mint. `None` if there was none, because the strategy consumes its
    /// material or the endpoint cannot be reached.
    pub mint: Option<Result<Minted, Failure>>,
}

/// Why a ticket was not [confirmed](MintDeadline::confirm).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TicketNotConfirmed {
    /// No leader with a quorum provided a read index.
    #[error(transparent)]
    NoReadIndex(#[from] crate::port::ProposeError),
    /// This replica did not apply the read index in time.
    #[error("this replica is behind the leader")]
    Behind,
    /// The confirmation as a whole took too long.
    #[error("no answer in time")]
    Timeout,
    /// The credential has another ticket, or none.
    #[error("the ticket is no longer valid")]
    Invalid,
}

/// A failed mint. Contains no secret, so it can be stored and shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The class, which determines the next step.
    pub class: FailureClass,
    /// The specific cause, for code that has to tell failures of one class apart.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub kind: FailureKind,
    /// The cause in one line. The issuer's text is redacted and truncated.
    pub cause: String,
    /// A hint for the operator in one line; empty without one.
    pub remedy: String,
    /// The issuer's `Retry-After`, in milliseconds.
    pub retry_after_ms: Option<u64>,
}

impl Failure {
    /// The failure of a mint whose token has an [excess](Minted::excess).
    pub fn of_excess(cause: &str) -> Self {
        Self {
            class: FailureClass::ConfigRefused,
            kind: FailureKind::Other,
            cause: cause.to_owned(),
            remedy: "this issuer does not narrow tokens in this way: ask for \
                     what it grants, or restrict the sandbox with --access"
                .to_owned(),
            retry_after_ms: None,
        }
    }
}

/// The causes that Evermint acts on. Code decides by these, never by the text of a cause.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
pub enum FailureKind {
    /// No cause, or one that needs no special handling.
    #[default]
    #[strum(serialize = "")]
    Other,
    /// The issuer does not know the client, or rejects its authentication.
    InvalidClient,
    /// The issuer rejects the requested scopes.
    InvalidScope,
    /// The replica could not obtain its host's identity.
    HostIdentity,
    /// A restore has stopped the refresh, because its single-use token may have been used since the
    /// backup.
    Restored,
    /// The OAuth app has no grant yet.
    NoLogin,
    /// APIs keep rejecting a token that no mint can replace.
    RefusedByApi,
    /// Of a failure: the replica that sent a refresh token has seen its response get lost. Of a
    /// status: the issuer refuses the token, which an earlier request may have spent.
    LostResponse,
}

impl FailureKind {
    /// The name in the API; empty for [`Other`](Self::Other).
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Failure classes, by the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum FailureClass {
    /// No part of the request was sent, so the material is unused. Retry.
    Unsent,
    /// The issuer cannot answer at the moment. Retry.
    Transient,
    /// The issuer limits the request rate. Retry later.
    Throttled,
    /// The request was sent, but there is no usable response: the material may be used up.
    Unclear,
    /// A refusal without a standard reason, perhaps by a firewall. Retried slowly.
    UnknownRefusal,
    /// The issuer rejects the grant or the key. Retried slowly if the material is
    /// [safe to send again](crate::backoff).
    GrantRefused,
    /// The issuer rejects the client or the request, so an operator probably has to correct the
    /// configuration. Retried slowly.
    ConfigRefused,
}

impl FailureClass {
    /// Whether the issuer has received the request and refused it.
    pub fn is_refusal(self) -> bool {
        matches!(
            self,
            Self::UnknownRefusal | Self::GrantRefused | Self::ConfigRefused
        )
    }
}

/// Maximum length in bytes of a stored cause or remedy.
pub const FAILURE_TEXT_MAX: usize = 500;
