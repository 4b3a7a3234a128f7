//! Runs around every gRPC call: authenticates the caller, applies the policy and the limits, and
//! traces the call. Contents of requests and answers are never logged.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use evermint_core::person::ENDS_SOON;
use evermint_core::time::millis;
use evermint_proto::metadata::LOGIN_ENDS_IN;
use evermint_proto::reason::Reason;
use http_body_util::Limited;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use tonic::{Code, Status};
use tracing::Instrument as _;

use crate::api::grpc::status;
use crate::auth::authenticate::{Authenticator, Credentials};
use crate::auth::caller::{self, Call, Caller};
use crate::auth::identity::workload::{Purpose, Wanted};
use crate::auth::person;
use crate::auth::policy::{self, AllowedCallers, MethodPolicy, RoleScope};
use crate::error::{self, Error};
use crate::limits::bounds::Bounds;
use crate::limits::rates::RateLimiter;
use crate::ports::AuditExport;
use crate::transport::anonymous::{self, AnonymousRequests};
use crate::transport::denied_calls::{DeniedCalls, is_denied};
use crate::transport::forwarded::Forwarded;
use crate::transport::message::{self, PREFIX_LENGTH};
use crate::transport::{browser, freshness, streams};

/// The checks that every call passes.
pub(crate) struct Middleware {
    pub(crate) authenticator: Authenticator,
    pub(crate) rates: RateLimiter,
    pub(crate) anonymous: AnonymousRequests,
    pub(crate) denied_calls: Arc<DeniedCalls>,
    pub(crate) bounds: Bounds,
    pub(crate) metrics: crate::metrics::Metrics,
    /// The export of the audit trail. While it fails, sensitive calls of operators are refused.
    pub(crate) audit_export: Option<Arc<dyn AuditExport>>,
}

impl Middleware {
    /// Checks one call, and passes it to `service` if it is allowed.
    pub(crate) async fn handle<F>(
        &self,
        mut request: Request,
        service: impl FnOnce(Request) -> F,
    ) -> Response
    where
        F: Future<Output = Response>,
    {
        let method = policy::method(request.uri().path());
        // The path of an unknown method is neither logged nor recorded.
        let path = method.map_or("(none)", |method| method.path);
        let started = Instant::now();
        let credentials = credentials(&request);
        let from = credentials.address;
        let replica = self.authenticator.replica.id();
        let known = method.ok_or_else(|| error::unimplemented(request.uri().path()));
        let identified = self.identify(known, credentials, &mut request).await;
        let caller = identified.as_ref().ok().map(|(_, caller)| caller.clone());
        let admitted = match identified {
            Ok((method, caller)) => {
                let call = Call {
                    caller,
                    from,
                    replica,
                };
                self.admit(method, call, request).await
            }
            Err(error) => Err(error),
        };
        let mut response = match admitted {
            Ok(request) => {
                let span = tracing::debug_span!("call", rpc.method = path);
                service(request).instrument(span).await
            }
            Err(error) => Status::from(error).into_http::<Body>(),
        };
        if method
            .zip(caller.as_ref())
            .is_some_and(|(method, caller)| freshness::applies(method, caller))
        {
            freshness::report(&self.authenticator.replica, response.headers_mut());
        }
        if let Some(person) = caller.as_ref().and_then(Caller::person)
            && let left = person
                .expires_at
                .since(self.authenticator.replica.view.wall())
            && left <= ENDS_SOON
        {
            let headers = response.headers_mut();
            headers.insert(LOGIN_ENDS_IN, HeaderValue::from(millis(left)));
        }
        let code = status::code(response.headers());
        if code != Code::Ok {
            // Errors from tonic have no reason yet.
            let default = Reason::from_code(code).as_str();
            let reason = response.headers_mut().entry(status::REASON);
            let reason = reason.or_insert(HeaderValue::from_static(default));
            if is_denied(code) {
                let reason = reason.to_str().unwrap_or(default);
                self.count_denied(caller.as_ref(), from, path, reason);
            }
        }
        self.metrics.answered_grpc(path, code, started);
        trace(path, code, started);

        if let Some(caller) = caller
            && code == Code::Ok
            && method.is_some_and(MethodPolicy::is_plain_stream)
        {
            let view = Arc::clone(&self.authenticator.replica.view);
            return streams::until_logout(response, caller, view);
        }
        response
    }

    /// Authenticates the caller in the ways that the method allows.
    async fn identify(
        &self,
        method: Result<&'static MethodPolicy, Error>,
        credentials: Credentials,
        request: &mut Request,
    ) -> Result<(&'static MethodPolicy, Caller), Error> {
        let method = method?;
        let mut wanted = Wanted::default();
        if method.place == RoleScope::Sandbox && credentials.external_token().is_some() {
            // Which sandbox an identity token stands for depends on the workspace of the request.
            let max = anonymous::REQUEST_MAX;
            let time = self.bounds.request_time;
            let body = std::mem::take(request.body_mut());
            let read = self.anonymous.read(body, max, time).await?;
            let grpc = message::as_grpc(read.clone(), request.extensions().get())?;
            let state = self.authenticator.replica.latest();
            wanted.purpose = Purpose::Bundle;
            wanted.workspace = message::workspace_of_sandbox(&grpc, &state);
            *request.body_mut() = Body::from(read);
        }

        let (authenticator, headers) = (&self.authenticator, request.headers());
        let caller = match method.callers {
            AllowedCallers::Anyone => Caller::Anyone,
            AllowedCallers::Agent => {
                Box::pin(authenticator.identify_agent(&credentials, headers)).await?
            }
            AllowedCallers::ClientOr(_) => {
                wanted.purpose = Purpose::Token;
                self.identify_client_or_operator(&credentials, &wanted)
                    .await?
            }
            AllowedCallers::BackendOr(_) => {
                wanted.purpose = Purpose::Backend;
                let caller = self
                    .identify_client_or_operator(&credentials, &wanted)
                    .await?;

                // For other clients, these methods are like all others that need an operator.
                if matches!(caller, Caller::Client(_)) && caller.backend().is_none() {
                    return Err(error::unauthenticated(
                        "only a client that was created with --backend can manage sandboxes",
                    ));
                }
                caller
            }
            AllowedCallers::SandboxOr(_) if credentials.sandbox_secret().is_some() => {
                Box::pin(authenticator.identify_through_agent(&credentials, headers)).await?
            }
            _ if matches!(credentials.basic(), Ok(Some(_))) => {
                return Err(self.refusal_of_client(&credentials, &wanted).await);
            }
            _ => authenticator.identify(&credentials, &wanted).await?,
        };
        Ok((method, caller))
    }

    /// The error for a client's secret at a method that takes none. A backend may call other
    /// methods with it, so it learns that its secret is not the problem.
    async fn refusal_of_client(&self, credentials: &Credentials, wanted: &Wanted) -> Error {
        match self.identify_client_or_operator(credentials, wanted).await {
            Ok(caller) if caller.backend().is_some() => {
                error::denied("a backend may not call this method; it needs an operator")
            }
            Ok(_) => error::unauthenticated("the authorization header is not a bearer token"),
            Err(error) => error,
        }
    }

    async fn identify_client_or_operator(
        &self,
        credentials: &Credentials,
        wanted: &Wanted,
    ) -> Result<Caller, Error> {
        let caller = self
            .authenticator
            .identify_reader(credentials, wanted)
            .await?;

        if matches!(caller, Caller::Client(_)) {
            // It may have been deleted while this replica was paused or behind.
            let replica = &self.authenticator.replica;
            replica.prepare_read().await?;
            caller.check(&*replica.view)?;
        }
        Ok(caller)
    }

    /// Checks policy and limits, and reads the whole request, so that a slow client occupies
    /// nothing else.
    async fn admit(
        &self,
        method: &MethodPolicy,
        call: Call,
        request: Request,
    ) -> Result<Request, Error> {
        policy::check(method, &call.caller)?;
        self.rates.count(&call.caller)?;
        if method.is_sensitive() {
            person::confirm(&self.authenticator.replica, &call.caller).await?;
        }
        if let Some(export) = &self.audit_export
            && method.is_sensitive()
            && !matches!(call.caller, Caller::Sandbox(_))
        {
            let position = self.authenticator.replica.latest().meta.position;
            let written = export.written(position).await;
            written.map_err(|problem| error::no_audit_record(&problem))?;
        }

        let (mut head, body) = request.into_parts();
        if freshness::applies(method, &call.caller) {
            freshness::wait(&self.authenticator.replica, &head.headers).await?;
        }
        let time = self.bounds.request_time;
        let body = if method.callers == AllowedCallers::Anyone {
            let read = self.anonymous.read(body, anonymous::REQUEST_MAX, time);
            Body::from(read.await?)
        } else if method.path == policy::FOLLOW_PATH {
            head.extensions.insert(Arc::clone(&self.denied_calls));
            body
        } else if method.is_interactive() {
            Body::new(Limited::new(body, anonymous::REQUEST_MAX))
        } else {
            let read = read(body, self.bounds.request_bytes, time).await?;
            let read = message::as_grpc(read, head.extensions.get())?;
            message::check_entries(&read)?;
            // The login may have ended while the request arrived.
            call.caller.check(&*self.authenticator.replica.view)?;
            Body::from(read)
        };
        head.extensions.insert(call);
        Ok(Request::from_parts(head, body))
    }

    /// Counts a denied call for the audit trail.
    pub(super) fn count_denied(
        &self,
        caller: Option<&Caller>,
        from: Option<IpAddr>,
        method: &str,
        reason: &str,
    ) {
        let replica = &self.authenticator.replica;
        let by = caller::origin(caller, from, replica.id());
        self.denied_calls.count(by, method, reason, replica.now());
    }
}

/// Reads the credentials in a request.
pub(super) fn credentials(request: &Request) -> Credentials {
    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
    let plain = || request.extensions().get::<TcpConnectInfo>();
    let address = connection.map(TlsConnectInfo::get_ref).or_else(plain);
    let peer = address.and_then(|tcp| Some(tcp.remote_addr()?.ip()));
    let forwarded = request.extensions().get::<Forwarded>();

    Credentials {
        // Only calls of this process have one.
        operator: request.extensions().get().cloned(),
        address: forwarded.map_or(peer, |client| client.address),
        authorization: request.headers().get(header::AUTHORIZATION).cloned(),
        // With TLS, the replica's certificate proves the name.
        dns_name: connection
            .is_none()
            .then(|| browser::dns_name(request))
            .flatten(),
        // A proxy's certificate is not its client's.
        certificates: connection
            .filter(|_| forwarded.is_none())
            .and_then(TlsConnectInfo::peer_certs),
    }
}

fn trace(method: &str, code: Code, started: Instant) {
    let latency_ms = || millis(started.elapsed());
    match code {
        Code::Internal | Code::Unknown | Code::DataLoss => tracing::warn!(
            rpc.method = method,
            rpc.code = ?code,
            latency_ms = latency_ms(),
            "call failed"
        ),
        _ => tracing::debug!(
            rpc.method = method,
            rpc.code = ?code,
            latency_ms = latency_ms(),
            "call answered"
        ),
    }
}

/// Reads a request body of at most `max` bytes, within `time`.
async fn read(body: Body, max: usize, time: Duration) -> Result<Bytes, Error> {
    let read = axum::body::to_bytes(body, PREFIX_LENGTH + max);
    match tokio::time::timeout(time, read).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) if is_too_large(&error) => Err(error::too_large(max)),
        Ok(Err(_)) => Err(error::request_aborted()),
        Err(_) => Err(error::too_slow()),
    }
}

fn is_too_large(error: &axum::Error) -> bool {
    let source = std::error::Error::source(error);
    source.is_some_and(|e| e.is::<http_body_util::LengthLimitError>())
}
