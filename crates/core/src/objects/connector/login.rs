//! The stored form of a *hosted login*: the OAuth authorization code flow on pages that the cluster
//! serves.
//!
//! An app creates a login link. The user's browser opens it and signs in at the issuer, which
//! redirects back with a code. The app then confirms the user, and a mint exchanges the code. Each
//! step can reach a different replica and must work only once, so the progress is part of the
//! replicated state.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{Name, Workspace};
use crate::profile::connection::WantedValue;
use crate::state::State;
use crate::time::UnixMs;

/// How long a login that was opened may continue after its link has expired.
pub const LOGIN_TIME: Duration = Duration::from_secs(900);

/// Maximum number of unfinished logins of one workspace.
pub const LOGINS_MAX: usize = 20_000;

/// The name of the [`LoginValues`] in a refresh's secret material. They mark the refresh as one
/// whose next mint exchanges an authorization code. An operator cannot supply material with this
/// name, and the commit of the first mint removes it.
pub const LOGIN_VALUES: &str = "login_values";

/// Why a login with [`LoginValues::needs_refresh_token`] has failed.
pub const NO_REFRESH_TOKEN: &str = "the issuer gave no refresh token, and the stored grant has one; ask for it with the scope offline_access or a new consent, or delete the stored grant first";

/// Identifies a login. Ids are ordered by the expiry of their links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LoginId {
    /// The link can be opened until this time of the cluster clock.
    pub link_ends_at: UnixMs,
    /// Distinguishes logins. It is no secret.
    pub random: u64,
}

impl LoginId {
    /// The time after which no step can follow `stage`, if the clock was never wrong.
    pub(crate) fn deadline(self, stage: LoginStage) -> UnixMs {
        match stage {
            LoginStage::Created => self.link_ends_at,
            LoginStage::Opened | LoginStage::Returned => self.link_ends_at + LOGIN_TIME,
        }
    }
}

impl State {
    /// Whether it is too late at `now` for the next step of a login.
    pub fn has_login_expired(&self, login: &Login, now: UnixMs) -> bool {
        // If the cluster clock has jumped ahead by mistake, the deadline is extended by that jump.
        // The extension is calculated here because the deadline is part of the link's URL, and
        // cannot be rewritten.
        let deadline = login.id.deadline(login.stage);
        deadline + self.meta.clock_changes.undone_since(deadline) <= now
    }
}

/// A login that has not been confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The unique id.
    pub id: LoginId,
    /// The workspace of its target.
    pub workspace: Workspace,
    /// The name of the connector or the provider.
    pub target: Name,
    /// The last step that was taken.
    pub stage: LoginStage,
    /// The rest of the login's data, encrypted with a key from the secret of the next step. The
    /// cluster does not store that secret.
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

/// The steps of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginStage {
    /// The link exists.
    Created,
    /// A browser has opened it.
    Opened,
    /// The issuer has sent that browser back with a code.
    Returned,
}

/// Instructions for the mint that exchanges a login's authorization code: the settings that it has
/// to store for the connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginValues {
    /// The settings from the issuer's redirect.
    pub known: BTreeMap<String, String>,
    /// The values to extract from the token response or from an API of the issuer.
    pub wanted: Vec<WantedValue>,
    /// Whether the login would replace a working refresh token. It then fails unless the issuer
    /// returns a new one.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub needs_refresh_token: bool,
}
