//! Looks for a replica that has a leader, while the client's own replica has none or does not
//! respond.
//!
//! The client cannot tell whether its replica is cut off or the whole cluster has lost its quorum.
//! It therefore keeps its stream until another replica has proved to be better.

use std::time::Duration;

use evermint_core::time::MonoMs;
use evermint_proto::v1;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tonic::transport::Channel;

use crate::bundle::cache::{ReceivedUpdate, RejectedUpdate};
use crate::bundle::content::Enforcement;
use crate::choice::{Probed, find_current};
use crate::follow::connections::Connections;
use crate::follow::endpoints::EndpointAddress;
use crate::follow::failure::CallFailure;
use crate::follow::shared_endpoint::Priority;

/// Which replicas a search accepts.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    /// One that has a leader.
    Current,
    /// Also one that had a leader a moment ago. During an election, no replica is better.
    Recent,
}

/// A search that has yet to start.
pub(crate) struct Search {
    /// The endpoint that the client would like to leave.
    pub(crate) stale: EndpointAddress,
    pub(crate) others: Vec<EndpointAddress>,
    pub(crate) request: v1::GetBundleRequest,
    pub(crate) enforcement: Enforcement,
    pub(crate) wanted: Wanted,
    pub(crate) priority: Priority,
}

/// A replica that knows more than the stale one.
pub(crate) struct Found {
    pub(crate) target: EndpointAddress,
    pub(crate) channel: Channel,
    /// The time of the request and the bundle, or the proof that the sandbox has lost its access.
    pub(crate) response: Result<(MonoMs, ReceivedUpdate), CallFailure>,
}

impl Search {
    /// Requests the bundle from all other endpoints, and waits at most `wait` for a current one.
    pub(crate) fn start(
        self,
        connections: &mut Connections,
        wait: Duration,
    ) -> BoxFuture<'static, Option<Found>> {
        let mut channels = Vec::new();
        for target in self.others {
            channels.push((target, connections.channel(target)));
        }

        // A single address may be that of a load balancer.
        if channels.is_empty() {
            channels.push((self.stale, connections.new_channel(self.stale)));
        }

        let probes = FuturesUnordered::new();
        for (target, channel) in channels {
            if let Ok(channel) = channel {
                let turn = connections.turn(target, self.priority);
                let call = connections.call_on(channel.clone(), self.request.clone());
                let call = async move {
                    let _turn = turn.await;
                    call.await
                };
                probes.push(probe(target, channel, call, self.enforcement, self.wanted));
            }
        }
        Box::pin(find_current(probes, wait))
    }
}

async fn probe(
    target: EndpointAddress,
    channel: Channel,
    call: impl Future<Output = Result<(MonoMs, v1::GetBundleResponse), CallFailure>>,
    enforcement: Enforcement,
    wanted: Wanted,
) -> Result<Probed<Found>, CallFailure> {
    let found = |response| Found {
        target,
        channel,
        response,
    };
    let (sent, answer) = match call.await {
        Err(failure) if failure.kind.end_of_access().is_some() => {
            return Ok(Probed::Current(found(Err(failure))));
        }
        response => response?,
    };

    let update = ReceivedUpdate::answer(answer, enforcement);
    let update = update.ok_or_else(|| CallFailure::transient(RejectedUpdate::NoBundle))?;
    let is_stale = match wanted {
        Wanted::Current => update.lacks_leader,
        Wanted::Recent => update.is_outdated(),
    };
    if is_stale {
        Ok(Probed::Stale(found(Ok((sent, update)))))
    } else {
        Ok(Probed::Current(found(Ok((sent, update)))))
    }
}
