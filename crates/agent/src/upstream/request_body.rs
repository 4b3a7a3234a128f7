//! The body of a program's request, as it arrives.
//!
//! It wraps hyper's body for two reasons: buffered bytes count against the sandbox's quota, and the
//! part that nobody has read is handed back on drop, so that the server can drain it before it
//! refuses the request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::EXPECT;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::quota::Slot;

/// How long the rest of a refused request is read, and how long it may pause.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_PAUSE_MAX: Duration = Duration::from_millis(300);

pub(crate) struct RequestBody {
    /// `None` if it has been read into `whole`, and while it is dropped.
    source: Option<Incoming>,
    whole: Bytes,
    /// Passes `source` to `Unread` on drop.
    rest: Option<oneshot::Sender<Incoming>>,
    /// The request's part of its sandbox's quota.
    pub(crate) slot: Option<Arc<Slot>>,
}

/// What nobody has read of a body.
pub(crate) struct Unread(Option<oneshot::Receiver<Incoming>>);

impl RequestBody {
    pub(crate) fn wrap(request: Request<Incoming>) -> (Request<Self>, Unread) {
        // With `Expect: 100-continue`, the program is not sending yet, and a read would ask it to
        // start.
        let is_coming = !request.body().is_end_stream() && !request.headers().contains_key(EXPECT);
        let (rest, unread) = is_coming.then(oneshot::channel).unzip();
        (
            request.map(|source| Self {
                source: Some(source),
                whole: Bytes::new(),
                rest,
                slot: None,
            }),
            Unread(unread),
        )
    }

    /// A body that has been read already.
    pub(crate) fn from_bytes(whole: Bytes) -> Self {
        Self {
            source: None,
            whole,
            rest: None,
            slot: None,
        }
    }

    /// Counts bytes that stay in memory. `None` if the sandbox has no room for them.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<()> {
        self.slot
            .as_ref()
            .map_or(Some(()), |slot| slot.reserve(bytes))
    }
}

impl Unread {
    /// Reads it before a refusal. A client that is still sending would otherwise report the reset
    /// of its stream or connection, and not the response.
    pub(crate) async fn drain(self) {
        if let Some(Ok(mut rest)) = self.0.map(|mut unread| unread.try_recv()) {
            let reading = async {
                while let Ok(Some(Ok(_))) = timeout(DRAIN_PAUSE_MAX, rest.frame()).await {}
            };
            let _ = timeout(DRAIN_TIMEOUT, reading).await;
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some((rest, source)) = self.rest.take().zip(self.source.take()) {
            // The response may have been sent already.
            let _ = rest.send(source);
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if !self.whole.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.whole)))));
        }
        self.source
            .as_mut()
            .map_or(Poll::Ready(None), |source| Pin::new(source).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.whole.is_empty() && self.source.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.source
            .as_ref()
            .map(Incoming::size_hint)
            .unwrap_or_else(|| SizeHint::with_exact(self.whole.len() as u64))
    }
}
