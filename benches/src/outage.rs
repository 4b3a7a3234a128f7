//! The first seconds after an outage of two hours: every token has expired, some issuers hang, and one is down.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use evermint_proto::v1::bundles_client::BundlesClient;
use futures::future::try_join_all;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, MEMBERS, free};
use crate::credentials::{LIFETIME, Population, restore, start};
use crate::measure::{ms, quantile, say};
use crate::sandbox::read;

const GOOD: usize = 4;
const HANGING: usize = 5;
/// Requests per second that each replica sends to one issuer at most, by default.
const RATE: usize = 100;
const OUTAGE: Duration = Duration::from_secs(2 * 3_600);
/// How long reads and mints are measured.
const MEASURED: Duration = Duration::from_secs(20);
/// Readers, and the pause after each of their reads.
const READERS: usize = 8;
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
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
        spread: Duration::ZERO,
        token_urls: token_urls.clone(),
    };
    let idle = cluster(&population(Duration::ZERO)).await?;
    let calm = reads(&idle).await?;
    drop(idle);
    let busy = cluster(&population(OUTAGE)).await?;
    let (cpu, since) = (busy.cpu()?, Instant::now());
    let during = reads(&busy).await?;
    let cores = (busy.cpu()? - cpu).as_secs_f64() / since.elapsed().as_secs_f64();
    let minted = answers.per_second();
    say(format_args!(
        "99 % of reads within {}, and {} without the outage: {:.1} times\n\
         {minted:.0} mints/s at the issuers that answer; their limits allow {}\n\
         {cores:.1} cores for three replicas",
        ms(during),
        ms(calm),
        during.as_secs_f64() / calm.as_secs_f64(),
        GOOD * MEMBERS * RATE,
    ));
    Ok(())
}

/// Starts three replicas, the first one with all credentials.
pub(crate) async fn cluster(population: &Population) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_evermint(&["--issuers-allow-loopback"])?;
    restore(&cluster, population).await?;
    for n in 0..MEMBERS {
        start(&mut cluster, n).await?;
    }
    cluster.settle().await?;
    Ok(cluster)
}

/// The 99th percentile of the latency of reads.
async fn reads(cluster: &Cluster) -> anyhow::Result<Duration> {
    let until = Instant::now() + MEASURED;
    let mut readers = Vec::new();
    for n in 0..READERS {
        let channel = cluster.members[n % MEMBERS].connect().await?;
        readers.push(async move {
            let (mut client, mut latencies) = (BundlesClient::new(channel), Vec::new());
            while Instant::now() < until {
                let began = Instant::now();
                client.get_bundle(read()).await?;
                latencies.push(began.elapsed());
                sleep(PAUSE).await;
            }
            anyhow::Ok(latencies)
        });
    }
    let mut latencies = try_join_all(readers).await?.concat();
    Ok(quantile(&mut latencies, 0.99))
}

/// The times of all answers.
#[derive(Clone, Default)]
pub(crate) struct Answers(Arc<Mutex<Vec<Instant>>>);

impl Answers {
    /// Adds one, and returns their number.
    fn add(&self) -> usize {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        times.push(Instant::now());
        times.len()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Answers per second between the first and the last one.
    fn per_second(&self) -> f64 {
        let times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match times[..] {
            [first, .., last] => times.len() as f64 / (last - first).as_secs_f64(),
            [..] => 0.0,
        }
    }
}

/// An issuer that counts its answers. Returns the URL of its token endpoint.
pub(crate) async fn good_issuer(answers: Answers) -> anyhow::Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("http://{}/token", listener.local_addr()?);
    let answer = async move || {
        let number = answers.add();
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
