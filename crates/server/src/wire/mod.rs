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
mod cluster_keys;
pub(crate) mod config;
mod consensus;
pub(crate) mod keys;
mod listeners;
mod parts;
mod port;
mod remedy;
mod services;

use std::net::SocketAddr;
use std::sync::Arc;

use admin_token::AdminTokenFile;
use anyhow::{Context, Result};
use evermint_actors::Responses;
use evermint_core::port::StateView as _;
use evermint_gateway::RaftStatus;
use evermint_minter::HostVariables;
use evermint_replica::Node;
use evermint_seal::Keyring;
pub use keys::keyring;
use parts::Parts;
use port::{Outbound, raft_status};
pub(crate) use remedy::explain;
use services::Services;
use tokio::sync::watch;

use crate::backups::search::earlier_cluster;
use crate::probes::Admin;
use crate::settings::Settings;

/// The directory of the mint journal, beside the store.
pub(crate) const JOURNAL: &str = "journal";
/// The directory of unreadable issuer responses.
const RESPONSES: &str = "responses";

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
    parts: Parts,
    probes: Admin,
}

impl RunningReplica {
    /// Starts a replica. Returns when it listens and has started to join its cluster.
    ///
    /// # Errors
    /// The problem with the settings, the key, the data directory or the addresses, and its remedy.
    pub async fn start(settings: Settings) -> Result<Self> {
        Box::pin(Self::start_on(settings, HostVariables::from_process())).await
    }

    /// Like [`start`](Self::start), but finds the cloud's metadata service through `host` instead
    /// of the variables of this process.
    pub async fn start_on(settings: Settings, host: HostVariables) -> Result<Self> {
        settings.check()?;

        // Check the format before anything is written into the directory.
        evermint_replica::check_format(&settings.data_dir).map_err(|e| explain(e, &settings))?;

        let probes = listeners::admin(&settings).await?;
        let keyring = keyring(&settings).await?;
        let admin = settings
            .admin_token_file
            .as_deref()
            .map(AdminTokenFile::open)
            .transpose()?;
        let outbound = Outbound::new(&settings, host)?;
        let listener = listeners::api(&settings).await?;
        let api_addr = listener.local_addr().context("the API's address")?;

        let mut node_config = config::node(&settings, &keyring, api_addr)?;
        if Node::is_new(&settings.data_dir) {
            let bootstrap = node_config.bootstrap.as_mut();
            match bootstrap.filter(|bootstrap| bootstrap.expect.is_some()) {
                Some(bootstrap) => bootstrap.is_vetoed = had_cluster(&settings).await,
                None if settings.peers.is_empty() => return Err(remedy::no_cluster(&settings)),
                None => {}
            }
            evermint_actors::Journal::create(&settings.data_dir.join(JOURNAL))?;
        }
        let responses = Responses::open(settings.data_dir.join(RESPONSES));
        let responses = Arc::new(responses.context("cannot read the stored responses")?);
        let node = Node::start(node_config)
            .await
            .map_err(|error| explain(error, &settings))?;
        keyring.follow(&node.state())?;

        // Start everything that runs on top of the node.
        let mut parts = Parts::default();
        let (tell, raft) = watch::channel(raft_status(node.status()));
        let watched = node.clone();
        let max_staleness = settings.max_staleness.get();
        let data_dir = settings.data_dir.clone();
        let consensus = evermint_runtime::supervise("consensus", move || {
            consensus::watch(
                watched.clone(),
                tell.clone(),
                max_staleness,
                data_dir.clone(),
            )
        });
        parts.until_stop_or_error("consensus", consensus);
        let services = Services {
            settings: &settings,
            node: &node,
            keyring: &keyring,
            raft: &raft,
            outbound,
            responses,
            local: Default::default(),
        };
        services.start(&mut parts, &probes, listener, admin)?;

        Ok(Self {
            api_addr,
            admin_addr: probes.address(),
            peer_addr: node.listen_address(),
            node,
            keyring,
            raft,
            leave: settings.leave,
            parts,
            probes,
        })
    }

    /// Waits until a part of the replica has failed permanently, and returns the error. Cancel
    /// safe.
    pub async fn failed(&mut self) -> anyhow::Error {
        self.parts.failed().await
    }

    /// The recent state of the Raft group, as this replica sees it.
    pub fn raft(&self) -> RaftStatus {
        self.raft.borrow().clone()
    }

    /// Reports that the replica is not ready, while it continues to serve. Load balancers then stop
    /// sending it new connections.
    pub fn announce_stop(&self) {
        self.probes.announce_stop();
    }

    /// Stops gracefully, and returns whether all running mints have finished.
    ///
    /// It refuses new calls, assigns its shards to others, waits for running mints within the grace
    /// period, and then stops Raft. If the settings say so, it leaves the cluster before that last
    /// step.
    pub async fn shutdown(mut self) -> bool {
        self.parts.stop.cancel();
        self.node.drain().await;
        let drained = self.parts.ended().await;
        if self.leave && !drained {
            // The journal may hold the only copy of a refresh token.
            tracing::warn!(
                "did not leave the cluster: a mint has not finished; start this replica again"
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

    /// Stops like a crash, as far as possible in the same process: running work is interrupted, and
    /// no other replica is informed.
    pub async fn kill(mut self) {
        self.parts.kill.cancel();
        self.parts.stop.cancel();
        self.parts.ended().await;

        // Dropping its last clone stops the node like a crash.
    }
}

/// Whether backups show that a new cluster would take the place of a lost one. A place that
/// cannot be read must not prevent a first start, so the check `foreign-backups` covers that.
async fn had_cluster(settings: &Settings) -> bool {
    let found = earlier_cluster(settings).await;
    let found = found
        .inspect_err(|error| tracing::warn!("{error:#}"))
        .unwrap_or_default();
    if let Some(found) = &found {
        tracing::warn!(
            "this replica joins a cluster, but starts none, because {found}; if all data is lost, \
             restore it (docs/guides/operations.md); to start empty, move the backups away"
        );
    }
    found.is_some()
}
