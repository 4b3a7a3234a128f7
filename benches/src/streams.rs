//! The memory of an agent process through which a large body goes to an API and comes back.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::ensure;
use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use evermint_mocks::{Gateway, bundle, credential, token};
use evermint_proto::v1;
use futures::{StreamExt as _, stream};
use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use crate::agent::Agent;
use crate::calls::TOKEN;
use crate::cluster::evermint;
use crate::measure::say;

const MB: usize = 1_000_000;
/// Size in bytes of the parts in which a body is written.
const PART: usize = 50_000;
const PLACEHOLDER: &str = "Bearer openshell:resolve:env:v1_API_TOKEN";

pub(crate) async fn run() -> anyhow::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let api = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
    let mut bound = credential("bench", "API_TOKEN", token("API_TOKEN", TOKEN, 1, None));
    bound.endpoints.push(v1::EndpointBinding {
        host: api.ip().to_string(),
        port: api.port().into(),
        ..v1::EndpointBinding::default()
    });
    let gateway = Gateway::start().await;
    gateway.serve(bundle(1, Vec::new(), vec![bound]));

    say(
        "\nPeak memory of a new agent process, with a body of this size in the request and in the response",
    );
    say("   body   before the call   after the call");
    for size in [20 * MB, 200 * MB] {
        let agent = Agent::start(evermint()?, &gateway, &[]).await?;
        let before = agent.process.peak_memory()?;
        call(agent.address, api, size).await?;
        let mb = |bytes: u64| format!("{:.1} MB", bytes as f64 / MB as f64);
        let (before, after) = (mb(before), mb(agent.process.peak_memory()?));
        say(format_args!(
            "{:>4} MB  {before:>16}  {after:>15}",
            size / MB
        ));
    }
    Ok(())
}

/// Reads the request, then answers with as many bytes.
async fn answer(request: Request<Body>) -> Result<Body, StatusCode> {
    let sent = request.headers().get(AUTHORIZATION);
    if !sent.is_some_and(|value| value.as_bytes().ends_with(TOKEN.as_bytes())) {
        return Err(StatusCode::UNAUTHORIZED);
    }
    let size = count(request.into_body()).await;
    size.map(streamed).map_err(|_| StatusCode::BAD_REQUEST)
}

fn streamed(size: usize) -> Body {
    // The agent looks for usage in these events.
    let event = format!(
        "{:<98}\n\n",
        r#"data: {"choices":[{"delta":{"content":"word"}}],"usage":null}"#
    );
    let part = Ok::<_, !>(Bytes::from(event.repeat(PART / event.len())));
    Body::from_stream(stream::repeat(part).take(size / PART))
}

async fn count(mut body: Body) -> anyhow::Result<usize> {
    let mut size = 0;
    while let Some(frame) = body.frame().await {
        size += frame?.data_ref().map_or(0, Bytes::len);
    }
    Ok(size)
}

async fn call(agent: SocketAddr, api: SocketAddr, size: usize) -> anyhow::Result<()> {
    let connection = TokioIo::new(TcpStream::connect(agent).await?);
    let (mut sender, driver) = http1::handshake(connection).await?;
    tokio::spawn(driver);
    let request = Request::post(format!("http://{api}/v1/chat/completions"))
        .header(AUTHORIZATION, PLACEHOLDER);
    let answer = sender.send_request(request.body(streamed(size))?).await?;
    ensure!(answer.status() == StatusCode::OK, "{}", answer.status());
    let returned = count(Body::new(answer.into_body())).await?;
    ensure!(returned == size, "{returned} of {size} bytes came back");
    Ok(())
}
