//! The logins of a connector's users: their links, and the confirmation by the app.
//!
//! The app creates a link for one user, whose browser opens it and signs in at the issuer. The
//! browser then returns to the app with a *confirmation*, which the app passes back together with
//! the user from its own session. Only then does the authorization code go to the user's
//! connection, whose next mint exchanges it. Until then, the login's data is stored as a `Pending`.
//! A *tenant* consists of the settings, such as a subdomain, that select a user's endpoints at the
//! issuer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, Connect, DropFailedLogin, NewRefresh};
use evermint_core::connector::{LOGIN_SCOPE, UserId};
use evermint_core::granted::{Granted, Scopes};
use evermint_core::id::{CredentialId, ProviderId};
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_proto::reason::Reason;
use tokio::time::Instant;
use url::Url;
use uuid::Uuid;

use super::ConnectorName;
use super::connections::credential_of;
use super::tenants::{Settings, UserSettings};
use crate::auth::caller::{Call, Caller};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::commit::{Probe, Verification, Wait};
use crate::operations::login::address::without_query;
use crate::operations::login::steps::{LinkChoices, Pending, StartPage, Target};
use crate::operations::plan::change::{ConnectorChange, Mode, ProviderChange, Subject};
use crate::operations::plan::grant::has_refresh_token;
use crate::operations::plan::{Planned, all_specs};
use crate::operations::{Operations, RETRY_EVERY, Written};
use crate::validate::{RequestValidator, entry};

/// How long a confirmation waits for another login of the same user.
const OTHER_LOGIN_WAIT: Duration = Duration::from_secs(5);

/// What the maker of a link chooses.
pub(crate) struct LinkRequest {
    pub(crate) return_to: Option<Url>,
    pub(crate) ttl: Option<Duration>,
    /// The scopes to request in addition to those of the connector.
    pub(crate) scopes: Vec<String>,
    pub(crate) settings: Settings,
    pub(crate) shows_page: bool,
}

impl Operations {
    /// The content of a user's login. It keeps the tenant and the granted scopes of the user's
    /// earlier link.
    pub(crate) fn pending_user_login(
        &self,
        call: &Call,
        connector: &Provider,
        user: UserId,
        request: &LinkRequest,
    ) -> Result<Pending, Error> {
        let state = self.state();
        let found = self.profile_of(connector);
        let connection = state.connection(connector.id, &user);
        let rules = UserSettings::for_connector(&state, found.as_ref(), connector);

        // The settings: those of the link, on top of those of the user's connection.
        let mut fields = RequestValidator::default();
        let mut given = request.settings.clone();
        for name in request.settings.keys().filter(|name| rules.is_fixed(name)) {
            fields.problem(
                entry("config", name),
                "is set by the connector for all users; a connector without it takes it from each \
                 link",
            );
            given.remove(name);
        }
        let known = connection.map(|c| c.user_settings()).unwrap_or_default();
        let known = rules.check(&mut fields, "config", known, given);
        let tenant = fields.finish(|| Some(rules.tenant(&known)))?;

        // The additional scopes: those of the link, and those of earlier links that the user has
        // granted.
        let mut added = request.scopes.clone();
        if let Some(refresh) = connection.and_then(|c| state.sole_credential(c)?.refresh.as_ref()) {
            let refused = refresh.missing_scopes(&[]);
            added.extend(
                refresh
                    .added_scopes()
                    .map(str::to_owned)
                    .filter(|scope| !refused.contains(scope)),
            );
        }
        let added = Scopes::new(&added);
        if added.is_none() && !request.scopes.is_empty() {
            return Err(error::invalid_field(
                "scopes",
                "must have 1 to 8192 bytes, with those of the user's earlier links",
            ));
        }

        let mut planned = self.stored_login_plan(call, connector, tenant.clone())?;
        let scopes = &mut planned.login.scopes;
        let more = added.iter().flat_map(Scopes::words).map(str::to_owned);

        // Only this scope makes such an issuer name the account, which sandboxes have to keep.
        let specs = found.iter().flat_map(|entry| all_specs(entry.profile()));
        let usual = specs.flat_map(|spec| &spec.authorization_scopes);
        let more = BTreeSet::from_iter(more.chain(usual.filter(|s| *s == "openid").cloned()));
        let more = Vec::from_iter(more.into_iter().filter(|scope| !scopes.contains(scope)));
        scopes.extend(more);

        let target = Target::Connection {
            connector: connector.id,
            user,
        };
        let mut pending = self.pending(&planned, target, known)?;

        // Unless the request asks for the start page, an app's link shows it only to link previews.
        // An operator's link also shows it to a browser that does not come from a web page.
        let start = match call.caller {
            _ if request.shows_page => StartPage::Always,
            Caller::Client(_) => StartPage::ForPreviews,
            _ => StartPage::UnlessRedirected,
        };
        pending.choices = LinkChoices {
            tenant,
            added,
            start,
        };
        Ok(pending)
    }

    /// Plans a login at the stored connector without changing it, to get the login page, the scopes
    /// and the token endpoint for `tenant`.
    pub(super) fn stored_login_plan(
        &self,
        call: &Call,
        connector: &Provider,
        tenant: Settings,
    ) -> Result<Planned, Error> {
        // The configuration was authorized when it was stored, and this plan is never committed.
        let change = ProviderChange {
            mode: Mode::BeginLogin,
            connector: Some(ConnectorChange {
                tenant,
                ..ConnectorChange::default()
            }),
            ..ProviderChange::default()
        };
        let planned = self.plan_without_roles(call, connector, &change);
        planned.map_err(|problem| match problem.reason {
            Reason::InvalidArgument => error::new(
                Reason::FailedPrecondition,
                format!("connector {} has to be updated: {problem}", connector.name),
            ),
            _ => problem,
        })
    }

    /// Plans a change of which the caller chooses nothing. A client has no roles for it.
    pub(super) fn plan_without_roles(
        &self,
        call: &Call,
        connector: &Provider,
        change: &ProviderChange,
    ) -> Result<Planned, Error> {
        let configurer = Call {
            caller: Caller::Anyone,
            ..call.clone()
        };
        let subject = Subject::new(connector.workspace.clone(), connector.name.clone());
        self.plan(&configurer, &subject, change)
    }

    /// Stores `url` as the first return address of a connector that has none.
    pub(crate) async fn add_first_address(
        &self,
        call: &Call,
        connector: &Provider,
        url: &Url,
    ) -> Result<(), Error> {
        let subject = Subject::new(connector.workspace.clone(), connector.name.clone());
        let change = ProviderChange {
            expected_version: Some(connector.version),
            connector: Some(ConnectorChange {
                add_return_to: vec![without_query(url)],
                ..ConnectorChange::default()
            }),
            ..ProviderChange::default()
        };

        let verification = Verification::new(Probe::Never, Wait::Never);
        Box::pin(self.change(call, &subject, change, verification))
            .await
            .map(drop)
    }

    /// Ends the login whose confirmation the browser of `user` has brought. The result is the
    /// connection, and whether the issuer has not answered yet.
    pub(crate) async fn connect_user(
        &self,
        call: &Call,
        named: &ConnectorName,
        user: UserId,
        confirmation: &str,
    ) -> Result<Written<(Option<Arc<Provider>>, bool)>, Error> {
        let (permit, connector) = self.permitted_connector(call, named, Role::Editor).await?;
        let is_expected = |target: &Target| match target {
            Target::Connection { connector: id, .. } => *id == connector.id,
            Target::Provider { .. } => false,
        };
        let workspace = &connector.workspace;
        let name = &connector.name;
        let pending = self.end_login(&permit, workspace, name, confirmation, is_expected);
        let pending = pending.await?;
        if !matches!(&pending.target, Target::Connection { user: invited, .. } if *invited == user)
        {
            let message = "the link was made for another user, so the login was discarded; create a link for this user";
            return Err(error::new(Reason::WrongUser, message));
        }

        let until = Instant::now() + OTHER_LOGIN_WAIT;
        let (credential, position) = loop {
            let (credential, command) = self.connect_command(&connector, &user, &pending)?;
            match self.propose(&permit, command).await {
                Ok(written) => break (credential, written.position),
                // Another login or a deletion has come between.
                Err(error)
                    if matches!(
                        error.reason,
                        Reason::AlreadyExists | Reason::NotFound | Reason::TicketOutstanding
                    ) && Instant::now() < until =>
                {
                    tokio::time::sleep(RETRY_EVERY).await;
                }
                Err(error) => return Err(error),
            }
        };

        let outcome = self.await_login(&credential, position).await;
        if outcome.is_err() {
            // The failed connection may be the only sign that the issuer has deleted a dynamically
            // registered client. So register a new one now, before the connection is removed.
            drop(Box::pin(self.with_registered_client(call, &permit, connector, &user)).await);

            // If this is lost, the user's next login or import replaces the connection.
            let command = Command::DropFailedLogin(DropFailedLogin {
                id: credential.provider,
            });
            drop(self.propose(&permit, command).await);
        }
        let is_pending = outcome?;

        let state = self.state();
        let connection = state.providers.get(&credential.provider).cloned();
        Ok(self.written((connection, is_pending), state.meta.position))
    }

    /// Builds the command that gives the code of a confirmed login to the user's connection, which
    /// it creates if needed.
    fn connect_command(
        &self,
        connector: &Provider,
        user: &UserId,
        pending: &Pending,
    ) -> Result<(CredentialId, Command), Error> {
        let state = self.state();
        let template = credential_of(&state, connector)?;
        let known = state.connection(connector.id, user).map(|known| known.id);
        let credential = CredentialId {
            provider: known.unwrap_or_else(|| ProviderId(Uuid::new_v4().as_u128())),
            key: template.id.key.clone(),
        };

        // The code must go to the endpoint for which the link was made. That may no longer be the
        // user's endpoint, for example if the operator has since set one tenant for all users.
        let found = self.profile_of(connector);
        let rules = UserSettings::for_connector(&state, found.as_ref(), connector);
        let at_link =
            self.connection_config(connector, template, &rules.tenant(&pending.choices.tenant))?;
        pending.check_client(&at_link)?;

        // The stored configuration also uses the settings that the issuer's redirect has brought.
        let settings = &pending.deferred.values.known;
        let mut config = self.connection_config(connector, template, settings)?;
        if let Some(scope) = config.material.get_mut(LOGIN_SCOPE) {
            *scope = pending.scopes.join(" ");
        }

        // The code takes the place of the refresh token. If the connection has a working refresh
        // token, the login has to yield a new one.
        let code = Secret::from(pending.code.as_str());
        let mut secrets = BTreeMap::from([(REFRESH_TOKEN.to_owned(), code)]);
        let working = state
            .credentials
            .get(&credential)
            .filter(|c| c.has_accepted_grant());
        let stored = working
            .map(|c| self.sealer().open_material(c))
            .transpose()?;
        pending.deferred.add_to(
            &mut config,
            &mut secrets,
            stored.iter().any(has_refresh_token),
        );

        let granted = Granted {
            scopes: Scopes::new(&pending.scopes),
            added: pending.choices.added.clone(),
            ..Granted::default()
        };

        let command = Command::Connect(Box::new(Connect {
            connector: connector.id,
            user: user.clone(),
            id: credential.provider,
            is_new: known.is_none(),
            granted: granted.stored(),
            refresh: NewRefresh {
                config,
                material: self.sealer().seal_material(&credential, &secrets)?,
            },
            login_ends_at: pending.ends_at(self.replica.date()),
        }));
        Ok((credential, command))
    }
}
