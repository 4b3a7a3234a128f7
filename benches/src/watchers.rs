//! Time from an acknowledged commit to the last of many watchers, compared with a bare tonic
//! fan-out of the same size from one server, and with etcd's watch. Then the same for shared agents.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evermint_client::{AgentLogin, Client, SharedClients};
use evermint_proto::v1::WatchBundleRequest;
use evermint_proto::v1::bundles_client::BundlesClient;
use futures::stream::{BoxStream, StreamExt as _};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::bare::Bare;
use crate::cluster::Cluster;
use crate::etcd_watch;
use crate::measure::{ms, quantile, say};
use crate::sandbox::{Sandbox, name};

/// Number of connections, which the watchers share.
const CONNECTIONS: usize = 90;
/// Number of shared agents.
const AGENTS: usize = 2;
/// Number of measured changes.
const CHANGES: u64 = 20;
/// Maximum time until the last watcher has a change.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    cluster: &Cluster,
    sandbox: &Sandbox,
    (watchers, sandboxes): (usize, usize),
) -> anyhow::Result<()> {
    let server = Bare::start(&sandbox.bundle, cluster.dir()).await?;
    let size = sandbox.bundle.len();
    say(format_args!(
        "\nFrom a commit to the last of {watchers} watchers of {sandboxes} sandboxes on {CONNECTIONS} connections, {size} bytes, median and worst of {CHANGES}"
    ));

    let of_bundle = async |channel, n| watch_bundle(channel, name(n % sandboxes)).await;
    let bare = Crowd::gather(vec![server.url.clone()], watchers, of_bundle).await?;
    let mut client = BundlesClient::connect(server.url.clone()).await?;
    let mut alone = Vec::new();
    for _ in 0..CHANGES {
        let generation = server.change(&mut client).await?;
        let changed = Instant::now();
        bare.all_saw(generation).await?;
        alone.push(changed.elapsed());
    }
    drop(bare);

    let crowd = Crowd::gather(cluster.urls(), watchers, of_bundle).await?;
    let (mut acknowledged, mut seen, mut whole) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..CHANGES {
        let began = Instant::now();
        let generation = sandbox.change().await?;
        let committed = Instant::now();
        acknowledged.push(committed - began);
        crowd.all_saw(generation).await?;
        seen.push(committed.elapsed());
        whole.push(began.elapsed());
    }
    drop(crowd);

    let row = |what: &str, times: &mut [Duration]| {
        let half = quantile(times, 0.5);
        say(format_args!(
            "{what:<44} {:>10} {:>10}",
            ms(half),
            ms(quantile(times, 1.0))
        ));
        half
    };
    row(
        "the write itself, to its acknowledgement",
        &mut acknowledged,
    );
    let ours = row("acknowledgement to the last watcher", &mut seen);
    let bare = row("bare tonic fan-out from one server", &mut alone);
    say(format_args!(
        "ratio {:.2}",
        ours.as_secs_f64() / bare.as_secs_f64()
    ));

    // Either system can notify watchers before it acknowledges the write.
    let ours = row("start of the write to the last watcher", &mut whole);
    let mut through_agents = of_agents(cluster, sandbox, sandboxes).await?;
    match Cluster::etcd().await? {
        Some(etcd) => {
            // First, because etcd stays busy with many watches after they have closed.
            let mut for_agents = of_etcd(&etcd, AGENTS).await?;
            let theirs = row("the same with etcd", &mut of_etcd(&etcd, watchers).await?);
            say(format_args!("ratio {:.2}", ours.div_duration_f64(theirs)));

            let ours = row(
                "start of the write to two shared agents",
                &mut through_agents,
            );
            let theirs = row("etcd with a watch for each", &mut for_agents);
            say(format_args!("ratio {:.2}", ours.div_duration_f64(theirs)));
        }
        None => say("etcd is not installed: apt-get install etcd-server"),
    }
    Ok(())
}

/// The times from the start of a write until a sandbox of each agent reads it. An agent applies a
/// change for all its sandboxes at once, which is checked afterwards.
async fn of_agents(
    cluster: &Cluster,
    sandbox: &Sandbox,
    count: usize,
) -> anyhow::Result<Vec<Duration>> {
    let settings = Client::builder().endpoints(cluster.urls());
    let start = |_| SharedClients::new(settings.clone(), AgentLogin::default());
    let agents = (0..AGENTS).map(start).collect::<Result<Vec<_>, _>>()?;
    let mut clients = Vec::new();
    for n in 0..count.max(AGENTS) {
        let client = agents[n % AGENTS].follow(sandbox.secret(n % count).await?.into())?;
        client.wait_ready().await?;
        clients.push(client);
    }

    let mut times = Vec::new();
    for _ in 0..CHANGES {
        let began = Instant::now();
        let generation = sandbox.change().await?;
        let has_it = |client: &Client| {
            client
                .snapshot()
                .generation()
                .is_some_and(|g| g.0 >= generation)
        };
        for client in &clients[..AGENTS] {
            let mut changes = client.subscribe();
            while !has_it(client) {
                tokio::time::timeout(TIMEOUT, changes.changed()).await??;
            }
        }
        times.push(began.elapsed());
        anyhow::ensure!(
            clients.iter().rev().take(10).all(has_it),
            "a sandbox lacks the change"
        );
    }
    Ok(times)
}

/// The times from the start of a write to the last of the `watchers` of its key.
async fn of_etcd(etcd: &Cluster, watchers: usize) -> anyhow::Result<Vec<Duration>> {
    let open = async |channel, _| etcd_watch::watch(channel).await;
    let crowd = Crowd::gather(etcd.urls(), watchers, open).await?;
    let channel = etcd.members[0].connect().await?;

    let mut times = Vec::new();
    for _ in 0..CHANGES {
        let began = Instant::now();
        crowd
            .all_saw(etcd_watch::change(channel.clone()).await?)
            .await?;
        times.push(began.elapsed());
    }
    Ok(times)
}

/// Waits for the first bundle of a sandbox, and returns the generations of the next ones.
async fn watch_bundle(
    channel: Channel,
    sandbox: String,
) -> anyhow::Result<BoxStream<'static, u64>> {
    let request = WatchBundleRequest {
        sandbox,
        ..WatchBundleRequest::default()
    };
    let mut stream = BundlesClient::new(channel)
        .watch_bundle(request)
        .await?
        .into_inner();
    stream.message().await?;
    Ok(stream
        .map(|message| message.map_or(0, |message| message.generation))
        .boxed())
}

/// Watchers that record the newest generation that they received.
struct Crowd {
    seen: Vec<watch::Receiver<u64>>,
    _streams: JoinSet<()>,
}

impl Crowd {
    /// Starts `count` watchers, spread over `urls`, with a stream from `open` for each number.
    async fn gather(
        urls: Vec<String>,
        count: usize,
        open: impl AsyncFn(Channel, usize) -> anyhow::Result<BoxStream<'static, u64>>,
    ) -> anyhow::Result<Self> {
        let mut channels = Vec::new();
        for n in 0..CONNECTIONS {
            let endpoint = Channel::from_shared(urls[n % urls.len()].clone())?.tcp_nodelay(true);
            channels.push(endpoint.connect().await?);
        }
        let mut streams = JoinSet::new();
        let mut seen = Vec::new();
        for n in 0..count {
            let mut stream = open(channels[n % CONNECTIONS].clone(), n).await?;
            let newest = Arc::new(watch::Sender::new(0));
            seen.push(newest.subscribe());
            streams.spawn(async move {
                while let Some(generation) = stream.next().await {
                    newest.send_if_modified(|seen| {
                        let newer = generation > *seen;
                        *seen = generation.max(*seen);
                        newer
                    });
                }
            });
        }
        Ok(Self {
            seen,
            _streams: streams,
        })
    }

    async fn all_saw(&self, generation: u64) -> anyhow::Result<()> {
        let all = async {
            for watcher in &self.seen {
                let mut watcher = watcher.clone();
                watcher.wait_for(|seen| *seen >= generation).await?;
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(TIMEOUT, all).await?
    }
}
