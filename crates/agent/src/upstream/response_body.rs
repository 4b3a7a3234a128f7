//! The body of an upstream's response on its way to the program.
//!
//! The agent can read ahead to inspect a small body, for example to see whether it refuses the
//! token. The program still receives these bytes afterwards.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use evermint_core::cause::root_cause;
use http::{HeaderMap, Response, Uri};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::timeout;

use crate::upstream::body;
use crate::upstream::body::{BoxError, PolledFrame};
use crate::upstream::http2_pool::BorrowedClient;
use crate::upstream::lease::{Cut, Lease};
use crate::upstream::socket::RunningResponse;
use crate::upstream::time_limits::{Exceeded, TimeLimits, log_cut};

/// Maximum size in bytes of a body that is inspected before it is passed on, also after
/// decompression.
pub(crate) const INSPECTED_MAX: usize = 64 << 10;
/// How long a response is held back for the inspection of its body.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(2);

type Timer = Pin<Box<dyn Future<Output = Exceeded> + Send>>;
type TrailersHook = Box<dyn FnOnce(&HeaderMap) + Send>;

/// Passes on data and trailers as they arrive, within the time limits of the call.
pub(crate) struct ResponseBody {
    /// Frames that were read and not yet passed on.
    ahead: VecDeque<Result<Frame<Bytes>, BoxError>>,
    rest: Incoming,
    /// Whether `rest` has nothing more.
    ended: bool,
    /// The client whose connection this response occupies.
    borrowed: Option<BorrowedClient>,
    _running: Option<RunningResponse>,
    upstream: Uri,
    limits: TimeLimits,
    /// Completes at the deadline of the call.
    end: Option<Timer>,
    /// Completes if the sandbox loses the access that the call was made with.
    cut: Option<Cut>,
    /// The idle timeout. It runs only while the program is waiting for data.
    silence: Option<Timer>,
    on_trailers: Option<TrailersHook>,
    /// Why the body ends early, after the program got the data before it.
    failure: Option<BoxError>,
    /// A value that has to live as long as the body.
    kept: Option<Box<dyn Send>>,
}

impl ResponseBody {
    /// The URL of the request.
    pub(crate) fn uri(&self) -> &Uri {
        &self.upstream
    }

    pub(crate) fn wrap(
        mut response: Response<Incoming>,
        upstream: Uri,
        limits: TimeLimits,
    ) -> Response<Self> {
        let borrowed = response.extensions_mut().remove();
        let running = RunningResponse::begin(&response);
        response.map(|rest| Self {
            _running: running,
            borrowed,
            ahead: VecDeque::new(),
            rest,
            ended: false,
            upstream,
            limits,
            end: limits.deadline().map(|_| Box::pin(limits.over()) as Timer),
            cut: None,
            silence: None,
            on_trailers: None,
            failure: None,
            kept: None,
        })
    }

    /// Aborts the body when `lease` ends, that is, when the sandbox loses its access.
    pub(crate) fn end_with(&mut self, lease: Option<Lease>) {
        self.cut = lease.map(Lease::into_cut);
    }

    /// Drops `kept` with the body.
    pub(crate) fn keep(&mut self, kept: impl Send + 'static) {
        self.kept = Some(Box::new(kept));
    }

    pub(crate) fn on_trailers(&mut self, hook: impl FnOnce(&HeaderMap) + Send + 'static) {
        self.on_trailers = Some(Box::new(hook));
    }

    /// Returns all data without consuming it. `None` if the body is large, slow or broken.
    pub(crate) async fn inspect(&mut self) -> Option<Vec<u8>> {
        self.inspect_within(INSPECTED_MAX, INSPECTION_TIMEOUT).await
    }

    /// Like [`Self::inspect`], for up to `max` bytes.
    pub(crate) async fn inspect_within(&mut self, max: usize, time: Duration) -> Option<Vec<u8>> {
        if self.size_hint().lower() > max as u64 {
            return None;
        }
        let reading = async {
            let mut length = self.length_ahead();
            while !self.ended && length <= max {
                let frame = self.rest.frame().await;
                self.ended = !matches!(frame, Some(Ok(_)));
                if let Some(Ok(frame)) = &frame {
                    length += frame.data_ref().map_or(0, Bytes::len);
                }
                self.ahead.extend(frame.map(|f| f.map_err(BoxError::from)));
            }
        };
        timeout(time, reading).await.ok()?;
        let is_whole = self.ended && self.ahead.iter().all(Result::is_ok);
        is_whole.then(|| Vec::from_iter(self.data_ahead().map(|data| &data[..])).concat())
    }

    /// Replaces a body that [`Self::inspect`] has returned.
    pub(crate) fn replace(&mut self, data: Vec<u8>) {
        self.ahead = VecDeque::from([Ok(Frame::data(data.into()))]);
    }

    fn data_ahead(&self) -> impl Iterator<Item = &Bytes> {
        self.ahead.iter().flatten().filter_map(Frame::data_ref)
    }

    fn length_ahead(&self) -> usize {
        self.data_ahead().map(Bytes::len).sum()
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> PolledFrame {
        if let Some(frame) = self.ahead.pop_front() {
            return Poll::Ready(Some(frame));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        if let Some(Poll::Ready(why)) = self.end.as_mut().map(|end| end.as_mut().poll(cx)) {
            return Poll::Ready(Some(Err(why.into())));
        }
        if let Some(Poll::Ready(why)) = self.cut.as_mut().map(|cut| cut.as_mut().poll(cx)) {
            return Poll::Ready(Some(Err(why)));
        }
        if let Poll::Ready(frame) = Pin::new(&mut self.rest).poll_frame(cx) {
            // The idle time counts only while the program reads: a slow reader is not the
            // upstream's fault.
            self.silence = None;
            self.ended = frame.is_none();
            return Poll::Ready(frame.map(|f| f.map_err(BoxError::from)));
        }
        let limits = self.limits;
        if !limits.has_idle() {
            return Poll::Pending;
        }
        let silence = self
            .silence
            .get_or_insert_with(|| Box::pin(limits.silence()));
        let why = ready!(silence.as_mut().poll(cx));
        Poll::Ready(Some(Err(why.into())))
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        let is_complete = self.ended || self.rest.is_end_stream();
        if is_complete && let Some(borrowed) = self.borrowed.take() {
            borrowed.give_back();
        }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let this = self.get_mut();
        if let Some(failure) = this.failure.take() {
            return Poll::Ready(Some(Err(failure)));
        }
        match ready!(this.poll_next(cx)).transpose() {
            Ok(frame) => {
                if let Some(trailers) = frame.as_ref().and_then(Frame::trailers_ref)
                    && let Some(hook) = this.on_trailers.take()
                {
                    hook(trailers);
                }
                Poll::Ready(frame.map(Ok))
            }
            Err(failure) => {
                let host = this.upstream.host().unwrap_or_default();
                match failure.downcast_ref::<hyper::Error>() {
                    Some(error) => {
                        log_cut(
                            host,
                            format_args!("the upstream ended it: {}", root_cause(error)),
                        );
                    }
                    None => log_cut(host, &failure),
                }

                // The connection may be dead, so no other call gets it.
                this.borrowed = None;

                // hyper discards its unsent data when a body fails. Returning `Pending` once lets
                // it flush first.
                (this.ended, this.failure) = (true, Some(failure));
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ahead.is_empty() && self.failure.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        body::longer(&self.rest.size_hint(), self.length_ahead())
    }
}
