//! The sandboxes that a shared agent currently serves.
//!
//! The agent learns of a sandbox from the first request with its secret. It then starts a task that
//! *follows* the sandbox: it subscribes with the secret, and sleeps while the tokens change. The task
//! stops when the sandbox loses its access or becomes idle.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_client::{Client, Error as ClientError, SharedClients};
use evermint_core::cluster_ca::sha256;
use evermint_core::secret::Secret;
use evermint_metrics::Counted;
use evermint_runtime::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::readiness::Readiness;
use super::secret;
use crate::error_response::ErrorResponse;
use crate::quota::Quota;
use crate::state::{AgentState, Common};
use crate::telemetry::names;

/// Maximum number of secrets that the cluster is asked about at a time. Others wait.
const CHECKS_MAX: usize = 128;
/// How long a request waits for the cluster's answer about its secret.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// A sandbox is dropped after one such period without a request or a connection.
const IDLE_PERIOD: Duration = Duration::from_secs(900);
/// How long the agent keeps trying to report the last calls of a sandbox that it no longer follows.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(300);
/// The same when the agent stops. That is enough to switch away from a replica that hangs.
const SHUTDOWN_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The digest of a secret, so that the time of a lookup reveals nothing.
type Key = [u8; 32];
/// The result of checking a secret; `None` until the cluster has answered.
type Outcome = Option<Result<Arc<AgentState>, ErrorResponse>>;

pub(crate) struct Sandboxes {
    common: Arc<Common>,
    /// Creates the client that follows a sandbox.
    clients: SharedClients,
    /// The name or id of the only sandbox that is served.
    only: Option<String>,
    /// The secrets that are accepted or being checked. A refused secret is not remembered.
    known: Mutex<HashMap<Key, Entry>>,
    /// Enforces `CHECKS_MAX`.
    checks: Arc<Semaphore>,
    pub(crate) readiness: Readiness,
    followers: TaskTracker,
    stop: CancellationToken,
}

struct Entry {
    outcome: watch::Receiver<Outcome>,
    /// Whether it had a request in the current `IDLE_PERIOD`.
    is_used: bool,
}

impl Sandboxes {
    pub(crate) fn new(
        common: Arc<Common>,
        clients: SharedClients,
        only: Option<String>,
        readiness: Readiness,
    ) -> Self {
        Self {
            common,
            clients,
            only,
            known: Mutex::default(),
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            readiness,
            followers: TaskTracker::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Keeps the readiness current until the agent stops.
    pub(crate) async fn watch_readiness(self: Arc<Self>, peers: Vec<String>) {
        self.stop
            .run_until_cancelled(self.readiness.watch(&peers, &self.common.metrics))
            .await;
    }

    /// Updates the metric by which an operator sees an outage before calls fail.
    pub(crate) fn measure_staleness(&self) {
        let longest = self.clients.staleness();
        self.common
            .metrics
            .staleness
            .set(longest.as_secs().try_into().unwrap_or(i64::MAX));
    }

    /// The state of the sandbox with this secret. Waits for the cluster's check if the secret is
    /// new.
    pub(crate) async fn get(
        self: &Arc<Self>,
        secret: Secret,
    ) -> Result<Arc<AgentState>, ErrorResponse> {
        let key = sha256(secret.expose());
        let known = lock(&self.known).get_mut(&key).map(|entry| {
            entry.is_used = true;
            entry.outcome.clone()
        });
        let mut outcome = match known {
            Some(outcome) => outcome,
            None => Box::pin(self.add(key, secret)).await,
        };
        let outcome = outcome
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|outcome| outcome.clone());
        outcome.unwrap_or_else(|| Err(unchecked("the agent is stopping")))
    }

    /// Stops following all sandboxes, and waits until their last calls are reported.
    pub(crate) async fn finish(&self) {
        self.stop.cancel();
        self.followers.close();
        self.followers.wait().await;
    }

    /// Starts the task for a new secret, unless a concurrent request has done so.
    async fn add(self: &Arc<Self>, key: Key, secret: Secret) -> watch::Receiver<Outcome> {
        let turn = Arc::clone(&self.checks)
            .acquire_owned()
            .await
            .expect("it is never closed");
        let start = || {
            let (sender, outcome) = watch::channel(None);
            self.followers
                .spawn(Arc::clone(self).follow(key, secret, turn, sender));
            Entry {
                outcome,
                is_used: false,
            }
        };
        lock(&self.known)
            .entry(key)
            .or_insert_with(start)
            .outcome
            .clone()
    }

    /// The task of one sandbox: checks its secret, publishes the result in `outcome`, waits until
    /// the sandbox is no longer served, and reports its last calls. `turn` is its permit for the
    /// check.
    async fn follow(
        self: Arc<Self>,
        key: Key,
        secret: Secret,
        turn: OwnedSemaphorePermit,
        outcome: watch::Sender<Outcome>,
    ) {
        let checked = self
            .stop
            .run_until_cancelled(Box::pin(self.check(secret)))
            .await;
        drop(turn);
        let client = match checked {
            Some(Ok(client)) => client,
            refused => {
                lock(&self.known).remove(&key);
                outcome.send_replace(refused.and_then(Result::err).map(Err));
                return;
            }
        };
        let counted = Counted::new(&self.common.metrics.sandboxes);
        let (name, quota) = (
            client.snapshot().sandbox_name().to_owned(),
            Quota::default(),
        );
        let (state, recording) = self.common.sandbox(client.clone(), Some(quota.clone()));
        outcome.send_replace(Some(Ok(Arc::clone(&state))));

        // When the sandbox loses its access, its open tunnels are closed.
        tokio::select! {
            cause = client.ended() => {
                tracing::info!({ names::SANDBOX } = name, "the sandbox no longer has access: {cause}");
                lock(&self.known).remove(&key);
                state.tasks.abort();
            }
            () = self.remove_when_idle(key, &quota) => {}
            () = self.stop.cancelled() => {}
        }
        drop(counted);

        if let Some(recording) = recording {
            let deadline = async {
                self.stop
                    .run_until_cancelled(sleep(LAST_REPORT_TIMEOUT))
                    .await;
                sleep(SHUTDOWN_REPORT_TIMEOUT).await;
            };
            Box::pin(recording.finish_before(deadline)).await;
        }
    }

    /// Presents a secret to the cluster, and waits for the sandbox's first tokens.
    async fn check(&self, secret: Secret) -> Result<Client, ErrorResponse> {
        let client = self.clients.follow(secret).map_err(unchecked)?;
        let snapshot = match timeout(CHECK_TIMEOUT, client.wait_ready()).await {
            Ok(Ok(snapshot)) => snapshot,
            Ok(Err(ClientError::Refused(why))) if why.is_unauthenticated() => {
                return Err(secret::refused(&why.message));
            }
            Ok(Err(error)) => return Err(unchecked(error)),
            Err(_) => return Err(unchecked("no replica answers; see the agent's log")),
        };
        let names = [snapshot.sandbox(), snapshot.sandbox_name()];
        if self
            .only
            .as_deref()
            .is_some_and(|only| !names.contains(&only))
        {
            return Err(secret::refused("this agent serves another sandbox"));
        }
        Ok(client)
    }

    async fn remove_when_idle(&self, key: Key, quota: &Quota) {
        loop {
            sleep(IDLE_PERIOD).await;
            let mut known = lock(&self.known);
            let was_used = known
                .get_mut(&key)
                .is_some_and(|entry| std::mem::take(&mut entry.is_used));
            if !was_used && quota.is_unused() {
                known.remove(&key);
                return;
            }
        }
    }
}

/// The temporary error for a secret that could not be checked. It is also logged, because only an
/// operator can correct the cause.
fn unchecked(cause: impl std::fmt::Display) -> ErrorResponse {
    let text = format!("the agent cannot check the sandbox's secret: {cause}");
    tracing::warn!("{text}");
    ErrorResponse::temporary("secret-unchecked", text)
}
