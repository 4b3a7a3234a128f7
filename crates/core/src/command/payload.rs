//! The payload of each command. The names of the fields are part of the
//! [stored format](crate::encoding).
//!
//! Most structs belong to the variant of `Command` with the same name, and have a handler in
//! `crate::apply`. Their documentation says what the command does, and when it is *refused*, which
//! means that it changes nothing. Secrets are sealed before they are put into a command.
//!
//! Terms in this file:
//! - An *epoch* is a version number that fences outdated commands. A refresh gets a new one when it
//!   is replaced, and a shard when it is assigned.
//! - The *revision* of a refresh is the log position of its newest change.
//! - A *session* is one run of a replica's process, and an *installation* is its data directory.
//! - A *data key* seals secrets, and is stored *wrapped*: encrypted with the KEK.
//! - A connector's *template* is the credential that stores its OAuth client.
#![allow(missing_docs, reason = "the fields' types say what they are")]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::assertion::Assertion;
use crate::attachment::Attachment;
use crate::audit::{ClientReads, Origin, RefusedCalls};
use crate::client::{ClientConfig, ClientSecret, IdentityRule};
use crate::cluster_ca::JoinTokenId;
use crate::connector::{Connector, UserId};
use crate::credential::{Early, Reason, RefreshConfig};
use crate::encoding;
use crate::granted::Granted;
use crate::hosts::HostPattern;
use crate::id::{
    Attempt, AuthorizationEpoch, ClientId, CredentialId, CredentialKey, Generation, InstallationId,
    Name, Position, ProfileId, ProviderId, ProviderType, ReplicaId, SandboxId, SessionId,
    ShardEpoch, ShardId, SigningKeyId, TicketId, Workspace,
};
use crate::idempotency::{CallEnd, IdempotencyId};
use crate::keys::{Resealed, Rewrapped};
use crate::mint::{Failure, SealedMint};
use crate::profile::{Profile, Scope};
use crate::refused_key::KeyOutcome;
use crate::renewal::Renewal;
use crate::revocation::RevocationId;
use crate::secret::{DataKeyId, Sealed, WrappedKey};
use crate::settings::Settings;
use crate::spent::Fingerprint;
use crate::time::{CalendarMs, UnixMs};
use crate::upstream::RouteUpstream;

/// The first command of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    pub settings: Settings,
    pub data_key: DataKeyId,
    pub wrapped: WrappedKey,
    pub installation: InstallationId,
    pub peer_address: String,
    pub api_address: String,
}

/// Assigns an id to a replica. For the same installation, it returns the same id and updates the
/// addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterReplica {
    pub installation: InstallationId,
    pub peer_address: String,
    pub api_address: String,
}

/// Changes settings by their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    pub changes: BTreeMap<String, u64>,
}

/// Removes a replica. Its id is never reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveReplica {
    pub replica: ReplicaId,
    /// Refuses if the replica's journal may have the only refresh token of a grant.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub keeps_grants: bool,
    /// Refuses if only one of several voters would remain.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub keeps_voters: bool,
}

impl RemoveReplica {
    /// Removes the replica whatever it holds, as for one whose disk was replaced.
    pub const fn unconditional(replica: ReplicaId) -> Self {
        Self {
            replica,
            keeps_grants: false,
            keeps_voters: false,
        }
    }
}

/// Moves shards to new owners. Refused if the placement version is no longer `based_on`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignShards {
    pub based_on: u64,
    pub moves: Vec<(ShardId, ReplicaId, SessionId)>,
}

/// Creates a provider with all its credentials, or nothing. Refused if the name is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateProvider {
    pub id: ProviderId,
    pub workspace: Workspace,
    pub name: Name,
    pub kind: ProviderType,
    pub config: BTreeMap<String, String>,
    pub credentials: BTreeMap<CredentialKey, StaticValue>,
    /// Credentials that are minted; their first mints are due at once.
    pub refreshes: BTreeMap<CredentialKey, NewRefresh>,
}

/// Creates a connector. `provider` must have exactly one refresh, which becomes the template, and
/// no static credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateConnector {
    pub provider: CreateProvider,
    pub connector: Connector,
}

/// Replaces a connector's settings, but not its name, its type or its credential key. Refused if
/// `expected_version` is outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateConnector {
    pub id: ProviderId,
    pub expected_version: u64,
    pub config: BTreeMap<String, String>,
    pub connector: Connector,
    /// `None` keeps the template.
    pub template: Option<NewRefresh>,
    /// Whether to resume the connections that a restore from a backup has stopped.
    pub resume: bool,
}

/// Stores the authorization code of a user's login as the material of their connection. A working
/// grant stays in use until a mint has exchanged the code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connect {
    pub connector: ProviderId,
    pub user: UserId,
    /// The connection for which the material is sealed.
    pub id: ProviderId,
    /// Whether the user had no connection when the command was made. It is refused if that has
    /// changed.
    pub is_new: bool,
    pub refresh: NewRefresh,
    pub login_ends_at: Option<CalendarMs>,
    /// What the login has asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted: Option<Box<Granted>>,
}

/// Merges changes into a provider's settings and static credentials; `None` deletes a key. Refused
/// if `expected_version` is outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateProvider {
    pub id: ProviderId,
    pub expected_version: Option<u64>,
    pub config: BTreeMap<String, Option<String>>,
    pub credentials: BTreeMap<CredentialKey, Option<StaticValue>>,
    /// Expiry of static values; `None` means no expiry.
    pub expires_at: BTreeMap<CredentialKey, Option<CalendarMs>>,
}

/// Deletes a provider. Refused while a sandbox, route or client uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteProvider {
    pub id: ProviderId,
}

/// Imports all profiles or none. Refused if the scope already contains one of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportProfiles {
    pub scope: Scope,
    pub profiles: Vec<Profile>,
}

/// Replaces a profile. Refused if `expected_version` is outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateProfile {
    pub scope: Scope,
    pub profile: Profile,
    pub expected_version: Option<u64>,
}

/// Deletes an imported profile. Refused while a provider uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteProfile {
    pub scope: Scope,
    pub id: ProfileId,
}

/// Sets a credential's refresh, which starts a new authorization epoch. The result of a running
/// mint of the old epoch is discarded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureRefresh {
    pub credential: CredentialId,
    pub config: RefreshConfig,
    pub material: BTreeMap<String, Sealed>,
    /// The expiry of the current value, if the operator gave one.
    pub expires_at: Option<ValueEnd>,
}

/// Replaces secret material and keeps the rest, such as a refresh token. Makes the next mint due
/// immediately. Refused during a mint: its failure could stop the refresh although the new material
/// is correct.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceMaterial {
    pub credential: CredentialId,
    pub material: BTreeMap<String, Sealed>,
    /// The expiries of all material.
    pub material_ends: BTreeMap<String, CalendarMs>,
}

/// Configures a refresh. If the credential has a working grant, the new refresh is a
/// [trial](crate::change::Trial).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceGrant {
    pub configure: ConfigureRefresh,
    /// The revision of the refresh from which the command was prepared; `None` if there was no
    /// refresh. The command is refused if that has changed.
    pub based_on: Option<Position>,
    /// The refresh token in the material. Refused if the credential has spent it.
    pub token: Option<Fingerprint>,
    /// Whether `token` is the token that the current refresh already has. If so, the command is
    /// refused while a mint may be using it.
    pub is_stored_token: bool,
}

/// Changes a refresh, and keeps its refresh token, its strategy, its token endpoint and its
/// outputs. A change of the request to the issuer makes the next mint due, and is refused during a
/// mint. If the refresh works, such a change is only an [amendment](crate::amendment) until a mint
/// has succeeded with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AmendRefresh {
    pub credential: CredentialId,
    /// The revision of the refresh from which the command was prepared. The command is refused if
    /// that has changed.
    pub based_on: Position,
    pub config: RefreshConfig,
    /// Secret material to add or replace.
    pub material: BTreeMap<String, Sealed>,
    /// The names of secret material to delete.
    pub removed: BTreeSet<String>,
    /// The expiry of the current value, if the operator gave one.
    pub expires_at: Option<ValueEnd>,
    /// Makes the next mint due if the last one failed.
    pub retries: bool,
    /// Whether it discards the pending amendment, even if it changes nothing else.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub withdraws: bool,
}

/// Grants a replica no tickets for `for_ms`, so that it can finish its mints before its removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainReplica {
    pub replica: ReplicaId,
    pub for_ms: u64,
}

/// Offers a credential to the next replica, because the owner's circuit breaker keeps its mint from
/// starting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassCredential {
    /// The credential whose mint is due.
    pub credential: CredentialId,
    /// The replica that gives it up.
    pub owner: ReplicaId,
    /// The number of the credential's tickets so far. The command has no effect after a newer
    /// ticket.
    pub attempt: Attempt,
    /// Why the owner cannot mint, in one line.
    pub cause: String,
}

/// Makes the next mint due immediately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateCredential {
    pub credential: CredentialId,
}

/// Deletes a credential's refresh with its material. The current value stays until its expiry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRefresh {
    pub credential: CredentialId,
}

/// Creates or replaces an inference route. The provider must be in the same workspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRoute {
    pub workspace: Workspace,
    pub name: Name,
    pub provider: ProviderId,
    pub credential: Option<CredentialKey>,
    /// See [`Route::is_doubtful`](crate::provider::Route::is_doubtful).
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_doubtful: bool,
    pub model: String,
    pub timeout_secs: u64,
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub limit_models: bool,
    /// The route's own URL and headers.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub upstream: RouteUpstream,
}

/// Deletes a route. Changes nothing if it does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRoute {
    pub workspace: Workspace,
    pub name: Name,
}

/// Creates a sandbox. Refused if the name is used, or if two of the providers have the same
/// credential key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateSandbox {
    pub id: SandboxId,
    pub workspace: Workspace,
    pub name: Name,
    pub providers: Vec<ProviderId>,
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub identity: Option<IdentityRule>,
    /// The time after which the sandbox expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The user whose tokens it gets from connectors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<UserId>,
    /// The only hosts without a credential that it may reach through an agent; empty if there is no
    /// limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_hosts: Vec<HostPattern>,
    /// The backend that creates it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<ClientId>,
}

impl CreateSandbox {
    /// A sandbox in the default workspace, without providers or restrictions.
    pub fn new(id: SandboxId, name: Name) -> Self {
        Self {
            id,
            workspace: Workspace::default_workspace(),
            name,
            providers: Vec::new(),
            identity: None,
            ttl_ms: None,
            user: None,
            allowed_hosts: Vec::new(),
            backend: None,
        }
    }
}

/// Deletes a sandbox. Changes nothing if it does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteSandbox {
    pub id: SandboxId,
}

/// Adds the credentials of a provider to a sandbox's bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachProvider {
    pub sandbox: SandboxId,
    pub provider: ProviderId,
    pub expected_version: Option<u64>,
}

/// Attaches a provider with the restrictions in `attachment`, which replace any earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAttachment {
    pub sandbox: SandboxId,
    pub provider: ProviderId,
    pub attachment: Attachment,
    pub expected_version: Option<u64>,
}

/// Deletes sandboxes that have expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireSandboxes {}

/// Removes the credentials of a provider from a sandbox's bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetachProvider {
    pub sandbox: SandboxId,
    pub provider: ProviderId,
    pub expected_version: Option<u64>,
}

/// Requests the ticket for one mint. Refused if the owner's view of the credential is outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantTicket {
    pub credential: CredentialId,
    pub ticket: TicketId,
    pub owner: ReplicaId,
    pub session: SessionId,
    pub shard_epoch: ShardEpoch,
    pub epoch: AuthorizationEpoch,
    pub expected_generation: Generation,
    /// The number of tickets granted before this one, so that a delayed duplicate never matches.
    pub expected_attempt: Attempt,
    pub reason: Reason,
    /// How long the owner works under the ticket, by the settings that it knows.
    pub budget_ms: u64,
    /// The derived credential that gets the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub derived: Option<CredentialKey>,
}

/// Stores the result of a successful mint. Accepted while the ticket is the current one, or the one
/// in doubt. After a retry has [superseded](crate::superseded) it, only a new refresh token is
/// kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitMint {
    pub credential: CredentialId,
    pub ticket: TicketId,
    pub mint: SealedMint,
}

/// Ends a ticket without a value. The class of the failure decides when the next mint is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailMint {
    pub credential: CredentialId,
    pub ticket: TicketId,
    pub failure: Failure,
}

/// Ends a ticket whose lifetime is over. Proposed only by the Raft leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireTicket {
    pub credential: CredentialId,
    pub ticket: TicketId,
}

/// Returns an unused ticket. The owner proposes this when it knows that no request was sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonTicket {
    pub credential: CredentialId,
    pub ticket: TicketId,
}

/// Adds a key that signs all new sandbox tokens. Refused unless `replaces` is the current key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddSigningKey {
    pub id: SigningKeyId,
    pub replaces: Option<SigningKeyId>,
    pub public: Vec<u8>,
    pub private: Sealed,
    /// Removes the older keys at once, which invalidates all tokens that they signed.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub revoke: bool,
}

/// Invalidates all tokens of the sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeSandboxTokens {
    pub id: SandboxId,
}

/// A reader reports what an API has done with a [key](crate::refused_key).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportKey {
    pub credential: CredentialId,
    /// The generation of the reader's value.
    pub generation: Generation,
    pub outcome: KeyOutcome,
}

/// A sandbox requests a mint before it is due. The frequency is limited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MintEarly {
    pub credential: CredentialId,
    /// The generation of the sandbox's value.
    pub generation: Generation,
    pub early: Early,
}

/// Sets the cluster CA. Refused if there is one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddClusterCa {
    pub certificate: Vec<u8>,
    pub key: Sealed,
}

/// Stores a token that lets one replica join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateJoinToken {
    pub id: JoinTokenId,
    pub lifetime_ms: u64,
}

/// Uses a join token and assigns a replica id. A repeated request of the same installation with the
/// same key returns the same id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitReplica {
    pub token: JoinTokenId,
    pub installation: InstallationId,
    /// SHA-256 of the joining replica's public key.
    pub key: [u8; 32],
    pub peer_address: String,
    pub api_address: String,
}

/// Deletes a provider and revokes its grants at issuers that support it. Refused if none does, and
/// in the same cases as a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeProvider {
    pub id: ProviderId,
}

/// Deletes a refresh and revokes its grant. Refused if its issuer does not support it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeRefresh {
    pub credential: CredentialId,
}

/// Makes the next mint due immediately, and revokes the current value some time after the new one
/// was committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeValue {
    pub credential: CredentialId,
    pub grace_ms: u64,
}

/// Claims an attempt to revoke at the issuer, and counts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRevocation {
    pub revocation: RevocationId,
    pub owner: ReplicaId,
    pub session: SessionId,
    pub shard_epoch: ShardEpoch,
    /// The number of earlier attempts, so that a delayed duplicate never matches.
    pub expected_tries: u32,
}

/// Records the result of the revocation attempt with the number `tries`. Without a `failure`, it
/// has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleRevocation {
    pub revocation: RevocationId,
    pub tries: u32,
    pub failure: Option<Failure>,
}

/// Adds the next data key, which seals all new values. It must be wrapped with the same KEK as the
/// newest one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddDataKey {
    pub id: DataKeyId,
    pub wrapped: WrappedKey,
}

/// Wraps all data keys with another KEK. Refused if one of them has changed, or a replica was
/// registered since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrapDataKeys {
    /// The id that the next new replica would have got when the command was prepared. It differs if
    /// a replica has joined since.
    pub joined: u64,
    pub keys: Vec<Rewrapped>,
}

/// Replaces secrets by the same secrets under a newer data key. Skips those that have changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reseal {
    pub items: Vec<Resealed>,
}

/// Records groups of denied calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDeniedCalls {
    pub calls: Vec<(Origin, RefusedCalls<UnixMs>)>,
}

/// Writes an audit record that an operator received a sandbox's secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAccess {
    pub sandbox: SandboxId,
    pub access: Access,
}

/// Lets the cluster use the features of a [level](crate::version). Replicas that do not know it
/// stop here. Proposed by the leader alone, once every replica knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseFeatureLevel {
    pub level: u32,
}

/// Registers a client of the OAuth token endpoint. Refused if the name is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateClient {
    pub id: ClientId,
    pub workspace: Workspace,
    pub name: Name,
    pub config: ClientConfig,
}

/// Adds a client secret. The earlier ones expire after at most `keep_old_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateClientSecret {
    pub id: ClientId,
    pub secret: ClientSecret,
    pub keep_old_ms: u64,
}

/// Deletes an OAuth client. Changes nothing if it does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteClient {
    pub id: ClientId,
}

/// Writes an audit record that an operator read the live token of a credential, or a stored
/// response of its issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordTokenRead {
    pub credential: CredentialId,
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub is_response: bool,
}

/// Records groups of reads by OAuth clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordClientReads {
    pub reads: Vec<(Origin, ClientReads)>,
}

/// Marks a client's JWT assertion as used. Changes nothing if it was used before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseAssertion {
    pub client: ClientId,
    pub assertion: Assertion,
}

/// Reserves an idempotency key for one call, unless it is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimIdempotencyKey {
    pub id: IdempotencyId,
    /// A hash of the API method and its request.
    pub request: u128,
    /// A random number that identifies this call. `SettleIdempotencyKey` has to repeat it.
    pub attempt: u128,
}

/// Stores the result of the call that has claimed an idempotency key. Without an `end`, the key is
/// free again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleIdempotencyKey {
    pub id: IdempotencyId,
    pub attempt: u128,
    pub end: Option<CallEnd>,
}

/// Records how far the cluster clock is ahead of real time. Proposed by the leader alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorrectClock {
    pub ahead_ms: u64,
}

/// Records that the stamp of this entry has [jumped](crate::clock_changes). The leader puts it
/// before the entry's other commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteClockJump {
    /// The stamp of the previous entry, plus the time that the leader's monotonic clock has
    /// measured since.
    pub measured: UnixMs,
}

/// An operator chooses the replicas that vote. Without any, the leader chooses them again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChooseVoters {
    pub voters: BTreeSet<ReplicaId>,
}

/// Begins the rotation of the cluster CA. Refused during another rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceClusterCa {
    pub certificate: Vec<u8>,
    pub key: Sealed,
}

/// Runs the next step of the CA's rotation, if the previous step was at `position`. Only the leader
/// proposes this, once all replicas have applied that step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceClusterCa {
    pub position: Position,
}

/// Records that a sandbox renewed its token, so that a copied token can be detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRenewal {
    pub sandbox: SandboxId,
    pub renewal: Renewal,
}

/// A command that only the simulated next version of the upgrade tests knows.
#[cfg(feature = "next-version")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetNext {
    pub value: u64,
}

/// A secret that an operator received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// The live tokens of a sandbox.
    BundleRead,
    /// A token with which the sandbox authenticates to the cluster.
    TokenIssued,
    /// The secret with which the sandbox's programs authenticate to a shared agent.
    SecretIssued,
}

/// A static value of a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaticValue {
    /// The value.
    pub sealed: Sealed,
    /// The expiry, if there is one.
    pub expires_at: Option<CalendarMs>,
}

/// The refresh of a credential of a new provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRefresh {
    /// The public part.
    pub config: RefreshConfig,
    /// Sealed secret material by name.
    pub material: BTreeMap<String, Sealed>,
}

/// The expiry of a value, as an operator gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueEnd {
    Never,
    At(CalendarMs),
}

impl ValueEnd {
    /// `None` for a value that does not expire.
    pub fn time(self) -> Option<CalendarMs> {
        match self {
            Self::Never => None,
            Self::At(end) => Some(end),
        }
    }
}

impl From<Option<CalendarMs>> for ValueEnd {
    fn from(end: Option<CalendarMs>) -> Self {
        end.map_or(Self::Never, Self::At)
    }
}

/// Stores the access token that a revocation attempt has minted. Some issuers revoke a grant only
/// if the request has a valid access token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewRevocation {
    pub revocation: RevocationId,
    pub token: Sealed,
    pub lifetime_ms: Option<u64>,
    pub new_material: BTreeMap<String, Sealed>,
}
