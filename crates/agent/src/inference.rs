//! Serves inference calls: replaces the caller's credentials by the token of the route and forwards
//! the call to the route's upstream.

use std::sync::Arc;

use evermint_client::Route;
use evermint_metrics::Counted;
use http::header::{ACCEPT_ENCODING, SET_COOKIE};
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::time::{Instant, timeout_at};

use crate::attempts::{Attempt, Attempts, Outcome};
use crate::body::{Body, TimedBody};
use crate::call::{Dialect, RoutableCall};
use crate::call_span::CallSpan;
use crate::echo::{EchoDetector, SentSecret};
use crate::error_response::ErrorResponse;
use crate::rejected_token::{RejectedToken, rejects_token};
use crate::routed_call::{CallBody, RoutedCall};
use crate::state::AgentState;
use crate::upstream::UpstreamFailure;
use crate::{models, names, route};

/// Forwards a call to the upstream of its route.
pub(crate) async fn serve(state: &Arc<AgentState>, request: Request<Incoming>) -> Response<Body> {
    let in_flight = Counted::new(&state.metrics.in_flight);
    let (head, body) = request.into_parts();
    let (prefixed, path) = route::prefix(head.uri.path());
    let named = head.headers.get(route::HEADER).map(HeaderValue::as_bytes);
    let named = named
        .map(String::from_utf8_lossy)
        .or(prefixed.map(Into::into));
    let call = RoutableCall::of(&head.method, path);
    let other = || RoutableCall::other(&head.method, path, &head.headers);
    let call = call.or_else(other);
    let dialect = Dialect::of(call.as_ref(), path, &head.headers);
    let answered = match resolve(state, call, other, dialect) {
        Resolved::Answer(answer) => answer,
        Resolved::Unknown => Err(ErrorResponse::new(
            StatusCode::NOT_FOUND,
            "no-such-call",
            format!(
                "{} {path} is not an inference call that can be routed",
                head.method
            ),
        )),
        Resolved::Routed(call) => {
            Box::pin(pass(state, &call, named.as_deref(), &head, body, in_flight)).await
        }
    };
    answered.unwrap_or_else(|error_response| {
        state.metrics.refused.inc();
        tracing::warn!(
            { names::REASON } = error_response.reason,
            { names::CAUSE } = error_response.message,
            "inference call failed"
        );
        error_response.response(dialect)
    })
}

/// Who answers a request.
enum Resolved {
    /// The agent itself.
    Answer(Outcome),
    /// The upstream of a route.
    Routed(RoutableCall),
    Unknown,
}

/// `other` returns the request as a call that is only passed on.
fn resolve(
    state: &AgentState,
    call: Option<RoutableCall>,
    other: impl Fn() -> Option<RoutableCall>,
    dialect: Dialect,
) -> Resolved {
    let snapshot = state.client.snapshot();
    let is_served = |protocol: &str| snapshot.routes().any(|r| route::serves(r, protocol));
    let call = match call {
        Some(RoutableCall::Models) => {
            return Resolved::Answer(Ok(models::list(&snapshot, dialect)));
        }
        Some(RoutableCall::Model(name)) => match models::one(&snapshot, &name, dialect) {
            Some(answer) => return Resolved::Answer(Ok(answer)),
            None if is_served("model_discovery") || !snapshot.is_ready() => other(),
            None => return Resolved::Answer(Err(models::unknown(&snapshot, &name))),
        },
        // Without a route for them, moderations keep their own model.
        Some(RoutableCall::OpenAi("moderations")) if !is_served("openai_moderations") => other(),
        call => call,
    };
    call.map_or(Resolved::Unknown, Resolved::Routed)
}

/// Reads the call, selects its route, and sends it until an outcome counts.
async fn pass(
    state: &Arc<AgentState>,
    call: &RoutableCall,
    named: Option<&str>,
    head: &Parts,
    body: Incoming,
    reading: Counted,
) -> Outcome {
    let (began, limits) = (Instant::now(), &state.limits);
    // The model is not known yet, so any route may be the one.
    let (limit, may_repeat) = {
        let snapshot = state.client.snapshot();
        let route = route::choose(&snapshot, named, call, None);
        let limit = route.ok().and_then(Route::timeout).unwrap_or(limits.call);
        let has_fallback = snapshot.routes().any(|r| r.fallback_base_url().is_some());
        let is_other = matches!(call, RoutableCall::Other { .. });
        (limit, has_fallback && !is_other)
    };
    let content = CallBody::read(call, head, body, limits, may_repeat);
    let content = timeout_at(began + limit, content).await;
    let mut content = content.map_err(|_| late())??;
    let call = RoutedCall::new(call, head, named, &content);
    let (mut attempts, deadline) = {
        let snapshot = state.client.snapshot();
        let route = route::choose(&snapshot, named, call.call, call.model.as_deref())?;
        let attempts = Attempts::new(&state.working_attempts, &snapshot, route, &call);
        (attempts, began + route.timeout().unwrap_or(limits.call))
    };
    // Each attempt counts itself.
    drop(reading);
    let passed = InferenceCall {
        state,
        call: &call,
        deadline,
    };
    loop {
        let sending = passed.send(&attempts.current, attempts.reads_errors(), &mut content);
        let outcome = sending.await;
        if let Some(outcome) = attempts.judge(outcome, content.is_left()).await {
            return outcome;
        }
    }
}

/// An inference call in progress.
struct InferenceCall<'a> {
    state: &'a Arc<AgentState>,
    call: &'a RoutedCall<'a>,
    deadline: Instant,
}

impl InferenceCall<'_> {
    /// Makes one attempt, and repeats it if the upstream rejects the token.
    async fn send(&self, attempt: &Attempt, reads_errors: bool, content: &mut CallBody) -> Outcome {
        let (state, head, deadline) = (self.state, self.call.head, self.deadline);
        let (client, limits, metrics) = (&state.client, &state.limits, &state.metrics);
        let in_flight = Counted::new(&metrics.in_flight);
        let mut span = CallSpan::begin(state.spans.as_ref(), &head.method, &head.headers);
        let began = Instant::now();
        let mut refused = None;
        let mut unreachable = false;
        loop {
            let snapshot = client.snapshot();
            let route = route::choose(&snapshot, Some(&attempt.route), self.call.call, None)?;
            let mut request = self.call.request(route, attempt, content)?;
            if reads_errors {
                request.headers_mut().remove(ACCEPT_ENCODING);
            }
            let echoes = EchoDetector::new(self.state, &mut request, secrets(route));
            span.add_to(request.headers_mut());
            span.sent(request.uri(), Some((route.provider(), route.token())));
            let answer = state.upstream.call(request, deadline).await;
            span.answered(answer.as_ref().ok());
            match answer {
                Ok(answer) if rejects_token(answer.status(), answer.headers()) => {
                    metrics.unauthorized.inc();
                    let now = RejectedToken::of(route);
                    let again = refused.replace(now.clone()).is_none() && content.is_left();
                    let newer = state.rejected_tokens.newer(client, &now, again, deadline);
                    if !(newer.await && again) {
                        let (route, provider) = (route.name(), route.provider());
                        let text = format!(
                            "the upstream of route {route:?} rejected the token of provider {provider:?}"
                        );
                        return Err(ErrorResponse::temporary("token-refused", text));
                    }
                    metrics.retried.inc();
                }
                Ok(answer) => {
                    tracing::debug!(
                        { names::ROUTE } = route.name(),
                        { names::STATUS } = answer.status().as_u16(),
                        { names::ELAPSED_MS } = began.elapsed().as_millis(),
                        "inference call answered"
                    );
                    metrics.answered.inc();
                    let running = (in_flight, span);
                    let mut answer = TimedBody::response(answer, limits.idle, deadline, running);
                    // Cookies belong to the route's credential.
                    answer.headers_mut().remove(SET_COOKIE);
                    return echoes.watch(answer);
                }
                // The request was not sent, so a retry cannot repeat an action.
                Err(UpstreamFailure::Unreachable(_)) if !unreachable && content.is_left() => {
                    unreachable = true;
                    metrics.retried.inc();
                }
                Err(failure) => return Err(failed(route, &failure)),
            }
        }
    }
}

/// The token that [`RoutedCall::request`] adds.
fn secrets(route: Route<'_>) -> Vec<SentSecret> {
    let token = route.token();
    let value = token.value().cloned();
    Vec::from_iter(value.map(|value| (token.key().to_owned(), value)))
}

fn failed(route: Route<'_>, failure: &UpstreamFailure) -> ErrorResponse {
    let text = format!("the upstream of route {:?}: {failure}", route.name());
    match failure {
        UpstreamFailure::ResponseTimeout => {
            ErrorResponse::new(StatusCode::GATEWAY_TIMEOUT, "upstream-late", text)
        }
        UpstreamFailure::Unreachable(_) => ErrorResponse::temporary("upstream-unreachable", text),
        UpstreamFailure::Broken(_) => {
            ErrorResponse::new(StatusCode::BAD_GATEWAY, "upstream-broken", text)
        }
    }
}

fn late() -> ErrorResponse {
    ErrorResponse::new(
        StatusCode::REQUEST_TIMEOUT,
        "slow-body",
        "the body did not arrive within the time limit of the call",
    )
}
