//! The TLS settings with which the agent accepts the connections of programs.

use std::sync::Arc;

use http::Version;
use rustls::ServerConfig;
use tokio_rustls::TlsAcceptor;

use crate::proxy::ca::{Ca, HostCertificate, OWN_HOSTS};

/// What all connections of an agent share, including the cache of sessions.
pub(super) struct ServerTls(ServerConfig);

impl ServerTls {
    pub(super) fn new(ca: &Arc<Ca>) -> Self {
        let own = HostCertificate {
            ca: Arc::clone(ca),
            has_any_name: false,
            host: OWN_HOSTS[0].to_owned(),
        };
        let mut config = ServerConfig::builder_with_provider(evermint_net::tls::server_provider())
            .with_safe_default_protocol_versions()
            .expect("the provider speaks TLS 1.2 and 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(own));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];

        // The ticket also helps a client that never resumes a session, because its packet
        // acknowledges the end of the handshake. Without it, a client that leaves Nagle's algorithm
        // on holds back its first request for 40 ms.
        config.send_tls13_tickets = 1;
        Self(config)
    }

    /// An acceptor for one connection. It chooses `prefers` if the client offers both versions.
    pub(super) fn acceptor(&self, certificate: HostCertificate, prefers: Version) -> TlsAcceptor {
        let mut config = self.0.clone();
        config.cert_resolver = Arc::new(certificate);
        if prefers == Version::HTTP_11 {
            config.alpn_protocols.reverse();
        }
        TlsAcceptor::from(Arc::new(config))
    }
}
