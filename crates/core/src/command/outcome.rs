//! The outcomes of commands.
//!
//! `apply` returns an outcome for every command. The newest outcomes are stored as `Answer`s, so
//! that a retried proposal gets the same result. These types are therefore part of the stored
//! format. Some messages of refusals are also quoted in stored statuses; see
//! `docs/internals/storage.md` before rewording one.
//!
//! An *epoch* is a version number that fences outdated commands. A refresh gets a new one when it
//! is replaced, and a shard when it is assigned. The *placement* is the assignment of all shards to
//! replicas.

use serde::{Deserialize, Serialize};

use crate::cluster_ca::BadJoinToken;
use crate::id::{
    Attempt, AuthorizationEpoch, CredentialKey, Generation, Name, Position, ReplicaId,
};
use crate::time::UnixMs;

/// The result of a command.
pub type Outcome = Result<Done, Refusal>;

/// The result of a command that took effect, now or at an earlier proposal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// No further information.
    Ok,
    /// The id of the replica.
    Replica(ReplicaId),
    /// The new version of the object.
    Version(u64),
    /// Whether something changed. Deleting a missing object, or attaching an attached provider,
    /// changes nothing.
    Changed(bool),
    /// A refresh was configured, and has this epoch.
    Configured(AuthorizationEpoch),
    /// The ticket or claim was granted.
    Granted {
        /// The number of the ticket.
        attempt: Attempt,
    },
    /// The value was committed.
    Committed(Generation),
    /// The ticket ended without a value.
    Settled,
    /// The number of secrets that were sealed again.
    Resealed(u32),
    /// The number of connections that were created.
    Imported(u32),
}

/// Why a command was refused. A refused command changes nothing except the log position.
/// [`check_refusal`](crate::invariant::check_refusal) names the exceptions, such as
/// [`Voided`](Self::Voided), which frees the ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The cluster was already bootstrapped.
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// The cluster was not bootstrapped yet.
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
    /// A setting has an invalid value.
    #[error("setting {0}")]
    BadSetting(String),
    /// The object does not exist.
    #[error("{0} not found")]
    NotFound(Kind),
    /// The name is already used.
    #[error("{0} already exists")]
    AlreadyExists(Kind),
    /// The object was changed since the given version.
    #[error("{kind} was modified concurrently (current version: {current})")]
    VersionMismatch {
        /// The kind of object.
        kind: Kind,
        /// The current version.
        current: u64,
    },
    /// Other objects depend on it.
    #[error("{kind} is in use by {by}")]
    InUse {
        /// The kind of object.
        kind: Kind,
        /// The names of the dependent objects.
        by: String,
    },
    /// A refresh manages the credential, so it cannot be changed directly.
    #[error("credential {0} is managed by a refresh; delete the refresh first")]
    RefreshManaged(CredentialKey),
    /// The credential has no refresh.
    #[error("credential has no refresh")]
    NoRefresh,
    /// Another system pushes the credential's values.
    #[error("another system pushes the values of this credential; they cannot be minted")]
    Pushed,
    /// A limit is exceeded.
    #[error("too many {what}: at most {max}")]
    TooMany {
        /// The counted objects.
        what: String,
        /// The limit.
        max: usize,
    },
    /// Two providers of a sandbox have the same credential key.
    #[error(
        "credential {key} already comes from provider {provider}; `evermint sandbox attach --variable {key}=NAME` gives one of them another name"
    )]
    KeyCollision {
        /// The key that both providers have.
        key: CredentialKey,
        /// The other provider.
        provider: Name,
    },
    /// Another credential of the provider already uses the name, as its key or for one of its
    /// outputs.
    #[error(
        "{key} already comes from credential {credential} of this provider; change that one first"
    )]
    OutputOf {
        /// The name.
        key: CredentialKey,
        /// The credential that uses the name.
        credential: CredentialKey,
    },
    /// The outputs of a mint differ from those in its refresh configuration. None of them is
    /// stored.
    #[error("the outputs differ from those that the refresh declares")]
    WrongOutputs,
    /// The objects are in different workspaces.
    #[error("provider is in another workspace")]
    OtherWorkspace,
    /// The placement has changed.
    #[error("placement changed (current version: {0})")]
    PlacementChanged(u64),
    /// The shard does not exist, or belongs to another replica or epoch.
    #[error("the shard is not owned by this replica under this epoch")]
    NotOwner,
    /// The credential has changed since the request for the ticket.
    #[error("the credential has changed (generation {generation}, attempt {})", attempt.0)]
    Stale {
        /// The current generation.
        generation: Generation,
        /// The newest attempt.
        attempt: Attempt,
    },
    /// The refresh was reconfigured since the request for the ticket.
    #[error("the refresh was reconfigured")]
    EpochMismatch,
    /// Another signing key is current.
    #[error("the signing key was replaced in the meantime")]
    SigningKeyReplaced,
    /// The owner's time budget is longer than a ticket with the current settings.
    #[error("the cluster's settings have changed")]
    SettingsChanged,
    /// The credential already has a ticket.
    #[error("the credential already has a ticket")]
    TicketOutstanding,
    /// An earlier mint is in doubt.
    #[error("an earlier mint is in doubt")]
    InDoubt {
        /// The latest time at which the doubt ends.
        until: UnixMs,
    },
    /// The refresh is stopped until an operator corrects it.
    #[error("the refresh is stopped until it is reconfigured")]
    Stopped,
    /// The ticket has ended, or was never granted.
    #[error("the ticket is not current")]
    TicketNotCurrent,
    /// The refresh has no revocation endpoint.
    #[error("credential {0} cannot be revoked: its refresh has no revocation endpoint")]
    NotRevocable(CredentialKey),
    /// Revoking one token may revoke the whole grant.
    #[error(
        "the tokens of credential {0} come from one grant, which the issuer may revoke together with a token"
    )]
    GrantAtStake(CredentialKey),
    /// Another attempt is running, the next one is not due, or the revocation has ended.
    #[error("the revocation is not due")]
    RevocationNotDue,
    /// The refresh was reconfigured during the mint. The ticket is freed.
    #[error("the refresh was reconfigured during the mint; the result was discarded")]
    Voided,
    /// The cluster already has a CA.
    #[error("the cluster already has a certificate authority")]
    #[serde(rename = "AuthorityExists")]
    ClusterCaExists,
    /// The cluster CA is being replaced.
    #[error(
        "the cluster's certificate authority is being replaced; `evermint keys status` shows what it waits for"
    )]
    #[serde(rename = "AuthorityChanges")]
    ClusterCaChanges,
    /// The cluster has no CA.
    #[error(
        "the cluster has no certificate authority of its own, so replicas join without a token"
    )]
    #[serde(rename = "NoAuthority")]
    NoClusterCa,
    /// The request has no join token.
    #[error("a join token is required; create one with `evermint cluster join-token`")]
    JoinTokenNeeded,
    /// The join token was rejected.
    #[error("the join token {0}; create a new one with `evermint cluster join-token`")]
    BadJoinToken(BadJoinToken),
    /// The data keys or the members have changed since the command was prepared.
    #[error("the keys of the cluster have changed in the meantime; read them again")]
    KeysChanged,
    /// Some replicas run a version that does not know the command.
    #[error(
        "this needs feature level {needs}, and the cluster has level {has} until all replicas run the new version"
    )]
    FeatureLevel {
        /// The level that the command needs.
        needs: u32,
        /// The cluster's current level.
        has: u32,
    },
    /// The client has no generated secret.
    #[error("the client has no secret: it logs in by a key, a certificate or an identity token")]
    NoClientSecret,
    /// The command panicked while it was applied: a defect of this version. The log of every
    /// replica names its position.
    #[error(
        "internal error: the command failed while it was applied, and changed nothing; the logs of the replicas say where"
    )]
    Internal,
    /// A connector cannot be used in this way.
    #[error("{name} is a connector: {rule}")]
    Connector {
        /// The connector's name.
        name: Name,
        /// The rule that the command breaks.
        rule: String,
    },
    /// The proposal is older than the oldest stored answer, so it may have been applied before.
    #[error("the request is too old to tell whether it was applied before")]
    TooOld,
    /// Another credential has got the same refresh token since the command was planned.
    #[error("the cluster knows this refresh token already, and a second use may revoke its grant")]
    TokenKnown,
    /// A sandbox of a backend would get a provider that the backend may not attach.
    #[error("the backend {backend} may not attach {provider} to its sandboxes")]
    NotAttachable {
        /// The backend's name.
        backend: Name,
        /// The name of the provider or connector.
        provider: Name,
    },
    /// The person who sent the command was removed, or got another token or other roles since.
    #[error("the caller's token or roles have changed during the call")]
    NoLongerAdmin,
    /// The journal of a replica may have the only refresh tokens of some grants.
    #[error(
        "replica {replica} may have the only refresh token of a grant, such as that of {provider}; \
         start it with its disk, or add --give-up-grants"
    )]
    HoldsGrants {
        /// The replica to remove.
        replica: ReplicaId,
        /// The provider of one such grant.
        provider: Name,
    },
    /// Without this replica, the cluster would have a single voter.
    #[error(
        "one voter would remain, and the loss of its disk would lose acknowledged writes; add a \
         replica first, or add --allow-single-voter"
    )]
    SingleVoter,
    /// The cluster has no other replica, or all others are being removed.
    #[error("the last replica of a cluster cannot be removed; add another one first")]
    LastReplica,
}

/// Kinds of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs, reason = "the names say it")]
pub enum Kind {
    Provider,
    Credential,
    Route,
    Sandbox,
    Replica,
    Shard,
    Profile,
    Revocation,
    Client,
    Connector,
    Connection,
    Login,
    Webhook,
    Person,
}

/// The outcome of a proposal and its position in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The position at which the command was applied first.
    pub position: Position,
    /// Returned again for a repeated proposal.
    pub outcome: Outcome,
}
