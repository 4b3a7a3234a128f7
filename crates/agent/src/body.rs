//! Request and response bodies, streamed frame by frame with backpressure.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::strip;

pub(crate) use evermint_client::BoxError;

pub(crate) type Body = UnsyncBoxBody<Bytes, BoxError>;

pub(crate) fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

pub(crate) fn full(content: impl Into<Bytes>) -> Body {
    Full::new(content.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Why a body could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("it is larger than {0} bytes")]
    TooLarge(usize),
    #[error("it ended early")]
    Broken(#[source] hyper::Error),
}

/// Reads a whole body of at most `max` bytes, without trailers.
pub(crate) async fn read(mut body: Incoming, max: usize) -> Result<Bytes, BodyError> {
    let hint = body.size_hint();
    if hint.lower() > max as u64 {
        return Err(BodyError::TooLarge(max));
    }
    // Allocate for received data only, not for the announced length.
    let mut read = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(BodyError::Broken)?.into_data() else {
            continue;
        };
        if read.len() + data.len() > max {
            return Err(BodyError::TooLarge(max));
        }
        read.extend_from_slice(&data);
    }
    Ok(read.freeze())
}

/// A request body, buffered for a retry if it is small.
pub(crate) enum OutgoingBody {
    /// Buffered: can be sent any number of times.
    Again(Bytes),
    /// A stream: can be sent once; `None` afterwards.
    Once(Option<Body>),
}

impl OutgoingBody {
    /// Buffers a body whose length is known and at most `max`; streams any other.
    ///
    /// # Errors
    /// [`BodyError::Broken`].
    pub(crate) async fn of(body: Incoming, max: usize) -> Result<Self, BodyError> {
        let known = body.size_hint().exact().filter(|n| *n <= max as u64);
        Ok(match known {
            Some(_) => Self::Again(read(body, max).await?),
            None => Self::Once(Some(body.map_err(BoxError::from).boxed_unsync())),
        })
    }

    /// The body to send; `None` if it cannot be sent again.
    pub(crate) fn take(&mut self) -> Option<Body> {
        match self {
            Self::Again(bytes) if bytes.is_empty() => Some(empty()),
            Self::Again(bytes) => Some(full(bytes.clone())),
            Self::Once(body) => body.take(),
        }
    }

    /// Whether [`Self::take`] returns a body.
    pub(crate) fn is_left(&self) -> bool {
        !matches!(self, Self::Once(None))
    }
}

/// A response body with an idle timeout and a deadline. `kept` is dropped with the body.
pub(crate) struct TimedBody<K> {
    body: Incoming,
    idle: Duration,
    silence: Option<Pin<Box<Sleep>>>,
    end: Pin<Box<Sleep>>,
    _kept: K,
}

/// The timeouts of a response body.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResponseTimeout {
    #[error("the upstream sent nothing for {0:?}")]
    Silent(Duration),
    #[error("the call exceeded its time limit")]
    Overdue,
}

impl<K> TimedBody<K> {
    /// An upstream's response for the caller, without hop-by-hop headers.
    pub(crate) fn response(
        answer: Response<Incoming>,
        idle: Duration,
        deadline: Instant,
        kept: K,
    ) -> Response<Self> {
        let (head, body) = answer.into_parts();
        let mut response = Response::new(Self {
            body,
            idle,
            silence: None,
            end: Box::pin(sleep_until(deadline)),
            _kept: kept,
        });
        *response.status_mut() = head.status;
        *response.headers_mut() = head.headers;
        strip::hop_by_hop(response.headers_mut());
        response
    }
}

impl<K: Unpin> HttpBody for TimedBody<K> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) {
            // The idle time counts only while the caller reads: a slow reader is not the upstream's fault.
            this.silence = None;
            return Poll::Ready(frame.map(|f| f.map_err(BoxError::from)));
        }
        if this.end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(ResponseTimeout::Overdue.into())));
        }
        let idle = this.idle;
        let silence = this.silence.get_or_insert_with(|| Box::pin(sleep(idle)));
        ready!(silence.as_mut().poll(cx));
        Poll::Ready(Some(Err(ResponseTimeout::Silent(idle).into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
