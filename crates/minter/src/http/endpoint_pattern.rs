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
    /// A host, with an optional port.
    Host(String, Option<u16>),
    /// The subdomains of a host, with an optional port.
    Subdomains(String, Option<u16>),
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
        let actual = url.host_str().unwrap_or("");
        let has_port = |port: &Option<u16>| port.is_none() || *port == url.port_or_known_default();
        match &self.0 {
            Pattern::Host(host, port) => actual == host && has_port(port),
            Pattern::Subdomains(host, port) => {
                actual.ends_with(&format!(".{host}")) && has_port(port)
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

        let rest = text.strip_prefix("*.").unwrap_or(text);
        // Parse the host as part of a URL to normalize it.
        let url = Url::parse(&format!("https://{rest}/")).map_err(|_| bad())?;
        let host = url.host_str().unwrap_or("").to_owned();
        let plain = !rest.is_empty() && !rest.contains(['/', '@', '?', '#', '*', '\\']);
        // The URL parser drops the default port of the scheme.
        let port = match rest.rsplit_once(':') {
            Some((_, port)) if !rest.ends_with(']') => Some(port.parse().map_err(|_| bad())?),
            _ => None,
        };
        let pattern = if text.starts_with("*.") {
            Pattern::Subdomains(host, port)
        } else {
            Pattern::Host(host, port)
        };
        plain.then_some(Self(pattern)).ok_or_else(bad)
    }
}

evermint_core::string_conversions!(EndpointPattern);

impl fmt::Display for EndpointPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (wildcard, host, port) = match &self.0 {
            Pattern::Prefix(url) => return f.write_str(url.as_str()),
            Pattern::Host(host, port) => ("", host, port),
            Pattern::Subdomains(host, port) => ("*.", host, port),
        };
        write!(f, "{wildcard}{host}")?;
        port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}
