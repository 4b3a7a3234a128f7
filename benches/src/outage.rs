//! The first seconds after an outage of two hours: every token has expired, some issuers hang, and
//! one is down.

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
use crate::cores::Cores;
use crate::credentials::{LIFETIME, PER_PROVIDER, Population, restore, start};
use crate::measure::{ms, quantile, say};
use crate::sandbox::read;

const GOOD: usize = 4;
const HANGING: usize = 5;
const OUTAGE: Duration = Duration::from_secs(2 * 3_600);
/// Longest wait for as many mints as the limits allow in two seconds.
const FIRST_MINTS: Duration = Duration::from_secs(120);
/// Duration of one round.
const MEASURED: Duration = Duration::from_secs(4);
/// Readers, and the pause after each of their reads.
const READERS: usize = 8;
const PAUSE: Duration = Duration::from_millis(10);
/// Readers without a pause on each replica, to overload the machine.
const OVERLOAD_READERS: usize = 256;

pub(crate) async fn run(count: usize, rate: usize, rounds: usize) -> anyhow::Result<()> {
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
    let calm = measure(&idle, &answers, rounds).await?;
    drop(idle);
    // The cluster forms almost without mints, so that the tokens are still expired when all
    // replicas start together.
    let mut busy = cluster(&population(OUTAGE), 1).await?;
    busy.members.iter_mut().for_each(Member::kill);
    busy.limit_issuers(60 * rate);
    busy.members.iter_mut().for_each(Member::start);
    busy.settle().await?;
    let good = count * GOOD / token_urls.len();
    // Each replica starts its actors first.
    let (formed, first_term) = (Instant::now(), term(&busy).await?);
    while answers.count() < 2 * GOOD * MEMBERS * rate {
        ensure!(formed.elapsed() < FIRST_MINTS, "the replicas do not mint");
        sleep(PAUSE).await;
    }
    let (first_mints, first_time) = (answers.count(), formed.elapsed());
    let during = measure(&busy, &answers, rounds).await?;
    say(format_args!(
        "the first {first_mints} mints took {first_time:.0?}; {} elections until the last round",
        term(&busy).await? - first_term
    ));
    let overloaded = overload(&busy, &answers).await?;
    ensure!(
        answers.count() < good,
        "all tokens were replaced before the measurement ended; use more --credentials or a lower --issuer-rate"
    );
    let layouts = ["all cores shared", "one core reserved for reads"];
    for ((layout, calm), during) in layouts.into_iter().zip(calm).zip(during) {
        say(format_args!(
            "{layout}: {:.0} mints/s of the {} that the limits allow, {:.1} cores for three replicas\n  \
             p99 of reads      calm  after the outage  ratio",
            during.mints_per_second,
            GOOD * MEMBERS * rate,
            during.cores,
        ));
        for (n, name) in ["evermint", "bare tonic"].into_iter().enumerate() {
            let ratio = during.p99[n].div_duration_f64(calm.p99[n]);
            say(format_args!(
                "  {name:<12}  {:>8}  {:>16}  {ratio:>5.2}",
                ms(calm.p99[n]),
                ms(during.p99[n])
            ));
        }
    }
    say(format_args!(
        "{:.0} % of the first tenth of the mints were for the most urgent tenth of the credentials\n{overloaded}",
        100.0 * answers.share_below(good / 10, count / PER_PROVIDER / 10),
    ));
    Ok(())
}

/// Reports whether mints continue and the leader stays when reads use all cores.
async fn overload(cluster: &Cluster, answers: &Answers) -> anyhow::Result<String> {
    let (urls, before) = (cluster.urls(), term(cluster).await?);
    let (minted, since) = (answers.count(), Instant::now());
    let readers = urls.iter();
    let readers = readers.map(|url| crate::reads::reads(url, OVERLOAD_READERS, MEASURED));
    let samples = try_join_all(readers).await?;
    let mints = (answers.count() - minted) as f64 / since.elapsed().as_secs_f64();
    Ok(format!(
        "with {} readers that never pause: {:.0} reads/s, {mints:.0} mints/s, {} elections",
        MEMBERS * OVERLOAD_READERS,
        samples.iter().map(|sample| sample.per_second).sum::<f64>(),
        term(cluster).await? - before,
    ))
}

/// The Raft term of the first replica.
async fn term(cluster: &Cluster) -> anyhow::Result<u64> {
    let mut client = ClusterClient::new(cluster.members[0].connect().await?);
    let status = client.get_cluster_status(GetClusterStatusRequest::default());
    Ok(status.await?.into_inner().term)
}

/// Starts three replicas, the first one with all credentials. Each sends at most `per_minute`
/// requests to an issuer.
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

/// Reads and mints with one assignment of threads to cores.
struct Phase {
    /// Median over the rounds of the p99 latency of reads: from the replicas, and at the same time
    /// from a bare tonic server. The bare server shows the delay that the busy machine causes.
    p99: [Duration; 2],
    mints_per_second: f64,
    /// CPU time of the replicas, divided by the elapsed time.
    cores: f64,
}

/// Measures with all cores shared, and then with one core reserved for reads. The second phase
/// shows whether reads wait for anything but a core.
async fn measure(
    cluster: &Cluster,
    answers: &Answers,
    rounds: usize,
) -> anyhow::Result<Vec<Phase>> {
    let mut client = BundlesClient::new(cluster.members[0].connect().await?);
    let bundle = client.get_bundle(read()).await?.into_inner().bundle;
    let bundle = bundle.unwrap_or_default().encode_to_vec();
    let bare = Bare::start(&bundle.into(), cluster.dir()).await?;
    let pin = |cores: Cores| {
        cores.pin_server(bare.process.id())?;
        cores.pin(std::process::id())?;
        let mut replicas = cluster.members.iter().flat_map(|member| &member.process);
        replicas.try_for_each(|replica| cores.pin(replica.id()))
    };
    let (shared, mut phases) = (Cores::shared()?, Vec::new());
    for cores in [shared, shared.reserve_one()?] {
        pin(cores)?;
        let (cpu, minted, since) = (cluster.cpu()?, answers.count(), Instant::now());
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            // The readers have their own threads, so that they do not wait for the issuers.
            let start = |urls| tokio::task::spawn_blocking(move || p99(urls, cores));
            let round = tokio::try_join!(start(cluster.urls()), start(vec![bare.url.clone()]))?;
            ours.push(round.0?);
            theirs.push(round.1?);
        }
        let seconds = since.elapsed().as_secs_f64();
        phases.push(Phase {
            p99: [quantile(&mut ours, 0.5), quantile(&mut theirs, 0.5)],
            mints_per_second: (answers.count() - minted) as f64 / seconds,
            cores: (cluster.cpu()? - cpu).as_secs_f64() / seconds,
        });
    }
    pin(shared)?;
    Ok(phases)
}

#[tokio::main(flavor = "current_thread")]
async fn p99(urls: Vec<String>, cores: Cores) -> anyhow::Result<Duration> {
    cores.pin_reader()?;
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
