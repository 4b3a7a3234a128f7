//! Creates, changes and deletes OAuth clients, and rotates their secrets.
//!
//! These clients authenticate to Evermint; the method by which one does so is its *login*. A client
//! is one of four kinds: it reads the tokens of some providers, it is the app of a connector, it is
//! a shared agent, or it is a backend. A *binding* names a provider whose credentials it may read.
//!
//! An *identity rule* lets a client or a sandbox authenticate with a token of its platform, such as
//! a CI system. The rules of different workspaces are checked against each other, so that no
//! workload gets another workspace's tokens unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::backend::Backend;
use evermint_core::client::{
    ClientAuthMethod, ClientBinding, ClientConfig, ClientSecret, IdentityRule, OAuthClient,
};
use evermint_core::command::{
    Command, CreateClient, DeleteClient, RotateClientSecret, UpdateClient,
};
use evermint_core::id::{ClientId, CredentialKey, Name, Workspace};
use evermint_core::network::IpNetwork;
use evermint_core::provider::{Labels, Provider};
use evermint_core::secret::Secret;
use evermint_core::time::{CalendarMs, UnixMs, millis};
use evermint_core::version::Feature;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{Operations, Written};
use crate::auth::caller::{Call, Permit};
use crate::auth::identity::identity_rules;
use crate::auth::roles::Role;
use crate::error::{self, Error};

/// Prefix that identifies client secrets, also for secret scanners.
const SECRET_PREFIX: &str = "evermint-client-";

/// The settings of a new client.
pub(crate) struct NewClient {
    pub(crate) workspace: Workspace,
    pub(crate) name: Name,
    /// The credentials that it may read: a provider, and a key or all of them.
    pub(crate) credentials: Vec<(Name, Option<CredentialKey>)>,
    /// It may also read the providers with all of these labels.
    pub(crate) labels: Labels,
    /// Set if the client is the app of this connector. It then has no `credentials` and no
    /// `labels`.
    pub(crate) connector: Option<Name>,
    /// Whether the client is a shared agent. It then names no providers at all.
    pub(crate) agent: bool,
    /// Set if the client is a backend, which attaches providers to sandboxes instead of reading
    /// their tokens.
    pub(crate) backend: Option<NewBackend>,
    /// `None` for a generated secret.
    pub(crate) login: Option<ClientAuthMethod>,
    pub(crate) networks: Vec<IpNetwork>,
    pub(crate) min_lifetime: Option<Duration>,
    /// How long the client is valid.
    pub(crate) lifetime: Option<Duration>,
    /// The date of its expiry. It takes precedence over `lifetime`.
    pub(crate) expires_at: Option<CalendarMs>,
    /// The narrowings as they were given, by provider.
    pub(crate) narrowings: BTreeMap<Name, BTreeMap<String, String>>,
}

/// A [`Backend`], by the names of its connectors and providers.
pub(crate) struct NewBackend {
    pub(crate) connectors: Vec<Name>,
    pub(crate) providers: Vec<Name>,
    pub(crate) labels: Labels,
}

/// Changes of a client, as in [`UpdateClient`].
pub(crate) struct ClientChanges {
    pub(crate) remove_credentials: Vec<(Name, Option<CredentialKey>)>,
    pub(crate) add_credentials: Vec<(Name, Option<CredentialKey>)>,
    pub(crate) narrowings: BTreeMap<Name, BTreeMap<String, String>>,
    pub(crate) labels: BTreeMap<String, Option<String>>,
    pub(crate) remove_networks: Vec<IpNetwork>,
    pub(crate) add_networks: Vec<IpNetwork>,
    pub(crate) min_lifetime_ms: Option<u64>,
    /// The new lifetime, counted from now. 0 removes the expiry.
    pub(crate) lifetime_ms: Option<u64>,
    /// The new date of expiry, which takes precedence over `lifetime_ms`. 0 removes the expiry.
    pub(crate) expires_at: Option<CalendarMs>,
}

/// A client with its new secret, which is shown only once.
pub(crate) struct ClientWithSecret {
    pub(crate) client: Option<Arc<OAuthClient>>,
    /// `None` if the client has another login.
    pub(crate) secret: Option<Secret>,
}

impl Operations {
    /// Creates a client. It can read live tokens, so the caller needs the role that reading them
    /// needs.
    pub(crate) async fn create_client(
        &self,
        call: &Call,
        new: NewClient,
    ) -> Result<Written<ClientWithSecret>, Error> {
        let permit = call.require(Role::Editor, &new.workspace)?;
        let rule = new.login.as_ref().and_then(ClientAuthMethod::identity);
        self.check_identity_rule(call, &new.workspace, rule).await?;
        let rule = rule.cloned().map(|rule| (new.workspace.clone(), rule));

        let mut credentials = self
            .bindings(&new.workspace, &new.name, new.credentials, &new.narrowings)
            .await?;
        if let Some(name) = &new.connector {
            credentials.push(ClientBinding {
                provider: self.find_connector(&new.workspace, name).await?.id,
                key: None,
                narrowed: None,
            });
        }
        let backend = match new.backend {
            Some(named) => Some(self.resolve_backend(&new.workspace, named).await?),
            None => None,
        };
        let (login, secret) = match new.login {
            Some(login) => (login, None),
            None => {
                let (secret, stored) = generate_secret(SECRET_PREFIX)?;
                (ClientAuthMethod::Secrets(vec![stored]), Some(secret))
            }
        };

        let id = ClientId(Uuid::new_v4().as_u128());
        let command = Command::CreateClient(CreateClient {
            id,
            workspace: new.workspace,
            name: new.name,
            config: ClientConfig {
                credentials,
                login,
                networks: new.networks,
                min_lifetime_ms: new.min_lifetime.map(millis),
                expires_at: new
                    .expires_at
                    .map(|date| self.state().time_at(date))
                    .or(new.lifetime.map(|lifetime| self.replica.now() + lifetime)),
                labels: new.labels,
                agent: new.agent,
                backend,
            },
        });
        let written = self.propose(&permit, command).await?;

        // Another replica may have stored a conflicting identity rule at the same time.
        let undo = Command::DeleteClient(DeleteClient { id });
        self.confirm_identity_rule(call, &permit, rule, undo)
            .await?;

        Ok(written.map(|_, state| ClientWithSecret {
            client: state.clients.get(&id).cloned(),
            secret,
        }))
    }

    async fn resolve_backend(
        &self,
        workspace: &Workspace,
        named: NewBackend,
    ) -> Result<Backend, Error> {
        let mut providers = Vec::new();
        for name in &named.connectors {
            providers.push(self.find_connector(workspace, name).await?.id);
        }
        for name in &named.providers {
            providers.push(self.find::<Provider>(workspace, name).await?.id);
        }

        let mut seen = BTreeSet::new();
        providers.retain(|id| seen.insert(*id));
        Ok(Backend {
            providers,
            labels: named.labels,
        })
    }

    /// Resolves the providers and connectors that a change of a backend names.
    async fn backend_bindings(
        &self,
        workspace: &Workspace,
        named: Vec<(Name, Option<CredentialKey>)>,
    ) -> Result<Vec<ClientBinding>, Error> {
        let mut bindings = Vec::with_capacity(named.len());
        for (provider, key) in named {
            if key.is_some() {
                let problem = format!("names one credential; a backend attaches all of {provider}");
                return Err(error::invalid_field("credentials", &problem));
            }
            bindings.push(ClientBinding {
                provider: self.find_source(workspace, &provider).await?.id,
                key: None,
                narrowed: None,
            });
        }
        Ok(bindings)
    }

    /// Resolves the credentials that a client may read, and validates their narrowings.
    async fn bindings(
        &self,
        workspace: &Workspace,
        client: &Name,
        named: Vec<(Name, Option<CredentialKey>)>,
        narrowings: &BTreeMap<Name, BTreeMap<String, String>>,
    ) -> Result<Vec<ClientBinding>, Error> {
        let mut credentials = Vec::with_capacity(named.len());
        for (provider, key) in named {
            let narrow = narrowings.get(&provider).cloned().unwrap_or_default();
            let provider = self.find_source(workspace, &provider).await?;
            if provider.is_connector() {
                let problem = format!(
                    "names the connector {0}, whose client also manages its connections; create one with --connector {0}",
                    provider.name
                );
                return Err(error::invalid_field("credentials", &problem));
            }
            credentials.push(ClientBinding {
                provider: provider.id,
                narrowed: self.narrowed(&provider, key.as_ref(), narrow, client)?,
                key,
            });
        }
        Ok(credentials)
    }

    /// Changes a client. The result is the client, and whether it has changed.
    pub(crate) async fn update_client(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        changes: ClientChanges,
    ) -> Result<Written<(Option<Arc<OAuthClient>>, bool)>, Error> {
        let permit = call.require(Role::Editor, workspace)?;
        let client = self.find::<OAuthClient>(workspace, name).await?;
        let id = client.id;

        let mut remove_credentials = Vec::new();
        let add_credentials = if client.config.backend.is_some() {
            if !changes.narrowings.is_empty() || changes.min_lifetime_ms.is_some_and(|ms| ms > 0) {
                let problem = "is a backend, which reads no token and so has no narrowings and no minimum lifetime";
                return Err(error::invalid_field("name", problem));
            }
            for removed in self
                .backend_bindings(workspace, changes.remove_credentials)
                .await?
            {
                remove_credentials.push((removed.provider, None));
            }
            self.backend_bindings(workspace, changes.add_credentials)
                .await?
        } else {
            for (provider, key) in changes.remove_credentials {
                let provider = self.find::<Provider>(workspace, &provider).await?;
                remove_credentials.push((provider.id, key));
            }
            self.bindings(
                workspace,
                name,
                changes.add_credentials,
                &changes.narrowings,
            )
            .await?
        };

        // In both forms, zero removes the expiry.
        let expiry_after = |ms| match ms {
            0 => UnixMs(0),
            ms => self.replica.now() + Duration::from_millis(ms),
        };
        let expiry_at = |date| match date {
            CalendarMs(0) => UnixMs(0),
            date => self.state().time_at(date),
        };

        let command = Command::UpdateClient(Box::new(UpdateClient {
            id,
            remove_credentials,
            add_credentials,
            labels: changes.labels,
            remove_networks: changes.remove_networks,
            add_networks: changes.add_networks,
            min_lifetime_ms: changes.min_lifetime_ms,
            expires_at: changes
                .expires_at
                .map(expiry_at)
                .or(changes.lifetime_ms.map(expiry_after)),
        }));
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|changed, state| (state.clients.get(&id).cloned(), changed)))
    }

    /// Checks the identity rule of a new client or sandbox against those of other workspaces.
    pub(super) async fn check_identity_rule(
        &self,
        call: &Call,
        workspace: &Workspace,
        rule: Option<&IdentityRule>,
    ) -> Result<(), Error> {
        let Some(rule) = rule else { return Ok(()) };
        let state = self.replica.read(true).await?;
        let can_edit = |other: &Workspace| call.require(Role::Editor, other).is_ok();
        identity_rules::check_new(&state, workspace, rule, can_edit)
    }

    /// Checks an identity rule again after it was stored, and rolls it back with `undo` if another
    /// workspace has stored a conflicting one since the first check.
    pub(super) async fn confirm_identity_rule(
        &self,
        call: &Call,
        permit: &Permit,
        rule: Option<(Workspace, IdentityRule)>,
        undo: Command,
    ) -> Result<(), Error> {
        let Some((workspace, rule)) = rule else {
            return Ok(());
        };
        let state = self.state();
        let can_edit = |other: &Workspace| call.require(Role::Editor, other).is_ok();
        let checked = identity_rules::check_stored(&state, &workspace, &rule, can_edit);
        if checked.is_err() {
            self.propose(permit, undo).await?;
        }
        checked
    }

    /// Creates a new secret for a client. The earlier ones stay valid for at most `keep_old`.
    pub(crate) async fn rotate_client_secret(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        keep_old: Duration,
    ) -> Result<Written<ClientWithSecret>, Error> {
        let permit = call.require(Role::Editor, workspace)?;
        let client = self.find::<OAuthClient>(workspace, name).await?;
        let id = client.id;

        // An earlier level would end the oldest secret, which may be the one in use.
        if let ClientAuthMethod::Secrets(secrets) = &client.config.login
            && secrets
                .iter()
                .filter(|s| s.is_valid(self.replica.now()))
                .count()
                > 1
            && !keep_old.is_zero()
        {
            self.require_feature(Feature::Custody)?;
        }

        let (secret, stored) = generate_secret(SECRET_PREFIX)?;
        let command = Command::RotateClientSecret(RotateClientSecret {
            id,
            secret: stored,
            keep_old_ms: millis(keep_old),
        });
        let written = self.propose(&permit, command).await?;

        Ok(written.map(|_, state| ClientWithSecret {
            client: state.clients.get(&id).cloned(),
            secret: Some(secret),
        }))
    }

    /// Deletes a client. Returns whether it existed.
    pub(crate) async fn delete_client(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<Written<bool>, Error> {
        let permit = call.require(Role::Editor, workspace)?;
        let command = |c: &OAuthClient| Ok(Command::DeleteClient(DeleteClient { id: c.id }));
        self.delete(&permit, workspace, name, command).await
    }
}

/// A new secret with 256 random bits, and its stored form.
pub(super) fn generate_secret(prefix: &str) -> Result<(Secret, ClientSecret), Error> {
    let mut random = Zeroizing::new([0; 32]);
    aws_lc_rs::rand::fill(&mut *random)
        .map_err(|_| error::internal("the system provides no random numbers"))?;
    let mut text = String::with_capacity(prefix.len() + 2 * random.len());
    text.push_str(prefix);
    for byte in *random {
        let _ = write!(text, "{byte:02x}");
    }
    let secret = Secret::from(text);
    let stored = ClientSecret::new(secret.expose());
    Ok((secret, stored))
}
