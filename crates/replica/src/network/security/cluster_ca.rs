//! X.509 operations for the cluster CA: it generates the CA, signs the certificates of replicas,
//! and reads certificate requests.

use std::time::{Duration, SystemTime};

use evermint_core::cluster_ca::sha256;
use evermint_core::id::ReplicaId;
use evermint_core::secret::Secret;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
};
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, PrivatePkcs8KeyDer};

use super::names;
use crate::storage::identity::ClusterId;

/// Lifetime of a CA certificate.
const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);

/// All certificates are valid from this time after 1970. A later start would protect nothing, and
/// would only lock out replicas whose clocks are behind.
const VALID_FROM: Duration = Duration::from_secs(86_400);

/// Generates a CA: its certificate, and its private key.
pub(super) fn generate_ca() -> Result<(Vec<u8>, Secret), rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut certificate = params(SystemTime::now() + CA_LIFETIME, "evermint authority");
    certificate.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    certificate.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let certificate = certificate.self_signed(&key)?;
    Ok((certificate.der().to_vec(), Secret::new(key.serialize_der())))
}

/// A signed certificate and its expiry.
pub(super) struct Issued {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) ends: SystemTime,
}

/// A CA with its decrypted private key.
pub(super) struct CaSigner(Issuer<'static, KeyPair>);

impl CaSigner {
    pub(super) fn new(certificate: &[u8], key: &Secret) -> Result<Self, rcgen::Error> {
        let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(key.expose()))?;
        let certificate = CertificateDer::from(certificate);
        Issuer::from_ca_cert_der(&certificate, key).map(Self)
    }

    /// A certificate for a replica, valid as a server and as a client.
    pub(super) fn issue(
        &self,
        cluster: ClusterId,
        replica: ReplicaId,
        key: &impl PublicKeyData,
        ends: SystemTime,
    ) -> Result<Issued, rcgen::Error> {
        let name = names::text(cluster, replica);
        let mut certificate = params(ends, &format!("evermint replica {replica}"));
        certificate.subject_alt_names = CertificateParams::new([name])?.subject_alt_names;
        certificate.use_authority_key_identifier_extension = true;
        certificate.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        certificate.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = certificate.signed_by(key, &self.0)?;
        Ok(Issued {
            certificate: certificate.der().clone(),
            ends,
        })
    }
}

/// A request for a certificate: a public key, with a signature as proof of the private one. Other
/// parts of the request are ignored.
pub(super) struct CertificateRequest(CertificateSigningRequestParams);

impl CertificateRequest {
    pub(super) fn read(der: &[u8]) -> Result<Self, rcgen::Error> {
        let der = CertificateSigningRequestDer::from(der);
        CertificateSigningRequestParams::from_der(&der).map(Self)
    }

    pub(super) fn key(&self) -> &impl PublicKeyData {
        &self.0.public_key
    }

    /// SHA-256 of the key.
    pub(super) fn digest(&self) -> [u8; 32] {
        sha256(&self.0.public_key.subject_public_key_info())
    }
}

/// Creates a certificate request for `key`.
pub(super) fn request(key: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
    let request = CertificateParams::default().serialize_request(key)?;
    Ok(request.der().to_vec())
}

/// Returns a self-signed certificate, for a replica that has no other yet.
pub(super) fn self_signed(key: &KeyPair) -> Result<CertificateDer<'static>, rcgen::Error> {
    let certificate = params(SystemTime::now() + CA_LIFETIME, "evermint joining replica");
    Ok(certificate.self_signed(key)?.der().clone())
}

fn params(ends: SystemTime, name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = (SystemTime::UNIX_EPOCH + VALID_FROM).into();
    params.not_after = ends.into();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

#[cfg(test)]
mod tests {
    use evermint_fuzz::Corpus;
    use rustls::pki_types::ServerName;

    use super::*;

    /// Any certificate request from the network, with a valid token.
    #[test]
    fn fuzz_a_joining_replica_is_certified_for_a_key_that_signed_its_request_or_refused() {
        let (certificate, key) = generate_ca().unwrap();
        let signer = CaSigner::new(&certificate, &key).unwrap();
        let kinds = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519];
        let keys = kinds.map(|kind| KeyPair::generate_for(kind).unwrap());
        let own = keys
            .each_ref()
            .map(|key| sha256(&key.subject_public_key_info()));
        let (cluster, replica) = (ClusterId(7), ReplicaId(3));
        let name = |replica| ServerName::try_from(names::text(cluster, replica)).unwrap();
        let certified = |request: &CertificateRequest| {
            let issued = signer
                .issue(cluster, replica, request.key(), SystemTime::now())
                .unwrap();
            assert!(names::is_valid_for(&issued.certificate, &name(replica)));
            assert!(!names::is_valid_for(
                &issued.certificate,
                &name(ReplicaId(4))
            ));
        };
        let requests = keys.each_ref().map(|key| request(key).unwrap());
        for request in &requests {
            certified(&CertificateRequest::read(request).unwrap());
        }
        Corpus::new(requests).fuzz(|bytes| {
            if let Ok(request) = CertificateRequest::read(bytes) {
                assert!(own.contains(&request.digest()));
                certified(&request);
            }
        });
    }
}
