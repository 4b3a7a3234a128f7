//! TLS connections: certificates are verified, and the deadline is enforced with encryption, too.

use std::sync::{Arc, Mutex};

use evermint_core::mint::FailureClass;
use evermint_core::proxy::Proxies;
use evermint_core::secret::Secret;
use evermint_minter::HttpMinter;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WantsServerCert;
use tokio_rustls::rustls::{ConfigBuilder, ServerConfig};

use crate::support::{Deadline, EndsAtWrite, Issuer, Reply, json, minter, refresh};

const TOKEN: &str = r#"{"access_token":"at-1","expires_in":60}"#;

/// A CA, and a server with its certificate for `name`.
fn authority(name: &str) -> (String, TlsAcceptor) {
    let mut params = CertificateParams::new(Vec::new()).expect("no names");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    let ca = params.self_signed(&key).expect("a certificate").pem();
    let issuer = rcgen::Issuer::new(params, key);

    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
    let certificate = params.signed_by(&key, &issuer).expect("a certificate");
    let chain = vec![CertificateDer::from(certificate.der().to_vec())];
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
    let config = server_builder()
        .with_single_cert(chain, key)
        .expect("they fit");
    (ca, TlsAcceptor::from(Arc::new(config)))
}

fn trusting(ca: &str) -> HttpMinter {
    minter(|c| c.ca_certificates = vec![ca.to_owned()])
}

#[tokio::test]
async fn an_issuer_of_a_trusted_authority_is_used() {
    let (ca, tls) = authority("127.0.0.1");
    let issuer = Issuer::start_tls(Reply::Raw(json(200, TOKEN)), tls).await;
    let minted = refresh(&trusting(&ca), &issuer.url, Deadline::after(20_000)).await;
    assert_eq!(minted.unwrap().token.expose(), b"at-1");
}

#[tokio::test]
async fn an_authority_that_is_added_to_the_file_is_trusted_without_a_restart() {
    let (former, _) = authority("127.0.0.1");
    let (ca, tls) = authority("127.0.0.1");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), &former).expect("it is writable");
    let minter = minter(|c| {
        c.ca_certificates = vec![former.clone()];
        c.ca_files = vec![file.path().to_owned()];
    });
    let issuer = Issuer::start_tls(Reply::Raw(json(200, TOKEN)), tls).await;
    let refused = refresh(&minter, &issuer.url, Deadline::after(20_000)).await;
    assert!(refused.is_err());

    std::fs::write(file.path(), format!("{former}{ca}")).expect("it is writable");
    let minted = refresh(&minter, &issuer.url, Deadline::after(20_000)).await;
    assert_eq!(minted.unwrap().token.expose(), b"at-1");
}

/// `openssl req -x509` marks a certificate as a CA.
#[tokio::test]
async fn a_self_signed_issuer_is_used_once_the_remedy_is_followed() {
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("a name");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    let own = params.self_signed(&key).expect("a certificate");
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
    let config = server_builder();
    let config = config.with_single_cert(vec![own.der().clone()], key);
    let tls = TlsAcceptor::from(Arc::new(config.expect("they fit")));
    let issuer = Issuer::start_tls(Reply::Raw(json(200, TOKEN)), tls).await;
    let (other, _) = authority("127.0.0.1");
    let sent = refresh(&trusting(&other), &issuer.url, Deadline::after(20_000)).await;
    let failure = sent.unwrap_err();
    for way in ["--issuers-ca-files FILE", "issuers.ca_files"] {
        assert!(failure.remedy.contains(way), "{failure:?}");
    }
    let minted = refresh(&trusting(&own.pem()), &issuer.url, Deadline::after(20_000)).await;
    assert_eq!(minted.unwrap().token.expose(), b"at-1");
}

#[tokio::test]
async fn an_issuer_that_cannot_prove_itself_is_sent_nothing() {
    let (ca, _) = authority("127.0.0.1");
    let (_, foreign) = authority("127.0.0.1");
    let (own_ca, misnamed) = authority("other.example");
    for (ca, tls) in [(&ca, foreign), (&own_ca, misnamed)] {
        let issuer = Issuer::start_tls(Reply::Raw(json(200, TOKEN)), tls).await;
        let sent = refresh(&trusting(ca), &issuer.url, Deadline::after(20_000)).await;
        let failure = sent.unwrap_err();
        assert_eq!(failure.class, FailureClass::Unsent);
        assert!(failure.cause.contains("certificate"), "{}", failure.cause);
        let seen = issuer
            .until("closed", |seen| seen.iter().all(|s| s.closed))
            .await;
        assert!(seen.iter().all(|s| s.head.is_empty()), "{seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_that_ended_after_connecting_writes_nothing() {
    let (ca, tls) = authority("127.0.0.1");
    let issuer = Issuer::start_tls(Reply::Raw(json(200, TOKEN)), tls).await;
    let deadline = Arc::new(EndsAtWrite::default());
    let sent = refresh(&trusting(&ca), &issuer.url, Arc::clone(&deadline) as _).await;
    assert!(
        deadline.has_passed(),
        "the deadline was not checked before the write"
    );
    assert_eq!(sent.unwrap_err().class, FailureClass::Unsent);
    let seen = issuer
        .until("closed", |seen| seen.iter().any(|s| s.closed))
        .await;
    assert!(seen.iter().all(|s| s.head.is_empty()), "{seen:?}");
}

/// A proxy that connects to `issuer` whatever is requested. Records the head of each request.
async fn proxy(issuer: &str) -> (String, Arc<Mutex<Vec<String>>>) {
    let address = issuer
        .trim_start_matches("https://")
        .trim_end_matches("/token");
    let (address, seen) = (address.to_owned(), Arc::new(Mutex::new(Vec::new())));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let heads = Arc::clone(&seen);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(client.read_u8().await.expect("a request"));
            }
            let head = String::from_utf8(head).expect("text");
            heads.lock().expect("no panic").push(head);
            let mut issuer = TcpStream::connect(&address).await.expect("the issuer");
            let accepted = client.write_all(b"HTTP/1.1 200 Connected\r\n\r\n").await;
            accepted.expect("the client waits");
            tokio::spawn(async move {
                let _ = copy_bidirectional(&mut client, &mut issuer).await;
            });
        }
    });
    (url, seen)
}

/// n8n-io/n8n#36996.
#[tokio::test]
async fn an_issuer_is_reached_through_a_proxy_that_sees_only_its_name() {
    let (ca, tls) = authority("idp.test");
    let issuer = Issuer::start_tls(Reply::Raw(json(200, TOKEN)), tls).await;
    let (url, seen) = proxy(&issuer.url).await;
    let credentials = Secret::from("me:hunter2");
    let through = |rules: &[&str]| {
        let rules: Vec<_> = rules.iter().map(|r| r.parse().expect("a rule")).collect();
        let proxies = Proxies::new(&rules, Some(&credentials), |_| None);
        minter(|c| {
            c.ca_certificates = vec![ca.clone()];
            c.allow_endpoints = vec!["idp.test".parse().expect("a pattern")];
            c.proxies = proxies.expect("no environment is needed");
        })
    };
    let endpoint = "https://idp.test/token";
    let minted = refresh(&through(&[&url]), endpoint, Deadline::after(20_000)).await;
    assert_eq!(minted.unwrap().token.expose(), b"at-1");
    let heads = seen.lock().expect("no panic").clone();
    let [head] = heads.as_slice() else {
        panic!("{heads:?}");
    };
    assert!(head.starts_with("CONNECT idp.test:443 "), "{head}");
    // `me:hunter2` in base64.
    assert!(head.contains("Basic bWU6aHVudGVyMg=="), "{head}");

    // An exception, and a proxy that does not answer: nothing was sent, and the error has no
    // password.
    for rules in [vec!["idp.test=direct", &url], vec!["http://127.0.0.1:9"]] {
        let sent = refresh(&through(&rules), endpoint, Deadline::after(20_000)).await;
        let failure = sent.unwrap_err();
        assert_eq!(failure.class, FailureClass::Unsent, "{rules:?}");
        assert!(!failure.cause.contains("hunter2"), "{}", failure.cause);
    }
    assert_eq!(seen.lock().expect("no panic").len(), 1);
}

fn server_builder() -> ConfigBuilder<ServerConfig, WantsServerCert> {
    ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the default provider supports the default versions")
        .with_no_client_auth()
}
