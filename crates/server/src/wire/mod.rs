//! Connects the parts of one replica according to its settings, and stops them in order.
//!
//! ```text
//! settings ─ KEKs ─────────► keyring ◄── data keys of the state, whenever they change
//!          ─ data dir, peers ► node (Raft, sled): proposer and view for all below
//!          ─ issuers ───────► minter ─► policy of the gateway
//!                             actors: proposer, view, minter, keyring, journal
//!                             gateway: proposer, view, keyring, policy, control, web
//! ```

mod admin_token;
pub(crate) mod config;
pub(crate) mod keys;
mod port;

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use admin_token::AdminTokenFile;
use anyhow::{Context, Result, anyhow};
use evermint_actors::Responses;
use evermint_core::port::{Proposer, StateView};
use evermint_gateway::{AuditExport, LocalApi, Ports, RaftStatus};
use evermint_minter::HttpMinter;
use evermint_process::exit::{advised, usage};
use evermint_replica::{Node, SystemClock};
use evermint_seal::Keyring;
use futures::FutureExt as _;
use keys::KeyRotator;
use port::{ActorResponses, Control, MinterWeb, Policy, poll_status, raft_status};
use tokio::net::TcpListener;
use tokio::runtime::{self, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::backups::BackupSchedule;
pub use crate::new_cluster as restart;
use crate::probes::{Admin, Observed};
use crate::settings::Settings;
use crate::telemetry::audit_export::Exporter;
use crate::telemetry::metered::{Metered, Metrics};
use crate::telemetry::traces::Traces;
use crate::webhooks::Courier;

/// Longest wait for running mints when a replica stops. The unit and the chart in `deploy` wait longer.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(30);

/// The directory of the mint journal, beside the store.
pub(crate) const JOURNAL: &str = "journal";
/// The directory of unreadable issuer responses.
const RESPONSES: &str = "responses";

/// Runs the API on its own threads, so that reads do not queue behind thousands of actors or a write to sled. It is
/// never stopped: connections to other replicas that a call has opened are still needed during the shutdown.
static API_RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    let mut builder = runtime::Builder::new_multi_thread();
    builder.thread_name("evermint-api").enable_all().build()
});

/// Owns the tasks and servers of one `evermint serve` process.
pub struct RunningReplica {
    /// The address of the API for clients.
    pub api_addr: SocketAddr,
    /// The address of the console, probes and metrics.
    pub admin_addr: SocketAddr,
    /// The address for other replicas.
    pub peer_addr: SocketAddr,
    /// Consensus and the applied state.
    pub node: Node,
    /// Encrypts and decrypts values.
    pub keyring: Arc<Keyring>,
    raft: watch::Receiver<RaftStatus>,
    leave: bool,
    stop: CancellationToken,
    /// Ends the parts that may finish their work after `stop`.
    kill: CancellationToken,
    parts: JoinSet<EndedTask>,
    _admin: Admin,
}

/// Runs a part of the replica.
async fn part(part: &'static str, run: impl Future<Output = Result<bool>>) -> EndedTask {
    let outcome = run.await;
    EndedTask { part, outcome }
}

/// A part that has ended.
struct EndedTask {
    part: &'static str,
    /// Whether all work was completed.
    outcome: Result<bool>,
}

impl RunningReplica {
    /// Starts a replica. Returns when it listens and has started to join its cluster.
    ///
    /// # Errors
    /// The problem with the settings, the key, the data directory or the addresses, and its remedy.
    pub async fn start(settings: Settings) -> Result<Self> {
        settings.check()?;
        // Before anything is written into the directory.
        evermint_replica::check_format(&settings.data_dir).map_err(|e| explain(e, &settings))?;
        let probes = Admin::start(admin_listener(&settings).await?)?;
        if let Some((address, files)) = settings.console()? {
            probes.open_console(address, files).await?;
        }
        let keyring = keys::keyring(&settings).await?;
        let admin = settings
            .admin_token_file
            .as_deref()
            .map(AdminTokenFile::open)
            .transpose()?;
        let issuers = config::issuers(&settings)?;
        let minter = Arc::new(HttpMinter::new(&issuers)?);
        let web = Arc::new(evermint_minter::WebClient::new(&issuers)?);
        let receivers = Arc::new(evermint_minter::WebhookClient::new(&issuers)?);
        let kubernetes = config::kubernetes(&settings)?;

        let listener = TcpListener::bind(settings.api_listen)
            .await
            .map_err(|error| busy("clients", settings.api_listen, &error))?;
        let api_addr = listener.local_addr().context("the API's address")?;
        let api_runtime = API_RUNTIME
            .as_ref()
            .context("cannot start the threads of the API")?;

        let journal_dir = settings.data_dir.join(JOURNAL);
        if Node::is_new(&settings.data_dir) {
            evermint_actors::Journal::create(&journal_dir)?;
        }
        let responses = Responses::open(settings.data_dir.join(RESPONSES));
        let responses = Arc::new(responses.context("cannot read the stored responses")?);
        let node = Node::start(config::node(&settings, &keyring, api_addr)?)
            .await
            .map_err(|error| explain(error, &settings))?;
        let view: Arc<dyn StateView> = Arc::new(node.clone());
        let proposer: Arc<dyn Proposer> = Arc::new(node.clone());
        keyring.follow(&view.state())?;

        let (stop, kill) = (CancellationToken::new(), CancellationToken::new());
        let (loaded, ready) = watch::channel(keyring.active().is_some());
        let (tell, raft) = watch::channel(raft_status(node.status().await));
        let mut parts = JoinSet::new();
        let raft_part = poll_status(node.clone(), tell, stop.clone());
        parts.spawn(part(
            "consensus",
            async move { raft_part.await.map(|()| true) },
        ));
        let keys = keys::follow_data_keys(
            Arc::clone(&view),
            Arc::clone(&keyring),
            loaded,
            stop.clone(),
        );
        let rotation = KeyRotator {
            proposer: Arc::clone(&proposer),
            view: Arc::clone(&view),
            keyring: Arc::clone(&keyring),
            raft: raft.clone(),
            resealed: None,
        };
        let rotation = rotation.run(stop.clone());
        parts.spawn(part("the keyring", async move {
            futures::join!(keys, rotation).0.map(|()| true)
        }));
        let mints = Metrics::default();
        let gateway_metrics = evermint_gateway::Metrics::default();
        let local = LocalApi::default();
        let observed = Observed {
            node: node.clone(),
            raft: raft.clone(),
            minter: Arc::clone(&minter),
            mints: mints.clone(),
            gateway: gateway_metrics.clone(),
            max_staleness: settings.max_staleness.get(),
            stop: stop.clone(),
        };
        let console = evermint_console::Replica {
            view: Arc::new(node.clone()),
            api: local.clone(),
            minter: Arc::clone(&minter),
            openid: config::openid(&settings, &web),
        };
        probes.observe(observed, console);
        let traces = settings.trace_endpoint.as_ref();
        let traces = traces.map(|endpoint| Traces::start(endpoint, view.identity().0));
        let traces = traces.transpose()?;
        if let Some(traces) = traces.clone() {
            let follow = traces.follow(Arc::clone(&view));
            let stop = stop.clone();
            parts.spawn(part("the traces", async move {
                stop.run_until_cancelled(follow).await;
                Ok(true)
            }));
        }
        let actors = run_actors(
            evermint_actors::Config {
                proposer: Arc::new(Metered::new(Arc::new(node.clone()), &mints, &traces)),
                view: Arc::clone(&view),
                minter: Arc::new(Metered::new(Arc::clone(&minter), &mints, &traces)),
                keyring: Arc::clone(&keyring),
                clock: Arc::new(SystemClock),
                journal_dir,
                responses: Arc::clone(&responses),
            },
            ready,
            stop.clone(),
            kill.clone(),
        );
        parts.spawn(part("the actors", actors));
        if let Some(backups) = BackupSchedule::new(&settings, &node, &keyring) {
            let run = backups.run(stop.clone()).map(|()| Ok(true));
            parts.spawn(part("the scheduled backups", run));
        }
        let courier = Courier {
            proposer: Arc::clone(&proposer),
            view: Arc::clone(&view),
            keyring: Arc::clone(&keyring),
            client: Arc::clone(&receivers),
        };
        let deliveries = stop
            .clone()
            .run_until_cancelled_owned(courier.run(raft.clone()));
        parts.spawn(part("the webhooks", deliveries.map(|_| Ok(true))));
        let export = settings.audit_export.clone();
        let export = export.map(|to| Exporter::new(to, Arc::clone(&view), &settings.data_dir));
        let exported = export.as_ref().filter(|_| settings.audit_required);
        let exported = exported.map(|export| Arc::new(export.progress()) as Arc<dyn AuditExport>);
        if let Some(export) = export {
            let run = export.run(stop.clone()).map(|()| Ok(true));
            parts.spawn(part("the export of audit records", run));
        }
        let ports = Ports {
            audit_export: exported,
            proposer,
            view,
            keyring: Arc::clone(&keyring),
            catalog: Arc::new(evermint_profiles::catalog()),
            policy: Arc::new(Policy(Arc::clone(&minter))),
            prober: minter,
            control: Arc::new(Control {
                node: node.clone(),
                status: raft.clone(),
                keyring: Arc::clone(&keyring),
            }),
            responses: Arc::new(ActorResponses(responses)),
            web: Arc::new(MinterWeb(web, kubernetes, receivers)),
            metrics: gateway_metrics,
        };
        let token = admin.as_ref().map(AdminTokenFile::token);
        let gateway = config::gateway(&settings, token, local);
        if let Some(admin) = admin {
            let follow = admin.follow(stop.clone()).map(|()| Ok(true));
            parts.spawn(part("the admin token", follow));
        }
        let (stopped, killed) = (stop.clone(), kill.clone());
        let api = part("the API", async move {
            // Moves the socket to the runtime of this task.
            let listener = TcpListener::from_std(listener.into_std()?)?;
            let server = evermint_gateway::serve(listener, ports, gateway, stopped);
            tokio::select! {
                served = server => served.map(|()| true).map_err(anyhow::Error::from),
                () = killed.cancelled() => Ok(true),
            }
        });
        parts.spawn_on(api, api_runtime.handle());
        Ok(Self {
            api_addr,
            admin_addr: probes.address(),
            peer_addr: node.listen_address(),
            node,
            keyring,
            raft,
            leave: settings.leave,
            stop,
            kill,
            parts,
            _admin: probes,
        })
    }

    /// Waits until a part of the replica has failed permanently, and returns the error. Cancel safe.
    pub async fn failed(&mut self) -> anyhow::Error {
        let ended = self.parts.join_next().await;
        match ended {
            Some(Ok(EndedTask { part, outcome })) => match outcome {
                Ok(_) => anyhow!("{part} stopped unexpectedly"),
                Err(error) => error.context(format!("{part} failed")),
            },
            Some(Err(panic)) => anyhow!("a part of the replica failed: {panic}"),
            None => anyhow!("the replica has ended"),
        }
    }

    /// The recent state of the Raft group, as this replica sees it.
    pub fn raft(&self) -> RaftStatus {
        self.raft.borrow().clone()
    }

    /// Stops in good order: refuses new calls, assigns shards to others, waits for running mints within the
    /// grace period, then stops consensus. Leaves the cluster before that if the settings say so.
    /// Returns whether all mints ended.
    pub async fn shutdown(mut self) -> bool {
        self.stop.cancel();
        self.node.drain().await;
        let mut drained = true;
        while let Some(ended) = self.parts.join_next().await {
            drained &= matches!(
                ended,
                Ok(EndedTask {
                    outcome: Ok(true),
                    ..
                })
            );
        }
        if self.leave && !drained {
            // The journal may hold the only copy of a refresh token.
            tracing::warn!(
                "did not leave the cluster: a mint has not ended; start this replica again"
            );
        } else if self.leave {
            match self.node.leave().await {
                Ok(()) => tracing::info!("left the cluster"),
                Err(error) => tracing::warn!(%error, "did not leave the cluster"),
            }
        }
        self.node.shutdown().await;
        drained
    }

    /// Stops like a crash, as far as possible in the same process: running work is interrupted, and no other
    /// replica is informed.
    pub async fn kill(mut self) {
        self.kill.cancel();
        self.stop.cancel();
        while self.parts.join_next().await.is_some() {}
        // Dropping its last clone stops the node like a crash.
    }
}

/// Reads the configured key-encryption keys.
///
/// # Errors
/// The problem with the key or its source, with a remedy.
pub async fn check_key(settings: &Settings) -> Result<Arc<Keyring>> {
    keys::keyring(settings).await
}

/// Listens for probes. Replicas that share a host and choose only their API and peer ports all have the default address
/// here, so the later ones take a free port.
async fn admin_listener(settings: &Settings) -> Result<TcpListener> {
    let (address, defaults) = (settings.admin_listen, Settings::default());
    let may_move = address == defaults.admin_listen && settings.api_listen != defaults.api_listen;
    match TcpListener::bind(address).await {
        Err(error) if may_move && error.kind() == std::io::ErrorKind::AddrInUse => {
            let listener = TcpListener::bind((address.ip(), 0)).await?;
            tracing::warn!(
                "{address} is in use, so probes, metrics and the console are at {}; choose an address with --admin-listen",
                listener.local_addr()?
            );
            Ok(listener)
        }
        bound => bound.map_err(|error| busy("probes", address, &error)),
    }
}

fn busy(whom: &str, address: SocketAddr, error: &std::io::Error) -> anyhow::Error {
    advised(
        format!("cannot listen to {whom} at {address}: {error}"),
        "another address with --api-listen, --peer-listen or --admin-listen, or stop what listens there",
    )
}

/// Adds a remedy with the names of settings to an error of the start.
pub(crate) fn explain(error: evermint_replica::Error, settings: &Settings) -> anyhow::Error {
    use evermint_replica::Error;
    let dir = settings.data_dir.display();
    let advice = match &error {
        Error::InUse(_) => {
            format!("stop the replica that uses {dir}, or give this one a --data-dir of its own")
        }
        Error::Removed => format!("move {dir} away: the replica then joins as a new one"),
        Error::WrongKek { lacking, .. } => format!(
            "give this replica KEK {}: copy the key of another replica, or while it is being replaced give that one as --kek-former-file, --kek-former-command or EVERMINT_KEK_FORMER",
            lacking.join(" and ")
        ),
        Error::NeedsMigration(old) => format!(
            "stop all replicas, run `evermint cluster recover {0} --data-dir {0}-new` with the --config or --kek-file of this one, and serve the new directory; name the directories of the other replicas after {0} (docs/guides/upgrade.md)",
            old.components().as_path().display()
        ),
        Error::Config(_) => return usage(error.to_string()),
        Error::Newer(_)
        | Error::UnknownFormat(_)
        | Error::Differs
        | Error::Damaged(_)
        | Error::Io { .. }
        | Error::NoMajority { .. }
        | Error::StillMints { .. }
        | Error::StillVotes { .. }
        | Error::VotersMissing(_)
        | Error::Refused(_)
        | Error::Propose(_)
        | Error::Stopped(_) => {
            return anyhow::Error::new(error)
                .context(format!("the replica in {dir} does not start"));
        }
    };
    advised(error.to_string(), advice)
}

/// Runs the actors from the arrival of the first data key until the replica stops. Returns whether all
/// running mints ended.
async fn run_actors(
    config: evermint_actors::Config,
    mut ready: watch::Receiver<bool>,
    stop: CancellationToken,
    kill: CancellationToken,
) -> Result<bool> {
    let ready = async { ready.wait_for(|ready| *ready).await.is_ok() };
    let ready = tokio::select! {
        () = stop.cancelled() => return Ok(true),
        ready = ready => ready,
    };
    if !ready {
        // The keyring failed, and reports that itself.
        stop.cancelled().await;
        return Ok(true);
    }
    let view = Arc::clone(&config.view);
    let tree = evermint_actors::Tree::start(config).await?;
    stop.cancelled().await;
    let grace = if kill.is_cancelled() {
        Duration::ZERO
    } else {
        // No mint lasts longer than its ticket.
        SHUTDOWN_GRACE.min(Duration::from_millis(view.state().settings().ticket_ttl_ms))
    };
    Ok(tree.shutdown(grace).await)
}
