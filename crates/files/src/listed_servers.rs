//! Trusts a server whose own certificate is in the CA file, as curl and OpenSSL do.
//!
//! `openssl req -x509` makes a self-signed certificate with `CA:TRUE` and without alternative
//! names. WebPKI refuses it for a server, even if it is the trust anchor.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::parse_x509_certificate;

/// Accepts what another verifier accepts, and a certificate that equals a listed one byte for byte.
/// Its name, its validity, its purpose and the signature of the handshake are still checked.
#[derive(Debug)]
pub struct ListedServers {
    others: Arc<dyn ServerCertVerifier>,
    listed: Vec<CertificateDer<'static>>,
}

impl ListedServers {
    /// `others` verifies chains, and all signatures of handshakes.
    pub fn new(others: Arc<dyn ServerCertVerifier>, listed: Vec<CertificateDer<'static>>) -> Self {
        Self { others, listed }
    }
}

/// Checks the validity period, the purpose and the name of a listed certificate.
fn check(der: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) = parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let usage = parsed.extended_key_usage();
    if !usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth)) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    let certificate = ParsedCertificate::try_from(der)?;
    // The common name counts only without alternative names (RFC 6125 §6.4.4).
    let mut common = parsed.subject().iter_common_name();
    let is_name = |common: &str| common.eq_ignore_ascii_case(&name.to_str());
    if matches!(parsed.subject_alternative_name(), Ok(None))
        && common.any(|common| common.as_str().is_ok_and(is_name))
    {
        return Ok(());
    }
    verify_server_name(&certificate, name)
}

impl ServerCertVerifier for ListedServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_listed = self.listed.iter().any(|one| one[..] == end_entity[..]);
        if is_listed {
            return check(end_entity, name, now).map(|()| ServerCertVerified::assertion());
        }
        (self.others).verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        (self.others).verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        (self.others).verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }
}
