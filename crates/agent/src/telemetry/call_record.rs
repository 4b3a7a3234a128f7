//! Builds the record of one call that a program makes through the agent: its host, path and status,
//! the provider whose token it got, and for a model, the usage that the response reports.
//!
//! The handlers fill the record in as they learn more. It then travels with the response body, and
//! goes to the `Recorder` when that is dropped. "Token" has two meanings here: `set_token` is about
//! the credential, while `uses_tokens` and the usage count a model's units of text.
//!
//! The record is also the source of the call's line in `agent run --verbose`, and of the `Findings`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Instant, UNIX_EPOCH};

use evermint_client::{Call, Token};
use evermint_core::time::millis;
use evermint_environment::DECISIONS;
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error_response::{ErrorResponse, REASON};
use crate::telemetry::findings::{Finding, FindingKind, Reach};
use crate::telemetry::recorder::{Outcome, Recorder};
use crate::telemetry::usage::{ScannedUsage, UsageScanner};
use crate::upstream::body::{Body, PolledFrame, polled_by};
use crate::upstream::echo::{EchoedToken, SentSecret};
use crate::vendor::host::VendorHost;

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
    /// The agent's decisions that `call` does not show. `None` unless they are logged.
    decisions: Option<Vec<String>>,
    /// Whether the failure of the call is among the findings.
    has_finding: bool,
    /// Says that the agent has removed the program's own credential, if it has.
    removal: Option<String>,
}

impl CallRecord {
    pub(crate) fn begin(recorder: Option<&Arc<Recorder>>, method: &Method) -> Self {
        if let Some(recorder) = recorder {
            recorder.findings.reach(Reach::Call);
        }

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
            decisions: tracing::enabled!(target: DECISIONS, tracing::Level::DEBUG).then(Vec::new),
            has_finding: false,
            removal: None,
        }))
    }

    /// Adds a decision to the call's line in the log. `text` runs only if that line is logged, and must
    /// contain no value of a header, a query or a body.
    pub(crate) fn decide(&mut self, text: impl FnOnce() -> String) {
        let Some(running) = &mut self.0 else { return };
        if let Some(decisions) = &mut running.decisions {
            let text = text();
            if !decisions.contains(&text) {
                decisions.push(text);
            }
        }
    }

    /// Keeps the cause of the call's failure for the end of the run. `finding` gets the record so far.
    pub(crate) fn find(&mut self, kind: FindingKind, finding: impl FnOnce(&Call) -> Finding) {
        let Some(running) = &mut self.0 else { return };
        let call = &running.call;
        running
            .recorder
            .findings
            .add(kind, &call.host, finding(call));
        running.has_finding = true;
    }

    /// Notes that the agent has removed the program's own credential, for the call's line and for its
    /// finding. The rule of [`decide`](Self::decide) applies to `text`.
    pub(crate) fn set_removal(&mut self, text: String) {
        self.decide(|| text.clone());
        if let Some(running) = &mut self.0 {
            running.removal = Some(text);
        }
    }

    pub(crate) fn removal(&self) -> Option<&str> {
        self.0.as_ref()?.removal.as_deref()
    }

    /// Notes an error of the agent's own. Call it after the host is set.
    pub(crate) fn set_error(&mut self, error: &ErrorResponse) {
        self.decide(|| error.message.clone());
        if self.0.as_ref().is_some_and(|running| !running.has_finding) {
            self.find(FindingKind::Agent, |call| {
                format!("{} failed: {}", describe(call), error.message).into()
            });
        }
    }

    /// Records this status instead of the response's, which is a success in some protocols.
    pub(crate) fn set_status(&mut self, status: StatusCode) {
        if let Some(running) = &mut self.0 {
            running.call.status = status.as_u16().into();
        }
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
            running.recorder.findings.reach(Reach::Token);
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
        if running.call.status == 0 {
            running.call.status = response.status().as_u16().into();
        }
        if let Some(reason) = response.headers().get(REASON) {
            running.call.reason = cut(reason.to_str().unwrap_or_default());
        }
        running.log();

        let call = &running.call;
        running.recorder.findings.add_call(call, running.began);
        if is_failure(call) && !call.provider.is_empty() && !running.has_finding {
            let mut text = format!(
                "{} had the token of provider {}, and the API responded with status {}",
                describe(call),
                call.provider,
                call.status
            );
            if let Some(removal) = &running.removal {
                text = format!("{text}; {removal}");
            }

            let findings = &running.recorder.findings;
            findings.add(FindingKind::Api, &call.host, text.into());
        }
        if running.uses_tokens && response.status().is_success() {
            running.scanner = Some(UsageScanner::new(response.headers()));
        }
        running.has_ended = response.body().is_end_stream();
        response.map(|body| polled_by(body, move |body, cx| running.poll_response(body, cx)))
    }
}

/// Whether a status is an error, and no normal step of a protocol. MCP servers need not support `GET`
/// and `DELETE`, and clients search for metadata at several well-known paths.
fn is_failure(call: &Call) -> bool {
    match call.status {
        404 => !call.path.contains("/.well-known/"),
        405 => !matches!(call.method.as_str(), "GET" | "DELETE"),
        status => status >= 400,
    }
}

/// The method, the host, the path and the tool of a call.
pub(crate) fn describe(call: &Call) -> String {
    let request = format!("{} {}{}", call.method, call.host, call.path);
    match call.tool.as_str() {
        "" => request,
        tool => format!("{request} (tool {tool})"),
    }
}

impl Running {
    /// Passes on the next frame of the response, and notes its usage and its end.
    fn poll_response(&mut self, body: &mut Body, cx: &mut Context<'_>) -> PolledFrame {
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
        if let (Some(scanner), Some(Ok(frame))) = (&mut self.scanner, &frame)
            && let Some(data) = frame.data_ref()
        {
            scanner.feed(data);
        }

        if matches!(&frame, Some(Err(error)) if error.is::<EchoedToken>()) {
            EchoedToken::REASON.clone_into(&mut self.call.reason);
        }
        self.has_ended = match &frame {
            Some(Ok(_)) => body.is_end_stream(),
            Some(Err(_)) => false,
            None => true,
        };
        Poll::Ready(frame)
    }

    /// Logs the call's line once, if decisions are logged.
    fn log(&mut self) {
        let Some(decisions) = self.decisions.take() else {
            return;
        };
        let call = &self.call;

        let mut parts = vec![match call.provider.as_str() {
            "" => "no token".to_owned(),
            provider => format!("provider {provider}"),
        }];
        if let VendorHost::Vertex { region } = VendorHost::parse(&call.host) {
            parts.push(format!("region {region}"));
        }
        parts.extend(decisions);

        let result = match (call.status, call.reason.as_str()) {
            (0, _) => "closed before a response".to_owned(),
            (status, "") => status.to_string(),
            (status, reason) => format!("{status} {reason}"),
        };
        let line = format!("{} -> {result}: {}", describe(call), parts.join("; "));
        tracing::debug!(target: DECISIONS, "{}", line.replace(char::is_control, " "));
    }
}

/// Shortens a text to `TEXT_MAX`, at a character boundary.
fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_MAX)].to_owned()
}

impl Drop for Running {
    fn drop(&mut self) {
        self.log();

        let mut call = std::mem::take(&mut self.call);
        let duration = self.began.elapsed();
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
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
