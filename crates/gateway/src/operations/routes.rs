//! Inference routes.

use std::sync::Arc;

use evermint_core::command::{Command, DeleteRoute, Kind, SetRoute};
use evermint_core::id::{CredentialKey, Name, Workspace};
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::provider::{Provider, Route};
use evermint_core::state::State;

use super::page::{List, PageRequest};
use super::{Operations, Written};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};

/// A route to set.
pub(crate) struct NewRoute {
    pub(crate) name: Name,
    pub(crate) provider: Name,
    /// `None` selects the credential that the profile uses for calls.
    pub(crate) credential: Option<CredentialKey>,
    pub(crate) model: String,
    /// Time limit of one call; 0 leaves it to the sandbox.
    pub(crate) timeout_secs: u64,
}

/// A route that was set.
pub(crate) struct StoredRoute {
    /// `None` if it was deleted meanwhile.
    pub(crate) route: Option<Arc<Route>>,
    /// Why calls cannot use it yet.
    pub(crate) problem: Option<String>,
}

impl Operations {
    pub(crate) async fn set_route(
        &self,
        call: &Call,
        workspace: Workspace,
        new: NewRoute,
    ) -> Result<Written<StoredRoute>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;
        let provider = self.find::<Provider>(&workspace, &new.provider).await?;
        let found = self.profile_of(&provider);
        let (mut credential, mut problem) = (new.credential, None);
        if let Some(profile) = found.as_ref().map(CatalogEntry::profile) {
            if credential.is_none() {
                match profile.credential_of_calls(&provider) {
                    // The provider's first credential need not be named.
                    Ok(key) => {
                        let key = key.filter(|key| provider.credentials.first() != Some(key));
                        credential = key.cloned();
                    }
                    Err(error) => problem = Some(error.to_string()),
                }
            }
            let upstream = profile.upstream(&provider.config, &new.model, credential.as_ref());
            if let Err(error) = upstream {
                problem = Some(error.to_string());
            }
        }
        let key = (workspace.clone(), new.name.clone());
        let command = Command::SetRoute(SetRoute {
            workspace,
            name: new.name,
            provider: provider.id,
            credential,
            model: new.model,
            timeout_secs: new.timeout_secs,
        });
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|_, state| StoredRoute {
            route: state.routes.get(&key).cloned(),
            problem,
        }))
    }

    pub(crate) async fn route(
        &self,
        call: &Call,
        workspace: Workspace,
        name: Name,
        consistent: bool,
    ) -> Result<(Arc<State>, Arc<Route>), Error> {
        call.require(Role::Reader, &workspace)?;
        let state = self.replica.read(consistent).await?;
        let key = (workspace, name);
        let route = state.routes.get(&key).cloned();
        let route = route.ok_or_else(|| error::not_found(Kind::Route, &key.1))?;
        Ok((state, route))
    }

    /// Lists the routes of a workspace by name.
    pub(crate) fn routes(
        &self,
        call: &Call,
        workspace: &Workspace,
        page: PageRequest<Name>,
    ) -> Result<List<Route, Name>, Error> {
        call.require(Role::Reader, workspace)?;
        let state = self.state();
        let routes = state.routes.values().filter(|r| r.workspace == *workspace);
        let rest = routes.filter(|r| page.after.as_ref().is_none_or(|after| r.name > *after));
        let (items, has_more) = page.take(rest.cloned());
        let next = items.last().map(|r| r.name.clone()).filter(|_| has_more);
        Ok(List { items, next, state })
    }

    /// Deletes a route. Returns whether it existed.
    pub(crate) async fn delete_route(
        &self,
        call: &Call,
        workspace: Workspace,
        name: Name,
    ) -> Result<Written<bool>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;
        let command = Command::DeleteRoute(DeleteRoute { workspace, name });
        self.propose(&permit, command).await
    }
}
