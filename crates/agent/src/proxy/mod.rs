//! The forward proxy. It inspects only requests to endpoints that a credential is bound to.
//!
//! | request | destination | handling |
//! | --- | --- | --- |
//! | `CONNECT`, `http://…` | `inference.local` | served as an inference call |
//! | `CONNECT` | a bound endpoint | the agent terminates TLS with a certificate of the local CA and resolves placeholders; without TLS, as the next row |
//! | `http://…` | a bound endpoint | placeholders are resolved on loopback; rejected elsewhere, because the secret would be sent without encryption |
//! | `CONNECT` | any other | forwarded as a tunnel, or rejected, depending on the settings |
//! | `http://…` | any other | forwarded if it contains no placeholder, or rejected, depending on the settings |

pub(crate) mod ca;
pub(crate) mod destination;
pub(crate) mod github;
pub(crate) mod hints;
pub(crate) mod placeholder;
pub(crate) mod sigv4;
pub(crate) mod target;
pub(crate) mod token_fields;

use std::sync::Arc;
use std::time::Duration;

use evermint_client::{Credential, Snapshot};
use http::header::{CONTENT_TYPE, COOKIE, HOST};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use percent_encoding::{CONTROLS, utf8_percent_encode};
use serde_json::json;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

use crate::callers::quota::Slot;
use crate::error_response::{ErrorResponse, json_response};
use crate::proxy::destination::NoConnection;
use crate::proxy::hints::BlockedBy;
use crate::proxy::placeholder::OriginalRequest;
use crate::proxy::target::{ProxyTarget, default_port};
use crate::router::inference;
use crate::server::{AgentServer, ConnectionKind};
use crate::state::AgentState;
use crate::telemetry::call_record::CallRecord;
use crate::telemetry::names;
use crate::upstream::body::Body;
use crate::upstream::exchange::{Attempt, Exchange, is_grpc};
use crate::upstream::first_token::is_expected;
use crate::upstream::request_body::RequestBody;
use crate::upstream::{PlainConnection, Protocol, UpstreamFailure, body, lease, strip};

/// Time for the refusals of running calls, before their tunnel closes.
const UNBOUND_GRACE: Duration = Duration::from_millis(500);
const UNREACHABLE: (StatusCode, &str) = (StatusCode::BAD_GATEWAY, "upstream-unreachable");

fn is_bound(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    let snapshot = state.client.snapshot();
    // After the end, the program learns the cause instead of sending its placeholder.
    snapshot.binds(&endpoint.host, endpoint.port)
        || snapshot.bound_until_end(&endpoint.host, endpoint.port)
}

/// Checks an endpoint without a credential. Both the sandbox and the agent have to allow it.
fn check_unbound(state: &AgentState, endpoint: &ProxyTarget) -> Result<(), ErrorResponse> {
    if !state
        .client
        .snapshot()
        .allows_host(&endpoint.host, endpoint.port)
    {
        state
            .hints
            .record_blocked(endpoint, BlockedBy::SandboxHosts);
        let text = format!(
            "{endpoint} is not among the allowed hosts of this sandbox; `evermint sandbox create --allow-host` sets them"
        );
        return Err(ErrorResponse::new(StatusCode::FORBIDDEN, "unbound", text));
    }
    if !state.destinations.allows_unbound(endpoint) {
        return Err(unbound(state, endpoint));
    }
    Ok(())
}

/// Handles `CONNECT`.
pub(crate) async fn connect(
    server: &AgentServer,
    state: &Arc<AgentState>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let endpoint = request
        .uri()
        .authority()
        .and_then(|a| ProxyTarget::of(a, None));
    let Some(endpoint) = endpoint else {
        return refuse(&bad("CONNECT needs a host and a port"));
    };
    if endpoint.is_inference() {
        return open(server, state, request, endpoint, |_, _| {
            ConnectionKind::Inference
        });
    }
    if is_bound(state, &endpoint) {
        return open(server, state, request, endpoint, ConnectionKind::Bound);
    }
    let record = record(state, request.method(), &endpoint);
    if let Err(why) = check_unbound(state, &endpoint) {
        return record.end_with(refuse(&why));
    }
    let connecting = state.destinations.tunnel(&endpoint, state.limits.connect);
    let upstream = match connecting.await {
        Ok(upstream) => upstream,
        Err(error) => return record.end_with(refuse(&unconnected(state, &endpoint, &error))),
    };
    state
        .hints
        .tunnelled(&state.client.snapshot(), &endpoint.host);
    state.metrics.tunnelled.inc();
    state.tasks.spawn(pass_on(request, upstream));
    record.end_with(Response::new(body::empty()))
}

/// Begins the record of a request, without its path: that may contain a secret of the program.
fn record(state: &AgentState, method: &Method, endpoint: &ProxyTarget) -> CallRecord {
    let mut record = CallRecord::begin(state.recorder.as_ref(), method);
    record.set_host(&endpoint.host, Some(endpoint.port));
    record
}

/// Copies bytes in both directions until both sides are done.
async fn pass_on(request: Request<RequestBody>, mut upstream: TcpStream) {
    let _ = upstream.set_nodelay(true);
    let _slot = request.extensions().get::<Arc<Slot>>().cloned();
    if let Ok(upgraded) = hyper::upgrade::on(request).await {
        // Either side may close the connection.
        let _ = copy_bidirectional(&mut TokioIo::new(upgraded), &mut upstream).await;
    }
}

/// Serves the requests in the tunnel.
fn open(
    server: &AgentServer,
    state: &Arc<AgentState>,
    request: Request<RequestBody>,
    endpoint: ProxyTarget,
    kind: fn(ProxyTarget, Scheme) -> ConnectionKind,
) -> Response<Body> {
    let inside = server.in_tunnel_of(state);
    let unbound = until_unbound(Arc::clone(state), endpoint.clone());
    state.tasks.spawn(async move {
        let _slot = request.extensions().get::<Arc<Slot>>().cloned();
        if let Ok(upgraded) = hyper::upgrade::on(request).await {
            tokio::select! {
                () = Box::pin(inside.tunnel(TokioIo::new(upgraded), endpoint, kind)) => {}
                () = unbound => {}
            }
        }
    });
    Response::new(body::empty())
}

/// A tunnel must not outlive its binding: without one, its endpoint may be forbidden.
async fn until_unbound(state: Arc<AgentState>, endpoint: ProxyTarget) {
    let mut changes = state.client.subscribe();
    while (endpoint.is_inference() || is_bound(&state, &endpoint))
        && changes.changed().await.is_ok()
    {}
    tokio::time::sleep(UNBOUND_GRACE).await;
}

/// Handles a proxy request with an absolute URL.
pub(crate) async fn absolute(
    state: &Arc<AgentState>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let uri = request.uri();
    let endpoint = uri.authority().and_then(|a| ProxyTarget::of(a, Some(80)));
    let (Some(endpoint), true) = (endpoint, uri.scheme() == Some(&Scheme::HTTP)) else {
        return refuse(&bad("the proxy supports only http:// URLs and CONNECT"));
    };
    if endpoint.is_inference() {
        return inference::serve(state, request).await;
    }
    if is_bound(state, &endpoint) {
        return forward(state, &endpoint, Scheme::HTTP, None, request).await;
    }
    let method = request.method().clone();
    let refused = |why: ErrorResponse| record(state, &method, &endpoint).end_with(refuse(&why));
    if let Err(why) = check_unbound(state, &endpoint) {
        return refused(why);
    }
    let connecting = state.destinations.plain(&endpoint, state.limits.connect);
    match connecting.await {
        Ok(upstream) => forward(state, &endpoint, Scheme::HTTP, Some(upstream), request).await,
        Err(error) => refused(unconnected(state, &endpoint, &error)),
    }
}

/// Handles a request inside a tunnel to a bound endpoint.
pub(crate) async fn bound(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: &Scheme,
    request: Request<RequestBody>,
) -> Response<Body> {
    // Another host name at the same address may belong to somebody else.
    let host = request.uri().authority().cloned();
    let host = host.or_else(|| authority(request.headers().get(HOST)?));
    if !host.is_some_and(|host| endpoint.is(&host, scheme)) {
        let refused = refuse(&bad(&format!("this tunnel leads only to {endpoint}")));
        return record(state, request.method(), endpoint).end_with(refused);
    }
    forward(state, endpoint, scheme.clone(), None, request).await
}

/// Forwards a request over `connection`, or over a pooled connection to a bound `endpoint`.
async fn forward(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: Scheme,
    connection: Option<PlainConnection>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let mut record = record(state, &head.method, endpoint);
    if connection.is_none() {
        record.set_path(head.uri.path(), &[]);
    }
    let forwarded = Box::pin(exchange(
        state,
        endpoint,
        scheme,
        connection,
        &head,
        body,
        &mut record,
    ))
    .await;
    let response = forwarded.unwrap_or_else(|error_response| {
        state.metrics.refused.inc();
        let snapshot = state.client.snapshot();
        tracing::warn!(
            { names::SANDBOX } = state.quota.as_ref().map(|_| snapshot.sandbox_name()),
            { names::ENDPOINT } = endpoint.to_string(),
            { names::REASON } = error_response.reason,
            { names::CAUSE } = error_response.message,
            "proxy request failed"
        );
        match is_grpc(&head.headers) {
            true => refuse_grpc(&error_response),
            false => refuse(&error_response),
        }
    });
    record.end_with(response)
}

async fn exchange(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: Scheme,
    mut connection: Option<PlainConnection>,
    head: &Parts,
    body: RequestBody,
    record: &mut CallRecord,
) -> Result<Response<Body>, ErrorResponse> {
    if connection.is_none() {
        lease::check(&state.client.snapshot())?;
    }
    let is_plain = scheme == Scheme::HTTP;
    if is_plain && connection.is_none() && !endpoint.is_loopback() {
        let text =
            format!("a credential is bound to {endpoint}, which is only sent with TLS: use https");
        return Err(ErrorResponse::new(
            StatusCode::FORBIDDEN,
            "plain-text",
            text,
        ));
    }
    // The upstream gets the program's version of HTTP, if it has that.
    let protocol = match head.version {
        Version::HTTP_2 if is_plain || is_grpc(&head.headers) => Protocol::Http2,
        Version::HTTP_2 => Protocol::Negotiated,
        _ => Protocol::Http1,
    };
    let mut exchange = Exchange::begin(state, head, record, None);
    let mut outgoing = outgoing(endpoint, scheme, head)?;
    if github::has_several_installations(&state.client.snapshot(), endpoint) {
        Box::pin(github::choose_installation(state, endpoint, &mut outgoing)).await;
    }

    let reading = OriginalRequest::read(state, endpoint, outgoing, body);
    let original = exchange.in_time(reading).await??;
    let failed = |failure: &UpstreamFailure| {
        let (status, reason) = UNREACHABLE;
        ErrorResponse::new(status, reason, format!("{endpoint}: {failure}"))
    };
    let lacks_token = |snapshot: &Snapshot| {
        let mut bound = snapshot.credentials();
        let is_bound = |c: Credential<'_>| c.endpoint(&endpoint.host, endpoint.port).is_some();
        bound.any(|c| is_expected(c.token()) && is_bound(c) && original.names(c))
    };
    exchange.wait_for_token(lacks_token).await;
    loop {
        let snapshot = state.client.snapshot();
        let resolved = original.resolve(&snapshot, endpoint)?;
        if resolved.any {
            state.metrics.resolved.inc();
        }
        let attempt = Attempt {
            request: resolved.request,
            protocol,
            tokens: &resolved.tokens,
            secrets: resolved.secrets,
            content: original.content(),
            streamed: original.streamed(),
            connection: connection.take(),
        };
        if let Some(response) = exchange.send(attempt, failed).await? {
            return Ok(response);
        }
    }
}

/// The head of the request to an endpoint, still with its placeholders.
fn outgoing(
    endpoint: &ProxyTarget,
    scheme: Scheme,
    head: &Parts,
) -> Result<Request<()>, ErrorResponse> {
    let mut outgoing = Request::from_parts(head.clone(), ());
    outgoing.extensions_mut().remove::<Arc<Slot>>();
    *outgoing.version_mut() = Version::HTTP_11;
    let headers = outgoing.headers_mut();
    strip::hop_by_hop(headers);
    strip::for_agent(headers);
    // `Host` keeps the program's spelling, but never names another endpoint.
    let is_own = |host: &&HeaderValue| authority(host).is_some_and(|a| endpoint.is(&a, &scheme));
    match head.headers.get(HOST).filter(is_own) {
        Some(host) if head.version != Version::HTTP_2 => headers.insert(HOST, host.clone()),
        _ => headers.remove(HOST),
    };
    if head.version == Version::HTTP_2 {
        join_cookies(headers);
    }
    let named = endpoint.to_string();
    let default_port = format!(":{}", default_port(&scheme));
    let path = head.uri.path_and_query().cloned();
    *outgoing.uri_mut() = Uri::builder()
        .scheme(scheme)
        .authority(named.strip_suffix(&default_port).unwrap_or(&named))
        .path_and_query(path.unwrap_or_else(|| PathAndQuery::from_static("/")))
        .build()
        .map_err(|_| bad("the URL is invalid"))?;
    Ok(outgoing)
}

/// HTTP/2 may split `Cookie`, and HTTP/1.1 may not
/// ([RFC 9113 §8.2.3](https://www.rfc-editor.org/rfc/rfc9113#section-8.2.3)).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<_> = headers
        .get_all(COOKIE)
        .iter()
        .map(|c| c.as_bytes())
        .collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

fn authority(host: &HeaderValue) -> Option<Authority> {
    host.to_str()
        .ok()
        .filter(|host| !host.contains('@'))?
        .parse()
        .ok()
}

fn unconnected(state: &AgentState, endpoint: &ProxyTarget, error: &NoConnection) -> ErrorResponse {
    if let NoConnection::Local(_) = error {
        state
            .hints
            .record_blocked(endpoint, BlockedBy::LocalAddress);
    }

    let (status, reason) = match error {
        NoConnection::Unreachable(_) => UNREACHABLE,
        NoConnection::Unlisted => return unbound(state, endpoint),
        NoConnection::Local(_) | NoConnection::Own => (StatusCode::FORBIDDEN, "local-address"),
    };
    ErrorResponse::new(status, reason, format!("{endpoint}: {error}"))
}

fn unbound(state: &AgentState, endpoint: &ProxyTarget) -> ErrorResponse {
    state.hints.record_blocked(endpoint, BlockedBy::AgentHosts);

    let text = format!(
        "no credential is bound to {endpoint}, and the settings forbid other destinations; --allow-host allows one"
    );
    ErrorResponse::new(StatusCode::FORBIDDEN, "unbound", text)
}

fn bad(text: &str) -> ErrorResponse {
    ErrorResponse::new(StatusCode::BAD_REQUEST, "bad-request", text)
}

/// An error response in a general format, since the caller's SDK is unknown.
pub(crate) fn refuse(error_response: &ErrorResponse) -> Response<Body> {
    let mut body = json!({"error": error_response.reason, "message": error_response.message});
    error_response.describe(&mut body);
    let mut response = json_response(error_response.status, &body);
    error_response.mark(response.headers_mut());
    response
}

/// An error as the [status](https://grpc.io/docs/guides/status-codes/) of a gRPC call. Clients show no other text.
fn refuse_grpc(error_response: &ErrorResponse) -> Response<Body> {
    let code = match error_response.status.as_u16() {
        403 => 7,
        408 | 504 => 4,
        413 => 8,
        400..500 => 3,
        _ => 14,
    };
    let escaped = const { &CONTROLS.add(b'%') };
    let message = utf8_percent_encode(&error_response.message, escaped).to_string();
    let mut response = Response::new(body::empty());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    error_response.mark(headers);
    headers.insert("grpc-status", HeaderValue::from(code));
    let message = message.parse().expect("it has only printable ASCII");
    headers.insert("grpc-message", message);
    response
}
