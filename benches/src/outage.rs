//! The first seconds after an outage of two hours: every token has expired, some issuers hang, and one is down.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use axum::Router;
use axum::routing::post;
use evermint_proto::v1::GetClusterStatusRequest;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::cluster_client::ClusterClient;
use futures::future::try_join_all;
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use crate::bare::Bare;
use crate::cluster::{Cluster, MEMBERS, Member, free};
use crate::credentials::{LIFETIME, PER_PROVIDER, Population, restore, start};
use crate::measure::{ms, quantile, say};
use crate::sandbox::read;

const GOOD: usize = 4;
const HANGING: usize = 5;
const OUTAGE: Duration = Duration::from_secs(2 * 3_600);
/// Longest wait for as many mints as the limits allow in two seconds.
const FIRST_MINTS: Duration = Duration::from_secs(120);
/// How long reads and mints are measured.
const MEASURED: Duration = Duration::from_secs(10);
/// Readers, and the pause after each of their reads.
const READERS: usize = 8;
const PAUSE: Duration = Duration::from_millis(10);
/// Readers without a pause on each replica, to overload the machine.
const OVERLOAD_READERS: usize = 256;

pub(crate) async fn run(count: usize, rate: usize) -> anyhow::Result<()> {
    let answers = Answers::default();
    let mut token_urls = Vec::new();
    for _ in 0..GOOD {
        token_urls.push(good_issuer(answers.clone()).await?);
    }
    let mut hanging = Vec::new();
    for _ in 0..HANGING {
        // Connections are established, and nobody answers.
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        token_urls.push(format!("http://{}/token", listener.local_addr()?));
        hanging.push(listener);
    }
    token_urls.push(format!("http://{}/token", free()?));
    say(format_args!(
        "\n{count} credentials at {GOOD} issuers that answer, {HANGING} that hang, and one that is down"
    ));

    let population = |age| Population {
        count,
        age,
        spread: LIFETIME / 5,
        token_urls: token_urls.clone(),
    };
    let idle = cluster(&population(Duration::ZERO), 60 * rate).await?;
    let calm = reads(&idle).await?;
    drop(idle);
    // The cluster forms almost without mints, so that the tokens are still expired when all replicas start together.
    let mut busy = cluster(&population(OUTAGE), 1).await?;
    busy.members.iter_mut().for_each(Member::kill);
    busy.limit_issuers(60 * rate);
    busy.members.iter_mut().try_for_each(Member::start)?;
    busy.settle().await?;
    let good = count * GOOD / token_urls.len();
    // Each replica starts its actors first.
    let deadline = Instant::now() + FIRST_MINTS;
    while answers.count() < 2 * GOOD * MEMBERS * rate {
        ensure!(Instant::now() < deadline, "the replicas do not mint");
        sleep(PAUSE).await;
    }
    let (cpu, minted, since) = (busy.cpu()?, answers.count(), Instant::now());
    let during = reads(&busy).await?;
    let mints = (answers.count() - minted) as f64 / since.elapsed().as_secs_f64();
    ensure!(
        answers.count() < good,
        "all tokens were replaced before the measurement ended; use more --credentials or a lower --issuer-rate"
    );
    let cores = (busy.cpu()? - cpu).as_secs_f64() / since.elapsed().as_secs_f64();
    say("p99 of reads      calm  after the outage  ratio");
    for (n, name) in ["evermint", "bare tonic"].into_iter().enumerate() {
        let ratio = during[n].div_duration_f64(calm[n]);
        say(format_args!(
            "{name:<12}  {:>8}  {:>16}  {ratio:>5.1}",
            ms(calm[n]),
            ms(during[n])
        ));
    }
    say(format_args!(
        "{mints:.0} mints/s at the issuers that answer; their limits allow {}\n\
         {:.0} % of the first tenth of their mints were for the most urgent tenth of their credentials\n\
         {cores:.1} cores for three replicas",
        GOOD * MEMBERS * rate,
        100.0 * answers.share_below(good / 10, count / PER_PROVIDER / 10),
    ));
    overload(&busy, &answers).await
}

/// Shows whether mints continue and the leader stays when reads use all cores.
async fn overload(cluster: &Cluster, answers: &Answers) -> anyhow::Result<()> {
    let (urls, before) = (cluster.urls(), term(cluster).await?);
    let (minted, since) = (answers.count(), Instant::now());
    let readers = urls.iter();
    let readers = readers.map(|url| crate::reads::reads(url, OVERLOAD_READERS, MEASURED));
    let samples = try_join_all(readers).await?;
    let mints = (answers.count() - minted) as f64 / since.elapsed().as_secs_f64();
    say(format_args!(
        "with {} readers that never pause: {:.0} reads/s, {mints:.0} mints/s, {} elections",
        MEMBERS * OVERLOAD_READERS,
        samples.iter().map(|sample| sample.per_second).sum::<f64>(),
        term(cluster).await? - before,
    ));
    Ok(())
}

/// The Raft term of the first replica.
async fn term(cluster: &Cluster) -> anyhow::Result<u64> {
    let mut client = ClusterClient::new(cluster.members[0].connect().await?);
    let status = client.get_cluster_status(GetClusterStatusRequest::default());
    Ok(status.await?.into_inner().term)
}

/// Starts three replicas, the first one with all credentials. Each sends at most `per_minute` requests to an issuer.
pub(crate) async fn cluster(population: &Population, per_minute: usize) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_evermint(&["--issuers-allow-loopback"])?;
    cluster.limit_issuers(per_minute);
    restore(&cluster, population).await?;
    for n in 0..MEMBERS {
        start(&mut cluster, n).await?;
    }
    cluster.settle().await?;
    Ok(cluster)
}

/// The 99th percentile of the latency of reads: from the replicas, and at the same time from a bare tonic server. The
/// bare server shows the delay that the busy machine causes.
async fn reads(cluster: &Cluster) -> anyhow::Result<[Duration; 2]> {
    let mut client = BundlesClient::new(cluster.members[0].connect().await?);
    let bundle = client.get_bundle(read()).await?.into_inner().bundle;
    let bundle = bundle.unwrap_or_default().encode_to_vec();
    let bare = Bare::start(&bundle.into(), cluster.dir()).await?;
    // The readers have their own threads, so that they do not wait for the issuers.
    let measure = |urls| tokio::task::spawn_blocking(move || p99(urls));
    let (ours, theirs) =
        tokio::try_join!(measure(cluster.urls()), measure(vec![bare.url.clone()]))?;
    Ok([ours?, theirs?])
}

#[tokio::main(flavor = "current_thread")]
async fn p99(urls: Vec<String>) -> anyhow::Result<Duration> {
    let until = Instant::now() + MEASURED;
    let readers = urls.into_iter().cycle().take(READERS).map(async |url| {
        let channel = Channel::from_shared(url)?.connect().await?;
        let (mut client, mut latencies) = (BundlesClient::new(channel), Vec::new());
        while Instant::now() < until {
            let began = Instant::now();
            client.get_bundle(read()).await?;
            latencies.push(began.elapsed());
            sleep(PAUSE).await;
        }
        anyhow::Ok(latencies)
    });
    let mut latencies = try_join_all(readers).await?.concat();
    Ok(quantile(&mut latencies, 0.99))
}

/// The client id of each answer. The token of a lower client id expired earlier.
#[derive(Clone, Default)]
pub(crate) struct Answers(Arc<Mutex<Vec<usize>>>);

impl Answers {
    fn lock(&self) -> MutexGuard<'_, Vec<usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds one, and returns their number.
    fn add(&self, client: usize) -> usize {
        let mut answers = self.lock();
        answers.push(client);
        answers.len()
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    /// The share of the `first` answers whose client id is below `limit`.
    fn share_below(&self, first: usize, limit: usize) -> f64 {
        let answers = self.lock();
        let below = answers.iter().take(first).filter(|client| **client < limit);
        below.count() as f64 / first.min(answers.len()) as f64
    }
}

/// An issuer that counts its answers. Returns the URL of its token endpoint.
pub(crate) async fn good_issuer(answers: Answers) -> anyhow::Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("http://{}/token", listener.local_addr()?);
    let answer = async move |form: String| {
        let client = form
            .split('&')
            .find_map(|field| field.strip_prefix("client_id=")?.parse().ok());
        let number = answers.add(client.unwrap_or(usize::MAX));
        let body = format!(
            r#"{{"access_token":"{number:0>900}","token_type":"Bearer","expires_in":{}}}"#,
            LIFETIME.as_secs()
        );
        ([("content-type", "application/json")], body)
    };
    let router = Router::new().route("/token", post(answer));
    tokio::spawn(async move { axum::serve(listener, router).await });
    Ok(url)
}
