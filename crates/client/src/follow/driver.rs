//! The background task that keeps a client's bundle up to date.
//!
//! It streams or polls the bundle from one *endpoint* (an address of a replica), and moves to
//! another when that fails. Each update is published as a new `Snapshot` for the program to read.
//! In an outage, the last bundle stays. It is dropped only when the cluster says that the sandbox
//! has lost its access.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::time::{MonoMs, millis};
use evermint_failpoint::{Defect, has_defect};
use evermint_proto::v1;
use evermint_runtime::catch_panic;
use futures::future::{BoxFuture, Fuse, FusedFuture as _, FutureExt as _};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Code;

use crate::bundle::cache::{NewestBundle, ReceivedUpdate, RejectedUpdate};
use crate::bundle::content::Enforcement;
use crate::bundle::server_clock::Arrival;
use crate::bundle::snapshot::Snapshot;
use crate::choice::{HEAD_START, STALE_WAIT};
use crate::follow::connections;
use crate::follow::connections::Connections;
use crate::follow::endpoints::{EndpointAddress, Endpoints, Selection};
use crate::follow::failure::{CallFailure, CallFailureKind};
use crate::follow::lookup::Addresses;
use crate::follow::moves::{BundleStream, Move, Offer, Plan, Reason, answered, single};
use crate::follow::report::ActiveEndpoint;
use crate::follow::scheduler::{Scheduler, SchedulerStep};
use crate::login::sandbox_token::CurrentToken;
use crate::names;
use crate::state::{ClientState, ReaderNotifications};

/// Why the client has stopped reading a stream.
enum StreamEnd {
    Failed(CallFailure),
    /// Its token has expired.
    Expired,
    /// Another stream is open already.
    Replaced(EndpointAddress, Box<BundleStream>),
}

/// Runs this crate's state machines against the network and the clock. [`Endpoints`] chooses the
/// replica, [`Scheduler`] chooses between streaming and polling, and [`NewestBundle`] rejects
/// bundles that are older than one seen before.
pub(crate) struct Driver {
    pub(crate) sandbox: String,
    pub(crate) workspace: String,
    /// Decides which restricted tokens the program may use.
    pub(crate) enforcement: Enforcement,
    /// The token with which the sandbox logs in, if a new one can be obtained after it has expired.
    /// Its expiry then does not drop the bundle.
    pub(crate) replaceable: Option<Arc<CurrentToken>>,
    pub(crate) cache: NewestBundle,
    pub(crate) endpoints: Endpoints,
    pub(crate) scheduler: Scheduler,
    pub(crate) connections: Connections,
    /// Reports that the login was replaced. It is closed if that cannot be noticed.
    pub(crate) login_changes: watch::Receiver<()>,
    /// The latest DNS results.
    pub(crate) addresses: watch::Receiver<Addresses>,
    /// Asks for an early DNS lookup.
    pub(crate) addresses_wanted: Arc<Notify>,
    pub(crate) state: Arc<ClientState>,
    /// Wakes the callers that wait for a bundle or for a change.
    pub(crate) progress: watch::Sender<ReaderNotifications>,
    /// The origin of the times that `endpoints` and `scheduler` get.
    pub(crate) since: Instant,
    /// When to try the endpoint at which the client belongs again, while another one serves.
    pub(crate) next_failback: Instant,
    /// The endpoint that sent the last update; `None` before the first update and during an outage.
    pub(crate) active_endpoint: Option<EndpointAddress>,
    /// Whether the current outage has been logged as a warning.
    pub(crate) reported: bool,
    /// Why an endpoint rejected the credentials since the last update. The bundle is dropped unless
    /// another endpoint accepts them.
    pub(crate) refused_login: Option<String>,
    /// Whether the last update came from a replica without a leader.
    pub(crate) lacks_leader: bool,
    /// Whether a replica has reported, since the last update, that the sandbox was deleted or its
    /// token revoked.
    pub(crate) has_access_ended: bool,
}

impl Driver {
    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        while catch_panic("bundle updates", self.keep_updating())
            .await
            .is_none()
        {}
    }

    async fn keep_updating(&mut self) {
        self.update_addresses();
        loop {
            if self.addresses.has_changed().unwrap_or(false) {
                self.update_addresses();
            }
            self.fail_back().await;

            match (
                self.endpoints.pick(self.now()),
                self.scheduler.step(self.now()),
            ) {
                (Selection::NoAddress, _) => self.wait_for_address().await,
                (Selection::Wait(delay), _) => self.wait_for_backoff(delay).await,
                (Selection::Use(_), SchedulerStep::Pause(delay)) => sleep(delay).await,
                (Selection::Use(target), SchedulerStep::Call)
                    if self.scheduler.suspects_proxy() =>
                {
                    self.call_or_move_on(target).await;
                }
                (Selection::Use(target), SchedulerStep::Call) => self.call(target).await,
                (Selection::Use(target), SchedulerStep::Watch) => self.watch(target).await,
            }
        }
    }

    /// Lets a client that polls return to its preferred endpoint.
    async fn fail_back(&mut self) {
        if self.scheduler.is_polling()
            && self.next_failback <= Instant::now()
            && let Some(current) = self.active_endpoint
            && let Some(moving) = self.start_move(Reason::Preferred, current, false)
        {
            drop(self.finish_move(moving.await));
        }
    }

    fn request(&self) -> v1::WatchBundleRequest {
        v1::WatchBundleRequest {
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            min_generation: self.cache.newest_generation().0,
            known_revision: self.cache.revision().to_owned(),
        }
    }

    /// Prepares an attempt to move away from `current`. `None` if there is nowhere to go.
    fn start_move(
        &mut self,
        reason: Reason,
        current: EndpointAddress,
        opens_stream: bool,
    ) -> Option<BoxFuture<'static, Offer>> {
        let targets = match reason {
            Reason::NewLogin => vec![current],
            Reason::Preferred => {
                self.next_failback = Instant::now() + self.connections.timing.failback;
                vec![self.endpoints.better(self.now())?]
            }
            Reason::NoLeader | Reason::NoContact => self.endpoints.others(current),
        };
        let mut candidates = Vec::from_iter(
            targets
                .into_iter()
                .map(|t| (t, self.connections.channel(t))),
        );
        // A single address may be that of a load balancer.
        if candidates.is_empty() {
            candidates.push((current, self.connections.connect(current)));
        }

        let attempt = Move {
            reason,
            candidates,
            request: self.request(),
            opens_stream,
            enforcement: self.enforcement,
        };
        Some(attempt.start(&self.connections))
    }

    /// Takes an offer, and returns its stream if it has one.
    fn finish_move(&mut self, offer: Offer) -> Result<Option<Box<BundleStream>>, CallFailure> {
        let Offer { reason, target, .. } = offer;
        let taken = offer.answer.and_then(|answer| {
            // A message without a bundle confirms the revision in the request, and no later one.
            if answer.update.content.is_none() && offer.known_revision != self.cache.revision() {
                return Err(CallFailure::transient("the bundle has changed meanwhile"));
            }
            let has_new_connection = reason.is_search() && self.active_endpoint == Some(target);
            self.connections.channels.insert(target, answer.channel);
            self.update(target, answer.update, Some(answer.sent))?;
            if has_new_connection {
                // Reports and renewals have to use it too.
                self.switch_to(target)?;
            }
            Ok(answer.stream)
        });

        match &taken {
            Ok(_) if reason == Reason::NewLogin => {}
            Ok(_) => {
                self.state
                    .counters
                    .failbacks
                    .inc_by((reason == Reason::Preferred).into());
                self.endpoints.succeeded(target);
            }
            Err(failure) if reason.is_search() && failure.kind.end_of_access().is_some() => {
                self.on_endpoint_failure(target, failure.clone());
            }
            Err(failure) => {
                tracing::debug!(
                    { names::ENDPOINT } = self.connections.name(target),
                    { names::CAUSE } = %failure.kind,
                    ?reason,
                    "cannot move to an endpoint"
                );
                if reason == Reason::Preferred {
                    self.state.counters.calls_failed.inc();
                    self.endpoints
                        .failed(target, self.now(), None, failure.pushback);
                }
            }
        }
        taken
    }

    /// Stores the bundle of `target`, or that of a better replica if `target` has no leader.
    async fn update_from_best(&mut self, target: EndpointAddress) -> Result<(), CallFailure> {
        let (sent, response) = self
            .connections
            .call(target, single(&self.request()))
            .await?;
        let update = answered(response, self.enforcement)?;

        let reason = if update.is_outdated() {
            Reason::NoContact
        } else {
            Reason::NoLeader
        };
        if update.lacks_leader
            && let Some(moving) = self.start_move(reason, target, false)
            && let Ok(offer) = timeout(STALE_WAIT, moving).await
            && self.finish_move(offer).is_ok()
        {
            return Ok(());
        }

        self.update(target, update, Some(sent))?;
        self.endpoints.succeeded(target);
        Ok(())
    }

    /// Makes a single request, and records its outcome for the endpoint and the scheduler.
    async fn call(&mut self, target: EndpointAddress) {
        if let Err(failure) = self.update_from_best(target).await {
            return self.on_call_failure(target, failure);
        }
        self.state.counters.calls_answered.inc();

        let was_polling = self.scheduler.is_polling();
        self.scheduler.answered(self.now());
        if let Some(lifetime) = self.state.snapshot().shortest_token_lifetime() {
            self.scheduler.poll_before_expiry(self.now(), lifetime);
        }
        if self.scheduler.is_polling() && !was_polling {
            self.state.counters.fallbacks_to_polling.inc();
            tracing::warn!(
                "streams keep closing early, possibly because of a proxy; polling instead for a \
                 while"
            );
        }
    }

    /// Makes the request that follows a stream which ended early. An unanswered ping ends a stream
    /// in the same way as a proxy does, so `target` may be frozen, and only gets a head start.
    async fn call_or_move_on(&mut self, target: EndpointAddress) {
        let moving = self.start_move(Reason::NoContact, target, false);
        let found = async {
            sleep(HEAD_START).await;
            Some(moving?.await).filter(Offer::is_conclusive)
        };
        tokio::select! {
            () = self.call(target) => {}
            Some(offer) = found => {
                let failure = CallFailure::transient("its stream ended, and it does not respond");
                self.on_call_failure(target, failure);
                drop(self.finish_move(offer));
            }
        }
    }

    fn on_call_failure(&mut self, target: EndpointAddress, failure: CallFailure) {
        self.state.counters.calls_failed.inc();
        self.scheduler.unanswered();
        self.on_endpoint_failure(target, failure);
    }

    /// Opens a stream, and publishes its updates and those of its successors until one closes.
    async fn watch(&mut self, mut target: EndpointAddress) {
        self.login_changes.mark_unchanged();
        let opened = self.connections.watch(target, self.request()).await;
        let mut opened_at = Instant::now();

        let opened = opened.and_then(|(sent, first, stream)| {
            let update = ReceivedUpdate::message(first, self.enforcement);
            self.update(target, update, Some(sent)).map(|()| stream)
        });
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(failure) => return self.on_stream_failure(target, failure, Duration::ZERO),
        };

        loop {
            match self.follow(target, stream).await {
                StreamEnd::Failed(failure) => {
                    return self.on_stream_failure(target, failure, opened_at.elapsed());
                }
                StreamEnd::Expired => return self.scheduler.ended(opened_at.elapsed()),
                StreamEnd::Replaced(new_target, successor) => {
                    self.scheduler.ended(opened_at.elapsed());
                    (target, stream, opened_at) = (new_target, *successor, Instant::now());
                }
            }
        }
    }

    /// Decides whether a stream that failed after `lifetime` counts against its endpoint.
    fn on_stream_failure(
        &mut self,
        target: EndpointAddress,
        failure: CallFailure,
        lifetime: Duration,
    ) {
        let suspects_proxy = match failure.kind {
            CallFailureKind::Cut(_) | CallFailureKind::Silent(_) => {
                self.state.counters.streams_cut.inc();
                self.scheduler.cut(lifetime)
            }
            CallFailureKind::Transient(_)
            | CallFailureKind::Refused(_)
            | CallFailureKind::SandboxNotFound(_) => {
                self.scheduler.ended(lifetime);
                false
            }
        };

        if suspects_proxy && matches!(failure.kind, CallFailureKind::Cut(_)) {
            // Either a proxy cut the stream or the endpoint failed. The next call shows which.
            tracing::debug!(
                { names::ENDPOINT } = self.connections.name(target),
                { names::CAUSE } = %failure.kind,
                "stream ended early"
            );
        } else {
            self.on_endpoint_failure(target, failure);
        }
    }

    /// Reads a stream until it ends or has a successor.
    async fn follow(&mut self, target: EndpointAddress, mut stream: BundleStream) -> StreamEnd {
        self.state.counters.streams_begun.inc();
        self.endpoints.serves(target);

        let silence = self.connections.timing.silence;
        let mut arrival = Instant::now();
        let mut plan = Plan {
            login: None,
            search: None,
        };
        let mut moving = Fuse::terminated();
        loop {
            match (self.lacks_leader, plan.search) {
                (true, None) => plan.search = Some((arrival, 0)),
                (false, Some(_)) => (plan.search, moving) = (None, Fuse::terminated()),
                (true, Some(_)) | (false, None) => {}
            }
            let (due, reason) = plan.next(self.next_failback);
            let left = silence.saturating_sub(arrival.elapsed());

            let message = tokio::select! {
                message = connections::next(&mut stream, left) => message,
                Ok(()) = self.login_changes.changed() => {
                    // A running move may have read the previous login.
                    (plan.login, moving) = (Some((Instant::now(), 0)), Fuse::terminated());
                    continue;
                }
                () = sleep_until(due), if moving.is_terminated() => {
                    let started = self.start_move(reason, target, true);
                    moving = started.map_or_else(Fuse::terminated, |started| started.fuse());
                    continue;
                }
                offer = &mut moving => {
                    let (reason, new_target) = (offer.reason, offer.target);
                    match self.finish_move(offer) {
                        Ok(successor) => {
                            return StreamEnd::Replaced(new_target, successor.expect("it was asked for"));
                        }
                        Err(why) => plan.failed(reason, &why, |n| self.endpoints.move_backoff(n)),
                    }
                    continue;
                }
            };

            let message = match message {
                Ok(message) => message,
                Err(failure) if matches!(failure.kind, CallFailureKind::Silent(_)) => {
                    return StreamEnd::Failed(CallFailure::silent(silence));
                }
                // The next stream is opened with the current token.
                Err(failure) if failure.kind.is_end_of_token() => return StreamEnd::Expired,
                Err(failure) => return StreamEnd::Failed(failure),
            };
            arrival = Instant::now();

            let update = ReceivedUpdate::message(message, self.enforcement);
            if let Err(failure) = self.update(target, update, None) {
                return StreamEnd::Failed(failure);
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
        let lacks_leader = update.lacks_leader;
        if lacks_leader && self.has_access_ended {
            return Err(CallFailure::transient(RejectedUpdate::AccessEnded));
        }

        let received = self.connections.clock.read().boot;
        let arrival = match sent {
            Some(sent) => Arrival::Answer { sent, received },
            None => Arrival::Message { received },
        };
        if update.content.is_none() {
            self.state.counters.heartbeats.inc();
        }

        self.cache.update(update, arrival).map_err(|rejected| {
            if let RejectedUpdate::Older(_) = rejected {
                self.state.counters.older_refused.inc();
            }
            CallFailure::transient(rejected)
        })?;

        self.refused_login = None;
        self.has_access_ended = false;
        self.lacks_leader = lacks_leader && !has_defect(Defect::StaysWithoutLeader);
        if self.active_endpoint != Some(target) {
            self.switch_to(target)?;
        }
        self.publish(self.state.snapshot().updated(self.cache.held().cloned()));
        Ok(())
    }

    /// Makes `target` the active endpoint, and shares its channel with the rest of the client.
    fn switch_to(&mut self, target: EndpointAddress) -> Result<(), CallFailure> {
        if self.active_endpoint.is_some() {
            self.state.counters.failovers.inc();
        }
        tracing::info!(
            { names::ENDPOINT } = self.connections.name(target),
            "connected to endpoint"
        );

        self.active_endpoint = Some(target);
        self.reported = false;

        let channel = self.connections.channel(target)?;
        let active = ActiveEndpoint {
            channel,
            source: self.connections.source.clone(),
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            bound: self.connections.timing.attempt,
        };
        self.state.active_endpoint.store(Some(Arc::new(active)));
        Ok(())
    }

    /// Publishes a new snapshot, and notifies subscribers if the content changed.
    fn publish(&mut self, snapshot: Snapshot) {
        let snapshot = Arc::new(snapshot);
        let before = self.state.snapshot.swap(Arc::clone(&snapshot));
        if !snapshot.has_content_of(&before) {
            tracing::info!(
                { names::GENERATION } = snapshot.generation().map(|g| g.0),
                { names::REVISION } = snapshot.revision(),
                "bundle changed"
            );
            self.state.counters.changes.inc();
            self.progress.send_modify(|progress| progress.version += 1);
        }
    }

    /// Records that an endpoint failed, so that another one is tried. Also acts on what the failure
    /// says about the sandbox: it drops the bundle if access has ended, and asks for another token
    /// if the current one was refused.
    fn on_endpoint_failure(&mut self, target: EndpointAddress, failure: CallFailure) {
        let endpoint = self.connections.name(target);
        let cause = &failure.kind;
        if self.reported {
            tracing::debug!({ names::ENDPOINT } = endpoint, { names::CAUSE } = %cause, "endpoint failed");
        } else {
            tracing::warn!({ names::ENDPOINT } = endpoint, { names::CAUSE } = %cause, "endpoint failed");
        }

        if let Some(end) = failure.kind.end_of_access() {
            self.has_access_ended = true;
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
            if refusal.code == Code::Unauthenticated
                && let Some(source) = &self.connections.source
            {
                source.refused();
            }
            self.state.counters.refusals.inc();
        }

        let now = self.now();
        self.endpoints
            .failed(target, now, refusal, failure.pushback);
    }

    /// Drops the bundle. The driver keeps trying, because the sandbox may get new credentials.
    fn end_access(&mut self, cause: &str) {
        if self.cache.clear() {
            let ended = self.state.snapshot().ended_by(cause);
            tracing::warn!(
                { names::CAUSE } = ended.ended(),
                "the sandbox no longer has access"
            );
            self.publish(ended);
        }
    }

    /// Waits for DNS: no address is known yet.
    async fn wait_for_address(&mut self) {
        self.addresses_wanted.notify_waiters();
        if self.addresses.changed().await.is_ok() {
            self.update_addresses();
        }
    }

    /// Waits because every endpoint failed recently. If one of them refused the credentials and
    /// none accepted them, this drops the bundle. It also passes a refusal on to
    /// `Client::wait_ready`.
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
            Ok(()) = self.addresses.changed() => self.update_addresses(),
        }
    }

    /// Applies the latest DNS results, and drops the channels to addresses that have disappeared.
    fn update_addresses(&mut self) {
        let addresses = self.addresses.borrow_and_update().clone();
        for (url, addresses) in addresses.iter().enumerate() {
            self.endpoints.resolved(url, addresses);
        }

        let channels = &mut self.connections.channels;
        channels.retain(|target, _| self.endpoints.knows(*target));
    }

    /// Monotonic time since the driver started.
    fn now(&self) -> MonoMs {
        MonoMs(millis(self.since.elapsed()))
    }
}
