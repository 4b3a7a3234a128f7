//! Reads the files that options and settings name. Each error is a usage error that names the file.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Result;
use evermint_files::{
    CERTIFICATES_MAX, Problem, TEXT_MAX, certificates_pem, leaf_first, names_issuer, shown,
    validity,
};
use rustls::pki_types::CertificateDer;

use crate::exit::usage;

/// Reads a text.
pub fn read_file(path: &Path) -> Result<String> {
    let text = evermint_files::read_text(path, TEXT_MAX);
    Ok(text.map_err(|error| cannot(path, &error))?.to_string())
}

/// Reads certificates, in the order of the file.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    parse(path, evermint_files::certificates)
}

/// Reads certificates, and returns them in PEM with the leaf first. Nothing else in the file is
/// returned, such as a private key.
pub fn bundle(path: &Path) -> Result<String> {
    Ok(certificates_pem(&leaf_first(certificates(path)?, None)))
}

/// The file `ca.crt` beside a certificate, as `cluster prepare` and cert-manager write it, and the
/// certificate's CA in it. No setting names the API's CA, because a replica does not need it.
pub fn authority_beside(certificate: &Path) -> Option<(PathBuf, CertificateDer<'static>)> {
    let file = certificate.with_file_name("ca.crt");
    let (chain, mut authorities) = (certificates(certificate).ok()?, certificates(&file).ok()?);
    authorities.retain(|authority| chain.iter().any(|der| names_issuer(der, authority)));

    // While a CA is being renewed, the file also has the old one.
    let latest = authorities
        .into_iter()
        .max_by_key(|der| validity(der).map(|valid| valid.end))?;
    Some((file, latest))
}

/// Reads public keys, and returns each in PEM.
pub fn public_keys(path: &Path) -> Result<Vec<String>> {
    parse(path, evermint_files::public_keys)
}

fn parse<T>(path: &Path, parse: fn(&[u8]) -> Result<T, Problem>) -> Result<T> {
    let bytes = evermint_files::read(path, CERTIFICATES_MAX);
    let parsed = parse(&bytes.map_err(|error| cannot(path, &error))?);
    parsed.map_err(|problem| usage(format!("{} {}", path.display(), problem.with_path(path))))
}

fn cannot(path: &Path, error: &io::Error) -> anyhow::Error {
    usage(format!("cannot read {}: {error}", shown(path)))
}
