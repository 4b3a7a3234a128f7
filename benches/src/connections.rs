//! Many users of one connector, of whom few are active: the memory of an idle connection, the
//! requests that it causes, and its first read beside the issuer's own time.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::Router;
use axum::extract::State;
use axum::routing::post;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_proto::v1;
use evermint_proto::v1::clients_client::ClientsClient;
use evermint_proto::v1::connectors_client::ConnectorsClient;
use futures::future::try_join_all;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::cluster::{Cluster, MEMBERS};
use crate::http_reads::connection::{Connection, request};
use crate::measure::{ms, quantile, say};

pub(crate) const CONNECTOR: &str = "calendar";
/// One of this many users is active.
const ACTIVE_ONE_IN: usize = 100;
/// Grants of one import call.
const BATCH: usize = 500;
/// How long the issuer takes for an answer.
const ISSUER_TIME: Duration = Duration::from_millis(10);
/// The time in which the active users are read each second, and CPU time is measured.
const STEADY: Duration = Duration::from_secs(15);
/// How long the replicas get to settle before their memory is measured.
const REST: Duration = Duration::from_secs(5);
/// How long a first read is repeated.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Readers that ask for one idle connection at once.
const HERD: usize = 60;

/// Counts the requests for each user. Refresh tokens begin with the user's number, and have 100
/// bytes.
#[derive(Default)]
struct Issuer(Mutex<Vec<usize>>);

impl Issuer {
    async fn start(users: usize) -> anyhow::Result<(Arc<Self>, String)> {
        let issuer = Arc::new(Self(Mutex::new(vec![0; users])));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let url = format!("http://{}", listener.local_addr()?);
        let token = async |issuer: State<Arc<Self>>, form: String| {
            sleep(ISSUER_TIME).await;
            let token = form
                .split('&')
                .find_map(|p| p.strip_prefix("refresh_token="));
            let user = token.and_then(|token| token.split('-').next()?.parse().ok());
            let next = user.map(|user: usize| {
                let mut counts = issuer.0.0.lock().expect("no panic");
                counts[user] += 1;
                refresh_token(user, counts[user])
            });
            let next = next.unwrap_or_default();
            format!(
                r#"{{"access_token":"{next:0>900}","refresh_token":"{next}","expires_in":3600}}"#
            )
        };
        let router = Router::new().route("/token", post(token));
        let router = router.with_state(Arc::clone(&issuer));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Ok((issuer, url))
    }

    /// The requests for the users that `is_meant`.
    fn requests(&self, is_meant: impl Fn(usize) -> bool) -> usize {
        let counts = self.0.lock().expect("no panic");
        let meant = counts.iter().enumerate().filter(|(n, _)| is_meant(*n));
        meant.map(|(_, count)| count).sum()
    }
}

fn refresh_token(user: usize, generation: usize) -> String {
    format!("{user:09}-{generation:090}")
}

pub(crate) fn user(n: usize) -> String {
    format!("user-{n:06}@example.com")
}

fn is_active(n: usize) -> bool {
    n.is_multiple_of(ACTIVE_ONE_IN)
}

/// A replica also has caches and a log of bounded size, which a small import does not fill. So the
/// difference between the two sizes is the cost of each further connection.
pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
    ensure!(count >= 10 * ACTIVE_ONE_IN, "too few connections");
    let (small, large) = (measure(count / 10).await?, measure(count).await?);
    say(format_args!(
        "from {} to {count} connections, each further one needs {} KiB",
        count / 10,
        each(&small, &large, count - count / 10)
    ));
    Ok(())
}

/// Returns the memory of each replica in the end.
async fn measure(count: usize) -> anyhow::Result<Vec<u64>> {
    // The limits protect issuers; this one needs no protection.
    let flags = [
        "--issuers-allow-loopback",
        "--issuers-requests-per-minute=1000000",
    ];
    let cluster = Cluster::evermint(&flags).await?;
    let (issuer, url) = Issuer::start(count).await?;
    let login = register(&cluster, &url).await?;
    sleep(REST).await;
    let empty = memory(&cluster)?;
    let started = Instant::now();
    import(&cluster, count).await?;
    let active = count.div_ceil(ACTIVE_ONE_IN);
    say(format_args!(
        "\n{count} connections, imported in {:.1?}; {active} are in use",
        started.elapsed()
    ));
    cluster.settle().await?;
    sleep(REST).await;

    let urls = cluster.urls();
    let read = |at: usize, n: usize| {
        let path = format!("/v1/token/{CONNECTOR}?user={}", user(n));
        request("GET", &urls[at % MEMBERS], &path, &login, "")
    };
    let mut replicas = try_join_all(urls.iter().map(|url| Connection::open(url))).await?;
    let mut direct = Connection::open(&url).await?;
    let mint = request(
        "POST",
        &url,
        "/token",
        "accept: */*",
        "grant_type=refresh_token",
    );
    let (mut first_reads, mut own_times) = (Vec::new(), Vec::new());
    for (at, n) in (0..count).step_by(ACTIVE_ONE_IN).enumerate() {
        let started = Instant::now();
        // An election counts as part of the read's time.
        while let Err(error) = replicas[at % MEMBERS].send(&read(at, n)).await {
            ensure!(started.elapsed() < READ_TIMEOUT, error);
            sleep(Duration::from_millis(100)).await;
            replicas[at % MEMBERS] = Connection::open(&urls[at % MEMBERS]).await?;
        }
        first_reads.push(started.elapsed());
        if own_times.len() < 100 {
            let started = Instant::now();
            direct.send(&mint).await?;
            own_times.push(started.elapsed());
        }
    }
    let own_time = quantile(&mut own_times, 0.5);
    let mut beyond = |q| ms(quantile(&mut first_reads, q).saturating_sub(own_time));
    say(format_args!(
        "first read of an idle one: the issuer's {} plus {} (p50), {} (p99)",
        ms(own_time),
        beyond(0.5),
        beyond(0.99)
    ));

    let (started, cpu) = (Instant::now(), cluster.cpu()?);
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    while seconds.tick().await.into_std() < started + STEADY {
        for (at, n) in (0..count).step_by(ACTIVE_ONE_IN).enumerate() {
            replicas[at % MEMBERS].send(&read(at, n)).await?;
        }
    }
    let cores = (cluster.cpu()? - cpu).as_secs_f64() / started.elapsed().as_secs_f64();
    let full = memory(&cluster)?;
    say(format_args!(
        "requests to the issuer: {} for the active users, {} for the idle ones",
        issuer.requests(is_active),
        issuer.requests(|n| !is_active(n))
    ));
    say(format_args!(
        "CPU of all replicas while each active one is read each second: {:.1} %",
        cores * 100.0
    ));
    say(format_args!(
        "memory of the replicas beyond that of an empty cluster: {} KiB for each connection",
        each(&empty, &full, count)
    ));

    let herd = (0..HERD).map(async |at| {
        let mut connection = Connection::open(&urls[at % MEMBERS]).await?;
        connection.send(&read(at, 1)).await.map(drop)
    });
    try_join_all(herd).await?;
    let mints = issuer.requests(|n| n == 1);
    say(format_args!(
        "mints for {HERD} simultaneous readers of an idle one: {mints}"
    ));
    Ok(full)
}

/// Creates the connector and its client. Returns the header of the client's login.
pub(crate) async fn register(cluster: &Cluster, url: &str) -> anyhow::Result<String> {
    register_with_policy(cluster, url, None).await
}

/// Like [`register`], for an issuer with this replay policy.
pub(crate) async fn register_with_policy(
    cluster: &Cluster,
    url: &str,
    replay: Option<v1::ReplayPolicy>,
) -> anyhow::Result<String> {
    let channel = cluster.members[0].connect().await?;
    let secret = v1::StaticCredential {
        value: "s".repeat(40),
        expires_at_ms: None,
    };
    let create = v1::CreateConnectorRequest {
        name: CONNECTOR.to_owned(),
        r#type: "generic-oauth2".to_owned(),
        config: [
            ("client_id".to_owned(), "bench".to_owned()),
            (
                "authorization_endpoint".to_owned(),
                format!("{url}/authorize"),
            ),
        ]
        .into(),
        credentials: [("client_secret".to_owned(), secret)].into(),
        refresh: Some(v1::ConfigureRefreshRequest {
            token_url: format!("{url}/token"),
            replay,
            ..Default::default()
        }),
        ..Default::default()
    };
    ConnectorsClient::new(channel.clone())
        .create_connector(create)
        .await?;
    let create = v1::CreateClientRequest {
        name: "app".to_owned(),
        connector: CONNECTOR.to_owned(),
        ..Default::default()
    };
    let created = ClientsClient::new(channel)
        .create_client(create)
        .await?
        .into_inner();
    let id = created.client.context("the answer has the client")?.id;
    let login = STANDARD.encode(format!("{id}:{}", created.secret));
    Ok(format!("authorization: Basic {login}"))
}

pub(crate) async fn import(cluster: &Cluster, count: usize) -> anyhow::Result<()> {
    import_users(cluster, 0..count, None).await
}

pub(crate) async fn import_users(
    cluster: &Cluster,
    users: std::ops::Range<usize>,
    last_used_at_ms: Option<u64>,
) -> anyhow::Result<()> {
    let channel = cluster.members[0].connect().await?;
    for first in users.clone().step_by(BATCH) {
        let batch = first..users.end.min(first + BATCH);
        import_batch(channel.clone(), batch, last_used_at_ms).await?;
    }
    Ok(())
}

/// Imports the grants of `users` in one write.
pub(crate) async fn import_batch(
    channel: tonic::transport::Channel,
    users: std::ops::Range<usize>,
    last_used_at_ms: Option<u64>,
) -> anyhow::Result<()> {
    let grants = users.map(|n| v1::ImportedGrant {
        user: user(n),
        refresh_token: refresh_token(n, 0),
        last_used_at_ms,
        ..Default::default()
    });
    let request = v1::ImportConnectionsRequest {
        connector: CONNECTOR.to_owned(),
        grants: grants.collect(),
        ..Default::default()
    };
    let mut client = ConnectorsClient::new(channel);
    client.import_connections(request).await?;
    Ok(())
}

/// The memory of each replica in bytes.
pub(crate) fn memory(cluster: &Cluster) -> anyhow::Result<Vec<u64>> {
    let running = cluster.members.iter().filter_map(|m| m.process.as_ref());
    running.map(|process| process.memory()).collect()
}

/// The growth of each replica in KiB, divided by `count`.
pub(crate) fn each(before: &[u64], after: &[u64], count: usize) -> String {
    let growth = before.iter().zip(after).map(|(before, after)| {
        let kib = (*after as f64 - *before as f64) / 1024.0;
        format!("{:.2}", kib / count as f64)
    });
    growth.collect::<Vec<_>>().join(" / ")
}
