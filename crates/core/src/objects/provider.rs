//! The stored types of providers, routes and sandboxes.
//!
//! A *provider* is an account at an external service, and has credentials. A *route* names a model
//! and the provider that serves it. A *sandbox* is the identity of a program: it lists the
//! providers that are *attached* to it, and receives their tokens and routes in its *bundle*. The
//! `touched` positions of these objects determine the generation of that bundle.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::attachment::Attachment;
use crate::client::IdentityRule;
use crate::connector::{Connection, Connector, UserId};
use crate::custody::Custody;
use crate::hosts::HostPattern;
use crate::id::{
    ClientId, CredentialKey, Name, Position, ProviderId, ProviderType, SandboxId, Workspace,
};
use crate::key_server::KeyServers;
pub use crate::labels::Labels;
use crate::renewal::ChainEnd;
use crate::time::{CalendarMs, UnixMs};
use crate::upstream::RouteUpstream;

/// Limits of providers in bytes and entries.
pub mod limit {
    /// Credentials of one provider.
    pub const CREDENTIALS: usize = 32;
    /// Config entries of one provider.
    pub const CONFIG: usize = 64;
    /// A config or material key.
    pub const MAP_KEY: usize = 256;
    /// A config or material value.
    pub const MAP_VALUE: usize = 8192;
    /// Material entries of one refresh.
    pub const MATERIAL: usize = 64;
    /// Providers attached to one sandbox.
    pub const ATTACHED: usize = 32;
    /// A model name.
    pub const MODEL: usize = 256;
}

/// A named account at an issuer or API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    /// The unique id.
    pub id: ProviderId,
    /// The scope of its name.
    pub workspace: Workspace,
    /// Unique within the workspace.
    pub name: Name,
    /// The provider type; never changes.
    pub kind: ProviderType,
    /// Settings that are not secret, such as a base URL.
    pub config: BTreeMap<String, String>,
    /// The keys of its credentials in order.
    pub credentials: Vec<CredentialKey>,
    /// The [server](crate::key_server) of each credential: the party that its value belongs to, such
    /// as the vendor or a company's gateway. Only that party's hosts get the value.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub servers: KeyServers,
    /// Increases with every change by an operator, for optimistic concurrency.
    pub version: u64,
    /// When it was created.
    pub created_at: CalendarMs,
    /// The newest log position that changed a bundle with this provider, except for its
    /// credentials.
    pub touched: Position,
    /// Lists and clients select providers by these.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Set if it is the OAuth app of many users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connector: Option<Box<Connector>>,
    /// Set if it is the grant of one user of a connector. Its name is then that of the connector.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<Box<Connection>>,
    /// The set of files for which `evermint apply` created it; empty if it did not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set: String,
}

/// An inference route: model and credential for the calls of sandboxes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The scope of its name.
    pub workspace: Workspace,
    /// Unique within the workspace.
    pub name: Name,
    /// The provider of the credential.
    pub provider: ProviderId,
    /// The credential's key; `None` for the provider's first one. The cluster fills it in before
    /// another key becomes the first.
    pub credential: Option<CredentialKey>,
    /// Whether the cluster has filled in `credential`, so that it is not the operator's choice.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_pinned: bool,
    /// Whether the operator named none of the provider's several credentials, and the cluster chose
    /// one that seems to belong to another server, such as the vendor's key for a gateway's URL.
    /// The route sends that credential, but its URL is no evidence of where the credential belongs.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_doubtful: bool,
    /// The model that calls use.
    pub model: String,
    /// Time limit of one call in seconds; 0 if the sandbox decides.
    pub timeout_secs: u64,
    /// Whether sandboxes can use the provider only for the models of its routes.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub limit_models: bool,
    /// The route's own URL and headers.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub upstream: RouteUpstream,
    /// Starts at 1 and increases with every change.
    pub version: u64,
    /// The log position of the newest change.
    pub touched: Position,
    /// The set of files for which `evermint apply` created it; empty if it did not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set: String,
}

impl Route {
    /// The credential that is the route's token. `provider` may no longer have it.
    pub fn token<'a>(&'a self, provider: &'a Provider) -> Option<&'a CredentialKey> {
        self.credential.as_ref().or(provider.credentials.first())
    }

    /// Whether one of the route's own headers carries the credential `key`.
    pub fn has_in_header(&self, key: &CredentialKey) -> bool {
        let mut headers = self.upstream.headers.values();
        headers.any(|header| header.credential.as_ref() == Some(key))
    }
}

/// The prefix of the secret with which a sandbox's programs authenticate to a shared agent. It also
/// lets secret scanners recognize it.
pub const SANDBOX_SECRET_PREFIX: &str = "evermint-sandbox-";

/// The identity of a program that reads a bundle. It is only a record, and does not confine any
/// process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    /// The unique id.
    pub id: SandboxId,
    /// The scope of its name, and the workspace of its routes.
    pub workspace: Workspace,
    /// Unique within the workspace.
    pub name: Name,
    /// The attached providers in the order of attachment.
    pub providers: Vec<ProviderId>,
    /// The epoch of valid tokens. Tokens with a lower epoch are revoked.
    pub token_epoch: u64,
    /// Increases with every change, for optimistic concurrency.
    pub version: u64,
    /// When it was created.
    pub created_at: CalendarMs,
    /// The log position of the newest change.
    pub touched: Position,
    /// The newest sandbox token of each holder, the newest last, to detect a copied token (see
    /// `crate::renewal`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renewals: Vec<ChainEnd>,
    /// The identity tokens of its platform with which it can authenticate instead of a sandbox
    /// token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IdentityRule>,
    /// Identity tokens that were issued until this date are revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_at: Option<CalendarMs>,
    /// The restrictions of the attached providers. A provider with the default attachment has no
    /// entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attachments: BTreeMap<ProviderId, Attachment>,
    /// When it expires, by the cluster clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<UnixMs>,
    /// When its limited lifetime began, by the cluster clock. Recorded from feature level 6 on.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub ttl_from: UnixMs,
    /// Whether it has expired and waits for its deletion. Nothing is minted for it meanwhile.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_suspended: bool,
    /// The user whose tokens it gets from connectors; never changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<UserId>,
    /// The only hosts without a credential that it may reach through an agent; empty if there is no
    /// limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_hosts: Vec<HostPattern>,
    /// The [backend](crate::backend) that created it; never changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<ClientId>,
    /// For each connector whose connection was replaced or deleted while it was attached, the id of
    /// the account that the user had before.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accounts: BTreeMap<ProviderId, String>,
    /// The operator who created it, as the audit trail names them. Recorded from feature level 13 on.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub creator: String,
    /// Its holders, and whether it is suspended.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub custody: Custody,
    /// The set of files for which `evermint apply` created it; empty if it did not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set: String,
}

impl Sandbox {
    /// The restrictions with which it uses a provider.
    pub fn attachment(&self, provider: ProviderId) -> Attachment {
        self.attachments.get(&provider).cloned().unwrap_or_default()
    }

    /// Whether it has expired by the cluster clock. It is deleted only once that is
    /// [certain](crate::state::State::deletable_from).
    pub fn is_expired(&self, now: UnixMs) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}
