//! What differs between the listener without TLS and the one with it: URLs and cookies.

use std::time::Duration;

use axum::http::{HeaderMap, header};
use tonic::Status;
use url::Url;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    /// For browsers on this host.
    Http,
    /// For browsers anywhere.
    Https,
}

impl Scheme {
    /// The origin under which the browser knows the console.
    pub(crate) fn origin(self, headers: &HeaderMap) -> String {
        match self {
            Self::Http => format!("http://{}", host(headers)),
            Self::Https => format!("https://{}", host(headers)),
        }
    }

    /// The URL of `page` on this console. If `page` leads to another site, this is the start page
    /// instead, which prevents open redirects.
    pub(crate) fn here(self, headers: &HeaderMap, page: &str) -> Result<Url, Status> {
        let first = Url::parse(&format!("{}/", self.origin(headers)));
        let first = first.map_err(|_| Status::invalid_argument("the request names no host"))?;
        let url = first.join(page).ok();
        Ok(url
            .filter(|url| url.origin() == first.origin())
            .unwrap_or(first))
    }

    /// The value of `set-cookie`. Without `lifetime`, the cookie ends with the browser's session.
    pub(crate) fn set_cookie(self, name: &str, value: &str, lifetime: Option<Duration>) -> String {
        let age = lifetime.map(|time| format!("; Max-Age={}", time.as_secs()));
        let (prefix, age) = (self.cookie_prefix(), age.unwrap_or_default());
        let secure = match self {
            Self::Http => "",
            Self::Https => "; Secure",
        };
        format!("{prefix}{name}={value}{age}{secure}; Path=/; HttpOnly; SameSite=Lax")
    }

    /// The value of a cookie that [`set_cookie`](Self::set_cookie) has set.
    pub(crate) fn cookie(self, headers: &HeaderMap, name: &str) -> Option<String> {
        let start = format!("{}{name}=", self.cookie_prefix());
        let cookies = headers.get_all(header::COOKIE).iter();
        let mut cookies = cookies
            .filter_map(|cookies| std::str::from_utf8(cookies.as_bytes()).ok())
            .flat_map(|c| c.split("; "));
        cookies.find_map(|cookie| cookie.strip_prefix(&start).map(str::to_owned))
    }

    /// With `__Host-`, neither another subdomain nor a page without TLS can set the cookie.
    fn cookie_prefix(self) -> &'static str {
        match self {
            Self::Http => "",
            Self::Https => "__Host-",
        }
    }
}

/// The host and port of a request; empty if it names none.
pub(crate) fn host(headers: &HeaderMap) -> &str {
    let host = headers.get(header::HOST);
    host.and_then(|host| host.to_str().ok()).unwrap_or_default()
}
