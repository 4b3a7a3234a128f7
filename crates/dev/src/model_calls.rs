//! The workload of the demonstration `evermint dev`: a client that calls a model API several times
//! a second, and counts the failures.
//!
//! The client has no token. It calls `inference.local` through the agent, which forwards the call
//! along a route and adds the current token.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use evermint_agent::{Agent, Config};
use evermint_client::Client;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::setup::SANDBOX;

/// Time between two calls.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long one call may take; it has failed then.
const CALL_MAX: Duration = Duration::from_secs(5);
/// How long the first token may take to reach the agent.
const FIRST_TOKEN: Duration = Duration::from_secs(60);

/// The body of each call.
const BODY: &str =
    r#"{"model": "any", "messages": [{"role": "user", "content": "Is the token live?"}]}"#;

/// How the calls ended so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    /// Why the last failed call failed.
    pub(super) failure: String,
}

/// The running agent and its client.
pub(super) struct ModelCalls {
    agent: Agent,
    counts: watch::Receiver<Counts>,
    client: JoinHandle<()>,
}

impl ModelCalls {
    /// Starts the agent, and the client as soon as the agent has a token.
    pub(super) async fn start(urls: &[String], state_dir: PathBuf) -> Result<Self> {
        // Follows the bundle of the demonstration's sandbox.
        let bundles = Client::builder()
            .endpoints(urls)
            .sandbox(SANDBOX)
            .enforces_rules()
            .build()?;
        let any_port = (Ipv4Addr::LOCALHOST, 0).into();
        let config = Config {
            listen: any_port,
            local_listen: any_port,
            state_dir,
            ..Config::default()
        };
        let agent = Agent::start(config, bundles.clone()).await?;
        timeout(FIRST_TOKEN, wait_for_token(&bundles))
            .await
            .with_context(|| format!("the agent got no token within {FIRST_TOKEN:?}"))??;
        let (count, counts) = watch::channel(Counts::default());
        let client = tokio::spawn(call_repeatedly(agent.address(), count));
        Ok(Self {
            agent,
            counts,
            client,
        })
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts.borrow().clone()
    }

    /// Stops the client, then the agent.
    pub(super) async fn shutdown(self) {
        self.client.abort();
        self.agent.shutdown(Duration::ZERO).await;
    }
}

/// Waits until the route to the model has a token.
async fn wait_for_token(bundles: &Client) -> Result<()> {
    let mut changes = bundles.subscribe();
    while !bundles
        .snapshot()
        .routes()
        .any(|route| route.token().is_usable_now())
    {
        changes.changed().await?;
    }
    Ok(())
}

async fn call_repeatedly(agent: SocketAddr, counts: watch::Sender<Counts>) {
    let mut calls = interval(INTERVAL);
    calls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        calls.tick().await;
        let ended = timeout(CALL_MAX, call(agent)).await;
        let ended = ended.unwrap_or_else(|_| Err(anyhow!("no answer within {CALL_MAX:?}")));
        counts.send_modify(|counts| match ended {
            Ok(()) => counts.succeeded += 1,
            Err(error) => {
                counts.failed += 1;
                counts.failure = format!("{error:#}");
            }
        });
    }
}

/// Makes one call to `inference.local`, as an SDK for OpenAI's API does.
async fn call(agent: SocketAddr) -> Result<()> {
    let request = format!(
        "POST /v1/chat/completions HTTP/1.1\r\nHost: inference.local\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{BODY}",
        BODY.len()
    );
    let mut stream = TcpStream::connect(agent).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    if !answer.starts_with("HTTP/1.1 200 ") {
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
        let status = head.lines().next().unwrap_or("no answer");
        bail!("{status}: {body}");
    }
    Ok(())
}
