//! The sessions of signed-in browsers.
//!
//! The cookie holds only a random id, and the user's token stays in the replica's memory. Browsers
//! send a cookie to the servers on all ports of its host, so a token in it could leak to one of
//! them.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::uri::Authority;
use evermint_gateway::LocalLogin;

use super::expiring::Expiring;
use super::scheme::{Scheme, host};

/// Time until a browser has to log in again.
const LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// The name of the cookie. It includes the port, because people reach several clusters through
/// tunnels on the same host.
fn cookie_name(headers: &HeaderMap) -> String {
    let host = host(headers).parse::<Authority>().ok();
    let port = host.and_then(|host| host.port_u16()).unwrap_or(80);
    format!("evermint-{port}")
}

/// The current logins.
pub(crate) struct Sessions {
    scheme: Scheme,
    logins: Expiring<LocalLogin>,
}

impl Sessions {
    pub(crate) fn new(scheme: Scheme) -> Self {
        Self {
            scheme,
            logins: Expiring::new(LIFETIME),
        }
    }

    /// Replaces the session of the browser with one of `user`, and returns its cookie.
    pub(crate) fn begin(&self, headers: &HeaderMap, user: String, login: LocalLogin) -> String {
        self.end(headers);
        let id = self.logins.add(user, login);
        self.scheme.set_cookie(&cookie_name(headers), &id, None)
    }

    /// The id of the browser's session, which may have ended.
    pub(crate) fn id(&self, headers: &HeaderMap) -> Option<String> {
        self.scheme.cookie(headers, &cookie_name(headers))
    }

    /// The login of the browser.
    pub(crate) fn login(&self, headers: &HeaderMap) -> Option<LocalLogin> {
        self.logins.get(&self.id(headers)?)
    }

    /// Ends the session of the browser.
    pub(crate) fn end(&self, headers: &HeaderMap) {
        if let Some(id) = self.id(headers) {
            self.logins.remove(&id);
        }
    }
}
