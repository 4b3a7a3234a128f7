//! Which certificates of issuers are trusted: those of the system's CAs, and those in `issuers.ca_files`.

use std::sync::Arc;

use evermint_files::{ListedServers, certificates};
use rustls::ClientConfig;
use rustls_platform_verifier::Verifier;

use crate::Error;

const UNTRUSTED: &str = "its certificate is self-signed, or is not from a trusted CA";

/// The TLS configuration that also trusts the certificates in `files`; `None` if there are none.
pub(super) fn with(files: &[String]) -> Result<Option<ClientConfig>, Error> {
    let mut listed = Vec::new();
    for file in files {
        let read = certificates(file.as_bytes());
        listed.extend(read.map_err(|problem| Error::Certificate(format!("it {problem}")))?);
    }
    if listed.is_empty() {
        return Ok(None);
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chains = Verifier::new_with_extra_roots(listed.clone(), Arc::clone(&provider));
    let chains = chains.map_err(|error| Error::Certificate(error.to_string()))?;
    let servers = ListedServers::new(Arc::new(chains), listed);
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Client(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Some(config))
}

/// Replaces the names that WebPKI has for an untrusted certificate. They reach this crate only as text.
/// Also returns the remedy, which is empty for other errors.
pub(super) fn explain(cause: String) -> (String, &'static str) {
    if cause.contains("UnknownIssuer") || cause.contains("CaUsedAsEndEntity") {
        let remedy =
            "add the issuer's certificate, or that of its CA, to issuers.ca_files on every replica";
        (UNTRUSTED.to_owned(), remedy)
    } else {
        (cause, "")
    }
}
