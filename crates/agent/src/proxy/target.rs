//! The host and port that a proxy request leads to.

use std::fmt;

use evermint_client::{Credential, Snapshot};
use evermint_core::network::is_loopback;
use http::uri::{Authority, Scheme};

use crate::proxy::ca::{OWN_HOSTS, host_of};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProxyTarget {
    /// A host name in lower case, or an IP address without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl ProxyTarget {
    pub(super) fn from_authority(authority: &Authority, default_port: Option<u16>) -> Option<Self> {
        let port = authority
            .port_u16()
            .or(default_port)
            .filter(|port| *port > 0)?;
        let host = host_of(authority);
        (!host.is_empty()).then_some(Self { host, port })
    }

    /// Whether a URL with this authority and scheme leads here.
    pub(super) fn is(&self, authority: &Authority, scheme: &Scheme) -> bool {
        Self::from_authority(authority, Some(default_port(scheme))).as_ref() == Some(self)
    }

    /// The sandbox's credentials that may be sent here.
    pub(super) fn credentials<'a>(
        &self,
        snapshot: &'a Snapshot,
    ) -> impl Iterator<Item = Credential<'a>> {
        let credentials = snapshot.credentials();
        credentials.filter(|c| c.endpoint(&self.host, self.port).is_some())
    }

    /// Whether it is `inference.local`, the agent's own name for calls to models.
    pub(super) fn is_inference(&self) -> bool {
        self.host == OWN_HOSTS[0]
    }

    pub(super) fn is_loopback(&self) -> bool {
        is_loopback(&self.host)
    }
}

impl fmt::Display for ProxyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

pub(super) fn default_port(scheme: &Scheme) -> u16 {
    if *scheme == Scheme::HTTP { 80 } else { 443 }
}
