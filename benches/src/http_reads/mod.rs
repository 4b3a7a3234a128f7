//! Authenticated reads of one token over HTTP, beside Vault, and beside nginx with a constant
//! answer.

pub(crate) mod connection;
mod vault;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_proto::v1::CreateClientRequest;
use evermint_proto::v1::clients_client::ClientsClient;
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, MEMBERS, free};
use crate::measure::{Sample, closed_loop, median, ms, say};
use crate::nginx;
use crate::process::Process;
use crate::sandbox::{PROVIDER, Sandbox, TOKEN_BYTES};
use connection::{Connection, request};
use vault::Vault;

/// Connections that read at the same time.
const CLIENTS: usize = 64;
/// How long pauses are watched after a change of the token, and after the kill of the leader.
const AFTER_CHANGE: Duration = Duration::from_secs(2);
const AFTER_KILL: Duration = Duration::from_secs(4);
/// The longest time without an answer.
const GIVE_UP: Duration = Duration::from_secs(60);

/// One request to one server.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) url: String,
    request: Arc<str>,
}

impl Target {
    fn new(url: &str, path: &str, header: &str) -> Self {
        Self {
            url: url.to_owned(),
            request: request("GET", url, path, header, "").into(),
        }
    }

    pub(crate) async fn rate(&self, step: Duration) -> anyhow::Result<Sample> {
        let connections = try_join_all((0..CLIENTS).map(|_| Connection::open(&self.url))).await?;
        let request = Arc::clone(&self.request);
        closed_loop(connections, step, move |mut connection| {
            let request = Arc::clone(&request);
            async move {
                connection.send(&request).await?;
                Ok(connection)
            }
        })
        .await
    }

    /// The longest time between two successful reads of one client that reads for `length`.
    async fn longest_pause(self, length: Duration) -> anyhow::Result<Duration> {
        let began = Instant::now();
        let (mut last, mut longest, mut kept) = (began, Duration::ZERO, None);
        while last < began + length {
            retry(GIVE_UP, async || {
                let mut connection = match kept.take() {
                    Some(connection) => connection,
                    None => Connection::open(&self.url).await?,
                };
                timeout(GIVE_UP, connection.send(&self.request)).await??;
                kept = Some(connection);
                Ok(())
            })
            .await?;
            (longest, last) = (longest.max(last.elapsed()), Instant::now());
            sleep(Duration::from_millis(1)).await;
        }
        Ok(longest)
    }
}

pub(crate) async fn run((step, rounds): (Duration, usize)) -> anyhow::Result<()> {
    let mut cluster = Cluster::evermint(&[]).await?;
    let sandbox = Sandbox::create(&cluster, 1).await?;
    let ours = targets(&cluster).await?;
    let mut vault = Vault::start().await?;
    let nginx = nginx(cluster.dir()).await?;
    for (name, is_missing) in [("vault", vault.is_none()), ("nginx", nginx.is_none())] {
        if is_missing {
            say(format_args!(
                "\n{name} is not installed; conda-forge has it"
            ));
        }
    }

    let mut compared = vec![("evermint", ours[cluster.settle().await?].clone())];
    if let Some(vault) = &vault {
        let leader = vault.settle().await?;
        compared.push(("vault", vault.target(leader)));
        compared.push(("vault root", vault.root_target(leader)));
    }
    compared.extend(nginx.as_ref().map(|(_, target)| ("nginx", target.clone())));
    rates(&compared, step, rounds).await?;

    say("\nThe longest pause of reads at any member when the token changes");
    let (mut pauses, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let change = async { sandbox.change().await.map(drop) };
        pauses.push(longest_pause(ours.clone(), AFTER_CHANGE, change).await?);
        if let Some(vault) = &vault {
            let targets = (0..MEMBERS).map(|n| vault.target(n));
            theirs.push(longest_pause(targets, AFTER_CHANGE, vault.change()).await?);
        }
    }
    rows(pauses, theirs);

    say("\nThe longest pause of reads at the other members after the SIGKILL of the leader");
    let (mut pauses, mut theirs) = (Vec::new(), Vec::new());
    let others = |leader| (0..MEMBERS).filter(move |n| *n != leader);
    for _ in 0..rounds {
        let leader = cluster.settle().await?;
        let targets = others(leader).map(|n| ours[n].clone());
        let kill = async {
            cluster.members[leader].kill();
            Ok(())
        };
        pauses.push(longest_pause(targets, AFTER_KILL, kill).await?);
        cluster.members[leader].start();
        if let Some(vault) = &mut vault {
            let leader = vault.settle().await?;
            let targets: Vec<_> = others(leader).map(|n| vault.target(n)).collect();
            let kill = async {
                vault.members[leader].kill();
                Ok(())
            };
            theirs.push(longest_pause(targets, AFTER_KILL, kill).await?);
            vault.members[leader].start();
            vault.unseal(leader).await?;
        }
    }
    rows(pauses, theirs);
    Ok(())
}

async fn rates(compared: &[(&str, Target)], step: Duration, rounds: usize) -> anyhow::Result<()> {
    say(format_args!(
        "\nAuthenticated reads of {TOKEN_BYTES} bytes at the leader, {CLIENTS} connections; nginx checks nothing"
    ));
    let mut samples = vec![Vec::new(); compared.len()];
    for _ in 0..rounds {
        for ((_, target), samples) in compared.iter().zip(&mut samples) {
            samples.push(target.rate(step).await?);
        }
    }
    let samples: Vec<Sample> = samples.into_iter().map(median).collect();
    say("            reads/s       p50       p99  evermint / it");
    for ((name, _), sample) in compared.iter().zip(&samples) {
        let (rate, p50, p99) = (sample.per_second, ms(sample.p50), ms(sample.p99));
        let ratio = samples[0].per_second / rate;
        say(format_args!(
            "{name:<10} {rate:>8.0} {p50:>9} {p99:>9}  {ratio:>13.2}"
        ));
    }
    Ok(())
}

/// The longest pause at any of `targets`, around `event`.
async fn longest_pause(
    targets: impl IntoIterator<Item = Target>,
    length: Duration,
    event: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Duration> {
    let readers = try_join_all(targets.into_iter().map(|t| t.longest_pause(length)));
    let event = async {
        sleep(Duration::from_millis(200)).await;
        event.await
    };
    let (pauses, ()) = tokio::try_join!(readers, event)?;
    pauses.into_iter().max().context("no reader")
}

fn rows(ours: Vec<Duration>, vault: Vec<Duration>) {
    for (name, pauses) in [("evermint", ours), ("vault", vault)] {
        if !pauses.is_empty() {
            crate::failover::row(name, pauses);
        }
    }
}

/// Creates an OAuth client, and returns its read at each member.
pub(crate) async fn targets(cluster: &Cluster) -> anyhow::Result<Vec<Target>> {
    let create = CreateClientRequest {
        name: "bench".to_owned(),
        credentials: vec![PROVIDER.to_owned()],
        ..CreateClientRequest::default()
    };
    let mut clients = ClientsClient::new(cluster.members[0].connect().await?);
    let created = clients.create_client(create).await?.into_inner();
    let id = created.client.context("the answer has the client")?.id;
    let login = STANDARD.encode(format!("{id}:{}", created.secret));
    let (path, header) = (
        format!("/v1/token/{PROVIDER}"),
        format!("authorization: Basic {login}"),
    );
    let members = cluster.members.iter();
    Ok(members
        .map(|member| Target::new(&member.url, &path, &header))
        .collect())
}

/// One process of nginx that answers each request with a constant token; `None` if it is not
/// installed.
async fn nginx(dir: &Path) -> anyhow::Result<Option<(Process, Target)>> {
    if !nginx::is_installed() {
        return Ok(None);
    }
    let address = free()?;
    let token = "x".repeat(TOKEN_BYTES);
    let server = format!("server {{ listen {address}; return 200 {token}; }}");
    let process = nginx::start(dir, address, &server).await?;
    let target = Target::new(&format!("http://{address}"), "/", "authorization: none");
    Ok(Some((process, target)))
}

/// Repeats `attempt` until it succeeds; returns its last error after `bound`.
async fn retry<T>(
    bound: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < bound => sleep(Duration::from_millis(10)).await,
            result => return result,
        }
    }
}
