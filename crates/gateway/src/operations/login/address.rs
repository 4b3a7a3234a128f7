//! The addresses of a hosted login: where browsers reach its pages, and where they return
//! afterwards.

use evermint_core::network;
use url::Url;

/// Maximum length of an address, in bytes.
const URL_MAX: usize = 2_048;

/// Configuration of the login pages.
#[derive(Clone, Debug, Default)]
pub struct LoginConfig {
    /// The URL at which browsers reach any replica. Without it, a replica on loopback uses its own.
    pub public_url: Option<String>,
    /// The addresses to which the logins of operators may return, besides those on loopback.
    pub return_to: Vec<String>,
}

/// Why browsers cannot be sent to an address. The message follows the name of the field, and does
/// not repeat the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAddress {
    /// It exceeds the maximum length.
    #[error("is longer than {URL_MAX} bytes")]
    TooLong,
    /// It is no URL, or has another scheme than `https` or `http`.
    #[error("must be an https URL")]
    NotWebUrl,
    /// It uses plain HTTP outside of loopback.
    #[error("must be an https URL; http is allowed only on loopback")]
    PlainHttp,
    /// It has a user name, a password or a fragment.
    #[error("must not contain a user name or a fragment")]
    UserOrFragment,
}

/// Parses an address to which browsers are sent: `https`, or `http` on loopback.
///
/// # Errors
/// [`InvalidAddress`].
pub fn web_address(text: &str) -> Result<Url, InvalidAddress> {
    let url = any_web_address(text)?;
    if url.scheme() != "https" && !is_loopback(&url) {
        return Err(InvalidAddress::PlainHttp);
    }
    Ok(url)
}

/// Like [`web_address`], but accepts `http` on any host.
pub(crate) fn any_web_address(text: &str) -> Result<Url, InvalidAddress> {
    if text.len() > URL_MAX {
        return Err(InvalidAddress::TooLong);
    }

    let url = Url::parse(text).map_err(|_| InvalidAddress::NotWebUrl)?;
    if !matches!(url.scheme(), "https" | "http") {
        return Err(InvalidAddress::NotWebUrl);
    }
    if !url.username().is_empty() || url.password().is_some() || url.fragment().is_some() {
        return Err(InvalidAddress::UserOrFragment);
    }
    Ok(url)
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
