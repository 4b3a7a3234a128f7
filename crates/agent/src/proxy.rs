//! The forward proxy. It inspects only requests to endpoints that a credential is bound to.
//!
//! | request | destination | handling |
//! | --- | --- | --- |
//! | `CONNECT`, `http://…` | `inference.local` | served as an inference call |
//! | `CONNECT` | a bound endpoint | the agent terminates TLS with a certificate of the local CA and resolves placeholders |
//! | `http://…` | a bound endpoint | placeholders are resolved on loopback; rejected elsewhere, because the secret would be sent without encryption |
//! | `CONNECT` | any other | forwarded as a tunnel, or rejected, depending on the settings |
//! | `http://…` | any other | forwarded if it contains no placeholder, or rejected, depending on the settings |

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use evermint_client::{Binding, Credential, Snapshot};
use evermint_metrics::Counted;
use http::header::{CONTENT_LENGTH, EXPECT, HOST};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::body::{self, Body, TimedBody};
use crate::ca::{OWN_HOSTS, host_of};
use crate::call_span::CallSpan;
use crate::config::Unbound;
use crate::destination::NoConnection;
use crate::echo::EchoDetector;
use crate::error_response::{ErrorResponse, REASON, json_response};
use crate::names;
use crate::placeholder::{self, OriginalBody, ResolvedRequest};
use crate::rejected_token::{RejectedToken, rejects_token};
use crate::server::{AgentServer, ConnectionKind};
use crate::state::AgentState;
use crate::upstream::UpstreamFailure;
use crate::{inference, strip, upstream};

const UNREACHABLE: (StatusCode, &str) = (StatusCode::BAD_GATEWAY, "upstream-unreachable");

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProxyTarget {
    /// A host name in lower case, or an IP address without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl ProxyTarget {
    fn of(authority: &Authority, default_port: Option<u16>) -> Option<Self> {
        let port = authority
            .port_u16()
            .or(default_port)
            .filter(|port| *port > 0)?;
        let host = host_of(authority);
        (!host.is_empty()).then_some(Self { host, port })
    }

    fn is_inference(&self) -> bool {
        self.host == OWN_HOSTS[0]
    }

    fn is_loopback(&self) -> bool {
        match self.host.parse::<IpAddr>() {
            Ok(address) => address.is_loopback(),
            Err(_) => self.host == "localhost",
        }
    }
}

impl fmt::Display for ProxyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

fn is_bound(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    state.client.snapshot().binds(&endpoint.host, endpoint.port)
}

/// Handles `CONNECT`.
pub(crate) async fn connect(server: &AgentServer, request: Request<Incoming>) -> Response<Body> {
    let endpoint = request
        .uri()
        .authority()
        .and_then(|a| ProxyTarget::of(a, None));
    let Some(endpoint) = endpoint else {
        return refuse(&bad("CONNECT needs a host and a port"));
    };
    if endpoint.is_inference() {
        return open(server, request, endpoint, ConnectionKind::Inference);
    }
    if is_bound(&server.state, &endpoint) {
        let kind = ConnectionKind::Bound(endpoint.clone());
        return open(server, request, endpoint, kind);
    }
    if server.state.unbound == Unbound::Refuse {
        return refuse(&unbound(&endpoint));
    }
    let state = &server.state;
    let connecting = state.destinations.tunnel(&endpoint, state.limits.connect);
    let upstream = match connecting.await {
        Ok(upstream) => upstream,
        Err(error) => return refuse(&unconnected(&endpoint, &error)),
    };
    server.state.metrics.tunnelled.inc();
    server.spawn(pass_on(request, upstream));
    Response::new(body::empty())
}

/// Copies bytes in both directions until both sides are done.
async fn pass_on(request: Request<Incoming>, mut upstream: TcpStream) {
    let _ = upstream.set_nodelay(true);
    if let Ok(upgraded) = hyper::upgrade::on(request).await {
        // Either side may close the connection.
        let _ = copy_bidirectional(&mut TokioIo::new(upgraded), &mut upstream).await;
    }
}

/// Terminates TLS and serves the requests in the tunnel.
fn open(
    server: &AgentServer,
    request: Request<Incoming>,
    endpoint: ProxyTarget,
    kind: ConnectionKind,
) -> Response<Body> {
    let inside = server.clone();
    server.spawn(async move {
        if let Ok(upgraded) = hyper::upgrade::on(request).await {
            Box::pin(inside.secure(TokioIo::new(upgraded), endpoint.host, kind)).await;
        }
    });
    Response::new(body::empty())
}

/// Handles a proxy request with an absolute URL.
pub(crate) async fn absolute(server: &AgentServer, request: Request<Incoming>) -> Response<Body> {
    let state = &server.state;
    let uri = request.uri();
    let endpoint = uri.authority().and_then(|a| ProxyTarget::of(a, Some(80)));
    let (Some(endpoint), true) = (endpoint, uri.scheme() == Some(&Scheme::HTTP)) else {
        return refuse(&bad("the proxy supports only http:// URLs and CONNECT"));
    };
    if endpoint.is_inference() {
        return inference::serve(state, request).await;
    }
    if is_bound(state, &endpoint) {
        if !endpoint.is_loopback() {
            return refuse(&ErrorResponse::new(
                StatusCode::FORBIDDEN,
                "plain-text",
                format!(
                    "a credential is bound to {endpoint}, which is only sent with TLS: use https"
                ),
            ));
        }
        return forward(state, &endpoint, Scheme::HTTP, None, request).await;
    }
    if state.unbound == Unbound::Refuse {
        return refuse(&unbound(&endpoint));
    }
    let connecting = state.destinations.connect(&endpoint, state.limits.connect);
    match connecting.await {
        Ok(upstream) => forward(state, &endpoint, Scheme::HTTP, Some(upstream), request).await,
        Err(error) => refuse(&unconnected(&endpoint, &error)),
    }
}

/// Handles a request inside a tunnel to a bound endpoint.
pub(crate) async fn bound(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    request: Request<Incoming>,
) -> Response<Body> {
    // Another host name at the same address may belong to somebody else.
    let host = request.uri().authority().cloned().or_else(|| {
        let host = request.headers().get(HOST)?.to_str().ok()?;
        host.parse().ok()
    });
    let meant = host.and_then(|authority| ProxyTarget::of(&authority, Some(443)));
    if meant.as_ref() != Some(endpoint) {
        return refuse(&bad(&format!("this tunnel leads only to {endpoint}")));
    }
    forward(state, endpoint, Scheme::HTTPS, None, request).await
}

/// Forwards a request over `connection`, or over a pooled connection to `endpoint`.
async fn forward(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: Scheme,
    connection: Option<TcpStream>,
    request: Request<Incoming>,
) -> Response<Body> {
    let forwarded = Box::pin(exchange(state, endpoint, scheme, connection, request)).await;
    forwarded.unwrap_or_else(|error_response| {
        state.metrics.refused.inc();
        tracing::warn!(
            { names::ENDPOINT } = endpoint.to_string(),
            { names::REASON } = error_response.reason,
            { names::CAUSE } = error_response.message,
            "proxy request failed"
        );
        refuse(&error_response)
    })
}

async fn exchange(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: Scheme,
    mut connection: Option<TcpStream>,
    request: Request<Incoming>,
) -> Result<Response<Body>, ErrorResponse> {
    let in_flight = Counted::new(&state.metrics.in_flight);
    let deadline = Instant::now() + state.limits.call;
    let (mut head, incoming) = request.into_parts();
    strip::hop_by_hop(&mut head.headers);
    strip::origin(&mut head.headers);
    head.headers.remove(EXPECT);
    let mut span = CallSpan::begin(state.spans.as_ref(), &head.method, &head.headers);
    span.add_to(&mut head.headers);
    let head = Request::from_parts(head, ());
    let snapshot = state.client.snapshot();
    let content = OriginalBody::read(&snapshot, endpoint, &head, incoming, &state.limits);
    let mut content = timeout_at(deadline, content)
        .await
        .map_err(|_| bad("the body did not arrive in time"))??;
    let mut was_refused = false;
    let (answer, echoes) = loop {
        let snapshot = state.client.snapshot();
        let mut resolved = placeholder::resolve(&snapshot, endpoint, head.clone(), &mut content)?;
        let secrets = std::mem::take(&mut resolved.secrets);
        let token = resolved.any.then(|| bound_credential(&snapshot, endpoint));
        let token = token.flatten();
        if resolved.any {
            state.metrics.resolved.inc();
        }
        let mut outgoing = outgoing(endpoint, &scheme, resolved)?;
        let echoes = EchoDetector::new(state, &mut outgoing, secrets);
        let used = token.map(|(credential, _)| (credential.provider(), credential.token()));
        span.sent(outgoing.uri(), used);
        let answer = match connection.take() {
            Some(connection) => upstream::call_over(connection, outgoing, deadline).await,
            None => state.upstream.call(outgoing, deadline).await,
        };
        span.answered(answer.as_ref().ok());
        let answer = answer.map_err(|failure| failed(endpoint, &failure))?;
        let Some((token, binding)) = token else {
            break (answer, echoes);
        };
        let status = answer.status();
        let is_refused = rejects_token(status, answer.headers())
            || binding.refused_statuses.contains(&status.as_u16());
        if !is_refused {
            break (answer, echoes);
        }
        state.metrics.unauthorized.inc();
        let again = !was_refused && content.is_left();
        was_refused = true;
        let token = RejectedToken::of_credential(token);
        let newer = state
            .rejected_tokens
            .newer(&state.client, &token, again, deadline);
        if !(newer.await && again) {
            break (answer, echoes);
        }
        state.metrics.retried.inc();
    };
    state.metrics.answered.inc();
    let answer = TimedBody::response(answer, state.limits.idle, deadline, (in_flight, span));
    echoes.watch(answer)
}

/// The credential that is bound to an endpoint. `None` if there are several: any of them may have been refused.
fn bound_credential<'a>(
    snapshot: &'a Snapshot,
    endpoint: &ProxyTarget,
) -> Option<(Credential<'a>, &'a Binding)> {
    let credentials = snapshot.credentials();
    let mut bound = credentials.filter_map(|credential| {
        let binding = credential.endpoint(&endpoint.host, endpoint.port)?;
        Some((credential, binding))
    });
    bound.next().filter(|_| bound.next().is_none())
}

/// The request to an endpoint.
fn outgoing(
    endpoint: &ProxyTarget,
    scheme: &Scheme,
    resolved: ResolvedRequest,
) -> Result<Request<Body>, ErrorResponse> {
    let mut outgoing = resolved.head;
    let path = outgoing.uri().path_and_query().cloned();
    *outgoing.uri_mut() = Uri::builder()
        .scheme(scheme.clone())
        .authority(endpoint.to_string())
        .path_and_query(path.unwrap_or_else(|| PathAndQuery::from_static("/")))
        .build()
        .map_err(|_| bad("the URL is invalid"))?;
    outgoing.headers_mut().remove(CONTENT_LENGTH);
    *outgoing.version_mut() = Version::HTTP_11;
    Ok(outgoing.map(|()| resolved.body))
}

fn failed(endpoint: &ProxyTarget, failure: &UpstreamFailure) -> ErrorResponse {
    let (status, reason) = match failure {
        UpstreamFailure::ResponseTimeout => (StatusCode::GATEWAY_TIMEOUT, "upstream-late"),
        UpstreamFailure::Unreachable(_) | UpstreamFailure::Broken(_) => UNREACHABLE,
    };
    ErrorResponse::new(status, reason, format!("{endpoint}: {failure}"))
}

fn unconnected(endpoint: &ProxyTarget, error: &NoConnection) -> ErrorResponse {
    let (status, reason) = match error {
        NoConnection::Unreachable(_) => UNREACHABLE,
        NoConnection::Local(_) | NoConnection::Own => (StatusCode::FORBIDDEN, "local-address"),
    };
    ErrorResponse::new(status, reason, format!("{endpoint}: {error}"))
}

fn unbound(endpoint: &ProxyTarget) -> ErrorResponse {
    let text =
        format!("no credential is bound to {endpoint}, and the settings forbid other destinations");
    ErrorResponse::new(StatusCode::FORBIDDEN, "unbound", text)
}

fn bad(text: &str) -> ErrorResponse {
    ErrorResponse::new(StatusCode::BAD_REQUEST, "bad-request", text)
}

/// An error response in a general format, since the caller's SDK is unknown.
fn refuse(error_response: &ErrorResponse) -> Response<Body> {
    let body = json!({"error": error_response.reason, "message": error_response.message});
    let mut response = json_response(error_response.status, &body);
    response
        .headers_mut()
        .insert(REASON, HeaderValue::from_static(error_response.reason));
    response
}
