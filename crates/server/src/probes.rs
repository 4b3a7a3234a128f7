//! The admin listener: probes for orchestrators and load balancers, metrics, and the console for
//! people.
//!
//! - `/livez` succeeds as long as the process runs.
//! - `/readyz` succeeds if the replica should get requests for tokens.
//! - `/healthz` also requires that the replica has a leader and accepts writes.
//!
//! The listener has no TLS. Probes and metrics need no authentication, and contain no secrets.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use evermint_console::TlsFiles;
use evermint_core::port::{LeaderContact, StateView as _};
use evermint_process::exit::advised;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::monitor::Monitor;
pub use crate::telemetry::metrics::reference;

/// The replica, as soon as it has started.
type ObservedSlot = Arc<OnceLock<Arc<Monitor>>>;

/// The running listener. Dropping it closes all its connections, which would otherwise keep the
/// replica's parts alive.
pub(crate) struct Admin {
    address: SocketAddr,
    replica: ObservedSlot,
    console: evermint_console::ReplicaSlot,
    closed: CancellationToken,
    _open: DropGuard,
}

impl Admin {
    /// Serves probes from now on. A replica can take long to start, and must not be restarted
    /// meanwhile.
    ///
    /// # Errors
    /// If the address of the listener is unknown.
    pub(crate) fn start(listener: TcpListener) -> Result<Self> {
        let address = listener.local_addr().context("the admin address")?;
        let replica = ObservedSlot::default();
        let console = evermint_console::ReplicaSlot::default();
        let closed = CancellationToken::new();
        let router = Router::new()
            .route("/livez", get(|| async { "ok\n" }))
            .route("/readyz", get(ready))
            .route("/healthz", get(healthy))
            .route("/metrics", get(metrics))
            .with_state(Arc::clone(&replica))
            .merge(evermint_console::router(
                Arc::clone(&console),
                closed.clone(),
            ));
        let service = router.into_make_service_with_connect_info::<SocketAddr>();
        let server = axum::serve(listener, service);
        let server = server.with_graceful_shutdown(closed.clone().cancelled_owned());
        tokio::spawn(async move {
            if let Err(error) = server.await {
                tracing::error!(%error, "the admin listener stopped");
            }
        });
        Ok(Self {
            address,
            replica,
            console,
            closed: closed.clone(),
            _open: closed.drop_guard(),
        })
    }

    /// Also serves the console with TLS, for browsers on other hosts.
    ///
    /// # Errors
    /// If the address is in use, or the certificate is invalid.
    pub(crate) async fn open_console(&self, address: SocketAddr, files: TlsFiles) -> Result<()> {
        let listener = TcpListener::bind(address).await.map_err(|error| {
            advised(
                format!("cannot listen for browsers at {address}: {error}"),
                "another address with --console-listen, or stop what listens there",
            )
        })?;
        let address = listener.local_addr().context("the console's address")?;
        let (replica, closed) = (Arc::clone(&self.console), self.closed.clone());
        evermint_console::serve_tls(listener, files, replica, closed)
            .context("cannot use the certificate of the console")?;
        tracing::info!(%address, "serving the console with TLS");
        Ok(())
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Makes the readiness probe fail from now on.
    pub(crate) fn announce_stop(&self) {
        if let Some(replica) = self.replica.get() {
            replica.stop.cancel();
        }
    }

    /// Gives the probes, the metrics and the console access to the replica, once it has started.
    pub(crate) fn observe(&self, replica: Arc<Monitor>, console: evermint_console::Replica) {
        let is_first = self.replica.set(replica).is_ok() && self.console.set(console).is_ok();
        debug_assert!(is_first, "a replica starts once");
    }
}

type ObservedReplica = State<ObservedSlot>;

async fn ready(State(replica): ObservedReplica) -> Response {
    answer(replica.get().map(|r| r.serves()))
}

async fn healthy(State(replica): ObservedReplica) -> Response {
    answer(replica.get().map(|r| r.serves().and_then(|()| r.writes())))
}

/// The response to a probe. `result` is `None` while the replica starts.
fn answer(result: Option<Result<(), String>>) -> Response {
    match result.unwrap_or_else(|| Err("starting".to_owned())) {
        Ok(()) => "ok\n".into_response(),
        Err(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem + "\n").into_response(),
    }
}

async fn metrics(State(replica): ObservedReplica) -> Response {
    // Rendering scans all credentials, so it runs on a thread that may block.
    let text = tokio::task::spawn_blocking(move || replica.get().map(|r| r.metrics()));
    match text.await {
        Ok(Some(text)) => (
            [(header::CONTENT_TYPE, evermint_metrics::CONTENT_TYPE)],
            text,
        )
            .into_response(),
        Ok(None) => answer(None),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

impl Monitor {
    /// Whether the replica should get requests for tokens. The health service of the API gives the
    /// same answer.
    pub(crate) fn serves(&self) -> Result<(), String> {
        if self.stop.is_cancelled() {
            return Err("stopping".to_owned());
        }
        if self.node.state().meta.settings.is_none() {
            return Err("the cluster has not started yet".to_owned());
        }
        if let Some(problem) = self.node.impairment()
            && !self.node.wants_traffic()
        {
            return Err(format!("this replica makes no progress: {problem}"));
        }

        let is_expired = |(name, left)| name == "api" && left < 0;
        if self
            .samples()
            .certificates
            .remaining(self.node.wall())
            .any(is_expired)
        {
            return Err("the certificate of the API has expired".to_owned());
        }

        let max_staleness = self.settings.max_staleness.get();
        match self.node.staleness() {
            None => Err("no contact with a leader yet".to_owned()),
            Some(staleness) if staleness > max_staleness => Err(format!(
                "no contact with a leader for {} s; max_staleness is {} s",
                staleness.as_secs(),
                max_staleness.as_secs()
            )),
            Some(_) if !self.node.wants_traffic() => {
                Err("waiting for the voters to change; do not stop another replica yet".to_owned())
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether the cluster accepts writes, as far as this replica knows.
    fn writes(&self) -> Result<(), String> {
        if let Some(problem) = self
            .node
            .impairment()
            .filter(|problem| problem.is_failure())
        {
            return Err(format!(
                "this replica serves tokens, but makes no progress: {problem}"
            ));
        }

        let raft = self.raft.borrow();
        match (raft.leader, raft.tolerated_failures) {
            (Some(_), Some(_)) if self.node.leader_contact() == LeaderContact::Lost => {
                Err("this replica is cut off from the leader".to_owned())
            }
            (Some(_), Some(_)) => Ok(()),
            (None, _) => Err("there is no leader: tokens are served, but not renewed".to_owned()),
            (Some(_), None) => {
                Err("the voters have no majority: tokens are not renewed".to_owned())
            }
        }
    }
}
