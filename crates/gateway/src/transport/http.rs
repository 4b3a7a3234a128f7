//! The checks around requests of the HTTP API. These share the port of gRPC, and have the same size
//! limits, authentication, rate limits and audit trail.

use std::sync::Arc;
use std::time::Instant;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::Response;
use evermint_core::time::millis;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

use crate::auth::authenticate::{Authenticator, Credentials};
use crate::auth::caller::{Call, Caller};
use crate::error::Error;
use crate::operations::Operations;
use crate::transport::denied_calls::is_denied;
use crate::transport::forwarded::Forwarded;
use crate::transport::middleware::{Middleware, credentials};

/// Everything that answers HTTP requests.
pub(crate) struct HttpServer {
    pub(crate) middleware: Arc<Middleware>,
    pub(crate) operations: Arc<Operations>,
}

/// One request, from its arrival to its answer.
pub(crate) struct Exchange<'a> {
    middleware: &'a Middleware,
    /// Method and path, without names.
    name: &'static str,
    /// Address, certificate and `authorization` header of the client.
    pub(crate) connection: Credentials,
    /// The caller, once it is known.
    caller: Option<Caller>,
    /// Whether the connection uses TLS.
    pub(crate) is_tls: bool,
    started: Instant,
}

impl HttpServer {
    /// Starts to answer a request. `name` is for traces and the audit trail.
    pub(crate) fn begin(&self, name: &'static str, request: &Request) -> Exchange<'_> {
        let connection = credentials(request);
        let extensions = request.extensions();
        let is_tls = extensions.get::<TlsConnectInfo<TcpConnectInfo>>().is_some()
            || extensions
                .get::<Forwarded>()
                .is_some_and(|client| client.is_tls);

        Exchange {
            middleware: &self.middleware,
            name,
            caller: None,
            connection,
            is_tls,
            started: Instant::now(),
        }
    }
}

impl<'a> Exchange<'a> {
    /// Identifies callers.
    pub(crate) fn authenticator(&self) -> &'a Authenticator {
        &self.middleware.authenticator
    }

    /// Reads the whole body, at most `max` bytes. It shares the memory for requests of callers that
    /// did not authenticate yet.
    ///
    /// # Errors
    /// See [`AnonymousRequests::read`](crate::transport::anonymous::AnonymousRequests::read).
    pub(crate) async fn read(&self, body: Body, max: usize) -> Result<Bytes, Error> {
        let time = self.middleware.bounds.request_time;
        self.middleware.anonymous.read(body, max, time).await
    }

    /// Applies the rate limit to an identified caller, and returns the context for its operation.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED`.
    pub(crate) fn admit(&mut self, caller: Caller) -> Result<Call, Error> {
        self.caller = Some(caller.clone());
        self.middleware.rates.count(&caller)?;
        Ok(Call {
            caller,
            from: self.connection.address,
            replica: self.authenticator().replica.id(),
        })
    }

    /// Ends the request: traces the result, and counts a denied call for the audit trail.
    pub(crate) fn end(
        self,
        result: Result<Response, Error>,
        refuse: impl FnOnce(&Error) -> Response,
    ) -> Response {
        let response = result.unwrap_or_else(|error| {
            if is_denied(error.code()) {
                let from = self.connection.address;
                self.middleware.count_denied(
                    self.caller.as_ref(),
                    from,
                    self.name,
                    error.reason.as_str(),
                );
            }
            refuse(&error)
        });
        self.middleware
            .metrics
            .answered_http(self.name, response.status(), self.started);
        tracing::debug!(
            rpc.method = self.name,
            latency_ms = millis(self.started.elapsed()),
            status = response.status().as_u16(),
            "request answered"
        );
        response
    }
}
