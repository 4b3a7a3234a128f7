//! Decides which commands the leader accepts from other replicas, and which author the audit trail
//! records.
//!
//! The leader calls [`admit`] with the replica that it authenticated, before a forwarded proposal
//! enters the log. `apply` then checks everything that depends on the state at that moment.

use crate::audit::Origin;
use crate::command::{
    AbandonTicket, ClaimRevocation, Command, CommitMint, FailMint, GrantTicket, PassCredential,
    Proposal,
};
use crate::id::{CredentialId, ReplicaId, TicketId};
use crate::state::State;

/// Why the leader rejects a forwarded proposal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// The leader proposes such commands from its own observation.
    #[error("{0} can only be proposed by the leader")]
    LeaderOnly(&'static str),
    /// The command names a replica other than its sender.
    #[error("replica {sender} proposes {command} for replica {named}")]
    ForAnotherReplica {
        /// The command's name.
        command: &'static str,
        /// The replica that sent it.
        sender: ReplicaId,
        /// The replica that the command names.
        named: ReplicaId,
    },
}

/// Which replicas may forward a command to the leader.
enum AllowedSender<'a> {
    /// None: the leader proposes it itself.
    Leader,
    /// The replica that the command names.
    Replica(ReplicaId),
    /// The replica that holds the ticket.
    TicketHolder(&'a CredentialId, TicketId),
    /// Every member, on behalf of a caller of its API. The audit record always names an author.
    ForCaller,
    /// Every member, for itself.
    Member,
}

fn allowed_sender(command: &Command) -> AllowedSender<'_> {
    let is_for_caller = |step| matches!(allowed_sender(step), AllowedSender::ForCaller);
    match command {
        // A plan must not bypass the rules for the commands that it contains.
        Command::ApplyPlan(plan) if !plan.steps().all(is_for_caller) => AllowedSender::Leader,
        Command::Bootstrap(_)
        | Command::AssignShards(_)
        | Command::ExpireTicket(_)
        | Command::RewrapDataKeys(_)
        | Command::Reseal(_)
        | Command::SettleDeliveries(_)
        | Command::AnnounceEnds(_)
        | Command::RaiseFeatureLevel(_)
        | Command::CorrectClock(_)
        | Command::NoteClockJump(_)
        | Command::AdvanceClusterCa(_) => AllowedSender::Leader,

        Command::GrantTicket(GrantTicket { owner, .. })
        | Command::PassCredential(PassCredential { owner, .. })
        | Command::ClaimRevocation(ClaimRevocation { owner, .. }) => AllowedSender::Replica(*owner),
        Command::CommitMint(CommitMint {
            credential, ticket, ..
        })
        | Command::FailMint(FailMint {
            credential, ticket, ..
        })
        | Command::AbandonTicket(AbandonTicket { credential, ticket }) => {
            AllowedSender::TicketHolder(credential, *ticket)
        }

        Command::RegisterReplica(_)
        | Command::AdmitReplica(_)
        | Command::AddClusterCa(_)
        | Command::AddSigningKey(_)
        | Command::MintEarly(_)
        | Command::ReportKey(_)
        | Command::MintOnDemand(_)
        | Command::DropExpiredTokens(_)
        | Command::AdvanceLogin(_)
        | Command::ExpireSandboxes(_)
        | Command::RescheduleConnections(_)
        | Command::SettleRevocation(_)
        | Command::RenewRevocation(_)
        | Command::ClaimIdempotencyKey(_)
        | Command::SettleIdempotencyKey(_)
        | Command::RecordClientReads(_)
        | Command::RecordDeniedCalls(_) => AllowedSender::Member,

        #[cfg(feature = "next-version")]
        Command::SetNext(_) => AllowedSender::ForCaller,

        Command::ApplyPlan(_)
        | Command::RenameProvider(_)
        | Command::SetServers(_)
        | Command::AssignSet(_)
        | Command::ChangeSettings(_)
        | Command::RemoveReplica(_)
        | Command::ChooseVoters(_)
        | Command::CreateProvider(_)
        | Command::UpdateProvider(_)
        | Command::DeleteProvider(_)
        | Command::ImportProfiles(_)
        | Command::UpdateProfile(_)
        | Command::DeleteProfile(_)
        | Command::ConfigureRefresh(_)
        | Command::ReplaceMaterial(_)
        | Command::ReplaceGrant(_)
        | Command::AmendRefresh(_)
        | Command::DrainReplica(_)
        | Command::RotateCredential(_)
        | Command::DeleteRefresh(_)
        | Command::SetRoute(_)
        | Command::DeleteRoute(_)
        | Command::CreateSandbox(_)
        | Command::DeleteSandbox(_)
        | Command::AttachProvider(_)
        | Command::DetachProvider(_)
        | Command::SetAttachment(_)
        | Command::CreateConnector(_)
        | Command::UpdateConnector(_)
        | Command::AmendConnector(_)
        | Command::DropFailedLogin(_)
        | Command::SetUserKey(_)
        | Command::Connect(_)
        | Command::ImportConnections(_)
        | Command::DeleteConnection(_)
        | Command::CreateLogin(_)
        | Command::RevokeSandboxTokens(_)
        | Command::CreateJoinToken(_)
        | Command::RevokeProvider(_)
        | Command::RevokeRefresh(_)
        | Command::RevokeValue(_)
        | Command::RecordAccess(_)
        | Command::RecordLateRead(_)
        | Command::SetLabels(_)
        | Command::UpdateClient(_)
        | Command::CreateForSet(_)
        | Command::CreateClient(_)
        | Command::RotateClientSecret(_)
        | Command::DeleteClient(_)
        | Command::RecordTokenRead(_)
        | Command::UseAssertion(_)
        | Command::CreateWebhook(_)
        | Command::UpdateWebhook(_)
        | Command::DeleteWebhook(_)
        | Command::AddPerson(_)
        | Command::UpdatePerson(_)
        | Command::RemovePerson(_)
        | Command::ChangeCustody(_)
        | Command::RecordBackup(_)
        | Command::ChangeIssuer(_)
        | Command::AddDataKey(_)
        | Command::ReplaceClusterCa(_)
        | Command::RecordRenewal(_) => AllowedSender::ForCaller,
    }
}

impl Command {
    /// Whether only the Raft leader may propose it, from its own observation: never forwarded.
    pub fn is_leader_only(&self) -> bool {
        matches!(allowed_sender(self), AllowedSender::Leader)
    }
}

/// Checks a proposal that `sender` forwarded. Each audit origin in it has to name `sender` as the
/// replica that took the call. A caller's command without an origin gets `sender` as its author.
///
/// # Errors
/// [`NotAdmitted`].
pub fn admit(
    state: &State,
    sender: ReplicaId,
    mut proposal: Proposal,
) -> Result<Proposal, NotAdmitted> {
    let command = proposal.command.name();
    let named = match allowed_sender(&proposal.command) {
        AllowedSender::Leader => return Err(NotAdmitted::LeaderOnly(command)),
        AllowedSender::Replica(replica) => Some(replica),
        AllowedSender::TicketHolder(credential, ticket) => holder(state, credential, ticket),
        AllowedSender::ForCaller => {
            proposal.by.get_or_insert_with(|| Origin {
                who: format!("replica:{sender}"),
                name: String::new(),
                from: String::new(),
                replica: sender,
                login: Default::default(),
            });
            None
        }
        AllowedSender::Member => None,
    };

    // Every replica that the proposal names must be the sender.
    let origins = match &proposal.command {
        Command::RecordDeniedCalls(c) => c.calls.iter().map(|(by, _)| by).collect(),
        Command::RecordClientReads(c) => c.reads.iter().map(|(by, _)| by).collect(),
        _ => Vec::new(),
    };
    let mut named = origins
        .into_iter()
        .chain(&proposal.by)
        .map(|origin| origin.replica)
        .chain(named);
    match named.find(|named| *named != sender) {
        Some(named) => Err(NotAdmitted::ForAnotherReplica {
            command,
            sender,
            named,
        }),
        None => Ok(proposal),
    }
}

/// The replica that got `ticket`, if the state still knows the ticket.
fn holder(state: &State, credential: &CredentialId, ticket: TicketId) -> Option<ReplicaId> {
    let credential = state.credentials.get(credential)?;
    let known = credential
        .superseded_ticket(ticket)
        .or(credential.open_ticket())?;
    (known.id == ticket).then_some(known.owner)
}
