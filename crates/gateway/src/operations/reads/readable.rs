//! Resolves the credential that a token request names, among those that its caller may read.

use std::sync::Arc;

use evermint_core::attachment::{Attachment, Narrowed};
use evermint_core::client::{OAuthClient, limit};
use evermint_core::connector::UserId;
use evermint_core::credential::Credential;
use evermint_core::derived;
use evermint_core::id::{CredentialKey, Name, Position, Workspace};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_proto::reason::Reason;

use crate::auth::caller::{Call, Caller, Permit};
use crate::auth::roles::Role;
use crate::auth::sandbox_token::TokenError;
use crate::bundle::{access, encode};
use crate::error::{self, Error};
use crate::operations::Operations;

/// The credential in a request. Without a name, the caller gets the only one that it may read.
#[derive(Clone, Debug, Default)]
pub(crate) struct TokenName {
    pub(crate) workspace: Option<Workspace>,
    pub(crate) provider: Option<Name>,
    /// The key of a credential, or of one of its additional outputs.
    pub(crate) key: Option<CredentialKey>,
    /// The user whose token is wanted from a connector. A sandbox needs none.
    pub(crate) user: Option<UserId>,
}

/// A credential that the caller may read, with the key that it asked for.
pub(super) struct ReadableCredential {
    /// The position of the state that it is from.
    pub(super) at: Position,
    pub(super) provider: Arc<Provider>,
    pub(super) credential: Arc<Credential>,
    pub(super) key: CredentialKey,
    /// The terms of the sandbox's attachment, which can rename the credential's variables.
    pub(super) terms: Attachment,
    /// Whether it is known that no replica has an older token that is still live. The read then
    /// need not wait for the other replicas. Only the wait for a connection's mint sets this.
    pub(super) is_only: bool,
    /// Set if the user of a connector has no grant that works.
    required_login: Option<Box<evermint_proto::v1::LoginRequired>>,
}

impl ReadableCredential {
    /// The position at which its value was committed.
    pub(super) fn position(&self) -> Position {
        let value = self.credential.value.as_ref();
        value.map_or(Position(0), |value| value.position)
    }
}

impl Operations {
    /// Whether `name` is that of one credential that the caller may read.
    pub(crate) fn may_read(&self, call: &Call, name: &TokenName) -> bool {
        let found = self.readable_credential(call, name);
        found
            .err()
            .is_none_or(|e| e.reason == Reason::LoginRequired)
    }

    /// Finds the credential of a request that the caller may read. A user's connection has to have
    /// a grant.
    pub(super) fn readable_credential(
        &self,
        call: &Call,
        name: &TokenName,
    ) -> Result<(ReadableCredential, Permit), Error> {
        let (mut found, permit) = self.permitted_credential(call, name)?;
        match found.required_login.take() {
            Some(login) => Err(error::login_required(*login, &found.provider.workspace)),
            None => Ok((found, permit)),
        }
    }

    /// Like [`readable_credential`](Self::readable_credential), but also returns a connection whose
    /// user has to log in.
    pub(super) fn permitted_credential(
        &self,
        call: &Call,
        name: &TokenName,
    ) -> Result<(ReadableCredential, Permit), Error> {
        let state = self.state();
        let (readable, permit) = match &call.caller {
            Caller::Client(client) if client.config.backend.is_some() => {
                return Err(error::denied(
                    "a backend cannot read tokens; run the call in one of its sandboxes",
                ));
            }
            Caller::Client(client) => {
                // The client may have changed since its login.
                let client = state.clients.get(&client.id).ok_or(TokenError::Revoked)?;
                let bindings = client.config.credentials.iter();
                let readable = bindings.flat_map(|binding| {
                    let provider = state.providers.get(&binding.provider);
                    candidates(&state, provider, binding.narrowed.as_ref(), None)
                });
                let readable = readable.filter(|c| client.may_read(&c.credential.id));

                let selected = selected_by_labels(&state, client, name.provider.as_ref());
                let selected = selected
                    .into_iter()
                    .flat_map(|p| candidates(&state, Some(p), None, None));
                (readable.chain(selected).collect(), call.permit_own()?)
            }
            Caller::Sandbox(claims) => {
                let sandbox = state.sandboxes.get(&claims.sandbox);
                let attached = sandbox.iter().flat_map(|s| &s.providers);
                let readable = attached.flat_map(|id| {
                    let terms = sandbox.and_then(|s| s.attachments.get(id));
                    let narrowed = terms.and_then(|terms| terms.narrowed.as_ref());
                    candidates(&state, state.providers.get(id), narrowed, terms)
                });
                (readable.collect(), call.permit_own()?)
            }
            Caller::Anyone | Caller::Operator(_) => {
                let default = Workspace::default_workspace();
                let workspace = name.workspace.as_ref().unwrap_or(&default);
                let permit = call.require(Role::Editor, workspace)?;
                let provider = name.provider.as_ref();
                let provider = provider.and_then(|name| state.provider_named(workspace, name));
                (candidates(&state, provider, None, None), permit)
            }
        };
        let chosen = choose(readable, name)?;

        // An agent enforces a sandbox's rules, so the sandbox must not get the token in any other
        // way.
        if let Caller::Sandbox(claims) = &call.caller
            && access::is_restricted(&state, claims.sandbox, chosen.provider.id)
        {
            return Err(error::denied(access::RESTRICTED));
        }
        Ok((self.select_connection(&state, call, name, chosen)?, permit))
    }

    /// If `found` belongs to a connector, replaces it by the credential of the user's connection.
    fn select_connection(
        &self,
        state: &State,
        call: &Call,
        name: &TokenName,
        mut found: ReadableCredential,
    ) -> Result<ReadableCredential, Error> {
        let connector = Arc::clone(&found.provider);
        let named = name.user.as_ref();
        if !connector.is_connector() {
            return match named {
                None => Ok(found),
                Some(_) => Err(error::invalid_field("user", "is only for connectors")),
            };
        }

        let mut sandbox = None;
        let user = match &call.caller {
            Caller::Sandbox(claims) => {
                sandbox = state.sandboxes.get(&claims.sandbox);
                let user = sandbox.and_then(|sandbox| sandbox.user.as_ref());
                let user = user.filter(|user| named.is_none_or(|named| named == *user));
                user.ok_or_else(|| error::denied("a sandbox gets the tokens of its own user only"))?
            }
            Caller::Anyone | Caller::Operator(_) | Caller::Client(_) => named.ok_or_else(|| {
                error::invalid_field("user", "is missing; a connector has a token for each user")
            })?,
        };

        // Without a connection, `found` keeps the connector's own credential, which never has a
        // grant.
        if let Some(connection) = state.connection(connector.id, user)
            && let Some(credential) = state.sole_credential(connection)
        {
            (found.provider, found.credential) = (Arc::clone(connection), Arc::clone(credential));
        }
        let now = self.replica.now();
        let missing_grant = match sandbox {
            Some(sandbox) => found.credential.missing_grant_in(sandbox, now),
            None => found.credential.missing_grant(now),
        };
        found.required_login =
            missing_grant.map(|why| Box::new(encode::login(&connector, user, why)));
        Ok(found)
    }
}

/// The providers that a client may read by its label selector. If the request names one, only that
/// one is considered. Otherwise the list is cut off, because two are enough to make the request
/// ambiguous.
fn selected_by_labels<'s>(
    state: &'s State,
    client: &OAuthClient,
    named: Option<&Name>,
) -> Vec<&'s Arc<Provider>> {
    let selects =
        |p: &&Arc<Provider>| p.workspace == client.workspace && client.selects(p.id, &p.labels);
    match named {
        _ if client.config.labels.is_empty() => Vec::new(),
        Some(name) => Vec::from_iter(
            state
                .provider_named(&client.workspace, name)
                .filter(selects),
        ),
        None => state
            .named_providers()
            .filter(selects)
            .take(limit::CREDENTIALS)
            .collect(),
    }
}

/// The credentials that a reader gets from a provider. With a narrowing, it gets no other than the
/// derived one.
fn candidates(
    state: &State,
    provider: Option<&Arc<Provider>>,
    narrowed: Option<&Narrowed>,
    terms: Option<&Attachment>,
) -> Vec<ReadableCredential> {
    let Some(provider) = provider else {
        return Vec::new();
    };

    let terms = terms.cloned().unwrap_or_default();
    let granted = derived::granted(state, provider, narrowed).into_iter();
    let readable = granted.map(|credential| ReadableCredential {
        at: state.meta.position,
        provider: Arc::clone(provider),
        key: terms.variable(&credential.id.key),
        credential,
        terms: terms.clone(),
        is_only: false,
        required_login: None,
    });
    readable.collect()
}

/// Chooses the credential that a request names among those that its caller may read.
fn choose(
    mut readable: Vec<ReadableCredential>,
    name: &TokenName,
) -> Result<ReadableCredential, Error> {
    readable.sort_by(|a, b| a.credential.id.cmp(&b.credential.id));
    readable.dedup_by(|a, b| a.credential.id == b.credential.id);
    let workspace = name.workspace.as_ref();
    let key = name.key.as_ref();
    readable.retain(|found| {
        let has_variable = |key: &CredentialKey| {
            let mut names = found.credential.names().into_iter();
            names.any(|name| found.terms.variable(name) == *key)
        };
        workspace.is_none_or(|workspace| found.provider.workspace == *workspace)
            && name
                .provider
                .as_ref()
                .is_none_or(|n| found.provider.name == *n)
            && key.is_none_or(has_variable)
    });
    let mut readable = readable.into_iter();

    match (readable.next(), readable.next()) {
        (Some(mut found), None) => {
            found.key = key.cloned().unwrap_or(found.key);
            Ok(found)
        }
        (Some(first), Some(second)) => {
            let names = [first, second].into_iter().chain(readable);
            let names = names.map(|found| format!("{}/{}", found.provider.name, found.key));
            let names = names.collect::<Vec<_>>().join(", ");
            let message =
                format!("the request matches several credentials; name one of them: {names}");
            Err(error::new(Reason::AmbiguousCredential, message))
        }
        (None, _) => Err(error::new(
            Reason::UnknownCredential,
            format!(
                "there is no such credential, or the caller may not read it; {} shows the \
                 credentials of a client",
                suggest!("client get CLIENT")
            ),
        )),
    }
}
