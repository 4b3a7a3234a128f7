//! The view of one credential in a snapshot.

use std::fmt;

use evermint_core::environment::Variable;
use evermint_core::profile::binding::Binding;
use evermint_proto::v1::AccessPolicy;

use super::{Snapshot, Token};
use crate::bundle::content::CredentialContent;
use crate::bundle::login_required::LoginRequired;
use crate::placeholder::fits;

/// A credential of an attached provider.
#[derive(Clone, Copy)]
pub struct Credential<'a> {
    pub(super) content: &'a CredentialContent,
    pub(super) snapshot: &'a Snapshot,
}

impl<'a> Credential<'a> {
    /// The provider's name.
    pub fn provider(self) -> &'a str {
        &self.content.provider
    }

    /// The provider's id, if the bundle has it.
    pub fn provider_id(self) -> Option<&'a str> {
        self.content.provider_id.as_deref()
    }

    /// The credential's key: the name of an environment variable.
    pub fn key(self) -> &'a str {
        &self.content.key
    }

    /// The scopes with which its tokens are requested, or else those of its login; empty for a static
    /// value.
    pub fn scopes(self) -> &'a [String] {
        &self.content.scopes
    }

    /// Whether its tokens come from a person's login.
    pub fn is_login(self) -> bool {
        self.content.is_login
    }

    /// Other variables from which the service's tools take this kind of token.
    pub fn aliases(self) -> &'a [String] {
        &self.content.aliases
    }

    /// Variables from which the service's tools take other credentials. Unset them for a child
    /// process, because its tools would prefer them to this one.
    pub fn rival_variables(self) -> &'a [String] {
        &self.content.rival_variables
    }

    /// Further variables from which the service's tools read its secrets. A child process may depend
    /// on them, so give them the placeholder instead of unsetting them.
    pub fn secret_variables(self) -> &'a [String] {
        &self.content.secret_variables
    }

    /// Whether the token is so new that the API may not know it yet, and may refuse it for that
    /// reason alone.
    pub fn is_too_young(self) -> bool {
        let known = self.content.known_at.zip(self.snapshot.held.as_ref());
        known.is_some_and(|(at, held)| self.snapshot.now(held) < at)
    }

    /// The environment variables of this credential, with or without a value.
    pub fn variables(self) -> &'a [Variable] {
        &self.content.variables
    }

    /// The endpoints to which the values may be sent.
    pub fn endpoints(self) -> &'a [Binding] {
        &self.content.endpoints
    }

    /// The rules for requests with the token. The client does not enforce them.
    pub fn access(self) -> Option<&'a AccessPolicy> {
        self.content.access.as_ref()
    }

    /// Whether this is an endpoint of the vendor that does not get the values, because they are
    /// used with a model gateway.
    pub fn is_withheld_from(self, host: &str, port: u16) -> bool {
        let mut withheld = self.content.withheld_endpoints.iter();
        withheld.any(|endpoint| fits(endpoint, host, port))
    }

    /// Whether this is the provider's model gateway on loopback. Placeholders resolve there, although
    /// it is none of the [`endpoints`](Self::endpoints).
    pub fn has_local_gateway(self, host: &str, port: u16) -> bool {
        let all = self.content.with_local_gateway.as_ref();
        all.and_then(|all| all.last())
            .is_some_and(|gateway| fits(gateway, host, port))
    }

    /// The endpoint with this host and port, to which the values may be sent at some path.
    pub fn endpoint(self, host: &str, port: u16) -> Option<&'a Binding> {
        let mut endpoints = self.content.endpoints.iter();
        endpoints.find(|endpoint| fits(endpoint, host, port))
    }

    /// The login that the token lacks, if the provider is a connector.
    pub fn login_required(self) -> Option<&'a LoginRequired> {
        self.snapshot.login_required(self.provider())
    }

    /// The token, or the reason why there is none.
    pub fn token(self) -> Token<'a> {
        Token {
            key: &self.content.key,
            slot: &self.content.slot,
            snapshot: self.snapshot,
        }
    }
}

impl fmt::Debug for Credential<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.content.fmt(f)
    }
}
