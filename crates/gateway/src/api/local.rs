//! The API for other parts of this process, such as the console, without a network in between.
//!
//! These calls pass the same middleware as all others, so authentication, roles, limits and the
//! audit trail apply.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::http::{HeaderValue, header};
use evermint_core::secret::Secret;
use tonic::service::interceptor::InterceptedService;
use tonic::service::{Interceptor, Routes};
use tonic::transport::server::TcpConnectInfo;
use tonic::{Request, Status};

use crate::auth::authenticate::Credentials;
use crate::auth::caller::{Caller, Operator};
use crate::auth::identity::workload::Wanted;
use crate::transport::middleware::Middleware;

/// The API of this replica. It answers as soon as the server runs.
#[derive(Clone, Default)]
pub struct LocalApi(Arc<OnceLock<LocalServer>>);

struct LocalServer {
    routes: Routes,
    middleware: Arc<Middleware>,
}

impl fmt::Debug for LocalApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalApi(…)")
    }
}

/// Marks a call of this process.
#[derive(Clone, Copy)]
pub(crate) struct InProcess;

/// A connection to the API for one client.
pub type LocalChannel = InterceptedService<Routes, LocalClient>;

/// The client for which this process calls the API.
#[derive(Clone)]
pub struct LocalClient {
    /// The remote end of its connection.
    pub address: SocketAddr,
    /// Its login, if it has one.
    pub login: Option<LocalLogin>,
}

/// The login of a client.
#[derive(Clone)]
pub enum LocalLogin {
    /// Its `authorization` header.
    Header(HeaderValue),
    /// The user that [`LocalApi::log_in`] returned.
    User(Arc<Operator>),
}

impl Interceptor for LocalClient {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        match &self.login {
            Some(LocalLogin::Header(value)) => {
                let headers = request.metadata_mut().as_mut();
                headers.insert(header::AUTHORIZATION, value.clone());
            }
            Some(LocalLogin::User(operator)) => {
                request.extensions_mut().insert(Arc::clone(operator));
            }
            None => {}
        }

        request.extensions_mut().insert(InProcess);
        request.extensions_mut().insert(TcpConnectInfo {
            local_addr: None,
            remote_addr: Some(self.address),
        });
        Ok(request)
    }
}

impl LocalApi {
    pub(crate) fn start(&self, routes: Routes, middleware: Arc<Middleware>) {
        let started = self.0.set(LocalServer { routes, middleware });
        debug_assert!(started.is_ok(), "a server starts once");
    }

    fn server(&self) -> Result<&LocalServer, Status> {
        let starting = || Status::unavailable("the replica is starting");
        self.0.get().ok_or_else(starting)
    }

    /// Connects a client, which is authenticated with each call.
    ///
    /// # Errors
    /// `UNAVAILABLE` before the server runs.
    pub fn connect(&self, client: LocalClient) -> Result<LocalChannel, Status> {
        let routes = self.server()?.routes.clone();
        Ok(InterceptedService::new(routes, client))
    }

    /// Identifies a client without a call.
    ///
    /// # Errors
    /// `UNAVAILABLE` before the server runs; `UNAUTHENTICATED`.
    pub async fn identify(&self, client: &LocalClient) -> Result<Caller, Status> {
        let (operator, authorization) = match client.login.clone() {
            Some(LocalLogin::Header(value)) => (None, Some(value)),
            Some(LocalLogin::User(operator)) => (Some(operator), None),
            None => (None, None),
        };
        let credentials = Credentials {
            operator,
            authorization,
            certificates: None,
            address: Some(client.address.ip()),
            dns_name: None,
        };
        let authenticator = &self.server()?.middleware.authenticator;
        Ok(authenticator
            .identify(&credentials, &Wanted::default())
            .await?)
    }

    /// Logs in the user of an ID token, which the OpenID provider issued to the client `client_id`
    /// for the login with this `nonce`. The login ends with the token.
    ///
    /// # Errors
    /// `UNAVAILABLE` before the server runs, or without the keys of the provider;
    /// `UNAUTHENTICATED`.
    pub async fn log_in(
        &self,
        id_token: &Secret,
        client_id: &str,
        nonce: &str,
    ) -> Result<LocalLogin, Status> {
        let authenticator = &self.server()?.middleware.authenticator;
        let Some(provider) = &authenticator.methods.oidc else {
            return Err(Status::failed_precondition("there is no OpenID provider"));
        };

        let now = authenticator.replica.view.wall();
        let id_token = id_token.expose();
        let operator = provider.logged_in(id_token, client_id, nonce, now);
        let operator = operator.await?;
        Ok(LocalLogin::User(Arc::new(operator)))
    }
}
