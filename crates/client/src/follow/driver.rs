//! The background task that keeps a client's bundle up to date.
//!
//! It streams or polls the bundle from one *endpoint* (an address of a replica), and moves to
//! another when that fails. Each update is published as a new `Snapshot` for the program to read.
//! In an outage, the last bundle stays. It is dropped only when the cluster says that the sandbox
//! has lost its access.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::port::Clock;
use evermint_core::time::{MonoMs, millis};
use evermint_failpoint::{Defect, has_defect};
use evermint_proto::v1;
use evermint_runtime::catch_panic;
use futures::future::{BoxFuture, Fuse, FusedFuture as _, FutureExt as _};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Streaming};

use crate::bundle::cache::{Arrival, CacheChange, NewestBundle, ReceivedUpdate, RejectedUpdate};
use crate::bundle::content::Enforcement;
use crate::bundle::snapshot::SANDBOX_EXPIRED;
use crate::bundle::snapshot::Snapshot;
use crate::choice::{HEAD_START, STALE_WAIT};
use crate::follow::connections;
use crate::follow::connections::Connections;
use crate::follow::endpoints::{Condition, EndpointAddress, Endpoints, Selection};
use crate::follow::failure::{CallFailure, CallFailureKind};
use crate::follow::handover::Handover;
use crate::follow::lookup::Addresses;
use crate::follow::report::ActiveEndpoint;
use crate::follow::scheduler::{Scheduler, SchedulerStep};
use crate::follow::search::{Found, Search, Wanted};
use crate::follow::shared_endpoint::{Priority, Turn};
use crate::login::sandbox_token::CurrentToken;
use crate::names;
use crate::placeholder::Placeholders;
use crate::state::{ClientState, ReaderNotifications};

/// How much earlier than the client a replica may see the end of a sandbox's lifetime.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(1);

type BundleStream = Streaming<v1::WatchBundleResponse>;

/// Why the client has stopped reading a stream.
enum StreamEnd {
    Failed(CallFailure),
    /// Its token has expired, or the client has found a replica with a leader.
    Left,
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
    pub(crate) max_staleness: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cache: NewestBundle,
    /// The placeholders that were handed to child processes. They are carried over from one bundle
    /// to the next.
    pub(crate) placeholders: Arc<Placeholders>,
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
    /// Whether the last message of the stream has reported an overload.
    pub(crate) is_overloaded: bool,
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
        let mut has_just_called = false;
        loop {
            if self.addresses.has_changed().unwrap_or(false) {
                self.update_addresses();
            }
            self.fail_back().await;

            match (self.pick(), self.scheduler.step(self.now())) {
                (Selection::NoAddress, _) => self.wait_for_address().await,
                (Selection::Wait(delay), _) => self.wait_for_backoff(delay).await,
                (Selection::Use(_), SchedulerStep::Pause(delay)) => sleep(delay).await,
                (Selection::Use(target), SchedulerStep::Call) => {
                    let Some(turn) = self.turn(target).await else {
                        continue;
                    };
                    has_just_called = if self.scheduler.suspects_proxy() {
                        self.call_or_move_on(target, turn).await
                    } else {
                        self.call(target, turn).await
                    };
                }
                // An answered call has shown that the replica keeps up. A proxy may hold back the
                // stream that follows, and that must not use up the turns of other sandboxes.
                (Selection::Use(target), SchedulerStep::Watch) if has_just_called => {
                    has_just_called = false;
                    self.watch(target, Turn::default()).await;
                }
                (Selection::Use(target), SchedulerStep::Watch) => {
                    if let Some(turn) = self.turn(target).await {
                        self.watch(target, turn).await;
                    }
                }
            }
        }
    }

    fn pick(&mut self) -> Selection {
        self.endpoints
            .learn(|target| self.connections.condition(target));
        self.endpoints.pick(self.now())
    }

    /// Waits for a turn at `target`. `None` if other sandboxes have found it unreachable meanwhile,
    /// and there is a better choice.
    async fn turn(&mut self, target: EndpointAddress) -> Option<Turn> {
        let turn = self.connections.turn(target, self.priority()).await;
        let has_alternative = self.connections.condition(target) == Condition::Unreachable
            && self.pick() != Selection::Use(target);
        (!has_alternative).then_some(turn)
    }

    /// The priority of a request while there is no stream.
    fn priority(&self) -> Priority {
        if self.cache.held().is_some() {
            Priority::Unwatched
        } else if self.has_access_ended {
            Priority::Background
        } else {
            Priority::New
        }
    }

    /// Switches back to the preferred endpoint if it responds and has a leader. This is for a client
    /// that polls; one with a stream uses a [`Handover`].
    async fn fail_back(&mut self) {
        if Instant::now() < self.next_failback || !self.scheduler.is_polling() {
            return;
        }
        self.next_failback = Instant::now() + self.connections.timing.failback;

        let Some(target) = self.endpoints.better(self.now()) else {
            return;
        };
        let updated = match self.fetch(target).await {
            Ok((_, update)) if update.lacks_leader => return,
            Ok((sent, update)) => self.update(target, update, Some(sent)),
            Err(failure) => Err(failure),
        };
        match updated {
            Ok(()) => {
                self.state.counters.calls_answered.inc();
                self.state.counters.failbacks.inc();
                self.endpoints.succeeded(target);
            }
            Err(failure) => self.on_failback_failure(target, &failure),
        }
    }

    /// The endpoint to which the stream at `current` should try to move.
    fn failback_target(&mut self, current: EndpointAddress) -> Option<EndpointAddress> {
        let (now, timing) = (self.now(), &self.connections.timing);
        if self.connections.pool.is_none() {
            self.next_failback = Instant::now() + timing.failback;
            return self.endpoints.better(now);
        }

        self.next_failback = Instant::now() + self.endpoints.spread(timing.failback);
        if !self.is_overloaded {
            return self.endpoints.home(now);
        }
        self.endpoints
            .learn(|target| self.connections.condition(target));
        self.endpoints.refuge(now, current)
    }

    /// In a shared agent, an overload brings the next attempt to move forward. The streams leave
    /// over some seconds, so that the other replicas can report their own overload in time.
    fn on_load_report(&mut self, target: EndpointAddress, is_overloaded: bool) {
        self.is_overloaded = is_overloaded;
        self.connections.record_load(target, is_overloaded);
        if is_overloaded && self.connections.pool.is_some() {
            let delay = self.endpoints.spread(self.connections.timing.failback / 3);
            self.next_failback = self.next_failback.min(Instant::now() + delay);
        }
    }

    fn on_failback_failure(&mut self, target: EndpointAddress, failure: &CallFailure) {
        self.state.counters.calls_failed.inc();
        tracing::debug!(
            { names::ENDPOINT } = self.name(target),
            { names::CAUSE } = %failure.kind,
            "cannot move to a better endpoint"
        );

        self.connections.record_failure(target, failure);
        let now = self.now();
        self.endpoints.failed(target, now, None, failure.pushback);
    }

    fn watch_request(&self) -> v1::WatchBundleRequest {
        v1::WatchBundleRequest {
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            min_generation: self.cache.newest_generation().0,
            known_revision: self.cache.revision().to_owned(),
        }
    }

    fn bundle_request(&self) -> v1::GetBundleRequest {
        v1::GetBundleRequest {
            sandbox: self.sandbox.clone(),
            workspace: self.workspace.clone(),
            min_generation: self.cache.newest_generation().0,
            ..v1::GetBundleRequest::default()
        }
    }

    /// Requests the bundle once. Also returns the time of the request.
    async fn fetch(
        &mut self,
        target: EndpointAddress,
    ) -> Result<(MonoMs, ReceivedUpdate), CallFailure> {
        let request = self.bundle_request();
        let (sent, answer) = self.connections.call(target, request).await?;

        let update = ReceivedUpdate::answer(answer, self.enforcement);
        let update = update.ok_or_else(|| CallFailure::transient(RejectedUpdate::NoBundle))?;
        Ok((sent, update))
    }

    /// Stores the bundle of `target`, or that of a better replica if `target` has no leader.
    async fn update_from_best(
        &mut self,
        target: EndpointAddress,
        turn: Turn,
    ) -> Result<(), CallFailure> {
        let (sent, update) = self.fetch(target).await?;
        drop(turn);

        let wanted = if update.is_outdated() {
            Wanted::Recent
        } else {
            Wanted::Current
        };
        if update.lacks_leader
            && let Some(found) = self
                .search(target, wanted, self.priority(), STALE_WAIT)
                .await
            && self.move_to(found)
        {
            return Ok(());
        }

        self.update(target, update, Some(sent))?;
        self.endpoints.succeeded(target);
        Ok(())
    }

    /// Starts to look for a better replica than the one at `stale`.
    fn search(
        &mut self,
        stale: EndpointAddress,
        wanted: Wanted,
        priority: Priority,
        wait: Duration,
    ) -> BoxFuture<'static, Option<Found>> {
        let search = Search {
            stale,
            others: self.endpoints.others(stale),
            request: self.bundle_request(),
            enforcement: self.enforcement,
            wanted,
            priority,
        };
        search.start(&mut self.connections, wait)
    }

    /// Acts on the response that a search has found. Returns whether that replica serves from now
    /// on.
    fn move_to(&mut self, found: Found) -> bool {
        let target = found.target;
        self.connections.channels.insert(target, found.channel);
        let has_same_address = self.active_endpoint == Some(target);

        let mut moved = found
            .response
            .and_then(|(sent, update)| self.update(target, update, Some(sent)));
        if moved.is_ok() && has_same_address {
            // Reports and renewals have to use the new connection too.
            moved = self.switch_to(target);
        }

        match moved {
            Ok(()) => {
                self.endpoints.succeeded(target);
                true
            }
            Err(failure) => {
                self.on_endpoint_failure(target, failure);
                false
            }
        }
    }

    /// Makes a single request, and records its outcome for the endpoint and the scheduler. Returns
    /// whether it was answered.
    async fn call(&mut self, target: EndpointAddress, turn: Turn) -> bool {
        match self.update_from_best(target, turn).await {
            Ok(()) => {
                self.state.counters.calls_answered.inc();

                let was_polling = self.scheduler.is_polling();
                self.scheduler.answered(self.now());
                if let Some(lifetime) = self.state.snapshot().shortest_token_lifetime() {
                    self.scheduler.poll_before_expiry(self.now(), lifetime);
                }
                if self.scheduler.is_polling() && !was_polling {
                    self.state.counters.fallbacks_to_polling.inc();
                    tracing::warn!(
                        "streams keep closing early, possibly because of a proxy; polling \
                         instead for a while"
                    );
                }
                true
            }
            Err(failure) => {
                self.on_call_failure(target, failure);
                false
            }
        }
    }

    /// Makes the request that follows a stream which ended early. An unanswered ping ends a stream
    /// in the same way as a proxy does, so `target` may be frozen, and only gets a head start.
    async fn call_or_move_on(&mut self, target: EndpointAddress, turn: Turn) -> bool {
        let wait = self.connections.timing.attempt;
        let search = self.search(target, Wanted::Recent, self.priority(), wait);
        let delayed_search = sleep(HEAD_START).then(|()| search);
        tokio::select! {
            is_answered = self.call(target, turn) => is_answered,
            Some(found) = delayed_search => {
                let failure = CallFailure::unanswered("its stream ended, and it does not respond");
                self.on_call_failure(target, failure);
                self.move_to(found)
            }
        }
    }

    fn on_call_failure(&mut self, target: EndpointAddress, failure: CallFailure) {
        self.state.counters.calls_failed.inc();
        self.scheduler.unanswered();
        self.on_endpoint_failure(target, failure);
    }

    /// Opens a stream, and publishes its updates and those of its successors until one closes.
    async fn watch(&mut self, mut target: EndpointAddress, turn: Turn) {
        self.login_changes.mark_unchanged();
        let opened = self.connections.watch(target, self.watch_request()).await;
        let mut opened_at = Instant::now();

        let opened = opened.and_then(|(sent, first, stream)| {
            self.on_load_report(target, first.overloaded);
            let update = ReceivedUpdate::message(first, self.enforcement);
            self.update(target, update, Some(sent)).map(|()| stream)
        });
        // After a failure, the turn ends only when the other sandboxes can know of it.
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(failure) => return self.on_stream_failure(target, failure, Duration::ZERO),
        };
        drop(turn);

        loop {
            match self.follow(target, stream).await {
                StreamEnd::Failed(failure) => {
                    return self.on_stream_failure(target, failure, opened_at.elapsed());
                }
                StreamEnd::Left => return self.scheduler.ended(opened_at.elapsed()),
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
                { names::ENDPOINT } = self.name(target),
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
        let mut search = Fuse::terminated();
        let mut searches = 0;
        let mut next_search = Instant::now();
        let mut handover = Fuse::terminated();
        let mut handovers = 0;
        // When to open a successor with the new login; `None` if this stream has the newest one.
        let mut next_login = None;
        loop {
            let left = silence.saturating_sub(arrival.elapsed());
            let message = tokio::select! {
                message = connections::next(&mut stream, left) => message,
                Ok(()) = self.login_changes.changed() => {
                    // A running handover may have read the previous login.
                    handover = Fuse::terminated();
                    (handovers, next_login) = (0, Some(Instant::now()));
                    continue;
                }
                () = sleep_until(next_login.unwrap_or(arrival)),
                    if next_login.is_some() && handover.is_terminated() =>
                {
                    handover = self.start_handover(target, target).fuse();
                    continue;
                }
                () = sleep_until(self.next_failback), if handover.is_terminated() => {
                    if let Some(better) = self.failback_target(target) {
                        handover = self.start_handover(target, better).fuse();
                    }
                    continue;
                }
                ended = &mut handover => {
                    let Some(ended) = ended else { continue };
                    match self.finish_handover(target, ended) {
                        Ok(replaced) => return replaced,
                        // The stream goes on until its own login ends.
                        Err(failure) if failure.kind.refusal().is_some() => next_login = None,
                        Err(failure) if next_login.is_some() => {
                            handovers += 1;
                            let backoff = self.endpoints.search_backoff(handovers);
                            let pause = backoff.max(failure.pushback.unwrap_or_default());
                            next_login = Some(Instant::now() + pause);
                        }
                        Err(_) => {}
                    }
                    continue;
                }
                () = sleep_until(next_search), if self.lacks_leader && search.is_terminated() => {
                    let wait = self.connections.timing.attempt;
                    search = self.search(target, Wanted::Current, Priority::Background, wait).fuse();
                    continue;
                }
                found = &mut search => {
                    if let Some(found) = found && self.move_to(found) {
                        return StreamEnd::Left;
                    }
                    searches += 1;
                    next_search = Instant::now() + self.endpoints.search_backoff(searches);
                    continue;
                }
            };

            let message = match message {
                Ok(message) => message,
                Err(failure) if matches!(failure.kind, CallFailureKind::Silent(_)) => {
                    return StreamEnd::Failed(CallFailure::silent(silence));
                }
                // The next stream is opened with the current token.
                Err(failure) if failure.kind.is_end_of_token() => return StreamEnd::Left,
                Err(failure) => return StreamEnd::Failed(failure),
            };
            arrival = Instant::now();
            self.on_load_report(target, message.overloaded);

            let update = ReceivedUpdate::message(message, self.enforcement);
            if let Err(failure) = self.update(target, update, None) {
                return StreamEnd::Failed(failure);
            }
            self.endpoints.succeeded(target);
            if !self.lacks_leader {
                search = Fuse::terminated();
                searches = 0;
                next_search = arrival;
            }
        }
    }

    fn start_handover(
        &mut self,
        current: EndpointAddress,
        target: EndpointAddress,
    ) -> BoxFuture<'static, Option<Handover>> {
        let request = self.watch_request();
        Handover::start(
            &mut self.connections,
            target,
            target != current,
            request,
            self.enforcement,
        )
    }

    /// Takes the first update of a successor to the stream at `current`.
    ///
    /// A failure never ends the sandbox's access: the stream that is still open reports that.
    fn finish_handover(
        &mut self,
        current: EndpointAddress,
        handover: Handover,
    ) -> Result<StreamEnd, CallFailure> {
        let target = handover.target;
        let is_failback = target != current;

        let accepted = handover.opened.and_then(|successor| {
            self.connections
                .record_load(target, successor.is_overloaded);
            if successor.is_overloaded && is_failback {
                return Err(CallFailure::transient("the replica is overloaded"));
            }
            let first = successor.first;
            if first.lacks_leader && is_failback {
                return Err(CallFailure::transient("the replica has no leader"));
            }
            // A message without a bundle confirms the revision in the request, and no later one.
            if first.content.is_none() && handover.known_revision != self.cache.revision() {
                return Err(CallFailure::transient("the bundle has changed meanwhile"));
            }
            self.update(target, first, Some(successor.sent))?;
            self.on_load_report(target, successor.is_overloaded);
            Ok(StreamEnd::Replaced(target, Box::new(successor.stream)))
        });

        match &accepted {
            Ok(_) if is_failback => {
                self.state.counters.failbacks.inc();
                self.endpoints.succeeded(target);
            }
            Ok(_) => {}
            Err(failure) if is_failback => self.on_failback_failure(target, failure),
            Err(failure) => tracing::debug!(
                { names::ENDPOINT } = self.name(target),
                { names::CAUSE } = %failure.kind,
                "cannot open a stream with the new login"
            ),
        }
        accepted
    }

    /// Stores and publishes an update. `sent` is the time of the request if this is its response.
    fn update(
        &mut self,
        target: EndpointAddress,
        update: ReceivedUpdate,
        sent: Option<MonoMs>,
    ) -> Result<(), CallFailure> {
        if sent.is_some() {
            self.connections.record_response(target);
        }

        let lacks_leader = update.lacks_leader;
        if lacks_leader && self.has_access_ended {
            return Err(CallFailure::transient(RejectedUpdate::AccessEnded));
        }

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
        self.has_access_ended = false;
        self.lacks_leader = lacks_leader && !has_defect(Defect::StaysWithoutLeader);
        if self.active_endpoint != Some(target) {
            self.switch_to(target)?;
        }
        self.publish(change, None);
        Ok(())
    }

    /// Makes `target` the active endpoint, and shares its channel with the rest of the client.
    fn switch_to(&mut self, target: EndpointAddress) -> Result<(), CallFailure> {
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

    /// Publishes a new snapshot, and notifies subscribers if the content changed. `end` is the
    /// reason if the sandbox has lost its access.
    fn publish(&mut self, change: CacheChange, end: Option<&str>) {
        let has_changed = change == CacheChange::Changed;
        let held = self.cache.held().cloned();
        if has_changed {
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

        if has_changed {
            tracing::info!(
                { names::GENERATION } = snapshot.generation().map(|g| g.0),
                { names::REVISION } = snapshot.revision(),
                "bundle changed"
            );
        }
        self.state.snapshot.store(Arc::new(snapshot));
        if has_changed {
            self.state.counters.changes.inc();
            self.progress.send_modify(|progress| progress.version += 1);
        }
    }

    /// Records that an endpoint failed, so that another one is tried. Also acts on what the failure
    /// says about the sandbox: it drops the bundle if access has ended, and asks for another token
    /// if the current one was refused.
    fn on_endpoint_failure(&mut self, target: EndpointAddress, failure: CallFailure) {
        self.connections.record_failure(target, &failure);

        let endpoint = self.name(target);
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
        // The cluster deletes an expired sandbox, and then cannot tell why it is gone.
        let lifetime = self.state.snapshot().remaining_lifetime();
        let has_expired = lifetime.is_some_and(|left| left < EXPIRY_TOLERANCE);
        let cause = if has_expired { SANDBOX_EXPIRED } else { cause };

        if self.cache.clear() {
            tracing::warn!({ names::CAUSE } = cause, "the sandbox no longer has access");
            self.publish(CacheChange::Changed, Some(cause));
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
        self.connections.share(self.endpoints.all());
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
