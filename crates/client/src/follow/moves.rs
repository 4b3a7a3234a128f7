//! Asks other replicas, or the same one with a new login, while the client keeps what it has.
//!
//! The client cannot tell whether its replica is cut off or the whole cluster has lost its quorum. And
//! without a stream it would miss a revocation. So it *moves* only when the answer of the new place is
//! there and good enough. That answer opens a stream if the client has one.

use std::time::Duration;

use evermint_core::time::MonoMs;
use evermint_proto::v1;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use tokio::time::{Instant, timeout};
use tonic::Streaming;
use tonic::transport::Channel;

use crate::bundle::cache::{ReceivedUpdate, RejectedUpdate};
use crate::bundle::content::Enforcement;
use crate::follow::connections::Connections;
use crate::follow::endpoints::EndpointAddress;
use crate::follow::failure::CallFailure;

pub(crate) type BundleStream = Streaming<v1::WatchBundleResponse>;

/// Why the client tries to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// A stream ends with the login that has opened it.
    NewLogin,
    /// The preferred endpoint may be back.
    Preferred,
    /// The replica has no leader.
    NoLeader,
    /// The replica does not respond, or has had no leader for longer than an election takes.
    NoContact,
}

impl Reason {
    /// Whether the client's own replica may not learn that the sandbox has lost its access. Another
    /// replica's word for that then counts.
    pub(crate) fn is_search(self) -> bool {
        matches!(self, Self::NoLeader | Self::NoContact)
    }

    /// Why an answer is not good enough, if it is not.
    fn objection(self, answer: &Answer) -> Option<&'static str> {
        let is_behind = match self {
            Self::NewLogin => false,
            Self::Preferred | Self::NoLeader => answer.update.lacks_leader,
            // During an election, no replica has a leader.
            Self::NoContact => answer.update.is_outdated(),
        };
        let is_slow = self == Self::Preferred && answer.is_overloaded;
        (is_behind.then_some("the replica has no leader"))
            .or(is_slow.then_some("the replica is overloaded"))
    }
}

/// When a client that has a stream tries to move.
pub(crate) struct Plan {
    /// The time and the number of failures so far; `None` if the stream has the newest login.
    pub(crate) login: Option<(Instant, u32)>,
    /// The same for a replica with a leader; `None` while its own has one.
    pub(crate) search: Option<(Instant, u32)>,
}

impl Plan {
    pub(crate) fn next(&self, failback: Instant) -> (Instant, Reason) {
        let login = self.login.map(|(at, _)| (at, Reason::NewLogin));
        let search = self.search.map(|(at, _)| (at, Reason::NoLeader));
        let all = login.into_iter().chain(search);
        all.fold((failback, Reason::Preferred), |a, b| {
            if b.0 <= a.0 { b } else { a }
        })
    }

    pub(crate) fn failed(
        &mut self,
        reason: Reason,
        failure: &CallFailure,
        backoff: impl FnOnce(u32) -> Duration,
    ) {
        let entry = match reason {
            // The stream goes on until its own login ends.
            Reason::NewLogin if failure.kind.refusal().is_some() => return self.login = None,
            Reason::NewLogin => &mut self.login,
            Reason::NoLeader | Reason::NoContact => &mut self.search,
            Reason::Preferred => return,
        };
        if let Some((at, failures)) = entry {
            *failures += 1;
            *at = Instant::now() + backoff(*failures).max(failure.pushback.unwrap_or_default());
        }
    }
}

/// An attempt that has yet to start.
pub(crate) struct Move {
    pub(crate) reason: Reason,
    /// Not empty.
    pub(crate) candidates: Vec<(EndpointAddress, Result<Channel, CallFailure>)>,
    pub(crate) request: v1::WatchBundleRequest,
    pub(crate) opens_stream: bool,
    pub(crate) enforcement: Enforcement,
}

/// The result of an attempt.
pub(crate) struct Offer {
    pub(crate) reason: Reason,
    pub(crate) target: EndpointAddress,
    /// The revision that the client had when the attempt began.
    pub(crate) known_revision: String,
    pub(crate) answer: Result<Answer, CallFailure>,
}

impl Offer {
    /// Whether it has an answer that is good enough, or proves that the sandbox has lost its access.
    pub(crate) fn is_conclusive(&self) -> bool {
        let failure = self.answer.as_ref().err();
        failure.is_none_or(|failure| failure.kind.end_of_access().is_some())
    }
}

pub(crate) struct Answer {
    pub(crate) channel: Channel,
    pub(crate) sent: MonoMs,
    pub(crate) update: ReceivedUpdate,
    pub(crate) stream: Option<Box<BundleStream>>,
    is_overloaded: bool,
}

impl Move {
    /// Asks all candidates at once, from the first poll on. Returns the first conclusive offer, or
    /// else the last failure.
    pub(crate) fn start(self, connections: &Connections) -> BoxFuture<'static, Offer> {
        let wait = connections.timing.attempt;
        let mut offer = Offer {
            reason: self.reason,
            target: self.candidates[0].0,
            known_revision: self.request.known_revision.clone(),
            answer: Err(CallFailure::silent(wait)),
        };
        let mut asking = FuturesUnordered::new();
        for (target, channel) in self.candidates.iter().cloned() {
            let answer = channel.map(|channel| self.ask(connections, channel));
            asking.push(async move { (target, async { answer?.await }.await) });
        }

        Box::pin(async move {
            let search = async {
                while let Some(answered) = asking.next().await {
                    (offer.target, offer.answer) = answered;
                    if offer.is_conclusive() {
                        break;
                    }
                }
            };
            // After the time limit, the offer has the last failure.
            let _ = timeout(wait, search).await;
            offer
        })
    }

    fn ask(
        &self,
        connections: &Connections,
        channel: Channel,
    ) -> BoxFuture<'static, Result<Answer, CallFailure>> {
        let (reason, enforcement) = (self.reason, self.enforcement);
        let asked = if self.opens_stream {
            let opened = connections.watch_on(channel.clone(), self.request.clone());
            let answer = move |(sent, first, stream): (_, v1::WatchBundleResponse, _)| Answer {
                channel,
                sent,
                is_overloaded: first.overloaded,
                update: ReceivedUpdate::message(first, enforcement),
                stream: Some(Box::new(stream)),
            };
            opened.map_ok(answer).boxed()
        } else {
            let called = connections.call_on(channel.clone(), single(&self.request));
            let answer = async move {
                let (sent, response) = called.await?;
                Ok(Answer {
                    channel,
                    sent,
                    is_overloaded: false,
                    update: answered(response, enforcement)?,
                    stream: None,
                })
            };
            answer.boxed()
        };

        Box::pin(async move {
            let answer = asked.await?;
            match reason.objection(&answer) {
                Some(objection) => Err(CallFailure::transient(objection)),
                None => Ok(answer),
            }
        })
    }
}

/// The request for a single read that corresponds to `watch`.
pub(crate) fn single(watch: &v1::WatchBundleRequest) -> v1::GetBundleRequest {
    v1::GetBundleRequest {
        sandbox: watch.sandbox.clone(),
        workspace: watch.workspace.clone(),
        min_generation: watch.min_generation,
        ..v1::GetBundleRequest::default()
    }
}

pub(crate) fn answered(
    response: v1::GetBundleResponse,
    enforcement: Enforcement,
) -> Result<ReceivedUpdate, CallFailure> {
    let update = ReceivedUpdate::answer(response, enforcement);
    update.ok_or_else(|| CallFailure::transient(RejectedUpdate::NoBundle))
}
