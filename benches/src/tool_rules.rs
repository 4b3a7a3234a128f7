//! What rules for MCP tools add to a small call through the agent's proxy.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use axum::Router;
use axum::serve::ListenerExt as _;
use bytes::Bytes;
use evermint_agent::Config;
use evermint_mocks::{Gateway, Running, bundle, credential, token};
use evermint_proto::v1;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use crate::calls::TOKEN;
use crate::measure::{Sample, closed_loop, median, ms, say};

const KEY: &str = "MCP_TOKEN";

/// Compares an agent whose token has tool rules with one whose token has no rules at all.
pub(crate) async fn run(step: Duration, rounds: usize) -> Result<()> {
    let server = start_server().await?;
    let plain = Proxy::start(server, None).await;
    let ruled = Proxy::start(server, Some(policy())).await;

    let mut connection = ruled.connect().await?;
    let status = send(&mut connection, ruled.call_of("delete_page")?).await?;
    ensure!(status == StatusCode::FORBIDDEN, "a denied tool: {status}");

    say("\nMCP calls with six tool rules, beside calls without rules (goal: at most 1.20)");
    say("callers    with p50  without p50  / without");
    for callers in [1, 16] {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            without.push(plain.measure(callers, step).await?);
            with.push(ruled.measure(callers, step).await?);
        }
        let (with, without) = (median(with).p50, median(without).p50);
        say(format_args!(
            "{callers:>7}  {:>10}  {:>11}  {:>9.2}",
            ms(with),
            ms(without),
            with.as_secs_f64() / without.as_secs_f64(),
        ));
    }
    Ok(())
}

/// The last of the allow rules is the one that matches.
fn policy() -> v1::AccessPolicy {
    let pattern = |tool: &str| v1::McpPattern {
        method: String::new(),
        tools: vec![tool.to_owned()],
    };
    let mcp = v1::McpRules {
        methods: "core".to_owned(),
        rules: ["get_*", "list_*", "fetch", "search"].map(pattern).into(),
        deny_rules: ["delete_*", "*_admin"].map(pattern).into(),
        ..v1::McpRules::default()
    };
    let extended = v1::ExtendedPolicy {
        required_checks: vec!["mcp".to_owned()],
        attachment: Some(v1::RuleSet {
            access: "full".to_owned(),
            mcp: Some(mcp),
            ..v1::RuleSet::default()
        }),
        endpoints: Vec::new(),
    };
    v1::AccessPolicy {
        extended: Some(extended),
        ..v1::AccessPolicy::default()
    }
}

async fn start_server() -> Result<SocketAddr> {
    let result = r#"{"jsonrpc":"2.0","id":1,"result":{"content":[{"type":"text","text":"hi"}]}}"#;
    let router = Router::new()
        .fallback(move |_: Bytes| async move { ([(CONTENT_TYPE, "application/json")], result) });

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let listener = listener.tap_io(|stream| {
        let _ = stream.set_nodelay(true);
    });
    tokio::spawn(axum::serve(listener, router).into_future());
    Ok(address)
}

/// An agent that has a token for the server.
struct Proxy {
    running: Running,
    server: SocketAddr,
    _gateway: Gateway,
}

impl Proxy {
    async fn start(server: SocketAddr, access: Option<v1::AccessPolicy>) -> Self {
        let mut served = credential("notes", KEY, token(KEY, TOKEN, 1, None));
        served.endpoints.push(v1::EndpointBinding {
            host: server.ip().to_string(),
            port: server.port().into(),
            ..v1::EndpointBinding::default()
        });
        if access.is_some() {
            served.restricted_token = served.token.take();
            served.unavailable = Some(v1::Unavailable::default());
            served.access = access;
        }

        let gateway = Gateway::start().await;
        gateway.serve(bundle(1, Vec::new(), vec![served]));
        Self {
            running: Running::start(&gateway, Config::default()).await,
            server,
            _gateway: gateway,
        }
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>> {
        let stream = TcpStream::connect(self.running.agent.address()).await?;
        stream.set_nodelay(true)?;
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(driver);
        Ok(sender)
    }

    fn call_of(&self, tool: &str) -> Result<Request<Full<Bytes>>> {
        let message = json!({
            "jsonrpc": "2.0", "id": 1, "method": "tools/call",
            "params": {"name": tool, "arguments": {"query": "last week's notes", "limit": 10}},
        });
        let variables = self.running.client.snapshot().child_environment();
        Ok(Request::post(format!("http://{}/mcp", self.server))
            .header(HOST, self.server.to_string())
            .header(AUTHORIZATION, format!("Bearer {}", variables[KEY]))
            .header(CONTENT_TYPE, "application/json")
            .body(Full::from(message.to_string()))?)
    }

    async fn measure(&self, callers: usize, step: Duration) -> Result<Sample> {
        let connections = futures::future::try_join_all((0..callers).map(|_| self.connect()));
        let call = self.call_of("search")?;
        closed_loop(connections.await?, step, move |mut connection| {
            let call = call.clone();
            async move {
                let status = send(&mut connection, call).await?;
                ensure!(status == StatusCode::OK, "{status}");
                Ok(connection)
            }
        })
        .await
    }
}

async fn send(
    connection: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<StatusCode> {
    connection.ready().await?;
    let response = connection.send_request(request).await?;
    let status = response.status();
    response.into_body().collect().await?;
    Ok(status)
}
