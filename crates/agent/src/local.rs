//! Serves the agent's second listener, which is always on loopback: health, readiness, metrics and
//! metadata endpoints.
//!
//! A *metadata endpoint* imitates the local service from which a cloud's SDKs fetch credentials. It
//! can return live tokens, which is why it does not share the port of the proxy.

use evermint_client::Snapshot;
use http::{Method, Request, Response, StatusCode};

use crate::callers::Served;
use crate::config::{Cloud, Metadata};
use crate::error_response::{ErrorResponse, text, typed};
use crate::metadata::request::MetadataRequest;
use crate::metadata::{
    aws, azure, google, placeholders, provider_for, warn_of_further_live_tokens,
};
use crate::state::Common;
use crate::upstream::body::Body;
use crate::upstream::first_token::{self, is_expected};

pub(crate) struct LocalEndpoints {
    /// The enabled metadata endpoints.
    metadata: Vec<Metadata>,
    /// Whether `/metrics` is served.
    metrics: bool,
    /// The secret that a caller of the AWS endpoint must send.
    pub(crate) aws_key: String,
    /// The secret that a caller of the Azure endpoint must send.
    pub(crate) azure_key: String,
}

impl LocalEndpoints {
    pub(crate) fn new(metadata: Vec<Metadata>, metrics: bool) -> Self {
        Self {
            metadata,
            metrics,
            aws_key: key(),
            azure_key: key(),
        }
    }

    /// The settings of a cloud's endpoint, if it is enabled.
    pub(crate) fn serves(&self, cloud: Cloud) -> Option<&Metadata> {
        self.metadata.iter().find(|m| m.cloud == cloud)
    }

    /// Answers one request. An agent for many sandboxes has no metadata endpoints.
    pub(crate) async fn serve<B>(
        &self,
        common: &Common,
        served: &Served,
        request: &Request<B>,
    ) -> Response<Body> {
        let path = request.uri().path();
        if let Some(answer) = probe(served, path) {
            return answer;
        }
        let state = match served {
            Served::One(state) | Served::Guarded(state, _) => Some(state),
            Served::Many(_) => None,
        };
        if path == "/metrics" && self.metrics {
            if let Served::Many(all) = served {
                all.measure_staleness();
            }
            let mut rendered = common.metrics.render();
            rendered.extend(state.map(|state| state.client.prometheus()));
            return typed(StatusCode::OK, evermint_metrics::CONTENT_TYPE, rendered);
        }
        let serves_live_token = google::is_path(path) && self.serves(Cloud::Google).is_some();
        if !serves_live_token
            && let Some(answer) = state.and_then(|state| placeholders::serve(state, request))
        {
            return answer;
        }

        let cloud = match path {
            aws::PATH => Cloud::Aws,
            azure::PATH => Cloud::Azure,
            _ if google::is_path(path) => Cloud::Google,
            _ => return text(StatusCode::NOT_FOUND, "not found\n"),
        };
        let Some((metadata, state)) = self.serves(cloud).zip(state) else {
            return text(
                StatusCode::NOT_FOUND,
                "this metadata endpoint is not enabled\n",
            );
        };
        if request.method() != Method::GET {
            return text(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed\n");
        }
        // A proxied request may come from another machine.
        if request.headers().contains_key("x-forwarded-for") {
            return text(
                StatusCode::FORBIDDEN,
                "forwarded requests are not allowed\n",
            );
        }
        let request = MetadataRequest {
            path,
            query: request.uri().query(),
            headers: request.headers(),
        };
        // Wait for a token that is about to arrive. At Google's endpoint only the request for the
        // token waits, because SDKs give up soon on the requests by which they detect the endpoint.
        if cloud != Cloud::Google || path.ends_with("/token") {
            let lacks_token = |snapshot: &Snapshot| {
                let found = provider_for(snapshot, metadata, &request, &state.target);
                found.is_ok_and(|p| p.credentials.iter().any(|c| is_expected(c.token())))
            };
            first_token::wait(&state.client, state.limits.rotation, None, lacks_token).await;
        }
        // `agent run` has warned at its start, but not of a provider that was attached since then.
        if cloud == Cloud::Azure {
            warn_of_further_live_tokens(state, metadata);
        }

        let snapshot = state.client.snapshot();
        let provider = provider_for(&snapshot, metadata, &request, &state.target);
        let login = provider.as_ref().ok().and_then(|p| p.login_required());
        let mut answered = match cloud {
            Cloud::Google => google::serve(provider, &request),
            Cloud::Aws => aws::serve(provider, &request, &self.aws_key),
            Cloud::Azure => azure::serve(provider, &request, &self.azure_key),
        };
        if answered.status() == StatusCode::OK {
            state.metrics.metadata.inc();
        }
        if let Some(login) = login.filter(|_| answered.status() == StatusCode::FORBIDDEN) {
            ErrorResponse::login_required(login).mark(answered.headers_mut());
        }
        answered
    }
}

/// The answer to a health check; `None` for other paths.
pub(crate) fn probe(served: &Served, path: &str) -> Option<Response<Body>> {
    let problem = match (path, served) {
        ("/healthz", _) => return Some(text(StatusCode::OK, "ok\n")),
        ("/readyz", Served::Many(all)) => all.readiness.why_not_ready().map(str::to_owned),
        ("/servingz", Served::Many(all)) => all.readiness.why_not_serving().map(str::to_owned),
        ("/readyz", Served::One(state) | Served::Guarded(state, _)) => {
            let snapshot = state.client.snapshot();
            let waiting = (!snapshot.is_ready()).then_some("no gateway has sent a bundle yet");
            snapshot.ended().or(waiting).map(str::to_owned)
        }
        _ => return None,
    };
    Some(match problem {
        Some(problem) => text(StatusCode::SERVICE_UNAVAILABLE, problem + "\n"),
        None => text(StatusCode::OK, "ready\n"),
    })
}

/// 128 random bits in hex.
pub(crate) fn key() -> String {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has random numbers");
    hex::encode(bytes)
}
