//! Parses the hosts that a sandbox is allowed to reach, and the URL at which programs reach an
//! Evermint agent.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Maximum number of allowed hosts of one sandbox.
pub const ALLOWED_HOSTS_MAX: usize = 256;

/// The entry that matches no host. An empty list cannot say this, because it means that there is no
/// limit.
pub const NO_HOST: &str = "none";

/// A host or a pattern of hosts, with an optional port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPattern {
    /// In lower case and without brackets. `*` matches within a label, and `**` matches one or more
    /// labels.
    pub host: String,
    /// `None` allows every port.
    pub port: Option<u16>,
}

impl FromStr for HostPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "must be HOST or HOST:PORT without a scheme or path, such as pypi.org or *.example.com:443";

        if text.contains('/') {
            return Err(FORM);
        }
        let (host, port) = split_port(text)?;

        if let Some(address) = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
        {
            let address: Ipv6Addr = address.parse().map_err(|_| FORM)?;
            return Ok(Self {
                host: address.to_string(),
                port,
            });
        }

        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let is_label = |label: &str| {
            let is_plain = label
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_*".contains(c));
            label == "**" || (is_plain && !label.is_empty() && !label.contains("**"))
        };
        if host.len() > 253 || !host.split('.').all(is_label) {
            return Err(FORM);
        }
        if host.matches("**").count() > 2 {
            return Err("can contain ** at most twice");
        }

        Ok(Self { host, port })
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?;
        } else {
            f.write_str(&self.host)?;
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// The origin at which programs reach an agent. It always has a port, because programs disagree
/// about the default port of a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentUrl(String);

impl AgentUrl {
    /// Scheme, host and port.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for AgentUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "must be http://HOST:PORT or https://HOST:PORT";

        let (scheme, authority) = text.split_once("://").ok_or(FORM)?;
        let default_port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return Err(FORM),
        };
        let mut address: HostPattern = authority.trim_end_matches('/').parse().map_err(|_| FORM)?;
        if address.host.contains('*') {
            return Err(FORM);
        }

        address.port.get_or_insert(default_port);
        Ok(Self(format!("{scheme}://{address}")))
    }
}

/// Splits `HOST:PORT` or `HOST`. An IPv6 address keeps its brackets.
pub(crate) fn split_port(authority: &str) -> Result<(&str, Option<u16>), &'static str> {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => match port.parse() {
            Ok(port @ 1..) => Ok((host, Some(port))),
            _ => Err("has a port that is not a number from 1 to 65535"),
        },
        _ => Ok((authority, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_normalized_and_other_text_is_refused() {
        for (given, stored) in [
            ("PyPI.org.", "pypi.org"),
            ("**.a.test:443", "**.a.test:443"),
            ("[0::1]:80", "[::1]:80"),
        ] {
            assert_eq!(given.parse::<HostPattern>().unwrap().to_string(), stored);
        }
        for wrong in [
            "",
            "https://a.test",
            "a.test:0",
            "a.test:",
            "a b",
            "10.0.0.0/8",
            "me@a.test",
            "::1",
            "**a.test",
        ] {
            assert!(wrong.parse::<HostPattern>().is_err(), "{wrong}");
        }
    }
}
