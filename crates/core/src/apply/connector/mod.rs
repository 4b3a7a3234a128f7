//! Handles the commands for [connectors](crate::connector): OAuth apps through which many users
//! connect their accounts.
//!
//! A connector is stored as a provider whose only credential, the *template*, holds the app's
//! configuration and secrets. This file creates and updates connectors. The submodules handle the
//! rest:
//! - `amendment`: changes of the OAuth client that a mint has to test first.
//! - `connection`: the users' grants.
//! - `demand`: reads of connections, and their expired tokens.
//! - `login`: the steps of hosted logins.
//! - `reschedule`: how a change of the connector reaches its connections.
//! - `revocation`: revoking a user's grant.
//! - `user_key`: connections that hold a user's own API key.

mod amendment;
mod connection;
mod demand;
mod login;
mod reschedule;
mod revocation;
mod user_key;

use super::provider::check_count;
use super::{Tx, check_version};
use crate::command::{CreateConnector, Done, Kind, Outcome, Refusal, UpdateConnector};
use crate::connector::{NO_LOGINS, RETURN_TO_MAX, Usage};
use crate::credential::Credential;
use crate::id::ProviderId;
use crate::provider::{Provider, limit};

impl Tx<'_> {
    pub(super) fn create_connector(&mut self, command: &CreateConnector) -> Outcome {
        let with_template;
        let new = match &command.connector.user_key {
            Some(key) => {
                with_template = user_key::with_template(&command.provider, key)?;
                &with_template
            }
            None => &command.provider,
        };
        if new.refreshes.len() != 1 || !new.credentials.is_empty() {
            return Err(Refusal::NoRefresh);
        }
        let addresses = command.connector.return_to.len();
        check_count("return addresses", addresses, RETURN_TO_MAX)?;

        // Create an ordinary provider, then mark it as a connector and its credential as the
        // template.
        let done = self.create_provider_as("create-connector", new)?;
        let mut provider = self.provider(new.id)?;
        let mut template = self.sole_credential(&provider)?;
        if let Some(refresh) = &mut template.refresh {
            refresh.usage = Some(Box::new(Usage::Template));
        }
        provider.connector = Some(Box::new(command.connector.clone()));

        self.put_provider(provider);
        self.put_credential(template);
        Ok(done)
    }

    pub(super) fn update_connector(&mut self, command: &UpdateConnector) -> Outcome {
        let template = self.sole_credential(&self.connector(command.id)?)?.id;
        let before = self.stored_as_amendment(&template);
        let done = self.write_connector(command)?;

        // Merge this change into the pending amendments, so that they do not revert it when they
        // are applied.
        if let Some((before, after)) = before.zip(self.stored_as_amendment(&template)) {
            self.update_pending(&template, |pending| {
                for amendment in &mut pending.queue {
                    amendment.merge(&before, &after);
                }
            });
        }
        if command.resume {
            self.wake_canary(&template);
        }
        Ok(done)
    }

    /// Stores a connector's new settings and template without a test. If the change affects them,
    /// also reschedules its connections and retries their failing revocations.
    fn write_connector(&mut self, command: &UpdateConnector) -> Outcome {
        let mut provider = self.connector(command.id)?;
        let expected = Some(command.expected_version);
        check_version(Kind::Connector, provider.version, expected)?;
        check_count("config entries", command.config.len(), limit::CONFIG)?;
        let addresses = command.connector.return_to.len();
        check_count("return addresses", addresses, RETURN_TO_MAX)?;

        if provider.user_key() != command.connector.user_key.as_ref() {
            return Err(refusal(&provider, "its variable cannot change"));
        }

        if let Some(new) = &command.template {
            require_logins(&provider)?;
            let mut template = self.sole_credential(&provider)?;
            let refresh = template.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
            let has_users = self.state.connections_of(provider.id, "").next().is_some();
            let is_same_client = refresh.config.token_url == new.config.token_url
                && refresh.config.client_id() == new.config.client_id();
            if has_users && !is_same_client {
                return Err(refusal(
                    &provider,
                    "its connections belong to its client id and its token endpoint, so these cannot change; create another connector",
                ));
            }

            refresh.config = new.config.clone().interned();
            refresh.material = new.material.clone().into();
            self.require_log_purge();
            self.put_credential(template);
            self.retry_revocations(command.id);
        }

        let old = provider
            .connector
            .replace(Box::new(command.connector.clone()));
        let is_sooner = old.is_some_and(|old| command.connector.keep_alive_ms < old.keep_alive_ms);
        provider.config.clone_from(&command.config);
        provider.version += 1;
        provider.touched = self.stamp.position;
        let version = provider.version;

        let name = if command.resume {
            "resume-connector"
        } else {
            "update-connector"
        };
        self.audit_provider(name, &provider);
        self.put_provider(provider);

        if command.template.is_some() || command.resume || is_sooner {
            self.reschedule_connections(command, is_sooner);
        }
        Ok(Done::Version(version))
    }

    fn connector(&self, id: ProviderId) -> Result<Provider, Refusal> {
        let provider = self.provider(id).ok().filter(|p| p.is_connector());
        provider.ok_or(Refusal::NotFound(Kind::Connector))
    }

    /// A copy of the only credential of a connector, which is its template, or of a connection.
    fn sole_credential(&self, provider: &Provider) -> Result<Credential, Refusal> {
        super::cloned(self.state.sole_credential(provider), Kind::Credential)
    }
}

/// The refusal of a command that breaks a rule of connectors.
pub(super) fn refusal(connector: &Provider, rule: &str) -> Refusal {
    Refusal::Connector {
        name: connector.name.clone(),
        rule: rule.to_owned(),
    }
}

/// Refuses a command about an OAuth app or its grants if the connector has none.
fn require_logins(connector: &Provider) -> Result<(), Refusal> {
    if connector.takes_user_keys() {
        return Err(refusal(connector, NO_LOGINS));
    }
    Ok(())
}
