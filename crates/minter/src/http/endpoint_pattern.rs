//! Parses and matches the entries of the setting `issuers.allow_endpoints`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use url::Url;

/// A pattern of allowed token endpoints: a host (`login.example.com`), subdomains
/// (`*.example.com`), either with a port (`idp.example.com:8443`), or a URL prefix
/// (`https://idp.example.com/realms/prod/`) that ends at a path segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EndpointPattern(Pattern);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Pattern {
    Host {
        is_wildcard: bool,
        host: String,
        port: Option<u16>,
    },
    Prefix(Url),
}

/// The text is not an endpoint pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not an endpoint pattern; write a host (idp.example.com, *.example.com, idp.example.com:8443) or a URL prefix (https://idp.example.com/realms/prod/)"
)]
pub struct NotAPattern(String);

impl EndpointPattern {
    pub(super) fn matches(&self, url: &Url) -> bool {
        match &self.0 {
            Pattern::Host {
                is_wildcard,
                host,
                port,
            } => {
                let actual = url.host_str().unwrap_or("");
                let host_fits = if *is_wildcard {
                    actual
                        .strip_suffix(host.as_str())
                        .is_some_and(|rest| rest.ends_with('.'))
                } else {
                    actual == host
                };
                host_fits && (port.is_none() || *port == url.port_or_known_default())
            }
            Pattern::Prefix(prefix) => {
                // The prefix must end at a path segment: `/prod` matches `/prod/token`, but not
                // `/production`.
                let rest = url.path().strip_prefix(prefix.path());
                prefix.origin() == url.origin()
                    && rest.is_some_and(|rest| {
                        prefix.path().ends_with('/') || rest.is_empty() || rest.starts_with('/')
                    })
            }
        }
    }
}

impl FromStr for EndpointPattern {
    type Err = NotAPattern;
    fn from_str(text: &str) -> Result<Self, NotAPattern> {
        let bad = || NotAPattern(text.to_owned());
        if text.contains("://") {
            let url = Url::parse(text).map_err(|_| bad())?;
            let plain = matches!(url.scheme(), "http" | "https")
                && url.username().is_empty()
                && url.password().is_none()
                && url.query().is_none()
                && url.fragment().is_none();
            return plain.then_some(Self(Pattern::Prefix(url))).ok_or_else(bad);
        }

        let (is_wildcard, rest) = match text.strip_prefix("*.") {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        // Parse the host as part of a URL to normalize it.
        let url = Url::parse(&format!("https://{rest}/")).map_err(|_| bad())?;
        let host = url.host_str().unwrap_or("").to_owned();
        let plain = !rest.is_empty() && !rest.contains(['/', '@', '?', '#', '*', '\\']);
        // The URL parser drops the default port of the scheme.
        let port = match rest.rsplit_once(':') {
            Some((_, port)) if !rest.ends_with(']') => Some(port.parse().map_err(|_| bad())?),
            _ => None,
        };
        plain
            .then_some(Self(Pattern::Host {
                is_wildcard,
                host,
                port,
            }))
            .ok_or_else(bad)
    }
}

evermint_core::string_conversions!(EndpointPattern);

impl fmt::Display for EndpointPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Pattern::Prefix(url) => f.write_str(url.as_str()),
            Pattern::Host {
                is_wildcard,
                host,
                port,
            } => {
                f.write_str(if *is_wildcard { "*." } else { "" })?;
                f.write_str(host)?;
                port.map_or(Ok(()), |port| write!(f, ":{port}"))
            }
        }
    }
}
