//! One run of `evermint serve` without its gateway: a `Node` and its actors, on a runtime whose
//! time is simulated.

use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use evermint_actors::{Journal, Responses, Tree};
use evermint_core::secret::DataKeyId;
use evermint_core::settings::Settings;
use evermint_replica::{BootstrapConfig, Config, Error, Node, RaftTiming};
use evermint_seal::{Kek, Keyring};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::disk::SLED;
use crate::host::{Host, HostClock, TICK_MS, now};
use crate::issuer::{IssuerClient, Issuers};
use crate::limits::LimitedClient;
use crate::mutant::{ActorProposer, Mutant};
use crate::network::{PORT, address};

pub const TICKET_TTL_MS: u64 = 6_000;

/// What all replicas of a run have in common.
#[derive(Clone)]
pub struct Deployment {
    pub kek: Kek,
    pub peers: Vec<String>,
    /// The machine whose peer address a process advertises in place of its own.
    pub copies_address_of: Option<usize>,
    pub log_bytes: u64,
    pub backoff_cap_ms: u64,
    pub issuers: Arc<Issuers>,
    pub mutant: Option<Mutant>,
}

/// Why a process has exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    Terminated,
    Damaged,
    Removed,
    Cloned,
    AddressTaken,
    SetBack,
    Differs,
    Forked,
    Other(String),
}

pub struct Process {
    host: &'static Host,
    shared: Arc<Shared>,
    runtime: Runtime,
    /// The start, in the time of the runtime and in that of the simulation.
    started: (Instant, u64),
}

#[derive(Default)]
struct Shared {
    node: OnceLock<Node>,
    exit: OnceLock<Exit>,
    terminate: Notify,
}

impl Process {
    pub fn start(host: &'static Host, deployment: Deployment) -> Self {
        host.lock().has_misapplied = false;

        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let started = (runtime.block_on(async { Instant::now() }), now());

        let shared = Arc::<Shared>::default();
        let state = Arc::clone(&shared);
        runtime.spawn(async move {
            let exit = serve(host, deployment, &state)
                .await
                .unwrap_or_else(|message| Exit::from_message(&message));
            state.exit.get_or_init(|| exit);
        });
        Self {
            host,
            shared,
            runtime,
            started,
        }
    }

    /// Runs the process for one tick. If it was paused, all timers that it has missed fire
    /// together.
    pub fn tick(&self) {
        let begin = self.started.0 + Duration::from_millis(now() - self.started.1);
        self.host.enter(|| {
            let _span = tracing::error_span!("at", t = now(), m = self.host.index).entered();
            self.runtime.block_on(async {
                if Instant::now() < begin {
                    tokio::time::advance(begin - Instant::now()).await;
                }
                sleep_until(begin + Duration::from_millis(TICK_MS)).await;
            });
        });
    }

    /// The replica, once it has started.
    pub fn node(&self) -> Option<&Node> {
        self.shared.node.get()
    }

    pub fn exit(&self) -> Option<Exit> {
        self.shared.exit.get().cloned()
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.shared.terminate.notify_one();
    }

    /// Runs a call of the API in this process, if the replica has started.
    pub fn call<F: Future<Output = ()> + Send + 'static>(&self, call: impl FnOnce(Node) -> F) {
        if let Some(node) = self.node() {
            self.runtime.spawn(call(node.clone()));
        }
    }
}

impl Exit {
    /// Reads the last message of a process, as its operator would.
    fn from_message(message: &str) -> Self {
        tracing::warn!("{message}");
        match message {
            _ if message == Error::Removed.to_string() => Self::Removed,
            _ if message == Error::SetBack.to_string() => Self::SetBack,
            _ if message == Error::Differs.to_string() => Self::Differs,
            _ if message.contains("is damaged") => Self::Damaged,
            _ if message.starts_with("this replica is also running") => Self::Cloned,
            _ if message.contains("is the peer address of replica") => Self::AddressTaken,
            _ if message.starts_with("the history of this replica conflicts") => Self::Forked,
            _ => Self::Other(message.to_owned()),
        }
    }
}

async fn serve(
    host: &'static Host,
    deployment: Deployment,
    shared: &Shared,
) -> Result<Exit, String> {
    let config = config(host, &deployment);
    let data_dir = config.data_dir.clone();
    let keyring = Arc::clone(&config.keyring);

    if Node::is_new(&data_dir) {
        Journal::create(&data_dir.join("journal")).map_err(|e| e.to_string())?;
        // The first process of the run is preceded by `evermint cluster init`.
        if now() == 0 {
            evermint_replica::init(&data_dir).await.unwrap();
            // A thread of sled may still have these files locked. Its timing, and not the seed,
            // would then decide whether the replica opens its store or rebuilds it.
            std::fs::remove_dir_all(data_dir.join(SLED)).unwrap();
        }
    }
    let node = Node::start(config).await.map_err(|e| e.to_string())?;
    shared.node.get_or_init(|| node.clone());

    let client = IssuerClient::new(Arc::clone(&deployment.issuers), host, node.clone());
    let actors = evermint_actors::Config {
        proposer: Arc::new(ActorProposer {
            node: node.clone(),
            host,
            issuers: Arc::clone(&deployment.issuers),
            mutant: deployment.mutant,
        }),
        view: Arc::new(node.clone()),
        minter: Arc::new(LimitedClient::new(
            client,
            deployment.issuers,
            deployment.mutant,
        )),
        keyring,
        clock: Arc::new(HostClock(host)),
        journal_dir: data_dir.join("journal"),
        responses: Arc::new(Responses::open(data_dir.join("responses")).unwrap()),
    };
    let tree = Tree::start(actors).await.map_err(|e| e.to_string())?;

    loop {
        tokio::select! {
            () = shared.terminate.notified() => break,
            () = sleep(Duration::from_millis(200)) => {}
        }
        if let Some(message) = node.status().stopped {
            // As in `evermint serve`, the running mints get time to deliver their results.
            let is_disk_broken = host.lock().disk.is_broken;
            if is_disk_broken {
                node.drain().await;
                tree.shutdown(Duration::from_millis(2 * TICKET_TTL_MS))
                    .await;
            }
            return Err(message);
        }
    }

    node.drain().await;
    tree.shutdown(Duration::from_millis(TICKET_TTL_MS)).await;
    node.shutdown().await;
    Ok(Exit::Terminated)
}

/// Tickets and promotions are faster than by default, so that a run of a minute has many of them.
/// Heartbeats are slower, because they take most of the processor time.
fn config(host: &'static Host, deployment: &Deployment) -> Config {
    let keyring = Arc::new(Keyring::new(deployment.kek.clone()));
    let bootstrap = BootstrapConfig {
        expect: None,
        settings: Settings {
            shards: 32,
            ticket_ttl_ms: TICKET_TTL_MS,
            ticket_margin_ms: 2_000,
            doubt_wait_ms: 5_000,
            backoff_cap_ms: deployment.backoff_cap_ms,
            ..Settings::default()
        },
        data_key: DataKeyId(1),
        wrapped: keyring.first_data_key().unwrap(),
        is_vetoed: false,
    };
    let timing = RaftTiming {
        heartbeat: Duration::from_millis(250),
        election_timeout_min: Duration::from_millis(500),
        election_timeout_max: Duration::from_millis(1_000),
        status_interval: Duration::from_millis(500),
        stable_after: Duration::from_secs(1),
        ..RaftTiming::default()
    };

    let data_dir = host.lock().disk.root.clone();
    Config {
        peer_address: Some(address(deployment.copies_address_of.unwrap_or(host.index))),
        peers: deployment.peers.clone(),
        bootstrap: Some(bootstrap),
        timing,
        log_bytes: deployment.log_bytes,
        clock: Arc::new(HostClock(host)),
        ..Config::new(data_dir, (Ipv4Addr::UNSPECIFIED, PORT).into(), keyring)
    }
}
