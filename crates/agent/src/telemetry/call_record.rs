//! Builds the record of one call that a program makes through the agent: its host, path and status,
//! the provider whose token it got, and for a model, the usage that the response reports.
//!
//! The handlers fill the record in as they learn more. It then travels with the response body, and
//! goes to the `Recorder` when that is dropped. "Token" has two meanings here: `set_token` is about
//! the credential, while `uses_tokens` and the usage count a model's units of text.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use evermint_client::{Call, Token};
use evermint_core::time::millis;
use http::{Method, Response, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error_response::REASON;
use crate::telemetry::recorder::{Outcome, Recorder};
use crate::telemetry::usage::{ScannedUsage, UsageScanner};
use crate::upstream::body::{Body, BoxError};
use crate::upstream::echo::{EchoedToken, SentSecret};

/// Longest text in a record, in bytes.
const TEXT_MAX: usize = 512;

/// Goes to the recorder when it is dropped. Does nothing if calls are not recorded.
pub(crate) struct CallRecord(Option<Running>);

/// How far the last attempt of a call got.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    NotSent,
    /// The upstream may have the request.
    Unanswered,
    Answered(StatusCode),
}

struct Running {
    recorder: Arc<Recorder>,
    call: Call,
    /// Lets a shutdown wait until this call is recorded.
    _running: TaskTrackerToken,
    began: Instant,
    delivery: Delivery,
    /// Whether the request makes a model use tokens.
    uses_tokens: bool,
    /// Reads the usage from the response while it passes.
    scanner: Option<UsageScanner>,
    /// Whether the program has received the whole response.
    has_ended: bool,
}

impl CallRecord {
    pub(crate) fn begin(recorder: Option<&Arc<Recorder>>, method: &Method) -> Self {
        Self(recorder.map(|recorder| Running {
            recorder: Arc::clone(recorder),
            _running: recorder.running.token(),
            call: Call {
                method: cut(method.as_str()),
                ..Call::default()
            },
            began: Instant::now(),
            delivery: Delivery::NotSent,
            uses_tokens: false,
            has_ended: false,
            scanner: None,
        }))
    }

    pub(crate) fn set_host(&mut self, host: &str, port: Option<u16>) {
        let Some(running) = &mut self.0 else { return };
        running.call.host = match port {
            None | Some(80 | 443) => cut(host),
            Some(port) if host.contains(':') && !host.starts_with('[') => {
                cut(&format!("[{host}]:{port}"))
            }
            Some(port) => cut(&format!("{host}:{port}")),
        };
    }

    pub(crate) fn has_host(&self) -> bool {
        (self.0.as_ref()).is_some_and(|running| !running.call.host.is_empty())
    }

    /// Sets the path. If it contains one of these secrets, the whole path is left out.
    pub(crate) fn set_path(&mut self, path: &str, secrets: &[SentSecret]) {
        let Some(running) = &mut self.0 else { return };
        let mut secrets = secrets.iter().filter_map(|(_, secret)| secret.expose_str());
        // Most paths are shorter than any token, and need no search.
        let is_in_path = |secret: &str| secret.len() <= path.len() && path.contains(secret);
        running.call.path = if secrets.any(is_in_path) {
            "[CREDENTIAL]".to_owned()
        } else {
            cut(path)
        };
    }

    pub(crate) fn set_token(&mut self, provider: &str, token: Token<'_>) {
        if let Some(running) = &mut self.0 {
            running.call.provider = cut(provider);
            running.call.generation = token.generation().map_or(0, |generation| generation.0);
        }
    }

    pub(crate) fn set_delivery(&mut self, delivery: Delivery) {
        if let Some(running) = &mut self.0 {
            running.delivery = delivery;
        }
    }

    pub(crate) fn set_tool(&mut self, tool: &str) {
        if let Some(running) = &mut self.0 {
            running.call.tool = cut(tool);
        }
    }

    /// Records the access rule that the call has violated.
    pub(crate) fn set_rule(&mut self, rule: &str) {
        if let Some(running) = &mut self.0 {
            running.call.rule = cut(rule);
        }
    }

    /// Looks for token counts in the response. `model` is the one that the request names, if the
    /// agent knows it.
    pub(crate) fn expect_usage(&mut self, model: Option<&str>) {
        if let Some(running) = &mut self.0 {
            running.uses_tokens = true;
            running.call.model = cut(model.unwrap_or_default());
        }
    }

    /// Records the status of the response, and attaches the record to its body, so that the call
    /// ends when the body does.
    pub(crate) fn end_with(self, response: Response<Body>) -> Response<Body> {
        let Some(mut running) = self.0 else {
            return response;
        };
        running.call.status = response.status().as_u16().into();
        if let Some(reason) = response.headers().get(REASON) {
            running.call.reason = cut(reason.to_str().unwrap_or_default());
        }
        if running.uses_tokens && response.status().is_success() {
            running.scanner = Some(UsageScanner::new(response.headers()));
        }
        running.has_ended = response.body().is_end_stream();
        response.map(|body| RecordedBody { body, running }.boxed_unsync())
    }
}

/// Shortens a text to `TEXT_MAX`, at a character boundary.
fn cut(text: &str) -> String {
    let end = (0..=text.len().min(TEXT_MAX))
        .rev()
        .find(|at| text.is_char_boundary(*at));
    text[..end.unwrap_or(0)].to_owned()
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut call = std::mem::take(&mut self.call);
        let duration = self.began.elapsed();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        call.time_ms = millis(now.saturating_sub(duration));
        call.duration_ms = millis(duration);

        if self.uses_tokens && self.delivery.may_be_billed() {
            let scanned = self
                .scanner
                .take()
                .map(|scanner| scanner.finish(self.has_ended));
            let ScannedUsage {
                tokens,
                is_complete,
                model,
            } = scanned.unwrap_or_default();
            call.usage = tokens;
            call.usage_incomplete = !is_complete;
            if call.model.is_empty() {
                call.model = cut(&model.unwrap_or_default());
            }
        }

        let outcome = outcome(&call, self.delivery);
        self.recorder.add(call, outcome);
    }
}

impl Delivery {
    /// Whether the model may have worked on the call.
    fn may_be_billed(self) -> bool {
        match self {
            Self::NotSent => false,
            Self::Unanswered => true,
            Self::Answered(status) => status.as_u16() < 300,
        }
    }
}

fn outcome(call: &Call, delivery: Delivery) -> Outcome {
    match (call.status, call.reason.as_str()) {
        // A call that was cut after it was sent gets the same response as a refused one.
        _ if delivery == Delivery::Unanswered => Outcome::Failed,
        // gRPC calls are refused with status 200.
        (_, "rule-refused") => Outcome::Refused,
        (403, reason) if !reason.is_empty() => Outcome::Refused,
        (1..400, "") => Outcome::Succeeded,
        _ => Outcome::Failed,
    }
}

struct RecordedBody {
    body: Body,
    running: Running,
}

impl HttpBody for RecordedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let (Some(scanner), Some(Ok(frame))) = (&mut this.running.scanner, &frame)
            && let Some(data) = frame.data_ref()
        {
            scanner.feed(data);
        }
        if matches!(&frame, Some(Err(error)) if error.is::<EchoedToken>()) {
            EchoedToken::REASON.clone_into(&mut this.running.call.reason);
        }
        this.running.has_ended = match &frame {
            Some(Ok(_)) => this.body.is_end_stream(),
            Some(Err(_)) => false,
            None => true,
        };
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
