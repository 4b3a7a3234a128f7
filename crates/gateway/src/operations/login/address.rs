//! The addresses of a hosted login: that of its pages, and those to which it returns.

use evermint_core::network;
use url::Url;

/// Longest address in bytes.
const URL_MAX: usize = 2_048;

/// Configuration of the login pages.
#[derive(Clone, Debug, Default)]
pub struct LoginConfig {
    /// The URL at which browsers reach any replica. Without it, a replica on loopback uses its own.
    pub public_url: Option<String>,
    /// The addresses to which the logins of operators may return, besides those on loopback.
    pub return_to: Vec<String>,
}

/// Parses an address to which browsers are sent: `https`, or `http` on loopback.
///
/// # Errors
/// The rule that it breaks.
pub fn web_address(text: &str) -> Result<Url, &'static str> {
    let url = any_web_address(text)?;
    match url.scheme() == "https" || is_loopback(&url) {
        true => Ok(url),
        false => Err("must be an https URL; http is allowed only on loopback"),
    }
}

/// Like [`web_address`], with `http` on any host.
pub(crate) fn any_web_address(text: &str) -> Result<Url, &'static str> {
    if text.len() > URL_MAX {
        return Err("is longer than 2048 bytes");
    }
    let url = Url::parse(text).ok();
    let url = url.filter(|url| matches!(url.scheme(), "https" | "http"));
    let url = url.ok_or("must be an https URL")?;
    match url.username().is_empty() && url.password().is_none() && url.fragment().is_none() {
        true => Ok(url),
        false => Err("must not contain a user name or a fragment"),
    }
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    url.host_str().is_some_and(network::is_loopback)
}

/// The form in which an address is listed and compared.
pub(crate) fn without_query(url: &Url) -> String {
    let mut url = url.clone();
    url.set_query(None);
    url.into()
}
