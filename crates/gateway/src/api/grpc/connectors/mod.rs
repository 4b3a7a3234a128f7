//! The gRPC service `evermint.v1.Connectors`: connectors, the links with which their users log in,
//! and the resulting connections.

mod decode;
mod encode;
mod logins;
pub(super) mod settings;

use std::sync::Arc;
use std::time::Duration;

use evermint_core::connector::BATCH_MAX;
use evermint_core::provider::{Provider, limit};
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_proto::v1::connectors_server::Connectors;
use evermint_proto::v1::rotate_credential_response::Outcome;
use tonic::{Request, Response, Status};

use super::{Services, named, page, split_request};
use crate::auth::caller::Call;
use crate::error::Error;
use crate::operations::commit::{Probe, Verification, Wait};
use crate::operations::connectors::ConnectionPolicy;
use crate::operations::connectors::links::LinkRequest;
use crate::operations::login::address::web_address;
use crate::operations::page::PageRequest;
use crate::operations::plan::change::{ProviderChange, Subject};
use crate::operations::refresh::refreshes::RotationOutcome;
use crate::validate::RequestValidator;

#[tonic::async_trait]
impl Connectors for Services {
    async fn create_connector(
        &self,
        request: Request<v1::CreateConnectorRequest>,
    ) -> Result<Response<v1::CreateConnectorResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (subject, change) = settings::new_connector(request)?;
        let v1::UpdateConnectorResponse {
            connector,
            position,
            warnings,
            ..
        } = self.change_connector(&call, &subject, change).await?;
        Ok(Response::new(v1::CreateConnectorResponse {
            connector,
            position,
            warnings,
        }))
    }

    async fn get_connector(
        &self,
        request: Request<v1::GetConnectorRequest>,
    ) -> Result<Response<v1::GetConnectorResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let found = self
            .operations
            .get_connector(&call, &workspace, &name, request.consistent);
        let (state, connector) = found.await?;
        Ok(Response::new(v1::GetConnectorResponse {
            connector: self.connectors(&state, &[connector]).pop(),
            position: state.meta.position.0,
        }))
    }

    async fn list_connectors(
        &self,
        request: Request<v1::ListConnectorsRequest>,
    ) -> Result<Response<v1::ListConnectorsResponse>, Status> {
        let (call, request) = split_request(request)?;
        let token = &request.page_token;
        let size = request.page_size;
        let (workspace, page) =
            page::request(&request.workspace, request.all_workspaces, token, size)?;
        let list = self
            .operations
            .list_connectors(&call, workspace.as_ref(), page)?;
        let (connectors, next_page_token) =
            page::fill_by_age(&list, self.connector_encoder(&list.state));
        Ok(Response::new(v1::ListConnectorsResponse {
            connectors,
            next_page_token,
        }))
    }

    async fn update_connector(
        &self,
        request: Request<v1::UpdateConnectorRequest>,
    ) -> Result<Response<v1::UpdateConnectorResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (subject, change) = settings::update(request)?;
        Ok(Response::new(
            self.change_connector(&call, &subject, change).await?,
        ))
    }

    async fn delete_connector(
        &self,
        request: Request<v1::DeleteConnectorRequest>,
    ) -> Result<Response<v1::DeleteConnectorResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let connections = if request.delete_connections {
            ConnectionPolicy::Delete {
                keeps_grants: request.keep_grants,
            }
        } else {
            ConnectionPolicy::Refuse
        };
        let written = self
            .operations
            .delete_connector(&call, &workspace, &name, connections);
        let written = written.await?;
        let (deleted, remaining) = written.result;

        Ok(Response::new(v1::DeleteConnectorResponse {
            deleted,
            position: written.position.0,
            remaining: remaining as u64,
        }))
    }

    async fn create_link(
        &self,
        request: Request<v1::CreateLinkRequest>,
    ) -> Result<Response<v1::CreateLinkResponse>, Status> {
        let (call, request) = split_request(request)?;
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
        let (connector, user) = decode::user(
            fields,
            &request.workspace,
            &request.connector,
            &request.user,
        )?;
        let created = self.operations.create_link(&call, &connector, user, link);
        let (link, return_to_added) = created.await?;

        Ok(Response::new(v1::CreateLinkResponse {
            url: link.url,
            expires_at_ms: link.expires_at.0,
            return_to: link.return_to.unwrap_or_default(),
            return_to_added,
            position: link.position.0,
        }))
    }

    async fn confirm_link(
        &self,
        request: Request<v1::ConfirmLinkRequest>,
    ) -> Result<Response<v1::ConfirmLinkResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (connector, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;
        let operations = Arc::clone(&self.operations);
        let written = logins::uninterrupted(async move {
            let confirmed = operations.confirm_link(&call, &connector, user, &request.confirmation);
            confirmed.await
        });
        let written = written.await?;
        let (connection, pending) = written.result;

        Ok(Response::new(v1::ConfirmLinkResponse {
            connection: connection.and_then(|c| self.connection(&written.state, &c)),
            position: written.position.0,
            pending,
        }))
    }

    async fn get_connection(
        &self,
        request: Request<v1::GetConnectionRequest>,
    ) -> Result<Response<v1::GetConnectionResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (connector, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;
        let found = self
            .operations
            .get_connection(&call, &connector, &user, request.consistent);
        let (state, connection) = found.await?;

        let mut encoded = self.connection(&state, &connection);
        if let Some(encoded) = encoded.as_mut().filter(|encoded| encoded.cause.is_empty())
            && let Some(credential) = state.credentials_of(&connection).next()
            && let Some(reason) = self.operations.why_waiting(credential).await
        {
            encoded.cause = format!("its mint waits, because {reason}");
        }
        Ok(Response::new(v1::GetConnectionResponse {
            connection: encoded,
            position: state.meta.position.0,
        }))
    }

    async fn list_connections(
        &self,
        request: Request<v1::ListConnectionsRequest>,
    ) -> Result<Response<v1::ListConnectionsResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let connector = decode::connector(&mut fields, &request.workspace, &request.connector);
        let after = decode::page_token(&mut fields, &request.page_token);
        let connector = fields.finish(|| connector)?;

        let now = self.operations.replica.now();
        let wanted = |state: &State, connection: &Provider| {
            !request.problems || encode::has_problem(state, connection, now)
        };
        let page = PageRequest::new(after, request.page_size);
        let prefix = &request.user_prefix;
        let list = self
            .operations
            .list_connections(&call, &connector, prefix, page, wanted);
        let list = list.await?;
        let (connections, last) = page::fill(&list.items, |c| self.connection(&list.state, c));
        let next = last
            .and_then(|connection| connection.user())
            .or(list.next.as_ref());

        Ok(Response::new(v1::ListConnectionsResponse {
            connections,
            next_page_token: encode::page_token(next),
            server_time_ms: list.state.date(now).0,
        }))
    }

    async fn set_user_key(
        &self,
        request: Request<v1::SetUserKeyRequest>,
    ) -> Result<Response<v1::SetUserKeyResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let key = decode::user_key(&mut fields, request.key);
        let (connector, user) = decode::user(
            fields,
            &request.workspace,
            &request.connector,
            &request.user,
        )?;
        let written = self
            .operations
            .set_user_key(&call, &connector, &user, &key)
            .await?;

        let connection = written.result.as_ref();
        Ok(Response::new(v1::SetUserKeyResponse {
            connection: connection.and_then(|c| self.connection(&written.state, c)),
            position: written.position.0,
        }))
    }

    async fn delete_connection(
        &self,
        request: Request<v1::DeleteConnectionRequest>,
    ) -> Result<Response<v1::DeleteConnectionResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (connector, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;
        let written = self
            .operations
            .delete_connection(&call, &connector, &user, request.keep_grant)
            .await?;

        Ok(Response::new(v1::DeleteConnectionResponse {
            deleted: written.result.is_deleted,
            position: written.position.0,
            revoking: written.result.is_revoking,
            cause: written.result.cause,
            user_key: written.result.is_user_key,
        }))
    }

    async fn rotate_connection(
        &self,
        request: Request<v1::RotateConnectionRequest>,
    ) -> Result<Response<v1::RotateConnectionResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (connector, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;
        let wait = Duration::from_millis(request.wait_ms);
        let written = self
            .operations
            .rotate_connection(&call, &connector, &user, wait)
            .await?;
        let (state, (outcome, credential)) = (&written.state, &written.result);
        let outcome = match outcome {
            RotationOutcome::Minted => Outcome::Minted,
            RotationOutcome::Failed => Outcome::Failed,
            RotationOutcome::Due => Outcome::Due,
        };
        let connection = state.providers.get(&credential.provider);

        Ok(Response::new(v1::RotateConnectionResponse {
            outcome: outcome.into(),
            connection: connection.and_then(|connection| self.connection(state, connection)),
            position: written.position.0,
        }))
    }

    async fn import_connections(
        &self,
        request: Request<v1::ImportConnectionsRequest>,
    ) -> Result<Response<v1::ImportConnectionsResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let connector = decode::connector(&mut fields, &request.workspace, &request.connector);
        let given = request.grants.len();
        fields.count("grants", given, BATCH_MAX);
        if given == 0 {
            fields.problem("grants", "must not be empty");
        }
        let grants = request.grants.into_iter().take(BATCH_MAX).enumerate();
        let grants = grants.filter_map(|(i, grant)| decode::grant(&mut fields, i, grant));
        let grants = grants.collect();
        let connector = fields.finish(|| connector)?;

        let imported = self
            .operations
            .import_connections(&call, &connector, grants);
        let (imported, position) = imported.await?;

        Ok(Response::new(v1::ImportConnectionsResponse {
            imported,
            skipped: u32::try_from(given).unwrap_or(u32::MAX) - imported,
            position: position.0,
        }))
    }
}

impl Services {
    async fn change_connector(
        &self,
        call: &Call,
        subject: &Subject,
        change: ProviderChange,
    ) -> Result<v1::UpdateConnectorResponse, Error> {
        let written = self
            .operations
            .change(
                call,
                subject,
                change,
                Verification::new(Probe::Never, Wait::Always),
            )
            .await?;
        let stored = written
            .state
            .providers
            .get(&written.result.provider.id)
            .cloned();

        Ok(v1::UpdateConnectorResponse {
            connector: self.connectors(&written.state, stored.as_slice()).pop(),
            position: written.position.0,
            pending: written.result.is_pending,
            warnings: written.result.changes.warnings,
        })
    }
}
