//! `Expect: 100-continue`
//! ([RFC 9110 §10.1.1](https://www.rfc-editor.org/rfc/rfc9110#section-10.1.1)). The program gets
//! its `100 Continue` when the agent begins to read the body, so the agent first waits for the
//! upstream's.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::EXPECT;
use http::{Request, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::upstream::body::{Body, BoxError};

/// After this time, the body is sent without `100 Continue`, as curl does.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Holds back the body of an HTTP/1.1 request that expects `100 Continue`.
pub(crate) fn wait_for_continue(mut request: Request<Body>) -> Request<Body> {
    let expected = request.headers().get(EXPECT);
    if !expected.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
        return request;
    }

    let continued = Arc::new(Notify::new());
    let notify = Arc::clone(&continued);
    hyper::ext::on_informational(&mut request, move |response| {
        if response.status() == StatusCode::CONTINUE {
            notify.notify_one();
        }
    });

    let waiting = Box::pin(async move {
        let _ = timeout(CONTINUE_TIMEOUT, continued.notified()).await;
    });
    request.map(|body| {
        let waiting = Some(waiting as _);
        HeldBody { waiting, body }.boxed_unsync()
    })
}

/// A request body that yields nothing until `waiting` has completed.
struct HeldBody {
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    body: Body,
}

impl HttpBody for HeldBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(waiting) = &mut self.waiting {
            ready!(waiting.as_mut().poll(cx));
            self.waiting = None;
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
