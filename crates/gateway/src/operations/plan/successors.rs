//! Protects the credentials that routes use.

use evermint_core::command::Command;
use evermint_core::destinations::ProviderDestinations;
use evermint_core::id::CredentialKey;
use evermint_core::provider::{Provider, Route};
use evermint_core::suggest;
use evermint_core::upstream::RouteUpstream;
use evermint_proto::reason::Reason;

use super::diff::stopped_route;
use super::planner::Planner;
use super::stages::Steps;
use crate::error::{self, Error};
use crate::operations::route_plan::set_route_command;

impl Planner<'_> {
    /// Checks that the routes can do without the `removed` credentials, and warns about those that
    /// are affected. Returns the commands that move routes to one of the `remaining` credentials.
    ///
    /// If the request deletes by name what a route needs. A declaration from `evermint apply` only
    /// gets a warning, because its files may change the route too.
    pub(super) fn move_routes(
        &self,
        provider: &Provider,
        removed: &[CredentialKey],
        remaining: &[CredentialKey],
        steps: &mut Steps,
    ) -> Result<Vec<Command>, Error> {
        // If the plan may have to wait for a mint, no successor is chosen for a route. The delayed
        // command would undo the changes that the route gets meanwhile.
        let may_wait =
            !steps.refreshes.is_empty() || self.credentials().any(|c| c.waiting().is_some());

        let mut commands = Vec::new();
        for key in removed {
            let routes = self.state.routes_of(provider);
            for route in routes
                .filter(|route| route.token(provider) == Some(key) || route.has_in_header(key))
            {
                let mut successor = None;
                if let (None, [_], [only]) = (
                    &route.credential,
                    provider.credentials.as_slice(),
                    remaining,
                ) {
                    // The route names no credential, and the provider exchanges its only one. The
                    // state machine moves the route by itself if a single command does that. But a
                    // refresh creates its credential only after the old one is gone, so the route
                    // has to be set again.
                    successor = Some(only);
                    if steps.refreshes.iter().any(|new| new.id.key == *only) {
                        commands.push(set_route_command(route.clone()));
                    }
                } else if !may_wait && !is_named_by_operator(route) {
                    successor =
                        ProviderDestinations::in_state(self.state, &self.ports.catalog, provider)
                            .successor(route, remaining);
                    if let Some(new) = successor {
                        commands.push(set_route_command(Route {
                            credential: (remaining.first() != Some(new)).then(|| new.clone()),
                            is_doubtful: false,
                            ..route.clone()
                        }));
                    }
                }

                if let Some(new) = successor {
                    let warning = format!("route {} uses {new} instead of {key}", route.name);
                    steps.changes.warnings.push(warning);
                } else {
                    let warning = self.check_removal(route, key)?;
                    let stopped = stopped_route(provider, route, warning);
                    steps.changes.stop_route(stopped);
                }
            }
        }
        Ok(commands)
    }

    /// The warning about a route that loses the credential `key`.
    fn check_removal(&self, route: &Route, key: &CredentialKey) -> Result<String, Error> {
        let name = &route.name;
        let is_explicit = self
            .change
            .delete_credentials
            .iter()
            .any(|name| name == key.as_str());
        if is_explicit && (route.credential.is_some() || route.has_in_header(key)) {
            let message = format!(
                "route {name} uses {key}, so nothing was changed; set the route without it \
                 (--credential-key chooses another), or delete the route first"
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }
        Ok(format!(
            "route {name} uses {key}, and stops working unless you set it again with another \
             credential ({} shows its settings)",
            suggest!("inference get {}", name).in_workspace(&route.workspace)
        ))
    }
}

/// Whether a route has its own credential, URL or headers, instead of those of its provider.
fn is_named_by_operator(route: &Route) -> bool {
    (route.credential.is_some() && !route.is_pinned) || route.upstream != RouteUpstream::default()
}
