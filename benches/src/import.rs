//! Logins, first reads and tokens in use, while many overdue users are imported and kept alive,
//! with the default limits.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use axum::Router;
use axum::routing::post;
use evermint_harness::Browser;
use evermint_proto::v1;
use evermint_proto::v1::connectors_client::ConnectorsClient;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::cluster::{Cluster, MEMBERS};
use crate::connections::{CONNECTOR, import_users, register, user};
use crate::http_reads::connection::{Connection, request};
use crate::measure::{ms, quantile, say};

const ISSUER_TIME: Duration = Duration::from_millis(200);
/// Short, so that each token in use is replaced several times.
const LIFETIME: Duration = Duration::from_secs(20);
/// Logins, and as many first reads.
const SAMPLES: usize = 200;
/// Users whose tokens are read all the time.
const ACTIVE: usize = 20;

pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
    let cluster = Cluster::evermint(&["--issuers-allow-loopback"]).await?;
    let (mints, url) = issuer().await?;
    let login = register(&cluster, &url).await?;
    let present = ACTIVE + SAMPLES;
    import_users(&cluster, 0..present, None).await?;
    // Returns the token's expiry by the issuer.
    let read = async |n: usize| {
        let url = &cluster.members[n % MEMBERS].url;
        let path = format!("/v1/token/{CONNECTOR}?user={}", user(n));
        let mut connection = Connection::open(url).await?;
        let answer = connection
            .send(&request("GET", url, &path, &login, ""))
            .await?;
        let text = String::from_utf8_lossy(answer);
        anyhow::Ok(text.split('~').nth(1).context("a token")?.parse::<u64>()?)
    };
    let mut ends = futures::future::try_join_all((0..ACTIVE).map(&read)).await?;
    let mut expired = 0;
    let in_use = async {
        for n in (0..ACTIVE).cycle() {
            let end = read(n).await?;
            // The successor was minted after the token's end.
            expired += usize::from(end - LIFETIME.as_secs() * 1000 > ends[n]);
            ends[n] = end;
            sleep(Duration::from_millis(25)).await;
        }
        anyhow::Ok(())
    };
    let (mut reads, mut logins) = (Vec::new(), Vec::new());
    let reading = async {
        for n in ACTIVE..present {
            let started = Instant::now();
            read(n).await?;
            reads.push(started.elapsed());
        }
        anyhow::Ok(())
    };
    let logging_in = async {
        for n in 0..SAMPLES {
            logins.push(log_in(&cluster, n).await?);
        }
        anyhow::Ok(())
    };
    let started = Instant::now();
    let importing = async {
        let long_ago = now_ms() - 20 * 86_400_000;
        import_users(&cluster, present..present + count, Some(long_ago)).await?;
        say(format_args!(
            "\n{count} overdue users were imported in {:.1?}",
            started.elapsed()
        ));
        anyhow::Ok(())
    };
    tokio::select! {
        ended = in_use => ended?,
        all = Box::pin(futures::future::try_join3(importing, reading, logging_in)) => all.map(drop)?,
    }
    for (name, mut times) in [("a first read", reads), ("a login", logins)] {
        let mut beyond = |q| ms(quantile(&mut times, q).saturating_sub(ISSUER_TIME));
        say(format_args!(
            "{name}: the issuer's {} plus {} (p50), {} (p99)",
            ms(ISSUER_TIME),
            beyond(0.5),
            beyond(0.99)
        ));
    }
    say(format_args!(
        "{} mints in {:.0?}; {expired} tokens in use expired",
        mints.load(Ordering::Relaxed),
        started.elapsed()
    ));
    Ok(())
}

/// Returns the time of the confirmation, which exchanges the code.
async fn log_in(cluster: &Cluster, n: usize) -> anyhow::Result<Duration> {
    let mut client = ConnectorsClient::new(cluster.members[n % MEMBERS].connect().await?);
    let (connector, user) = (CONNECTOR.to_owned(), format!("new-{n}"));
    let link = v1::CreateLinkRequest {
        connector: connector.clone(),
        user: user.clone(),
        return_to: "https://app.example/done".to_owned(),
        ..Default::default()
    };
    let link = client.create_link(link).await?.into_inner().url;
    let mut browser = Browser::default();
    let mut redirect = async |page: &str| {
        let next = browser
            .try_load(&page.parse()?)
            .await?
            .1
            .context("a redirect")?;
        anyhow::Ok(
            next.query_pairs()
                .into_owned()
                .collect::<std::collections::BTreeMap<_, _>>(),
        )
    };
    let asked = redirect(&link).await?;
    let callback = format!(
        "{}?code=code-{n}&state={}",
        asked["redirect_uri"], asked["state"]
    );
    let confirmation = redirect(&callback)
        .await?
        .remove("confirmation")
        .context("a confirmation")?;
    let confirm = v1::ConfirmLinkRequest {
        connector,
        user,
        confirmation,
        ..Default::default()
    };
    let started = Instant::now();
    ensure!(
        !client.confirm_link(confirm).await?.get_ref().pending,
        "a login is still pending"
    );
    Ok(started.elapsed())
}

/// Starts an issuer whose access tokens contain their expiry. Returns its count of mints, and its
/// URL.
async fn issuer() -> anyhow::Result<(Arc<AtomicUsize>, String)> {
    let mints = Arc::new(AtomicUsize::new(0));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("http://{}", listener.local_addr()?);
    let token = async |mints: axum::extract::State<Arc<AtomicUsize>>| {
        sleep(ISSUER_TIME).await;
        let (n, seconds) = (mints.fetch_add(1, Ordering::Relaxed), LIFETIME.as_secs());
        let end = now_ms() + seconds * 1000;
        format!(
            r#"{{"access_token":"{n}~{end}~","refresh_token":"{n:0100}","expires_in":{seconds}}}"#
        )
    };
    let router = Router::new()
        .route("/token", post(token))
        .with_state(Arc::clone(&mints));
    tokio::spawn(axum::serve(listener, router).into_future());
    Ok((mints, url))
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, evermint_core::time::millis)
}
