//! Mutual TLS between replicas.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use evermint_core::command::{AddSigningKey, Command, Proposal};
use evermint_core::encoding::encode;
use evermint_core::id::{RequestId, SigningKeyId};
use evermint_core::port::StateView;
use evermint_core::secret::{DataKeyId, Sealed};
use evermint_proto::replica::v1::admission_client::AdmissionClient;
use evermint_proto::replica::v1::replica_client::ReplicaClient;
use evermint_proto::replica::v1::{self as wire, HelloRequest};
use evermint_replica::{Config, Impairment, Node, PeerTlsFiles, Tls};
use evermint_runtime::incidents::Incident;
use evermint_seal::{Kek, Keyring};
use evermint_tls::Connector;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpSocket;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::support::*;

/// Accepts any certificate, to read it.
#[derive(Debug)]
struct Anyone;

impl ServerCertVerifier for Anyone {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let provider = evermint_tls::provider();
        provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

fn tls(name: &str) -> Tls {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tls");
    Tls::Files(PeerTlsFiles {
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
        ca: dir.join("ca.pem"),
        server_name: Some("replica".to_owned()),
        allow: Vec::new(),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_certificates_of_one_authority_form_a_cluster_and_others_are_kept_out() {
    let (home, other) = (Home::new(), Home::new());
    let first = start(Config {
        bootstrap: Some(bootstrap()),
        tls: Some(tls("replica")),
        ..home.config()
    })
    .await;
    let joins = |name: Option<&str>, home: &Home| Config {
        peers: vec![first.peer_address().to_owned()],
        tls: name.map(tls),
        ..home.config()
    };
    let second = start(joins(Some("replica"), &other)).await;
    all_members([&first, &second]).await;
    write(&second, 1).await;

    for name in [Some("foreign"), None] {
        let foreign = Home::new();
        let joining = Node::start(joins(name, &foreign));
        let waited = tokio::time::timeout(Duration::from_secs(2), joining).await;
        assert!(waited.is_err(), "{name:?} got in");
    }
    let plain = format!("http://{}", first.peer_address());
    let refused = match AdmissionClient::connect(plain).await {
        Ok(mut client) => client.hello(HelloRequest::default()).await.is_err(),
        Err(_) => true,
    };
    assert!(refused, "clear text got in");
}

/// An authority, and the files of one replica.
struct Site {
    issuer: Issuer<'static, KeyPair>,
    authority: String,
}

impl Site {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { issuer, authority }
    }

    /// Writes a certificate for `host` into `dir`, as cert-manager does: one complete file after
    /// the other.
    fn write(&self, dir: &Path, host: &str) -> Tls {
        self.write_under(&self.authority, dir, host)
    }

    /// Writes a certificate with a list of trusted authorities.
    fn write_under(&self, authorities: &str, dir: &Path, host: &str) -> Tls {
        let params = CertificateParams::new([host.to_owned()]).unwrap();
        self.write_with(authorities, dir, &params)
    }

    fn write_with(&self, authorities: &str, dir: &Path, params: &CertificateParams) -> Tls {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let put = |name: &str, text: &str| {
            let path = dir.join(name);
            std::fs::write(dir.join("beside"), text).unwrap();
            std::fs::rename(dir.join("beside"), &path).unwrap();
            path
        };
        Tls::Files(PeerTlsFiles {
            // Written first, so that servers with this certificate also send the authorities.
            ca: put("ca.crt", authorities),
            certificate: put("tls.crt", &certificate.pem()),
            key: put("tls.key", &key.serialize_pem()),
            server_name: None,
            allow: ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
                .map(str::to_owned)
                .into(),
        })
    }
}

/// Returns a connection to `node` with a certificate of the replicas' authority for `host`.
fn connect(site: &Site, node: &Node, host: &str) -> Channel {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new([host.to_owned()]).unwrap();
    let certificate = params.signed_by(&key, &site.issuer).unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let chain = vec![certificate.der().clone()];
    let identity = CertifiedKey::from_der(chain, key, &evermint_tls::provider()).unwrap();
    let config = evermint_tls::client_config(Arc::new(Anyone), Some(identity.into())).unwrap();
    let (_, configs) = tokio::sync::watch::channel(Arc::new(config));
    let connector = Connector::new(configs, ServerName::try_from("anyone").unwrap());
    let endpoint = Endpoint::from_shared(format!("http://{}", node.peer_address())).unwrap();
    endpoint.connect_with_connector_lazy(connector)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_for_something_else_is_no_replicas() {
    let site = Site::new();
    let (home, files) = (Home::new(), tempfile::tempdir().unwrap());
    let node = start(Config {
        bootstrap: Some(bootstrap()),
        tls: Some(site.write(files.path(), "127.0.0.1")),
        ..home.config()
    })
    .await;
    let wiki = connect(&site, &node, "wiki.internal");
    let mut joiner = AdmissionClient::new(wiki.clone());
    let hello = joiner
        .hello(HelloRequest::default())
        .await
        .unwrap()
        .into_inner();

    // The client tries to add its own signing key for sandbox tokens, as a replica with any id,
    // without the key-encryption key or with another one.
    let add_key = Proposal {
        request: RequestId(1),
        by: None,
        command: Command::AddSigningKey(AddSigningKey {
            id: SigningKeyId(1),
            replaces: None,
            public: vec![1; 32],
            private: Sealed {
                key: DataKeyId(1),
                nonce: [0; 12],
                ciphertext: vec![1],
            },
            revoke: false,
        }),
    };
    let another = Keyring::new(Kek::generate().unwrap());
    for from in [1, 99] {
        let request = wire::ProposeRequest {
            envelope: envelope(&hello.cluster, from, hello.replica),
            proposals: vec![encode(&add_key).into()],
        };
        let mut without = ReplicaClient::new(wiki.clone());
        let ends = (&hello.cluster[..], from, hello.replica);
        let mut guessing = member(&wiki, &another, ends);
        for refused in [
            without.propose(request.clone()).await,
            guessing.propose(request).await,
        ] {
            assert_eq!(refused.unwrap_err().code(), Code::Unauthenticated, "{from}");
        }
    }

    // The client tries to join, from its own host and from an allowed one.
    let join = |host: &str| wire::JoinRequest {
        installation: vec![7; 16].into(),
        peer_address: format!("{host}:7444"),
        keks: keyring().kek_names(),
        challenge: hello.challenge.clone(),
        feature_level: evermint_core::version::FEATURE_LEVEL,
        ..wire::JoinRequest::default()
    };
    let refused = joiner.join(join("wiki.internal")).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    assert!(refused.message().contains("peer_allow"), "{refused}");
    let mut listed = AdmissionClient::new(connect(&site, &node, "127.0.0.2"));
    let refused = listed.join(join("127.0.0.2")).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");

    let state = node.state();
    assert!(state.signing_keys.is_empty() && state.replicas.len() == 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_to_the_replica_port_keep_no_replica_out() {
    let site = Site::new();
    let (home, files) = (Home::new(), tempfile::tempdir().unwrap());
    let first = start(Config {
        bootstrap: Some(bootstrap()),
        tls: Some(site.write(files.path(), "127.0.0.1")),
        ..home.config()
    })
    .await;
    let port: SocketAddr = first.peer_address().parse().unwrap();
    let mut silent = Vec::new();
    for n in 0..600_u16 {
        let from = Ipv4Addr::new(127, 0, 1, (n % 20) as u8);
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        silent.push(socket.connect(port).await.unwrap());
    }
    // The oldest one makes room, long before its time for a handshake is over.
    let read = tokio::time::timeout(Duration::from_secs(5), silent[0].read(&mut [0])).await;
    assert!(!matches!(read.expect("closed"), Ok(1..)));

    let mut other = Home::new();
    other.address.set_ip("127.0.0.2".parse().unwrap());
    let other_files = tempfile::tempdir().unwrap();
    let second = start(Config {
        peers: vec![first.peer_address().to_owned()],
        tls: Some(site.write(other_files.path(), "127.0.0.2")),
        ..other.config()
    })
    .await;
    all_members([&first, &second]).await;
    write(&second, 1).await;
}

/// Returns the certificate of a replica.
async fn shown(node: &Node) -> Vec<u8> {
    let address = node.peer_address().to_owned();
    let stream = tokio::net::TcpStream::connect(&address).await.unwrap();
    let verifier = Arc::new(Anyone);
    let config = evermint_tls::client_config(verifier, None).unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let name = ServerName::try_from("anyone").unwrap();
    let stream = connector.connect(name, stream).await.unwrap();
    let certificates = stream.get_ref().1.peer_certificates().unwrap();
    certificates[0].to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_name_hosts_and_are_read_again_when_they_change() {
    let site = Site::new();
    let at = |host: &str| {
        let mut home = Home::new();
        home.address.set_ip(host.parse().unwrap());
        let files = tempfile::tempdir().unwrap();
        let tls = site.write(files.path(), host);
        (home, files, Some(tls))
    };
    let (home, files, tls) = at("127.0.0.1");
    let first = start(Config {
        bootstrap: Some(bootstrap()),
        tls,
        ..home.config()
    })
    .await;
    let (other, _other_files, tls) = at("127.0.0.2");
    let joins = |tls, home: &Home| Config {
        peers: vec![first.peer_address().to_owned()],
        tls,
        ..home.config()
    };
    let second = start(joins(tls.clone(), &other)).await;
    all_members([&first, &second]).await;
    // With the certificate of another host, it cannot join.
    let (third, _third_files, _) = at("127.0.0.3");
    let error = Node::start(joins(tls, &third)).await.err().unwrap();
    assert!(
        error.to_string().contains("not that of 127.0.0.3"),
        "{error}"
    );

    let before = shown(&first).await;
    site.write(files.path(), "127.0.0.1");
    until("the new certificate is shown", || async {
        (shown(&first).await != before).then_some(())
    })
    .await;
    write(&second, 1).await;
}

/// Three replicas with certificates from files, each in its own directory.
async fn cluster_with_files(site: &Site) -> (Vec<(Home, Node)>, Vec<TempDir>) {
    let (mut cluster, mut directories) = (Vec::<(Home, Node)>::new(), Vec::new());
    for _ in 0..3 {
        let (home, files) = (Home::new(), tempfile::tempdir().unwrap());
        let mut config = Config {
            tls: Some(site.write(files.path(), "127.0.0.1")),
            ..home.config()
        };
        match cluster.first() {
            Some((_, first)) => config.peers = vec![first.peer_address().to_owned()],
            None => config.bootstrap = Some(bootstrap()),
        }
        cluster.push((home, start(config).await));
        directories.push(files);
    }
    all_members(cluster.iter().map(|(_, node)| node)).await;
    (cluster, directories)
}

/// Gives replicas certificates that expire at the same moment, and waits until all have noticed.
async fn expire(site: &Site, replicas: &[(&Node, &TempDir)]) {
    let is_expired = |node: &Node| node.impairment() == Some(Impairment::CertificateExpired);

    // A replica ignores a file that has expired before it is read, which a busy machine can cause.
    for lifetime in [6, 20, 60].map(Duration::from_secs) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = (SystemTime::now() + lifetime).into();
        for (_, files) in replicas {
            site.write_with(&site.authority, files.path(), &params);
        }

        let all_expired = until("the certificates expire", || async {
            replicas
                .iter()
                .all(|(node, _)| is_expired(node))
                .then_some(())
        });
        if tokio::time::timeout(lifetime * 3 / 2, all_expired)
            .await
            .is_ok()
        {
            return;
        }
    }
    panic!("no replica reports its expired certificate");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_certificate_has_expired_hands_over_and_recovers_with_a_new_one() {
    let site = Site::new();
    let (cluster, files) = cluster_with_files(&site).await;
    let place = leader(&cluster).await;
    let (expired, other) = (&cluster[place].1, &cluster[(place + 1) % 3].1);

    expire(&site, &[(expired, &files[place])]).await;

    until("another replica leads", || async {
        let leader = other.status().leader;
        leader.filter(|leader| *leader != expired.identity().0)
    })
    .await;
    write(other, 1).await;

    site.write(files[place].path(), "127.0.0.1");
    until("the replica has recovered", || async {
        (expired.impairment().is_none() && has(expired, 1)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_whose_certificates_expire_together_still_want_traffic() {
    let site = Site::new();
    let (cluster, files) = cluster_with_files(&site).await;
    let replicas = Vec::from_iter(cluster.iter().map(|(_, node)| node).zip(&files));
    until("all replicas want traffic", || async {
        replicas
            .iter()
            .all(|(node, _)| node.wants_traffic())
            .then_some(())
    })
    .await;

    expire(&site, &replicas).await;

    for (node, _) in &replicas {
        assert!(node.wants_traffic());
    }
    for (_, files) in &replicas {
        site.write(files.path(), "127.0.0.1");
    }
    until("all replicas have recovered", || async {
        let mut nodes = replicas.iter();
        nodes
            .all(|(node, _)| node.impairment().is_none())
            .then_some(())
    })
    .await;
    write(replicas[0].0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_certificate_that_peers_would_refuse_is_reported_and_not_used() {
    let (site, home, files) = (Site::new(), Home::new(), tempfile::tempdir().unwrap());
    let node = start(Config {
        bootstrap: Some(bootstrap()),
        tls: Some(site.write(files.path(), "127.0.0.1")),
        peer_address: Some(home.address.to_string()),
        ..home.config()
    })
    .await;
    let working = shown(&node).await;

    let valid = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let mut only_for_servers = valid.clone();
    only_for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let of_other_host = CertificateParams::new(["127.0.0.9".to_owned()]).unwrap();
    for (signer, params, problem) in [
        (&site, &only_for_servers, "serverAuth and clientAuth"),
        (&site, &of_other_host, "127.0.0.9"),
        (&Site::new(), &valid, "is not signed by a CA in peer.tls_ca"),
    ] {
        signer.write_with(&site.authority, files.path(), params);
        until(problem, || async {
            Incident::File
                .recent()
                .filter(|text| text.contains(problem))
        })
        .await;
        assert_eq!(shown(&node).await, working, "{problem}");
    }

    site.write(files.path(), "127.0.0.1");
    until("a correct certificate is shown", || async {
        (shown(&node).await != working).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_certificate_had_a_wrong_name_recovers_without_a_restart() {
    let site = Site::new();
    let [home, other] = [Home::new(), Home::new()];
    let [files, other_files] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = start(Config {
        bootstrap: Some(bootstrap()),
        tls: Some(site.write(files.path(), "127.0.0.1")),
        ..home.config()
    })
    .await;
    let with_name = |name| Config {
        peers: vec![first.peer_address().to_owned()],
        tls: Some(site.write(other_files.path(), name)),
        ..other.config()
    };
    let second = start(with_name("127.0.0.1")).await;
    all_members([&first, &second]).await;
    second.shutdown().await;
    drop(second);

    let second = start(with_name("127.0.0.9")).await;
    let wrong = shown(&second).await;
    site.write(other_files.path(), "127.0.0.1");
    until("the corrected certificate is shown", || async {
        (shown(&second).await != wrong).then_some(())
    })
    .await;
    write(&second, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_good_certificate_survives_a_restart_as_long_as_its_key_does() {
    let (site, home, files) = (Site::new(), Home::new(), tempfile::tempdir().unwrap());
    let config = Config {
        bootstrap: Some(bootstrap()),
        tls: Some(site.write(files.path(), "127.0.0.1")),
        ..home.config()
    };
    let shown_after_start = async || {
        let node = start(config.clone()).await;
        let saved = until("the certificate is saved", || async {
            std::fs::read_to_string(config.data_dir.join("last-good-peer.crt")).ok()
        })
        .await;
        assert!(!saved.contains("PRIVATE KEY"));

        let certificate = shown(&node).await;
        node.shutdown().await;
        certificate
    };
    let working = shown_after_start().await;

    let mut only_for_servers = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    only_for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = std::fs::read_to_string(files.path().join("tls.key")).unwrap();
    let renewed = only_for_servers.signed_by(&KeyPair::from_pem(&key).unwrap(), &site.issuer);
    std::fs::write(files.path().join("tls.crt"), renewed.unwrap().pem()).unwrap();
    assert_eq!(shown_after_start().await, working);

    site.write_with(&site.authority, files.path(), &only_for_servers);
    assert_ne!(shown_after_start().await, working);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authority_is_replaced_by_one_that_overlaps_it_without_a_restart() {
    let (old, new) = (Site::new(), Site::new());
    let both = format!("{}{}", old.authority, new.authority);
    let files: Vec<_> = (0..4).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut homes = [Home::new(), Home::new(), Home::new(), Home::new()];
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.0.4"];
    for (home, host) in homes.iter_mut().zip(hosts) {
        home.address.set_ip(host.parse().unwrap());
    }
    let first = start(Config {
        bootstrap: Some(bootstrap()),
        tls: Some(old.write(files[0].path(), hosts[0])),
        ..homes[0].config()
    })
    .await;
    let joins = |n: usize, tls| Config {
        peers: vec![first.peer_address().to_owned()],
        tls: Some(tls),
        ..homes[n].config()
    };
    let second = start(joins(1, old.write(files[1].path(), hosts[1]))).await;
    all_members([&first, &second]).await;

    // The new authority is first trusted beside the old one, then signs, then is the only one.
    for (site, authorities) in [(&old, &both), (&new, &both), (&new, &new.authority)] {
        for (n, node) in [&first, &second].into_iter().enumerate() {
            let before = shown(node).await;
            site.write_under(authorities, files[n].path(), hosts[n]);
            until("the new certificate is shown", || async {
                (shown(node).await != before).then_some(())
            })
            .await;
        }
    }
    write(&second, 1).await;
    let third = start(joins(2, new.write(files[2].path(), hosts[2]))).await;
    all_members([&first, &second, &third]).await;
    write(&third, 2).await;
    let late = old.write_under(&both, files[3].path(), hosts[3]);
    let refused = tokio::time::timeout(Duration::from_secs(3), Node::start(joins(3, late))).await;
    assert!(
        !matches!(refused, Ok(Ok(_))),
        "the old authority got one in"
    );
}

#[tokio::test]
async fn a_missing_certificate_is_named() {
    let home = Home::new();
    let config = Config {
        tls: Some(tls("nowhere")),
        ..home.config()
    };
    let error = Node::start(config).await.err().unwrap().to_string();
    assert!(error.contains("nowhere.pem"), "{error}");
}
