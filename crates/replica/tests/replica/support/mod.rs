//! Replicas on loopback, in one process, each with its own data directory.
#![allow(dead_code, reason = "each test file uses its part")]
#![allow(missing_docs, unreachable_pub, reason = "test support")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use evermint_core::command::{Answer, Command, CreateProvider, Done};
use evermint_core::id::{Name, ProviderId, ProviderType, ReplicaId, Workspace};
use evermint_core::port::{Proposer, StateView};
use evermint_core::secret::DataKeyId;
use evermint_core::settings::Settings;
use evermint_ports::free_address;
use evermint_proto::replica::v1 as wire;
use evermint_proto::replica::v1::replica_client::ReplicaClient;
use evermint_replica::{BootstrapConfig, Config, MemberRole, Node, RaftTiming};
use evermint_seal::{Kek, Keyring};
use prost::Message as _;
use tempfile::TempDir;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// Timeout of every wait, also on a busy machine.
pub const BOUND: Duration = Duration::from_secs(60);

pub fn timing() -> RaftTiming {
    RaftTiming {
        heartbeat: Duration::from_millis(100),
        election_timeout_min: Duration::from_millis(400),
        election_timeout_max: Duration::from_millis(800),
        status_interval: Duration::from_millis(100),
        lost_after: Duration::from_secs(1),
        stable_after: Duration::from_millis(300),
        propose: Duration::from_secs(10),
        snapshot: Duration::from_secs(60),
        absence: Duration::from_secs(60),
    }
}

/// The key-encryption key of every cluster in these tests.
static KEK: LazyLock<Kek> = LazyLock::new(|| Kek::generate().unwrap());

pub fn keyring() -> Arc<Keyring> {
    Arc::new(Keyring::new(KEK.clone()))
}

/// The envelope of a message.
pub fn envelope(cluster: &[u8], from: u64, to: u64) -> Option<wire::Envelope> {
    Some(wire::Envelope {
        cluster: cluster.to_vec().into(),
        from,
        to,
        ..wire::Envelope::default()
    })
}

/// Returns a client that authenticates each call with the key-encryption keys.
pub fn member(
    channel: &Channel,
    keyring: &Keyring,
    (cluster, from, to): (&[u8], u64, u64),
) -> ReplicaClient<InterceptedService<Channel, impl Interceptor + Clone + use<>>> {
    let mut text = b"evermint/member/1".to_vec();
    for part in [cluster, &from.to_be_bytes(), &to.to_be_bytes()] {
        text.extend((part.len() as u64).to_be_bytes());
        text.extend(part);
    }
    let macs = keyring.prove(&text);
    let proof = wire::Proof {
        cluster: cluster.to_vec().into(),
        from,
        to,
        macs: macs.into_iter().map(Into::into).collect(),
    };
    let value = MetadataValue::from_bytes(&proof.encode_to_vec());
    let prove = move |mut request: Request<()>| {
        let metadata = request.metadata_mut();
        metadata.insert_bin("evermint-proof-bin", value.clone());
        Ok(request)
    };
    ReplicaClient::with_interceptor(channel.clone(), prove)
}

/// The data directory and addresses of a replica, which may be stopped.
pub struct Home {
    pub dir: TempDir,
    pub address: SocketAddr,
}

impl Home {
    pub fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            address: free_address(),
        }
    }

    pub fn config(&self) -> Config {
        Config {
            api_address: format!("http://api-of-{}", self.address),
            timing: timing(),
            ..Config::new(self.dir.path(), self.address, keyring())
        }
    }

    /// Removes all data: the next replica here is a new one.
    pub fn wipe(&mut self) {
        self.dir = tempfile::tempdir().unwrap();
    }

    pub async fn restart(&self) -> Node {
        start(self.config()).await
    }
}

pub fn bootstrap() -> BootstrapConfig {
    BootstrapConfig {
        expect: Some(1),
        settings: Settings {
            shards: 16,
            ..Settings::default()
        },
        data_key: DataKeyId(1),
        wrapped: keyring().first_data_key().unwrap(),
        is_vetoed: false,
    }
}

pub async fn start(config: Config) -> Node {
    tokio::time::timeout(BOUND, Node::start(config))
        .await
        .expect("the replica starts in time")
        .unwrap()
}

/// Maximum size of a log for about 20 writes, in bytes.
pub const SMALL_LOG: u64 = 10_000;

/// A cluster of `count` replicas.
pub async fn cluster(count: usize) -> Vec<(Home, Node)> {
    let first = Home::new();
    let config = Config {
        bootstrap: Some(bootstrap()),
        ..first.config()
    };
    let mut cluster = vec![(first, start(config).await)];
    for _ in 1..count {
        let home = Home::new();
        let node = join(&home, &cluster[0].1).await;
        cluster.push((home, node));
    }
    all_members(cluster.iter().map(|(_, node)| node)).await;
    cluster
}

pub async fn join(home: &Home, peer: &Node) -> Node {
    let config = Config {
        peers: vec![peer.peer_address().to_owned()],
        ..home.config()
    };
    start(config).await
}

/// Waits until exactly these are members, the expected number of them vote, and all know it.
pub async fn all_members(nodes: impl IntoIterator<Item = &Node>) {
    let nodes: Vec<&Node> = nodes.into_iter().collect();
    let mut ids: Vec<ReplicaId> = nodes.iter().map(|n| n.identity().0).collect();
    ids.sort();
    for node in nodes {
        until("the members are as they should be", || async {
            let status = node.status();
            let votes = status.voters.len() == ((ids.len() - 1) / 2 * 2 + 1).min(5);
            let mut members = [status.voters, status.learners].concat();
            members.sort();
            (votes && members == ids && status.leader.is_some()).then_some(())
        })
        .await;
    }
}

/// Waits until `look` returns a value.
pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, mut look: impl FnMut() -> F) -> T {
    let looking = async {
        loop {
            if let Some(seen) = look().await {
                return seen;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    match tokio::time::timeout(BOUND, looking).await {
        Ok(seen) => seen,
        Err(_) => panic!("waited in vain until {what}"),
    }
}

/// Returns the index of the leader in the list.
pub async fn leader(nodes: &[(Home, Node)]) -> usize {
    until("one of them leads", || async {
        for (place, (_, node)) in nodes.iter().enumerate() {
            let status = node.status();
            if status.role == MemberRole::Leader && status.staleness < Some(Duration::from_secs(1))
            {
                return Some(place);
            }
        }
        None
    })
    .await
}

pub fn create(id: u128) -> Command {
    Command::CreateProvider(CreateProvider {
        id: ProviderId(id),
        workspace: Workspace::default_workspace(),
        name: Name::new(format!("provider-{id}")).unwrap(),
        kind: ProviderType::new("generic").unwrap(),
        config: BTreeMap::from([("note".to_owned(), "x".repeat(200))]),
        credentials: BTreeMap::new(),
        refreshes: Default::default(),
    })
}

/// Creates a provider through `node`, and returns the answer.
pub async fn write(node: &Node, id: u128) -> Answer {
    let answer = node.propose(create(id)).await.unwrap();
    assert!(
        matches!(answer.outcome, Ok(Done::Version(_) | Done::Ok)),
        "{answer:?}"
    );
    answer
}

pub fn has(node: &Node, id: u128) -> bool {
    node.state().providers.contains_key(&ProviderId(id))
}

/// Waits until all have applied the entries of the first one, and compares their states.
pub async fn all_equal<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> u64 {
    let nodes: Vec<&Node> = nodes.into_iter().collect();
    until("all states are equal", || async {
        let states: Vec<_> = nodes.iter().map(|n| n.state()).collect();
        let position = states[0].meta.position;
        if states.iter().any(|s| s.meta.position != position) {
            return None;
        }
        let hashes: Vec<u64> = states.iter().map(|s| s.hash()).collect();
        assert!(
            hashes.iter().all(|h| *h == hashes[0]),
            "states differ at {position}"
        );
        Some(hashes[0])
    })
    .await
}

/// Every file below `dir`, the largest first.
pub fn files(dir: &Path) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            found.push(path)
        }
    }
    found.sort_by_key(|path| std::cmp::Reverse(path.metadata().unwrap().len()));
    found
}
