//! The clients of a shared agent, which gets a sandbox's tokens by showing that sandbox's secret
//! together with its own login.
//!
//! [`streams`] keeps two streams, to different replicas, and each has all sandboxes. [`store`] holds
//! what they have sent. A [`subscription`] assembles a sandbox's bundle from that when it is read, so
//! a new token costs nothing for an idle sandbox. [`check_in`] sends the records of calls.

mod check_in;
mod store;
mod streams;
pub(crate) mod subscription;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use evermint_core::secret::Secret;
use evermint_proto::v1;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::store::Store;
use self::streams::Streams;
use self::subscription::{Assembled, RecentReports, Subscription, drop_bundles};
use crate::builder::Builder;
use crate::client::{Client, Source};
use crate::error::Error;
use crate::follow::report::ActiveEndpoint;
use crate::login::agent::{AgentLogin, ShownSecret};
use crate::login::changes::watch_login;
use crate::metrics::Metrics;

/// The agent counts as cut off after this long without a commit of a replica that has a leader. That
/// outlasts an election and a failover.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(15);

/// Creates a client for each sandbox whose secret it is given. They share two streams.
pub struct SharedClients(AgentConnection);

/// Reports calls, and knows whether the cluster can be reached. It works until its last clone, and
/// the last client of its [`SharedClients`], is dropped.
#[derive(Clone)]
pub struct AgentConnection {
    hub: Arc<Hub>,
    reports: mpsc::Sender<check_in::Waiting>,
    _tasks: Arc<JoinSet<()>>,
}

/// What the tasks and the clients of an agent share.
struct Hub {
    settings: Builder,
    login: Arc<AgentLogin>,
    store: RwLock<Store>,
    contact: watch::Sender<Contact>,
    recent_reports: Mutex<RecentReports>,
    assembled: mpsc::UnboundedSender<Assembled>,
    counters: Metrics,
}

#[derive(Debug, Default)]
struct Contact {
    /// The last commit of a replica that had a leader.
    last_success: Option<Instant>,
    /// `Ok` while there is a stream, or else why none opens; `None` at first.
    outcome: Option<Result<(), Error>>,
}

impl Hub {
    fn read(&self) -> RwLockReadGuard<'_, Store> {
        self.store.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Store> {
        self.store.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The agent's login, with a sandbox's secret or an empty one.
    fn login_with(&self, secret: Arc<Secret>) -> Arc<ShownSecret> {
        let agent = Arc::clone(&self.login);
        Arc::new(ShownSecret { secret, agent })
    }

    /// The replica that is furthest ahead, for calls with this secret.
    fn endpoint(&self, secret: Arc<Secret>) -> Option<ActiveEndpoint> {
        Some(ActiveEndpoint {
            channel: self.read().best_channel()?,
            source: Some(self.login_with(secret)),
            sandbox: String::new(),
            workspace: String::new(),
            bound: self.settings.timing.attempt,
        })
    }
}

impl SharedClients {
    /// Connects to the cluster. `settings` has the endpoints and the TLS settings. Its sandbox and
    /// token are ignored.
    ///
    /// # Errors
    /// As [`Builder::build`].
    pub fn new(settings: Builder, login: AgentLogin) -> Result<Self, Error> {
        let runtime = Handle::try_current().map_err(|e| Error::setting("runtime", e))?;
        let mut connections = settings.connections()?;
        let (assembled, to_drop) = mpsc::unbounded_channel();
        let hub = Arc::new(Hub {
            assembled,
            settings,
            login: Arc::new(login),
            store: RwLock::default(),
            contact: watch::Sender::default(),
            recent_reports: Mutex::default(),
            counters: Metrics::default(),
        });

        connections.source = Some(hub.login_with(Arc::new(Secret::from(""))));
        let login_changes = watch_login(&runtime, connections.source.clone());
        let mut tasks = JoinSet::new();
        let lookups = hub
            .settings
            .look_up(&connections.urls, &hub.counters, &mut tasks);
        tasks.spawn(Streams::new(Arc::clone(&hub), connections, lookups, login_changes).run());
        tasks.spawn(drop_bundles(to_drop));
        let reports = check_in::start(Arc::clone(&hub), &mut tasks);

        Ok(Self(AgentConnection {
            hub,
            reports,
            _tasks: Arc::new(tasks),
        }))
    }

    /// Starts to follow the sandbox of this secret. The client ends for good when the cluster refuses
    /// the secret or the agent.
    ///
    /// # Errors
    /// [`Error::Refused`] while the replicas refuse the agent's login.
    pub fn follow(&self, secret: Secret) -> Result<Client, Error> {
        if let Some(Err(refused @ Error::Refused(_))) = &self.0.hub.contact.borrow().outcome {
            return Err(refused.clone());
        }
        let (subscription, progress) = Subscription::start(self.0.clone(), secret);
        let source = Source::Shared(Arc::new(subscription));
        Ok(Client::new(source, progress, JoinSet::new()))
    }

    /// The agent's own connection to the cluster.
    ///
    /// # Errors
    /// None at present.
    pub fn connect(&self) -> Result<AgentConnection, Error> {
        Ok(self.0.clone())
    }

    /// As [`AgentConnection::authenticated`].
    ///
    /// # Errors
    /// [`Error::Refused`] if the replicas refuse the login.
    pub async fn check_login(&self) -> Result<(), Error> {
        self.0.authenticated().await
    }

    /// The longest [staleness](crate::Snapshot::staleness) of any sandbox.
    pub fn staleness(&self) -> Duration {
        let hub = &self.0.hub;
        hub.read().longest_staleness(hub.settings.clock.read().boot)
    }
}

impl AgentConnection {
    /// Waits until a replica has accepted or refused the agent's credentials, without a time limit.
    ///
    /// # Errors
    /// [`Error::Refused`] if the replicas refuse them.
    pub async fn authenticated(&self) -> Result<(), Error> {
        let mut contact = self.hub.contact.subscribe();
        loop {
            if let Some(outcome @ (Ok(()) | Err(Error::Refused(_)))) =
                &contact.borrow_and_update().outcome
            {
                return outcome.clone();
            }
            contact.changed().await.map_err(|_| Error::Closed)?;
        }
    }

    /// Why the agent cannot admit new sandboxes; `None` if it can.
    pub fn problem(&self) -> Option<String> {
        let contact = self.hub.contact.borrow();
        let is_recent = contact
            .last_success
            .is_some_and(|at| at.elapsed() < CONTACT_TIMEOUT);
        match &contact.outcome {
            Some(Err(Error::Refused(refusal))) => Some(refusal.message.clone()),
            _ if is_recent => None,
            Some(Ok(())) => Some("the replicas that answer have no leader".to_owned()),
            Some(Err(error)) => Some(error.to_string()),
            None => Some("no replica has answered yet".to_owned()),
        }
    }

    /// Adds calls to the record of the sandbox with this [key](crate::Snapshot::report_key), even
    /// if it was deleted. A report may be repeated.
    ///
    /// # Errors
    /// [`Error::Unanswered`], or [`Error::Refused`].
    pub async fn report_calls(
        &self,
        report_key: &str,
        report: v1::CallReport,
    ) -> Result<(), Error> {
        let report = v1::SandboxReport {
            report_key: report_key.to_owned(),
            report: Some(report),
        };
        check_in::send(&self.reports, report).await
    }
}

impl fmt::Debug for SharedClients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for AgentConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.hub.settings.fmt(f)
    }
}
