//! The background task that requests bundles and publishes snapshots.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::port::Clock;
use evermint_core::time::{MonoMs, millis};
use evermint_proto::v1;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Streaming};

use crate::bundle::cache::{Arrival, CacheChange, NewestBundle, ReceivedUpdate, RejectedUpdate};
use crate::bundle::content::Enforcement;
use crate::bundle::snapshot::Snapshot;
use crate::follow::connections;
use crate::follow::connections::Connections;
use crate::follow::endpoints::{EndpointAddress, Endpoints, Selection};
use crate::follow::failure::{CallFailure, CallFailureKind};
use crate::follow::lookup::Addresses;
use crate::follow::report::ActiveEndpoint;
use crate::follow::scheduler::{Scheduler, SchedulerStep};
use crate::login::sandbox_token::CurrentToken;
use crate::names;
use crate::placeholder::Placeholders;
use crate::state::{ClientState, ReaderNotifications};

/// Connects the state machines of this crate with network and clock.
pub(crate) struct Driver {
    pub(crate) sandbox: String,
    pub(crate) workspace: String,
    pub(crate) enforcement: Enforcement,
    /// The token, if it is replaced after its expiry, which then ends nothing.
    pub(crate) replaceable: Option<Arc<CurrentToken>>,
    pub(crate) max_staleness: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cache: NewestBundle,
    pub(crate) placeholders: Arc<Placeholders>,
    pub(crate) endpoints: Endpoints,
    pub(crate) scheduler: Scheduler,
    pub(crate) connections: Connections,
    pub(crate) addresses: watch::Receiver<Addresses>,
    pub(crate) addresses_wanted: Arc<Notify>,
    pub(crate) state: Arc<ClientState>,
    pub(crate) progress: watch::Sender<ReaderNotifications>,
    pub(crate) since: Instant,
    /// When to try the preferred endpoint again while another one serves.
    pub(crate) next_failback: Instant,
    /// The endpoint that sent the last update; `None` before the first update and during an outage.
    pub(crate) active_endpoint: Option<EndpointAddress>,
    /// The current outage was logged.
    pub(crate) reported: bool,
    /// A refusal of the login since the last update. It ends the access unless another endpoint serves.
    pub(crate) refused_login: Option<String>,
}

impl Driver {
    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        self.resolved();
        loop {
            if self.addresses.has_changed().unwrap_or(false) {
                self.resolved();
            }
            self.fail_back().await;
            match (
                self.endpoints.pick(self.now()),
                self.scheduler.step(self.now()),
            ) {
                (Selection::NoAddress, _) => self.wait_for_address().await,
                (Selection::Wait(delay), _) => self.wait_for_backoff(delay).await,
                (Selection::Use(_), SchedulerStep::Pause(delay)) => sleep(delay).await,
                (Selection::Use(target), SchedulerStep::Call) => self.call(target).await,
                (Selection::Use(target), SchedulerStep::Watch) => self.watch(target).await,
            }
        }
    }

    /// Returns to the preferred endpoint if it answers. Returns whether it did.
    async fn fail_back(&mut self) -> bool {
        if Instant::now() < self.next_failback {
            return false;
        }
        self.next_failback = Instant::now() + self.connections.timing.failback;
        let Some(target) = self.endpoints.better(self.now()) else {
            return false;
        };
        match self.ask(target).await {
            Ok(()) => {
                self.state.counters.calls_answered.inc();
                self.state.counters.failbacks.inc();
                self.endpoints.succeeded(target);
                true
            }
            Err(failure) => {
                self.state.counters.calls_failed.inc();
                tracing::debug!(
                                { names::ENDPOINT } = self.name(target),
                                { names::CAUSE } = %failure.kind,
                "preferred endpoint is still not available"
                            );
                let now = self.now();
                self.endpoints.failed(target, now, None, failure.pushback);
                false
            }
        }
    }

    /// Requests the bundle once and stores the response.
    async fn ask(&mut self, target: EndpointAddress) -> Result<(), CallFailure> {
        let request = v1::GetBundleRequest {
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            min_generation: self.cache.newest_generation().0,
            ..v1::GetBundleRequest::default()
        };
        let (sent, answer) = self.connections.call(target, request).await?;
        let update = ReceivedUpdate::answer(answer, self.enforcement);
        let update = update.ok_or_else(|| CallFailure::transient(RejectedUpdate::NoBundle))?;
        self.update(target, update, Some(sent))
    }

    async fn call(&mut self, target: EndpointAddress) {
        match self.ask(target).await {
            Ok(()) => {
                self.state.counters.calls_answered.inc();
                self.endpoints.succeeded(target);
                let polled = self.scheduler.is_polling();
                self.scheduler.answered(self.now());
                if self.scheduler.is_polling() && !polled {
                    self.state.counters.fallbacks_to_polling.inc();
                    tracing::warn!("a proxy cuts streams; polling instead for a while");
                }
            }
            Err(failure) => {
                self.state.counters.calls_failed.inc();
                self.scheduler.unanswered();
                self.leave(target, failure);
            }
        }
    }

    async fn watch(&mut self, target: EndpointAddress) {
        let request = v1::WatchBundleRequest {
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            min_generation: self.cache.newest_generation().0,
            known_revision: self.cache.revision().to_owned(),
        };
        let begun = self.connections.watch(target, request).await;
        let began = Instant::now();
        let failure = match begun {
            Ok((sent, first, stream)) => {
                let update = ReceivedUpdate::message(first, self.enforcement);
                match self.update(target, update, Some(sent)) {
                    Ok(()) => match self.follow(target, stream).await {
                        Some(failure) => failure,
                        None => return self.scheduler.ended(began.elapsed()),
                    },
                    Err(failure) => failure,
                }
            }
            Err(failure) => failure,
        };
        let lived = began.elapsed();
        let suspicious = match failure.kind {
            CallFailureKind::Cut(_) | CallFailureKind::Silent(_) => {
                self.state.counters.streams_cut.inc();
                self.scheduler.cut(lived)
            }
            CallFailureKind::Transient(_)
            | CallFailureKind::Refused(_)
            | CallFailureKind::SandboxNotFound(_) => {
                self.scheduler.ended(lived);
                false
            }
        };
        if suspicious && matches!(failure.kind, CallFailureKind::Cut(_)) {
            // Either the stream or the endpoint failed: the next call to the endpoint shows which.
            tracing::debug!(
                        { names::ENDPOINT } = self.name(target),
                        { names::CAUSE } = %failure.kind,
            "stream ended early"
                    );
        } else {
            self.leave(target, failure);
        }
    }

    /// Reads a stream until it fails. Returns `None` if it ended because its token expired or
    /// because the preferred endpoint serves again.
    async fn follow(
        &mut self,
        target: EndpointAddress,
        mut stream: Streaming<v1::WatchBundleResponse>,
    ) -> Option<CallFailure> {
        self.state.counters.streams_begun.inc();
        self.endpoints.serves(target);
        let silence = self.connections.timing.silence;
        let mut arrival = Instant::now();
        loop {
            let left = silence.saturating_sub(arrival.elapsed());
            let message = tokio::select! {
                message = connections::next(&mut stream, left) => message,
                () = sleep_until(self.next_failback) => {
                    if self.fail_back().await {
                        return None;
                    }
                    continue;
                }
            };
            let message = match message {
                Ok(message) => message,
                Err(failure) if matches!(failure.kind, CallFailureKind::Silent(_)) => {
                    return Some(CallFailure::silent(silence));
                }
                // The next stream is opened with the current token.
                Err(failure) if failure.kind.is_end_of_token() => return None,
                Err(failure) => return Some(failure),
            };
            arrival = Instant::now();
            let update = ReceivedUpdate::message(message, self.enforcement);
            if let Err(failure) = self.update(target, update, None) {
                return Some(failure);
            }
            self.endpoints.succeeded(target);
        }
    }

    /// Stores and publishes an update. `sent` is the time of the request if this is its response.
    fn update(
        &mut self,
        target: EndpointAddress,
        update: ReceivedUpdate,
        sent: Option<MonoMs>,
    ) -> Result<(), CallFailure> {
        let received = self.clock.read().boot;
        let arrival = match sent {
            Some(sent) => Arrival::Answer { sent, received },
            None => Arrival::Message { received },
        };
        if update.content.is_none() {
            self.state.counters.heartbeats.inc();
        }
        let change = self.cache.update(update, arrival).map_err(|rejected| {
            if let RejectedUpdate::Older(_) = rejected {
                self.state.counters.older_refused.inc();
            }
            CallFailure::transient(rejected)
        })?;
        self.refused_login = None;
        if self.active_endpoint != Some(target) {
            if self.active_endpoint.is_some() {
                self.state.counters.failovers.inc();
            }
            tracing::info!(
                { names::ENDPOINT } = self.name(target),
                "connected to endpoint"
            );
            self.active_endpoint = Some(target);
            self.reported = false;
            let channel = self.connections.channel(target)?;
            self.state
                .active_endpoint
                .store(Some(Arc::new(ActiveEndpoint {
                    channel,
                    source: self.connections.source.clone(),
                    sandbox: self.sandbox.clone(),
                    workspace: self.workspace.clone(),
                    bound: self.connections.timing.attempt,
                })));
        }
        self.publish(change, None);
        Ok(())
    }

    /// Publishes a new snapshot, and notifies subscribers if the content changed.
    fn publish(&mut self, change: CacheChange, end: Option<&str>) {
        let held = self.cache.held().cloned();
        if change == CacheChange::Changed {
            self.placeholders = Arc::new(match &held {
                Some(held) => held.content.placeholders(&self.placeholders),
                None => self.placeholders.revoked(),
            });
        }
        let mut snapshot = Snapshot::new(
            held,
            Arc::clone(&self.placeholders),
            Arc::clone(&self.clock),
            self.max_staleness,
        );
        snapshot.end = end.map(str::to_owned);
        if !snapshot.is_ready() {
            // A sandbox must not reach more hosts after its deletion than before.
            snapshot
                .allowed_hosts
                .clone_from(&self.state.snapshot().allowed_hosts);
        }
        if change == CacheChange::Changed {
            tracing::info!(
                { names::GENERATION } = snapshot.generation().map(|g| g.0),
                { names::REVISION } = snapshot.revision(),
                "bundle changed"
            );
        }
        self.state.snapshot.store(Arc::new(snapshot));
        if change == CacheChange::Changed {
            self.state.counters.changes.inc();
            self.progress.send_modify(|progress| progress.version += 1);
        }
    }

    /// Records that an endpoint failed, so that another one is tried.
    fn leave(&mut self, target: EndpointAddress, failure: CallFailure) {
        let (endpoint, cause) = (self.name(target), &failure.kind);
        if self.reported {
            tracing::debug!({ names::ENDPOINT } = endpoint, { names::CAUSE } = %cause, "endpoint failed");
        } else {
            tracing::warn!({ names::ENDPOINT } = endpoint, { names::CAUSE } = %cause, "endpoint failed");
        }
        if let Some(end) = failure.kind.end_of_access() {
            self.end_access(&end.message);
        } else if let Some(token) = &self.replaceable
            && failure.kind.is_end_of_token()
        {
            token.has_expired();
        } else if let Some(refusal) = failure.kind.refused_login() {
            self.refused_login = Some(refusal.message.clone());
        }
        let refusal = failure.kind.refusal().cloned();
        if let Some(refusal) = &refusal {
            if let (Code::Unauthenticated, Some(source)) = (refusal.code, &self.connections.source)
            {
                source.refused();
            }
            self.state.counters.refusals.inc();
        }
        let now = self.now();
        self.endpoints
            .failed(target, now, refusal, failure.pushback);
    }

    /// Drops the bundle. The driver keeps asking: the sandbox may get a new login.
    fn end_access(&mut self, cause: &str) {
        if self.cache.clear() {
            tracing::warn!({ names::CAUSE } = cause, "the sandbox's access has ended");
            self.publish(CacheChange::Changed, Some(cause));
        }
    }

    /// Waits for DNS: no address is known yet.
    async fn wait_for_address(&mut self) {
        self.addresses_wanted.notify_waiters();
        if self.addresses.changed().await.is_ok() {
            self.resolved();
        }
    }

    /// Waits because every endpoint failed recently.
    async fn wait_for_backoff(&mut self, delay: Duration) {
        self.state.counters.blackouts.inc();
        self.scheduler.unreachable();
        if let Some(cause) = self.refused_login.take() {
            self.end_access(&cause);
        }
        self.active_endpoint = None;
        if !self.reported {
            self.reported = true;
            tracing::warn!(
                { names::BACKOFF_MS } = millis(delay),
                "no endpoint is available"
            );
        }
        if let Some(refusal) = self.endpoints.refusal() {
            self.progress.send_modify(|progress| {
                progress.refusals += 1;
                progress.refusal = Some(refusal.clone());
            });
        }
        self.addresses_wanted.notify_waiters();
        tokio::select! {
            () = sleep(delay) => {}
            Ok(()) = self.addresses.changed() => self.resolved(),
        }
    }

    /// Takes over the newest result of DNS.
    fn resolved(&mut self) {
        let addresses = self.addresses.borrow_and_update().clone();
        for (url, addresses) in addresses.iter().enumerate() {
            self.endpoints.resolved(url, addresses);
        }
        let channels = &mut self.connections.channels;
        channels.retain(|target, _| self.endpoints.knows(*target));
    }

    fn name(&self, target: EndpointAddress) -> String {
        let url = self.connections.urls[target.url].origin();
        format!("{url} at {}", target.address)
    }

    /// Monotonic time since the driver started.
    fn now(&self) -> MonoMs {
        MonoMs(millis(self.since.elapsed()))
    }
}
