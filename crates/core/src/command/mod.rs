//! The commands that change the replicated state, and their outcomes.
//!
//! Random values (ids, nonces) are part of a command. Time is passed separately as a
//! [`Stamp`](crate::time::Stamp). Each proposal has a [`RequestId`]; a repeated proposal returns the first
//! outcome.

mod connector;
mod managed;
pub(crate) mod outcome;
mod payload;
mod webhook;

use std::collections::BTreeMap;

pub use connector::*;
pub use managed::*;
pub use outcome::*;
pub use payload::*;
use serde::{Deserialize, Serialize};
pub use webhook::*;

use crate::audit::Origin;
use crate::client::IdentityRule;
use crate::id::{CredentialId, RequestId, TicketId};
use crate::mint::SealedMint;
use crate::time::UnixMs;
use crate::version::LEVEL_3;

/// A command with its metadata, as proposed to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// Chosen by the proposer; the same for all retries.
    pub request: RequestId,
    /// The caller; `None` for actions of the cluster itself.
    pub by: Option<Origin>,
    /// The requested change.
    pub command: Command,
}

/// The content of one log entry: several proposals with a common timestamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The leader's cluster clock when it appended the entry.
    pub at: UnixMs,
    /// Applied in this order. Each proposal gets its own position.
    pub proposals: Vec<Proposal>,
}

/// A change of the replicated state. The names of the variants are part of the stored format.
/// Names are stored too: a renamed variant keeps its old name for `serde` and `strum`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs, reason = "each payload has the documentation")]
pub enum Command {
    // Cluster.
    Bootstrap(Bootstrap),
    RegisterReplica(RegisterReplica),
    ChangeSettings(ChangeSettings),
    RemoveReplica(RemoveReplica),
    AssignShards(AssignShards),

    // Providers.
    CreateProvider(CreateProvider),
    UpdateProvider(UpdateProvider),
    DeleteProvider(DeleteProvider),

    // Profiles.
    ImportProfiles(ImportProfiles),
    UpdateProfile(UpdateProfile),
    DeleteProfile(DeleteProfile),

    // Refresh.
    ConfigureRefresh(ConfigureRefresh),
    ReplaceMaterial(ReplaceMaterial),
    RotateCredential(RotateCredential),
    DeleteRefresh(DeleteRefresh),

    // Routes and sandboxes.
    SetRoute(SetRoute),
    DeleteRoute(DeleteRoute),
    CreateSandbox(CreateSandbox),
    DeleteSandbox(DeleteSandbox),
    AttachProvider(AttachProvider),
    DetachProvider(DetachProvider),
    SetAttachment(Box<SetAttachment>),
    ExpireSandboxes(ExpireSandboxes),

    // Connectors and hosted logins.
    CreateConnector(Box<CreateConnector>),
    UpdateConnector(Box<UpdateConnector>),
    Connect(Box<Connect>),
    ImportConnections(ImportConnections),
    DeleteConnection(DeleteConnection),
    MintOnDemand(MintOnDemand),
    DropExpiredTokens(DropExpiredTokens),
    CreateLogin(Box<CreateLogin>),
    AdvanceLogin(AdvanceLogin),

    // The mint protocol, see docs/guarantees.md.
    GrantTicket(GrantTicket),
    CommitMint(CommitMint),
    FailMint(FailMint),
    ExpireTicket(ExpireTicket),
    AbandonTicket(AbandonTicket),

    // Sandbox tokens.
    AddSigningKey(AddSigningKey),
    RevokeSandboxTokens(RevokeSandboxTokens),
    MintEarly(MintEarly),

    // Joining a cluster that has a CA.
    #[serde(rename = "AddAuthority")]
    #[strum(serialize = "add-authority")]
    AddClusterCa(AddClusterCa),
    CreateJoinToken(CreateJoinToken),
    AdmitReplica(AdmitReplica),

    // Revocation at the issuer.
    RevokeProvider(RevokeProvider),
    RevokeRefresh(RevokeRefresh),
    RevokeValue(RevokeValue),
    ClaimRevocation(ClaimRevocation),
    SettleRevocation(SettleRevocation),

    // Keys.
    AddDataKey(AddDataKey),
    RewrapDataKeys(RewrapDataKeys),
    Reseal(Reseal),

    // The audit trail.
    #[serde(rename = "RecordRefusals")]
    #[strum(serialize = "record-refusals")]
    RecordDeniedCalls(RecordDeniedCalls),
    RecordAccess(RecordAccess),

    // Upgrades.
    RaiseFeatureLevel(RaiseFeatureLevel),

    // OAuth clients.
    CreateClient(CreateClient),
    RotateClientSecret(RotateClientSecret),
    DeleteClient(DeleteClient),
    RecordTokenRead(RecordTokenRead),

    // Webhooks.
    CreateWebhook(CreateWebhook),
    UpdateWebhook(UpdateWebhook),
    DeleteWebhook(DeleteWebhook),
    SettleDeliveries(SettleDeliveries),
    AnnounceEnds(AnnounceEnds),

    // Time.
    CorrectClock(CorrectClock),

    // Membership.
    ChooseVoters(ChooseVoters),

    // Replacing keys.
    #[serde(rename = "ReplaceAuthority")]
    #[strum(serialize = "replace-authority")]
    ReplaceClusterCa(ReplaceClusterCa),
    #[serde(rename = "AdvanceAuthority")]
    #[strum(serialize = "advance-authority")]
    AdvanceClusterCa(AdvanceClusterCa),
    RecordRenewal(RecordRenewal),

    // Changes that keep a working grant.
    ReplaceGrant(Box<ReplaceGrant>),
    AmendRefresh(Box<AmendRefresh>),
    DrainReplica(DrainReplica),

    // Idempotency keys of the JSON API.
    ClaimIdempotencyKey(ClaimIdempotencyKey),
    SettleIdempotencyKey(SettleIdempotencyKey),

    // Logins and reads of OAuth clients.
    UseAssertion(UseAssertion),
    RecordClientReads(RecordClientReads),
    SetLabels(SetLabels),
    UpdateClient(Box<UpdateClient>),
    CreateForSet(Box<CreateForSet>),

    #[cfg(feature = "next-version")]
    SetNext(SetNext),
}

impl Command {
    /// Changes settings by their names. In the pretended next version, the name `next` stands for its new command.
    pub fn change_settings(changes: BTreeMap<String, u64>) -> Self {
        #[cfg(feature = "next-version")]
        if let Some(value) = changes.get("next") {
            return Self::SetNext(SetNext { value: *value });
        }
        Self::ChangeSettings(ChangeSettings { changes })
    }

    /// The name in audit records, traces and metrics.
    pub fn name(&self) -> &'static str {
        self.into()
    }

    /// The [feature level](crate::version) that the cluster has to have before this is proposed.
    pub fn feature_level(&self) -> u32 {
        #[cfg(feature = "next-version")]
        if let Self::SetNext(_) = self {
            return crate::version::FEATURE_LEVEL;
        }
        let requires_workspace =
            |rule: Option<&IdentityRule>| rule.is_some_and(|r| r.require_workspace);
        match self {
            Self::ClaimIdempotencyKey(_) | Self::SettleIdempotencyKey(_) => LEVEL_3,
            Self::SetLabels(_) | Self::UpdateClient(_) | Self::CreateForSet(_) => LEVEL_3,
            Self::CreateClient(c) if !c.config.labels.is_empty() => LEVEL_3,
            Self::UseAssertion(_) | Self::RecordClientReads(_) => LEVEL_3,
            Self::CreateClient(c) if requires_workspace(c.config.login.identity()) => LEVEL_3,
            Self::CreateSandbox(c) if requires_workspace(c.identity.as_ref()) => LEVEL_3,
            Self::SetAttachment(_) | Self::ExpireSandboxes(_) => LEVEL_3,
            Self::CreateSandbox(c) if c.ttl_ms.is_some() || c.user.is_some() => LEVEL_3,
            Self::CreateConnector(_) | Self::UpdateConnector(_) | Self::Connect(_) => LEVEL_3,
            Self::ImportConnections(_) | Self::DeleteConnection(_) => LEVEL_3,
            Self::MintOnDemand(_) | Self::DropExpiredTokens(_) => LEVEL_3,
            Self::CreateLogin(_) | Self::AdvanceLogin(_) => LEVEL_3,
            Self::CreateClient(c) if c.config.credentials.iter().any(|b| b.narrowed.is_some()) => {
                LEVEL_3
            }
            Self::ImportProfiles(c) if c.profiles.iter().any(|p| p.can_narrow()) => LEVEL_3,
            Self::UpdateProfile(c) if c.profile.can_narrow() => LEVEL_3,
            Self::CreateWebhook(_) | Self::UpdateWebhook(_) | Self::DeleteWebhook(_) => LEVEL_3,
            Self::SettleDeliveries(_) | Self::AnnounceEnds(_) => LEVEL_3,
            Self::SetRoute(c) if c.limit_models => LEVEL_3,
            Self::ReplaceGrant(_) | Self::AmendRefresh(_) | Self::DrainReplica(_) => LEVEL_3,
            Self::ImportProfiles(c) if c.profiles.iter().any(|p| p.has_issuer_behavior()) => {
                LEVEL_3
            }
            Self::UpdateProfile(c) if c.profile.has_issuer_behavior() => LEVEL_3,
            Self::ImportProfiles(c) if c.profiles.iter().any(|p| p.has_api_rules()) => LEVEL_3,
            Self::ImportProfiles(c) if c.profiles.iter().any(|p| p.has_login_rules()) => LEVEL_3,
            Self::UpdateProfile(c) if c.profile.has_login_rules() => LEVEL_3,
            Self::UpdateProfile(c) if c.profile.has_api_rules() => LEVEL_3,
            _ => 1,
        }
    }
}

/// Runs a command that creates an object, and records the set of files in the object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateForSet {
    /// Names the files.
    pub set: String,
    /// One that [`takes`](Self::takes) accepts.
    pub command: Command,
}

impl CreateForSet {
    /// Whether a command can create an object that files declare.
    pub fn takes(command: &Command) -> bool {
        matches!(
            command,
            Command::ImportProfiles(_)
                | Command::CreateProvider(_)
                | Command::SetRoute(_)
                | Command::CreateSandbox(_)
                | Command::CreateClient(_)
        )
    }
}

impl SealedMint {
    /// The command that commits this result.
    pub fn commit(self, credential: CredentialId, ticket: TicketId) -> Command {
        Command::CommitMint(CommitMint {
            credential,
            ticket,
            mint: self,
        })
    }
}
