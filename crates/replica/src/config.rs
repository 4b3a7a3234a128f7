//! The configuration of a replica.
//!
//! The `server` crate builds it from the replica's settings, and passes it to `Node::start`.
//! Settings that all replicas share are in the replicated state instead.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::cluster_ca::PinnedJoinToken;
use evermint_core::port::Clock;
use evermint_core::secret::{DataKeyId, WrappedKey};
use evermint_core::settings::Settings;
use evermint_seal::Keyring;

use crate::error::Error;
use crate::time::clock::SystemClock;

/// Configuration of a replica.
#[derive(Clone)]
pub struct Config {
    /// Directory of the identity and the store. Only one process at a time can use it.
    pub data_dir: PathBuf,
    /// Address to listen on for other replicas. Port 0 chooses a free one.
    pub listen: SocketAddr,
    /// Address at which other replicas reach this one, `host:port`; `None` means the listen
    /// address.
    pub peer_address: Option<String>,
    /// URL at which clients reach this replica. Other replicas pass it on.
    pub api_address: String,
    /// Peer addresses of replicas to join. Needed for the first start only.
    pub peers: Vec<String>,
    /// Needed to start a new cluster.
    pub bootstrap: Option<BootstrapConfig>,
    /// The key-encryption keys. Replicas prove to each other that they hold the same one.
    pub keyring: Arc<Keyring>,
    /// Mutual TLS between replicas. Without it, everybody on the network path can read and change
    /// their messages.
    pub tls: Option<Tls>,
    /// Intervals and timeouts of replication.
    pub timing: RaftTiming,
    /// Maximum size of the log in bytes. When it is exceeded, a checkpoint of the state replaces
    /// the older half.
    pub log_bytes: u64,
    /// The source of time, which tests replace.
    pub clock: Arc<dyn Clock>,
}

/// The start of a new cluster.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// Number of replicas without a cluster, including this one, that have to find each other
    /// first. The one with the smallest peer address then starts the cluster, and the others join
    /// it. With `None`, this replica starts a cluster only after [`init`](crate::init).
    pub expect: Option<usize>,
    /// Whether this replica knows of an earlier cluster, so that neither it nor a peer starts one.
    pub is_vetoed: bool,
    /// The settings of the cluster.
    pub settings: Settings,
    /// The id of the first data key.
    pub data_key: DataKeyId,
    /// The first data key, wrapped.
    pub wrapped: WrappedKey,
}

/// Source of the certificates for mutual TLS.
#[derive(Clone, Debug)]
pub enum Tls {
    /// From files, read again when they change.
    Files(PeerTlsFiles),
    /// From the cluster CA.
    BuiltIn(BuiltInTls),
}

/// Certificates that the cluster CA signs.
#[derive(Clone, Debug)]
pub struct BuiltInTls {
    /// Lifetime of a certificate, at least a second; it is renewed after half of it.
    pub lifetime: Duration,
    /// Join token, needed once.
    pub join_token: Option<PinnedJoinToken>,
}

/// Files for mutual TLS, in PEM.
#[derive(Clone, Debug)]
pub struct PeerTlsFiles {
    /// This replica's certificate chain; valid as a server and as a client.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The CA that signs the certificates of all replicas.
    pub ca: PathBuf,
    /// The name in the peers' certificates; `None` means the host of their address.
    pub server_name: Option<String>,
    /// Hosts whose replicas may join, besides those of [`Config::peers`]. Has no effect if all
    /// certificates have the same name.
    pub allow: Vec<String>,
}

/// Intervals and timeouts of the replication protocol.
///
/// Replacing a lost leader takes its lease, which is `election_timeout_max`, plus a random time
/// between the two election timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTiming {
    /// Interval of the leader's heartbeats to each follower.
    pub heartbeat: Duration,
    /// Minimum time without a message from the leader after which a replica stands for election.
    /// Responses to heartbeats and votes have to arrive within it, so it must be longer than the
    /// round trip between any two replicas.
    pub election_timeout_min: Duration,
    /// Maximum of this time, and the length of the leader's lease.
    pub election_timeout_max: Duration,
    /// Interval of each replica's heartbeats to the leader.
    pub status_interval: Duration,
    /// Time without a heartbeat after which the leader assigns a replica's shards to other
    /// replicas.
    pub lost_after: Duration,
    /// How long a replica has to be caught up before it may become a voter. A voter that is silent
    /// for `lost_after` plus this time loses its vote to a standby.
    pub stable_after: Duration,
    /// How long a proposal is retried.
    pub propose: Duration,
    /// How long a snapshot may take to send one of its chunks, and to be installed after the last.
    pub snapshot: Duration,
    /// How long deleted secrets stay in the log while a replica is down, so that it can catch up
    /// without a snapshot.
    pub absence: Duration,
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(400),
            election_timeout_max: Duration::from_millis(800),
            status_interval: Duration::from_millis(200),
            lost_after: Duration::from_secs(3),
            stable_after: Duration::from_secs(10),
            propose: Duration::from_secs(10),
            snapshot: Duration::from_secs(600),
            absence: Duration::from_secs(600),
        }
    }
}

/// The default of [`Config::log_bytes`].
const LOG_BYTES: u64 = 64 * 1024 * 1024;

/// The size of the store's cache. Reads use the state in memory, so only writes need it.
pub(crate) const CACHE_BYTES: u64 = 8 * 1024 * 1024;

impl Config {
    /// A replica with the default settings that keeps its data in `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>, listen: SocketAddr, keyring: Arc<Keyring>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen,
            peer_address: None,
            api_address: String::new(),
            peers: Vec::new(),
            bootstrap: None,
            keyring,
            tls: None,
            timing: RaftTiming::default(),
            log_bytes: LOG_BYTES,
            clock: Arc::new(SystemClock),
        }
    }

    /// Number of replicas that start a cluster together; `None` if this one does not take part.
    pub(crate) fn expect(&self) -> Option<usize> {
        self.bootstrap.as_ref()?.expect
    }

    pub(crate) fn vetoes_bootstrap(&self) -> bool {
        self.bootstrap.as_ref().is_some_and(|b| b.is_vetoed)
    }

    /// Checks that the settings are consistent.
    ///
    /// # Errors
    /// [`Error::Config`] names the first invalid setting.
    pub fn validate(&self) -> Result<(), Error> {
        let t = &self.timing;
        let ms = Duration::from_millis;
        let require = |holds: bool, rule: &str| {
            if holds {
                Ok(())
            } else {
                Err(Error::Config(rule.to_owned()))
            }
        };
        let is_interval = |time| (ms(10)..=ms(10_000)).contains(&time);
        let (min, max) = (t.election_timeout_min, t.election_timeout_max);

        require(is_interval(t.heartbeat), "heartbeat must be 10 ms to 10 s")?;
        require(
            min >= t.heartbeat * 2,
            "election_timeout_min must be at least twice the heartbeat",
        )?;
        require(
            max > min && max <= ms(60_000),
            "election_timeout_max must be greater than election_timeout_min, and at most 60 s",
        )?;
        require(
            is_interval(t.status_interval),
            "status_interval must be 10 ms to 10 s",
        )?;
        require(
            t.lost_after >= t.status_interval * 3,
            "lost_after must be at least six heartbeats: 600 ms, and 1.2 times the election timeout",
        )?;
        require(
            t.propose >= max,
            "propose must be at least election_timeout_max",
        )?;
        require(t.snapshot >= ms(1_000), "snapshot must be at least 1 s")?;

        if let Some(Tls::BuiltIn(tls)) = &self.tls {
            require(
                (ms(1_000)..=ms(90 * 24 * 3_600_000)).contains(&tls.lifetime),
                "the lifetime of certificates must be 1 s to 90 days",
            )?;
        }

        if let Some(bootstrap) = &self.bootstrap {
            bootstrap
                .settings
                .validate()
                .map_err(|e| Error::Config(e.to_string()))?;
        }
        Ok(())
    }
}
