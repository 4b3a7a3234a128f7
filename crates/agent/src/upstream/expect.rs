//! `Expect: 100-continue`
//! ([RFC 9110 §10.1.1](https://www.rfc-editor.org/rfc/rfc9110#section-10.1.1)). The program gets
//! its `100 Continue` when the agent begins to read the body, so the agent first waits for the
//! upstream's.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, ready};
use std::time::Duration;

use http::header::EXPECT;
use http::{Request, StatusCode};
use http_body::Body as _;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::upstream::body::{Body, polled_by};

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

    let mut waiting = Some(Box::pin(async move {
        let _ = timeout(CONTINUE_TIMEOUT, continued.notified()).await;
    }));

    let after_waiting = move |body: &mut Body, cx: &mut Context<'_>| {
        if let Some(unfinished) = &mut waiting {
            ready!(unfinished.as_mut().poll(cx));
            waiting = None;
        }
        Pin::new(body).poll_frame(cx)
    };
    request.map(|body| polled_by(body, after_waiting))
}
