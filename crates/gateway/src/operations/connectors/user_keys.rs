//! Stores the API keys that users bring themselves, and keeps them at their server.
//!
//! The server of such a connector follows from its profile and its settings alone, because the state
//! machine refuses a route with a URL of its own. While the connector has connections, neither of
//! the two may change where a key goes.

use evermint_core::command::{Answer, ApplyPlan, Command, Refusal, SetUserKey, UpdateConnector};
use evermint_core::connector::UserId;
use evermint_core::destinations::{Destinations, ProviderDestinations, Refreshes, server_setting};
use evermint_core::id::{CredentialId, ProviderId};
use evermint_core::profile::binding::Binding;
use evermint_core::profile::catalog::{Catalog, CatalogEntry};
use evermint_core::profile::{Profile, Scope};
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_proto::reason::Reason;
use evermint_seal::Context;
use uuid::Uuid;

use super::connections::credential_of;
use crate::auth::caller::Permit;
use crate::error::{self, Error};
use crate::operations::Operations;

/// How often a command is proposed while other calls change what it is based on.
pub(crate) const ATTEMPTS_MAX: usize = 8;

impl Operations {
    pub(crate) fn set_key_command(
        &self,
        connector: &Provider,
        user: &UserId,
        key: &Secret,
    ) -> Result<Command, Error> {
        let state = self.state();
        let known = state.connection(connector.id, user).map(|known| known.id);
        let credential = CredentialId {
            provider: known.unwrap_or_else(|| ProviderId(Uuid::new_v4().as_u128())),
            key: credential_of(&state, connector)?.id.key.clone(),
        };
        Ok(Command::SetUserKey(SetUserKey {
            connector: connector.id,
            user: user.clone(),
            id: credential.provider,
            is_new: known.is_none(),
            key: self.seal(&Context::value(&credential, &credential.key), key)?,
        }))
    }

    /// Whether a command stores a profile, or the settings of a connector for users' keys.
    pub(in crate::operations) fn may_move_user_keys(command: &Command) -> bool {
        let is_for_keys = |update: &&UpdateConnector| update.connector.user_key.is_some();
        !stored_profiles(command).is_empty() || connector_updates(command).iter().any(is_for_keys)
    }

    /// Proposes a command, and fails if it would move the keys of a connector's users.
    ///
    /// The state machine cannot check that, because it does not know the built-in profiles. It
    /// refuses the command if this check is outdated, for example because a first key came between.
    pub(in crate::operations) async fn propose_unless_user_keys_move(
        &self,
        permit: &Permit,
        command: Command,
    ) -> Result<Answer, Error> {
        let mut state = self.replica.read(true).await?;
        let mut attempts = 1;
        loop {
            check_keys_stay(&state, self.catalog(), &command)?;

            let checked = state.meta.position;
            let plan = ApplyPlan {
                edits: vec![command.clone()],
                // A copy has positions of its own. What it records is checked again.
                user_keys_checked: (!self.is_copy()).then_some(checked),
                ..ApplyPlan::default()
            };
            let answer = self
                .ports
                .proposer
                .propose_for(Some(permit.origin()), Command::ApplyPlan(Box::new(plan)))
                .await?;
            if !matches!(answer.outcome, Err(Refusal::VersionMismatch { .. }))
                || attempts == ATTEMPTS_MAX
            {
                return Ok(answer);
            }

            state = self.replica.read(true).await?;
            if state.key_connector_changed_after(checked).is_none() {
                return Ok(answer);
            }
            attempts += 1;
        }
    }
}

/// Refuses a command whose profiles or settings would move the keys of a connector's users.
fn check_keys_stay(state: &State, catalog: &Catalog, command: &Command) -> Result<(), Error> {
    let profiles = stored_profiles(command);
    let updates = connector_updates(command);
    for connector in state.connectors().filter(|c| c.takes_user_keys()) {
        let old = catalog.for_type(state, &connector.workspace, &connector.kind);
        let old = old.as_ref().map(CatalogEntry::profile);
        let before = (old, connector.as_ref());

        let mut changed = Provider::clone(connector);
        if let Some(update) = updates.iter().rfind(|update| update.id == connector.id) {
            changed.config.clone_from(&update.config);
            check_server_stays(state, catalog, [before, (old, &changed)])?;
        }
        for (scope, new) in &profiles {
            if would_describe(state, scope, new, connector) {
                check_server_stays(state, catalog, [before, (Some(*new), &changed)])?;
            }
        }
    }
    Ok(())
}

/// Refuses a change that sends stored keys of users to another place. `change` has the connector
/// with its profile, before and after.
pub(crate) fn check_server_stays(
    state: &State,
    catalog: &Catalog,
    change: [(Option<&Profile>, &Provider); 2],
) -> Result<(), Error> {
    let (_, connector) = change[0];
    if !connector.takes_user_keys() || state.connections_of(connector.id, "").next().is_none() {
        return Ok(());
    }

    // A route can be added later, so try a model for each API of both profiles.
    let apis = change
        .iter()
        .flat_map(|(profile, _)| *profile)
        .flat_map(|p| &p.inference);
    let patterns = apis.flat_map(|api| &api.models);
    let mut models = Vec::from_iter(patterns.map(|pattern| pattern.replace('*', "x")));
    models.push("model".to_owned());

    let [before, after] =
        change.map(|(profile, provider)| Server::new(state, catalog, profile, provider, &models));
    if before == after || after.completes(&before, connector) {
        return Ok(());
    }

    let name = &connector.name;
    let message = format!(
        "this would change where the API keys of the users of connector {name} are sent; create \
         another connector for the new server, and ask the users for their keys again, or first \
         disconnect the users that {} lists",
        suggest!("connector connections {}", name).in_workspace(&connector.workspace)
    );
    Err(error::new(Reason::FailedPrecondition, message))
}

/// Every place to which agents may send the keys of a connector.
#[derive(PartialEq)]
struct Server {
    /// Without the connector's routes, and with them.
    destinations: Vec<Destinations>,
    /// The base URL and its fallback for each model that a route could name.
    model_apis: Vec<Option<(String, String)>>,
}

impl Server {
    /// Whether the keys could reach no host `before`, and reach only the one in the setting
    /// `server.KEY` for which the users have entered them.
    fn completes(&self, before: &Self, connector: &Provider) -> bool {
        let key = connector.credentials.first();
        let url = key.and_then(|key| connector.config.get(&server_setting(key)));
        let Some(named) = url.and_then(|url| Binding::below(url)) else {
            return false;
        };

        let is_named = |url: &String| {
            url.is_empty() || Binding::below(url).is_some_and(|at| named.has_host_of(&at))
        };
        let mut endpoints = self.destinations.iter().flat_map(Destinations::all);
        let mut apis = self.model_apis.iter().flatten();
        before.destinations.iter().all(|old| old.all().is_empty())
            && endpoints.all(|at| named.has_host_of(&at))
            && apis.all(|(url, fallback)| is_named(url) && is_named(fallback))
    }

    pub(crate) fn new(
        state: &State,
        catalog: &Catalog,
        profile: Option<&Profile>,
        connector: &Provider,
        models: &[String],
    ) -> Self {
        let key = connector.credentials.first();
        let with_routes = |count: usize| {
            let routes = state.routes_of(connector).take(count);
            let all =
                ProviderDestinations::new(catalog, profile, connector, Refreshes::new(), routes);
            Some(all.for_key(key?))
        };
        let model_api = |model: &String| {
            let upstream = profile?.upstream(&connector.config, model, key).ok()?;
            Some((upstream.base_url, upstream.fallback_base_url))
        };
        Self {
            destinations: [0, usize::MAX]
                .into_iter()
                .filter_map(with_routes)
                .collect(),
            model_apis: models.iter().map(model_api).collect(),
        }
    }
}

/// The profiles that a command imports or replaces.
fn stored_profiles(command: &Command) -> Vec<(&Scope, &Profile)> {
    match command {
        Command::ImportProfiles(c) => c.profiles.iter().map(|new| (&c.scope, new)).collect(),
        Command::UpdateProfile(c) => vec![(&c.scope, &c.profile)],
        Command::CreateForSet(c) => stored_profiles(&c.command),
        Command::ApplyPlan(c) => c.steps().flat_map(stored_profiles).collect(),
        _ => Vec::new(),
    }
}

/// The changes of connectors' settings in a command.
fn connector_updates(command: &Command) -> Vec<&UpdateConnector> {
    match command {
        Command::UpdateConnector(c) => vec![c],
        Command::AmendConnector(c) => vec![&c.update],
        Command::ApplyPlan(c) => c.steps().flat_map(connector_updates).collect(),
        _ => Vec::new(),
    }
}

/// Whether `profile` is the connector's once it is stored in `scope`. A workspace's own profile
/// hides that of the platform.
pub(crate) fn would_describe(
    state: &State,
    scope: &Scope,
    profile: &Profile,
    connector: &Provider,
) -> bool {
    let is_visible = match scope {
        Scope::Workspace(workspace) => *workspace == connector.workspace,
        Scope::Platform => state
            .custom_profile(&connector.workspace, &profile.id)
            .is_none_or(|stored| stored.scope == Scope::Platform),
    };
    is_visible && profile.id.as_str() == connector.kind.as_str()
}
