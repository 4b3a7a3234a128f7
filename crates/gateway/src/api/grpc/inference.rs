//! The gRPC service `evermint.v1.Inference`, which manages routes. A route tells agents which
//! provider and model serve a sandbox's calls to a host such as `inference.local`.

use std::sync::Arc;

use evermint_core::bundle::RouteInput;
use evermint_core::command::{Command, DeleteRoute, Kind};
use evermint_core::destinations::ProviderDestinations;
use evermint_core::id::{CredentialKey, Name, Workspace};
use evermint_core::provider::{Provider, Route, limit};
use evermint_core::state::State;
use evermint_core::upstream::{HEADERS_MAX, HeaderValue, RouteUpstream, header_name};
use evermint_proto::v1;

use super::{encode, named};
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::bundle::build;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::destinations::Moves;
use crate::operations::page::PageRequest;
use crate::operations::reads::readable::TokenName;
use crate::operations::route_plan::NewRoute;
use crate::validate::{RequestValidator, entry};

/// The route of requests that name none.
const DEFAULT_ROUTE: &str = "inference.local";
/// Maximum timeout of a call through a route: one day.
const TIMEOUT_MAX_SECS: u64 = 86_400;

impl Operations {
    pub(crate) async fn set_route(
        &self,
        call: &Call,
        request: v1::SetRouteRequest,
    ) -> Result<v1::SetRouteResponse, Error> {
        let (workspace, new) = new_route(request)?;

        let written = self.store_route(call, workspace, new).await?;
        let route = written.result.route.as_ref();
        let replaced = written.result.replaced.as_ref();
        Ok(v1::SetRouteResponse {
            route: route.map(|route| encode::route(&written.state, route)),
            position: written.position.0,
            problem: written.result.problem.clone().unwrap_or_default(),
            replaced: replaced.map(|route| encode::route(&written.state, route)),
            warnings: written.result.warnings.clone(),
            destinations: written.result.destinations.clone(),
            credential_is_doubtful: written.result.is_doubtful,
        })
    }

    pub(crate) async fn get_route(
        &self,
        call: &Call,
        request: v1::GetRouteRequest,
    ) -> Result<v1::GetRouteResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", route_name(&request.name))?;
        call.require(Role::Reader, &workspace)?;
        let state = self.replica.read(request.consistent).await?;
        let route = find_route(&state, workspace, name)?;
        Ok(v1::GetRouteResponse {
            route: Some(encode::route(&state, &route)),
            position: state.meta.position.0,
        })
    }

    /// Returns a route as sandboxes get it, with its live token. Without an upstream, its base URL
    /// is empty.
    pub(crate) async fn resolve_route(
        self: &Arc<Self>,
        call: &Call,
        request: v1::ResolveRouteRequest,
    ) -> Result<v1::ResolveRouteResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", route_name(&request.name))?;
        call.require(Role::Editor, &workspace)?;
        let state = self.replica.read(true).await?;
        let route = find_route(&state, workspace, name)?;
        let input = RouteInput::collect(&state, &route);
        let input = input.ok_or_else(|| error::not_found(Kind::Route, &route.name))?;
        let credential = input.credential.as_ref();
        let lacking = || error::not_found(Kind::Credential, &input.provider.name);
        let key = &credential.ok_or_else(lacking)?.id.key;

        self.replica.prepare_read().await?;
        let token = self.token_for_check(call, &input.provider, key).await?;
        let upstream = ProviderDestinations::in_state(&state, self.catalog(), &input.provider)
            .upstream(&route)
            .unwrap_or_default();

        let mut credentials = Vec::new();
        for (_, key) in upstream.credential_headers.values() {
            credentials.push(v1::BundleCredential {
                provider: input.provider.name.to_string(),
                key: key.to_string(),
                token: Some(self.token_for_check(call, &input.provider, key).await?),
                ..v1::BundleCredential::default()
            });
        }

        let route = v1::ResolvedRoute {
            token: Some(token),
            ..build::resolved(&input, upstream, &self.ports.http_networks)
        };
        Ok(v1::ResolveRouteResponse {
            route: Some(route),
            credentials,
        })
    }

    pub(crate) async fn list_routes(
        &self,
        call: &Call,
        request: v1::ListRoutesRequest,
    ) -> Result<v1::ListRoutesResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let after = fields.optional::<Name>("page_token", &request.page_token);
        let (workspace, after) = fields.finish(|| Some((workspace?, after?)))?;
        let page = PageRequest::new(after, request.page_size);

        call.require(Role::Reader, &workspace)?;
        let state = self.state();
        let routes = state.routes.values().filter(|r| r.workspace == workspace);
        let rest = routes.filter(|r| page.after.as_ref().is_none_or(|after| r.name > *after));
        let (items, has_more) = page.take(rest.cloned());
        let next = items.last().map(|r| r.name.clone()).filter(|_| has_more);
        Ok(v1::ListRoutesResponse {
            routes: items.iter().map(|r| encode::route(&state, r)).collect(),
            next_page_token: encode::text(next),
        })
    }

    pub(crate) async fn delete_route(
        &self,
        call: &Call,
        request: v1::DeleteRouteRequest,
    ) -> Result<v1::DeleteRouteResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", route_name(&request.name))?;
        let permit = call.require(Role::Editor, &workspace)?;
        self.replica.read(true).await?;
        let key = (workspace, name);
        self.until_committed(|| self.try_delete_route(&permit, &key))
            .await
    }

    /// Reads a live token for [`resolve_route`](Self::resolve_route), with a record in the audit
    /// trail.
    async fn token_for_check(
        self: &Arc<Self>,
        call: &Call,
        provider: &Provider,
        key: &CredentialKey,
    ) -> Result<v1::Token, Error> {
        let name = TokenName {
            workspace: Some(provider.workspace.clone()),
            provider: Some(provider.name.clone()),
            key: Some(key.clone()),
            user: None,
        };
        let live = Box::pin(self.live_token(call, &name)).await?;
        let values = live
            .values
            .iter()
            .filter_map(|(key, value)| Some((key.to_string(), value.expose_str()?.to_owned())));

        Ok(v1::Token {
            values: values.collect(),
            expires_at_ms: None,
            generation: live.generation.0,
        })
    }

    async fn try_delete_route(
        &self,
        permit: &Permit,
        key: &(Workspace, Name),
    ) -> Result<v1::DeleteRouteResponse, Error> {
        let state = self.state();
        let mut moves = Moves::default();
        let stored = state.routes.get(key).map(|route| &**route);
        moves.remove_from_old_provider(&state, self.catalog(), stored, None);

        let (workspace, name) = key.clone();
        let command = Command::DeleteRoute(DeleteRoute { workspace, name });
        let written = self.commit_with(permit, &moves, command).await?;
        Ok(v1::DeleteRouteResponse {
            deleted: written.result,
            destinations: moves.destinations,
            position: written.position.0,
        })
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

fn find_route(state: &State, workspace: Workspace, name: Name) -> Result<Arc<Route>, Error> {
    let key = (workspace, name);
    let route = state.routes.get(&key).cloned();
    route.ok_or_else(|| error::not_found(Kind::Route, &key.1))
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
