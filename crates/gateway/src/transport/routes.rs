//! Passes each request to its gRPC service or HTTP handler.
//!
//! gRPC calls, OAuth token requests and reads of tokens are the frequent ones. They bypass axum's
//! router, which allocates several times per request.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{self, Method, StatusCode, header};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::cluster_ca::sha256;
use evermint_core::origin::Origin;
use evermint_proto::metadata::{MEMBERS, REPLICAS};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tonic::Status;
use tonic::server::NamedService;
use tower_service::Service;

use crate::api::http::{login_pages, tokens};
use crate::api::{self, oauth};
use crate::auth::client::TOKEN_PATH;
use crate::auth::policy;
use crate::error;
use crate::operations::login::PAGES;
use crate::transport::browser;
use crate::transport::forwarded::Forwarded;
use crate::transport::http::HttpServer;
use crate::transport::middleware::credentials;

const WATCH_PATH: &str = "/evermint.v1.Bundles/WatchBundle";

type GrpcFuture = BoxFuture<'static, Result<http::Response<tonic::body::Body>, !>>;
type GrpcService = Box<dyn Fn(Request) -> GrpcFuture + Send + Sync>;

/// All methods and paths of the API.
pub(crate) struct Routes {
    pub(super) server: Arc<HttpServer>,
    http: Router,
    grpc: Vec<(&'static str, GrpcService)>,
}

impl Routes {
    /// The HTTP API, without gRPC services.
    pub(crate) fn new(server: HttpServer) -> Self {
        let server = Arc::new(server);
        Self {
            http: api::http::router(Arc::clone(&server)),
            server,
            grpc: Vec::new(),
        }
    }

    /// Adds a service that tonic has generated. Such services are always ready for a call.
    pub(crate) fn add_service<S>(mut self, service: S) -> Self
    where
        S: Service<Request, Future = GrpcFuture> + NamedService + Clone + Send + Sync + 'static,
    {
        let call = move |request| service.clone().call(request);
        self.grpc.push((S::NAME, Box::new(call)));
        self
    }

    /// Like [`add_service`](Self::add_service), but builds the service at its first call.
    pub(crate) fn add_lazy_service<S>(mut self, build: impl FnOnce() -> S + Send + 'static) -> Self
    where
        S: Service<Request, Future = GrpcFuture> + NamedService + Clone + Send + Sync + 'static,
    {
        let service = LazyLock::new(build);
        let call = move |request| S::clone(&service).call(request);
        self.grpc.push((S::NAME, Box::new(call)));
        self
    }

    /// Dispatches a request. Each kind of request has its own boxed future, so that none is as
    /// large as the largest.
    pub(crate) fn answer(self: Arc<Self>, mut request: Request) -> BoxFuture<'static, Response> {
        let proxies = &self.server.middleware.bounds.trusted_proxies;
        if !proxies.is_empty()
            && let Some(peer) = credentials(&request).address
            && let Some(client) = Forwarded::from_headers(peer, request.headers(), proxies)
        {
            request.extensions_mut().insert(client);
        }

        // These pages are for browsers that come from other sites.
        if request.uri().path().starts_with(PAGES) {
            return Box::pin(login_pages::answer(Arc::clone(&self.server), request));
        }
        if let Some(refused) = self.refuse_web_page(&request) {
            return Box::pin(std::future::ready(refused));
        }

        let path = request.uri().path();
        if path == TOKEN_PATH && request.method() == Method::POST {
            return Box::pin(oauth::token(State(Arc::clone(&self.server)), request));
        }
        if request.method() == Method::GET
            && !is_grpc(&request)
            && let Some(names) = tokens::Names::plain(path)
        {
            let server = State(Arc::clone(&self.server));
            return Box::pin(tokens::read(server, Ok(Path(names)), request));
        }
        if is_grpc(&request) || policy::method(path).is_some() {
            return Box::pin(async move {
                let call = |request| self.call(request);
                self.server.middleware.handle(request, call).await
            });
        }

        // Clients probe the OAuth metadata with a short timeout, and the first look at the JSON
        // API's paths has to decode all descriptors.
        if path != oauth::METADATA_PATH && api::json::has_path(path) {
            let server = Arc::clone(&self.server);
            let grpc = move |request: Request| async move { self.call(request).await }.boxed();
            return Box::pin(api::json::answer(server, request, Box::new(grpc)));
        }

        let answer = self.http.clone().call(request);
        Box::pin(async move {
            let Ok(response) = answer.await;
            response
        })
    }

    /// The answer to a request of another origin, and to a gRPC call in a form that a page can send
    /// without CORS.
    fn refuse_web_page(&self, request: &Request) -> Option<Response> {
        let is_call = is_grpc(request) && request.method() == Method::POST;
        let (status, error) = match browser::check_origin(request) {
            Err(error) => (StatusCode::FORBIDDEN, error),
            Ok(()) if !is_call && policy::method(request.uri().path()).is_some() => {
                let error =
                    error::invalid_field("content-type", "must be application/grpc, in a POST");
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, error)
            }
            Ok(()) => return None,
        };
        let refuse = |error: &error::Error| {
            api::http::response::refuse(error, status, error.reason.as_str())
        };

        Some(
            self.server
                .begin("(web page)", request)
                .end(Err(error), refuse),
        )
    }

    /// Calls the gRPC service that the path names.
    async fn call(&self, request: Request) -> Response {
        let name = request.uri().path().split('/').nth(1);
        let Some((_, service)) = self.grpc.iter().find(|(known, _)| Some(*known) == name) else {
            return Status::from(error::unimplemented(request.uri().path())).into_http();
        };

        let is_health_check = name == Some("grpc.health.v1.Health");
        let replicas = self.replica_addresses(request.uri());
        let Ok(mut response) = service(request).await;
        if let Some(replicas) = replicas {
            response.headers_mut().insert(REPLICAS, replicas);
        }
        if is_health_check && let Ok(members) = self.member_ids().parse() {
            response.headers_mut().insert(MEMBERS, members);
        }
        response.map(Body::new)
    }

    /// Lets an agent warn that it was given only some replicas. The middleware has authenticated
    /// the caller. One that comes through a load balancer does not learn the addresses behind it.
    fn replica_addresses(&self, uri: &http::Uri) -> Option<http::HeaderValue> {
        if ![WATCH_PATH, policy::FOLLOW_PATH].contains(&uri.path()) {
            return None;
        }

        let replica = &self.server.operations.replica;
        let state = replica.latest();
        let own = &state.replicas.get(&replica.id())?.api_address;
        if Origin::parse(own)? != Origin::parse(&uri.to_string())? {
            return None;
        }
        let addresses = state.replicas.values().map(|r| r.api_address.as_str());
        Vec::from_iter(addresses).join(",").parse().ok()
    }

    /// Lets a client recognize the cluster before it sends a token. The ids are digests, because
    /// anyone can read them.
    fn member_ids(&self) -> String {
        let state = self.server.operations.replica.latest();
        let ids = state.replicas.values().map(|replica| {
            let digest = sha256(&replica.installation.0.to_be_bytes());
            URL_SAFE_NO_PAD.encode(&digest[..12])
        });
        Vec::from_iter(ids).join(",")
    }
}

fn is_grpc(request: &Request) -> bool {
    let content = request.headers().get(header::CONTENT_TYPE);
    content.is_some_and(|content| content.as_bytes().starts_with(b"application/grpc"))
}
