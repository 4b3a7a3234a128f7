//! Ends a streaming response when its caller's credentials expire or are revoked.

use std::sync::Arc;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use evermint_core::port::StateView;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tonic::Status;

use crate::auth::caller::Caller;

/// Forwards the messages of `response` while the caller's login is valid, and then ends it with the
/// error as its status.
pub(super) fn until_logout(
    response: Response,
    caller: Caller,
    view: Arc<dyn StateView>,
) -> Response {
    response.map(|body| {
        let frames = futures::stream::unfold(Some((body, caller, view)), async |stream| {
            let (mut body, caller, view) = stream?;
            let next = tokio::select! {
                biased;
                error = caller.ended(&*view) => Err(error),
                frame = body.frame() => Ok(frame?),
            };
            Some(match next {
                Ok(frame) => (frame, Some((body, caller, view))),
                Err(error) => {
                    let mut trailers = HeaderMap::new();
                    let added = Status::from(error).add_header(&mut trailers);
                    let last = added.map(|()| Frame::trailers(trailers));
                    (last.map_err(axum::Error::new), None)
                }
            })
        });
        Body::new(StreamBody::new(frames))
    })
}
