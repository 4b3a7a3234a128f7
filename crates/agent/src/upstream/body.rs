//! Request bodies on their way from a program to an API.
//!
//! A body is streamed frame by frame, with backpressure. But the agent may have to send the request
//! again, for example with a new token after a 401. So it *records* what it has streamed, up to a
//! limit. Each attempt first *replays* the recorded part, and then continues with what the program
//! is still sending.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
pub(crate) use evermint_client::BoxError;
use evermint_runtime::lock;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};

use crate::upstream::request_body::RequestBody;

/// Most bytes that are allocated for a body on the strength of its announced length.
const PREALLOCATED_MAX: usize = 1 << 20;

pub(crate) type Body = UnsyncBoxBody<Bytes, BoxError>;

pub(crate) type PolledFrame = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

pub(crate) fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

pub(crate) fn full(content: impl Into<Bytes>) -> Body {
    Full::new(content.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// The same body, but `poll` takes the frames from it. That may delay or inspect them, and must not
/// change their length.
pub(crate) fn polled_by<F>(body: Body, poll: F) -> Body
where
    F: FnMut(&mut Body, &mut Context<'_>) -> PolledFrame + Send + Unpin + 'static,
{
    PolledBy { body, poll }.boxed_unsync()
}

struct PolledBy<F> {
    body: Body,
    poll: F,
}

impl<F: FnMut(&mut Body, &mut Context<'_>) -> PolledFrame + Unpin> HttpBody for PolledBy<F> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let Self { body, poll } = self.get_mut();
        poll(body, cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The size of a body with `more` bytes in front of it.
pub(crate) fn longer(hint: &SizeHint, more: usize) -> SizeHint {
    let length = hint.lower().saturating_add(more as u64);
    let mut longer = SizeHint::new();
    match hint.exact() {
        Some(_) => longer.set_exact(length),
        None => longer.set_lower(length),
    }
    longer
}

/// Why a body could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("it is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the sandbox has too many large requests at this agent; retry later")]
    OverQuota,
    #[error("it ended early")]
    Broken(#[source] hyper::Error),
}

/// Reads a whole body of at most `max` bytes, without trailers.
pub(crate) async fn read(mut body: RequestBody, max: usize) -> Result<Bytes, BodyError> {
    let hint = body.size_hint();
    if hint.lower() > max as u64 {
        return Err(BodyError::TooLarge(max));
    }

    let mut read = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(BodyError::Broken)?.into_data() else {
            continue;
        };
        if read.len() + data.len() > max {
            return Err(BodyError::TooLarge(max));
        }
        body.reserve(data.len()).ok_or(BodyError::OverQuota)?;

        // Growing step by step would copy a large prompt several times.
        if read.is_empty() {
            read.reserve((hint.lower() as usize).min(PREALLOCATED_MAX));
        }
        read.extend_from_slice(&data);
    }
    Ok(read.freeze())
}

/// A request body that can be sent again, unless much of it was sent already.
pub(crate) enum OutgoingBody {
    /// In memory: can be sent any number of times.
    Again(Bytes),
    /// Passed on as it arrives.
    Streamed(Recording),
}

impl OutgoingBody {
    /// Streams `body`, and records up to `max` bytes for another attempt.
    pub(crate) fn recording(body: RequestBody, max: usize) -> Self {
        if body.is_end_stream() {
            return Self::Again(Bytes::new());
        }
        let fits = body.size_hint().lower() <= max as u64;
        Self::Streamed(Recording(Arc::new(Mutex::new(Recorded {
            source: body,
            ended: false,
            data: Some(Vec::new()),
            trailers: None,
            max: if fits { max } else { 0 },
            reader: 0,
            waker: None,
        }))))
    }

    /// Reads the whole body before the first attempt. `None` if it is too large to record, in which
    /// case it can still be sent once.
    ///
    /// # Errors
    /// [`BodyError::Broken`].
    pub(crate) async fn whole(&mut self) -> Result<Option<Bytes>, BodyError> {
        let recording = match self {
            Self::Again(bytes) => return Ok(Some(bytes.clone())),
            Self::Streamed(recording) => &*recording,
        };
        poll_fn(|cx| lock(&recording.0).poll_whole(cx)).await?;
        let mut recorded = lock(&recording.0);
        if !recorded.ended {
            return Ok(None);
        }
        // A body with trailers, or an empty one, stays a stream, because sending it from memory
        // would change its framing.
        if recorded.trailers.is_some() || recorded.data.as_ref().is_some_and(Vec::is_empty) {
            return Ok(recorded.data.clone().map(Bytes::from));
        }
        let whole = Bytes::from(recorded.data.take().unwrap_or_default());
        drop(recorded);
        *self = Self::Again(whole.clone());
        Ok(Some(whole))
    }

    /// The body from its beginning; `None` if it cannot be sent again.
    pub(crate) fn take(&self) -> Option<Body> {
        match self {
            Self::Again(bytes) if bytes.is_empty() => Some(empty()),
            Self::Again(bytes) => Some(full(bytes.clone())),
            Self::Streamed(recording) => recording.replay(),
        }
    }

    pub(crate) fn streamed(&self) -> Option<&Recording> {
        match self {
            Self::Again(_) => None,
            Self::Streamed(recording) => Some(recording),
        }
    }
}

/// A program's body, and what the attempts so far have read of it.
pub(crate) struct Recording(Arc<Mutex<Recorded>>);

struct Recorded {
    source: RequestBody,
    ended: bool,
    /// `None` once the body cannot be sent again.
    data: Option<Vec<u8>>,
    trailers: Option<HeaderMap>,
    /// Maximum size of `data` in bytes.
    max: usize,
    /// The number of the only [`Replay`] that may read from `source`.
    reader: u32,
    /// Wakes that reader.
    waker: Option<Waker>,
}

impl Recording {
    /// Whether all that was read so far is recorded, so that the body can be sent again.
    pub(crate) fn is_complete(&self) -> bool {
        lock(&self.0).data.is_some()
    }

    /// Stops the running attempt from reading any further, provided that the body can be sent
    /// again. Returns whether it can.
    pub(crate) fn rewind(&self) -> bool {
        let mut recorded = lock(&self.0);
        if recorded.data.is_none() {
            return false;
        }
        recorded.reader += 1;
        if let Some(waker) = recorded.waker.take() {
            waker.wake();
        }
        true
    }

    fn replay(&self) -> Option<Body> {
        self.rewind().then_some(())?;
        let recorded = lock(&self.0);
        let data = recorded.data.clone().filter(|data| !data.is_empty());
        let data = data.map(|data| Frame::data(data.into()));
        let trailers = recorded.trailers.clone().map(Frame::trailers);
        let replay = Replay {
            recorded: Arc::clone(&self.0),
            number: recorded.reader,
            ahead: data.into_iter().chain(trailers).collect(),
        };
        Some(replay.boxed_unsync())
    }
}

impl Drop for Recording {
    /// Frees the recorded data: no attempt follows, and the last one may stream for hours.
    fn drop(&mut self) {
        lock(&self.0).data = None;
    }
}

impl Recorded {
    /// Reads the next frame from the program, and records it.
    fn poll_source(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, hyper::Error>> {
        if self.ended {
            return Poll::Ready(Ok(None));
        }
        let frame = ready!(Pin::new(&mut self.source).poll_frame(cx)).transpose();
        match (&frame, &mut self.data) {
            (Ok(Some(frame)), Some(data)) => match frame.data_ref() {
                Some(more) => data.extend_from_slice(more),
                None => self.trailers = frame.trailers_ref().cloned(),
            },
            (Ok(Some(_)), None) => {}
            (Ok(None), _) => self.ended = true,
            (Err(_), _) => self.data = None,
        }
        Poll::Ready(frame)
    }

    fn is_full(&self) -> bool {
        self.data.as_ref().is_none_or(|data| data.len() > self.max)
    }

    fn poll_whole(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BodyError>> {
        while !self.ended && !self.is_full() {
            let frame = ready!(self.poll_source(cx)).map_err(BodyError::Broken)?;
            let length = data_length(frame.as_ref());
            self.source.reserve(length).ok_or(BodyError::OverQuota)?;
        }
        Poll::Ready(Ok(()))
    }
}

fn data_length(frame: Option<&Frame<Bytes>>) -> usize {
    frame.and_then(Frame::data_ref).map_or(0, Bytes::len)
}

/// The body of one attempt: the recorded part, then the rest as it arrives.
struct Replay {
    recorded: Arc<Mutex<Recorded>>,
    /// The value of `Recorded::reader` for which this attempt is the current one.
    number: u32,
    /// The recorded frames that this attempt has not sent yet.
    ahead: VecDeque<Frame<Bytes>>,
}

impl HttpBody for Replay {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        if let Some(frame) = self.ahead.pop_front() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let mut recorded = lock(&self.recorded);
        if recorded.reader != self.number {
            return Poll::Ready(Some(Err("another attempt sends the body".into())));
        }
        let Poll::Ready(frame) = recorded.poll_source(cx) else {
            recorded.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let length = data_length(frame.as_ref().ok().and_then(Option::as_ref));
        if recorded.is_full() || recorded.source.reserve(length).is_none() {
            recorded.data = None;
        }
        Poll::Ready(frame.map_err(BoxError::from).transpose())
    }

    fn is_end_stream(&self) -> bool {
        let recorded = lock(&self.recorded);
        self.ahead.is_empty() && recorded.reader == self.number && recorded.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let ahead = self.ahead.iter().filter_map(Frame::data_ref);
        let rest = lock(&self.recorded).source.size_hint();
        longer(&rest, ahead.map(Bytes::len).sum())
    }
}
