//! Applies the commands that create, import and delete *connections*.
//! [`crate::connector`] describes how they are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{refusal, require_logins};
use crate::amendment::Pending;
use crate::apply::provider::check_count;
use crate::apply::refresh::drop_doubt;
use crate::apply::{Tx, changed};
use crate::command::{
    Connect, DeleteConnection, Done, ImportConnections, Kind, NewRefresh, Outcome, Refusal,
};
use crate::connector::{BATCH_MAX, Connection, Usage, UserId};
use crate::credential::{Credential, Refresh, RefreshConfig};
use crate::id::ProviderId;
use crate::involved::Involved;
use crate::provider::Provider;
use crate::record::Key;
use crate::spent::REFRESH_TOKEN;
use crate::time::CalendarMs;
use crate::version::Feature;

impl Tx<'_> {
    /// Stores the result of a user's login, as a new connection or in the user's existing one.
    pub(crate) fn connect(&mut self, command: &Connect) -> Outcome {
        let connector = self.connector(command.connector)?;
        require_logins(&connector)?;
        let template = self.template_config(&connector)?;
        if template.client_id() != command.refresh.config.client_id() {
            let rule = "it has got another client since the login began; log in again";
            return Err(refusal(&connector, rule));
        }

        let (mut provider, mut credential) =
            self.prepared_connection(&connector, &command.user, command.id, command.is_new)?;

        // A mint is testing the grant of an earlier login at this moment.
        if credential.is_on_trial() {
            return Err(Refusal::TicketOutstanding);
        }

        let ends_at = command.login_ends_at;
        let mut next = self.user_refresh(&connector, command.refresh.clone(), ends_at);
        next.granted.clone_from(&command.granted);
        let epoch = next.epoch;

        // A working grant is replaced only after the new one has minted. Any other grant is
        // replaced immediately.
        let is_working = credential.has_working_grant();
        match credential.refresh.as_mut().filter(|_| is_working) {
            Some(refresh) => {
                refresh
                    .change_at(self.stamp.position)
                    .start_trial(next, None);
            }
            None => {
                // The new refresh must still recognize the refresh tokens that the old one has
                // spent.
                if self.state.has(Feature::ConnectionCleanup) {
                    let old = credential.refresh.as_ref();
                    next.spent = old.and_then(|old| Some(old.spent.as_ref()?.inherited()));
                }
                drop_doubt(&mut credential);
                credential.refresh = Some(next);
                credential.value = None;
                credential.touched = self.stamp.position;
            }
        }

        provider.version += 1;
        self.audit_connection("connect", &provider);
        self.put_provider(provider);
        self.put_credential(credential);
        if command.is_new {
            self.touch_sandboxes(connector.id, &BTreeSet::from([&command.user]));
        }
        Ok(Done::Configured(epoch))
    }

    /// The records of the connection `id`, for a command that was prepared for either a new or an
    /// existing one. The command is refused if that has changed since.
    pub(super) fn prepared_connection(
        &self,
        connector: &Provider,
        user: &UserId,
        id: ProviderId,
        is_new: bool,
    ) -> Result<(Provider, Credential), Refusal> {
        match (self.state.connection(connector.id, user), is_new) {
            (None, true) if !self.state.providers.contains_key(&id) => {
                self.new_connection(connector, id, user)
            }
            (Some(known), false) if known.id == id => {
                Ok((known.as_ref().clone(), self.sole_credential(known)?))
            }
            (Some(_), _) => Err(Refusal::AlreadyExists(Kind::Connection)),
            (None, _) => Err(Refusal::NotFound(Kind::Connection)),
        }
    }

    /// Creates connections from refresh tokens that another system obtained. Skips users who are
    /// already connected.
    pub(crate) fn import_connections(&mut self, command: &ImportConnections) -> Outcome {
        let connector = self.connector(command.connector)?;
        require_logins(&connector)?;
        check_count("grants", command.grants.len(), BATCH_MAX)?;
        let template = self.template_config(&connector)?;
        let template_id = self.sole_credential(&connector)?.id;

        let mut users = BTreeSet::new();
        for grant in &command.grants {
            if self.state.has(Feature::ConnectionCleanup)
                && let Some(known) = self.state.connection(connector.id, &grant.user)
            {
                // A connection whose first login failed has no grant, and must not block the
                // import.
                self.drop_failed_login(known.id);
            }

            let is_known = self.state.connection(connector.id, &grant.user).is_some();
            if is_known || self.state.providers.contains_key(&grant.id) {
                continue;
            }

            let (mut provider, mut credential) =
                self.new_connection(&connector, grant.id, &grant.user)?;
            self.add_settings(&mut provider, &grant.settings);

            let token = (REFRESH_TOKEN.to_owned(), grant.refresh_token.clone());
            let new = NewRefresh {
                config: grant.config.as_deref().unwrap_or(&template).clone(),
                material: BTreeMap::from([token]),
            };
            let mut refresh = self.user_refresh(&connector, new, None);
            refresh.granted.clone_from(&grant.granted);

            // An imported grant is not minted until it is read, or needs a keep-alive.
            let used_at = self.stamp.at.minus(Duration::from_millis(grant.unused_ms));
            refresh.set_schedule(self.scheduler(&refresh).after_import(&credential, used_at));
            credential.refresh = Some(refresh);

            self.put_provider(provider);
            self.put_credential(credential);
            users.insert(&grant.user);
        }

        if !users.is_empty() {
            self.touch_sandboxes(connector.id, &users);
            let (workspace, name, count) = (&connector.workspace, &connector.name, users.len());
            let object = format_args!("{workspace}/{name} users={count}");
            self.audit_change("import-connections", object);
            self.replace_lost_canaries(&template_id, users.first().copied());
        }

        let count = u32::try_from(users.len()).unwrap_or(u32::MAX);
        Ok(Done::Imported(count))
    }

    /// Deletes a user's connection, and opens the revocation of its grant unless the command keeps
    /// that.
    pub(crate) fn delete_connection(&mut self, command: &DeleteConnection) -> Outcome {
        let provider = self.state.providers.get(&command.id).cloned();
        let Some((provider, connection)) = provider.and_then(|provider| {
            let connection = provider.connection.clone()?;
            Some((provider, connection))
        }) else {
            return changed(false);
        };

        let credential = self.sole_credential(&provider)?;
        let template = self.template_config(&self.connector(connection.connector)?)?;
        let template_id = credential.client_source();
        let was_canary = self
            .state
            .canary_of(&template_id)
            .is_some_and(|canary| canary.id == credential.id);

        // Only its user can revoke an API key.
        if !credential.is_user_key() {
            self.revoke_connection(&credential, &template, command)?;
        }
        self.require_log_purge();
        self.remove_credential(&credential.id);
        self.touched.insert(Key::Provider(provider.id));
        self.state.providers.remove(&provider.id);
        let user = (connection.connector, connection.user.clone());
        self.state.connections.remove(&user);
        self.touch_sandboxes(connection.connector, &BTreeSet::from([&connection.user]));
        self.audit_connection("delete-connection", &provider);

        // This connection was testing a pending change of the connector, so another one has to take
        // over.
        if was_canary {
            self.update_pending(&template_id, Pending::restart);
            self.wake_canary(&template_id);
            self.replace_lost_canaries(&template_id, None);
        }
        changed(true)
    }

    /// Deletes a connection whose first login has failed. Returns whether it did.
    pub(crate) fn drop_failed_login(&mut self, id: ProviderId) -> bool {
        let provider = self.state.providers.get(&id);
        let credential = provider.and_then(|provider| self.state.sole_credential(provider));
        if !credential.is_some_and(|credential| credential.is_failed_login()) {
            return false;
        }

        let command = DeleteConnection {
            id,
            material: BTreeMap::new(),
            keeps_grant: true,
            endpoint: None,
        };
        self.delete_connection(&command).is_ok()
    }

    fn template_config(&self, connector: &Provider) -> Result<Arc<RefreshConfig>, Refusal> {
        let refresh = self.sole_credential(connector)?.refresh;
        Ok(refresh.ok_or(Refusal::NoRefresh)?.config)
    }

    /// Builds the records of a connection, without a refresh.
    fn new_connection(
        &self,
        connector: &Provider,
        id: ProviderId,
        user: &UserId,
    ) -> Result<(Provider, Credential), Refusal> {
        let provider = Provider {
            id,
            workspace: connector.workspace.clone(),
            name: connector.name.clone(),
            kind: connector.kind.clone(),
            config: BTreeMap::new(),
            credentials: connector.credentials.clone(),
            servers: Default::default(),
            version: 1,
            created_at: self.date(),
            touched: self.stamp.position,
            labels: BTreeMap::new(),
            connector: None,
            connection: Some(Box::new(Connection {
                connector: connector.id,
                user: user.clone(),
                connected_at: self.date(),
                settings: None,
            })),
            set: String::new(),
        };

        let key = connector.credentials.first();
        let key = key.ok_or(Refusal::NotFound(Kind::Credential))?;
        let credential = self.blank_credential(&provider, key);
        Ok((provider, credential))
    }

    /// Builds the refresh of a connection, which is due immediately.
    pub(super) fn user_refresh(
        &self,
        connector: &Provider,
        mut new: NewRefresh,
        login_ends_at: Option<CalendarMs>,
    ) -> Refresh {
        // Only the connector warns about the expiry of the app's secrets.
        new.config.material_ends.clear();

        let mut refresh = Refresh::new(new.config, new.material, self.stamp);
        refresh.usage = Some(Box::new(Usage::Connection {
            connector: connector.id,
            login_ends_at,
        }));
        refresh
    }

    /// Marks the sandboxes of these users as changed, so that their agents are sent the new state.
    pub(super) fn touch_sandboxes(&mut self, connector: ProviderId, users: &BTreeSet<&UserId>) {
        let sandboxes = users.iter().flat_map(|user| self.state.sandboxes_of(user));
        let affected = sandboxes.filter(|sandbox| sandbox.providers.contains(&connector));
        for mut sandbox in Vec::from_iter(affected.map(|sandbox| sandbox.as_ref().clone())) {
            sandbox.touched = self.stamp.position;
            self.put_sandbox(sandbox);
        }
    }

    /// Writes the audit record of a change. It links the user to the id, which is all that the
    /// records of mints contain.
    pub(super) fn audit_connection(&mut self, command: &str, connection: &Provider) {
        let (workspace, name, id) = (&connection.workspace, &connection.name, connection.id);
        let user = connection.user().map_or("", UserId::as_str);
        let object = format_args!("{workspace}/{name} {id} user={user}");
        self.audit_involving(Involved::from_provider(connection), command, object);
    }
}
