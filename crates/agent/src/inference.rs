//! Serves inference calls: replaces the caller's credentials by the token of the route and forwards
//! the call to the route's upstream.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_client::{Auth, Route};
use evermint_metrics::Counted;
use http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, EXPECT, SET_COOKIE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use crate::body::{self, Body, BodyError, OutgoingBody, TimedBody, full};
use crate::call::{Dialect, RoutableCall};
use crate::call_span::CallSpan;
use crate::echo::{EchoDetector, SentSecret};
use crate::error_response::{ErrorResponse, json_response};
use crate::json_object::JsonObject;
use crate::names;
use crate::rejected_token::{RejectedToken, rejects_token};
use crate::rewrite::segment;
use crate::state::AgentState;
use crate::upstream::UpstreamFailure;
use crate::{route, strip};

/// Anthropic rejects calls without a version; SDKs always send one.
const ANTHROPIC_VERSION: (HeaderName, HeaderValue) = (
    HeaderName::from_static("anthropic-version"),
    HeaderValue::from_static("2023-06-01"),
);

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
    let dialect = Dialect::of(call.as_ref(), &head.headers);
    let answered = match &call {
        None => Err(ErrorResponse::new(
            StatusCode::NOT_FOUND,
            "no-such-call",
            format!(
                "{} {path} is not an inference call that can be routed",
                head.method
            ),
        )),
        Some(RoutableCall::Models) => Ok(models(state)),
        Some(call) => {
            let named = named.as_deref();
            let passed = InferenceCall {
                state,
                call,
                named,
                head: &head,
            };
            Box::pin(passed.pass(body, in_flight)).await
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

/// The models of all routes, in a format that the SDKs of OpenAI and Anthropic accept.
fn models(state: &AgentState) -> Response<Body> {
    let snapshot = state.client.snapshot();
    let mut names: Vec<_> = snapshot.routes().map(Route::model).collect();
    names.sort_unstable();
    names.dedup();
    let entry = |name: &&str| {
        json!({
            "id": name, "object": "model", "type": "model", "display_name": name,
            "created": 0, "created_at": "1970-01-01T00:00:00Z", "owned_by": "evermint",
        })
    };
    let list = json!({
        "object": "list",
        "data": names.iter().map(entry).collect::<Vec<_>>(),
        "has_more": false,
        "first_id": names.first(),
        "last_id": names.last(),
    });
    json_response(StatusCode::OK, &list)
}

/// An inference call in progress.
struct InferenceCall<'a> {
    state: &'a Arc<AgentState>,
    call: &'a RoutableCall,
    named: Option<&'a str>,
    head: &'a Parts,
}

enum CallBody {
    /// A JSON object whose model is replaced.
    JsonObject { members: JsonObject, streamed: bool },
    /// Any other body.
    Raw(OutgoingBody),
}

impl CallBody {
    fn is_left(&self) -> bool {
        match self {
            Self::JsonObject { .. } => true,
            Self::Raw(outgoing) => outgoing.is_left(),
        }
    }
}

impl InferenceCall<'_> {
    async fn pass(
        &self,
        body: Incoming,
        in_flight: Counted,
    ) -> Result<Response<Body>, ErrorResponse> {
        let state = self.state;
        let (client, limits, metrics) = (&state.client, &state.limits, &state.metrics);
        let mut span = CallSpan::begin(state.spans.as_ref(), &self.head.method, &self.head.headers);
        let began = Instant::now();
        let deadline = {
            let snapshot = client.snapshot();
            let route = route::choose(&snapshot, self.named, self.call)?;
            began + route.timeout().unwrap_or(limits.call)
        };
        let mut content = timeout_at(deadline, self.content(body))
            .await
            .map_err(|_| late())??;
        let mut refused = None;
        let mut unreachable = false;
        loop {
            let snapshot = client.snapshot();
            let route = route::choose(&snapshot, self.named, self.call)?;
            let mut request = self.request(route, &mut content)?;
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

    /// Reads the body as far as the call requires it.
    async fn content(&self, body: Incoming) -> Result<CallBody, ErrorResponse> {
        let limits = &self.state.limits;
        if !self.call.needs_body() {
            let outgoing = OutgoingBody::of(body, limits.replay_max)
                .await
                .map_err(unread)?;
            return Ok(CallBody::Raw(outgoing));
        }
        if self.head.headers.contains_key(CONTENT_ENCODING) {
            return Err(ErrorResponse::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "encoded-body",
                "the body contains the model and must be readable: send it without content-encoding",
            ));
        }
        let bytes = body::read(body, limits.body_max).await.map_err(unread)?;
        let members = JsonObject::parse(&bytes).map_err(|problem| {
            ErrorResponse::new(
                StatusCode::BAD_REQUEST,
                "bad-body",
                format!("the body is not a JSON object: {problem}"),
            )
        })?;
        let streamed = match self.call {
            RoutableCall::Messages {
                streamed: Some(streamed),
            } => *streamed,
            _ => members.is_true("stream"),
        };
        Ok(CallBody::JsonObject { members, streamed })
    }

    /// The request to the route's upstream, with the current token.
    fn request(
        &self,
        route: Route<'_>,
        content: &mut CallBody,
    ) -> Result<Request<Body>, ErrorResponse> {
        let target = route::target(route);
        let (streamed, body) = match content {
            CallBody::JsonObject { members, streamed } => {
                target.body(self.call, members);
                (*streamed, Some(full(members.to_vec())))
            }
            CallBody::Raw(outgoing) => {
                let streamed = matches!(self.call, RoutableCall::Generate { action, .. } if action.starts_with("stream"));
                (streamed, outgoing.take())
            }
        };
        let own_parameter = match route.auth() {
            Auth::Query { param } => Some(param.as_str()),
            _ => None,
        };
        let query = strip::query(self.head.uri.query(), own_parameter);
        let uri = target
            .uri(self.call, streamed, query.as_deref())
            .map_err(|problem| unusable(route, &problem))?;
        let mut headers = self.head.headers.clone();
        strip::hop_by_hop(&mut headers);
        strip::origin(&mut headers);
        strip::credentials(&mut headers, route.passthrough_headers());
        headers.remove(CONTENT_LENGTH);
        headers.remove(EXPECT);
        add(route, &mut headers)?;
        if matches!(
            self.call,
            RoutableCall::Messages { .. } | RoutableCall::CountTokens
        ) && !target.model_in_path
        {
            let (name, version) = ANTHROPIC_VERSION;
            headers.entry(name).or_insert(version);
        }
        let mut request = Request::new(body.unwrap_or_else(body::empty));
        *request.method_mut() = self.head.method.clone();
        *request.uri_mut() = authorize(route, uri, &mut headers)?;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

/// Adds the route's headers. A header of the caller takes precedence if the route forwards it.
fn add(route: Route<'_>, headers: &mut HeaderMap) -> Result<(), ErrorResponse> {
    for (name, value) in route.headers() {
        let unfit = || unusable(route, "one of its headers is invalid");
        let is_passed_on = route.passthrough_headers().contains(name);
        let name: HeaderName = name.parse().map_err(|_| unfit())?;
        let value: HeaderValue = value.parse().map_err(|_| unfit())?;
        if !(is_passed_on && headers.contains_key(&name)) {
            headers.insert(name, value);
        }
    }
    Ok(())
}

/// Adds the route's token in the place that the upstream expects.
fn authorize(route: Route<'_>, uri: Uri, headers: &mut HeaderMap) -> Result<Uri, ErrorResponse> {
    let token = route.token();
    token.usable().map_err(|why| {
        let (route, provider) = (route.name(), route.provider());
        let text = format!("provider {provider:?} of route {route:?} has no valid token: {why}");
        ErrorResponse::temporary("no-token", text)
    })?;
    let value = token.value().and_then(|secret| secret.expose_str());
    let value = value.ok_or_else(|| unusable(route, "its credential has no single text value"))?;
    let unfit = || {
        unusable(
            route,
            "its token contains characters that are not allowed there",
        )
    };
    let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
    let named = |name: &str| name.parse().map_err(|_| unfit());
    let (name, text) = match route.auth() {
        Auth::Unspecified => (AUTHORIZATION, format!("Bearer {value}")),
        Auth::Bearer { header } if header.is_empty() => (AUTHORIZATION, format!("Bearer {value}")),
        Auth::Bearer { header } => (named(header)?, format!("Bearer {value}")),
        Auth::Header { name, prefix } => (named(name)?, format!("{prefix}{value}")),
        Auth::Basic { user } if user.is_empty() => (AUTHORIZATION, basic(value)),
        Auth::Basic { user } => (AUTHORIZATION, basic(&format!("{user}:{value}"))),
        Auth::Query { param } => {
            let join = if uri.query().is_some() { '&' } else { '?' };
            let (name, value) = (segment(param), segment(value));
            let uri = format!("{uri}{join}{name}={value}").parse();
            return uri.map_err(|_| unfit());
        }
        Auth::Path { template } => {
            let path = template.replace("{credential}", &segment(value));
            let query = uri.query().map(|query| format!("?{query}"));
            let query = query.unwrap_or_default();
            let uri = format!("{}{path}{query}", route.base_url()).parse();
            return uri.map_err(|_| unfit());
        }
    };
    let mut header: HeaderValue = text.parse().map_err(|_| unfit())?;
    header.set_sensitive(true);
    headers.insert(name, header);
    Ok(uri)
}

/// The token that [`authorize`] adds.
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

fn unusable(route: Route<'_>, problem: &str) -> ErrorResponse {
    let text = format!("route {:?} cannot be used: {problem}", route.name());
    ErrorResponse::new(StatusCode::BAD_GATEWAY, "bad-route", text)
}

fn late() -> ErrorResponse {
    ErrorResponse::new(
        StatusCode::REQUEST_TIMEOUT,
        "slow-body",
        "the body did not arrive within the time limit of the call",
    )
}

fn unread(unread: BodyError) -> ErrorResponse {
    let (status, reason) = match unread {
        BodyError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "large-body"),
        BodyError::Broken(_) => (StatusCode::BAD_REQUEST, "torn-body"),
    };
    ErrorResponse::new(status, reason, format!("the body cannot be read: {unread}"))
}
