//! Registers a connector's client again after its issuer has deleted it, as MCP issuers do with
//! dynamic clients.
//!
//! A *dynamic client* is an OAuth client that Evermint has registered at the issuer by itself (RFC
//! 7591). When a login link is created, and a connection has failed with `invalid_client`, the
//! issuer is asked whether the client is really gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::connector::UserId;
use evermint_core::mint::FailureKind;
use evermint_core::port::{NewClient, Registration};
use evermint_core::profile::login::setting;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use crate::auth::caller::{Call, Permit};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::commit::issuer::order;
use crate::operations::plan::change::{ConnectorChange, PlainValue, ProviderChange, SecretSource};

/// Maximum wait for the issuer to confirm that the client is gone.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of connections of other users that one link inspects.
const INSPECTED_CONNECTIONS_MAX: usize = 1_000;

impl Operations {
    /// Returns the connector, with a new client if the issuer has deleted the one that Evermint
    /// registered.
    pub(crate) async fn with_registered_client(
        &self,
        call: &Call,
        permit: &Permit,
        connector: Arc<Provider>,
        user: &UserId,
    ) -> Result<Arc<Provider>, Error> {
        if !is_client_refused(&self.state(), &connector, user) {
            return Ok(connector);
        }
        let Some(client) = self.register_again(call, &connector).await? else {
            return Ok(connector);
        };

        // The permit for the link is enough.
        let change = replacement(&connector, client);
        let stored = async {
            let planned = self.plan_without_roles(call, &connector, &change)?;
            self.commit(permit, planned.command).await
        };

        match stored.await {
            Ok(_) => {}
            // A concurrent link has stored its own registration first.
            Err(error) if error.reason == Reason::VersionMismatch => {
                self.replica.catch_up().await?;
            }
            Err(error) => return Err(error),
        }
        self.find_connector(&connector.workspace, &connector.name)
            .await
    }

    /// Registers a new client if the issuer confirms that the stored one is gone.
    async fn register_again(
        &self,
        call: &Call,
        connector: &Provider,
    ) -> Result<Option<NewClient>, Error> {
        let planned = self.stored_login_plan(call, connector, BTreeMap::new())?;
        let stored = |name| connector.config.get(name).cloned().unwrap_or_default();
        let registration = Registration {
            server: stored(setting::SERVER),
            issuer: stored(setting::ISSUER),
            redirect_uri: self.redirect_uri().unwrap_or_default(),
            scopes: planned.login.scopes.clone(),
        };

        let order = order(planned.login_refresh()?, Instant::now() + CHECK_TIMEOUT);
        self.ports
            .prober
            .replace_client(order, registration)
            .await
            .map_err(|problem| {
                let name = &connector.name;
                let message = format!(
                    "the issuer has deleted the client of connector {name}, and no new one can be \
                     registered: {problem}"
                );
                error::new(Reason::FailedPrecondition, message)
            })
    }
}

/// Whether a mint has failed because the issuer does not know the connector's dynamic client.
fn is_client_refused(state: &State, connector: &Provider, user: &UserId) -> bool {
    if !state.has_dynamic_client(connector.id) {
        return false;
    }

    let others = state
        .connections_of(connector.id, "")
        .take(INSPECTED_CONNECTIONS_MAX);
    state
        .connection(connector.id, user)
        .into_iter()
        .chain(others)
        .filter_map(|connection| state.sole_credential(connection))
        .filter(|credential| !state.has_former_client(credential))
        .flat_map(|credential| &credential.refresh)
        .any(|refresh| refresh.health().kind() == FailureKind::InvalidClient)
}

/// The change that gives a connector the newly registered client.
fn replacement(connector: &Provider, client: NewClient) -> ProviderChange {
    let mut change = ProviderChange {
        expected_version: Some(connector.version),
        config: BTreeMap::from([("client_id".to_owned(), client.id)]),
        connector: Some(ConnectorChange {
            is_registration: true,
            ..ConnectorChange::default()
        }),
        skip_check: true,
        ..ProviderChange::default()
    };

    if let Some((method, secret)) = client.authentication {
        change.config.insert("client_auth".to_owned(), method);
        change.credentials.insert(
            "client_secret".to_owned(),
            PlainValue {
                secret: SecretSource::Given(secret),
                expires_at: None,
            },
        );
    } else {
        change.delete_config.push("client_auth".to_owned());
        change.delete_credentials.push("client_secret".to_owned());
    }
    change
}
