//! Resolves what OAuth clients may read, and checks how they log in.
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

use evermint_core::backend::Backend;
use evermint_core::client::{ClientBinding, ClientSecret, IdentityRule};
use evermint_core::command::Command;
use evermint_core::id::{CredentialKey, Name, Workspace};
use evermint_core::provider::{Labels, Provider};
use evermint_core::secret::Secret;

use super::Operations;
use crate::auth::caller::{Call, Permit};
use crate::auth::identity::identity_rules;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::login::steps::random;

/// Prefix that identifies client secrets, also for secret scanners.
pub(crate) const SECRET_PREFIX: &str = "evermint-client-";

/// A [`Backend`], by the names of its connectors and providers.
pub(crate) struct NewBackend {
    pub(crate) connectors: Vec<Name>,
    pub(crate) providers: Vec<Name>,
    pub(crate) labels: Labels,
}

impl Operations {
    pub(crate) async fn resolve_backend(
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
    pub(crate) async fn backend_bindings(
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
    pub(crate) async fn bindings(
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

    /// Checks the identity rule of a new client or sandbox against those of other workspaces.
    pub(crate) async fn check_identity_rule(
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
    pub(crate) async fn confirm_identity_rule(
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
}

/// A new secret with 256 random bits, and its stored form.
pub(crate) fn generate_secret(prefix: &str) -> Result<(Secret, ClientSecret), Error> {
    let random = random::<32>()?;
    let mut text = String::with_capacity(prefix.len() + 2 * random.len());
    text.push_str(prefix);
    for byte in *random {
        let _ = write!(text, "{byte:02x}");
    }
    let secret = Secret::from(text);
    let stored = ClientSecret::new(secret.expose());
    Ok((secret, stored))
}
