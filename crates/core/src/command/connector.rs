//! Commands for the connections of users, and for hosted logins.
//!
//! `crate::connector` describes how connectors are stored. A *hosted login* is the OAuth flow on
//! the cluster's own pages by which a user creates a connection. The handlers are in
//! `apply/connector`. A connector's *template* is the credential that stores its OAuth client, from
//! which the connections take their configuration.
#![allow(missing_docs, reason = "the names say it")]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::UpdateConnector;
use crate::connector::UserId;
use crate::connector::login::{Login, LoginId, LoginStage};
use crate::credential::RefreshConfig;
use crate::granted::Granted;
use crate::id::{CredentialId, Generation, ProviderId};
use crate::secret::Sealed;

/// Creates connections from existing refresh tokens, and skips users who already have one. A new
/// connection is not minted until it is read or its keep-alive is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportConnections {
    pub connector: ProviderId,
    pub grants: Vec<ImportedGrant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedGrant {
    pub id: ProviderId,
    pub user: UserId,
    pub refresh_token: Sealed,
    /// The time since the issuer has last seen the refresh token.
    pub unused_ms: u64,
    pub settings: BTreeMap<String, String>,
    /// The configuration, if the settings make it differ from the template.
    pub config: Option<Box<RefreshConfig>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted: Option<Box<Granted>>,
}

/// Stores a user's own API key, in place of an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUserKey {
    pub connector: ProviderId,
    pub user: UserId,
    /// The connection for which `key` is sealed.
    pub id: ProviderId,
    /// Whether the user had no connection. The command is refused if that has changed.
    pub is_new: bool,
    pub key: Sealed,
}

/// Deletes a connection, and revokes its grant if the issuer can.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteConnection {
    pub id: ProviderId,
    /// The connector's secrets, sealed for this connection, because the revocation may still be
    /// running after the connector is deleted.
    pub material: BTreeMap<String, Sealed>,
    /// Whether to skip the revocation, so that the grant stays valid at the issuer.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub keeps_grant: bool,
    /// A configuration with the revocation endpoint, if the profile has gained one since the user's
    /// login.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub endpoint: Option<Box<RefreshConfig>>,
}

/// Makes a connection due for a reader. It names the generation, so any number of readers cause one
/// mint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MintOnDemand {
    pub credential: CredentialId,
    pub generation: Generation,
}

/// Removes the expired tokens of connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropExpiredTokens {
    pub credentials: Vec<CredentialId>,
}

/// Applies a connector's [`Reschedule`](crate::connector::Reschedule) to its next connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RescheduleConnections {
    pub connector: ProviderId,
}

/// Stores a new login link, and removes expired logins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateLogin {
    pub login: Login,
    /// For the audit trail.
    pub user: Option<UserId>,
}

/// Advances a login from the stage `from` to the next one. Refused if the login has already left
/// that stage, or has expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceLogin {
    pub id: LoginId,
    pub from: LoginStage,
    /// The content for the next stage; `None` ends the login.
    pub sealed: Option<serde_bytes::ByteBuf>,
}

impl AdvanceLogin {
    /// The step that stores `sealed`, or with `None` ends the login.
    pub fn new(id: LoginId, from: LoginStage, sealed: Option<Vec<u8>>) -> Self {
        let sealed = sealed.map(Into::into);
        Self { id, from, sealed }
    }
}

/// Changes the OAuth client of a connector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AmendConnector {
    pub update: UpdateConnector,
    /// The names of the secrets that `update` adds, replaces or removes.
    pub changed: BTreeSet<String>,
    pub rollout: Rollout,
}

/// How a changed client reaches the users of a connector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rollout {
    /// It is pending until one of these connections has minted with it.
    TestedBy(Vec<ProviderId>),
    /// It applies immediately, and cancels pending changes.
    Untested,
    /// The issuer has just registered it. New logins use it, and existing grants keep their client
    /// id.
    Registered,
}

/// Deletes a connection if its first login has failed, so that it has never had a grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropFailedLogin {
    pub id: ProviderId,
}
