//! Decides who may send a request to the agent, and which part of the agent answers it.
//!
//! It refuses other users of the machine and requests from web pages, identifies the sandbox whose
//! tokens the request gets, and counts the request against that sandbox's quota. It then passes the
//! request to `router` (calls to models), `proxy` (any other API) or `local` (health, metrics and
//! the credential endpoints of cloud SDKs).

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{CONNECTION, PROXY_AUTHENTICATE, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;

use super::{AgentServer, ConnectionKind};
use crate::callers::{Served, secret};
use crate::error_response::{ErrorResponse, REASON, text};
use crate::metadata::google;
use crate::model_api::call::{Dialect, RoutableCall};
use crate::proxy::ca::{OWN_HOSTS, host_of, is_own_host};
use crate::state::AgentState;
use crate::upstream::body::Body;
use crate::upstream::request_body::RequestBody;
use crate::{local, proxy};
use evermint_environment::GOOGLE_EXCHANGE_PATH;
use evermint_environment::files::CERTIFICATES;

/// The host name of Google's metadata server, under which its SDKs may address the agent.
const METADATA: &str = "metadata.google.internal";

impl AgentServer {
    /// Answers one request. Before a shutdown, it also asks the client to close the connection.
    pub(super) async fn answer(
        &self,
        kind: &ConnectionKind,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (request, unread) = RequestBody::wrap(request);
        let may_close = request.version() < Version::HTTP_2 && request.method() != Method::CONNECT;
        let mut response = self.dispatch(kind, request).await;
        if may_close && self.closing.is_cancelled() {
            // An upgrade keeps its own header.
            response
                .headers_mut()
                .entry(CONNECTION)
                .or_insert(HeaderValue::from_static("close"));
        }

        // The agent has refused the request itself. Read the rest of the body, or a client that is
        // still sending would not see why.
        if response.headers().contains_key(REASON)
            && response.status() != StatusCode::REQUEST_TIMEOUT
        {
            Box::pin(unread.drain()).await;
        }
        response
    }

    async fn dispatch(
        &self,
        kind: &ConnectionKind,
        mut request: Request<RequestBody>,
    ) -> Response<Body> {
        let is_front = *kind == ConnectionKind::Proxy;
        let is_for_proxy =
            is_front && (request.method() == Method::CONNECT || is_for_a_proxy(&request));
        let is_probe = *kind == ConnectionKind::Local
            && matches!(request.uri().path(), "/healthz" | "/readyz" | "/metrics");
        if self.is_stranger && !is_probe {
            let text = "this agent serves only root, its own user and those of its command; for others, start it with --require-secret";
            return self.turn_away(
                ErrorResponse::new(StatusCode::FORBIDDEN, "other-user", text),
                &request,
                is_for_proxy,
            );
        }

        // Only listeners that use tokens without asking for a secret have to refuse web pages. A
        // web page has no secret, and the local listener of an agent for many sandboxes has no
        // tokens to give.
        let is_open = match kind {
            ConnectionKind::Local => !matches!(self.served, Served::Many(_)),
            _ => is_front && !self.served.needs_secret(),
        };
        if is_open && is_from_web_page(&request) {
            return text(
                StatusCode::MISDIRECTED_REQUEST,
                "the host name of the request does not belong to this agent\n",
            );
        }
        if *kind == ConnectionKind::Local {
            if request.uri().path() == GOOGLE_EXCHANGE_PATH {
                let Some(request) = Box::pin(google::from_exchange(request)).await else {
                    return text(StatusCode::BAD_REQUEST, "expected a token exchange\n");
                };
                return Box::pin(self.local.serve(&self.common, &self.served, &request)).await;
            }
            return Box::pin(self.local.serve(&self.common, &self.served, &request)).await;
        }
        if is_front
            && !is_for_proxy
            && let Some(answer) = self.public(request.uri().path())
        {
            return answer;
        }
        let state = match self.admit(&mut request, is_for_proxy).await {
            Ok(state) => state,
            Err(refused) => return self.turn_away(refused, &request, is_for_proxy),
        };
        if let Some(recorder) = &state.recorder {
            match kind {
                ConnectionKind::Bound(endpoint, _) => {
                    recorder.findings.note_request(&endpoint.host)
                }
                ConnectionKind::Inference => recorder.findings.note_request(OWN_HOSTS[0]),
                ConnectionKind::Proxy | ConnectionKind::ProxyOnNetwork | ConnectionKind::Local => {}
            }
        }
        match kind {
            ConnectionKind::Bound(endpoint, scheme) => {
                Box::pin(proxy::bound(&state, endpoint, scheme, request)).await
            }
            _ if !is_for_proxy => proxy::gateway_url::serve_or_route(&state, request).await,
            _ if request.method() == Method::CONNECT => {
                Box::pin(proxy::connect(self, &state, request)).await
            }
            _ => Box::pin(proxy::absolute(&state, request)).await,
        }
    }

    /// The answers that belong to no sandbox: the CA certificates, and health for a load balancer.
    fn public(&self, path: &str) -> Option<Response<Body>> {
        if path.strip_prefix('/') == Some(CERTIFICATES) {
            return Some(text(StatusCode::OK, self.common.ca.added.clone()));
        }
        self.lobby
            .as_ref()
            .and_then(|_| local::probe(&self.served, path))
    }

    /// Finds the sandbox of a request, and takes a slot of its quota. Each request needs its own
    /// secret, because a load balancer may send those of several sandboxes over one connection.
    async fn admit(
        &self,
        request: &mut Request<RequestBody>,
        is_for_proxy: bool,
    ) -> Result<Arc<AgentState>, ErrorResponse> {
        let shown = self
            .served
            .needs_secret()
            .then(|| secret::shown(request, is_for_proxy));
        let state = self.served.sandbox(shown.flatten()).await?;
        if let Some(quota) = &state.quota {
            if let Some(visitor) = &self.visitor {
                visitor.admit(quota)?;
            }
            let slot = Arc::new(quota.take()?);
            request.extensions_mut().insert(Arc::clone(&slot));
            request.body_mut().slot = Some(slot);
        }
        Ok(state)
    }

    /// Refuses a request because of its caller. If a secret is needed, the response has the
    /// challenge of a proxy (407) or of an API (401).
    fn turn_away<B>(
        &self,
        mut why: ErrorResponse,
        request: &Request<B>,
        is_for_proxy: bool,
    ) -> Response<Body> {
        self.common.metrics.turned_away.inc();
        let asks_for_secret = why.status == StatusCode::UNAUTHORIZED;
        let (mut response, name, challenge) = if is_for_proxy {
            if asks_for_secret {
                why.status = StatusCode::PROXY_AUTHENTICATION_REQUIRED;
            }
            (
                proxy::refuse_with_phrase(&why),
                PROXY_AUTHENTICATE,
                "Basic realm=\"evermint\"",
            )
        } else {
            let path = request.uri().path();
            let call = RoutableCall::from_request(request.method(), path);
            (
                why.response(Dialect::from_request(
                    call.as_ref(),
                    path,
                    request.headers(),
                )),
                WWW_AUTHENTICATE,
                "Bearer",
            )
        };
        if asks_for_secret {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(challenge));
        }
        response
    }
}

/// Whether the request contains an absolute URL, as requests to proxies do. In HTTP/2, all do.
fn is_for_a_proxy<B>(request: &Request<B>) -> bool {
    request.version() < Version::HTTP_2 && request.uri().authority().is_some()
}

/// Whether a web page in a browser caused the request: by DNS rebinding, or from another site. The
/// sandbox's tokens must not serve web pages.
fn is_from_web_page<B>(request: &Request<B>) -> bool {
    if request.method() == Method::CONNECT || is_for_a_proxy(request) {
        return false;
    }
    let header = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    if header("sec-fetch-site").is_some_and(|site| site.ends_with("-site")) {
        return true;
    }
    // Some browsers open a WebSocket without that header, and no same-origin policy applies to it.
    if header("upgrade").is_some()
        && let Some(origin) = header("origin")
        && origin.split_once("://").map(|(_, host)| host) != header("host")
    {
        return true;
    }
    let named = request.uri().authority().cloned();
    let named = named.or_else(|| header("host")?.parse().ok());
    named.is_some_and(|authority| {
        let host = host_of(&authority);
        !is_own_host(&host) && host != METADATA && host.parse::<IpAddr>().is_err()
    })
}
