//! Quotas of workspaces. They are checked against this replica's state before a command is
//! proposed, so concurrent creations can exceed a quota by their number.

use std::sync::Arc;

use evermint_core::client::limit;
use evermint_core::command::{Command, ConfigureRefresh, CreateProvider};
use evermint_core::id::{ProviderId, Workspace};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_proto::reason::Reason;

use crate::error::{self, Error};
use crate::limits::bounds::Bounds;

/// Checks that the workspace has room for the objects that a command adds.
///
/// # Errors
/// `RESOURCE_EXHAUSTED`.
pub(crate) fn check(bounds: &Bounds, state: &State, command: &Command) -> Result<(), Error> {
    let credentials_fit = |workspace: &Workspace, new: usize| {
        let all = state.credentials.len() - state.connection_count();
        let count = || {
            providers_in(state, workspace)
                .map(|p| p.credentials.len())
                .sum()
        };
        check_quota("credentials", new, bounds.credentials, all, count)
    };
    let refresh_fits = |c: &ConfigureRefresh| match state.providers.get(&c.credential.provider) {
        Some(provider) if !provider.credentials.contains(&c.credential.key) => {
            credentials_fit(&provider.workspace, 1)
        }
        Some(_) | None => Ok(()),
    };
    let provider_fits = |c: &CreateProvider| {
        let all = state.providers.len() - state.connection_count();
        let count = || providers_in(state, &c.workspace).count();
        check_quota("providers", 1, bounds.providers, all, count)?;
        credentials_fit(&c.workspace, c.credentials.len() + c.refreshes.len())
    };
    let users_fit = |connector: ProviderId, new: usize| {
        let workspace = state.providers.get(&connector).map(|p| &p.workspace);
        let count = || {
            let in_workspace = state.connection_verdicts().filter(|(connector, ..)| {
                state.providers.get(connector).map(|p| &p.workspace) == workspace
            });
            in_workspace.map(|(.., count)| count as usize).sum()
        };
        check_quota("users", new, bounds.users, state.connection_count(), count)
    };

    match command {
        Command::ApplyPlan(c) => c.steps().try_for_each(|step| check(bounds, state, step)),
        Command::CreateProvider(c) => provider_fits(c),
        Command::CreateConnector(c) => provider_fits(&c.provider),
        Command::Connect(c) => users_fit(c.connector, c.is_new.into()),
        Command::SetUserKey(c) => users_fit(c.connector, c.is_new.into()),
        Command::ImportConnections(c) => {
            let users = c.grants.iter().map(|grant| &grant.user);
            let new = users.filter(|user| state.connection(c.connector, user).is_none());
            users_fit(c.connector, new.count())
        }
        Command::UpdateProvider(c) => {
            let Some(provider) = state.providers.get(&c.id) else {
                return Ok(());
            };
            let set = c.credentials.iter().filter(|(_, value)| value.is_some());
            let new = set.filter(|(key, _)| !provider.credentials.contains(key));
            credentials_fit(&provider.workspace, new.count())
        }
        Command::ConfigureRefresh(c) => refresh_fits(c),
        Command::ReplaceGrant(c) => refresh_fits(&c.configure),
        Command::SetRoute(c) => {
            let all = &state.routes;
            let is_new = !all.contains_key(&(c.workspace.clone(), c.name.clone()));
            let count = || all.keys().filter(|(w, _)| *w == c.workspace).count();
            check_quota("routes", is_new.into(), bounds.routes, all.len(), count)
        }
        Command::CreateSandbox(c) => {
            let all = &state.sandboxes;
            let count = || state.running_sandbox_count(&c.workspace);
            check_quota("sandboxes", 1, bounds.sandboxes, all.len(), count)
        }
        Command::ImportProfiles(c) => {
            let all = &state.profiles;
            let keys = c.profiles.iter().map(|p| (c.scope.clone(), p.id.clone()));
            let new = keys.filter(|key| !all.contains_key(key)).count();
            let count = || all.keys().filter(|(s, _)| *s == c.scope).count();
            check_quota("profiles", new, bounds.profiles, all.len(), count)
        }
        _ => Ok(()),
    }
}

/// How many more providers, routes, sandboxes and clients a workspace may hold.
pub(crate) fn free(
    bounds: &Bounds,
    state: &State,
    workspace: &Workspace,
) -> [(&'static str, usize); 4] {
    let routes = state.routes.keys().filter(|(w, _)| w == workspace);
    let sandboxes = state.running_sandbox_count(workspace);
    let clients = state.clients.values().filter(|c| c.workspace == *workspace);
    [
        (
            "provider",
            bounds.providers,
            providers_in(state, workspace).count(),
        ),
        ("route", bounds.routes, routes.count()),
        ("sandbox", bounds.sandboxes, sandboxes),
        ("client", limit::CLIENTS, clients.count()),
    ]
    .map(|(kind, max, count)| (kind, max.saturating_sub(count)))
}

fn providers_in<'a>(
    state: &'a State,
    workspace: &'a Workspace,
) -> impl Iterator<Item = &'a Arc<Provider>> {
    let providers = state.named_providers();
    providers.filter(move |p| p.workspace == *workspace)
}

/// Checks that `new` more objects fit into a workspace's quota of `max`.
///
/// `all` is the number of such objects in all workspaces, which is cheap to get. Only if that
/// exceeds the quota does `count` scan for those of the workspace.
fn check_quota(
    what: &'static str,
    new: usize,
    max: usize,
    all: usize,
    count: impl FnOnce() -> usize,
) -> Result<(), Error> {
    if new == 0 || all + new <= max || count() + new <= max {
        return Ok(());
    }
    let message =
        format!("the workspace may hold {max} {what}; delete some, or have limit_{what} raised");
    Err(error::new(Reason::WorkspaceFull, message))
}
