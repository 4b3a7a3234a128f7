//! Makes git and curl trust an agent that they reach with TLS. Both verify a proxy with other
//! settings than a server.

use std::collections::BTreeMap;
use std::fs;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use evermint_files::certificates_pem;
use rustls::pki_types::CertificateDer;

use crate::files::{BUNDLE, FileError, PublicFiles};

/// DER tags.
const OBJECT_IDENTIFIER: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;

/// `dir` is where the program has the public files.
pub(crate) fn trust(variables: &mut BTreeMap<String, String>, dir: &str) {
    variables.insert("GIT_PROXY_SSL_CAINFO".to_owned(), format!("{dir}/{BUNDLE}"));

    // A directory is the only kind of trust store from the environment that curl also uses for a
    // proxy. It ignores the directory if `CURL_CA_BUNDLE` is set.
    variables.insert("SSL_CERT_DIR".to_owned(), dir.to_owned());
    variables.remove("CURL_CA_BUNDLE");
}

/// Writes each certificate under the name by which OpenSSL looks for it in a directory, as
/// `openssl rehash` does.
pub(crate) fn write_hashed(
    files: &PublicFiles,
    certificates: &[CertificateDer<'_>],
) -> Result<(), FileError> {
    let mut written: Vec<String> = Vec::new();
    for certificate in certificates {
        let Some(hash) = subject_hash(certificate) else {
            continue;
        };
        let number = written
            .iter()
            .filter(|name| name.starts_with(&hash))
            .count();
        let name = format!("{hash}.{number}");
        let pem = certificates_pem(std::slice::from_ref(certificate));
        files.write(&name, pem.as_bytes())?;
        written.push(name);
    }

    // After a rotation, programs must stop trusting the former CA.
    let failed = |error| FileError::new(&files.dir, error);
    for entry in fs::read_dir(&files.dir).map_err(failed)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_hashed_name(&name) && !written.contains(&name) {
            fs::remove_file(entry.path()).map_err(failed)?;
        }
    }
    Ok(())
}

fn is_hashed_name(name: &str) -> bool {
    name.split_once('.').is_some_and(|(hash, number)| {
        hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u32>().is_ok()
    })
}

/// The result of `openssl x509 -subject_hash`: the beginning of the SHA-1 of the subject's
/// canonical encoding.
fn subject_hash(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;

    let mut canonical = Vec::new();
    for part in certificate.subject().iter() {
        let mut attributes = Vec::new();
        for attribute in part.iter() {
            let words = Vec::from_iter(attribute.as_str().ok()?.split_ascii_whitespace());
            let kind = der(OBJECT_IDENTIFIER, attribute.attr_type().as_bytes())?;
            let value = der(UTF8_STRING, words.join(" ").to_ascii_lowercase().as_bytes())?;
            attributes.push(der(SEQUENCE, &[kind, value].concat())?);
        }
        attributes.sort();
        canonical.extend(der(SET, &attributes.concat())?);
    }

    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &canonical);
    Some(format!(
        "{:08x}",
        u32::from_le_bytes(*hash.as_ref().first_chunk()?)
    ))
}

/// Encodes a value of at most 255 bytes, which is enough for the parts of a name.
fn der(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    let length = u8::try_from(content.len()).ok()?;
    let head: &[u8] = if length < 0x80 {
        &[tag, length]
    } else {
        &[tag, 0x81, length]
    };
    Some([head, content].concat())
}
