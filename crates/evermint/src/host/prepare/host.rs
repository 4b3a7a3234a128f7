//! The name or IP address of a host.

use std::net::IpAddr;
use std::str::FromStr;

use rustls::pki_types::DnsName;

/// A DNS name in lower case, or an IP address. It is safe as a file name and in a shell script.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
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

    /// Whether it is an IPv6 address, or a name that has only such addresses.
    pub(super) async fn needs_ipv6(&self) -> bool {
        let addresses = tokio::net::lookup_host((self.as_str(), 0)).await;
        addresses.is_ok_and(|mut all| all.all(|address| address.is_ipv6()))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            if address.is_unspecified() {
                return Err("other hosts cannot connect to that address");
            }
            return Ok(Self(address.to_string()));
        }

        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if name.contains(',') {
            Err("separate the hosts with spaces")
        } else if name.ends_with('.') || DnsName::try_from(name.as_str()).is_err() {
            Err("expected only a host's name or IP address, without a scheme, a user or a port")
        } else if name == "evermint" {
            Err("its folder would have the name of the program; give the host's full name")
        } else {
            Ok(Self(name))
        }
    }
}
