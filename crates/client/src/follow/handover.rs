//! Opens the successor of a stream while that stream still runs, so that the sandbox misses no
//! revocation in between.
//!
//! A stream needs a successor when the login was replaced, because it ends with the login that has
//! opened it. It also gets one when the endpoint at which it belongs is available again, and, in a
//! shared agent, when its replica is overloaded.

use evermint_core::time::MonoMs;
use evermint_proto::v1;
use futures::future::BoxFuture;
use tonic::Streaming;

use crate::bundle::cache::ReceivedUpdate;
use crate::bundle::content::Enforcement;
use crate::follow::connections::Connections;
use crate::follow::endpoints::EndpointAddress;
use crate::follow::failure::CallFailure;
use crate::follow::shared_endpoint::Priority;

/// The result of an attempt to open a successor.
pub(crate) struct Handover {
    pub(crate) target: EndpointAddress,
    /// The revision that the client had when the attempt began.
    pub(crate) known_revision: String,
    pub(crate) opened: Result<Successor, CallFailure>,
}

/// A stream that has sent its first message.
pub(crate) struct Successor {
    pub(crate) sent: MonoMs,
    pub(crate) first: ReceivedUpdate,
    pub(crate) is_overloaded: bool,
    pub(crate) stream: Streaming<v1::WatchBundleResponse>,
}

impl Handover {
    /// Waits for a turn at `target`, and opens a stream there with the login of that moment.
    ///
    /// If the stream would move there from another endpoint, this gives up with `None` when it
    /// finds `target` unreachable or overloaded at its turn.
    pub(crate) fn start(
        connections: &mut Connections,
        target: EndpointAddress,
        is_move: bool,
        request: v1::WatchBundleRequest,
        enforcement: Enforcement,
    ) -> BoxFuture<'static, Option<Self>> {
        let known_revision = request.known_revision.clone();
        let turn = connections.turn(target, Priority::Background);
        let channel = connections.channel(target);
        let watch = channel.map(|channel| connections.watch_on(channel, request));
        let shared = connections.shared.get(&target).cloned();
        let probe_interval = connections.timing.attempt;

        let open = async move {
            let (sent, first, stream) = watch?.await?;
            Ok(Successor {
                sent,
                is_overloaded: first.overloaded,
                first: ReceivedUpdate::message(first, enforcement),
                stream,
            })
        };
        Box::pin(async move {
            let _turn = turn.await;
            if is_move && shared.is_some_and(|shared| !shared.admits_probe(probe_interval)) {
                return None;
            }
            Some(Self {
                target,
                known_revision,
                opened: open.await,
            })
        })
    }
}
