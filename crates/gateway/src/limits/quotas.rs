//! Quotas of workspaces. They are checked against this replica's state before a command is proposed,
//! so concurrent creations can exceed a quota by their number.

use std::sync::Arc;

use evermint_core::command::{
    Command, ConfigureRefresh, CreateProvider, CreateSandbox, ImportProfiles, SetRoute,
    UpdateProvider,
};
use evermint_core::id::Workspace;
use evermint_core::provider::Provider;
use evermint_core::state::State;

use crate::error::{self, Error};
use crate::limits::bounds::Bounds;

/// Checks that the workspace has room for the objects that a command adds.
///
/// # Errors
/// `RESOURCE_EXHAUSTED`.
pub(crate) fn check(bounds: &Bounds, state: &State, command: &Command) -> Result<(), Error> {
    match command {
        Command::CreateProvider(CreateProvider {
            workspace,
            credentials,
            refreshes,
            ..
        }) => {
            room(
                "providers",
                1,
                bounds.providers,
                state.providers.len(),
                || of(state, workspace).count(),
            )?;
            let new = credentials.len() + refreshes.len();
            credentials_fit(bounds, state, workspace, new)
        }
        Command::UpdateProvider(UpdateProvider {
            id, credentials, ..
        }) => {
            let Some(provider) = state.providers.get(id) else {
                return Ok(());
            };
            let new = credentials
                .iter()
                .filter(|(key, value)| value.is_some() && !provider.credentials.contains(key));
            credentials_fit(bounds, state, &provider.workspace, new.count())
        }
        Command::ConfigureRefresh(ConfigureRefresh { credential, .. }) => {
            match state.providers.get(&credential.provider) {
                Some(provider) if !provider.credentials.contains(&credential.key) => {
                    credentials_fit(bounds, state, &provider.workspace, 1)
                }
                Some(_) | None => Ok(()),
            }
        }
        Command::SetRoute(SetRoute {
            workspace, name, ..
        }) if !state
            .routes
            .contains_key(&(workspace.clone(), name.clone())) =>
        {
            room("routes", 1, bounds.routes, state.routes.len(), || {
                state.routes.keys().filter(|(w, _)| w == workspace).count()
            })
        }
        Command::CreateSandbox(CreateSandbox { workspace, .. }) => room(
            "sandboxes",
            1,
            bounds.sandboxes,
            state.sandboxes.len(),
            || {
                let sandboxes = state.sandboxes.values();
                sandboxes.filter(|s| s.workspace == *workspace).count()
            },
        ),
        Command::ImportProfiles(ImportProfiles { scope, profiles }) => {
            let new = profiles
                .iter()
                .filter(|p| !state.profiles.contains_key(&(scope.clone(), p.id.clone())));
            let all = state.profiles.len();
            room("profiles", new.count(), bounds.profiles, all, || {
                state.profiles.keys().filter(|(s, _)| s == scope).count()
            })
        }
        _ => Ok(()),
    }
}

fn of<'a>(state: &'a State, workspace: &'a Workspace) -> impl Iterator<Item = &'a Arc<Provider>> {
    let providers = state.providers.values();
    providers.filter(move |p| p.workspace == *workspace)
}

fn credentials_fit(
    bounds: &Bounds,
    state: &State,
    workspace: &Workspace,
    new: usize,
) -> Result<(), Error> {
    let all = state.credentials.len();
    room("credentials", new, bounds.credentials, all, || {
        of(state, workspace).map(|p| p.credentials.len()).sum()
    })
}

/// Checks one quota. The objects of the workspace are counted only if all workspaces together hold more
/// than the quota.
fn room(
    what: &'static str,
    new: usize,
    max: usize,
    all: usize,
    count: impl FnOnce() -> usize,
) -> Result<(), Error> {
    if new == 0 || all + new <= max || count() + new <= max {
        return Ok(());
    }
    Err(error::workspace_full(what, max))
}
