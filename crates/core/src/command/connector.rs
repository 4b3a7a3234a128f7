//! Commands for the connections of users, and for hosted logins.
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

/// Creates the connections of users who have none. They are not due before their keep-alive.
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

/// Deletes a connection, and revokes its grant if the issuer can.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteConnection {
    pub id: ProviderId,
    /// The secrets of the app, sealed for this connection: the revocation can outlast the connector.
    pub material: BTreeMap<String, Sealed>,
    /// Whether the issuer is not told.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub keeps_grant: bool,
    /// Has the revocation endpoint, if the profile has got one since the login.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub endpoint: Option<Box<RefreshConfig>>,
}

/// Makes a connection due for a reader. It names the generation, so any number of readers cause one mint.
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

/// Stores a link, and removes expired logins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateLogin {
    pub login: Login,
    /// For the audit trail.
    pub user: Option<UserId>,
}

/// Takes the step after `from`. Refused if it was taken before, or is too late.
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
    /// The names of the secrets that it adds, replaces or removes.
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
    /// The issuer has just registered it. New logins use it, and existing grants keep their client id.
    Registered,
}

/// Deletes a connection if its first login has failed, so that it has never had a grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropFailedLogin {
    pub id: ProviderId,
}
