//! What the agent keeps for each sandbox that it serves (`AgentState`), and what all sandboxes
//! share (`Common`).
//!
//! `AgentState` dereferences to `Common`, so request handlers reach both through one value.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use evermint_client::{AgentConnection, Call, Client};
use evermint_core::suggestion::Target;
use evermint_environment::ProgramSettings;
use opentelemetry_sdk::trace::SpanData;
use tokio::sync::mpsc;

use crate::config::{Config, EchoedTokens};
use crate::error::Error;
use crate::proxy::ca::Ca;
use crate::proxy::destination::{Destinations, Inner};
use crate::proxy::github_owners::Owners;
use crate::proxy::hints::Hints;
use crate::proxy::mcp_stream::EventStreams;
use crate::quota::Quota;
use crate::router::working_attempts::WorkingAttempts;
use crate::tasks::Tasks;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::recorder::{Recorder, Recording};
use crate::upstream::rejected_token::RejectedTokens;
use crate::upstream::working_key::Probes;
use crate::upstream::{Connectors, UpstreamClient, UpstreamLimits};

/// What is the same for all sandboxes.
pub(crate) struct Common {
    /// Opens the TCP and TLS connections to APIs.
    connectors: Connectors,
    /// Signs the certificates with which the agent terminates TLS.
    pub(crate) ca: Arc<Ca>,
    pub(crate) limits: UpstreamLimits,
    pub(crate) echoed_tokens: EchoedTokens,
    /// Decides which other hosts programs may reach.
    pub(crate) destinations: Destinations,
    pub(crate) all_tasks: Tasks,
    pub(crate) metrics: Metrics,
    /// Takes the spans of calls.
    pub(crate) spans: Option<mpsc::Sender<SpanData>>,
    /// An agent for many sandboxes has this connection to the cluster in its own name.
    pub(crate) connection: Option<AgentConnection>,
    record_calls: bool,
    call_logs: Vec<mpsc::Sender<Vec<Call>>>,
    pub(crate) target: Target,
}

/// The state of one sandbox.
pub(crate) struct AgentState {
    common: Arc<Common>,
    /// Keeps the sandbox's tokens and routes current.
    pub(crate) client: Client,
    /// The connection pools to APIs. Each sandbox has its own, so that its streams take no room
    /// from another.
    upstream: OnceLock<Box<UpstreamClient>>,
    /// The tokens that APIs have refused and that were reported to the cluster.
    pub(crate) rejected_tokens: RejectedTokens,
    /// The recent checks of whether a successful read needed its key.
    pub(crate) probes: Probes,
    /// The changes and fallback URLs with which calls to models have succeeded.
    pub(crate) working_attempts: WorkingAttempts,
    /// The warnings that were logged and the hosts that were blocked.
    pub(crate) hints: Hints,
    /// What follows from the program's environment. It is unknown unless the agent has started the
    /// program.
    pub(crate) program: OnceLock<ProgramSettings>,
    /// Whether the program may send its default credentials to Cloud Storage without a provider for it.
    pub(crate) reads_public_storage: AtomicBool,
    /// The open event streams of MCP's HTTP+SSE transport.
    pub(crate) event_streams: EventStreams,
    /// The account that each installation of a GitHub App belongs to.
    pub(crate) github_owners: Owners,
    /// The sandbox's tunnels and other tasks, which can be aborted together.
    pub(crate) tasks: Tasks,
    /// Its share of an agent that serves others too.
    pub(crate) quota: Option<Quota>,
    /// Takes the records of calls.
    pub(crate) recorder: Option<Arc<Recorder>>,
}

impl Common {
    /// `own` are the agent's listeners.
    pub(crate) fn new(config: &Config, own: &[SocketAddr], inner: Inner) -> Result<Self, Error> {
        let authorities = config.upstream_authorities()?;
        let ca_file = config.authorities_file.as_deref();
        let tls = crate::upstream::trust::client_config(&authorities, ca_file);
        let proxies = Arc::new(config.proxies.clone());
        Ok(Self {
            destinations: Destinations::new(config, own, inner)?,
            connectors: Connectors::new(config.limits.connect, proxies, tls),
            ca: Arc::new(Ca::open(
                &config.state_dir,
                config.ca_file.as_deref(),
                &authorities,
            )?),
            limits: config.limits,
            echoed_tokens: config.echoed_tokens,
            all_tasks: Tasks::default(),
            metrics: Metrics::default(),
            spans: config.spans.clone(),
            connection: None,
            record_calls: config.record_calls,
            call_logs: config.call_logs.clone(),
            target: config.target.clone(),
        })
    }

    /// Creates the state for the sandbox of `client`, and starts the task that reports its calls if
    /// they are recorded.
    pub(crate) fn sandbox(
        self: &Arc<Self>,
        client: Client,
        quota: Option<Quota>,
    ) -> (Arc<AgentState>, Option<Recording>) {
        let recorder = self.record_calls.then(Arc::default);
        let recording = recorder.clone().map(|recorder| {
            Recording::start(
                recorder,
                client.clone(),
                self.call_logs.clone(),
                self.connection.clone(),
                &self.metrics,
            )
        });
        let state = AgentState {
            common: Arc::clone(self),
            client,
            upstream: OnceLock::new(),
            rejected_tokens: RejectedTokens::new(
                self.limits.rotation,
                self.metrics.reported.clone(),
                self.target.clone(),
            ),
            probes: Probes::default(),
            working_attempts: WorkingAttempts::default(),
            hints: Hints::default(),
            program: OnceLock::new(),
            reads_public_storage: AtomicBool::new(false),
            event_streams: EventStreams::default(),
            github_owners: Owners::default(),
            tasks: self.all_tasks.part(),
            quota,
            recorder,
        };
        (Arc::new(state), recording)
    }
}

impl AgentState {
    /// The connection pools, which are created at the first call to an API.
    pub(crate) fn upstream(&self) -> &UpstreamClient {
        self.upstream
            .get_or_init(|| Box::new(self.connectors.client()))
    }
}

impl Deref for AgentState {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}
