//! The input of the planner: a requested change of a provider or connector, in the same form for
//! every API method.
//!
//! A *declaration* comes from a file of `evermint apply`, and describes the whole object. Other
//! requests name only the fields that they change.

use std::collections::BTreeMap;

use evermint_core::destinations::SERVER_PREFIX;
use evermint_core::id::{CredentialKey, Name, ProviderId, ProviderType, Workspace};
use evermint_core::port::FinishedLogin;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::secret::Secret;
use evermint_core::time::CalendarMs;
use uuid::Uuid;

use crate::operations::login::deferred::DeferredLogin;
use crate::operations::route_plan::NewRoute;
use crate::validate::RequestValidator;

/// Names the provider or connector of a change.
pub(crate) struct Subject {
    pub(crate) workspace: Workspace,
    pub(crate) name: Name,
    /// Its id if the change creates it.
    pub(crate) new_id: ProviderId,
}

impl Subject {
    pub(crate) fn new(workspace: Workspace, name: Name) -> Self {
        let new_id = ProviderId(Uuid::new_v4().as_u128());
        Self {
            workspace,
            name,
            new_id,
        }
    }
}

/// The kind of request.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Creates the object. Its name has to be free.
    Create,
    /// Changes the fields that the request has, and keeps the others.
    #[default]
    Update,
    /// As `Update`, but a refresh with all the secrets that it needs replaces the stored ones.
    Configure,
    /// Deletes the fields that the request leaves out, except for those that a login has stored.
    Declare,
    /// Like `Login`, but before the user has logged in. The change is only validated, and yields no
    /// command.
    BeginLogin,
    /// Creates or updates. Stored secrets are dropped if the login is at another issuer.
    Login,
}

/// A change of a provider or a connector.
#[derive(Default)]
pub(crate) struct ProviderChange {
    pub(crate) mode: Mode,
    /// The id or an alias of a profile; required for a new provider.
    pub(crate) kind: Option<ProviderType>,
    pub(crate) expected_version: Option<u64>,
    /// The name that it has now, if the change renames it.
    pub(crate) former_name: Option<Name>,
    /// The labels to set. `None` deletes one.
    pub(crate) labels: BTreeMap<String, Option<String>>,
    /// Settings and public material, by any name that the profile declares.
    pub(crate) config: BTreeMap<String, String>,
    /// Static credentials and secret material, by any such name.
    pub(crate) credentials: BTreeMap<String, PlainValue>,
    /// The static credentials that are meant to have a name that the profile does not declare.
    pub(crate) extra_credentials: Vec<String>,
    pub(crate) delete_config: Vec<String>,
    pub(crate) delete_credentials: Vec<String>,
    /// Expiry of stored static values; `None` means that they do not expire.
    pub(crate) expires_at: BTreeMap<CredentialKey, Option<CalendarMs>>,
    /// The first one gets the material in `config` and `credentials`.
    pub(crate) refreshes: Vec<RefreshRequest>,
    /// The routes that are committed with the provider, in the order in which they are planned.
    pub(crate) routes: Vec<NewRoute>,
    /// The files that declare the provider also declare its profile.
    pub(crate) has_profile: bool,
    /// Set if it is a connector.
    pub(crate) connector: Option<ConnectorChange>,
    /// Accepts private keys, client secrets and refresh tokens as static credentials.
    pub(crate) allow_long_lived: bool,
    /// Stores material that the issuer has not accepted yet, unless it would replace a grant.
    pub(crate) skip_check: bool,
    /// The cluster receives the redirect of the login.
    pub(crate) is_hosted: bool,
    /// The login uses the device flow.
    pub(crate) is_on_device: bool,
    /// The refresh token is the code of a hosted login, which the first mint exchanges.
    pub(crate) deferred: Option<DeferredLogin>,
    /// The issuer's response, if the code of the login has been exchanged already.
    pub(crate) exchanged: Option<FinishedLogin>,
    /// The errors that were found while the first refresh was decoded. They are reported together
    /// with those that the planner finds.
    pub(crate) problems: RequestValidator,
}

/// A value that an operator gives: a static credential or material.
#[derive(Clone)]
pub(crate) struct PlainValue {
    pub(crate) secret: SecretSource,
    pub(crate) expires_at: Option<CalendarMs>,
}

/// Where the secret of a [`PlainValue`] comes from.
#[derive(Clone)]
pub(crate) enum SecretSource {
    Given(Secret),
    /// A declaration names the secret without having it, so the stored one stays.
    Stored,
}

impl PlainValue {
    pub(super) fn is_kept(&self) -> bool {
        matches!(self.secret, SecretSource::Stored)
    }

    /// The given text; empty if the stored secret stays.
    pub(crate) fn text(&self) -> &str {
        match &self.secret {
            SecretSource::Given(secret) => secret.expose_str().unwrap_or_default(),
            SecretSource::Stored => "",
        }
    }
}

impl ProviderChange {
    /// Turns a decoded request into a declaration. On the wire, an empty secret stands for the
    /// stored one.
    pub(crate) fn into_declaration(mut self) -> Self {
        for value in self.credentials.values_mut() {
            if value.text().is_empty() {
                value.secret = SecretSource::Stored;
            }
        }

        for refresh in &mut self.refreshes {
            let empty = refresh
                .secrets
                .extract_if(.., |_, secret| secret.is_empty());
            refresh.kept.extend(empty.map(|(name, _)| name));
        }

        Self {
            mode: Mode::Declare,
            ..self
        }
    }

    /// The names in `config` and `credentials`.
    pub(super) fn given(&self) -> impl Iterator<Item = &String> {
        self.config.keys().chain(self.credentials.keys())
    }

    /// Whether it has more than a value for the credential `name`, so that the name is no mistake.
    pub(super) fn singles_out(&self, name: &str) -> bool {
        let is_routed = |key| self.routes.iter().any(|route| route.names(&key));
        self.extra_credentials.iter().any(|extra| extra == name)
            || self.config.contains_key(&format!("{SERVER_PREFIX}{name}"))
            || name.parse().is_ok_and(is_routed)
    }

    pub(super) fn deleted(&self) -> impl Iterator<Item = &String> {
        self.delete_config.iter().chain(&self.delete_credentials)
    }
}

/// The part of a change that only connectors have.
#[derive(Default)]
pub(crate) struct ConnectorChange {
    pub(crate) add_return_to: Vec<String>,
    pub(crate) remove_return_to: Vec<String>,
    pub(crate) connect_url: Option<String>,
    /// 0 for the default.
    pub(crate) keep_alive_ms: Option<u64>,
    /// Restarts the mints of the connections that a restore has stopped.
    pub(crate) resume: bool,
    /// The issuer has just registered the client of this change.
    pub(crate) is_registration: bool,
    pub(crate) app_name: Option<String>,
    /// The checked tenant of the user whose login is planned.
    pub(crate) tenant: BTreeMap<String, String>,
}
