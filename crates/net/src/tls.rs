//! The crypto providers of all TLS clients and servers.

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};

/// With `1` or `true`, clients offer the post-quantum key exchange.
const PREFER_ML_KEM: &str = "EVERMINT_PREFER_ML_KEM";

static CLIENTS: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    if matches!(std::env::var(PREFER_ML_KEM).as_deref(), Ok("1" | "true")) {
        server_provider()
    } else {
        Arc::new(classical())
    }
});

/// aws-lc-rs, with a ClientHello that fits into one packet unless the user prefers ML-KEM.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&CLIENTS)
}

/// aws-lc-rs with ML-KEM, which a server accepts from any client that prefers it.
pub fn server_provider() -> Arc<CryptoProvider> {
    let mut provider = classical();
    provider.kx_groups.insert(0, kx_group::X25519MLKEM768);
    Arc::new(provider)
}

/// A key share for ML-KEM has 1,216 bytes, and some firewalls drop a ClientHello that needs two
/// packets. Listing that group last is not enough: rustls sends its share anyway, and a server may
/// ask for it.
fn classical() -> CryptoProvider {
    CryptoProvider {
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
        ..default_provider()
    }
}

#[cfg(test)]
mod tests {
    use rustls::server::Acceptor;
    use rustls::{ClientConfig, ClientConnection, NamedGroup, RootCertStore};

    use super::*;

    fn client_hello(provider: Arc<CryptoProvider>) -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let name = "us-central1-aiplatform.googleapis.com".try_into().unwrap();
        let mut hello = Vec::new();
        ClientConnection::new(config.into(), name)
            .unwrap()
            .write_tls(&mut hello)
            .unwrap();
        hello
    }

    #[test]
    fn the_client_hello_fits_into_the_smallest_tcp_segment() {
        let length = client_hello(classical().into()).len();
        // The default segment size of RFC 9293 §3.7.1.
        assert!(length <= 536, "{length} bytes");
    }

    #[test]
    fn ml_kem_comes_first_where_it_is_enabled() {
        let mut server = Acceptor::default();
        server
            .read_tls(&mut &client_hello(server_provider())[..])
            .unwrap();
        let accepted = server.accept().ok().flatten().unwrap();
        assert_eq!(
            accepted.client_hello().named_groups().unwrap()[0],
            NamedGroup::X25519MLKEM768
        );
    }
}
