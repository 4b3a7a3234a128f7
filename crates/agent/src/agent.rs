//! Starts and stops the agent.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use evermint_client::{Client, LoginRequired};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::config::Config;
use crate::error::Error;
use crate::local::LocalEndpoints;
use crate::proxy::ca::Ca;
use crate::proxy::destination::Destinations;
use crate::router::attempts::WorkingAttempts;
use crate::server::{AgentServer, ConnectionKind};
use crate::state::AgentState;
use crate::tasks::Tasks;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::names;
use crate::telemetry::recorder::Recording;
use crate::upstream::UpstreamClient;
use crate::upstream::rejected_token::RejectedTokens;

/// A running agent. Stop it with [`Agent::shutdown`]; otherwise it ends with its runtime.
pub struct Agent {
    pub(crate) server: AgentServer,
    address: SocketAddr,
    local_address: SocketAddr,
    recording: Option<Recording>,
}

impl Agent {
    /// Creates or loads the local CA, opens the listeners, and serves the credentials of `client`. The agent enforces
    /// rules, so build the client with [`enforces_rules`](evermint_client::Builder::enforces_rules).
    ///
    /// # Errors
    /// [`Error::Setting`], [`Error::State`] or [`Error::Listen`].
    pub async fn start(config: Config, client: Client) -> Result<Self, Error> {
        config.check()?;
        let authorities = match config.authorities.is_empty() {
            true => Vec::new(),
            false => evermint_files::certificates(&config.authorities)
                .map_err(|e| Error::setting("authorities", e.to_string()))?,
        };
        let (front, address) = listen(config.listen).await?;
        let (inside, local_address) = listen(config.local_listen).await?;
        let proxies = Arc::new(config.proxies);
        let own = [address, local_address];
        let destinations = Destinations::new(&config.allow_local, &own, Arc::clone(&proxies));
        let destinations = destinations.map_err(|entry| {
            Error::setting(
                "allow_local",
                format!("{entry} is not in the form HOST:PORT"),
            )
        })?;
        let metrics = Metrics::default();
        let state = Arc::new(AgentState {
            client,
            upstream: UpstreamClient::new(config.limits.connect, proxies, &authorities),
            ca: Arc::new(Ca::open(&config.state_dir, &authorities)?),
            limits: config.limits,
            unbound: config.unbound,
            echoed_tokens: config.echoed_tokens,
            destinations,
            rejected_tokens: RejectedTokens::new(config.limits.rotation, metrics.reported.clone()),
            working_attempts: WorkingAttempts::default(),
            tasks: Tasks::default(),
            metrics,
            recorder: config.record_calls.then(Arc::default),
            spans: config.spans,
        });
        let recording = state.recorder.clone().map(|recorder| {
            let unlogged = state.metrics.unlogged.clone();
            Recording::start(recorder, state.client.clone(), config.call_log, unlogged)
        });
        let local = Arc::new(LocalEndpoints::new(config.metadata, config.metrics));
        let server = AgentServer::new(state, local);
        let kind = if address.ip().is_loopback() {
            ConnectionKind::Proxy
        } else {
            ConnectionKind::ProxyOnNetwork
        };
        server.listen(front, kind);
        server.listen(inside, ConnectionKind::Local);
        tracing::info!({ names::LISTEN } = %address, "agent is listening");
        Ok(Self {
            server,
            address,
            local_address,
            recording,
        })
    }

    /// The address for inference calls and proxy requests.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of health, metrics and the metadata endpoints.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// The CA certificates that the system does not trust: the local CA's and the configured ones, in PEM.
    pub fn certificate_file(&self) -> PathBuf {
        self.server.state.ca.certificate_file()
    }

    /// All trusted CA certificates, in PEM.
    pub fn bundle_file(&self) -> PathBuf {
        self.server.state.ca.bundle_file()
    }

    /// Waits for the sandbox's first bundle.
    ///
    /// # Errors
    /// [`Error::NotReady`] after `bound`.
    pub async fn ready(&self, bound: Duration) -> Result<(), Error> {
        let client = &self.server.state.client;
        let mut cause = "no gateway answers".to_owned();
        let waiting = async {
            // A refusal may be temporary: a sandbox may start before it is registered.
            while let Err(error) = client.wait_ready().await {
                cause = error.to_string();
                if error == evermint_client::Error::Closed {
                    std::future::pending::<()>().await;
                }
            }
        };
        let waited = timeout(bound, waiting).await;
        waited.map_err(|_| Error::NotReady {
            waited: bound,
            cause,
        })
    }

    /// The attached connectors at which the sandbox's user has to log in.
    pub fn logins_required(&self) -> Vec<LoginRequired> {
        let snapshot = self.server.state.client.snapshot();
        snapshot.logins_required().to_vec()
    }

    /// Accepts no new requests and waits up to `grace` for the running ones. Returns whether all of
    /// them ended in time.
    pub async fn shutdown(self, grace: Duration) -> bool {
        let drained = self.server.shutdown(grace).await;
        if let Some(recording) = self.recording {
            recording.finish().await;
        }
        drained
    }
}

impl std::fmt::Debug for Agent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agent")
            .field("address", &self.address)
            .field("local_address", &self.local_address)
            .finish_non_exhaustive()
    }
}

async fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |source| Error::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}
