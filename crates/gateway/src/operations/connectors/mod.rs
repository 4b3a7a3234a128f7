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

use evermint_core::command::Kind;
use evermint_core::connector::Connector;
use evermint_core::id::{Name, ProviderId, Workspace};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use super::{Operations, RETRY_EVERY};
use crate::auth::caller::{Call, Caller, Permit};
use crate::auth::roles::Role;
use crate::error::{self, Error};

/// How long one call deletes the connections of a connector.
const DELETE_TIME: Duration = Duration::from_secs(10);

/// The number of connections that it deletes at the same time.
const DELETE_BATCH: usize = 64;

impl Operations {
    /// Deletes connections for [`DELETE_TIME`] at most, as fast as the issuer takes their
    /// revocations.
    pub(crate) async fn delete_connections(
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

    pub(crate) async fn find_connector(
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
    pub(crate) async fn permitted_connector(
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

pub(crate) fn connector_named(
    state: &State,
    workspace: &Workspace,
    name: &Name,
) -> Option<Arc<Provider>> {
    let found = state.provider_named(workspace, name);
    found.filter(|found| found.is_connector()).cloned()
}

pub(crate) fn settings_of(connector: &Provider) -> Result<&Connector, Error> {
    let settings = connector.connector.as_deref();
    settings.ok_or_else(|| error::not_found(Kind::Connector, &connector.name))
}

/// Whether an unexpired sandbox, a route or a client refers to this provider.
pub(crate) fn is_used(state: &State, id: ProviderId) -> bool {
    let mut named = state
        .clients
        .values()
        .flat_map(|c| c.config.named_providers());
    state.sandboxes_with(id).any(|s| !s.is_suspended)
        || state.routes.values().any(|route| route.provider == id)
        || named.any(|provider| provider == id)
}
