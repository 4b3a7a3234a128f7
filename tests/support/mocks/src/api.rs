//! An API that accepts calls of OpenAI's, Anthropic's and Google's SDKs and of the Azure CLI,
//! checks their tokens, and records the requests.
//!
//! The request header `x-test` selects a special behaviour: `gated` waits before the second event
//! of a stream until [`Api::open`], `endless` streams without an end, `hang` never answers, `stall`
//! stops in the middle, `forbidden` and `missing` refuse bad tokens with status 403 and 404, `echo`
//! and `echo-head` return the header `authorization` in the body and in a header.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, SET_COOKIE};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::request::Parts;
use http::{HeaderMap, Request, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Decides whether a token is valid now.
pub type TokenCheck = Arc<dyn Fn(String) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A recorded request.
#[derive(Clone, Debug)]
pub struct Seen {
    /// Such as `POST`.
    pub method: String,
    /// Its path and query.
    pub path: String,
    /// As the API received them.
    pub headers: HeaderMap,
    /// Its body, if it is JSON.
    pub body: Value,
    /// The token in the request.
    pub token: String,
}

/// A running API; stopped when it is dropped.
pub struct Api {
    address: SocketAddr,
    shared: Arc<Shared>,
    _server: JoinSet<()>,
}

struct Shared {
    good: Mutex<BTreeSet<String>>,
    token_check: Option<TokenCheck>,
    seen: watch::Sender<Vec<Seen>>,
    release: watch::Sender<bool>,
    /// Bytes of endless streams that clients have read.
    produced: AtomicU64,
    /// Number of open streams.
    streams: watch::Sender<i64>,
}

impl Api {
    /// Starts an API that accepts the tokens of [`Api::accept`].
    ///
    /// # Panics
    /// If it cannot listen.
    pub async fn start() -> Self {
        Self::with(None).await
    }

    /// Starts an API that calls `token_check` for every token, and records no requests.
    ///
    /// # Panics
    /// If it cannot listen.
    pub async fn checking(token_check: TokenCheck) -> Self {
        Self::with(Some(token_check)).await
    }

    async fn with(token_check: Option<TokenCheck>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let shared = Arc::new(Shared {
            good: Mutex::default(),
            token_check,
            seen: watch::Sender::new(Vec::new()),
            release: watch::Sender::new(false),
            produced: AtomicU64::new(0),
            streams: watch::Sender::new(0),
        });
        let router = Router::new()
            .fallback(answer)
            .with_state(Arc::clone(&shared));
        let mut server = JoinSet::new();
        server.spawn(async move {
            let _ = axum::serve(listener, router).await;
        });
        Self {
            address,
            shared,
            _server: server,
        }
    }

    /// Sets the accepted tokens.
    pub fn accept(&self, tokens: &[&str]) {
        let mut good = self
            .shared
            .good
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *good = tokens.iter().map(|t| (*t).to_owned()).collect();
    }

    /// Continues gated streams.
    pub fn open(&self) {
        self.shared.release.send_replace(true);
    }

    /// Base URL of the API.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Address of the API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The recorded requests.
    pub fn seen(&self) -> Vec<Seen> {
        self.shared.seen.borrow().clone()
    }

    /// The last recorded request.
    ///
    /// # Panics
    /// If there was none.
    pub fn last(&self) -> Seen {
        self.seen().pop().expect("a request")
    }

    /// Bytes of endless streams that clients have read.
    pub fn produced(&self) -> u64 {
        self.shared.produced.load(Ordering::Relaxed)
    }

    /// Waits until this many requests were recorded.
    pub async fn until_seen(&self, count: usize) {
        let mut seen = self.shared.seen.subscribe();
        let _ = crate::within("a request", seen.wait_for(|seen| seen.len() >= count)).await;
    }

    /// Waits until this many streams are open.
    pub async fn until_streams(&self, count: i64) {
        let mut streams = self.shared.streams.subscribe();
        let _ = crate::within("streams", streams.wait_for(|now| *now == count)).await;
    }
}

/// Counts an open stream until it is dropped.
struct Underway(Arc<Shared>);

impl Underway {
    fn new(shared: &Arc<Shared>) -> Self {
        shared.streams.send_modify(|n| *n += 1);
        Self(Arc::clone(shared))
    }
}

impl Drop for Underway {
    fn drop(&mut self) {
        self.0.streams.send_modify(|n| *n -= 1);
    }
}

async fn answer(State(shared): State<Arc<Shared>>, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    let body = axum::body::to_bytes(body, 64 << 20)
        .await
        .unwrap_or_default();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let token = token_of(&head);
    let path = head.uri.path().to_owned();
    if shared.token_check.is_none() {
        let seen = Seen {
            method: head.method.to_string(),
            path: head
                .uri
                .path_and_query()
                .map(ToString::to_string)
                .unwrap_or_default(),
            headers: head.headers.clone(),
            body: body.clone(),
            token: token.clone(),
        };
        shared.seen.send_modify(|all| all.push(seen));
    }
    let verdict = match &shared.token_check {
        Some(token_check) => token_check(token.clone()).await,
        None => {
            let good = shared.good.lock().unwrap_or_else(PoisonError::into_inner);
            good.contains(&token)
                .then_some(())
                .ok_or_else(|| "it is not accepted".to_owned())
        }
    };
    let special = head
        .headers
        .get("x-test")
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    if let Err(why) = verdict {
        // Some APIs repeat the refused token in their error.
        let error = json!({"error": {"message": format!("bad token {token}: {why}")}});
        let status = match special {
            "forbidden" => StatusCode::FORBIDDEN,
            "missing" => StatusCode::NOT_FOUND,
            _ => StatusCode::UNAUTHORIZED,
        };
        return (status, axum::Json(error)).into_response();
    }
    if special == "hang" {
        let _underway = Underway::new(&shared);
        return std::future::pending().await;
    }
    if special.starts_with("echo") {
        let shown = &head.headers[AUTHORIZATION];
        if special == "echo-head" {
            return ([("x-echo", shown)], "").into_response();
        }
        let (begin, end) = shown.as_bytes().split_at(shown.len() - 4);
        let parts = [b"data: ", begin, end, b"\n\n"].map(Bytes::copy_from_slice);
        let parts = stream::iter(parts.map(Ok::<_, !>));
        return Body::from_stream(parts).into_response();
    }
    let streamed = body["stream"] == true || path.contains(":stream");
    if streamed || special == "endless" || special == "stall" {
        return events(&shared, &path, special);
    }
    let answer = whole(&path, &body);
    (
        [(SET_COOKIE, "session=of-the-upstream")],
        axum::Json(answer),
    )
        .into_response()
}

/// Returns the token from any of the supported headers or parameters.
fn token_of(head: &Parts) -> String {
    let header = |name: &str| head.headers.get(name).and_then(|v| v.to_str().ok());
    let query = || {
        let mut pairs = head
            .uri
            .query()?
            .split('&')
            .filter_map(|pair| pair.split_once('='));
        pairs
            .find(|(name, _)| *name == "key")
            .map(|(_, value)| value)
    };
    let bearer = header(AUTHORIZATION.as_str()).and_then(|v| v.strip_prefix("Bearer "));
    let basic = || {
        let encoded = header(AUTHORIZATION.as_str())?.strip_prefix("Basic ")?;
        let pair = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        Some(pair.strip_prefix("robot:")?.to_owned())
    };
    let token = bearer
        .or(header("x-api-key"))
        .or(header("x-goog-api-key"))
        .or_else(query);
    token.map(str::to_owned).or_else(basic).unwrap_or_default()
}

fn is_anthropic(path: &str) -> bool {
    path.ends_with("/messages") || path.contains("awPredict")
}

/// Returns a complete response.
fn whole(path: &str, body: &Value) -> Value {
    if path.ends_with("count_tokens") || path.contains("count-tokens") {
        json!({"input_tokens": 7})
    } else if is_anthropic(path) {
        json!({
            "id": "msg_1", "type": "message", "role": "assistant", "model": "routed",
            "content": [{"type": "text", "text": "hello"}],
            "stop_reason": "end_turn", "stop_sequence": null,
            "usage": {"input_tokens": 1, "output_tokens": 1},
        })
    } else if path.contains(":generateContent") {
        json!({"candidates": [{"content": {"role": "model", "parts": [{"text": "hello"}]}, "finishReason": "STOP"}]})
    } else if path.ends_with("/chat/completions") {
        json!({
            "id": "chatcmpl-1", "object": "chat.completion", "created": 1, "model": body["model"],
            "choices": [{"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "hello"}}],
            "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2},
        })
    } else if path == "/subscriptions" {
        json!({"value": [{"id": "/subscriptions/7", "displayName": "Agents", "state": "Enabled"}]})
    } else {
        json!({"ok": true})
    }
}

const WORDS: [&str; 3] = ["hel", "lo ", "there"];

/// Returns the events of a streamed response.
fn wire(path: &str) -> Vec<String> {
    let event = |name: &str, data: Value| format!("event: {name}\ndata: {data}\n\n");
    if is_anthropic(path) {
        let mut all = vec![
            event(
                "message_start",
                json!({"type": "message_start", "message": {
                "id": "msg_1", "type": "message", "role": "assistant", "model": "routed", "content": [],
                "stop_reason": null, "stop_sequence": null, "usage": {"input_tokens": 1, "output_tokens": 1}}}),
            ),
            event(
                "content_block_start",
                json!({"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}}),
            ),
        ];
        all.extend(WORDS.map(|word| event("content_block_delta", json!({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": word}}))));
        all.push(event(
            "content_block_stop",
            json!({"type": "content_block_stop", "index": 0}),
        ));
        all.push(event("message_delta", json!({"type": "message_delta", "delta": {"stop_reason": "end_turn", "stop_sequence": null}, "usage": {"output_tokens": 3}})));
        all.push(event("message_stop", json!({"type": "message_stop"})));
        return all;
    }
    let chunk = |word: &str| {
        let data = json!({"id": "chatcmpl-1", "object": "chat.completion.chunk", "created": 1, "model": "routed",
            "choices": [{"index": 0, "delta": {"content": word}, "finish_reason": null}]});
        format!("data: {data}\n\n")
    };
    let mut all: Vec<_> = WORDS.map(chunk).into();
    all.push("data: [DONE]\n\n".to_owned());
    all
}

fn events(shared: &Arc<Shared>, path: &str, special: &str) -> Response {
    let underway = Underway::new(shared);
    let headers = [(CONTENT_TYPE, "text/event-stream; charset=utf-8")];
    if special == "endless" {
        let counted = Arc::clone(shared);
        let block = Bytes::from(vec![b'x'; 64 << 10]);
        let endless = stream::repeat(()).map(move |()| {
            let _ = &underway;
            counted
                .produced
                .fetch_add(block.len() as u64, Ordering::Relaxed);
            Ok::<_, !>(block.clone())
        });
        return (headers, Body::from_stream(endless)).into_response();
    }
    let release = (special == "gated").then(|| shared.release.subscribe());
    let stalls = special == "stall";
    let events = stream::iter(wire(path))
        .enumerate()
        .then(move |(at, event)| {
            let _ = &underway;
            let release = release.clone().filter(|_| at == 1);
            async move {
                if let Some(mut release) = release {
                    let _ = release.wait_for(|open| *open).await;
                }
                if stalls && at == 1 {
                    std::future::pending::<()>().await;
                }
                Ok::<_, !>(event)
            }
        });
    (headers, Body::from_stream(events)).into_response()
}
