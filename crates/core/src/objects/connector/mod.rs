//! Connectors: one OAuth app, and the grants of its many users.
//!
//! Connectors and their connections are both stored as providers, so that the mint protocol needs
//! no special case for them:
//! - A *connector* has one credential, its *template*. The template has the app's configuration and
//!   secrets, and is never minted.
//! - A connection has the name of its connector and one ordinary credential, whose only material is
//!   the user's refresh token.
//!
//! Most users are idle, so a connection is minted only when somebody reads its token, or as a
//! keep-alive. A connector of a static type has no OAuth app: its connections hold the users' own
//! API keys, as values that are pushed and never minted. `docs/internals/grants.md` explains the design.

pub mod login;
pub mod problems;
mod queries;

use std::str::FromStr;
use std::sync::Arc;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::id::{CredentialKey, ProviderId};
use crate::merge::{merge_list, merge_value};
use crate::small_map::SmallMap;
use crate::time::CalendarMs;

/// Maximum number of return addresses of a connector.
pub const RETURN_TO_MAX: usize = 32;

/// Maximum number of connections in one command.
pub const BATCH_MAX: usize = 500;

/// Maximum number of connections that one command looks at. It changes at most [`BATCH_MAX`].
pub const EXAMINED_MAX: usize = 4 * BATCH_MAX;

/// The name of the public material that holds the scopes of a login. They belong to the user's
/// grant, so a connection keeps them when its connector changes.
pub const LOGIN_SCOPE: &str = "login_scope";

/// Why a task gets no value from a connector of a static type.
pub const NO_KEY: &str = "the user has not stored an API key";

/// Why a connector of a static type refuses links, imports and mints.
pub const NO_LOGINS: &str = "its users store their own API keys, so it has no OAuth app, logins or mints; \
                             store a key with PUT /v1/connectors/NAME/connections/USER";

/// An app's own id of a user, such as an email address. Ids are compared exactly.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct UserId(Arc<str>);

crate::string_conversions!(UserId);

impl UserId {
    /// Maximum length in bytes.
    pub const MAX_LEN: usize = 256;

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for UserId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.is_empty() {
            Err("must not be empty")
        } else if text.len() > Self::MAX_LEN {
            Err("is longer than 256 bytes")
        } else if text.contains(char::is_control) || text.trim() != text {
            Err("must have no control characters, and no spaces at its ends")
        } else {
            Ok(Self(text.into()))
        }
    }
}

/// The settings that only a connector has, in addition to those of every provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connector {
    /// The addresses to which a login may return.
    pub return_to: Vec<String>,
    /// The app's page where a user connects; empty if there is none.
    pub connect_url: String,
    /// A connection that nobody reads is minted after this time at the latest.
    pub keep_alive_ms: u64,
    /// The name of the app on the hosted pages; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub app_name: String,
    /// Set if users store their own API keys instead of logging in: the variable of such a key. It
    /// never changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_key: Option<CredentialKey>,
}

impl Connector {
    /// Whether both have the same app name and addresses, that is, whether they differ at most in
    /// their keep-alive.
    pub fn looks_like(&self, other: &Self) -> bool {
        *self
            == Self {
                keep_alive_ms: self.keep_alive_ms,
                ..other.clone()
            }
    }

    /// Applies the changes between `from` and `to` to these settings, and keeps all others. A
    /// change that has waited for a mint therefore does not undo the edits that were made
    /// meanwhile.
    pub(crate) fn merge(&mut self, from: &Self, to: &Self) {
        let Self {
            return_to,
            connect_url,
            keep_alive_ms,
            app_name,
            user_key: _,
        } = self;
        merge_list(return_to, &from.return_to, &to.return_to);
        merge_value(connect_url, &from.connect_url, &to.connect_url);
        merge_value(keep_alive_ms, &from.keep_alive_ms, &to.keep_alive_ms);
        merge_value(app_name, &from.app_name, &to.app_name);
    }
}

/// A change of a connector that is reaching its connections, one batch per log command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reschedule {
    /// Whether the client has changed, so that misconfigured connections are tried again.
    pub retries_misconfigured: bool,
    /// Whether the connections that a restore has stopped are resumed.
    pub resumes: bool,
    /// Whether the keep-alive interval has become shorter.
    pub shortens_keep_alive: bool,
    /// The first user of the next batch; empty before the first one.
    pub next_user: String,
    /// The number of connections in the batches so far.
    pub examined: u64,
}

/// The fields that only a user's connection has, in addition to those of every provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The connector, which has the app's configuration and secrets.
    pub connector: ProviderId,
    /// Unique within the connector.
    pub user: UserId,
    /// The date of the newest login or import.
    pub connected_at: CalendarMs,
    /// The user's settings from feature level 4 on. They are not in the provider's `config`,
    /// because a `BTreeMap` allocates 550 bytes for its first entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settings: Option<SmallMap<String, String>>,
}

/// The role of a refresh that belongs to a connector or a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Usage {
    /// The connector's template, which is never minted.
    Template,
    /// The grant of one user.
    Connection {
        /// The connector whose template it uses.
        connector: ProviderId,
        /// The date at which the login ends, if the profile knows it. It is not part of the
        /// configuration, which all connections share in memory.
        login_ends_at: Option<CalendarMs>,
    },
}

/// Why a user has to log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum MissingGrant {
    /// The user has no connection.
    Missing,
    /// The issuer refuses the grant.
    Ended,
    /// The user has connected another account than the one that the reading sandbox has used.
    OtherAccount,
}
