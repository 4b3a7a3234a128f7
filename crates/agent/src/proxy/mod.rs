//! The forward proxy, which puts tokens into a program's requests.
//!
//! Each credential is *bound* to the API endpoints that may receive it, and only in requests to
//! those does the proxy *resolve* its placeholder, that is, replace it with the token. It does not
//! inspect any other tunnel. `inference.local` is the agent's own host name for calls to models,
//! which `router` handles.
//!
//! | request | destination | handling |
//! | --- | --- | --- |
//! | `CONNECT`, `http://…` | `inference.local`, or the agent's own address | served as an inference call |
//! | `CONNECT` | a bound endpoint | the agent terminates TLS with a certificate of the local CA and resolves placeholders; without TLS, as the next row |
//! | `http://…` | a bound endpoint | placeholders are resolved on loopback; rejected elsewhere, because the secret would be sent without encryption |
//! | `CONNECT` | an endpoint that the user's login may bind | intercepted, so that a request with the placeholder gets `login-required` |
//! | `CONNECT` | a vendor's host to which the program may send the dummy key | intercepted, so that such a call takes a route |
//! | `CONNECT` | a host to which an SDK sends a placeholder that the agent removes or exchanges | intercepted, see `default_credentials` and `key_exchange` |
//! | `CONNECT` | Bedrock in another region than the provider's | intercepted, so that a call with the placeholder is refused |
//! | `CONNECT`, `http://…` | the metadata service of Google Cloud or Azure | answered with a placeholder, unless programs may reach the service |
//! | `CONNECT` | any other | forwarded as a tunnel, or rejected, depending on the settings |
//! | `http://…` | any other | forwarded if it contains no placeholder, or rejected, depending on the settings |

pub(crate) mod ca;
mod confinement;
mod default_credentials;
pub(crate) mod destination;
mod dummy_key;
mod errors;
pub(crate) mod gateway_url;
mod github;
pub(crate) mod github_owners;
mod gunzip;
pub(crate) mod hints;
mod key_exchange;
mod key_headers;
mod mcp_reply;
pub(crate) mod mcp_stream;
mod metadata;
mod named_server;
mod outgoing;
pub(crate) mod placeholder;
mod program_body;
mod region;
pub(crate) mod sigv4;
pub(crate) mod target;
pub(crate) mod token_fields;

use std::sync::Arc;
use std::time::Duration;

use evermint_client::{Credential, Snapshot};
use http::header::{HOST, UPGRADE};
use http::request::Parts;
use http::uri::Scheme;
use http::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

use crate::access::{AccessRequest, mcp};
use crate::error_response::ErrorResponse;
pub(crate) use crate::proxy::errors::refuse_with_phrase;
use crate::proxy::errors::{
    UNREACHABLE, bad_request, connection_error, host_not_allowed, refuse, refuse_for_caller,
    refuse_grpc, refuse_mcp,
};
use crate::proxy::gateway_url::ChosenByAgent;
use crate::proxy::hints::BlockedBy;
use crate::proxy::outgoing::{outgoing_head, parse_host};
use crate::proxy::placeholder::{OriginalRequest, WantedBody};
use crate::proxy::program_body::ProgramBody;
use crate::proxy::target::ProxyTarget;
use crate::quota::Slot;
use crate::router::inference;
use crate::server::{AgentServer, ConnectionKind};
use crate::state::AgentState;
use crate::telemetry::call_record::CallRecord;
use crate::telemetry::findings::FindingKind;
use crate::telemetry::names;
use crate::upstream::body::Body;
use crate::upstream::exchange::{Attempt, Exchange, is_grpc};
use crate::upstream::first_token::is_expected;
use crate::upstream::request_body::RequestBody;
use crate::upstream::{PlainConnection, Protocol, UpstreamFailure, body, lease};

/// How long a tunnel stays open after its binding is removed, so that running calls get their
/// errors.
const UNBOUND_GRACE: Duration = Duration::from_millis(500);

const HTTPS_WITHOUT_CONNECT: &str = "the program sent an https:// URL to the proxy, which needs a \
    CONNECT tunnel for it. axios before 1.16.1 does this: upgrade axios, or set `proxy: false` in \
    its options, so that Node opens the tunnel";

/// Whether a credential is bound to the endpoint, so that the agent has to see the requests to it.
fn is_bound(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    let snapshot = state.client.snapshot();
    // An endpoint stays bound after the sandbox loses its access, so that the program gets an error
    // with the cause instead of sending its placeholder to the API.
    snapshot.binds(&endpoint.host, endpoint.port)
        || snapshot.bound_until_end(&endpoint.host, endpoint.port)
}

/// The credentials that may be bound to the endpoint once the sandbox's user has logged in.
fn awaiting_login<'a>(
    snapshot: &'a Snapshot,
    endpoint: &'a ProxyTarget,
) -> impl Iterator<Item = Credential<'a>> {
    snapshot.credentials().filter(|credential| {
        credential.login_required().is_some()
            && credential.is_withheld_from(&endpoint.host, endpoint.port)
    })
}

/// Whether the agent serves the requests in a tunnel. A tunnel that it only relays could neither
/// report a missing login, nor get the token afterwards.
fn is_intercepted(state: &AgentState, endpoint: &ProxyTarget) -> bool {
    is_bound(state, endpoint)
        || awaiting_login(&state.client.snapshot(), endpoint)
            .next()
            .is_some()
        || dummy_key::is_expected_at(state, endpoint)
        || metadata::is_imitated(state, endpoint)
        || default_credentials::are_removed_at(state, endpoint)
        || key_exchange::is_expected_at(state, endpoint)
        || region::is_watched(&state.client.snapshot(), endpoint)
}

/// Checks a request in an intercepted tunnel to an endpoint to which no credential is bound.
fn check_before_login(
    state: &AgentState,
    endpoint: &ProxyTarget,
    request: &OriginalRequest,
) -> Result<(), ErrorResponse> {
    let snapshot = state.client.snapshot();
    let named = awaiting_login(&snapshot, endpoint).find(|credential| request.names(*credential));
    match named.and_then(Credential::login_required) {
        Some(login) => Err(ErrorResponse::login_required(login)),
        None => check_allowed_hosts(state, endpoint),
    }
}

/// Checks an endpoint without a credential. Both the sandbox and the agent have to allow it.
fn check_unbound(state: &AgentState, endpoint: &ProxyTarget) -> Result<(), ErrorResponse> {
    check_allowed_hosts(state, endpoint).map_err(|mut refusal| {
        if let Some(hint) = hints::withheld(&state.client.snapshot(), endpoint, &state.target) {
            refusal.message = format!("{}. {hint}", refusal.message);
        }
        refusal
    })
}

fn check_allowed_hosts(state: &AgentState, endpoint: &ProxyTarget) -> Result<(), ErrorResponse> {
    if !state
        .client
        .snapshot()
        .allows_host(&endpoint.host, endpoint.port)
    {
        state
            .hints
            .record_blocked(endpoint, BlockedBy::SandboxHosts);
        let text = format!(
            "{endpoint} is not among the allowed hosts of this sandbox; see --allow-host in \
             `evermint sandbox create --help`"
        );
        return Err(ErrorResponse::new(StatusCode::FORBIDDEN, "unbound", text));
    }

    if !state.destinations.allows_unbound(endpoint) {
        return Err(host_not_allowed(state, endpoint));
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
        .and_then(|a| ProxyTarget::from_authority(a, None));
    let Some(endpoint) = endpoint else {
        return refuse(&bad_request("CONNECT needs a host and a port"));
    };

    if state.destinations.is_agent(&endpoint) {
        return intercept(server, state, request, endpoint, |_, _| {
            ConnectionKind::Inference
        });
    }

    default_credentials::notice_tunnel(state, &endpoint, request.headers());
    if is_intercepted(state, &endpoint) {
        return intercept(server, state, request, endpoint, ConnectionKind::Bound);
    }

    let mut record = begin_record(state, request.method(), &endpoint);
    if let Err(why) = check_unbound(state, &endpoint) {
        return end_unbound(record, &why);
    }

    let connecting = state.destinations.tunnel(&endpoint, state.limits.connect);
    let upstream = match connecting.await {
        Ok(upstream) => upstream,
        Err(error) => return end_unbound(record, &connection_error(state, &endpoint, &error)),
    };

    record.decide(|| "no provider is for this host, so the tunnel is relayed unread".to_owned());
    if let Some(hint) = hints::withheld(&state.client.snapshot(), &endpoint, &state.target) {
        state.hints.warn_once(&hint);
    }
    state.metrics.tunnelled.inc();
    let gained = until_gained(Arc::clone(state), endpoint);
    state.tasks.spawn(async move {
        tokio::select! {
            () = relay(request, upstream) => {}
            () = gained => {}
        }
    });
    record.end_with(Response::new(body::empty()))
}

/// Begins the record of a request, without its path, which may contain the program's own secrets.
fn begin_record(state: &AgentState, method: &Method, endpoint: &ProxyTarget) -> CallRecord {
    let mut record = CallRecord::begin(state.recorder.as_ref(), method);
    record.set_host(&endpoint.host, Some(endpoint.port));
    record
}

/// Refuses a request to a host without a credential. That is no finding: the command line lists blocked
/// hosts itself, and programs often fail to reach hosts that they do not need.
fn end_unbound(mut record: CallRecord, error: &ErrorResponse) -> Response<Body> {
    record.decide(|| error.message.clone());
    if error.status.is_client_error() {
        record.end_with(refuse_with_phrase(error))
    } else {
        record.end_with(refuse(error))
    }
}

/// Copies bytes in both directions until both sides are done.
async fn relay(request: Request<RequestBody>, mut upstream: TcpStream) {
    let _ = upstream.set_nodelay(true);

    // The tunnel counts against the sandbox's quota for as long as it is open.
    let _slot = request.extensions().get::<Arc<Slot>>().cloned();
    if let Ok(upgraded) = hyper::upgrade::on(request).await {
        // Either side may close the connection.
        let _ = copy_bidirectional(&mut TokioIo::new(upgraded), &mut upstream).await;
    }
}

/// Returns when a provider that is attached now gets `endpoint`, for example because its user has
/// corrected a subdomain. A relayed tunnel must then close, or its placeholders would never be replaced.
///
/// A provider that is attached later does not count: the program cannot be using its placeholder, and
/// may be in the middle of a download.
fn until_gained(state: Arc<AgentState>, endpoint: ProxyTarget) -> impl Future<Output = ()> {
    let mut changes = state.client.subscribe();
    let snapshot = state.client.snapshot();
    let attached = Vec::from_iter(snapshot.credentials().map(|c| c.provider().to_owned()));

    let is_gained = move || {
        let snapshot = state.client.snapshot();
        let mut bound = endpoint.credentials(&snapshot);
        bound.any(|credential| attached.iter().any(|name| name == credential.provider()))
    };
    async move {
        while !is_gained() {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Accepts a tunnel, and serves the requests inside it instead of relaying its bytes.
fn intercept(
    server: &AgentServer,
    state: &Arc<AgentState>,
    request: Request<RequestBody>,
    endpoint: ProxyTarget,
    kind: fn(ProxyTarget, Scheme) -> ConnectionKind,
) -> Response<Body> {
    if let Some(recorder) = &state.recorder {
        recorder.findings.note_tunnel(&endpoint.host);
    }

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

/// Returns shortly after `endpoint` loses its binding. Its tunnels must then close, because the
/// program may not be allowed to reach it without one.
async fn until_unbound(state: Arc<AgentState>, endpoint: ProxyTarget) {
    let mut changes = state.client.subscribe();
    while state.destinations.is_agent(&endpoint) || is_intercepted(&state, &endpoint) {
        if changes.changed().await.is_err() {
            break;
        }
    }

    tokio::time::sleep(UNBOUND_GRACE).await;
}

/// Handles a proxy request with an absolute URL.
pub(crate) async fn absolute(
    state: &Arc<AgentState>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let uri = request.uri();
    if uri.scheme() == Some(&Scheme::HTTPS) {
        // axios shows only the status, so the remedy also goes to the log.
        tracing::warn!("{HTTPS_WITHOUT_CONNECT}");
        let error = bad_request(HTTPS_WITHOUT_CONNECT);
        if let Some(recorder) = &state.recorder {
            let (host, text) = (uri.host().unwrap_or_default(), error.message.clone());
            recorder.findings.add(FindingKind::Agent, host, text.into());
        }
        return refuse(&error);
    }

    let endpoint = if uri.scheme() == Some(&Scheme::HTTP) {
        uri.authority()
            .and_then(|a| ProxyTarget::from_authority(a, Some(80)))
    } else {
        None
    };
    let Some(endpoint) = endpoint else {
        return refuse(&bad_request(
            "the proxy supports only http:// URLs and CONNECT",
        ));
    };

    if state.destinations.is_agent(&endpoint) {
        return gateway_url::serve_or_route(state, request).await;
    }
    if is_bound(state, &endpoint) {
        return forward(state, &endpoint, Scheme::HTTP, None, request).await;
    }
    if metadata::is_imitated(state, &endpoint) {
        return metadata::serve(state, &endpoint, &request);
    }

    let method = request.method().clone();
    let refused = |why: ErrorResponse| end_unbound(begin_record(state, &method, &endpoint), &why);
    if let Err(why) = check_unbound(state, &endpoint) {
        return refused(why);
    }

    let connecting = state.destinations.plain(&endpoint, state.limits.connect);
    match connecting.await {
        Ok(upstream) => forward(state, &endpoint, Scheme::HTTP, Some(upstream), request).await,
        Err(error) => refused(connection_error(state, &endpoint, &error)),
    }
}

/// Handles a request inside an intercepted tunnel.
pub(crate) async fn bound(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: &Scheme,
    mut request: Request<RequestBody>,
) -> Response<Body> {
    // Another host name at the same address may belong to somebody else.
    let host = request.uri().authority().cloned();
    let host = host.or_else(|| parse_host(request.headers().get(HOST)?));
    if !host.is_some_and(|host| endpoint.is(&host, scheme)) {
        let refused = refuse(&bad_request(&format!(
            "this tunnel leads only to {endpoint}"
        )));
        return begin_record(state, request.method(), endpoint).end_with(refused);
    }

    if metadata::is_imitated(state, endpoint) {
        return metadata::serve(state, endpoint, &request);
    }
    if dummy_key::is_routed(state, endpoint, &request) {
        return Box::pin(inference::serve(state, request)).await;
    }

    let moved = match region::confine(state, endpoint, &mut request) {
        Ok(moved) => moved,
        Err(refusal) => {
            let (head, body) = request.into_parts();
            let record = begin_record(state, &head.method, endpoint);
            let body = ProgramBody::Unread(body);
            return Box::pin(fail(state, endpoint, &head, body, &refusal, record)).await;
        }
    };
    let endpoint = moved.as_ref().unwrap_or(endpoint);
    forward(state, endpoint, scheme.clone(), None, request).await
}

/// Forwards a request and records the call. `connection` is given for an endpoint without a
/// credential. Without it, the endpoint is bound, and the request uses a pooled connection.
async fn forward(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: Scheme,
    connection: Option<PlainConnection>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let mut record = begin_record(state, &head.method, endpoint);
    if connection.is_none() {
        record.set_path(head.uri.path(), &[]);
    }

    let mut body = ProgramBody::Unread(body);
    let forwarded = Box::pin(exchange(
        state,
        endpoint,
        scheme,
        connection,
        &head,
        &mut body,
        &mut record,
    ))
    .await;

    match forwarded {
        Ok(mut response) => {
            if mcp_stream::is_expected(state, endpoint, &head) {
                response = gunzip::event_stream(response);
            }
            record.end_with(state.event_streams.watch(endpoint, &head.method, response))
        }
        Err(error) => Box::pin(fail(state, endpoint, &head, body, &error, record)).await,
    }
}

/// Counts, logs and records a request that could not be forwarded, and returns the response for the
/// program.
async fn fail(
    state: &AgentState,
    endpoint: &ProxyTarget,
    head: &Parts,
    body: ProgramBody,
    error_response: &ErrorResponse,
    mut record: CallRecord,
) -> Response<Body> {
    let error_response = &error_response.aimed_at(&state.target);
    state.metrics.refused.inc();
    record.set_error(error_response);

    let snapshot = state.client.snapshot();
    tracing::warn!(
        { names::SANDBOX } = state.quota.as_ref().map(|_| snapshot.sandbox_name()),
        { names::ENDPOINT } = endpoint.to_string(),
        { names::REASON } = error_response.reason,
        { names::CAUSE } = error_response.message,
        "proxy request failed"
    );

    let response = if is_grpc(&head.headers) {
        refuse_grpc(error_response)
    } else if let Some(reply) =
        mcp_reply::respond(state, endpoint, head, body, error_response).await
    {
        record.set_status(error_response.status);
        reply
    } else if mcp::is_from_client(&head.headers) {
        refuse_mcp(error_response)
    } else {
        refuse_for_caller(error_response, &head.headers)
    };
    record.end_with(response)
}

/// Replaces a placeholder that stands for several providers by that of the right one.
async fn choose_provider(
    state: &AgentState,
    endpoint: &ProxyTarget,
    head: &Parts,
    outgoing: &mut Request<()>,
    record: &mut CallRecord,
) {
    default_credentials::choose_provider(state, endpoint, head, outgoing.headers_mut(), record);
    if github::has_several_installations(&state.client.snapshot(), endpoint) {
        Box::pin(github::choose_installation(state, endpoint, outgoing)).await;
    }
}

fn wanted_body(state: &AgentState, endpoint: &ProxyTarget, head: &Parts) -> WantedBody {
    if key_exchange::is_possible(state, endpoint, &head.method, head.uri.path()) {
        WantedBody::Key
    } else if mcp_reply::has_messages(state, endpoint, head) {
        WantedBody::McpMessages
    } else {
        WantedBody::No
    }
}

/// Resolves the placeholders of a request and sends it. Retries if the upstream rejects the token.
async fn exchange(
    state: &Arc<AgentState>,
    endpoint: &ProxyTarget,
    scheme: Scheme,
    mut connection: Option<PlainConnection>,
    head: &Parts,
    body: &mut ProgramBody,
    record: &mut CallRecord,
) -> Result<Response<Body>, ErrorResponse> {
    // Only requests to endpoints without a credential come with their own connection.
    if connection.is_none() {
        lease::check(&state.client.snapshot())?;
        require_tls(endpoint, &scheme)?;
    }

    let protocol = upstream_protocol(head, &scheme);
    let mut exchange = Exchange::begin(state, head, record, None);
    let mut outgoing = outgoing_head(endpoint, scheme, head)?;
    choose_provider(state, endpoint, head, &mut outgoing, exchange.record()).await;
    if mcp_stream::is_expected(state, endpoint, head) {
        mcp_stream::refuse_compression(outgoing.headers_mut());
    }

    let wanted = wanted_body(state, endpoint, head);
    let reading = OriginalRequest::read(state, endpoint, outgoing, body, wanted);
    let original = exchange.in_time(reading).await??;
    if original.has_lost_credential {
        exchange
            .record()
            .set_removal(confinement::removal(endpoint));
    }
    if wanted == WantedBody::Key
        && let ProgramBody::Whole(form) = body
        && let Some(response) = key_exchange::respond(state, form, exchange.record())
    {
        return Ok(response);
    }
    if let Some(Ok(messages)) = original.content().mcp {
        exchange.record().set_tool(&messages.tools());
    }
    let is_chosen_by_agent = head.extensions.get::<ChosenByAgent>().is_some();
    if connection.is_none() && !is_chosen_by_agent && !is_bound(state, endpoint) {
        check_before_login(state, endpoint, &original)?;
        let checked = Box::pin(state.destinations.check_addresses(endpoint)).await;
        checked.map_err(|error| connection_error(state, endpoint, &error))?;
    }

    // If the request needs a token that the cluster is about to get, wait for it instead of
    // failing.
    let lacks_token = |snapshot: &Snapshot| {
        let mut bound = endpoint.credentials(snapshot);
        bound.any(|c| is_expected(c.token()) && original.names(c))
    };
    exchange.wait_for_token(lacks_token).await;

    let failed = |failure: &UpstreamFailure| {
        let (status, reason) = match failure {
            UpstreamFailure::Unreachable(_) | UpstreamFailure::Unprocessed(_) => UNREACHABLE,
            UpstreamFailure::Broken(_) => (StatusCode::BAD_GATEWAY, "upstream-broken"),
        };
        ErrorResponse::new(status, reason, format!("{endpoint}: {failure}"))
    };
    loop {
        let snapshot = state.client.snapshot();
        let resolved = original.resolve(&snapshot, endpoint)?;
        if resolved.any {
            state.metrics.resolved.inc();
        }

        if resolved.tokens.is_empty() {
            if is_chosen_by_agent {
                return Err(gateway_url::without_placeholder(endpoint));
            }
            named_server::check(state, &snapshot, endpoint, &resolved.request)?;
        }

        if resolved.tokens.is_empty() && confinement::applies(state, endpoint) {
            let request = AccessRequest {
                method: resolved.request.method(),
                uri: resolved.request.uri(),
                headers: resolved.request.headers(),
                is_upgrade: head.headers.contains_key(UPGRADE),
                content: original.content(),
            };
            confinement::check_anonymous(state, &snapshot, endpoint, &request, exchange.record())?;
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
        let Some(response) = exchange.send(attempt, failed).await? else {
            continue;
        };

        // A client with its own token needs the server's challenge, and then sends the same id again.
        if wanted == WantedBody::McpMessages
            && response.status() >= StatusCode::BAD_REQUEST
            && !resolved.tokens.is_empty()
            && let ProgramBody::Whole(content) = body
        {
            exchange.record().set_status(response.status());
            let reporting =
                mcp_reply::report_server_error(state, endpoint, head, content, response);
            return Ok(Box::pin(reporting).await);
        }
        return Ok(response);
    }
}

/// Refuses to send a credential to another machine without encryption.
fn require_tls(endpoint: &ProxyTarget, scheme: &Scheme) -> Result<(), ErrorResponse> {
    if *scheme == Scheme::HTTP && !endpoint.is_loopback() {
        let text = format!(
            "a credential is bound to {endpoint}, and credentials are only sent with TLS: \
             use https"
        );
        return Err(ErrorResponse::new(
            StatusCode::FORBIDDEN,
            "plain-text",
            text,
        ));
    }
    Ok(())
}

/// Uses the program's version of HTTP if the upstream supports it.
fn upstream_protocol(head: &Parts, scheme: &Scheme) -> Protocol {
    match head.version {
        // Without TLS there is no ALPN to negotiate with, and gRPC requires HTTP/2.
        Version::HTTP_2 if *scheme == Scheme::HTTP || is_grpc(&head.headers) => Protocol::Http2,
        Version::HTTP_2 => Protocol::Negotiated,
        _ => Protocol::Http1Verbatim,
    }
}
