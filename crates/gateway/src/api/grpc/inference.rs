//! The gRPC service `evermint.v1.Inference`, which manages routes. A route tells agents which
//! provider and model serve a sandbox's calls to a host such as `inference.local`.

use evermint_core::id::{Name, Workspace};
use evermint_core::provider::limit;
use evermint_core::upstream::{HEADERS_MAX, HeaderValue, RouteUpstream, header_name};
use evermint_proto::v1;
use evermint_proto::v1::inference_server::Inference;
use tonic::{Request, Response, Status};

use super::{Services, encode, named, split_request};
use crate::error::Error;
use crate::operations::page::PageRequest;
use crate::operations::route_plan::NewRoute;
use crate::validate::{RequestValidator, entry};

/// The route of requests that name none.
const DEFAULT_ROUTE: &str = "inference.local";
/// Maximum timeout of a call through a route: one day.
const TIMEOUT_MAX_SECS: u64 = 86_400;

#[tonic::async_trait]
impl Inference for Services {
    async fn set_route(
        &self,
        request: Request<v1::SetRouteRequest>,
    ) -> Result<Response<v1::SetRouteResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, new) = new_route(request)?;

        let written = self.operations.set_route(&call, workspace, new).await?;
        let route = written.result.route.as_ref();
        let replaced = written.result.replaced.as_ref();
        Ok(Response::new(v1::SetRouteResponse {
            route: route.map(|route| encode::route(&written.state, route)),
            position: written.position.0,
            problem: written.result.problem.clone().unwrap_or_default(),
            replaced: replaced.map(|route| encode::route(&written.state, route)),
            warnings: written.result.warnings.clone(),
            destinations: written.result.destinations.clone(),
            credential_is_doubtful: written.result.is_doubtful,
        }))
    }

    async fn get_route(
        &self,
        request: Request<v1::GetRouteRequest>,
    ) -> Result<Response<v1::GetRouteResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", route_name(&request.name))?;
        let found = self
            .operations
            .route(&call, workspace, name, request.consistent);
        let (state, route) = found.await?;
        Ok(Response::new(v1::GetRouteResponse {
            route: Some(encode::route(&state, &route)),
            position: state.meta.position.0,
        }))
    }

    async fn resolve_route(
        &self,
        request: Request<v1::ResolveRouteRequest>,
    ) -> Result<Response<v1::ResolveRouteResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", route_name(&request.name))?;
        let route = self.operations.resolve_route(&call, workspace, name);
        Ok(Response::new(route.await?))
    }

    async fn list_routes(
        &self,
        request: Request<v1::ListRoutesRequest>,
    ) -> Result<Response<v1::ListRoutesResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let after = fields.optional::<Name>("page_token", &request.page_token);
        let (workspace, after) = fields.finish(|| Some((workspace?, after?)))?;
        let page = PageRequest::new(after, request.page_size);
        let list = self.operations.routes(&call, &workspace, page)?;
        let routes = list.items.iter();
        Ok(Response::new(v1::ListRoutesResponse {
            routes: routes.map(|r| encode::route(&list.state, r)).collect(),
            next_page_token: encode::text(list.next),
        }))
    }

    async fn delete_route(
        &self,
        request: Request<v1::DeleteRouteRequest>,
    ) -> Result<Response<v1::DeleteRouteResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", route_name(&request.name))?;
        let written = self.operations.delete_route(&call, workspace, name).await?;
        Ok(Response::new(v1::DeleteRouteResponse {
            deleted: written.result.existed,
            destinations: written.result.destinations,
            position: written.position.0,
        }))
    }
}

/// Decodes a request to set a route.
pub(super) fn new_route(request: v1::SetRouteRequest) -> Result<(Workspace, NewRoute), Error> {
    let mut fields = RequestValidator::default();
    let workspace = fields.workspace(&request.workspace);
    let name = fields.parse("name", route_name(&request.name));
    let provider = fields.parse("provider", &request.provider);
    let credential = fields.optional("credential_key", &request.credential_key);
    fields.text("model", &request.model, limit::MODEL);
    fields.at_most("timeout_secs", request.timeout_secs, TIMEOUT_MAX_SECS);
    let upstream = upstream(&mut fields, &request);
    fields.finish(|| {
        let new = NewRoute {
            name: name?,
            provider: provider?,
            credential: credential?,
            model: request.model,
            timeout_secs: request.timeout_secs,
            limit_models: request.limit_models,
            upstream,
            is_declared: false,
            given: Default::default(),
        };
        Some((workspace?, new))
    })
}

/// An empty name means the default route.
pub(super) fn route_name(text: &str) -> &str {
    if text.is_empty() { DEFAULT_ROUTE } else { text }
}

/// Parses a route's own URL and headers.
fn upstream(fields: &mut RequestValidator, request: &v1::SetRouteRequest) -> RouteUpstream {
    let mut upstream = RouteUpstream {
        url: fields.optional("url", &request.url).flatten(),
        protocol: fields.optional("protocol", &request.protocol).flatten(),
        ..RouteUpstream::default()
    };
    if request.url.is_empty() && upstream.protocol.is_some() {
        fields.problem("protocol", "needs a url");
    }

    // Google's console shows URLs that end with `/models/MODEL:ACTION`.
    if let Some(url) = &upstream.url
        && url
            .path
            .rsplit_once("/models/")
            .is_some_and(|(_, model)| model.contains(':'))
    {
        let problem = format!(
            "is the URL of one model; give the address of the API instead, such as {}",
            url.origin
        );
        fields.problem("url", problem);
    }

    fields.count("headers", request.headers.len(), HEADERS_MAX);
    for (name, value) in request.headers.iter().take(HEADERS_MAX) {
        // An invalid name is not repeated: it may be a whole header line with a secret.
        let name = match header_name(name) {
            Ok(name) => name,
            Err(problem) => {
                fields.problem("headers", problem.to_string());
                continue;
            }
        };
        match HeaderValue::parse(&name, value) {
            Ok(_) if upstream.headers.contains_key(&name) => {
                fields.problem(entry("headers", &name), "is given twice")
            }
            Ok(value) => {
                upstream.headers.insert(name, value);
            }
            Err(problem) => fields.problem(entry("headers", &name), problem),
        }
    }
    upstream
}
