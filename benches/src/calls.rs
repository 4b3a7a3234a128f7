//! What access rules and the record of calls add to a call through the agent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use evermint_agent::Config;
use evermint_mocks::{Api, Gateway, Running, bundle, route, token};
use evermint_proto::v1;
use futures::FutureExt as _;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use crate::measure::{Sample, closed_loop, median, ms, say};

const PATH: &str = "/v1/chat/completions";
/// Long enough for the agent to look for it in responses.
pub(crate) const TOKEN: &str = "live-0123456789abcdefghijklmnopqrstuvwxyz-0123456789";
const BODY: &str = r#"{"model":"mine","messages":[{"role":"user","content":"hi"}]}"#;

/// Compares an agent that checks rules, reports its calls and encodes them as JSON with one that
/// does none of it.
pub(crate) async fn run(step: Duration, rounds: usize) -> anyhow::Result<()> {
    let api = Api::checking(Arc::new(|_| async { Ok(()) }.boxed())).await;
    let start = async |access, config| {
        let gateway = Gateway::start().await;
        let live = token("API_TOKEN", TOKEN, 1, None);
        let routed = v1::ResolvedRoute {
            access,
            ..route("inference.local", &api.url(), live)
        };
        gateway.serve(bundle(1, vec![routed], Vec::new()));
        (Running::start(&gateway, config).await, gateway)
    };
    let (log, mut batches) = tokio::sync::mpsc::channel::<Vec<v1::Call>>(256);
    std::thread::spawn(move || {
        while let Some(calls) = batches.blocking_recv() {
            std::hint::black_box(serde_json::to_vec(&calls).ok());
        }
    });
    let unrecorded = Config {
        record_calls: false,
        ..Config::default()
    };
    let logged = Config {
        call_logs: vec![log],
        ..Config::default()
    };
    let (plain, _gateway) = start(None, unrecorded).await;
    let (ruled, gateway) = start(Some(policy(api.address())), logged).await;

    say(
        "\nThe agent with 12 rules, a limit of models and the record of calls, beside one without (goal: at most 1.10)",
    );
    say("callers    with p50      p99  without p50      p99  / without");
    for callers in [1, 16] {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            without.push(calls(plain.agent.address(), callers, step).await?);
            with.push(calls(ruled.agent.address(), callers, step).await?);
        }
        let (with, without) = (median(with), median(without));
        say(format_args!(
            "{callers:>7}  {:>10}  {:>7}  {:>11}  {:>7}  {:>9.2}",
            ms(with.p50),
            ms(with.p99),
            ms(without.p50),
            ms(without.p99),
            with.p50.as_secs_f64() / without.p50.as_secs_f64(),
        ));
    }
    let totals = gateway.last_calls().context("no call was reported")?.totals;
    ensure!(totals[0].usage.is_some(), "no tokens were counted");
    Ok(())
}

/// Rules of an attachment and of a profile. In each, the last allow rule is the one that matches.
fn policy(api: SocketAddr) -> v1::AccessPolicy {
    let pattern = |(method, path): (&str, &str)| v1::RequestPattern {
        method: method.to_owned(),
        path: path.to_owned(),
        query: Vec::new(),
    };
    let allow = [
        ("GET", "/v1/**"),
        ("POST", "/v1/embeddings"),
        ("POST", "/v1/responses/**"),
        ("POST", "/v1/chat/*"),
    ];
    let deny = [("*", "/v1/organization/**"), ("DELETE", "/v1/files/*")];
    let set = v1::RuleSet {
        host: api.ip().to_string(),
        port: api.port().into(),
        rules: allow.map(pattern).into(),
        deny_rules: deny.map(pattern).into(),
        ..v1::RuleSet::default()
    };
    v1::AccessPolicy {
        attachment: Some(set.clone()),
        endpoints: vec![set],
        models: vec!["routed".to_owned()],
        extended: None,
    }
}

async fn calls(address: SocketAddr, callers: usize, step: Duration) -> anyhow::Result<Sample> {
    let client = client::<Full<Bytes>>();
    let workers = vec![client; callers];
    let uri: Uri = format!("http://{address}{PATH}").parse()?;
    closed_loop(workers, step, move |client| {
        let uri = uri.clone();
        async move {
            let request = Request::post(uri)
                .header(AUTHORIZATION, "Bearer whatever")
                .header(CONTENT_TYPE, "application/json")
                .body(Full::from(BODY))?;
            let answer = client.request(request).await?;
            let status = answer.status();
            ensure!(status == StatusCode::OK, "{status}");
            answer.into_body().collect().await?;
            Ok(client)
        }
    })
    .await
}

/// An HTTP client.
pub(crate) type Http<B> = Client<HttpConnector, B>;

/// Returns a client with the same settings as the agent's.
pub(crate) fn client<B>() -> Http<B>
where
    B: Body + Send,
    B::Data: Send,
{
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    Client::builder(TokioExecutor::new()).build(tcp)
}
