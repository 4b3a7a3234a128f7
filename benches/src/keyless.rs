//! Mints of Vertex AI providers with an identity, beside those with a key file. Google is a mock
//! that answers at once.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use axum::Router;
use evermint_proto::v1;
use evermint_proto::v1::keys_client::KeysClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use crate::cluster::{self, Cluster};
use crate::measure::say;

/// Each way has the workspace of its name.
const WAYS: [&str; 3] = ["key-file", "host", "cluster"];
const CALLS_AT_ONCE: usize = 64;
const ROUND_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn run(count: usize, rounds: usize) -> anyhow::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let mock = listener.local_addr()?.to_string();
    let answer = async || format!(r#"{{"access_token":"{:0>900}","expires_in":3600}}"#, 0);
    let router = Router::new()
        .route(
            "/computeMetadata/v1/project/project-id",
            axum::routing::get("project"),
        )
        .fallback(answer);
    tokio::spawn(async move { axum::serve(listener, router).await });
    let overrides = format!(
        "--issuers-endpoint-overrides=https://oauth2.googleapis.com/token=http://{mock}/,https://sts.googleapis.com/v1/token=http://{mock}/"
    );
    let flags = [
        "--issuers-allow-loopback",
        "--issuers-requests-per-minute=1000000",
        "--issuers-host-identity=host",
        &overrides,
    ];
    let mut cluster = Cluster::new_evermint(&flags)?;
    cluster.set_variable("GCE_METADATA_HOST", &mock);
    cluster.members.iter_mut().for_each(cluster::Member::start);
    let channel = cluster.members[cluster.settle().await?].connect().await?;
    let issuer = v1::SetClusterIdentityRequest {
        issuer: "https://id.example".to_owned(),
        allow_workspaces: vec!["cluster".to_owned()],
        ..Default::default()
    };
    KeysClient::new(channel.clone())
        .set_cluster_identity(issuer)
        .await?;
    for way in WAYS {
        register(&channel, way, count).await?;
        minted(&channel, way, 1).await?;
    }
    let mut rates = WAYS.map(|_| Vec::new());
    for generation in (2..).take(rounds.max(1)) {
        for (way, rates) in WAYS.into_iter().zip(&mut rates) {
            let began = Instant::now();
            let asked = stream::iter(0..count).map(async |n| {
                let request = v1::RotateCredentialRequest {
                    workspace: way.to_owned(),
                    provider: format!("p{n}"),
                    credential_key: "VERTEX_AI_TOKEN".to_owned(),
                    ..Default::default()
                };
                RefreshesClient::new(channel.clone())
                    .rotate_credential(request)
                    .await
                    .map(drop)
            });
            asked
                .buffer_unordered(CALLS_AT_ONCE)
                .try_collect::<()>()
                .await?;
            minted(&channel, way, generation).await?;
            rates.push(count as f64 / began.elapsed().as_secs_f64());
        }
    }
    let medians = rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[rates.len() / 2]
    });
    say(format_args!(
        "\n{count} providers of each way, from `rotate` to the last commit"
    ));
    for (way, rate) in WAYS.into_iter().zip(medians) {
        say(format_args!(
            "{way:9}{rate:6.0} mints/s  {:.2} × key file",
            rate / medians[0]
        ));
    }
    Ok(())
}

async fn register(channel: &Channel, way: &str, count: usize) -> anyhow::Result<()> {
    let mut request = v1::CreateProviderRequest {
        workspace: way.to_owned(),
        r#type: "vertex".to_owned(),
        skip_check: true,
        ..Default::default()
    };
    if way == WAYS[0] {
        let key = String::from_utf8(
            Command::new("openssl")
                .args(["genrsa", "2048"])
                .output()?
                .stdout,
        )?;
        let value = serde_json::json!({"type": "service_account", "client_email": "a@b.example", "private_key": key}).to_string();
        request.credentials.insert(
            "service_account_json".to_owned(),
            v1::StaticCredential {
                value,
                expires_at_ms: None,
            },
        );
    } else {
        request.config.insert("identity".to_owned(), way.to_owned());
        request.config.extend((way == "cluster").then(|| {
            (
                "audience".to_owned(),
                "//iam.googleapis.com/pool".to_owned(),
            )
        }));
    }
    let created = stream::iter(0..count).map(async |n| {
        ProvidersClient::new(channel.clone())
            .create_provider(v1::CreateProviderRequest {
                name: format!("p{n}"),
                ..request.clone()
            })
            .await
            .map(drop)
    });
    Ok(created
        .buffer_unordered(CALLS_AT_ONCE)
        .try_collect()
        .await?)
}

/// Waits until all providers of a way have this generation.
async fn minted(channel: &Channel, way: &str, generation: u64) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut request = v1::ListProvidersRequest {
        workspace: way.to_owned(),
        ..Default::default()
    };
    loop {
        ensure!(began.elapsed() < ROUND_TIMEOUT, "{way} does not mint");
        let page = ProvidersClient::new(channel.clone())
            .list_providers(request.clone())
            .await?
            .into_inner();
        if page
            .providers
            .iter()
            .flat_map(|p| &p.credentials)
            .any(|c| c.generation < generation)
        {
            sleep(Duration::from_millis(20)).await;
        } else if page.next_page_token.is_empty() {
            return Ok(());
        } else {
            request.page_token = page.next_page_token;
        }
    }
}
