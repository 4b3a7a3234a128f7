//! Verifies servers for a replica that is joining a cluster and does not have its CA yet.
//!
//! The join token contains the digest of the CA certificate, so the replica accepts only servers of
//! that cluster. Without a token, it accepts any server, but then only calls `Hello`.

use std::sync::Arc;

use evermint_core::cluster_ca::sha256;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Verifies servers by the digest of their CA certificate, which they have to send.
#[derive(Debug)]
pub(super) struct PinnedCaVerifier {
    /// SHA-256 of the CA certificate; `None` accepts any certificate.
    ca_digest: Option<[u8; 32]>,
    provider: Arc<CryptoProvider>,
}

impl PinnedCaVerifier {
    pub(super) fn new(ca_digest: Option<[u8; 32]>) -> Self {
        Self {
            ca_digest,
            provider: evermint_tls::provider(),
        }
    }
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(expected) = self.ca_digest else {
            return Ok(ServerCertVerified::assertion());
        };

        // A member sends its CA. Any other server is no sign of a token from another cluster.
        if others.is_empty() {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        let ca = others.iter().find(|other| sha256(other) == expected);
        let ca = ca.ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        let certificate = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
