//! Clusters of three processes on loopback and on one disk, with their default settings: Evermint,
//! and etcd for comparison.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use evermint::keygen;
use evermint_harness::launch::{self, ReplicaConfig};
use evermint_proto::v1::cluster_client::ClusterClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::{
    CreateProviderRequest, GetClusterStatusRequest, Health, UpdateProviderRequest,
};
use http::uri::PathAndQuery;
use tempfile::TempDir;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::process::{Process, own};

/// Members of each cluster.
pub(crate) const MEMBERS: usize = 3;
/// Bytes of each written value.
pub(crate) const VALUE_BYTES: usize = 512;
/// How long a cluster may take to form, and a member to return.
const FORM: Duration = Duration::from_secs(60);

/// A store whose writes are replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum System {
    Evermint,
    Etcd,
}

/// Three members.
pub(crate) struct Cluster {
    pub(crate) system: System,
    pub(crate) members: Vec<Member>,
    dir: TempDir,
}

/// One member: running or not.
pub(crate) struct Member {
    pub(crate) url: String,
    pub(crate) process: Option<Process>,
    command: Command,
    log: PathBuf,
}

impl Member {
    /// A member that does not run yet.
    pub(crate) fn new(address: SocketAddr, command: Command, log: PathBuf) -> Self {
        Self {
            url: format!("http://{address}"),
            process: None,
            command,
            log,
        }
    }

    pub(crate) fn start(&mut self) {
        self.process = Some(Process::start(&mut self.command, &self.log));
    }

    /// Ends it with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<Channel> {
        let endpoint = Channel::from_shared(self.url.clone())?.tcp_nodelay(true);
        Ok(endpoint.connect().await?)
    }
}

impl Cluster {
    /// Three replicas, with `flags` in addition to what they need to find each other.
    pub(crate) async fn evermint(flags: &[&str]) -> anyhow::Result<Self> {
        let mut cluster = Self::new_evermint(flags)?;
        for member in &mut cluster.members {
            member.start();
        }
        cluster.settle().await?;
        Ok(cluster)
    }

    /// The same, not started.
    pub(crate) fn new_evermint(flags: &[&str]) -> anyhow::Result<Self> {
        Self::of_program(&evermint, flags)
    }

    /// The same, of any build.
    pub(crate) fn of_program(
        evermint: &dyn Fn() -> anyhow::Result<Command>,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let kek = dir.path().join("kek");
        keygen::create(&kek)?;
        let peers = addresses()?;
        let member = |n: usize, api: SocketAddr| {
            let config = dir.path().join(format!("member-{n}.toml"));
            ReplicaConfig::new(&data_dir(dir.path(), n), &kek, [api, peers[n], free()?])
                .founders(peers)
                // All load comes from one client.
                .set("limit.calls_per_second", 1_000_000)
                .write(&config)?;
            let mut command = evermint()?;
            launch::serve(&mut command, &config).args(flags);
            anyhow::Ok(command)
        };
        Self::members(System::Evermint, dir.path(), member).map(|members| Self {
            system: System::Evermint,
            members,
            dir,
        })
    }

    /// Three members of etcd, or `None` if it is not installed.
    pub(crate) async fn etcd() -> anyhow::Result<Option<Self>> {
        if Command::new("etcd").arg("--version").output().is_err() {
            return Ok(None);
        }
        let dir = tempfile::tempdir()?;
        let peers = addresses()?;
        let named = (0..).zip(&peers);
        let all: Vec<String> = named
            .map(|(n, peer)| format!("m{n}=http://{peer}"))
            .collect();
        let member = |n: usize, client: SocketAddr| {
            let (peer, client) = (format!("http://{}", peers[n]), format!("http://{client}"));
            let mut command = Command::new("etcd");
            command
                .args([
                    "--name",
                    &format!("m{n}"),
                    "--initial-cluster",
                    &all.join(","),
                ])
                .arg("--data-dir")
                .arg(data_dir(dir.path(), n))
                .args([
                    "--listen-peer-urls",
                    &peer,
                    "--initial-advertise-peer-urls",
                    &peer,
                ])
                .args([
                    "--listen-client-urls",
                    &client,
                    "--advertise-client-urls",
                    &client,
                ]);
            anyhow::Ok(command)
        };
        let mut cluster = Self::members(System::Etcd, dir.path(), member).map(|members| Self {
            system: System::Etcd,
            members,
            dir,
        })?;
        for member in &mut cluster.members {
            member.start();
        }
        cluster.settle().await?;
        Ok(Some(cluster))
    }

    fn members(
        system: System,
        dir: &Path,
        command: impl Fn(usize, SocketAddr) -> anyhow::Result<Command>,
    ) -> anyhow::Result<Vec<Member>> {
        let members = (0..).zip(addresses()?).map(|(n, address)| {
            let log = dir.join(format!("{system:?}-{n}.log"));
            Ok(Member::new(address, command(n, address)?, log))
        });
        members.collect()
    }

    /// Sets the requests per minute from one replica to one issuer, for the next start of the
    /// replicas.
    pub(crate) fn limit_issuers(&mut self, per_minute: usize) {
        self.set_variable(
            "EVERMINT_ISSUERS_REQUESTS_PER_MINUTE",
            &per_minute.to_string(),
        );
    }

    /// Sets a variable for the next start of all members.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        for member in &mut self.members {
            member.command.env(name, value);
        }
    }

    /// The directory with the key and the data directories.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn data_dir(&self, n: usize) -> PathBuf {
        data_dir(self.dir(), n)
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|member| member.url.clone())
            .collect()
    }

    /// CPU time of all members so far.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        let running = self.members.iter().filter_map(|m| m.process.as_ref());
        running.map(Process::cpu).sum()
    }

    /// Waits until all members that run have a vote and are up to date; gives the place of the
    /// leader.
    pub(crate) async fn settle(&self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + FORM;
        loop {
            let leader = match self.system {
                System::Evermint => self.evermint_leader().await,
                System::Etcd => self.etcd_leader().await,
            };
            match leader {
                Ok(leader) => return Ok(leader),
                Err(error) if Instant::now() > deadline => {
                    return Err(error.context(format!("{:?} does not settle", self.system)));
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    async fn evermint_leader(&self) -> anyhow::Result<usize> {
        let mut leader = None;
        for (n, member) in self.members.iter().enumerate() {
            let mut client = ClusterClient::new(member.connect().await?);
            let status = client.get_cluster_status(GetClusterStatusRequest::default());
            let status = status.await?.into_inner();
            let is_settled = |replica: &evermint_proto::v1::Replica| {
                let answers = [Health::Stable, Health::Settling].contains(&replica.health());
                replica.voter && answers && replica.lag.is_none_or(|lag| lag < 10)
            };
            let settled = status.replicas.iter().filter(|r| is_settled(r)).count();
            ensure!(
                settled == MEMBERS && status.unowned_shards == 0,
                "{status:?}"
            );
            if status.leader == Some(status.replica) {
                leader = Some(n);
            }
        }
        leader.context("no leader")
    }

    async fn etcd_leader(&self) -> anyhow::Result<usize> {
        let mut leader = None;
        for (n, member) in self.members.iter().enumerate() {
            let path = PathAndQuery::from_static("/etcdserverpb.Maintenance/Status");
            let status: EtcdStatus = call(member.connect().await?, path, Nothing {}).await?;
            ensure!(status.leader != 0, "no leader");
            if status
                .header
                .is_some_and(|header| header.member == status.leader)
            {
                leader = Some(n);
            }
        }
        leader.context("no leader")
    }

    /// Makes places for the values of `clients`.
    pub(crate) async fn prepare(&self, clients: usize) -> anyhow::Result<()> {
        if self.system == System::Etcd {
            return Ok(());
        }
        let mut client = ProvidersClient::new(self.members[0].connect().await?);
        for n in 0..clients {
            let create = CreateProviderRequest {
                name: format!("bench-{n}"),
                r#type: "generic".to_owned(),
                ..CreateProviderRequest::default()
            };
            client.create_provider(create).await?;
        }
        Ok(())
    }
}

impl System {
    /// Replaces the value of client `n`, and returns when the write is acknowledged.
    pub(crate) async fn write(self, member: Channel, n: usize, count: u64) -> Result<(), Status> {
        let value = format!("{count:0>VALUE_BYTES$}");
        match self {
            Self::Evermint => {
                let update = UpdateProviderRequest {
                    name: format!("bench-{n}"),
                    config: [("x-value".to_owned(), value)].into(),
                    ..UpdateProviderRequest::default()
                };
                let mut client = ProvidersClient::new(member);
                client.update_provider(update).await.map(drop)
            }
            Self::Etcd => {
                let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
                let put = EtcdPut {
                    key: format!("bench-{n}").into(),
                    value: value.into(),
                };
                call::<_, Nothing>(member, path, put).await.map(drop)
            }
        }
    }
}

/// Some fields of `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct EtcdPut {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
}

/// Some fields of `etcdserverpb.StatusResponse`.
#[derive(Clone, PartialEq, prost::Message)]
struct EtcdStatus {
    #[prost(message, optional, tag = "1")]
    header: Option<EtcdHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// Some fields of `etcdserverpb.ResponseHeader`.
#[derive(Clone, PartialEq, prost::Message)]
struct EtcdHeader {
    #[prost(uint64, tag = "2")]
    member: u64,
}

/// A message without fields that matter here.
#[derive(Clone, PartialEq, prost::Message)]
struct Nothing {}

pub(crate) async fn call<Q, A>(
    channel: Channel,
    path: PathAndQuery,
    request: Q,
) -> Result<A, Status>
where
    Q: prost::Message + Send + Sync + 'static,
    A: prost::Message + Default + Send + Sync + 'static,
{
    let mut client = tonic::client::Grpc::new(channel);
    let ready = client.ready().await;
    ready.map_err(|e| Status::unavailable(e.to_string()))?;
    let codec = tonic_prost::ProstCodec::<Q, A>::default();
    let answer = client.unary(Request::new(request), path, codec).await?;
    Ok(answer.into_inner())
}

/// The `evermint` program: this build, or the one that `EVERMINT_BIN` names, to compare builds.
pub(crate) fn evermint() -> anyhow::Result<Command> {
    match std::env::var_os("EVERMINT_BIN") {
        Some(path) => Ok(Command::new(path)),
        None => own("evermint"),
    }
}

fn data_dir(dir: &Path, n: usize) -> PathBuf {
    dir.join(format!("member-{n}"))
}

pub(crate) fn addresses() -> anyhow::Result<[SocketAddr; MEMBERS]> {
    // Held at the same time, so that all differ.
    let listeners = [bind()?, bind()?, bind()?];
    match listeners.map(|listener| listener.local_addr()) {
        [Ok(a), Ok(b), Ok(c)] => Ok([a, b, c]),
        _ => bail!("no free ports"),
    }
}

/// A free address.
pub(crate) fn free() -> anyhow::Result<SocketAddr> {
    Ok(bind()?.local_addr()?)
}

fn bind() -> anyhow::Result<TcpListener> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)
}
