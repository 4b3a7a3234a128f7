//! Deletes connections, and finds the endpoint that revokes their grants.

use evermint_core::command::{Command, DeleteConnection};
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::Provider;
use evermint_core::state::State;

use super::connections::credential_of;
use crate::auth::caller::Permit;
use crate::error::Error;
use crate::operations::{Operations, Written};

impl Operations {
    /// Proposes the deletion. The command carries a copy of the connector's secrets, which the
    /// revocation needs.
    pub(crate) async fn disconnect(
        &self,
        permit: &Permit,
        state: &State,
        connection: &Provider,
        keeps_grant: bool,
    ) -> Result<Written<bool>, Error> {
        let credential = credential_of(state, connection)?;
        let secrets = state
            .template_of(credential)
            .map(|t| self.sealer().open_material(t));
        let secrets = secrets.transpose()?.unwrap_or_default();

        let command = Command::DeleteConnection(DeleteConnection {
            id: connection.id,
            material: self.sealer().seal_material(&credential.id, &secrets)?,
            keeps_grant,
            endpoint: self
                .newer_endpoint(state, connection, credential)
                .map(Box::new),
        });
        self.propose(permit, command).await
    }

    /// The connection's configuration as its profile would plan it today, if that has another
    /// revocation endpoint or other rules for it than the stored one. A profile can gain these
    /// after the user's login.
    fn newer_endpoint(
        &self,
        state: &State,
        connection: &Provider,
        credential: &Credential,
    ) -> Option<RefreshConfig> {
        let stored = &credential.refresh.as_ref()?.config;
        let connector = state.providers.get(&credential.connector()?)?;

        // An editor's profile must not send stored secrets to a new place.
        let found = self
            .profile_of(connector)
            .filter(|found| found.is_platform_wide())?;
        let spec = found.profile().spec_of(credential)?;

        let mut settings = connector.config.clone();
        settings.extend(connection.user_settings());
        let mut material = spec.placed_in(&stored.token_url);
        material.extend(stored.material.clone());
        let request = RefreshRequest {
            material,
            revoke_url: stored.revoke_url.clone(),
            ..RefreshRequest::default()
        };
        let current = found.profile().plan(spec, &settings, request).config;

        let is_newer = current.token_url == stored.token_url
            && !current.revoke_url.is_empty()
            && (&current.revoke_url, current.revocation) != (&stored.revoke_url, stored.revocation);
        is_newer.then_some(current)
    }
}
