//! Requests to the OAuth token endpoint per second, compared with a bare axum server with the same
//! answer.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use evermint_proto::v1::CreateClientRequest;
use evermint_proto::v1::clients_client::ClientsClient;
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full};

use crate::bare::Bare;
use crate::calls::client;
use crate::cluster::Cluster;
use crate::measure::{Sample, closed_loop, median, ms, say};
use crate::sandbox::PROVIDER;

const PATH: &str = "/oauth2/token";

pub(crate) async fn run(
    cluster: &Cluster,
    (step, rounds): (Duration, usize),
) -> anyhow::Result<()> {
    let member = &cluster.members[0];
    let create = CreateClientRequest {
        name: "bench".to_owned(),
        credentials: vec![PROVIDER.to_owned()],
        ..CreateClientRequest::default()
    };
    let mut clients = ClientsClient::new(member.connect().await?);
    let created = clients.create_client(create).await?.into_inner();
    let id = created.client.context("the answer has the client")?.id;
    let form = format!(
        "grant_type=client_credentials&client_id={id}&client_secret={}",
        created.secret
    );
    let form = Bytes::from(form);

    let answer = request(&client(), &member.url.parse()?, &form).await?;
    say(format_args!(
        "\nToken requests, {} bytes, beside a bare axum server with the same answer",
        answer.len()
    ));
    let bare_server = Bare::start_http(&answer, cluster.dir()).await?;
    say("clients  evermint/s      p50      p99    axum/s      p50      p99   ratio");
    for clients in [1, 64] {
        let (mut ours, mut bare) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            bare.push(requests(&bare_server.url, &form, clients, step).await?);
            ours.push(requests(&member.url, &form, clients, step).await?);
        }
        let (ours, bare) = (median(ours), median(bare));
        say(format_args!(
            "{clients:>7}  {:>10.0}  {:>7}  {:>7}  {:>8.0}  {:>7}  {:>7}  {:>5.2}",
            ours.per_second,
            ms(ours.p50),
            ms(ours.p99),
            bare.per_second,
            ms(bare.p50),
            ms(bare.p99),
            ours.per_second / bare.per_second
        ));
    }
    Ok(())
}

async fn requests(
    url: &str,
    form: &Bytes,
    clients: usize,
    step: Duration,
) -> anyhow::Result<Sample> {
    let (url, form): (Uri, _) = (url.parse()?, form.clone());
    let workers = vec![client::<Full<Bytes>>(); clients];
    closed_loop(workers, step, move |client| {
        let (url, form) = (url.clone(), form.clone());
        async move {
            request(&client, &url, &form).await?;
            Ok(client)
        }
    })
    .await
}

async fn request(
    client: &crate::calls::Http<Full<Bytes>>,
    url: &Uri,
    form: &Bytes,
) -> anyhow::Result<Bytes> {
    let authority = url.authority().context("the URL has an authority")?;
    let request = Request::post(format!("http://{authority}{PATH}"))
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(Full::from(form.clone()))?;
    let answer = client.request(request).await?;
    let status = answer.status();
    let body = answer.into_body().collect().await?.to_bytes();
    ensure!(status == StatusCode::OK, "{status}");
    Ok(body)
}
