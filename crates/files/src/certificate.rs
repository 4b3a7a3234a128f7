//! Certificates: in PEM, DER or PKCS #7, alone or in bundles of any order.

use rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

use crate::container::{Content, content, damaged, missing};
use crate::{PrivateKey, Problem, der, pem};

const WANTED: &str = "certificate in PEM, DER or PKCS #7";

/// The CA certificates that the operating system trusted at the first call. They are in hundreds of
/// files, so a process reads them only once.
pub fn system_authorities() -> &'static [CertificateDer<'static>] {
    static READ: std::sync::OnceLock<Vec<CertificateDer<'static>>> = std::sync::OnceLock::new();
    READ.get_or_init(|| rustls_native_certs::load_native_certs().certs)
}

/// The certificates in a file, in its order; at least one. Keys and other text in it are ignored.
///
/// # Errors
/// What the file contains instead, or the command that converts it.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let Content::Blocks(blocks) = content(bytes)? else {
        return Err(Problem::new(format!("contains no {WANTED}, but a JWK")));
    };
    let mut all = Vec::new();
    for block in &blocks {
        if !matches!(block.label.as_str(), "CERTIFICATE" | "PKCS7") {
            continue;
        }
        // Microsoft's CA gives PKCS #7 the label of a certificate.
        let found = block
            .der
            .as_ref()
            .and_then(|bytes| match der::label(bytes)? {
                "PKCS7" => der::bundled(bytes),
                "CERTIFICATE" => Some(vec![&bytes[..]]),
                _ => None,
            });
        let found = found.ok_or_else(|| damaged("certificate"))?;
        all.extend(found.into_iter().map(|der| der.to_vec().into()));
    }
    if all.is_empty() {
        Err(missing(WANTED, &blocks))
    } else {
        Ok(all)
    }
}

/// Writes certificates in strict PEM.
pub fn certificates_pem(certificates: &[CertificateDer<'_>]) -> String {
    let blocks = certificates.iter();
    let blocks = blocks.map(|der| pem::encode("CERTIFICATE", der).to_string());
    blocks.collect()
}

/// From when and until when a certificate is valid, in Unix seconds.
pub fn validity(der: &[u8]) -> Option<std::ops::Range<i64>> {
    let (_, parsed) = parse_x509_certificate(der).ok()?;
    Some(parsed.validity().not_before.timestamp()..parsed.validity().not_after.timestamp())
}

/// Whether `certificate` names `authority` as its issuer. The signature is not checked.
pub fn names_issuer(certificate: &[u8], authority: &[u8]) -> bool {
    matches!(
        (parse_x509_certificate(certificate), parse_x509_certificate(authority)),
        (Ok((_, issued)), Ok((_, authority))) if issued.issuer() == authority.subject()
    )
}

/// A limit of a [`validity`] in RFC 3339, for messages.
pub fn validity_date(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or(seconds.to_string(), |time| time.to_string())
}

/// Whether a certificate has `CA:TRUE`.
pub fn is_ca(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.is_ca())
}

/// Orders a bundle as TLS sends it: the leaf, then each issuer, then the rest. The leaf is the
/// first certificate for `key`; without one, the first that issued none of the others.
pub fn leaf_first(
    certificates: Vec<CertificateDer<'static>>,
    key: Option<&PrivateKey>,
) -> Vec<CertificateDer<'static>> {
    let mut rest: Vec<Named> = certificates.into_iter().map(Named::new).collect();
    let of_key = key.and_then(|key| rest.iter().position(|one| key.belongs_to(&one.der)));
    let is_leaf = |one: &Named| !rest.iter().any(|other| one.has_issued(other));
    let mut next = of_key.or_else(|| rest.iter().position(is_leaf));
    let mut chain = Vec::new();
    while let Some(at) = next {
        let last = rest.remove(at);
        next = rest.iter().position(|one| one.has_issued(&last));
        chain.push(last);
    }
    chain.into_iter().chain(rest).map(|one| one.der).collect()
}

/// A certificate with its raw names, which are empty if it cannot be parsed.
struct Named {
    der: CertificateDer<'static>,
    subject: Vec<u8>,
    issuer: Vec<u8>,
}

impl Named {
    fn new(der: CertificateDer<'static>) -> Self {
        let parsed = parse_x509_certificate(&der).ok();
        let names = parsed.map(|(_, c)| (c.subject.as_raw().to_vec(), c.issuer.as_raw().to_vec()));
        let (subject, issuer) = names.unwrap_or_default();
        Self {
            der,
            subject,
            issuer,
        }
    }

    /// Compares names only, not signatures. A self-signed certificate counts as issued by none, so
    /// that a chain ends there.
    fn has_issued(&self, other: &Self) -> bool {
        self.subject == other.issuer && other.subject != other.issuer
    }
}
