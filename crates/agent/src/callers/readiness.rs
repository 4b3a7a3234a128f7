//! Tells a load balancer whether to send requests to this instance of a shared agent.
//!
//! An instance that cannot reach the cluster cannot check the secrets of new sandboxes, but it
//! still serves those that it knows. It should get no traffic while another instance can reach the
//! cluster, and keep its traffic if the whole cluster is down.
//!
//! `/readyz` fails whenever this instance is cut off, which suits load balancers that use all
//! instances if none is ready. For the others, `/servingz` fails in an outage only if another
//! instance, a *peer*, is ready.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use evermint_client::{AgentConnection, Error};
use evermint_net::dns;
use http::Request;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::telemetry::metrics::Metrics;
use crate::telemetry::names;
use crate::upstream::{PlainConnection, body, call_over};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for asking all peers.
const PEERS_TIMEOUT: Duration = Duration::from_secs(3);
/// In an outage of the cluster, the instances notice it at slightly different times. A peer counts
/// only if it has stayed ready for this many checks after this instance was cut off.
const PEER_CHECKS_MIN: u32 = 8;

pub(crate) struct Readiness {
    pub(crate) connection: AgentConnection,
    /// Whether the cluster has accepted the agent's credentials at least once.
    is_authenticated: AtomicBool,
    is_stopping: AtomicBool,
    /// Whether this instance is cut off while a peer has stayed ready.
    has_ready_peer: AtomicBool,
}

impl Readiness {
    pub(crate) fn new(connection: AgentConnection) -> Self {
        Self {
            connection,
            is_authenticated: false.into(),
            is_stopping: false.into(),
            has_ready_peer: false.into(),
        }
    }

    /// Waits until the cluster has accepted the agent's credentials.
    pub(crate) async fn authenticate(&self) -> Result<(), Error> {
        self.connection.authenticated().await?;
        self.is_authenticated.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn announce_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Why `/readyz` fails. Sandboxes can read this text, so the details are only in the log.
    pub(crate) fn why_not_ready(&self) -> Option<&'static str> {
        let cut_off = self
            .connection
            .problem()
            .map(|_| "the cluster is unavailable, or refuses the agent's credentials; see the log");
        self.why_not_serving().or(cut_off)
    }

    /// Why `/servingz` fails.
    pub(crate) fn why_not_serving(&self) -> Option<&'static str> {
        if self.is_stopping.load(Ordering::Relaxed) {
            Some("the agent is stopping")
        } else if !self.is_authenticated.load(Ordering::Relaxed) {
            Some("no replica serves this agent yet; see the log")
        } else if self.has_ready_peer.load(Ordering::Relaxed) {
            Some("this agent cannot reach the cluster, but another instance can")
        } else {
            None
        }
    }

    /// Follows the connection for the log, the metric and `/servingz`. Never returns.
    pub(crate) async fn watch(&self, peers: &[String], metrics: &Metrics) {
        let mut was_cut_off = false;
        let mut checks_with_peer = 0_u32;
        loop {
            sleep(CHECK_INTERVAL).await;

            let problem = self.connection.problem();
            match (&problem, was_cut_off) {
                (Some(cause), false) => {
                    tracing::warn!({ names::CAUSE } = cause, "cannot admit new sandboxes")
                }
                (None, true) => tracing::info!("connected to the cluster"),
                _ => {}
            }
            was_cut_off = problem.is_some();
            metrics.disconnected.set(was_cut_off.into());

            let has_peer =
                was_cut_off && timeout(PEERS_TIMEOUT, is_any_ready(peers)).await == Ok(true);
            checks_with_peer = if has_peer {
                checks_with_peer.saturating_add(1)
            } else {
                0
            };
            self.has_ready_peer
                .store(checks_with_peer >= PEER_CHECKS_MIN, Ordering::Relaxed);
        }
    }
}

/// Asks `/readyz` at every address of every peer.
async fn is_any_ready(peers: &[String]) -> bool {
    let mut probes = JoinSet::new();
    for peer in peers {
        for address in dns::lookup_authority(peer, dns::TIMEOUT)
            .await
            .into_iter()
            .flatten()
        {
            probes.spawn(is_ready(address));
        }
    }

    while let Some(probe) = probes.join_next().await {
        if matches!(probe, Ok(Some(true))) {
            return true;
        }
    }
    false
}

/// `None` if the instance does not answer.
async fn is_ready(address: SocketAddr) -> Option<bool> {
    let stream = TcpStream::connect(address).await.ok()?;
    let request = Request::get(format!("http://{address}/readyz"))
        .body(body::empty())
        .ok()?;
    let response = call_over(
        PlainConnection {
            stream,
            proxy: None,
        },
        request,
    )
    .await
    .ok()?;
    Some(response.status().is_success())
}
