//! The names, expiry and digest of a client certificate. TLS has verified the chain.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::cluster_ca::sha256;
use evermint_core::time::CalendarMs;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The SHA-256 digest of a certificate, as `x5t#S256` in
/// [RFC 8705 §3.1](https://www.rfc-editor.org/rfc/rfc8705#section-3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Thumbprint([u8; 32]);

impl Thumbprint {
    pub(crate) fn from_certificate(der: &[u8]) -> Self {
        Self(sha256(der))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        Some(Self(bytes.try_into().ok()?))
    }

    pub(super) fn text(self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }
}

/// The names in a certificate, and its expiry. Each name has its kind as a prefix: `uri:`, `dns:`
/// and `email:` from the subject alternative name, `cn:`, `ou:` and `o:` from the subject.
pub(crate) fn read(der: &[u8]) -> Option<(Vec<String>, CalendarMs)> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    if !rest.is_empty() {
        return None;
    }

    let mut names = Vec::new();
    if let Some(alternative) = certificate.subject_alternative_name().ok()? {
        for name in &alternative.value.general_names {
            match name {
                GeneralName::URI(uri) => names.push(format!("uri:{uri}")),
                GeneralName::DNSName(name) => names.push(format!("dns:{name}")),
                GeneralName::RFC822Name(address) => names.push(format!("email:{address}")),
                _ => {}
            }
        }
    }

    let subject = certificate.subject();
    let common_names = subject.iter_common_name().map(|a| ("cn", a));
    let units = subject.iter_organizational_unit().map(|a| ("ou", a));
    let organizations = subject.iter_organization().map(|a| ("o", a));
    for (kind, attribute) in common_names.chain(units).chain(organizations) {
        names.push(format!("{kind}:{}", attribute.as_str().ok()?));
    }

    let end = certificate.validity().not_after.timestamp();
    // notAfter is inclusive (RFC 5280 §4.1.2.5).
    let end = u64::try_from(end).ok()?.saturating_add(1);
    Some((names, CalendarMs(end.saturating_mul(1_000))))
}
