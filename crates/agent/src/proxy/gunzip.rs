//! Decompresses the event stream of an MCP server that uses gzip although the agent has not accepted it.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use flate2::write::MultiGzDecoder;
use http::Response;
use http::header::CONTENT_ENCODING;
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt as _;

use crate::proxy::mcp_stream::is_open_stream;
use crate::upstream::body::{Body, BoxError, PolledFrame};

/// The most compressed bytes in one step. They expand to about a thousand times as many at most.
const STEP_MAX: usize = 1 << 10;

/// Returns any other response as it is.
pub(super) fn event_stream(mut response: Response<Body>) -> Response<Body> {
    let encoding = response.headers().get(CONTENT_ENCODING);
    let is_gzip = encoding.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip"));
    if !is_gzip || !is_open_stream(&response) {
        return response;
    }

    response.headers_mut().remove(CONTENT_ENCODING);
    response.map(|body| {
        let decompressed = Decompressed {
            body,
            input: Bytes::new(),
            decoder: MultiGzDecoder::new(Vec::new()),
        };
        decompressed.boxed_unsync()
    })
}

struct Decompressed {
    body: Body,
    /// The rest of the last frame of `body`.
    input: Bytes,
    decoder: MultiGzDecoder<Vec<u8>>,
}

impl Decompressed {
    fn step(&mut self) -> std::io::Result<Bytes> {
        let size = self.input.len().min(STEP_MAX);
        self.decoder.write_all(&self.input[..size])?;
        self.decoder.flush()?;
        self.input.advance(size);
        Ok(std::mem::take(self.decoder.get_mut()).into())
    }
}

impl HttpBody for Decompressed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let this = self.get_mut();
        loop {
            while !this.input.is_empty() {
                let output = this.step()?;
                if !output.is_empty() {
                    return Poll::Ready(Some(Ok(Frame::data(output))));
                }
            }

            let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(cx)) else {
                return Poll::Ready(None);
            };
            match frame?.into_data() {
                Ok(data) => this.input = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    }
}
