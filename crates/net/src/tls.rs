//! The crypto provider of all TLS clients and servers.

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};

/// With `1` or `true`, clients begin with the post-quantum key exchange.
const PREFER_ML_KEM: &str = "EVERMINT_PREFER_ML_KEM";

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = classical_first();
    if matches!(std::env::var(PREFER_ML_KEM).as_deref(), Ok("1" | "true")) {
        provider.kx_groups.rotate_right(1);
    }
    Arc::new(provider)
});

/// aws-lc-rs, with a ClientHello that fits into one packet unless the user prefers ML-KEM.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// A client sends a key share only for its first group. That of ML-KEM has 1,216 bytes, and some
/// firewalls drop a ClientHello that needs two packets. A server can still ask for it.
fn classical_first() -> CryptoProvider {
    CryptoProvider {
        kx_groups: vec![
            kx_group::X25519,
            kx_group::SECP256R1,
            kx_group::SECP384R1,
            kx_group::X25519MLKEM768,
        ],
        ..default_provider()
    }
}

#[cfg(test)]
mod tests {
    use rustls::server::Acceptor;
    use rustls::{ClientConfig, ClientConnection, NamedGroup, RootCertStore};

    use super::*;

    #[test]
    fn the_client_hello_fits_into_the_smallest_tcp_segment_and_offers_ml_kem() {
        let config = ClientConfig::builder_with_provider(classical_first().into())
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

        // The default segment size of RFC 9293 §3.7.1.
        assert!(hello.len() <= 536, "{} bytes", hello.len());

        let mut server = Acceptor::default();
        server.read_tls(&mut &hello[..]).unwrap();
        let accepted = server.accept().ok().flatten().unwrap();
        assert!(
            accepted
                .client_hello()
                .named_groups()
                .unwrap()
                .contains(&NamedGroup::X25519MLKEM768)
        );
    }
}
