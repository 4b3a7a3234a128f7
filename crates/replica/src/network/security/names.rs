//! The names in the certificate of a replica.

use evermint_core::id::{InstallationId, ReplicaId};
use rustls::pki_types::{CertificateDer, ServerName};
use webpki::EndEntityCert;

use crate::storage::identity::ClusterId;

/// Domain for the names of replicas: `.internal` is reserved for private use.
const DOMAIN: &str = "evermint.internal";

/// The host of a peer address is neither a host name nor an IP address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("peer address {address}: no certificate can name {host:?}")]
pub(crate) struct InvalidHost {
    address: String,
    host: String,
}

/// The kind of names that replicas have in certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertificateNames {
    /// The host of their peer address.
    Hosts,
    /// The same name for all.
    Shared(ServerName<'static>),
    /// Their id in this cluster, which is unique.
    Ids(ClusterId),
}

impl CertificateNames {
    /// Returns the name of a replica at an address. With hosts as names, a replica without a known
    /// address has none.
    ///
    /// # Errors
    /// If no certificate can contain the host of its address.
    pub(crate) fn for_replica(
        &self,
        replica: ReplicaId,
        address: Option<&str>,
    ) -> Result<Option<ServerName<'static>>, InvalidHost> {
        match (self, address) {
            (Self::Hosts, Some(address)) => host(address).map(Some),
            (Self::Hosts, None) => Ok(None),
            (Self::Shared(name), _) => Ok(Some(name.clone())),
            (Self::Ids(cluster), _) => {
                let name = ServerName::try_from(text(*cluster, replica));
                Ok(Some(
                    name.expect("made of letters, digits, hyphens and dots"),
                ))
            }
        }
    }
}

/// Returns the name of a replica in the certificates that the cluster CA signs.
pub(crate) fn text(cluster: ClusterId, replica: ReplicaId) -> String {
    format!("replica-{replica}.{}.{DOMAIN}", InstallationId(cluster.0))
}

/// Returns the host of `host:port` as in certificates.
///
/// # Errors
/// If it is neither a host name nor an IP address.
pub(crate) fn host(address: &str) -> Result<ServerName<'static>, InvalidHost> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|_| InvalidHost {
        address: address.to_owned(),
        host: host.to_owned(),
    })
}

/// Whether a certificate with a verified signature contains `name`.
pub(crate) fn is_valid_for(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    let certificate = EndEntityCert::try_from(certificate);
    certificate.is_ok_and(|c| c.verify_is_valid_for_subject_name(name).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_called_by_its_host_by_a_shared_name_or_by_its_id() {
        let shared = ServerName::try_from("evermint").unwrap();
        let ids = "replica-3.00000000-0000-0000-0000-000000000007.evermint.internal";
        for (names, address, expected) in [
            (
                CertificateNames::Hosts,
                Some("a.example:7444"),
                Ok(Some("a.example")),
            ),
            (
                CertificateNames::Hosts,
                Some("127.0.0.2:1"),
                Ok(Some("127.0.0.2")),
            ),
            (CertificateNames::Hosts, Some("[::1]:1"), Ok(Some("::1"))),
            (CertificateNames::Hosts, None, Ok(None)),
            (CertificateNames::Hosts, Some("a b:1"), Err(())),
            (CertificateNames::Shared(shared), None, Ok(Some("evermint"))),
            (
                CertificateNames::Ids(ClusterId(7)),
                Some("a:1"),
                Ok(Some(ids)),
            ),
        ] {
            let name = names.for_replica(ReplicaId(3), address).map_err(|_| ());
            let name = name.map(|name| name.map(|n| n.to_str().into_owned()));
            assert_eq!(name, expected.map(|n| n.map(str::to_owned)), "{names:?}");
        }
    }
}
