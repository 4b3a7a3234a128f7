//! Stores inference routes. A route tells agents which provider and
//! model serve a sandbox's calls to a host such as `inference.local`.
//!
//! A route also shows which server its credential belongs to, so changing one can change the hosts
//! that may receive that credential. `Moves` collects those effects, which are committed together
//! with the route.

use std::sync::Arc;

use evermint_core::command::Kind;
use evermint_core::destinations::{Draft, Supplied};
use evermint_core::id::Workspace;
use evermint_core::provider::Route;
use evermint_proto::v1;
use tokio::time::Instant;

use super::commit::{MINT_WAIT, pause_before_retry};
use super::destinations::Moves;
use super::plan::own_issuer::note_for_route;
use super::route_plan::{NewRoute, set_route_command};
use super::{Operations, Written};
use crate::auth::caller::{Call, Permit};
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

impl Operations {
    pub(crate) async fn store_route(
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

        let result = StoredRoute {
            route: self.state().routes.get(&key).cloned(),
            problem: planned.problem,
            replaced,
            warnings: [planned.warnings, moves.warnings].concat(),
            stopped_routes: moves.stopped_routes,
            is_doubtful: planned.is_doubtful,
            destinations: moves.destinations,
        };
        Ok(self.written(result, position))
    }

    /// Runs `attempt`, and runs it again on a newer state whenever it conflicts with another change
    /// of the provider.
    pub(crate) async fn until_committed<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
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
}
