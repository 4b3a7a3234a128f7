//! Puts the agent's own replies into the event streams of MCP's older HTTP+SSE transport.
//!
//! There, a client opens a stream with GET, and its first event, `endpoint`, names the URL for the
//! client's messages. The client reads replies only from the stream, so it would wait for ever for one
//! that the agent gives in the response to its POST.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use evermint_client::Credential;
use evermint_runtime::lock;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::access;
use crate::proxy::target::ProxyTarget;
use crate::state::AgentState;
use crate::upstream::body::{Body, BoxError, PolledFrame};

const EVENT_STREAM: &str = "text/event-stream";

/// How far into a stream the event `endpoint` may be, and the longest line that is kept, in bytes.
const SEARCHED_MAX: usize = 8 << 10;
/// How many replies may wait for one stream, and how long a further one waits for room.
const WAITING_MAX: usize = 16;
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a request opens the event stream of what is known to be an MCP server. The agent cannot add
/// replies to a compressed stream, but leaves the compression of other streams alone.
pub(super) fn is_expected(state: &AgentState, endpoint: &ProxyTarget, head: &Parts) -> bool {
    let accept = head.headers.get(ACCEPT).and_then(|v| v.to_str().ok());
    if head.method != Method::GET || !accept.is_some_and(|types| types.contains(EVENT_STREAM)) {
        return false;
    }

    let has_usual_path = head.uri.path().split('/').any(|segment| segment == "sse");
    let is_for_mcp = |credential: Credential<'_>| {
        let policy = credential.access();
        has_usual_path
            || credential.key().split('_').any(|word| word == "MCP")
            || policy.is_some_and(|policy| access::checks_mcp(policy, &head.uri))
    };
    endpoint
        .credentials(&state.client.snapshot())
        .any(is_for_mcp)
}

/// Asks the server for a stream without compression.
pub(super) fn refuse_compression(headers: &mut HeaderMap) {
    if let Some(encodings) = headers.get_mut(ACCEPT_ENCODING) {
        *encodings = HeaderValue::from_static("identity");
    }
}

/// Whether a response is an event stream that stays open.
pub(super) fn is_open_stream(response: &Response<Body>) -> bool {
    let media = response.headers().get(CONTENT_TYPE);
    response.status() == StatusCode::OK
        && media.is_some_and(|media| media.as_bytes().starts_with(EVENT_STREAM.as_bytes()))
        && !response.headers().contains_key(CONTENT_LENGTH)
}

/// The open streams of one sandbox.
#[derive(Clone, Default)]
pub(crate) struct EventStreams(Arc<Mutex<Vec<OpenStream>>>);

struct OpenStream {
    endpoint: ProxyTarget,
    /// The end of the path and the query to which the client posts.
    target: String,
    replies: mpsc::Sender<Bytes>,
}

/// Takes the replies for one stream.
pub(super) struct Replies(mpsc::Sender<Bytes>);

impl EventStreams {
    /// The stream whose client posts to `uri`.
    pub(super) fn find(&self, endpoint: &ProxyTarget, uri: &Uri) -> Option<Replies> {
        let target = uri.path_and_query()?.as_str();
        let streams = lock(&self.0);
        let mut newest_first = streams.iter().rev();
        let found = newest_first.find(|s| s.endpoint == *endpoint && target.ends_with(&s.target));
        found.map(|stream| Replies(stream.replies.clone()))
    }

    /// Watches a response, if it may be such a stream.
    pub(super) fn watch(
        &self,
        endpoint: &ProxyTarget,
        method: &Method,
        response: Response<Body>,
    ) -> Response<Body> {
        let encoding = response.headers().get(CONTENT_ENCODING);
        let is_compressed = encoding.is_some_and(|encoding| encoding != "identity");
        if method != Method::GET || is_compressed || !is_open_stream(&response) {
            return response;
        }

        response.map(|body| {
            let watched = WatchedStream {
                body,
                streams: self.clone(),
                endpoint: endpoint.clone(),
                parser: EventParser::default(),
                searched: 0,
                replies: None,
            };
            watched.boxed_unsync()
        })
    }
}

impl Replies {
    /// `None` if the stream has ended, or its client does not read it.
    pub(super) async fn send(&self, reply: &Value) -> Option<()> {
        let event = format!("event: message\ndata: {reply}\n\n");
        self.0.send_timeout(event.into(), SEND_TIMEOUT).await.ok()
    }
}

/// The server's stream, with the agent's replies between its events.
struct WatchedStream {
    body: Body,
    streams: EventStreams,
    endpoint: ProxyTarget,
    parser: EventParser,
    /// The bytes so far without the event `endpoint`.
    searched: usize,
    /// Set after that event.
    replies: Option<mpsc::Receiver<Bytes>>,
}

impl WatchedStream {
    fn read(&mut self, data: &[u8]) {
        if self.replies.is_some() {
            self.parser.feed(data);
        } else if self.searched < SEARCHED_MAX {
            self.searched += data.len();
            if let Some(url) = self.parser.feed(data) {
                self.register(&url);
            }
        }
    }

    /// `url` is absolute, or relative to that of the stream.
    fn register(&mut self, url: &str) {
        let absolute = url.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some());
        let target = match absolute.as_ref().and_then(Uri::path_and_query) {
            Some(target) => target.as_str(),
            None => url.trim_start_matches('.'),
        };
        if target.is_empty() {
            return;
        }

        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.replies = Some(receiver);
        lock(&self.streams.0).push(OpenStream {
            endpoint: self.endpoint.clone(),
            target: target.to_owned(),
            replies: sender,
        });
    }
}

impl HttpBody for WatchedStream {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let this = self.get_mut();
        if this.parser.is_between_events()
            && let Some(replies) = &mut this.replies
            && let Poll::Ready(Some(reply)) = replies.poll_recv(cx)
        {
            return Poll::Ready(Some(Ok(Frame::data(reply))));
        }

        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            this.read(data);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

impl Drop for WatchedStream {
    fn drop(&mut self) {
        if let Some(replies) = self.replies.take() {
            drop(replies);
            lock(&self.streams.0).retain(|stream| !stream.replies.is_closed());
        }
    }
}

/// Follows the lines of [server-sent events](https://html.spec.whatwg.org/multipage/server-sent-events.html#parsing-an-event-stream).
#[derive(Default)]
struct EventParser {
    /// The beginning of the current line.
    line: Vec<u8>,
    follows_carriage_return: bool,
    /// Whether the current event has a field yet.
    is_in_event: bool,
    is_endpoint: bool,
    data: Vec<u8>,
}

impl EventParser {
    fn is_between_events(&self) -> bool {
        self.line.is_empty() && !self.is_in_event
    }

    /// Returns the data of an event `endpoint` that ends in these bytes.
    fn feed(&mut self, bytes: &[u8]) -> Option<String> {
        let mut url = None;
        for &byte in bytes {
            match byte {
                b'\n' if self.follows_carriage_return => {}
                b'\n' | b'\r' => url = self.end_line().or(url),
                _ if self.line.len() < SEARCHED_MAX => self.line.push(byte),
                _ => {}
            }
            self.follows_carriage_return = byte == b'\r';
        }
        url
    }

    fn end_line(&mut self) -> Option<String> {
        let line = std::mem::take(&mut self.line);
        if line.is_empty() {
            let event = std::mem::take(self);
            return event
                .is_endpoint
                .then(|| String::from_utf8_lossy(&event.data).into_owned());
        }

        // A comment belongs to no event.
        self.is_in_event |= !line.starts_with(b":");
        if let Some(name) = line.strip_prefix(b"event:") {
            self.is_endpoint = name.trim_ascii() == b"endpoint";
        } else if let Some(data) = line.strip_prefix(b"data:") {
            self.data = data.trim_ascii().to_vec();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_is_found_with_each_kind_of_line_end_and_in_any_pieces() {
        for end in ["\n", "\r\n", "\r"] {
            let stream = format!(": hello{end}event: endpoint{end}data: /messages?id=7{end}{end}");
            for size in 1..stream.len() {
                let mut parser = EventParser::default();
                let pieces = stream.as_bytes().chunks(size);
                let found = Vec::from_iter(pieces.filter_map(|piece| parser.feed(piece)));
                assert_eq!(found, ["/messages?id=7"], "{end:?} {size}");
                assert!(parser.is_between_events());
            }
        }
    }

    #[test]
    fn a_reply_fits_only_between_events() {
        for (stream, fits) in [
            ("data: {}\n\n", true),
            ("data: {}\n\n: ping\n", true),
            ("data: {}\r\n", false),
            ("data: {}\n: ping\n", false),
            ("data: {}\n\nda", false),
        ] {
            let mut parser = EventParser::default();
            parser.feed(stream.as_bytes());
            assert_eq!(parser.is_between_events(), fits, "{stream:?}");
        }
    }
}
