//! Serves the stream on which a shared agent gets the bundles of all its sandboxes.
//!
//! One task reads the agent's requests and the changes of the state, and sends the passes of a
//! [`Feed`]. It queues no messages, so a slow agent misses the states in between.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_assembly::{SECRET_MAX, SUBSCRIPTIONS_PER_REQUEST};
use evermint_core::id::Position;
use evermint_core::port::StateUpdate;
use evermint_core::secret::Secret;
use evermint_core::time::millis;
use evermint_metrics::Counted;
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::auth::agent::check_secret;
use crate::auth::caller::Caller;
use crate::bundle::feed::Feed;
use crate::error::{self, Error};
use crate::operations::Operations;

/// Longest time between two commits. The agent's login is checked as often.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A stream ends if the agent takes no message for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Most subscriptions of a replica, including the unanswered ones.
const SUBSCRIPTIONS_MAX: i64 = 1_000_000;

/// Records a refused secret for the audit trail.
pub(crate) type CountRefusal = Box<dyn Fn(&Error) + Send + Sync>;

type Requests = BoxStream<'static, Result<v1::FollowRequest, Error>>;

struct AgentStream {
    operations: Arc<Operations>,
    caller: Caller,
    count_refusal: CountRefusal,
    changes: BoxStream<'static, StateUpdate>,
    messages: mpsc::Sender<v1::FollowResponse>,
    feed: Feed,
    /// The secrets that are neither accepted nor refused.
    unanswered: HashMap<u64, Secret>,
    /// Those that the next pass checks, each with whether the replica has caught up since it came.
    to_check: Vec<(u64, bool)>,
    /// Those that may be newer than this replica's state, and wait for the next `catching_up`.
    unknown: Vec<u64>,
    catching_up: Fuse<BoxFuture<'static, Vec<u64>>>,
    next_heartbeat: Instant,
    /// Its share of the metric of subscriptions.
    counted: i64,
    _stream: Counted,
}

impl Operations {
    /// Opens the stream of a shared agent. It ends after its first error.
    pub(crate) async fn follow(
        self: &Arc<Self>,
        caller: Caller,
        requests: Requests,
        count_refusal: CountRefusal,
    ) -> Result<BoxStream<'static, Result<v1::FollowResponse, Error>>, Error> {
        self.replica.admit_reader(Position(0)).await?;

        // Subscribed before the state is read, so that no change in between is missed.
        let changes = self.replica.view.changes();
        let operations = Arc::clone(self);
        let demand = Box::new(move |credential: &_| operations.demand(credential));
        let (messages, mut sent) = mpsc::channel(1);
        let mut stream = AgentStream {
            operations: Arc::clone(self),
            caller,
            count_refusal,
            changes,
            messages,
            feed: Feed::new(self.bundles.tools.clone(), demand, self.state()),
            unanswered: HashMap::new(),
            to_check: Vec::new(),
            unknown: Vec::new(),
            catching_up: Fuse::terminated(),
            next_heartbeat: Instant::now(),
            counted: 0,
            _stream: Counted::new(&self.ports.metrics.watch_streams),
        };

        let task = tokio::spawn(async move { stream.serve(requests).await });
        let end = task.map(|ended| match ended {
            Ok(Err(error)) => Err(error),
            Err(_) => Err(error::internal("the stream has failed")),
        });
        let sent = futures::stream::poll_fn(move |context| sent.poll_recv(context));
        Ok(sent.map(Ok).chain(end.into_stream()).boxed())
    }
}

impl AgentStream {
    async fn serve(&mut self, mut requests: Requests) -> Result<!, Error> {
        let operations = Arc::clone(&self.operations);
        let replica = &operations.replica;
        loop {
            self.pass().await?;

            let check = self.feed.next_check().map(|at| at.since(replica.now()));
            let check = Instant::now() + check.unwrap_or(HEARTBEAT).min(HEARTBEAT);
            tokio::select! {
                update = self.changes.next() => self.note(update)?,
                Some(request) = requests.next() => self.take(request?).await?,
                () = self.messages.closed() => return Err(error::request_aborted()),
                confirmed = &mut self.catching_up => {
                    self.to_check.extend(confirmed.into_iter().map(|id| (id, true)));
                }
                () = sleep_until(check.min(self.next_heartbeat)) => {}
                () = operations.shutdown.cancelled() => {}
            }
        }
    }

    fn note(&mut self, update: Option<StateUpdate>) -> Result<(), Error> {
        let update = update.ok_or_else(error::shutting_down)?;
        self.feed.note(update, self.operations.replica.now());
        Ok(())
    }

    async fn take(&mut self, request: v1::FollowRequest) -> Result<(), Error> {
        let new = request.subscribe;
        if new.len() > SUBSCRIPTIONS_PER_REQUEST || new.iter().any(|s| s.secret.len() > SECRET_MAX)
        {
            return Err(error::invalid_field(
                "subscribe",
                "is too long, or has a secret that is",
            ));
        }
        if !new.is_empty() {
            if self.operations.ports.metrics.subscriptions.get() >= SUBSCRIPTIONS_MAX {
                let message = format!(
                    "this replica has {SUBSCRIPTIONS_MAX} subscriptions, which is its limit"
                );
                return Err(error::new(Reason::Busy, message));
            }
            self.operations.replica.admit_reader(Position(0)).await?;
        }

        for subscription in new {
            self.unanswered
                .insert(subscription.id, Secret::new(&subscription.secret[..]));
            self.to_check.push((subscription.id, false));
        }
        for id in request.unsubscribe {
            self.unanswered.remove(&id);
            self.feed.unsubscribe(id);
        }
        Ok(())
    }

    /// Checks that this replica may still serve this agent, and returns its staleness.
    fn check(&self) -> Result<Duration, Error> {
        let replica = &self.operations.replica;
        if self.operations.shutdown.is_cancelled() {
            return Err(error::shutting_down());
        }
        self.caller.check(&*replica.view)?;
        replica.check_staleness()
    }

    /// Sends what has changed, or a heartbeat if one is due.
    async fn pass(&mut self) -> Result<(), Error> {
        let operations = Arc::clone(&self.operations);
        let replica = &operations.replica;

        // The staleness holds only for a state that is at least as new as the one at this moment.
        let fresh_as_of = replica.now().minus(self.check()?);
        let position = replica.latest().meta.position;
        while self.feed.latest().meta.position < position {
            let update = self.changes.next().await;
            self.note(update)?;
        }
        operations.bundles.load_keys(self.feed.latest());
        self.feed.begin(replica.now());
        self.check_secrets()?;

        let mut has_news = self.next_heartbeat <= Instant::now();
        loop {
            let mut message = self.feed.next_message();
            let is_last = message.commit.is_some();
            let is_empty =
                message.parts.is_empty() && message.heads.is_empty() && message.ended.is_empty();
            has_news |= !is_empty;

            if let Some(commit) = &mut message.commit {
                has_news |= !commit.unused_parts.is_empty();
                let now = replica.now();
                commit.server_time_ms = now.0;
                commit.staleness_ms = millis(now.since(fresh_as_of));
                commit.no_leader = replica.lacks_leader();
                commit.replica = replica.id().0;
                commit.replicas = self.feed.latest().replicas.len() as u32;
            }
            if !is_empty || is_last && has_news {
                self.check()?;
                let sent = self.messages.send_timeout(message, SEND_TIMEOUT).await;
                sent.map_err(|_| error::new(Reason::Busy, "the agent does not read its stream"))?;
                self.next_heartbeat = Instant::now() + HEARTBEAT;
            }
            if is_last {
                return Ok(());
            }

            // The loss of access overtakes the rest of the pass.
            tokio::task::yield_now().await;
            while let Some(update) = self.changes.next().now_or_never() {
                self.note(update)?;
            }
        }
    }

    /// Answers the new subscriptions. A refusal ends the access of a running program, so it needs a
    /// state that has caught up, unless it is a revocation.
    fn check_secrets(&mut self) -> Result<(), Error> {
        let operations = Arc::clone(&self.operations);
        let (state, now) = (Arc::clone(self.feed.latest()), operations.replica.now());
        let agent = match &self.caller {
            Caller::Client(agent) => Some(agent),
            Caller::Anyone | Caller::Operator(_) | Caller::Sandbox(_) => None,
        };

        for (id, has_caught_up) in self.to_check.drain(..) {
            let Some(secret) = self.unanswered.remove(&id) else {
                continue;
            };
            match check_secret(operations.keyring(), &state, now, secret.expose(), agent)? {
                Ok(claims) => self.feed.subscribe(id, claims),
                Err(why) if has_caught_up || why.is_final => {
                    (self.count_refusal)(&why.error);
                    self.feed.end(id, why.error);
                }
                Err(_) => {
                    self.unanswered.insert(id, secret);
                    self.unknown.push(id);
                }
            }
        }

        self.unknown.retain(|id| self.unanswered.contains_key(id));
        if !self.unknown.is_empty() && self.catching_up.is_terminated() {
            let ids = std::mem::take(&mut self.unknown);
            let catch_up = async move {
                while operations.replica.catch_up().await.is_err() {
                    sleep(HEARTBEAT).await;
                }
                ids
            };
            self.catching_up = catch_up.boxed().fuse();
        }
        self.count((self.feed.len() + self.unanswered.len()) as i64);
        Ok(())
    }

    fn count(&mut self, subscriptions: i64) {
        let before = std::mem::replace(&mut self.counted, subscriptions);
        let metrics = &self.operations.ports.metrics;
        metrics.subscriptions.add(subscriptions - before);
    }
}

impl Drop for AgentStream {
    fn drop(&mut self) {
        self.count(0);
    }
}
