//! The gRPC service `evermint.v1.Connectors`: connectors, the links with which their users log in,
//! and the resulting connections.

mod connections;
mod decode;
mod encode;
mod logins;
pub(super) mod settings;

use std::sync::Arc;

use evermint_core::command::{Command, DeleteProvider, Kind};
use evermint_core::provider::limit;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_proto::v1;

use super::{named, page};
use crate::auth::caller::{Call, Caller};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::commit::{Probe, Verification, Wait};
use crate::operations::connectors::connections::require_logins;
use crate::operations::connectors::links::LinkRequest;
use crate::operations::connectors::{connector_named, is_used, settings_of};
use crate::operations::login::address::{web_address, without_query};
use crate::operations::objects::missing;
use crate::operations::page::by_age;
use crate::operations::plan::change::{ProviderChange, Subject};
use crate::validate::RequestValidator;

impl Operations {
    pub(crate) async fn create_connector(
        &self,
        call: &Call,
        request: v1::CreateConnectorRequest,
    ) -> Result<v1::CreateConnectorResponse, Error> {
        let (subject, change) = settings::new_connector(request)?;
        let changed = self.change_connector(call, &subject, change).await?;
        Ok(v1::CreateConnectorResponse {
            connector: changed.connector,
            position: changed.position,
            warnings: changed.warnings,
        })
    }

    pub(crate) async fn get_connector(
        &self,
        call: &Call,
        request: v1::GetConnectorRequest,
    ) -> Result<v1::GetConnectorResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        call.require(Role::Reader, &workspace)?;
        let mut state = self.replica.read(request.consistent).await?;
        if connector_named(&state, &workspace, &name).is_none() {
            self.replica.try_catch_up().await;
            state = self.state();
        }
        let connector = connector_named(&state, &workspace, &name);
        let connector =
            connector.ok_or_else(|| missing(&state, Kind::Connector, &workspace, &name))?;
        Ok(v1::GetConnectorResponse {
            connector: self.connector_encoder(&state)(&connector),
            position: state.meta.position.0,
        })
    }

    pub(crate) async fn list_connectors(
        &self,
        call: &Call,
        request: v1::ListConnectorsRequest,
    ) -> Result<v1::ListConnectorsResponse, Error> {
        let token = &request.page_token;
        let size = request.page_size;
        let (workspace, page) =
            page::request(&request.workspace, request.all_workspaces, token, size)?;

        let state = self.state_to_list(call, workspace.as_ref())?;
        let connectors = state.connectors();
        let connectors = connectors.filter(|p| workspace.iter().all(|w| *w == p.workspace));
        let connectors = connectors.map(|p| ((p.created_at.0, p.id.0), Arc::clone(p)));
        let listed = by_age(connectors, page);

        let (connectors, next_page_token) =
            page::fill_by_age(listed, self.connector_encoder(&state));
        Ok(v1::ListConnectorsResponse {
            connectors,
            next_page_token,
        })
    }

    pub(crate) async fn update_connector(
        &self,
        call: &Call,
        request: v1::UpdateConnectorRequest,
    ) -> Result<v1::UpdateConnectorResponse, Error> {
        let (subject, change) = settings::update(request)?;
        self.change_connector(call, &subject, change).await
    }

    pub(crate) async fn delete_connector(
        &self,
        call: &Call,
        request: v1::DeleteConnectorRequest,
    ) -> Result<v1::DeleteConnectorResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let permit = call.require(Role::Maintainer, &workspace)?;
        let unfinished = |remaining, state: &State| v1::DeleteConnectorResponse {
            deleted: false,
            position: state.meta.position.0,
            remaining,
        };

        let state = self.replica.read(true).await?;
        let Some(connector) = connector_named(&state, &workspace, &name) else {
            return Ok(unfinished(0, &state));
        };
        let id = connector.id;

        // Leave the connections alone while the connector is in use. Its deletion is then refused
        // below, and the users would have lost their grants for nothing.
        if request.delete_connections && !is_used(&state, id) {
            drop(state);
            self.delete_connections(&permit, id, request.keep_grants)
                .await?;
            let state = self.state();
            let remaining = state.connection_count_of(id);
            if remaining > 0 {
                return Ok(unfinished(remaining, &state));
            }
        }

        let command = Command::DeleteProvider(DeleteProvider { id });
        let written = self.propose(&permit, command).await?;
        Ok(v1::DeleteConnectorResponse {
            deleted: written.result,
            position: written.position.0,
            remaining: 0,
        })
    }

    pub(crate) async fn create_link(
        &self,
        call: &Call,
        request: v1::CreateLinkRequest,
    ) -> Result<v1::CreateLinkResponse, Error> {
        let mut fields = RequestValidator::default();
        decode::check_scopes(&mut fields, "scopes", &request.scopes);
        fields.map("config", &request.config, limit::CONFIG);
        let link = LinkRequest {
            return_to: decode::return_to(&mut fields, &request.return_to, web_address),
            ttl: decode::ttl(&mut fields, request.ttl_ms),
            scopes: request.scopes,
            settings: request.config,
            shows_page: request.show_page,
        };
        let (named, user) = decode::user(
            fields,
            &request.workspace,
            &request.connector,
            &request.user,
        )?;

        // Check the caller first. Then catch up and read the connector again, because a return
        // address may have been removed a moment ago.
        self.permitted_connector(call, &named, Role::Editor).await?;
        self.replica.catch_up().await?;
        let (permit, connector) = self.permitted_connector(call, &named, Role::Editor).await?;
        require_logins(&connector)?;
        let connector =
            Box::pin(self.with_registered_client(call, &permit, connector, &user)).await?;

        let mut pending = self.pending_user_login(call, &connector, user, &link)?;

        // The return address has to be one that the connector lists. If it lists none yet, an
        // operator's link adds the first one, but a client's link cannot.
        let listed = &settings_of(&connector)?.return_to;
        let is_operator = !matches!(call.caller, Caller::Client(_));
        let mut is_added = false;
        pending.return_to = match (link.return_to, listed.as_slice()) {
            (None, []) => None,
            (None, [only]) => Some(only.clone()),
            (Some(url), _) if listed.contains(&without_query(&url)) => Some(url.into()),
            (Some(url), []) if is_operator => {
                self.add_first_address(call, &connector, &url).await?;
                is_added = true;
                Some(url.into())
            }
            (_, listed) => {
                let problem = format!(
                    "must be one of the connector's addresses [{}]; {} adds one",
                    listed.join(", "),
                    suggest!("connector update {} --return-to URL", connector.name)
                        .in_workspace(&connector.workspace)
                );
                return Err(error::invalid_field("return_to", &problem));
            }
        };
        let link = self
            .store_link(&permit, &connector, &pending, link.ttl)
            .await?;
        Ok(v1::CreateLinkResponse {
            url: link.url,
            expires_at_ms: link.expires_at.0,
            return_to: link.return_to.unwrap_or_default(),
            return_to_added: is_added,
            position: link.position.0,
        })
    }

    pub(crate) async fn confirm_link(
        self: &Arc<Self>,
        call: &Call,
        request: v1::ConfirmLinkRequest,
    ) -> Result<v1::ConfirmLinkResponse, Error> {
        let (connector, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;
        let (operations, call) = (Arc::clone(self), call.clone());
        let written = logins::uninterrupted(async move {
            let confirmed = operations.connect_user(&call, &connector, user, &request.confirmation);
            confirmed.await
        });
        let written = written.await?;
        let (connection, pending) = written.result;

        Ok(v1::ConfirmLinkResponse {
            connection: connection.and_then(|c| self.connection(&written.state, &c)),
            position: written.position.0,
            pending,
        })
    }

    async fn change_connector(
        &self,
        call: &Call,
        subject: &Subject,
        change: ProviderChange,
    ) -> Result<v1::UpdateConnectorResponse, Error> {
        let verification = Verification::new(Probe::Never, Wait::Always);
        let written = self.change(call, subject, change, verification).await?;
        let stored = written.state.providers.get(&written.result.provider.id);

        Ok(v1::UpdateConnectorResponse {
            connector: stored.and_then(|stored| self.connector_encoder(&written.state)(stored)),
            position: written.position.0,
            pending: written.result.is_pending,
            warnings: written.result.changes.warnings,
        })
    }
}
