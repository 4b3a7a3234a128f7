//! The commands that change the replicated state, and their outcomes.
//!
//! Random values (ids, nonces) are part of a command. Time is passed separately as a
//! [`Stamp`](crate::time::Stamp). Each proposal has a [`RequestId`]; a repeated proposal returns
//! the first outcome.

mod codec;
mod connector;
mod features;
mod late_read;
mod managed;
pub(crate) mod outcome;
mod payload;
mod person;
mod plan;
mod webhook;

use std::collections::BTreeMap;

pub use connector::*;
pub use late_read::*;
pub use managed::*;
pub use outcome::*;
pub use payload::*;
pub use person::*;
pub use plan::*;
use serde::{Deserialize, Serialize};
pub use webhook::*;

use crate::audit::Origin;
use crate::id::{CredentialId, RequestId, TicketId};
use crate::mint::SealedMint;
use crate::time::UnixMs;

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

/// A change of the replicated state. The names of the variants are part of the stored format, so a
/// renamed variant keeps its old name for `serde` and `strum`.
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
    RescheduleConnections(RescheduleConnections),
    CreateLogin(Box<CreateLogin>),
    AdvanceLogin(AdvanceLogin),

    // The mint protocol, see docs/internals/mint-protocol.md.
    GrantTicket(GrantTicket),
    CommitMint(CommitMint),
    FailMint(FailMint),
    ExpireTicket(ExpireTicket),
    AbandonTicket(AbandonTicket),

    // Sandbox tokens.
    AddSigningKey(AddSigningKey),
    RevokeSandboxTokens(RevokeSandboxTokens),
    MintEarly(MintEarly),
    ReportKey(ReportKey),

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
    RenewRevocation(RenewRevocation),

    // Keys.
    AddDataKey(AddDataKey),
    RewrapDataKeys(RewrapDataKeys),
    Reseal(Reseal),
    ChangeIssuer(Box<crate::cluster_issuer::ChangeIssuer>),

    // The audit trail.
    #[serde(rename = "RecordRefusals")]
    #[strum(serialize = "record-refusals")]
    RecordDeniedCalls(RecordDeniedCalls),
    RecordAccess(RecordAccess),
    RecordLateRead(Box<RecordLateRead>),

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
    NoteClockJump(NoteClockJump),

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

    // Planned changes.
    ApplyPlan(Box<ApplyPlan>),
    RenameProvider(RenameProvider),
    AssignSet(AssignSet),
    AmendConnector(Box<AmendConnector>),
    DropFailedLogin(DropFailedLogin),
    SetServers(SetServers),

    // Failover of one credential.
    PassCredential(PassCredential),

    // Users' own keys.
    SetUserKey(SetUserKey),

    // People.
    AddPerson(AddPerson),
    UpdatePerson(UpdatePerson),
    RemovePerson(RemovePerson),
    ChangeCustody(ChangeCustody),
    RecordBackup(RecordBackup),

    #[cfg(feature = "next-version")]
    SetNext(SetNext),
}

impl Command {
    /// Builds the command that changes settings by their names.
    ///
    /// Upgrade tests build a simulated next version with the feature `next-version`. There, the
    /// name `next` selects that version's new command.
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
}

/// Runs a command that creates an object, and marks the object as belonging to a *set*: a named
/// group of files for `evermint apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateForSet {
    /// The name of the set.
    pub set: String,
    /// The command that creates the object. It is refused unless [`takes`](Self::takes) is true for
    /// it.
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
