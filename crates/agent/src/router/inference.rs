//! Serves a program's calls to model APIs (*inference calls*), from the request to the response.
//!
//! The program sends them to the agent without a real key. The agent selects one of the sandbox's
//! routes. It replaces the program's credentials with the route's token, and forwards the call to
//! the upstream. Only requests for the list of models and for its entries are answered by the agent
//! itself.

use std::sync::Arc;

use evermint_client::Snapshot;
use evermint_environment::protocols::serves;
use evermint_environment::route_api::ApiForm;
use evermint_metrics::Counted;
use http::header::ACCEPT_ENCODING;
use http::request::Parts;
use http::{Request, Response, StatusCode};

use crate::access::Content;
use crate::error_response::ErrorResponse;
use crate::model_api::call::{Dialect, RoutableCall};
use crate::proxy::ca::OWN_HOSTS;
use crate::router::attempts::{Attempts, Outcome};
use crate::router::routed_call::{CallBody, RoutedCall, incoming};
use crate::router::send::send_to_route;
use crate::router::working_attempts::Attempt;
use crate::router::{models, place, route};
use crate::state::AgentState;
use crate::telemetry::call_record::CallRecord;
use crate::telemetry::names;
use crate::upstream::body::Body;
use crate::upstream::exchange::Exchange;
use crate::upstream::first_token::is_expected;
use crate::upstream::lease;
use crate::upstream::request_body::RequestBody;
use crate::upstream::time_limits::TimeLimits;
use crate::vendor::vertex_embeddings::{self, EmbeddingMethod};

/// Answers one request, and records the call. Errors are written in the format of the caller's SDK.
pub(crate) async fn serve(
    state: &Arc<AgentState>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let mut record = CallRecord::begin(state.recorder.as_ref(), &head.method);

    // Reduce the path to that of the plain API, without a prefix that names a route and without
    // a vendor's additions.
    let (prefixed, path) = route::prefix(head.uri.path());
    let plain_path = incoming(&head).plain_path();
    let path = plain_path.as_deref().unwrap_or(path);
    // A program can name the route in a header or in the path. The header takes precedence.
    let route_name = head
        .headers
        .get(route::HEADER)
        .map(|name| String::from_utf8_lossy(name.as_bytes()))
        .or(prefixed.map(Into::into));

    let pass_through = || RoutableCall::other(&head.method, path, &head.headers);
    let call = RoutableCall::from_request(&head.method, path).or_else(pass_through);
    let dialect = Dialect::from_request(call.as_ref(), path, &head.headers);

    let outcome = match resolve(state, call, pass_through, dialect) {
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
            Box::pin(forward(
                state,
                &call,
                route_name.as_deref(),
                &head,
                body,
                &mut record,
            ))
            .await
        }
    };
    if !record.has_host() {
        record.set_host(OWN_HOSTS[0], None);
        record.set_path(head.uri.path(), &[]);
    }

    let response = outcome.unwrap_or_else(|error_response| {
        let error_response = error_response.aimed_at(&state.target);
        report_failure(state, &error_response);
        record.set_error(&error_response);
        error_response.response(dialect)
    });
    record.end_with(response)
}

/// Counts and logs a call to which the agent responds with an error of its own.
fn report_failure(state: &AgentState, error_response: &ErrorResponse) {
    state.metrics.refused.inc();

    let snapshot = state.client.snapshot();
    tracing::warn!(
        { names::SANDBOX } = state.quota.as_ref().map(|_| snapshot.sandbox_name()),
        { names::REASON } = error_response.reason,
        { names::CAUSE } = error_response.message,
        "inference call failed"
    );
}

/// Who responds to a request.
enum Resolved {
    /// The agent itself.
    Answer(Outcome),
    /// The upstream of a route.
    Routed(RoutableCall),
    /// Nobody: the request is not a call that may be forwarded.
    Unknown,
}

/// Decides who responds to a call. `pass_through` returns the request as a call that is forwarded
/// without being rewritten.
fn resolve(
    state: &AgentState,
    call: Option<RoutableCall>,
    pass_through: impl Fn() -> Option<RoutableCall>,
    dialect: Dialect,
) -> Resolved {
    let snapshot = state.client.snapshot();
    if let Err(ended) = lease::check(&snapshot) {
        return Resolved::Answer(Err(ended));
    }

    let is_served = |protocol: &str| snapshot.routes().any(|r| serves(r, protocol));
    let call = match call {
        Some(RoutableCall::Models) => {
            return Resolved::Answer(Ok(models::list(&snapshot, dialect)));
        }
        Some(RoutableCall::Model(name)) => match models::one(&snapshot, &name, dialect) {
            Some(answer) => return Resolved::Answer(Ok(answer)),
            None if is_served("model_discovery") || !snapshot.is_ready() => pass_through(),
            None => return Resolved::Answer(Err(models::unknown(&snapshot, &name))),
        },
        // Without a route for them, moderations keep their own model.
        Some(RoutableCall::OpenAi("moderations")) if !is_served("openai_moderations") => {
            pass_through()
        }
        call => call,
    };
    call.map_or(Resolved::Unknown, Resolved::Routed)
}

/// Reads the call, selects its route, and makes attempts until one has a final outcome.
async fn forward(
    state: &Arc<AgentState>,
    call: &RoutableCall,
    route_name: Option<&str>,
    head: &Parts,
    body: RequestBody,
    record: &mut CallRecord,
) -> Outcome {
    // The model is not known until the body has been read, so the call may still take any route.
    let (timeout, may_repeat) = {
        let snapshot = state.client.snapshot();
        let has_fallback = snapshot.routes().any(|r| r.fallback_base_url().is_some());
        let is_other = matches!(call, RoutableCall::Other { .. });
        (
            route::longest_timeout(&snapshot, route_name, call),
            has_fallback && !is_other,
        )
    };
    let converted_model = model_to_convert_for(state, call, route_name, head);
    let mut content = {
        let _reading = Counted::new(&state.metrics.in_flight);
        let content = async {
            if converted_model.is_some() {
                CallBody::parse(call, body, &state.limits).await
            } else {
                CallBody::read(call, head, body, &state.limits, may_repeat).await
            }
        };
        let limits = TimeLimits::begin(&state.limits, timeout);
        limits.read_body(std::pin::pin!(content)).await??
    };

    let conversion = match (&converted_model, &mut content) {
        (Some(model), CallBody::JsonObject { members, .. }) => {
            Some(EmbeddingMethod::convert_request(model, members)?)
        }
        _ => None,
    };
    let converted = conversion.map(|conversion| conversion.call(call));
    let mut routed = RoutedCall::new(
        converted.as_ref().unwrap_or(call),
        head,
        route_name,
        &content,
    );
    let (mut attempts, timeout) = {
        let snapshot = state.client.snapshot();
        let route = route::choose(&snapshot, route_name, routed.call, routed.model.as_deref())?;
        routed.place = place::choose(state, &snapshot, route, &routed)?;
        let attempts = Attempts::new(&state.working_attempts, &snapshot, route, &routed);
        (attempts, route.timeout())
    };

    loop {
        let exchange = Exchange::begin(state, head, record, timeout);

        let encoding = if attempts.reads_errors() {
            ResponseEncoding::Uncompressed
        } else {
            ResponseEncoding::AsRequested
        };
        let attempt = &attempts.current;

        let outcome = send(state, exchange, &routed, attempt, encoding, &mut content).await;
        if let Some(outcome) = attempts.judge(outcome, content.is_left()).await {
            let response = attempts.with_changes_noted(outcome?);
            return match conversion {
                Some(conversion) => Box::pin(conversion.convert_response(response)).await,
                None => Ok(response),
            };
        }
    }
}

/// The model that is sent, if the API of the call's route takes it only after a conversion.
fn model_to_convert_for(
    state: &AgentState,
    call: &RoutableCall,
    route_name: Option<&str>,
    head: &Parts,
) -> Option<String> {
    let model = vertex_embeddings::requested_model(call, head.uri.path())?;
    let snapshot = state.client.snapshot();
    let route = route::choose(&snapshot, route_name, call, Some(&model)).ok()?;
    matches!(ApiForm::at(route.base_url()), ApiForm::VertexOpenAi(_))
        .then(|| route::model_for(route, call, Some(&model)).to_owned())
}

/// Whether the upstream may compress its response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResponseEncoding {
    /// The program's `Accept-Encoding` decides.
    AsRequested,
    /// The agent may have to read an error message to choose the next attempt.
    Uncompressed,
}

/// Makes one attempt, and retries it if the upstream rejects the token.
async fn send(
    state: &AgentState,
    mut exchange: Exchange<'_>,
    call: &RoutedCall<'_>,
    attempt: &Attempt,
    encoding: ResponseEncoding,
    content: &mut CallBody,
) -> Outcome {
    let lacks_token = |snapshot: &Snapshot| {
        let route = snapshot.route(&attempt.route);
        route.is_some_and(|route| is_expected(route.token()))
    };
    exchange.wait_for_token(lacks_token).await;

    loop {
        let snapshot = state.client.snapshot();
        // Look the route up again for each request, so that its URL and its token are both current.
        let route = route::by_name(&snapshot, &attempt.route, call.call)?;

        let mut request = call.request(route, attempt, content)?;
        if encoding == ResponseEncoding::Uncompressed {
            request.headers_mut().remove(ACCEPT_ENCODING);
        }

        // The rules have to see the model that an interaction gets, and not the one that it names.
        let has_new_model = call.call.is_interaction() && call.model.is_some();
        let known = Content {
            members: content.members(),
            is_routed: call.has_model_of(route) || has_new_model,
            mcp: None,
        };
        let sending = send_to_route(&mut exchange, route, request, known, content.streamed());
        if let Some(response) = sending.await? {
            return Ok(response);
        }
    }
}
