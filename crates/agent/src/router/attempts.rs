//! Decides whether a call to a model is sent again, and how, after the API did not accept it.
//!
//! Another *attempt* at a call can go to the route's second base URL, go to the route of another
//! provider, or change the request by a [`Repair`]. This happens only after status 400, 403 or 404,
//! or without a connection. The upstream then did nothing, so a retry cannot repeat an action.

use std::collections::VecDeque;

use evermint_client::{Route, Snapshot};
use evermint_environment::route_api::{ApiForm, Location};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::Value;

use crate::error_response::ErrorResponse;
use crate::model_api::call::RoutableCall;
use crate::model_api::model_name::likeness;
use crate::router::repair::Repair;
use crate::router::route;
use crate::router::routed_call::RoutedCall;
use crate::router::working_attempts::{Attempt, WorkingAttempts};
use crate::telemetry::names;
use crate::upstream::body::{Body, full};
use crate::vendor::{target, vertex};

/// The response header that says how a call was changed after a refusal.
const CHANGED: HeaderName = HeaderName::from_static("x-evermint-changed");

/// Maximum number of repairs of one call. An upstream may refuse the *betas* of a call, Anthropic's
/// opt-in features, one at a time.
const REPAIRS_MAX: usize = 24;
/// Maximum number of other routes that are asked for a stored object, such as an earlier response
/// that any of them may have created.
const OTHER_ROUTES_MAX: usize = 4;
/// Maximum size in bytes of a response that is read for its error message.
const ANSWER_MAX: usize = 1 << 20;

pub(crate) type Outcome = Result<Response<Body>, ErrorResponse>;

/// The attempts of one call.
pub(crate) struct Attempts<'a> {
    working: &'a WorkingAttempts,
    /// Identifies the calls for which the same attempt works; `None` if nothing is remembered.
    kind: Option<String>,
    /// The first attempt.
    first: Attempt,
    pub(crate) current: Attempt,
    /// The remaining places to try if the model or object is not found.
    elsewhere: VecDeque<Attempt>,
    /// Whether they are also used if the upstream cannot be reached.
    leaves_in_outage: bool,
    /// The outcome at the first place, which counts if no place has what the call asks for.
    not_found: Option<Outcome>,
    /// The Google Cloud project, if the route leads to Vertex AI.
    project: Option<String>,
    /// The caller's betas, in a call to Claude on Vertex AI.
    betas: Option<Vec<String>>,
    /// Whether the call was written for another Claude model than that of the route.
    is_for_other_model: bool,
}

impl<'a> Attempts<'a> {
    /// Plans the attempts of a call on `route`. It starts with the attempt that last worked for
    /// such a call.
    pub(crate) fn new(
        working: &'a WorkingAttempts,
        snapshot: &Snapshot,
        route: Route<'_>,
        call: &RoutedCall<'_>,
    ) -> Self {
        let (base_url, fallback) = target::base_urls(route, call.call, &call.place);
        let is_claude = call.call.is_messages();
        let betas = is_claude && ApiForm::at(&base_url) == ApiForm::VertexClaude;
        let betas = betas.then(|| vertex::betas(&call.head.headers));
        let is_own = |model: &str| likeness(model, route.model()).is_some();
        let is_for_other_model = is_claude && !call.model.as_deref().is_some_and(is_own);

        // Calls of one kind share the attempt that last worked. Calls without alternatives have no
        // kind.
        let is_other = matches!(call.call, RoutableCall::Other { .. });
        let location = Location::parse(&base_url);
        let may_differ = fallback.is_some() || location.is_some() || is_for_other_model;
        let kind = (may_differ && !is_other).then(|| {
            let (name, model, protocol) =
                (route.name(), call.model_on(route), call.call.protocol());
            // Token counting refuses betas that messages accept, so its repairs are remembered
            // separately.
            let counts = *call.call == RoutableCall::CountTokens;
            format!(
                "{name} {base_url} {model:?} {protocol} {counts} {is_for_other_model} {betas:?}"
            )
        });

        let plain = |route: Route<'_>| Attempt {
            route: route.name().to_owned(),
            ..Attempt::default()
        };
        let known = kind.as_deref().and_then(|kind| working.get(kind));
        let first = known.unwrap_or_else(|| plain(route));

        // Queue the other places to try: the second base URL, and other providers that may hold a
        // stored object.
        let mut elsewhere = VecDeque::from_iter(fallback.map(|_| Attempt {
            is_fallback: !first.is_fallback,
            ..plain(route)
        }));
        if call.asks_for_stored_object() {
            let others = route::other_providers(snapshot, route, call.call);
            elsewhere.extend(others.into_iter().take(OTHER_ROUTES_MAX).map(plain));
        }

        Self {
            working,
            kind,
            current: first.clone(),
            // An outage must not move calls out of a region.
            leaves_in_outage: location.is_some_and(|l| l.region == "global") && !first.is_fallback,
            first,
            elsewhere,
            not_found: None,
            project: location.map(|location| location.project.to_owned()),
            betas,
            is_for_other_model,
        }
    }

    /// Whether error messages are read, so that they must not be compressed.
    pub(crate) fn reads_errors(&self) -> bool {
        self.project.is_some() || self.betas.is_some() || self.is_for_other_model
    }

    /// Takes the outcome of the current attempt. Returns the outcome of the call, or `None` if the
    /// call has to be sent again, with the new current attempt. `can_repeat` is false if the body
    /// can no longer be sent again.
    pub(crate) async fn judge(&mut self, outcome: Outcome, can_repeat: bool) -> Option<Outcome> {
        let status = outcome.as_ref().ok().map(Response::status);
        let is_refused = matches!(status.map(|s| s.as_u16()), Some(400 | 403));
        let (outcome, message) = match outcome {
            Ok(answer) if is_refused && self.reads_errors() => match read(answer).await {
                Ok((answer, text)) => (Ok(answer), error_message(&text)),
                Err(unread) => return Some(Err(unread)),
            },
            outcome => (outcome, String::new()),
        };
        let repairs = &self.current.repairs;
        let is_new = |repair: &Repair| !repairs.contains(repair) && repairs.len() < REPAIRS_MAX;
        if let Some(repair) = self.repair(&message).filter(|r| can_repeat && is_new(r)) {
            tracing::warn!(
                { names::ROUTE } = self.current.route,
                "the upstream refused the original call; sending it {repair}"
            );
            self.current.repairs.push(repair);
            return None;
        }
        let is_unreachable = matches!(&outcome, Err(e) if e.reason == "upstream-unreachable");
        let is_missing = status == Some(StatusCode::NOT_FOUND)
            || message.contains("not servable in region")
            || (is_unreachable && (self.leaves_in_outage || self.not_found.is_some()));
        if is_missing {
            let first = self.not_found.take().unwrap_or(outcome);
            let Some(next) = self.elsewhere.pop_front().filter(|_| can_repeat) else {
                return Some(first);
            };
            (self.current, self.not_found) = (next, Some(first));
            return None;
        }
        let has_worked = status.is_some_and(|status| status.is_success());
        if let Some(kind) = self.kind.as_deref()
            && has_worked
            && self.current != self.first
        {
            self.working.set(kind, &self.current);
        }
        Some(outcome)
    }

    /// Tells the program about each repair in the call that got this response.
    pub(crate) fn with_changes_noted(&self, mut response: Response<Body>) -> Response<Body> {
        for repair in &self.current.repairs {
            if !matches!(repair, Repair::QuotaProject(_))
                && let Ok(text) = HeaderValue::try_from(repair.to_string())
            {
                response.headers_mut().append(CHANGED, text);
            }
        }
        response
    }

    /// The change that an upstream's error message calls for, if there is one.
    fn repair(&self, message: &str) -> Option<Repair> {
        let for_vertex = || Repair::for_vertex(message, self.betas.as_deref()?);
        let for_model = || Repair::for_model(message).filter(|_| self.is_for_other_model);
        let for_quota = || Repair::for_quota(message, self.project.as_deref()?);
        for_vertex().or_else(for_model).or_else(for_quota)
    }
}

/// Reads a whole answer. Returns it as it was, and its text.
pub(crate) async fn read(
    answer: Response<Body>,
) -> Result<(Response<Body>, String), ErrorResponse> {
    let (head, mut body) = answer.into_parts();
    let status = head.status;
    let unreadable = |cause: String| {
        let text = format!("the upstream answered {status}, and its text is unreadable: {cause}");
        ErrorResponse::new(StatusCode::BAD_GATEWAY, "upstream-broken", text)
    };
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|cause| unreadable(cause.to_string()))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        if bytes.len() > ANSWER_MAX {
            return Err(unreadable(format!("it is larger than {ANSWER_MAX} bytes")));
        }
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    Ok((Response::from_parts(head, full(bytes)), text))
}

/// The message in an error body of OpenAI, Anthropic, Google or IBM; otherwise the whole text.
pub(crate) fn error_message(text: &str) -> String {
    const PLACES: [&str; 4] = [
        "/error/message",
        "/0/error/message",
        "/errors/0/message",
        "/message",
    ];
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    let message = PLACES.iter().find_map(|at| json.pointer(at)?.as_str());
    message.unwrap_or(text).to_owned()
}
