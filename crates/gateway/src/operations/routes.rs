//! Sets, reads, resolves and deletes inference routes. A route tells agents which provider and
//! model serve a sandbox's calls to a host such as `inference.local`.
//!
//! A route also shows which server its credential belongs to, so changing one can change the hosts
//! that may receive that credential. `Moves` collects those effects, which are committed together
//! with the route.

use std::sync::Arc;

use evermint_core::bundle::RouteInput;
use evermint_core::command::{Command, DeleteRoute, Kind};
use evermint_core::destinations::{Draft, ProviderDestinations, Supplied};
use evermint_core::id::{CredentialKey, Name, Workspace};
use evermint_core::provider::{Provider, Route};
use evermint_core::state::State;
use evermint_proto::v1;
use tokio::time::Instant;

use super::commit::{MINT_WAIT, pause_before_retry};
use super::destinations::Moves;
use super::page::{List, PageRequest};
use super::plan::own_issuer::note_for_route;
use super::reads::readable::TokenName;
use super::route_plan::{NewRoute, set_route_command};
use super::{Operations, Written};
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::bundle::build;
use crate::error::{self, Error};

/// A route that was set.
pub(crate) struct StoredRoute {
    /// `None` if it was deleted meanwhile.
    pub(crate) route: Option<Arc<Route>>,
    /// Why calls cannot use it yet.
    pub(crate) problem: Option<String>,
    pub(crate) replaced: Option<Arc<Route>>,
    pub(crate) warnings: Vec<String>,
    pub(crate) stopped_routes: Vec<v1::RouteWarning>,
    pub(crate) is_doubtful: bool,
    pub(crate) destinations: Vec<v1::DestinationChange>,
}

/// The result of deleting a route.
pub(crate) struct DeletedRoute {
    pub(crate) existed: bool,
    pub(crate) destinations: Vec<v1::DestinationChange>,
}

impl Operations {
    pub(crate) async fn set_route(
        &self,
        call: &Call,
        workspace: Workspace,
        new: NewRoute,
    ) -> Result<Written<StoredRoute>, Error> {
        let permit = new.authorize(call, &workspace)?;

        // The checks must not miss a route to a model gateway that another replica has just stored.
        // For a route from a file of `evermint apply`, the caller has already caught up with the
        // leader.
        if !new.is_declared {
            self.replica.read(true).await?;
        }
        self.until_committed(|| self.try_set_route(&permit, &workspace, &new))
            .await
    }

    async fn try_set_route(
        &self,
        permit: &Permit,
        workspace: &Workspace,
        new: &NewRoute,
    ) -> Result<Written<StoredRoute>, Error> {
        let id = self.find_source(workspace, &new.provider).await?.id;
        let state = self.state();
        let missing = || error::not_found(Kind::Provider, &new.provider);
        let provider = state.providers.get(&id).ok_or_else(missing)?;
        let key = (workspace.clone(), new.name.clone());
        let replaced = state.routes.get(&key).cloned();

        let draft = Draft::in_state(&state, self.catalog(), provider);
        let supplied = Supplied {
            given: new.given.clone(),
            ..Supplied::default()
        };
        let planned = new.plan(&draft, &supplied, &self.ports.http_networks)?;
        let mut moves = Moves::default();
        let mut position = state.meta.position;
        if let Some(route) = planned.route {
            moves.remove_from_old_provider(&state, self.catalog(), replaced.as_deref(), Some(id));
            if planned.stays_stopped {
                moves.based_on.push((id, provider.touched));
                moves.warn_of_stopped_routes(&draft, &draft, &[new.name.clone()].into());
            } else {
                moves.change_route(provider, &draft, &new.name, Some(route.clone()));
                let profile = self.profile_of(provider);
                let note =
                    profile.and_then(|p| note_for_route(&state, p.profile(), provider, &route));
                moves.edits.extend(note);
            }
            position = self
                .commit_with(permit, &moves, set_route_command(route))
                .await?
                .position;
        } else {
            moves.warn_of_stopped_routes(&draft, &draft, &[new.name.clone()].into());
        }

        let state = self.state();
        let result = StoredRoute {
            route: state.routes.get(&key).cloned(),
            problem: planned.problem,
            replaced,
            warnings: [planned.warnings, moves.warnings].concat(),
            stopped_routes: moves.stopped_routes,
            is_doubtful: planned.is_doubtful,
            destinations: moves.destinations,
        };
        Ok(Written {
            result,
            position,
            state,
        })
    }

    /// Runs `attempt`, and runs it again on a newer state whenever it conflicts with another change
    /// of the provider.
    async fn until_committed<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let until = Instant::now() + MINT_WAIT;
        let mut conflicts = 0;
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(error) => pause_before_retry(error, conflicts, until).await?,
            }
            conflicts += 1;
            self.replica.read(true).await?;
        }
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

    /// Returns a route as sandboxes get it, with its live token. Without an upstream, its base URL
    /// is empty.
    pub(crate) async fn resolve_route(
        self: &Arc<Self>,
        call: &Call,
        workspace: Workspace,
        name: Name,
    ) -> Result<v1::ResolveRouteResponse, Error> {
        call.require(Role::Editor, &workspace)?;
        let (state, route) = self.route(call, workspace.clone(), name, true).await?;
        let input = RouteInput::collect(&state, &route);
        let input = input.ok_or_else(|| error::not_found(Kind::Route, &route.name))?;
        let credential = input.credential.as_ref();
        let lacking = || error::not_found(Kind::Credential, &input.provider.name);
        let key = &credential.ok_or_else(lacking)?.id.key;

        self.replica.prepare_read().await?;
        let token = self.token_for_check(call, &input.provider, key).await?;
        let upstream = ProviderDestinations::in_state(&state, self.catalog(), &input.provider)
            .upstream(&route)
            .unwrap_or_default();

        let mut credentials = Vec::new();
        for (_, key) in upstream.credential_headers.values() {
            credentials.push(v1::BundleCredential {
                provider: input.provider.name.to_string(),
                key: key.to_string(),
                token: Some(self.token_for_check(call, &input.provider, key).await?),
                ..v1::BundleCredential::default()
            });
        }

        let route = v1::ResolvedRoute {
            token: Some(token),
            ..build::resolved(&input, upstream, &self.ports.http_networks)
        };
        Ok(v1::ResolveRouteResponse {
            route: Some(route),
            credentials,
        })
    }

    /// Reads a live token for [`resolve_route`](Self::resolve_route), with a record in the audit
    /// trail.
    async fn token_for_check(
        self: &Arc<Self>,
        call: &Call,
        provider: &Provider,
        key: &CredentialKey,
    ) -> Result<v1::Token, Error> {
        let name = TokenName {
            workspace: Some(provider.workspace.clone()),
            provider: Some(provider.name.clone()),
            key: Some(key.clone()),
            user: None,
        };
        let live = Box::pin(self.live_token(call, &name)).await?;
        let values = live
            .values
            .iter()
            .filter_map(|(key, value)| Some((key.to_string(), value.expose_str()?.to_owned())));

        Ok(v1::Token {
            values: values.collect(),
            expires_at_ms: None,
            generation: live.generation.0,
        })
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

    pub(crate) async fn delete_route(
        &self,
        call: &Call,
        workspace: Workspace,
        name: Name,
    ) -> Result<Written<DeletedRoute>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;
        self.replica.read(true).await?;
        let key = (workspace, name);
        self.until_committed(|| self.try_delete_route(&permit, &key))
            .await
    }

    async fn try_delete_route(
        &self,
        permit: &Permit,
        key: &(Workspace, Name),
    ) -> Result<Written<DeletedRoute>, Error> {
        let state = self.state();
        let mut moves = Moves::default();
        let stored = state.routes.get(key).map(|route| &**route);
        moves.remove_from_old_provider(&state, self.catalog(), stored, None);

        let (workspace, name) = key.clone();
        let command = Command::DeleteRoute(DeleteRoute { workspace, name });
        let written = self.commit_with(permit, &moves, command).await?;
        Ok(written.map(|existed, _| DeletedRoute {
            existed,
            destinations: moves.destinations,
        }))
    }
}
