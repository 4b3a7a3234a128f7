//! Mutual TLS with the cluster's own authority: joining with tokens, renewal, and refused replicas.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::audit::{AuditEvent, AuditRecord};
use evermint_core::cluster_ca::{BadJoinToken, JoinTokenId, PinnedJoinToken, sha256};
use evermint_core::command::{Command, CreateJoinToken, Done, Refusal};
use evermint_core::id::ReplicaId;
use evermint_core::port::{Proposer, StateView};
use evermint_core::secret::{DataKeyId, Secret};
use evermint_core::state::State;
use evermint_proto::replica::v1 as wire;
use evermint_replica::{BootstrapConfig, BuiltInTls, Config, Error, Node, PeerTlsFiles, Tls};
use evermint_seal::{Context, Kek, Keyring, generate_data_key};
use evermint_tls::{Connector, client_config, provider};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::sign::CertifiedKey;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use uuid::Uuid;

use crate::support::*;

/// Replicas of one cluster share a key-encryption key.
struct Site {
    kek: Kek,
    lifetime: Duration,
}

impl Site {
    fn new(lifetime: Duration) -> Self {
        let kek = Kek::generate().unwrap();
        Self { kek, lifetime }
    }

    fn config(&self, home: &Home, join_token: Option<PinnedJoinToken>) -> Config {
        Config {
            keyring: Arc::new(Keyring::new(self.kek.clone())),
            tls: Some(Tls::BuiltIn(BuiltInTls {
                lifetime: self.lifetime,
                join_token,
            })),
            ..home.config()
        }
    }

    async fn found(&self, home: &Home) -> Node {
        start(Config {
            bootstrap: Some(BootstrapConfig {
                data_key: DataKeyId(1),
                wrapped: generate_data_key(&self.kek).unwrap(),
                ..bootstrap()
            }),
            ..self.config(home, None)
        })
        .await
    }

    fn joining(&self, home: &Home, peer: &Node, join_token: &PinnedJoinToken) -> Config {
        Config {
            peers: vec![peer.peer_address().to_owned()],
            ..self.config(home, Some(join_token.clone()))
        }
    }

    async fn join(&self, home: &Home, peer: &Node) -> Node {
        let join_token = join_token(peer).await;
        start(self.joining(home, peer, &join_token)).await
    }

    /// The error of a replica that may not join.
    async fn refused(&self, config: Config) -> String {
        let started = tokio::time::timeout(BOUND, Node::start(config)).await;
        started
            .expect("in time")
            .err()
            .expect("refused")
            .to_string()
    }
}

/// Creates a join token through any replica, as an operator does.
async fn join_token(node: &Node) -> PinnedJoinToken {
    let token = sha256(Uuid::new_v4().as_bytes());
    let id = JoinTokenId(sha256(&token));
    let lifetime_ms = 600_000;
    let made = node
        .propose(Command::CreateJoinToken(CreateJoinToken {
            id,
            lifetime_ms,
        }))
        .await;
    let made = made.unwrap();
    assert_eq!(made.outcome, Ok(Done::Ok));
    let bound = Duration::from_secs(30);
    assert!(node.reached(made.position, bound).await);
    let state = node.state();
    PinnedJoinToken {
        ca_digest: sha256(&state.cluster_ca.as_ref().unwrap().certificate),
        token: Secret::new(token),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_join_by_a_token_each_and_a_used_or_foreign_one_lets_nobody_in() {
    let site = Site::new(Duration::from_secs(3_600));
    let homes = [Home::new(), Home::new(), Home::new()];
    let first = site.found(&homes[0]).await;
    let used = join_token(&first).await;
    let second = start(site.joining(&homes[1], &first, &used)).await;
    // A new replica can join through any member.
    let third = site.join(&homes[2], &second).await;
    all_members([&first, &second, &third]).await;
    write(&third, 1).await;

    let home = Home::new();
    let error = site.refused(site.joining(&home, &first, &used)).await;
    let expected = Refusal::BadJoinToken(BadJoinToken::Used).to_string();
    assert!(error.contains(&expected), "{error}");
    let told = |record: &Arc<AuditRecord>| match &record.event {
        AuditEvent::Refused(calls) => Some((record.by.clone(), calls.clone())),
        _ => None,
    };
    let told = until("the audit trail tells of it", || async {
        third.state().audit.values().find_map(told)
    });
    let (by, calls) = told.await;
    assert_eq!(by.unwrap().from, "127.0.0.1");
    assert_eq!(calls.method, "/replica.v1.Admission/Join");
    assert_eq!(
        (calls.reason.as_str(), calls.count),
        ("permission-denied", 1)
    );
    let unknown = PinnedJoinToken {
        token: Secret::new([0xff; 32]),
        ..used.clone()
    };
    let error = site.refused(site.joining(&home, &second, &unknown)).await;
    let expected = Refusal::BadJoinToken(BadJoinToken::Unknown).to_string();
    assert!(error.contains(&expected), "{error}");
    // Without a token, it neither joins nor starts another cluster.
    let without = Config {
        bootstrap: Some(bootstrap()),
        peers: vec![first.peer_address().to_owned()],
        ..site.config(&home, None)
    };
    let error = site.refused(without).await;
    assert!(
        error.contains(&Refusal::JoinTokenNeeded.to_string()),
        "{error}"
    );
    // A cluster with another authority is not accepted, and does not receive the token.
    let good = join_token(&first).await;
    let fooled = PinnedJoinToken {
        ca_digest: [7; 32],
        ..good.clone()
    };
    let config = site.joining(&home, &first, &fooled);
    let waited = tokio::time::timeout(Duration::from_secs(2), Node::start(config)).await;
    assert!(waited.is_err(), "a foreign authority was believed");
    let id = good.id();
    assert_eq!(first.state().join_tokens[&id].used, None);
    assert_eq!(first.state().replicas.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_was_refused_for_its_kek_joins_with_the_right_one_and_the_same_token() {
    let site = Site::new(Duration::from_secs(3_600));
    let homes = [Home::new(), Home::new()];
    let first = site.found(&homes[0]).await;
    let token = join_token(&first).await;

    let with_other_kek = Site::new(site.lifetime).joining(&homes[1], &first, &token);
    let error = site.refused(with_other_kek).await;
    assert!(error.starts_with("the cluster uses KEK"), "{error}");

    // The refused replica closes its store and its port in the background.
    let second = until("the replica joins", || async {
        match Node::start(site.joining(&homes[1], &first, &token)).await {
            Err(Error::InUse(_) | Error::Io { .. }) => None,
            started => Some(started.unwrap()),
        }
    })
    .await;
    all_members([&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copied_address_of_the_only_member_is_refused() {
    let site = Site::new(Duration::from_secs(3_600));
    let homes = [Home::new(), Home::new()];
    let first = site.found(&homes[0]).await;
    let address = first.peer_address();

    let copied = Config {
        peer_address: Some(address.to_owned()),
        peers: vec![address.to_owned(), homes[1].address.to_string()],
        ..site.config(&homes[1], Some(join_token(&first).await))
    };

    let error = site.refused(copied).await;
    let expected = format!("advertises {address}, which is the peer address of replica 1;");
    assert!(error.contains(&expected), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_renewed_long_after_the_first_have_ended_and_after_a_restart() {
    // Connections last for half a second, certificates for two.
    let site = Site::new(Duration::from_secs(2));
    let homes = [Home::new(), Home::new()];
    let first = site.found(&homes[0]).await;
    let second = site.join(&homes[1], &first).await;
    all_members([&first, &second]).await;
    let end = tokio::time::Instant::now() + Duration::from_secs(6);
    let mut id = 0;
    while tokio::time::Instant::now() < end {
        id += 1;
        write(if id % 2 == 0 { &first } else { &second }, id).await;
    }
    second.shutdown().await;
    drop(second);
    // It was down for longer than its certificate was valid, and needs no help to return.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let second = start(site.config(&homes[1], None)).await;
    all_members([&first, &second]).await;
    write(&second, id + 1).await;
    all_equal([&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_leaves_its_own_authority_for_certificates_from_files() {
    let site = Site::new(Duration::from_secs(3_600));
    let mut homes = [Home::new(), Home::new()];
    for (home, host) in homes.iter_mut().zip(["127.0.0.1", "127.0.0.2"]) {
        home.address.set_ip(host.parse().unwrap());
    }
    let first = site.found(&homes[0]).await;
    let second = site.join(&homes[1], &first).await;
    all_members([&first, &second]).await;
    write(&second, 1).await;
    for node in [first, second] {
        node.shutdown().await;
    }

    let authority = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let pem = params.self_signed(&authority).unwrap().pem();
    let issuer = Issuer::new(params, authority);
    let files = tempfile::tempdir().unwrap();
    let with_files = |n: usize| {
        let key = KeyPair::generate().unwrap();
        let host = homes[n].address.ip().to_string();
        let signed = CertificateParams::new([host]).unwrap();
        let signed = signed.signed_by(&key, &issuer).unwrap();
        let put = |name: &str, text: &str| {
            let path = files.path().join(format!("{n}.{name}"));
            std::fs::write(&path, text).unwrap();
            path
        };
        Config {
            tls: Some(Tls::Files(PeerTlsFiles {
                certificate: put("crt", &signed.pem()),
                key: put("key", &key.serialize_pem()),
                ca: put("ca", &pem),
                server_name: None,
                allow: Vec::new(),
            })),
            ..homes[n].config()
        }
    };
    let (first, second) = tokio::join!(start(with_files(0)), start(with_files(1)));
    all_members([&first, &second]).await;
    write(&second, 2).await;
    assert!(has(&first, 1) && has(&first, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_was_removed_or_wiped_needs_another_token() {
    let site = Site::new(Duration::from_secs(3_600));
    let mut homes = [Home::new(), Home::new(), Home::new()];
    let first = site.found(&homes[0]).await;
    let second = site.join(&homes[1], &first).await;
    let token = join_token(&first).await;
    let third = start(site.joining(&homes[2], &first, &token)).await;
    all_members([&first, &second, &third]).await;
    let removed = third.identity().0;
    first
        .remove_replica(
            None,
            evermint_core::command::RemoveReplica::unconditional(removed),
        )
        .await
        .unwrap();
    all_members([&first, &second]).await;
    // It still has its certificate, but its messages are refused.
    let written = tokio::time::timeout(BOUND, third.propose(create(1))).await;
    assert!(written.unwrap().is_err(), "a removed replica was accepted");
    assert!(!has(&first, 1));
    third.shutdown().await;
    drop(third);

    homes[2].wipe();
    let error = site.refused(site.joining(&homes[2], &first, &token)).await;
    assert!(error.contains("was already used"), "{error}");
    let third = site.join(&homes[2], &first).await;
    assert!(third.identity().0 > removed, "an id was used twice");
    all_members([&first, &second, &third]).await;
}

/// The name of a replica in its certificate.
fn name(node: &Node, replica: u64) -> String {
    let cluster = node.state().replicas[&ReplicaId(1)].installation;
    format!("replica-{replica}.{cluster}.evermint.internal")
}

/// A connection to `node` with a certificate of its cluster's authority that names `names`.
fn connect(site: &Site, node: &Node, names: Vec<String>) -> Channel {
    connect_by(site, &node.state(), node, names)
}

/// A connection with the authority in `state`, which may be stolen.
fn connect_by(site: &Site, state: &State, node: &Node, names: Vec<String>) -> Channel {
    let authority = state.cluster_ca.as_ref().unwrap();
    let ring = Keyring::new(site.kek.clone());
    let keys = state.data_keys.iter();
    ring.load(keys.map(|(id, key)| (*id, key.as_ref())))
        .unwrap();
    let signs = ring.open(&Context::ClusterCa, &authority.key).unwrap();
    let signs = KeyPair::try_from(&PrivatePkcs8KeyDer::from(signs.expose())).unwrap();
    let certificate = CertificateDer::from(authority.certificate.clone());
    let issuer = Issuer::from_ca_cert_der(&certificate, signs).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf = CertificateParams::new(names).unwrap();
    let leaf = leaf.signed_by(&key, &issuer).unwrap();
    let chain = vec![leaf.der().clone(), certificate.clone()];
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let identity = CertifiedKey::from_der(chain, key, &provider()).unwrap();
    let mut roots = RootCertStore::empty();
    let current = node.state().cluster_ca.clone().unwrap();
    for trusted in current.trusted() {
        roots.add(CertificateDer::from(trusted.to_vec())).unwrap();
    }
    let servers = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
    let config = client_config(servers.build().unwrap(), Some(identity.into())).unwrap();
    let (_, configs) = tokio::sync::watch::channel(Arc::new(config));
    let server = ServerName::try_from(name(node, node.identity().0.0)).unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", node.peer_address())).unwrap();
    endpoint.connect_with_connector_lazy(Connector::new(configs, server))
}

#[tokio::test(flavor = "multi_thread")]
async fn another_authority_takes_over_across_restarts_and_the_former_one_opens_nothing() {
    let site = Site::new(Duration::from_secs(3_600));
    let homes = [Home::new(), Home::new(), Home::new()];
    let first = site.found(&homes[0]).await;
    let second = site.join(&homes[1], &first).await;
    let third = site.join(&homes[2], &first).await;
    all_members([&first, &second, &third]).await;
    let stolen = third.state();
    let cluster = first.state().replicas[&ReplicaId(1)].installation;
    let cluster = cluster.0.to_be_bytes();
    let ring = Keyring::new(site.kek.clone());
    let heartbeat = || wire::HeartbeatRequest {
        envelope: envelope(&cluster, 2, 1),
        ..wire::HeartbeatRequest::default()
    };
    let attack = async |node: &Node| {
        let channel = connect_by(&site, &stolen, node, vec![name(node, 2)]);
        member(&channel, &ring, (&cluster, 2, 1))
            .beat(heartbeat())
            .await
    };
    attack(&first).await.unwrap();

    // One replica is down: the others continue with the old authority, and trust both.
    third.shutdown().await;
    drop(third);
    first.replace_authority(None).await.unwrap();
    let again = first.replace_authority(None).await.unwrap_err();
    assert!(again.to_string().contains("is being replaced"), "{again}");
    let old = &stolen.cluster_ca.as_ref().unwrap().certificate;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let authority = first.state().cluster_ca.clone().unwrap();
    assert_eq!(
        (&authority.certificate, authority.trusted().count()),
        (old, 2)
    );

    // The leader restarts during the replacement, and the third replica returns with its old data.
    first.shutdown().await;
    drop(first);
    let first = start(site.config(&homes[0], None)).await;
    let third = start(site.config(&homes[2], None)).await;
    for node in [&first, &second, &third] {
        let replaced = until("the old authority is not trusted any more", || async {
            let authority = node.state().cluster_ca.clone()?;
            authority.change.is_none().then_some(authority)
        });
        assert_ne!(replaced.await.certificate, *old);
    }
    for (id, node) in (1..).zip([&first, &second, &third]) {
        write(node, id).await;
    }
    // New connections use the new certificates, also those of a new replica.
    let home = Home::new();
    let fourth = site.join(&home, &second).await;
    all_members([&first, &second, &third, &fourth]).await;
    let refused = until("the old authority is refused", || async {
        attack(&first).await.err()
    });
    refused.await;
    let channel = connect(&site, &first, vec![name(&first, 2)]);
    let good = member(&channel, &ring, (&cluster, 2, 1))
        .beat(heartbeat())
        .await;
    good.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_speaks_for_itself_alone() {
    let site = Site::new(Duration::from_secs(3_600));
    let homes = [Home::new(), Home::new()];
    let first = site.found(&homes[0]).await;
    let second = site.join(&homes[1], &first).await;
    all_members([&first, &second]).await;
    let cluster = first.state().replicas[&ReplicaId(1)].installation;
    let cluster = cluster.0.to_be_bytes();
    let ring = Keyring::new(site.kek.clone());
    let as_replica = |channel: &Channel, from| member(channel, &ring, (&cluster, from, 1));
    let heartbeat = |from| wire::HeartbeatRequest {
        envelope: envelope(&cluster, from, 1),
        ..wire::HeartbeatRequest::default()
    };
    let channel = connect(&site, &first, vec![name(&first, 2)]);
    as_replica(&channel, 2).beat(heartbeat(2)).await.unwrap();
    for (what, from) in [("the receiver", 1), ("nobody yet", 9)] {
        let refused = as_replica(&channel, from).beat(heartbeat(from)).await;
        let status = refused.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{what}: {status}");
        assert!(status.message().contains("not that of"), "{what}: {status}");
    }
    // The proof of one replica does not cover messages in the name of another.
    let status = as_replica(&channel, 2)
        .beat(heartbeat(1))
        .await
        .unwrap_err();
    assert!(status.message().contains("another sender"), "{status}");
    // The message is in its own name, but has the ballot of another replica.
    let vote = |candidate| wire::VoteRequest {
        envelope: envelope(&cluster, 2, 1),
        vote: Some(wire::Ballot {
            term: 0,
            candidate,
            committed: false,
        }),
        last: None,
        transfer_from: None,
    };
    let mut client = as_replica(&channel, 2);
    client.vote(vote(2)).await.unwrap();
    let status = client.vote(vote(1)).await.unwrap_err();
    assert!(
        status.message().contains("the id of another replica"),
        "{status}"
    );
    // Certificates of the same authority that contain no replica, or all but one.
    for names in [
        vec!["localhost".to_owned()],
        vec![name(&first, 1), name(&first, 3)],
    ] {
        let channel = connect(&site, &first, names);
        let refused = as_replica(&channel, 2).beat(heartbeat(2)).await;
        let status = refused.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
    }
}
