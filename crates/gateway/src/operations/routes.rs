//! Sets, reads, resolves and deletes inference routes. A route tells agents which provider and
//! model serve a sandbox's calls to a host such as `inference.local`.

use std::sync::Arc;

use evermint_core::bundle::RouteInput;
use evermint_core::command::{Command, DeleteRoute, Kind, Refusal, SetRoute};
use evermint_core::destinations::{Choice, NoChoice, ProviderDestinations, server_setting};
use evermint_core::id::{CredentialKey, Name, Position, Workspace};
use evermint_core::profile::Auth;
use evermint_core::provider::{Provider, Route};
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::upstream::RouteUpstream;
use evermint_proto::v1;

use super::destinations::missing_url;
use super::page::{List, PageRequest};
use super::reads::readable::TokenName;
use super::{Operations, Written};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::bundle::{build, encode};
use crate::error::{self, Error};
use crate::validate::{RequestValidator, entry};

/// A route to set.
pub(crate) struct NewRoute {
    pub(crate) name: Name,
    pub(crate) provider: Name,
    /// `None` leaves the choice to [`ProviderDestinations::choose_credential`].
    pub(crate) credential: Option<CredentialKey>,
    pub(crate) model: String,
    /// Time limit of one call; 0 leaves it to the sandbox.
    pub(crate) timeout_secs: u64,
    pub(crate) limit_models: bool,
    pub(crate) upstream: RouteUpstream,
}

/// A route that was set.
pub(crate) struct StoredRoute {
    /// `None` if it was deleted meanwhile.
    pub(crate) route: Option<Arc<Route>>,
    /// Why calls cannot use it yet.
    pub(crate) problem: Option<String>,
    pub(crate) replaced: Option<Arc<Route>>,
    pub(crate) warnings: Vec<String>,
}

impl Operations {
    pub(crate) async fn set_route(
        &self,
        call: &Call,
        workspace: Workspace,
        new: NewRoute,
    ) -> Result<Written<StoredRoute>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;

        // The checks below must not miss a route to a gateway that another replica has just stored.
        self.replica.read(true).await?;
        let provider = self.find_source(&workspace, &new.provider).await?;
        if new.upstream.url.is_some() {
            call.require_new_destination(&workspace, "a route with its own url")?;
        }

        let state = self.state();
        let key = (workspace.clone(), new.name.clone());
        let replaced = state.routes.get(&key).cloned();
        let mut route = Route {
            workspace: workspace.clone(),
            name: new.name,
            provider: provider.id,
            credential: new.credential,
            is_pinned: false,
            model: new.model,
            timeout_secs: new.timeout_secs,
            limit_models: new.limit_models,
            upstream: new.upstream,
            version: 0,
            touched: Position::default(),
            set: String::new(),
        };

        let destinations = ProviderDestinations::in_state(&state, self.catalog(), &provider);
        let mut problem = None;
        let mut warnings = Vec::new();
        if route.credential.is_none() {
            match destinations.choose_credential(&route) {
                Ok(Choice::Kept(key)) if replaced.iter().any(|old| old.is_pinned) => {
                    route.credential = Some(key)
                }
                Ok(Choice::Kept(key) | Choice::Evident(key)) => {
                    route.credential = stored_key(&route, &provider, key)
                }
                Ok(Choice::Guessed(key)) => {
                    warnings.push(format!(
                        "route {} sends {key}; if another credential of provider {} belongs to its \
                         server, set the route again with --credential-key",
                        route.name, provider.name
                    ));
                    route.credential = stored_key(&route, &provider, key);
                }
                Err(NoChoice::Empty) => {}
                Err(NoChoice::Unusable(error)) => problem = Some(error.to_string()),
                Err(NoChoice::OtherServer(key)) => {
                    return Err(missing_credential(&route, &provider, &key));
                }
            }
        }

        let resolved = destinations.upstream(&route);
        if self.profile_of(&provider).is_some()
            && let Err(error) = &resolved
        {
            problem = Some(error.to_string());
        }
        let upstream = resolved.unwrap_or_default();
        self.check_upstream(&route.upstream, &provider, &upstream.auth)?;
        if route
            .credential
            .as_ref()
            .is_some_and(|key| !provider.credentials.contains(key))
        {
            return Err(Refusal::NotFound(Kind::Credential).into());
        }
        if destinations.needs_url(&route) {
            return Err(missing_url(&route, &provider, &destinations));
        }

        for key in destinations.withheld_by(&route.name, Some(&route)) {
            if destinations.for_key(key).model_apis.is_empty() {
                warnings.push(format!("{key} may belong to this gateway too, so the vendor no longer gets it; if it is the \
                     vendor's, give provider {} the setting {}=URL with the vendor's address", provider.name, server_setting(key)));
            }
        }
        self.keep_keys_at_their_servers(&permit, &workspace, &route.name, Some(&route))
            .await?;
        let written = self.propose(&permit, set_route_command(route)).await?;
        Ok(written.map(|_, state| StoredRoute {
            route: state.routes.get(&key).cloned(),
            problem,
            replaced,
            warnings,
        }))
    }

    /// Checks what depends on the provider and on the replica's settings. `auth` is the place of
    /// the route's token.
    fn check_upstream(
        &self,
        upstream: &RouteUpstream,
        provider: &Provider,
        auth: &Auth,
    ) -> Result<(), Error> {
        let mut fields = RequestValidator::default();
        if let Some(url) = &upstream.url
            && let Err(problem) = url.check_plain_http(&self.ports.http_networks)
        {
            fields.problem("url", problem);
        }

        let token_header = match encode::auth(auth).place {
            Some(v1::auth::Place::Header(header)) => Some(header.name),
            Some(v1::auth::Place::Basic(_)) => Some("authorization".to_owned()),
            _ => None,
        };
        for (name, value) in &upstream.headers {
            if token_header.as_ref() == Some(name) {
                fields.problem(
                    entry("headers", name),
                    "already carries the route's token; choose that with --credential-key",
                );
            } else if value
                .credential
                .iter()
                .any(|key| !provider.credentials.contains(key))
            {
                // The unknown key is not repeated: it may be the secret itself.
                let known = Vec::from_iter(provider.credentials.iter().map(CredentialKey::as_str))
                    .join(", ");
                let problem = format!(
                    "names a credential that provider {} does not have (it has: {known}); add it \
                     with {}",
                    provider.name,
                    suggest!("provider update {} --credential KEY=@FILE", provider.name)
                        .in_workspace(&provider.workspace)
                );
                fields.problem(entry("headers", name), problem);
            }
        }
        fields.finish(|| Some(()))
    }

    pub(crate) async fn route(
        &self,
        call: &Call,
        workspace: Workspace,
        name: Name,
        consistent: bool,
    ) -> Result<(Arc<State>, Arc<Route>), Error> {
        call.require(Role::Reader, &workspace)?;
        let state = self.replica.read(consistent).await?;
        let key = (workspace, name);
        let route = state.routes.get(&key).cloned();
        let route = route.ok_or_else(|| error::not_found(Kind::Route, &key.1))?;
        Ok((state, route))
    }

    /// Returns a route as sandboxes get it, with its live token. Without an upstream, its base URL
    /// is empty.
    pub(crate) async fn resolve_route(
        self: &Arc<Self>,
        call: &Call,
        workspace: Workspace,
        name: Name,
    ) -> Result<v1::ResolveRouteResponse, Error> {
        call.require(Role::Editor, &workspace)?;
        let (state, route) = self.route(call, workspace.clone(), name, true).await?;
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

    /// Reads a live token, with a record in the audit trail.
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

    /// Lists the routes of a workspace by name.
    pub(crate) fn routes(
        &self,
        call: &Call,
        workspace: &Workspace,
        page: PageRequest<Name>,
    ) -> Result<List<Route, Name>, Error> {
        call.require(Role::Reader, workspace)?;
        let state = self.state();
        let routes = state.routes.values().filter(|r| r.workspace == *workspace);
        let rest = routes.filter(|r| page.after.as_ref().is_none_or(|after| r.name > *after));
        let (items, has_more) = page.take(rest.cloned());
        let next = items.last().map(|r| r.name.clone()).filter(|_| has_more);
        Ok(List { items, next, state })
    }

    /// Deletes a route. Returns whether it existed.
    pub(crate) async fn delete_route(
        &self,
        call: &Call,
        workspace: Workspace,
        name: Name,
    ) -> Result<Written<bool>, Error> {
        let permit = call.require(Role::Editor, &workspace)?;
        self.replica.read(true).await?;
        self.keep_keys_at_their_servers(&permit, &workspace, &name, None)
            .await?;

        let command = Command::DeleteRoute(DeleteRoute { workspace, name });
        self.propose(&permit, command).await
    }
}

pub(super) fn set_route_command(route: Route) -> Command {
    Command::SetRoute(SetRoute {
        workspace: route.workspace,
        name: route.name,
        provider: route.provider,
        credential: route.credential,
        model: route.model,
        timeout_secs: route.timeout_secs,
        limit_models: route.limit_models,
        upstream: route.upstream,
    })
}

/// How a credential that the operator has not named is stored. `None` stands for the provider's
/// first one, and lets the route follow when that is exchanged for another.
fn stored_key(route: &Route, provider: &Provider, key: CredentialKey) -> Option<CredentialKey> {
    let is_implied =
        route.upstream == RouteUpstream::default() && provider.credentials.first() == Some(&key);
    (!is_implied).then_some(key)
}

fn missing_credential(route: &Route, provider: &Provider, key: &CredentialKey) -> Error {
    let keys = Vec::from_iter(provider.credentials.iter().map(CredentialKey::as_str)).join(", ");
    let or_url = if route.upstream.url.is_none() {
        ", or give that server's URL (--url)"
    } else {
        ""
    };
    let problem = format!(
        "is missing, and {key} belongs to another server than route {} would call; choose one of \
         {keys} with --credential-key{or_url}",
        route.name
    );
    error::invalid_field("credential_key", &problem)
}
