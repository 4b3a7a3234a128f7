//! The name or IP address of a host.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use rustls::pki_types::DnsName;

/// A DNS name in lower case, or an IP address. It is safe as a file name and in a shell script.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host(String);

impl Host {
    /// `HOST:PORT`, with brackets around an IPv6 address.
    pub(super) fn with_port(&self, port: u16) -> String {
        if self.is_ipv6() {
            format!("[{self}]:{port}")
        } else {
            format!("{self}:{port}")
        }
    }

    pub(super) fn is_ipv6(&self) -> bool {
        self.0.contains(':')
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Self(address.to_string()));
        }

        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if name.contains(',') {
            Err("separate the hosts with spaces")
        } else if name.ends_with('.') || DnsName::try_from(name.as_str()).is_err() {
            Err("expected only a host's name or IP address, without a scheme, a user or a port")
        } else {
            Ok(Self(name))
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
