//! Operations on connectors.
//!
//! A connector holds the OAuth client of an app at one service. Each user of the app who logs in
//! gets a connection, which holds that user's grant. `connections` reads and imports them, `links`
//! has their logins, `demand` their mints and `disconnect` their deletion. `user_keys` has the
//! connections that are a user's own API key.

pub(crate) mod connections;
pub(crate) mod demand;
mod disconnect;
pub(crate) mod links;
mod registration;
pub(crate) mod tenants;
pub(crate) mod user_keys;

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, DeleteProvider, Kind};
use evermint_core::connector::Connector;
use evermint_core::id::{Name, ProviderId, Workspace};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use super::page::{List, PageRequest, by_age};
use super::{Operations, RETRY_EVERY, Written};
use crate::auth::caller::{Call, Caller, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};

/// How long one call deletes the connections of a connector.
const DELETE_TIME: Duration = Duration::from_secs(10);

/// The number of connections that it deletes at the same time.
const DELETE_BATCH: usize = 64;

/// What the deletion of a connector does about its users' connections.
#[derive(Clone, Copy)]
pub(crate) enum ConnectionPolicy {
    /// The deletion is refused if there are any.
    Refuse,
    /// They are deleted first.
    Delete { keeps_grants: bool },
}

impl Operations {
    /// Deletes a connector. The result is whether it did, and the number of connections that
    /// remain.
    pub(crate) async fn delete_connector(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        connections: ConnectionPolicy,
    ) -> Result<Written<(bool, usize)>, Error> {
        let permit = call.require(Role::Maintainer, workspace)?;
        let unfinished = |remaining, state: Arc<State>| Written {
            result: (false, remaining),
            position: state.meta.position,
            state,
        };

        let state = self.replica.read(true).await?;
        let Some(connector) = connector_named(&state, workspace, name) else {
            return Ok(unfinished(0, state));
        };
        let id = connector.id;

        // Leave the connections alone while the connector is in use. Its deletion is then refused
        // below, and the users would have lost their grants for nothing.
        if let ConnectionPolicy::Delete { keeps_grants } = connections
            && !is_used(&state, id)
        {
            drop(state);
            self.delete_connections(&permit, id, keeps_grants).await?;
            let state = self.state();
            let remaining = state.connection_count_of(id) as usize;
            if remaining > 0 {
                return Ok(unfinished(remaining, state));
            }
        }

        let command = Command::DeleteProvider(DeleteProvider { id });
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|is_deleted, _| (is_deleted, 0)))
    }

    /// Deletes connections for [`DELETE_TIME`] at most, as fast as the issuer takes their
    /// revocations.
    async fn delete_connections(
        &self,
        permit: &Permit,
        connector: ProviderId,
        keeps_grants: bool,
    ) -> Result<(), Error> {
        let until = Instant::now() + DELETE_TIME;
        while Instant::now() < until {
            let state = self.state();
            let batch = state.connections_of(connector, "").take(DELETE_BATCH);
            let deletions =
                batch.map(|connection| self.disconnect(permit, &state, connection, keeps_grants));
            let results = futures::future::join_all(deletions).await;
            if results.is_empty() {
                break;
            }
            match results.into_iter().find_map(Result::err) {
                // Too many revocations are running. Wait for some of them to finish.
                Some(full) if full.reason == Reason::TooMany => {
                    tokio::time::sleep(RETRY_EVERY).await
                }
                Some(error) => return Err(error),
                None => {}
            }
        }
        Ok(())
    }

    pub(crate) async fn get_connector(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        consistent: bool,
    ) -> Result<(Arc<State>, Arc<Provider>), Error> {
        call.require(Role::Reader, workspace)?;
        let mut state = self.replica.read(consistent).await?;
        if connector_named(&state, workspace, name).is_none() {
            self.replica.try_catch_up().await;
            state = self.state();
        }
        let connector = connector_named(&state, workspace, name);

        Ok((
            state,
            connector.ok_or_else(|| {
                super::objects::missing(&self.state(), Kind::Connector, workspace, name)
            })?,
        ))
    }

    /// Lists the connectors of one workspace, or with `None` of all.
    pub(crate) fn list_connectors(
        &self,
        call: &Call,
        workspace: Option<&Workspace>,
        page: PageRequest,
    ) -> Result<List<Provider>, Error> {
        let target = workspace.map_or(RoleTarget::Everywhere, RoleTarget::from);
        call.require(Role::Reader, target)?;
        let state = self.state();
        let connectors = state.connectors();
        let connectors = connectors.filter(|p| workspace.is_none_or(|w| *w == p.workspace));
        let connectors = connectors.map(|p| ((p.created_at.0, p.id.0), Arc::clone(p)));
        let (items, next) = by_age(connectors, page);
        Ok(List { items, next, state })
    }

    pub(super) async fn find_connector(
        &self,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<Arc<Provider>, Error> {
        let look_up = |state: &State| connector_named(state, workspace, name);
        let found = self.replica.find(look_up).await?;
        found
            .ok_or_else(|| super::objects::missing(&self.state(), Kind::Connector, workspace, name))
    }

    /// Finds a connector for its client or backend, or for an operator with `role`.
    async fn permitted_connector(
        &self,
        call: &Call,
        named: &ConnectorName,
        role: Role,
    ) -> Result<(Permit, Arc<Provider>), Error> {
        let Caller::Client(client) = &call.caller else {
            let default = Workspace::default_workspace();
            let workspace = named.workspace.as_ref().unwrap_or(&default);
            let permit = call.require(role, workspace)?;
            return Ok((permit, self.find_connector(workspace, &named.name).await?));
        };

        let state = self.state();
        let connector = connector_named(&state, &client.workspace, &named.name)
            .filter(|connector| named.workspace.iter().all(|w| *w == connector.workspace));
        // The client may have changed since its login.
        let current = state.clients.get(&client.id);

        match connector.zip(current) {
            Some((connector, client))
                if client.config.named_providers().any(|id| id == connector.id) =>
            {
                Ok((call.permit_own()?, connector))
            }
            // One message for both cases, so that a client cannot learn which connectors exist.
            Some(_) | None => Err(error::new(
                Reason::PermissionDenied,
                format!(
                    "connector {} does not exist, or this client may not manage its connections; \
                     check the name, the workspace and the client's connectors",
                    named.name
                ),
            )),
        }
    }
}

/// The connector that a request names. Without a workspace, it is that of the calling client, or
/// the default one.
pub(crate) struct ConnectorName {
    pub(crate) workspace: Option<Workspace>,
    pub(crate) name: Name,
}

fn connector_named(state: &State, workspace: &Workspace, name: &Name) -> Option<Arc<Provider>> {
    let found = state.provider_named(workspace, name);
    found.filter(|found| found.is_connector()).cloned()
}

fn settings_of(connector: &Provider) -> Result<&Connector, Error> {
    let settings = connector.connector.as_deref();
    settings.ok_or_else(|| error::not_found(Kind::Connector, &connector.name))
}

/// Whether an unexpired sandbox, a route or a client refers to this provider.
fn is_used(state: &State, id: ProviderId) -> bool {
    let mut named = state
        .clients
        .values()
        .flat_map(|c| c.config.named_providers());
    state
        .sandboxes
        .values()
        .any(|s| !s.is_suspended && s.providers.contains(&id))
        || state.routes.values().any(|route| route.provider == id)
        || named.any(|provider| provider == id)
}
