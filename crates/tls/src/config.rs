//! TLS 1.3 configurations with the crypto provider aws-lc-rs.

use std::path::PathBuf;
use std::sync::Arc;

use evermint_files::{ListedServers, reloading_authorities, reloading_identity};
use evermint_net::tls::{provider, server_provider};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::watch;

use crate::{ClientConfigs, Error, Files};

/// ALPN protocol of gRPC.
const H2: &[u8] = b"h2";

/// Whether a server requests client certificates.
#[derive(Clone, Debug)]
pub enum ClientAuth {
    /// No client certificates.
    None,
    /// A client certificate is optional; it must be signed by one of these CAs.
    Optional(Arc<RootCertStore>),
    /// This verifier decides.
    Custom(Arc<dyn ClientCertVerifier>),
}

/// The files that a client's certificates were read from, and that it reads again for each new
/// connection.
#[derive(Clone, Debug, Default)]
pub struct ClientFiles {
    /// The CA certificates that verify servers.
    pub ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub identity: Option<Files>,
}

/// The configuration of a server. Sessions are not resumed, so every connection presents its
/// certificates.
///
/// # Errors
/// [`Error::Tls`], [`Error::Authorities`].
pub fn server_config(
    identity: Arc<CertifiedKey>,
    clients: ClientAuth,
) -> Result<ServerConfig, Error> {
    let verifier = |roots| WebPkiClientVerifier::builder_with_provider(roots, provider());
    let verifier = match clients {
        ClientAuth::None => Ok(WebPkiClientVerifier::no_client_auth()),
        ClientAuth::Optional(roots) => verifier(roots).allow_unauthenticated().build(),
        ClientAuth::Custom(verifier) => Ok(verifier),
    };
    let verifier = verifier.map_err(unusable)?;
    let mut config = ServerConfig::builder_with_provider(server_provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(Error::Tls)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.alpn_protocols = vec![H2.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The configuration of a client that verifies servers with `servers` and presents `identity`.
///
/// # Errors
/// [`Error::Tls`].
pub fn client_config(
    servers: Arc<dyn ServerCertVerifier>,
    identity: Option<Arc<CertifiedKey>>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(Error::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(servers);
    let mut config = match identity {
        Some(identity) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![H2.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// The configuration of a client that trusts the CA certificates in `pem`, or the system's without
/// `pem`, and presents `identity`. Each new connection uses what `files` contain by then.
///
/// # Errors
/// [`Error::Authorities`] if there is no CA certificate.
pub fn following(
    pem: Option<&[u8]>,
    identity: Option<Arc<CertifiedKey>>,
    files: &ClientFiles,
) -> Result<ClientConfigs, Error> {
    let listed = pem.map(evermint_files::certificates).transpose();
    let mut servers = verifier(listed.map_err(unusable)?)?;
    if let Some(path) = files.ca.clone() {
        let build = |listed| verifier(Some(listed));
        servers = reloading_authorities(servers, vec![path], build);
    }

    let mut config = client_config(servers, identity.clone())?;
    if let Some((first, files)) = identity.zip(files.identity.clone()) {
        let paths = vec![files.certificate.clone(), files.key.clone()];
        let load = move || files.read().map(|read| read.identity);
        config.client_auth_cert_resolver = reloading_identity(first, paths, load);
    }

    // The receiver keeps its value after the sender is dropped.
    Ok(watch::channel(Arc::new(config)).1)
}

/// Verifies servers with the `listed` certificates, or else with the system's.
fn verifier(
    listed: Option<Vec<CertificateDer<'static>>>,
) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let mut roots = RootCertStore::empty();
    if listed.is_none() {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let listed = listed.unwrap_or_default();
    for certificate in &listed {
        roots.add(certificate.clone()).map_err(unusable)?;
    }
    if roots.is_empty() {
        return Err(unusable("the operating system has none"));
    }

    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
    let chains = chains.build().map_err(unusable)?;
    Ok(Arc::new(ListedServers::new(chains, listed)))
}

fn unusable(error: impl std::fmt::Display) -> Error {
    Error::Authorities(error.to_string())
}
