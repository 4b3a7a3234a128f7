//! The cluster of the demonstration `evermint dev`: three replicas in this process, which can be
//! killed and started again.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use evermint_core::id::ReplicaId;
use evermint_core::port::StateView as _;
use evermint_core::settings::Settings as ClusterSettings;
use evermint_core::state::State;
use evermint_process::duration::Time;
use evermint_server::key_file;
use evermint_server::settings::Settings;
use evermint_server::wire::RunningReplica;

/// Replicas of the cluster.
const REPLICAS: usize = 3;
/// How long the cluster may take to form.
const FORM: Duration = Duration::from_secs(60);

/// A replica of the cluster, running or killed.
pub(super) struct DemoReplica {
    settings: Settings,
    pub(super) id: ReplicaId,
    running: Option<RunningReplica>,
    /// When it was killed; `None` while it runs.
    killed: Option<Instant>,
}

impl DemoReplica {
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The URL of its API.
    pub(super) fn url(&self) -> String {
        format!("http://{}", self.settings.api_listen)
    }

    /// The URL of its console.
    pub(super) fn console(&self) -> String {
        format!("http://{}", self.settings.admin_listen)
    }
}

pub(super) struct DemoCluster {
    /// In the order of their ids.
    pub(super) members: Vec<DemoReplica>,
}

impl DemoCluster {
    /// Starts the replicas with their data and their shared key-encryption key below `home`, and
    /// waits until the cluster has formed.
    pub(super) async fn start(home: &Path) -> Result<Self> {
        let kek_file = home.join("kek");
        key_file::create(&kek_file)?;
        let addresses = free_addresses()?;
        let peers = addresses.iter().map(|[_, peer, _]| peer.to_string());
        let peers: Vec<String> = peers.collect();
        let start = async |(i, [api_listen, peer_listen, admin_listen])| {
            let settings = Settings {
                data_dir: home.join(format!("replica-{}", i + 1)),
                peers: peers.clone(),
                bootstrap_expect: Some(REPLICAS),
                kek_file: Some(kek_file.clone()),
                api_listen,
                peer_listen,
                admin_listen,
                ..settings()
            };
            let replica = Box::pin(RunningReplica::start(settings.clone()))
                .await
                .with_context(|| format!("replica {} does not start", i + 1))?;
            anyhow::Ok(DemoReplica {
                settings,
                id: replica.node.identity().0,
                running: Some(replica),
                killed: None,
            })
        };
        let starts = addresses.into_iter().enumerate().map(start);
        let mut members = futures::future::try_join_all(starts).await?;
        members.sort_by_key(|member| member.id);
        let cluster = Self { members };
        cluster.wait_until_formed().await?;
        Ok(cluster)
    }

    /// Waits until all replicas vote, there is a leader, and every shard has an owner.
    async fn wait_until_formed(&self) -> Result<()> {
        let deadline = Instant::now() + FORM;
        let is_formed = |replica: &RunningReplica| {
            let (status, state) = (replica.raft(), replica.node.state());
            let owned = state.shards.len() == usize::from(state.settings().shards);
            status.voters.len() == REPLICAS && status.leader.is_some() && owned
        };
        while !self.newest().is_some_and(is_formed) {
            if Instant::now() > deadline {
                bail!("the replicas did not form a cluster within {FORM:?}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// The URLs of all APIs.
    pub(super) fn urls(&self) -> Vec<String> {
        self.members.iter().map(DemoReplica::url).collect()
    }

    fn running(&self) -> impl Iterator<Item = &RunningReplica> {
        self.members.iter().filter_map(|m| m.running.as_ref())
    }

    /// The running replica with the newest state; one that knows a leader, if any does.
    pub(super) fn newest(&self) -> Option<&RunningReplica> {
        self.running()
            .max_by_key(|r| (r.node.state().meta.position, r.raft().leader.is_some()))
    }

    pub(super) fn state(&self) -> Option<Arc<State>> {
        self.newest().map(|replica| replica.node.state())
    }

    /// Kills the leader and returns its id. Does nothing while another replica is down: the rest
    /// would have no quorum.
    pub(super) async fn kill_leader(&mut self) -> Option<ReplicaId> {
        if self.running().count() < REPLICAS {
            return None;
        }
        let leader = self.newest()?.raft().leader?;
        let member = self.members.iter_mut().find(|m| m.id == leader)?;
        let replica = member.running.take()?;
        member.killed = Some(Instant::now());
        replica.kill().await;
        Some(leader)
    }

    /// Starts the replicas again that were killed at least `down` ago.
    pub(super) async fn restart_killed(&mut self, down: Duration) -> Result<()> {
        for member in &mut self.members {
            if member.killed.is_some_and(|at| at.elapsed() >= down) {
                let settings = member.settings.clone();
                let replica = Box::pin(RunningReplica::start(settings))
                    .await
                    .with_context(|| format!("replica {} does not start again", member.id))?;
                member.running = Some(replica);
                member.killed = None;
            }
        }
        Ok(())
    }

    /// Stops all replicas, the leader last.
    pub(super) async fn shutdown(self) {
        let leader = self.newest().and_then(|replica| replica.raft().leader);
        let mut members = self.members;
        members.sort_by_key(|m| Some(m.id) == leader);
        for replica in members.into_iter().filter_map(|m| m.running) {
            replica.shutdown().await;
        }
    }
}

/// Settings for loopback and tokens of a few seconds. The timeouts are short, so that the cluster
/// recovers from a kill before a token expires.
fn settings() -> Settings {
    Settings {
        insecure_loopback: true,
        issuers_allow_loopback: true,
        raft_election: Time::millis(300),
        raft_lost_after: Time::millis(1_000),
        raft_stable_after: Time::secs(3),
        cluster: ClusterSettings {
            shards: 64,
            ticket_ttl_ms: 3_000,
            ticket_margin_ms: 1_000,
            doubt_wait_ms: 2_000,
            backoff_base_ms: 250,
            backoff_cap_ms: 2_000,
            default_lifetime_ms: 60_000,
            ..ClusterSettings::default()
        },
        ..Settings::default()
    }
}

/// Free addresses for the API, for peers and for the console, for each replica.
fn free_addresses() -> Result<Vec<[SocketAddr; 3]>> {
    // All listeners are held until the last address is known, so that the addresses differ.
    let mut held = Vec::new();
    let mut free = || -> Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no free port")?;
        let address = listener.local_addr().context("no free port")?;
        held.push(listener);
        Ok(address)
    };
    (0..REPLICAS)
        .map(|_| Ok([free()?, free()?, free()?]))
        .collect()
}
