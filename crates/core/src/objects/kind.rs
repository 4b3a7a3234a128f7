//! Tells apart the kinds of objects that share the record types `Provider` and `Credential`.
//!
//! Connectors and their users' connections are stored as providers, and narrowed tokens as derived
//! credentials beside their parents. Code that lists or checks records should use the iterator for
//! one kind, or match on the kind, so that it cannot overlook one.

use std::sync::Arc;

use crate::connector::{Connection, Connector, Usage};
use crate::credential::Credential;
use crate::id::ProviderId;
use crate::indexes::following;
use crate::provider::Provider;
use crate::state::State;
use crate::time::CalendarMs;

/// What a [`Provider`] record stands for. It is computed, not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProviderKind<'a> {
    /// An account of the operator.
    Plain,
    /// The OAuth app of many users.
    Connector(&'a Connector),
    /// The grant of one user of a connector.
    Connection(&'a Connection),
}

/// What a [`Credential`] record stands for. It is computed, not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialKind {
    /// A static or refreshed credential of a plain provider.
    Own,
    /// A narrowing, which is minted with the material of its parent.
    Derived,
    /// The client and the settings of a connector. It is never minted.
    Template,
    /// The token of one user of this connector.
    Connection(ProviderId),
}

impl Provider {
    /// What the record stands for. The field `kind` is its type, such as `github`.
    pub fn record_kind(&self) -> ProviderKind<'_> {
        match (&self.connection, &self.connector) {
            (Some(connection), _) => ProviderKind::Connection(connection),
            (None, Some(connector)) => ProviderKind::Connector(connector),
            (None, None) => ProviderKind::Plain,
        }
    }

    /// Whether it is neither a connector nor a connection.
    pub fn is_plain(&self) -> bool {
        matches!(self.record_kind(), ProviderKind::Plain)
    }

    /// Whether it is the OAuth app of many users.
    pub fn is_connector(&self) -> bool {
        matches!(self.record_kind(), ProviderKind::Connector(_))
    }
}

impl Credential {
    /// What the record stands for.
    pub fn kind(&self) -> CredentialKind {
        match self.refresh.as_ref().and_then(|r| r.usage.as_deref()) {
            Some(Usage::Template) => CredentialKind::Template,
            Some(Usage::Connection { connector, .. }) => CredentialKind::Connection(*connector),
            None if self.id.key.is_derived() => CredentialKind::Derived,
            None => CredentialKind::Own,
        }
    }

    /// Whether it is the credential of a connector.
    pub fn is_template(&self) -> bool {
        self.kind() == CredentialKind::Template
    }

    /// Whether it is the credential of a connection.
    pub fn is_connection(&self) -> bool {
        matches!(self.kind(), CredentialKind::Connection(_))
    }

    /// Whether it is a narrowing of another credential.
    pub fn is_derived(&self) -> bool {
        self.kind() == CredentialKind::Derived
    }
}

impl State {
    /// The providers that are neither connectors nor connections.
    pub fn plain_providers(&self) -> impl Iterator<Item = &Arc<Provider>> {
        self.named_providers().filter(|p| p.is_plain())
    }

    /// The connectors of all workspaces.
    pub fn connectors(&self) -> impl Iterator<Item = &Arc<Provider>> {
        let ids = self.connector_ids.iter();
        ids.filter_map(|id| self.providers.get(id))
    }

    /// The plain providers that follow `after`, ordered by their creation time and id.
    pub fn plain_providers_by_age(
        &self,
        after: Option<(CalendarMs, ProviderId)>,
    ) -> impl Iterator<Item = &Arc<Provider>> {
        let ages = self.plain_providers_by_age.range(following(after));
        ages.filter_map(|(_, id)| self.providers.get(id))
    }

    /// Plain providers and connectors: what has a name of its own, and can be attached.
    pub fn named_providers(&self) -> impl Iterator<Item = &Arc<Provider>> {
        let ids = self.named_provider_ids.iter();
        ids.filter_map(|id| self.providers.get(id))
    }

    /// The derived credentials that sandboxes and clients use.
    pub fn derived_credentials(&self) -> impl Iterator<Item = &Arc<Credential>> {
        self.credentials_of_named_providers()
            .filter(|c| c.is_derived() && !c.is_unused())
    }

    /// The credentials of all connections. There can be a million.
    pub fn connection_credentials(&self) -> impl Iterator<Item = &Arc<Credential>> {
        self.credentials.values().filter(|c| c.is_connection())
    }
}
