//! The methods of `evermint.v1.Connectors` about the connections of a connector. A connection holds
//! the grant or the API key of one user.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::Kind;
use evermint_core::connector::{BATCH_MAX, UserId};
use evermint_core::provider::Provider;
use evermint_core::revocation::{End, Hold, Stage};
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use evermint_proto::v1::rotate_credential_response::Outcome;

use super::{decode, encode};
use crate::api::grpc::page;
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::connectors::connections::{credential_of, require_logins};
use crate::operations::connectors::user_keys::ATTEMPTS_MAX;
use crate::operations::page::PageRequest;
use crate::operations::refresh::refreshes::{RotateRequest, RotationOutcome};
use crate::validate::RequestValidator;

/// Maximum number of connections that are examined for one page, whether they match or not.
const SCAN_MAX: usize = 20_000;

impl Operations {
    pub(crate) async fn get_connection(
        &self,
        call: &Call,
        request: v1::GetConnectionRequest,
    ) -> Result<v1::GetConnectionResponse, Error> {
        let (named, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;

        let (_, connector) = self.permitted_connector(call, &named, Role::Reader).await?;
        let mut state = self.replica.read(request.consistent).await?;
        if state.connection(connector.id, &user).is_none() {
            self.replica.try_catch_up().await;
            state = self.state();
        }
        let connection = state.connection(connector.id, &user);
        let connection = connection.ok_or_else(|| connection_not_found(&user))?;

        let mut encoded = self.connection(&state, connection);
        if let Some(encoded) = encoded.as_mut().filter(|encoded| encoded.cause.is_empty())
            && let Some(credential) = state.credentials_of(connection).next()
            && let Some(reason) = self.why_waiting(credential).await
        {
            encoded.cause = format!("its mint waits, because {reason}");
        }
        Ok(v1::GetConnectionResponse {
            connection: encoded,
            position: state.meta.position.0,
        })
    }

    pub(crate) async fn list_connections(
        &self,
        call: &Call,
        request: v1::ListConnectionsRequest,
    ) -> Result<v1::ListConnectionsResponse, Error> {
        let mut fields = RequestValidator::default();
        let connector = decode::connector(&mut fields, &request.workspace, &request.connector);
        let after = fields.page_token(&request.page_token, decode::page_token);
        let connector = fields.finish(|| connector)?;

        let (_, connector) = self
            .permitted_connector(call, &connector, Role::Reader)
            .await?;
        let state = self.state();
        let page = PageRequest::new(after, request.page_size);
        let now = self.replica.now();
        let (after, prefix) = (page.after.as_ref(), request.user_prefix.as_str());
        let from = after.map_or(prefix, |after| prefix.max(after.as_str()));

        // The page ends early after `SCAN_MAX` connections, so the next one continues after the
        // last user that was examined, even if that user was not wanted.
        let mut items = Vec::new();
        let mut last = None;
        let mut next = None;
        let rest = state.connections_of(connector.id, from);
        let rest = rest.filter(|connection| connection.user() != after);
        let has_prefix =
            |c: &&Arc<Provider>| c.user().is_some_and(|u| u.as_str().starts_with(prefix));
        for (seen, connection) in rest.take_while(has_prefix).enumerate() {
            if items.len() == page.size || seen == SCAN_MAX {
                next = last;
                break;
            }
            last = connection.user().cloned();
            if !request.problems || encode::has_problem(&state, connection, now) {
                items.push(Arc::clone(connection));
            }
        }

        let (connections, last) = page::fill(&items, |c| self.connection(&state, c));
        let next = last.and_then(|last| last.user()).or(next.as_ref());
        Ok(v1::ListConnectionsResponse {
            connections,
            next_page_token: encode::page_token(next),
            server_time_ms: state.date(now).0,
        })
    }

    pub(crate) async fn set_user_key(
        &self,
        call: &Call,
        request: v1::SetUserKeyRequest,
    ) -> Result<v1::SetUserKeyResponse, Error> {
        let mut fields = RequestValidator::default();
        let key = decode::user_key(&mut fields, request.key);
        let (named, user) = decode::user(
            fields,
            &request.workspace,
            &request.connector,
            &request.user,
        )?;

        let (permit, connector) = self.permitted_connector(call, &named, Role::Editor).await?;

        // The first attempt saves a round trip to the leader. It is refused if this replica is
        // wrong about the user's connection.
        let mut attempts = 1;
        loop {
            let command = self.set_key_command(&connector, &user, &key)?;
            match self.propose(&permit, command).await {
                Ok(written) => {
                    let connection = written.state.connection(connector.id, &user);
                    return Ok(v1::SetUserKeyResponse {
                        connection: connection.and_then(|c| self.connection(&written.state, c)),
                        position: written.position.0,
                    });
                }
                Err(error)
                    if matches!(error.reason, Reason::AlreadyExists | Reason::NotFound)
                        && attempts < ATTEMPTS_MAX =>
                {
                    attempts += 1;
                    self.replica.catch_up().await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    pub(crate) async fn delete_connection(
        &self,
        call: &Call,
        request: v1::DeleteConnectionRequest,
    ) -> Result<v1::DeleteConnectionResponse, Error> {
        let (named, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;

        let (permit, connector) = self
            .permitted_connector(call, &named, Role::Maintainer)
            .await?;
        let state = self.replica.read(true).await?;
        let Some(connection) = state.connection(connector.id, &user) else {
            return Ok(v1::DeleteConnectionResponse {
                position: state.meta.position.0,
                ..Default::default()
            });
        };

        let credential = &credential_of(&state, connection)?.id;
        let written = self
            .disconnect(&permit, &state, connection, request.keep_grant)
            .await?;
        let position = written.position;

        // The deletion has opened a revocation, unless there is nothing to do. Report its cause
        // if it leaves the grant valid, for example because another user has connected the same
        // account.
        let revocation = written
            .state
            .revocations_of(credential)
            .find(|r| r.id.asked == position);
        let cause = match revocation.map(|r| &r.stage) {
            Some(Stage::Ended(ended)) if matches!(ended.end, End::Kept(_)) => ended.end.cause(),
            Some(Stage::Open(work)) if work.hold() == Some(Hold::SharedAccount) => &work.cause,
            Some(_) | None => "",
        };
        Ok(v1::DeleteConnectionResponse {
            deleted: written.result,
            position: position.0,
            user_key: connector.takes_user_keys(),
            revoking: revocation.is_some() && cause.is_empty(),
            cause: cause.to_owned(),
        })
    }

    /// Makes the next mint of a connection due now, and waits for its outcome.
    pub(crate) async fn rotate_connection(
        &self,
        call: &Call,
        request: v1::RotateConnectionRequest,
    ) -> Result<v1::RotateConnectionResponse, Error> {
        let (named, user) =
            decode::connection(&request.workspace, &request.connector, &request.user)?;

        let (permit, connector) = self
            .permitted_connector(call, &named, Role::Maintainer)
            .await?;
        require_logins(&connector)?;
        let look_up = |state: &State| {
            let credential = state.sole_credential(state.connection(connector.id, &user)?)?;
            Some(credential.id.clone())
        };
        let credential = self.replica.find(look_up).await?;
        let request = RotateRequest {
            revoke_after: None,
            wait: Duration::from_millis(request.wait_ms),
        };
        let credential = credential.ok_or_else(|| connection_not_found(&user))?;
        let written = self.rotate(call, &permit, credential, request).await?;

        let (state, (outcome, credential)) = (&written.state, &written.result);
        let outcome = match outcome {
            RotationOutcome::Minted => Outcome::Minted,
            RotationOutcome::Failed => Outcome::Failed,
            RotationOutcome::Due => Outcome::Due,
        };
        let connection = state.providers.get(&credential.provider);

        Ok(v1::RotateConnectionResponse {
            outcome: outcome.into(),
            connection: connection.and_then(|connection| self.connection(state, connection)),
            position: written.position.0,
        })
    }

    pub(crate) async fn import_connections(
        &self,
        call: &Call,
        request: v1::ImportConnectionsRequest,
    ) -> Result<v1::ImportConnectionsResponse, Error> {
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

        let imported = self.import_grants(call, &connector, grants);
        let (imported, position) = imported.await?;

        Ok(v1::ImportConnectionsResponse {
            imported,
            skipped: u32::try_from(given).unwrap_or(u32::MAX) - imported,
            position: position.0,
        })
    }
}

fn connection_not_found(user: &UserId) -> Error {
    error::not_found(Kind::Connection, format_args!("of user {user}"))
}
