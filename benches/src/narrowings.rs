//! Sandboxes with different narrowings: the time from `attach` to a usable token beside the
//! issuer's own time, and the memory of the replicas before, with and after them.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::Router;
use axum::routing::post;
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use futures::{TryStreamExt as _, stream};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tonic::transport::Channel;

use crate::cluster::Cluster;
use crate::measure::{ms, quantile, say};

/// How long the issuer takes for an answer.
const ISSUER_TIME: Duration = Duration::from_millis(10);
/// Sandboxes that are attached at the same time while only the memory is measured.
const WORKERS: usize = 32;
/// The numbers of ended narrowings, in multiples of a round, after which the memory is shown again.
/// The audit trail and the bounded caches are full before the first.
const MARKS: [usize; 3] = [10, 18, 28];
/// How long the replicas get to return memory.
const REST: Duration = Duration::from_secs(5);
/// How long all revocations may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// An issuer that rotates refresh tokens, and counts its answers.
#[derive(Default)]
struct Issuer {
    tokens: AtomicUsize,
    revocations: AtomicUsize,
}

impl Issuer {
    async fn start() -> anyhow::Result<(Arc<Self>, String)> {
        let issuer = Arc::new(Self::default());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let url = format!("http://{}", listener.local_addr()?);
        type Shared = axum::extract::State<Arc<Issuer>>;
        let token = async |issuer: Shared| {
            sleep(ISSUER_TIME).await;
            let n = issuer.tokens.fetch_add(1, Ordering::Relaxed);
            format!(r#"{{"access_token":"{n:0>900}","refresh_token":"rt-{n}","expires_in":3600}}"#)
        };
        let revoke = async |issuer: Shared| {
            issuer.revocations.fetch_add(1, Ordering::Relaxed);
        };
        let router = Router::new().route("/token", post(token));
        let router = router.route("/revoke", post(revoke));
        let router = router.with_state(Arc::clone(&issuer));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Ok((issuer, url))
    }

    /// Waits for this number of revocations. Each open one holds its token in memory.
    async fn has_revoked(&self, expected: usize) -> anyhow::Result<()> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let open = expected.saturating_sub(self.revocations.load(Ordering::Relaxed));
            if open == 0 {
                return Ok(());
            }
            ensure!(Instant::now() < until, "{open} tokens were not revoked");
            sleep(Duration::from_millis(100)).await;
        }
    }
}

pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
    // The limits protect issuers; this one needs no protection.
    let flags = [
        "--issuers-allow-loopback",
        "--issuers-requests-per-minute=1000000",
    ];
    let cluster = Cluster::evermint(&flags).await?;
    let channel = cluster.members[0].connect().await?;
    let (issuer, url) = Issuer::start().await?;
    let providers = [
        ("oauth2-client-credentials", "client_secret"),
        ("oauth2-refresh-token", "refresh_token"),
    ];
    for (strategy, secret) in providers {
        register(&channel, &url, strategy, secret).await?;
    }
    sleep(REST).await;
    say(format_args!(
        "\n{count} sandboxes with different narrowings; the issuer takes {}; a replica has {} at the start",
        ms(ISSUER_TIME),
        memory(&cluster)?
    ));
    let mut sandboxes = SandboxesClient::new(channel.clone());
    for (provider, secret) in providers {
        let mut times = Vec::new();
        for n in 0..count {
            times.push(attach(&channel, provider, n).await?);
        }
        let with = memory(&cluster)?;
        let revoked = issuer.revocations.load(Ordering::Relaxed);
        for n in 0..count {
            let request = v1::DeleteSandboxRequest {
                name: name(n),
                ..Default::default()
            };
            sandboxes.delete_sandbox(request).await?;
        }
        let expected = revoked + if secret == "refresh_token" { 0 } else { count };
        issuer.has_revoked(expected).await?;
        sleep(REST).await;
        let mut beyond = |q| ms(quantile(&mut times, q).saturating_sub(ISSUER_TIME));
        say(format_args!(
            "{provider}: attach to token is the issuer's time plus {} (p50), {} (p99); {with} with them, {} after their end",
            beyond(0.5),
            beyond(0.99),
            memory(&cluster)?
        ));
    }
    let mut ended = count * providers.len();
    for mark in MARKS.map(|rounds| rounds * count) {
        let task = async |n| {
            attach(&channel, providers[0].0, n).await?;
            let request = v1::DeleteSandboxRequest {
                name: name(n),
                ..Default::default()
            };
            sandboxes.clone().delete_sandbox(request).await?;
            anyhow::Ok(())
        };
        stream::iter((ended..mark).map(Ok))
            .try_for_each_concurrent(WORKERS, |n| Box::pin(task(n)))
            .await?;
        ended = mark;
        issuer.has_revoked(ended - count).await?;
        sleep(REST).await;
        say(format_args!(
            "{} after the end of {ended}",
            memory(&cluster)?
        ));
    }
    Ok(())
}

/// Each task ends before the next one begins.
pub(crate) async fn in_a_row(count: usize) -> anyhow::Result<()> {
    const PROVIDER: &str = "oauth2-refresh-token";
    let cluster = Cluster::evermint(&["--issuers-allow-loopback"]).await?;
    let channel = cluster.members[0].connect().await?;
    let (issuer, url) = Issuer::start().await?;
    register(&channel, &url, PROVIDER, "refresh_token").await?;
    for _ in 0..count {
        attach(&channel, PROVIDER, 0).await?;
        let request = v1::DeleteSandboxRequest {
            name: name(0),
            ..Default::default()
        };
        SandboxesClient::new(channel.clone())
            .delete_sandbox(request)
            .await?;
    }
    say(format_args!(
        "\n{count} tasks in a row with one narrowing: {} mints, with that of the provider's own token",
        issuer.tokens.load(Ordering::Relaxed)
    ));
    Ok(())
}

fn name(n: usize) -> String {
    format!("task-{n}")
}

/// The mean anonymous memory of the replicas.
fn memory(cluster: &Cluster) -> anyhow::Result<String> {
    let running = cluster.members.iter().filter_map(|m| m.process.as_ref());
    let bytes = running
        .map(|p| p.anonymous_memory())
        .sum::<anyhow::Result<u64>>()?;
    let mean = bytes as f64 / cluster.members.len() as f64;
    Ok(format!("{:.1} MiB", mean / f64::from(1 << 20)))
}

/// Registers a provider with the name of its strategy.
async fn register(
    channel: &Channel,
    url: &str,
    strategy: &str,
    secret: &str,
) -> anyhow::Result<()> {
    let create = v1::CreateProviderRequest {
        name: strategy.to_owned(),
        r#type: "generic-oauth2".to_owned(),
        ..Default::default()
    };
    ProvidersClient::new(channel.clone())
        .create_provider(create)
        .await?;
    let configure = v1::ConfigureRefreshRequest {
        provider: strategy.to_owned(),
        credential_key: "TOKEN".to_owned(),
        strategy: strategy.to_owned(),
        token_url: format!("{url}/token"),
        revoke_url: format!("{url}/revoke"),
        material: [("client_id".to_owned(), "bench".to_owned())].into(),
        secret_material: [(secret.to_owned(), "secret".to_owned())].into(),
        ..Default::default()
    };
    RefreshesClient::new(channel.clone())
        .configure_refresh(configure)
        .await?;
    Ok(())
}

/// Creates a sandbox. Returns the time from its narrowing until a read of its bundle has the token.
async fn attach(channel: &Channel, provider: &str, n: usize) -> anyhow::Result<Duration> {
    let mut sandboxes = SandboxesClient::new(channel.clone());
    let create = v1::CreateSandboxRequest {
        name: name(n),
        ..Default::default()
    };
    sandboxes.create_sandbox(create).await?;
    let narrow = v1::SetAttachmentRequest {
        sandbox: name(n),
        attachment: Some(v1::Attachment {
            provider: provider.to_owned(),
            narrow: [
                ("scope".to_owned(), format!("repository:{n}")),
                ("by".to_owned(), "grant".to_owned()),
            ]
            .into(),
            ..Default::default()
        }),
        wait_ms: 10_000,
        ..Default::default()
    };
    let read = v1::GetBundleRequest {
        sandbox: name(n),
        ..Default::default()
    };
    let start = Instant::now();
    sandboxes.set_attachment(narrow).await?;
    let answer = BundlesClient::new(channel.clone()).get_bundle(read).await?;
    let time = start.elapsed();
    let bundle = answer.into_inner().bundle.context("a bundle")?;
    let has_token = bundle.credentials.iter().any(|c| c.token.is_some());
    ensure!(has_token, "{} got no token", name(n));
    Ok(time)
}
