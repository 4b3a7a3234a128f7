//! Decides which TLS certificates of APIs the agent trusts: those signed by the system's CAs or by
//! those of `--upstream-ca`.

use std::path::Path;
use std::sync::Arc;

use evermint_files::{ListedServers, reloading_authorities, system_authorities};
use evermint_net::tls::provider;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

/// Trusts the system's CA certificates and `authorities`. When `file` changes, its certificates
/// replace `authorities`.
pub(crate) fn client_config(
    authorities: &[CertificateDer<'static>],
    file: Option<&Path>,
) -> ClientConfig {
    let mut system = RootCertStore::empty();
    system.add_parsable_certificates(system_authorities().iter().cloned());

    // The empty root store only completes the builder. The verifier below replaces it.
    let mut tls = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider speaks TLS 1.2 and 1.3")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();

    // Fails only without any CA certificate, and then no upstream is trusted.
    if let Ok(mut servers) = verifier(&system, authorities.to_vec()) {
        if let Some(file) = file {
            let build = move |listed| verifier(&system, listed);
            servers = reloading_authorities(servers, vec![file.to_owned()], build);
        }
        tls.dangerous().set_certificate_verifier(servers);
    }
    tls
}

fn verifier(
    system: &RootCertStore,
    listed: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ServerCertVerifier>, VerifierBuilderError> {
    let mut roots = system.clone();
    roots.add_parsable_certificates(listed.iter().cloned());

    let chains =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build()?;
    Ok(Arc::new(ListedServers::new(chains, listed)))
}
