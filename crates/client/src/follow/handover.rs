//! Opens the successor of a stream while that stream still runs, so that the sandbox misses no
//! revocation in between.
//!
//! A stream needs a successor when the login was replaced, because it ends with the login that has
//! opened it. It also gets one when the endpoint at which it belongs is available again.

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
    pub(crate) stream: Streaming<v1::WatchBundleResponse>,
}

impl Handover {
    /// Waits for a turn at `target`, and opens a stream there with the login of that moment.
    pub(crate) fn start(
        connections: &mut Connections,
        target: EndpointAddress,
        request: v1::WatchBundleRequest,
        enforcement: Enforcement,
    ) -> BoxFuture<'static, Self> {
        let known_revision = request.known_revision.clone();
        let turn = connections.turn(target, Priority::Background);
        let channel = connections.channel(target);
        let watch = channel.map(|channel| connections.watch_on(channel, request));

        let open = async move {
            let _turn = turn.await;
            let (sent, first, stream) = watch?.await?;
            let first = ReceivedUpdate::message(first, enforcement);
            Ok(Successor {
                sent,
                first,
                stream,
            })
        };
        Box::pin(async move {
            Self {
                target,
                known_revision,
                opened: open.await,
            }
        })
    }
}
