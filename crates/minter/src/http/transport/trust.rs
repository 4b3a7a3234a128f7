//! Which certificates of issuers are trusted: those of the system's CAs, and those in
//! `issuers.ca_files`.

use std::sync::Arc;

use evermint_files::{ListedServers, certificates, reloading_authorities};
use evermint_net::tls::provider;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::CertificateDer;
use rustls_platform_verifier::Verifier;

use crate::Error;
use crate::config::Config;

const UNTRUSTED: &str = "its certificate is self-signed, or is not from a trusted CA";

/// The TLS configuration that also trusts the configured certificates; `None` if there are none.
pub(super) fn client_config(config: &Config) -> Result<Option<ClientConfig>, Error> {
    let mut listed = Vec::new();
    for pem in &config.ca_certificates {
        let read = certificates(pem.as_bytes());
        listed.extend(read.map_err(|problem| Error::Certificate(format!("it {problem}")))?);
    }
    if listed.is_empty() {
        return Ok(None);
    }

    let mut servers = verifier(listed).map_err(|error| Error::Certificate(error.to_string()))?;
    if !config.ca_files.is_empty() {
        servers = reloading_authorities(servers, config.ca_files.clone(), verifier);
    }
    let mut tls = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Client(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(servers)
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Some(tls))
}

fn verifier(
    listed: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ServerCertVerifier>, rustls::Error> {
    let chains = Verifier::new_with_extra_roots(listed.clone(), provider())?;
    Ok(Arc::new(ListedServers::new(Arc::new(chains), listed)))
}

/// Returns the cause and the remedy of a failed connection. WebPKI's errors for an untrusted
/// certificate, which reach this crate only as text, get a readable description. Any other cause is
/// returned unchanged, with an empty remedy.
pub(super) fn explain(cause: String) -> (String, &'static str) {
    if cause.contains("UnknownIssuer") || cause.contains("CaUsedAsEndEntity") {
        let remedy = "give every replica the issuer's certificate, or that of its CA: start `evermint up` \
                      or `evermint serve` with --issuers-ca-files FILE, or set issuers.ca_files";
        (UNTRUSTED.to_owned(), remedy)
    } else {
        (cause, "")
    }
}
