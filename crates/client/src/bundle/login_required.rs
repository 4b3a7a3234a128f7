//! Tells an application that its user has to log in at a connector before the user's sandbox can
//! get a token.

use std::fmt;

use evermint_core::suggest;
use evermint_core::suggestion::inert;
use evermint_proto::v1;

/// The sandbox's user has no working grant at a connector. After the login, the client receives the
/// token, and a running program needs no restart.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoginRequired {
    /// The connector's name, which is the provider of its credentials and routes.
    pub connector: String,
    /// The app's id of the user.
    pub user: String,
    /// `missing` if the user has not connected, `ended` if the issuer refuses the grant,
    /// `other-account` if the user has connected another account than the sandbox has used.
    pub grant: String,
    /// The app's page where the user connects, if the connector names one.
    pub connect_url: Option<String>,
    /// The path of the cluster's API at which the app creates a link with a POST. Empty if
    /// the connector takes its users' own API keys.
    pub link_path: String,
}

impl From<v1::LoginRequired> for LoginRequired {
    fn from(login: v1::LoginRequired) -> Self {
        Self {
            connector: login.connector,
            user: login.user,
            grant: login.grant,
            connect_url: Some(login.connect_url).filter(|url| !url.is_empty()),
            link_path: login.link_path,
        }
    }
}

impl fmt::Display for LoginRequired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (connector, user) = (&self.connector, &self.user);
        if self.grant == "missing" && self.link_path.is_empty() {
            write!(f, "user {user:?} has not stored an API key for {connector}")?;
            return match &self.connect_url {
                Some(url) => write!(f, "; ask the user to enter one at {}", inert(url)),
                None => write!(
                    f,
                    "; the app stores one, or {}",
                    suggest!(
                        "connector set-key {} --user {} --key @FILE",
                        connector,
                        user
                    )
                ),
            };
        }

        match self.grant.as_str() {
            "other-account" => {
                return write!(
                    f,
                    "user {user:?} has connected another account to {connector}; start a new \
                     sandbox, or let this one use that account with {}",
                    suggest!("sandbox attach SANDBOX {}", connector)
                );
            }
            "missing" => write!(f, "user {user:?} has not connected {connector}")?,
            _ => write!(
                f,
                "the authorization of user {user:?} for {connector} has expired or was revoked"
            )?,
        }
        match &self.connect_url {
            Some(url) => write!(f, "; ask the user to connect at {}", inert(url)),
            None => write!(
                f,
                "; the user needs a link, from {} or POST {}",
                suggest!("connector link {} --user {}", connector, user),
                self.link_path
            ),
        }
    }
}

impl std::error::Error for LoginRequired {}
