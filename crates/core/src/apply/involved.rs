//! Derives the providers that a command concerns, for its audit records.
//!
//! `Tx::execute` calls `in_command` before each handler, so that the audit trail can be searched by
//! provider. A *selection* is the set of labels by which a client chooses providers.

use super::managed::changed_labels;
use crate::client::ClientConfig;
use crate::command::Command;
use crate::id::{ClientId, Name, ProfileId, ProviderId, Workspace};
use crate::involved::Involved;
use crate::labels::{Labels, has_all};
use crate::profile::Scope;
use crate::provider::Provider;
use crate::record::Key;
use crate::state::State;

/// The most providers that a record lists for one selection of labels, or for profiles. A search
/// finds the others by their current labels and their type.
const MATCHES_MAX: usize = 32;

/// The providers of a command, in the state before it. They include those that it takes away from a
/// route or a client.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn in_command(state: &State, command: &Command) -> Option<Involved> {
    match command {
        Command::UpdateProvider(c) => provider(state, c.id),
        Command::SetLabels(c) => provider(state, c.provider),
        Command::UpdateConnector(c) => provider(state, c.id),
        Command::AmendConnector(c) => provider(state, c.update.id),
        Command::ImportConnections(c) => provider(state, c.connector),
        Command::CreateLogin(c) => {
            let target = state.provider_named(&c.login.workspace, &c.login.target)?;
            Some(Involved {
                user: c.user.clone(),
                ..Involved::from_provider(target)
            })
        }

        Command::SetRoute(c) => {
            let mut involved = route(state, &c.workspace, &c.name);
            involved.add(state, c.provider);
            involved.destination = c.upstream.url.as_ref().map(|url| url.origin.clone());
            Some(involved)
        }
        Command::DeleteRoute(c) => Some(route(state, &c.workspace, &c.name)),

        Command::CreateClient(c) => Some(client(state, &c.workspace, &c.config)),
        Command::RotateClientSecret(c) => stored_client(state, c.id),
        Command::DeleteClient(c) => stored_client(state, c.id),
        Command::UpdateClient(c) => {
            let stored = state.clients.get(&c.id)?;
            let mut involved = client(state, &stored.workspace, &stored.config);
            for binding in &c.add_credentials {
                involved.add(state, binding.provider);
            }
            let selection = changed_labels(stored.config.selector(), &c.labels).ok()?;
            involved.add_selection(state, &selection);
            Some(involved)
        }

        Command::ImportProfiles(c) => {
            let ids = Vec::from_iter(c.profiles.iter().map(|p| &p.id));
            profiles(state, &c.scope, &ids)
        }
        Command::UpdateProfile(c) => profiles(state, &c.scope, &[&c.profile.id]),
        Command::DeleteProfile(c) => profiles(state, &c.scope, &[&c.id]),
        Command::AssignSet(c) => declared_object(state, &c.object),

        // Each inner command comes here by itself.
        Command::ApplyPlan(_) | Command::CreateForSet(_) => None,

        // The handlers name the providers of each record.
        Command::CreateProvider(_)
        | Command::RenameProvider(_)
        | Command::DeleteProvider(_)
        | Command::RevokeProvider(_)
        | Command::CreateConnector(_)
        | Command::Connect(_)
        | Command::DeleteConnection(_)
        | Command::DropFailedLogin(_)
        | Command::SetUserKey(_)
        | Command::CreateSandbox(_)
        | Command::DeleteSandbox(_)
        | Command::ExpireSandboxes(_)
        | Command::AttachProvider(_)
        | Command::DetachProvider(_)
        | Command::SetAttachment(_)
        | Command::RevokeSandboxTokens(_)
        | Command::RecordRenewal(_)
        | Command::RecordAccess(_)
        | Command::RecordTokenRead(_)
        | Command::RecordLateRead(_)
        | Command::RecordClientReads(_) => None,

        // The records contain the id of a credential, and so that of its provider.
        Command::ConfigureRefresh(_)
        | Command::ReplaceMaterial(_)
        | Command::ReplaceGrant(_)
        | Command::AmendRefresh(_)
        | Command::RotateCredential(_)
        | Command::DeleteRefresh(_)
        | Command::RevokeRefresh(_)
        | Command::RevokeValue(_)
        | Command::MintEarly(_)
        | Command::ReportKey(_)
        | Command::CommitMint(_)
        | Command::FailMint(_)
        | Command::ExpireTicket(_)
        | Command::AbandonTicket(_)
        | Command::ClaimRevocation(_)
        | Command::RenewRevocation(_)
        | Command::SettleRevocation(_) => None,

        // These write no record of a change.
        Command::GrantTicket(_)
        | Command::PassCredential(_)
        | Command::MintOnDemand(_)
        | Command::DropExpiredTokens(_)
        | Command::RescheduleConnections(_)
        | Command::AdvanceLogin(_)
        | Command::UseAssertion(_)
        | Command::ClaimIdempotencyKey(_)
        | Command::SettleIdempotencyKey(_)
        | Command::AssignShards(_)
        | Command::SetServers(_)
        | Command::Reseal(_)
        | Command::RecordDeniedCalls(_)
        | Command::NoteClockJump(_) => None,

        // These concern the cluster, a person or a webhook.
        Command::Bootstrap(_)
        | Command::RegisterReplica(_)
        | Command::AdmitReplica(_)
        | Command::DrainReplica(_)
        | Command::RemoveReplica(_)
        | Command::ChooseVoters(_)
        | Command::ChangeSettings(_)
        | Command::RaiseFeatureLevel(_)
        | Command::CorrectClock(_)
        | Command::CreateJoinToken(_)
        | Command::AddClusterCa(_)
        | Command::ReplaceClusterCa(_)
        | Command::AdvanceClusterCa(_)
        | Command::AddSigningKey(_)
        | Command::AddDataKey(_)
        | Command::RewrapDataKeys(_)
        | Command::ChangeIssuer(_)
        | Command::AddPerson(_)
        | Command::UpdatePerson(_)
        | Command::RemovePerson(_)
        | Command::ChangeCustody(_)
        | Command::RecordBackup(_)
        | Command::CreateWebhook(_)
        | Command::UpdateWebhook(_)
        | Command::DeleteWebhook(_)
        | Command::SettleDeliveries(_)
        | Command::AnnounceEnds(_) => None,
        #[cfg(feature = "next-version")]
        Command::SetNext(_) => None,
    }
}

fn provider(state: &State, id: ProviderId) -> Option<Involved> {
    Some(Involved::from_provider(state.providers.get(&id)?))
}

fn route(state: &State, workspace: &Workspace, name: &Name) -> Involved {
    let mut involved = Involved::in_workspace(workspace.clone());
    if let Some(stored) = state.routes.get(&(workspace.clone(), name.clone())) {
        involved.add(state, stored.provider);
    }
    involved
}

fn client(state: &State, workspace: &Workspace, config: &ClientConfig) -> Involved {
    let mut involved = Involved::in_workspace(workspace.clone());
    for provider in config.named_providers() {
        involved.add(state, provider);
    }
    involved.add_selection(state, config.selector());
    involved
}

fn stored_client(state: &State, id: ClientId) -> Option<Involved> {
    let stored = state.clients.get(&id)?;
    Some(client(state, &stored.workspace, &stored.config))
}

/// `None` for profiles of the platform, because a record has only one workspace.
fn profiles(state: &State, scope: &Scope, ids: &[&ProfileId]) -> Option<Involved> {
    let Scope::Workspace(workspace) = scope else {
        return None;
    };
    let mut involved = Involved::in_workspace(workspace.clone());
    involved.add_matching(state, |provider| {
        ids.iter().any(|id| id.as_str() == provider.kind.as_str())
    });
    Some(involved)
}

/// The providers that concern an object which files for `evermint apply` can declare.
fn declared_object(state: &State, object: &Key) -> Option<Involved> {
    match object {
        Key::Provider(id) => provider(state, *id),
        Key::Profile(scope, id) => profiles(state, scope, &[id]),
        Key::Route(workspace, name) => Some(route(state, workspace, name)),
        Key::Client(id) => stored_client(state, *id),
        Key::Sandbox(id) => {
            let sandbox = state.sandboxes.get(id)?;
            Some(Involved::from_sandbox(state, sandbox, &sandbox.providers))
        }
        _ => None,
    }
}

impl Involved {
    fn add(&mut self, state: &State, id: ProviderId) {
        if let Some(provider) = state.providers.get(&id)
            && self.providers.iter().all(|(known, _)| *known != id)
        {
            self.providers.push((id, provider.name.clone()));
        }
    }

    fn add_selection(&mut self, state: &State, selection: &Labels) {
        if !selection.is_empty() && !self.selections.contains(selection) {
            self.selections.push(selection.clone());
            self.add_matching(state, |provider| has_all(&provider.labels, selection));
        }
    }

    fn add_matching(&mut self, state: &State, matches: impl Fn(&Provider) -> bool) {
        let workspace = self.workspace.clone();
        let matching = state
            .named_providers()
            .filter(|provider| provider.workspace == workspace && matches(provider));
        for provider in matching.take(MATCHES_MAX) {
            self.add(state, provider.id);
        }
    }
}
