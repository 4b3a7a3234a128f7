//! The first seconds after an outage of two hours: every token has expired, some issuers hang, and one is down.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use evermint_proto::v1::bundles_client::BundlesClient;
use futures::future::try_join_all;
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use crate::bare::Bare;
use crate::cluster::{Cluster, MEMBERS, free};
use crate::credentials::{LIFETIME, PER_PROVIDER, Population, restore, start};
use crate::measure::{ms, quantile, say};
use crate::sandbox::read;

const GOOD: usize = 4;
const HANGING: usize = 5;
const OUTAGE: Duration = Duration::from_secs(2 * 3_600);
/// How long reads and mints are measured. Soon after that, the first replica has no expired tokens left.
const MEASURED: Duration = Duration::from_secs(10);
/// Readers, and the pause after each of their reads.
const READERS: usize = 8;
const PAUSE: Duration = Duration::from_millis(10);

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
    let idle = cluster(&population(Duration::ZERO), rate).await?;
    let calm = reads(&idle).await?;
    drop(idle);
    let busy = cluster(&population(OUTAGE), rate).await?;
    let (cpu, since) = (busy.cpu()?, Instant::now());
    let during = reads(&busy).await?;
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
        "{:.0} mints/s at the issuers that answer; their limits allow {}\n\
         {:.0} % of the first tenth of their mints were for the most urgent tenth of their credentials\n\
         {cores:.1} cores for three replicas",
        answers.per_second(since),
        GOOD * MEMBERS * rate,
        100.0
            * answers.share_below(
                count * GOOD / token_urls.len() / 10,
                count / PER_PROVIDER / 10
            ),
    ));
    Ok(())
}

/// Starts three replicas, the first one with all credentials. Each sends at most `rate` requests per second to an issuer.
pub(crate) async fn cluster(population: &Population, rate: usize) -> anyhow::Result<Cluster> {
    let limit = format!("--issuers-requests-per-minute={}", 60 * rate);
    let mut cluster = Cluster::new_evermint(&["--issuers-allow-loopback", &limit])?;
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

/// The time and the client id of each answer. The token of a lower client id expired earlier.
#[derive(Clone, Default)]
pub(crate) struct Answers(Arc<Mutex<Vec<(Instant, usize)>>>);

impl Answers {
    fn lock(&self) -> MutexGuard<'_, Vec<(Instant, usize)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds one, and returns their number.
    fn add(&self, client: usize) -> usize {
        let mut answers = self.lock();
        answers.push((Instant::now(), client));
        answers.len()
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    /// Answers per second from `since` to the last one.
    fn per_second(&self, since: Instant) -> f64 {
        let answers = self.lock();
        let newer = &answers[answers.partition_point(|(at, _)| *at < since)..];
        newer.last().map_or(0.0, |(last, _)| {
            newer.len() as f64 / (*last - since).as_secs_f64()
        })
    }

    /// The share of the `first` answers whose client id is below `limit`.
    fn share_below(&self, first: usize, limit: usize) -> f64 {
        let answers = self.lock();
        let below = answers
            .iter()
            .take(first)
            .filter(|(_, client)| *client < limit);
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
