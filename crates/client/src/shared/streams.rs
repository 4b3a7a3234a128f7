//! Keeps two good streams of a shared agent open, to different replicas.
//!
//! A stream is *good* while it has the newest login and its commits are fresh. One rule covers a
//! replica that is lost, frozen, starved or cut off, and a login that is about to end: while too few
//! streams are good, open another. A stream is closed only when the others have all sandboxes.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use evermint_assembly::SUBSCRIPTIONS_PER_REQUEST;
use evermint_core::time::MonoMs;
use evermint_proto::v1;
use evermint_proto::v1::subscriptions_client::SubscriptionsClient;
use evermint_runtime::catch_panic;
use futures::channel::mpsc;
use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::Hub;
use super::store::{Pass, Pieces, StreamId, Wish};
use crate::bundle::server_clock::Arrival;
use crate::error::{Error, PermanentError};
use crate::follow::connections::{self, BUNDLE_MAX, Connections, authenticated};
use crate::follow::endpoints::EndpointAddress;
use crate::follow::failure::CallFailure;
use crate::follow::jitter::Jitter;
use crate::follow::lookup::Addresses;
use crate::names;

/// The number of good streams, if the cluster has as many replicas.
const STREAMS: u32 = 2;
/// A stream is no longer good when its state is older than this many timeouts of an attempt. Moving
/// all sandboxes takes CPU time, so a slow moment must not cause it.
const PATIENCE: u32 = 3;
/// How often the streams are judged if no message comes, and the longest pause without any stream.
const TICK: Duration = Duration::from_secs(1);

/// The task that opens, reads and closes the streams.
pub(super) struct Streams {
    hub: Arc<Hub>,
    connections: Connections,
    addresses: watch::Receiver<Addresses>,
    /// Asks for an early DNS lookup.
    addresses_wanted: Arc<Notify>,
    login_changes: watch::Receiver<()>,
    /// Spreads agents over the replicas.
    order: RandomState,
    jitter: Jitter,

    links: Vec<Link>,
    pieces: Pieces,
    last_id: StreamId,
    wanted: usize,
    opening: Fuse<BoxFuture<'static, (EndpointAddress, Result<Opened, CallFailure>)>>,
    round: Round,
    /// The endpoint whose stream has ended last. It is tried last.
    lost: Option<EndpointAddress>,
    /// Whether the cluster has refused the agent. A replica without a leader may not know that.
    is_refused: bool,
}

/// An attempt at each endpoint in turn, until one gives a stream that is needed.
#[derive(Default)]
struct Round {
    tried: Vec<EndpointAddress>,
    /// The most telling one so far.
    failure: Option<CallFailure>,
    /// The number of rounds before it that have failed.
    number: u32,
    not_before: Option<Instant>,
}

/// An open stream.
struct Link {
    id: StreamId,
    target: EndpointAddress,
    replica: u64,
    messages: Streaming<v1::FollowResponse>,
    pass: Pass,
    last_message: Instant,
    has_newest_login: bool,
    /// Whether it has had all sandboxes.
    is_complete: bool,
}

/// A stream that has sent its first commit, which is empty.
struct Opened {
    messages: Streaming<v1::FollowResponse>,
    wishes: mpsc::UnboundedSender<Wish>,
    channel: Channel,
    commit: v1::Commit,
    arrival: Arrival,
}

impl Streams {
    pub(super) fn new(
        hub: Arc<Hub>,
        connections: Connections,
        (addresses, addresses_wanted): (watch::Receiver<Addresses>, Arc<Notify>),
        login_changes: watch::Receiver<()>,
    ) -> Self {
        Self {
            hub,
            connections,
            addresses,
            addresses_wanted,
            login_changes,
            order: RandomState::new(),
            jitter: Jitter::random(),
            links: Vec::new(),
            pieces: Pieces::default(),
            last_id: 0,
            wanted: 1,
            opening: Fuse::terminated(),
            round: Round::default(),
            lost: None,
            is_refused: false,
        }
    }

    /// Runs until the task is aborted.
    pub(super) async fn run(mut self) {
        while catch_panic("bundle updates", self.keep_streams())
            .await
            .is_none()
        {}
    }

    async fn keep_streams(&mut self) {
        loop {
            self.close_spare();
            self.open_if_needed();

            let tick = Instant::now() + TICK;
            let pause = self.round.not_before.filter(|at| *at > Instant::now());
            tokio::select! {
                (at, message) = next_message(&mut self.links) => match message {
                    Ok(message) => self.receive(at, &message),
                    Err(failure) => self.lose(at, &failure),
                },
                (target, opened) = &mut self.opening => {
                    if let Err(failure) = opened.and_then(|opened| self.accept(target, opened)) {
                        self.note_failure(target, failure);
                    }
                }
                Ok(()) = self.login_changes.changed() => {
                    self.links.iter_mut().for_each(|link| link.has_newest_login = false);
                    // A running attempt may have read the previous login.
                    (self.opening, self.round) = (Fuse::terminated(), Round::default());
                }
                Ok(()) = self.addresses.changed() => self.round.not_before = None,
                () = sleep_until(pause.map_or(tick, |pause| pause.min(tick))) => {}
            }

            let silence = self.connections.timing.silence;
            if let Some(at) = self
                .links
                .iter()
                .position(|l| l.last_message.elapsed() > silence)
            {
                self.lose(at, &CallFailure::silent(silence));
            }
        }
    }

    fn now(&self) -> MonoMs {
        self.connections.clock.read().boot
    }

    fn is_good(&self, link: &Link) -> bool {
        let staleness = self.hub.read().staleness_of(link.id, self.now());
        link.has_newest_login && staleness <= self.connections.timing.attempt * PATIENCE
    }

    /// Closes the worst stream if there is one too many, and the others have all sandboxes.
    fn close_spare(&mut self) {
        if self.links.len() <= self.wanted {
            return;
        }
        let worth = |link: &Link| {
            let is_alone = !self
                .links
                .iter()
                .any(|l| l.replica == link.replica && l.id != link.id);
            (
                self.is_good(link),
                link.has_newest_login,
                is_alone,
                link.is_complete,
            )
        };
        let worst = self
            .links
            .iter()
            .min_by_key(|link| worth(link))
            .map(|link| link.id);
        if let Some(worst) = worst
            && self
                .links
                .iter()
                .all(|link| link.is_complete || link.id == worst)
        {
            self.links.retain(|link| link.id != worst);
            self.hub.write().close(worst);
        }
    }

    fn open_if_needed(&mut self) {
        let good = self.links.iter().filter(|link| self.is_good(link)).count();
        if good >= self.wanted
            || self.links.len() > self.wanted
            || !self.opening.is_terminated()
            || self.round.not_before.is_some_and(|at| at > Instant::now())
        {
            return;
        }

        // An address that is in use may be that of a load balancer, so it has its turn too.
        let preferred = self.hub.settings.preferred_url();
        let addresses = self.addresses.borrow().clone();
        let targets = addresses
            .into_iter()
            .enumerate()
            .flat_map(|(url, addresses)| {
                addresses
                    .into_iter()
                    .map(move |address| EndpointAddress { url, address })
            });
        let next = targets
            .filter(|target| !self.round.tried.contains(target))
            .min_by_key(|target| {
                let is_used = self.links.iter().any(|link| link.target == *target);
                let is_lost = self.lost == Some(*target);
                (
                    is_used,
                    is_lost,
                    Some(target.url) != preferred,
                    self.order.hash_one(target),
                )
            });

        match next {
            Some(target) => {
                self.round.tried.push(target);
                self.opening = self
                    .open(target)
                    .map(move |opened| (target, opened))
                    .boxed()
                    .fuse();
            }
            None => self.end_round(),
        }
    }

    /// Opens a stream on a new connection.
    fn open(
        &self,
        target: EndpointAddress,
    ) -> impl Future<Output = Result<Opened, CallFailure>> + use<> {
        let connections = &self.connections;
        let (channel, bound) = (connections.connect(target), connections.timing.attempt);
        let (source, clock) = (connections.source.clone(), Arc::clone(&connections.clock));
        let replica_addresses = connections.replica_addresses.clone();

        let attempt = async move {
            let channel = channel?;
            let (wishes, wished) = mpsc::unbounded();
            let requests = wished
                .ready_chunks(SUBSCRIPTIONS_PER_REQUEST)
                .map(request_for);
            let request = authenticated(source.as_deref(), requests).await?;

            let sent = clock.read().boot;
            let mut client =
                SubscriptionsClient::new(channel.clone()).max_decoding_message_size(BUNDLE_MAX);
            let response = client.follow(request).await;
            let response = response.map_err(|status| CallFailure::from_stream(&status, false))?;
            if let Some(sender) = &replica_addresses {
                connections::report_replica_addresses(sender, response.metadata());
            }

            let mut messages = response.into_inner();
            let commit = connections::next(&mut messages, bound).await?.commit;
            let received = clock.read().boot;
            let arrival = Arrival::Answer { sent, received };
            let commit = commit.filter(|_| !arrival.was_suspended());
            Ok(Opened {
                commit: commit
                    .ok_or_else(|| CallFailure::transient("its first message is of no use"))?,
                messages,
                wishes,
                channel,
                arrival,
            })
        };
        async move {
            timeout(bound, attempt)
                .await
                .unwrap_or_else(|_| Err(CallFailure::silent(bound)))
        }
    }

    /// Takes a new stream, unless it adds nothing to those that are at least as good.
    fn accept(&mut self, target: EndpointAddress, opened: Opened) -> Result<(), CallFailure> {
        let commit = &opened.commit;
        let is_rival =
            |link: &&Link| self.is_good(link) || commit.no_leader && link.has_newest_login;
        let rivals = Vec::from_iter(self.links.iter().filter(is_rival).map(|link| link.replica));
        if rivals.len() >= self.wanted
            || rivals.contains(&commit.replica)
            || self.is_refused && commit.no_leader
        {
            return Err(CallFailure::transient(
                "it is no better than the streams that are open",
            ));
        }

        tracing::info!(
            { names::ENDPOINT } = self.connections.name(target),
            "connected to endpoint"
        );
        self.hub.counters.streams_begun.inc();
        self.is_refused = false;
        self.last_id += 1;
        let random = self.jitter.next_u64() as usize;
        self.hub
            .write()
            .open(self.last_id, opened.wishes, opened.channel, random);
        self.links.push(Link {
            id: self.last_id,
            target,
            replica: commit.replica,
            messages: opened.messages,
            pass: Pass::default(),
            last_message: Instant::now(),
            has_newest_login: true,
            is_complete: false,
        });
        self.round = Round::default();
        self.commit(self.links.len() - 1, commit, opened.arrival);
        Ok(())
    }

    fn note_failure(&mut self, target: EndpointAddress, failure: CallFailure) {
        self.hub.counters.calls_failed.inc();
        let endpoint = self.connections.name(target);
        tracing::debug!({ names::ENDPOINT } = endpoint, { names::CAUSE } = %failure.kind, "endpoint failed");

        if let Some(pushback) = failure
            .pushback
            .filter(|_| self.addresses.borrow().concat().len() == 1)
        {
            self.round.not_before = Some(Instant::now() + pushback);
        }
        let rank = |f: &CallFailure| (f.kind.refused_login().is_some(), f.kind.refusal().is_some());
        if self
            .round
            .failure
            .as_ref()
            .is_none_or(|known| rank(known) < rank(&failure))
        {
            self.round.failure = Some(failure);
        }
    }

    /// Pauses after no endpoint has given a stream. Without any stream, a refused login ends the access
    /// of all sandboxes.
    fn end_round(&mut self) {
        let Round {
            failure, number, ..
        } = std::mem::take(&mut self.round);
        let mut pause = self.connections.timing.backoff().after(number);
        self.addresses_wanted.notify_waiters();

        let kind = failure.map(|failure| failure.kind);
        let refused_login = kind.as_ref().and_then(|kind| kind.refused_login());
        if self.links.is_empty() {
            pause = pause.min(TICK);
            self.hub.counters.blackouts.inc();
            let error = match kind.as_ref().map(|kind| (kind, kind.refusal())) {
                None => {
                    Error::Unanswered("the cluster's host names have no address in DNS".to_owned())
                }
                Some((_, Some(refusal))) if refusal.code == Code::Unimplemented => {
                    Error::Unanswered(
                        "no replica has the stream for shared agents; upgrade the replicas to 0.2.0 or later"
                            .to_owned(),
                    )
                }
                Some((_, Some(refusal))) => Error::Refused(refusal.clone()),
                Some((kind, None)) => Error::Unanswered(kind.to_string()),
            };
            self.hub
                .contact
                .send_modify(|contact| contact.outcome = Some(Err(error)));
            if let Some(refusal) = refused_login {
                self.refuse(refusal);
            }
        } else if let Some(refusal) = refused_login.filter(|_| number == 0) {
            tracing::warn!(
                { names::CAUSE } = refusal.message,
                "cannot open another stream"
            );
        }

        self.round.number = number + 1;
        self.round.not_before = Some(Instant::now() + self.jitter.backoff(pause));
    }

    fn receive(&mut self, at: usize, message: &v1::FollowResponse) {
        let link = &mut self.links[at];
        link.last_message = Instant::now();
        link.pass.add(message, &mut self.pieces);
        for ended in &message.ended {
            self.hub.write().end(ended);
        }

        if let Some(commit) = &message.commit {
            let received = self.now();
            self.commit(at, commit, Arrival::Message { received });
        }
    }

    fn commit(&mut self, at: usize, commit: &v1::Commit, arrival: Arrival) {
        let link = &mut self.links[at];
        let mut store = self.hub.write();
        store.commit(link.id, std::mem::take(&mut link.pass), commit, arrival);
        link.is_complete |= store.is_complete(link.id);
        drop(store);

        self.wanted = commit.replicas.clamp(1, STREAMS) as usize;
        self.hub.contact.send_modify(|contact| {
            contact.outcome = Some(Ok(()));
            if !commit.no_leader {
                contact.last_success = Some(Instant::now());
            }
        });
    }

    /// Ends the access of all sandboxes, because the agent itself has none.
    fn refuse(&mut self, why: &PermanentError) {
        self.is_refused = true;
        let mut store = self.hub.write();
        // UNAUTHENTICATED would blame their secrets.
        let code = Code::PermissionDenied;
        store.refuse_all(&PermanentError {
            code,
            ..why.clone()
        });
        for link in self.links.drain(..) {
            store.close(link.id);
        }
    }

    /// Removes a stream that has ended.
    fn lose(&mut self, at: usize, failure: &CallFailure) {
        let link = self.links.swap_remove(at);
        let endpoint = self.connections.name(link.target);
        tracing::warn!({ names::ENDPOINT } = endpoint, { names::CAUSE } = %failure.kind, "endpoint failed");
        self.hub.counters.streams_cut.inc();

        self.hub.write().close(link.id);
        if let Some(end) = failure.kind.end_of_access() {
            self.refuse(&PermanentError {
                message: format!("the agent's credentials are refused: {}", end.message),
                ..end.clone()
            });
        }

        self.lost = Some(link.target);
        self.addresses_wanted.notify_waiters();
        let pause = self.jitter.backoff(self.connections.timing.backoff_base);
        self.round = Round {
            not_before: Some(Instant::now() + pause.max(failure.pushback.unwrap_or_default())),
            ..Round::default()
        };
    }
}

/// The next message of any stream, with the index of that stream.
async fn next_message(links: &mut [Link]) -> (usize, Result<v1::FollowResponse, CallFailure>) {
    // They take turns, so that a long pass of one does not hold up the other.
    links.sort_by_key(|link| link.last_message);
    std::future::poll_fn(|context| {
        for (at, link) in links.iter_mut().enumerate() {
            if let Poll::Ready(message) = link.messages.poll_next_unpin(context) {
                let message = message.ok_or_else(|| CallFailure::cut("it ended without a status"));
                let message =
                    message.and_then(|m| m.map_err(|s| CallFailure::from_stream(&s, true)));
                return Poll::Ready((at, message));
            }
        }
        Poll::Pending
    })
    .await
}

fn request_for(wishes: Vec<Wish>) -> v1::FollowRequest {
    let mut request = v1::FollowRequest::default();
    for (id, secret) in wishes {
        match secret {
            Some(secret) => request.subscribe.push(v1::Subscription {
                id,
                secret: secret.expose().to_vec().into(),
            }),
            None => request.unsubscribe.push(id),
        }
    }
    request
}
