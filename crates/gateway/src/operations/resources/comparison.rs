//! Compares the state before a whole run of `evermint apply` with the one after it.
//!
//! Each step of a run reports only its own effects, which a later step can undo: it may repair a
//! stopped route, or take a host from a key again.

use std::collections::BTreeSet;

use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::destinations::ProviderDestinations;
use evermint_core::id::{Position, ProfileId, ProviderId, Workspace};
use evermint_core::profile::catalog::Catalog;
use evermint_core::provider::{Provider, Route};
use evermint_core::state::State;
use evermint_proto::v1;

use crate::operations::Operations;
use crate::operations::destinations::{destination_change, new_credentials, shorten};
use crate::operations::plan::diff::stopped_route;
use crate::operations::route_plan::missing_key;

impl Operations {
    /// What these operations have changed in their [preview](Self::on_preview) of `before`.
    /// `declared` has the names of the providers and connectors in the run.
    pub(crate) fn compare(
        &self,
        before: &State,
        workspace: &Workspace,
        declared: &BTreeSet<String>,
    ) -> Option<v1::Comparison> {
        if self.copy.as_ref()?.has_skipped() {
            return None;
        }
        let after = self.state();
        let states = States {
            before,
            after: &after,
            catalog: self.catalog(),
        };

        let rerouted = states.rerouted_providers(workspace);
        let mut comparison = v1::Comparison::default();
        let mut by_profiles = Vec::new();
        for provider in after.named_providers() {
            let is_declared =
                provider.workspace == *workspace && declared.contains(provider.name.as_str());
            let listed = if is_declared || rerouted.contains(&provider.id) {
                &mut comparison.destinations
            } else if states.has_other_profile(provider) {
                &mut by_profiles
            } else {
                continue;
            };

            let view = states.view_after(provider);
            listed.extend(states.destination_changes(provider, &view));
            (comparison.stopped_routes).extend(states.stopped_routes(provider, &view));
        }

        shorten(&mut by_profiles);
        comparison.destinations.extend(by_profiles);
        Some(comparison)
    }
}

struct States<'s> {
    before: &'s State,
    after: &'s State,
    catalog: &'s Catalog,
}

impl<'s> States<'s> {
    /// The providers that gain a route, lose one, or have a changed one.
    fn rerouted_providers(&self, workspace: &Workspace) -> BTreeSet<ProviderId> {
        let mut providers = BTreeSet::new();
        for (state, other) in [(self.before, self.after), (self.after, self.before)] {
            for (key, route) in &state.routes {
                if route.workspace == *workspace && other.routes.get(key) != Some(route) {
                    providers.insert(route.provider);
                }
            }
        }
        providers
    }

    fn has_other_profile(&self, provider: &Provider) -> bool {
        let Ok(id) = ProfileId::new(provider.kind.as_str()) else {
            return false;
        };
        let workspace = &provider.workspace;
        self.before.custom_profile(workspace, &id) != self.after.custom_profile(workspace, &id)
    }

    fn view_after(&self, provider: &'s Provider) -> ProviderDestinations<'s> {
        let id = ProfileId::new(provider.kind.as_str()).ok();
        let custom = id.and_then(|id| self.after.custom_profile(&provider.workspace, &id));
        let profile = (self.catalog).profile_for(&provider.kind, custom.map(|custom| &**custom));

        let credentials = self.after.credentials_of(provider);
        let refreshes = credentials.filter_map(|credential| {
            let config = tested_config(credential, self.before.meta.position)?;
            Some((credential.id.key.base(), config))
        });
        let routes = self.after.routes_of(provider);
        ProviderDestinations::new(self.catalog, profile, provider, refreshes.collect(), routes)
    }

    fn destination_changes(
        &self,
        provider: &Provider,
        view: &ProviderDestinations<'_>,
    ) -> Vec<v1::DestinationChange> {
        let Some(old) = self.before.providers.get(&provider.id) else {
            return new_credentials(&[], provider, view);
        };
        let old_view = ProviderDestinations::in_state(self.before, self.catalog, old);
        let pairs = view.changes_since(&old_view);
        let changed = pairs.iter().map(|pair| destination_change(provider, pair));
        changed
            .chain(new_credentials(&old.credentials, provider, view))
            .collect()
    }

    fn stopped_routes(
        &self,
        provider: &Provider,
        view: &ProviderDestinations<'_>,
    ) -> Vec<v1::RouteWarning> {
        let stopped = self.after.routes_of(provider).filter_map(|route| {
            let cause = problem(route, provider, view)?;
            let warning = format!("route {} stops working: {cause}", route.name);
            self.has_worked(route)
                .then(|| stopped_route(provider, route, warning))
        });
        stopped.collect()
    }

    /// Whether the route of this name worked before, with any provider.
    fn has_worked(&self, route: &Route) -> bool {
        let key = (route.workspace.clone(), route.name.clone());
        self.before.routes.get(&key).is_some_and(|old| {
            let provider = &self.before.providers[&old.provider];
            let view = ProviderDestinations::in_state(self.before, self.catalog, provider);
            problem(old, provider, &view).is_none()
        })
    }
}

/// How a credential is minted once the changes that it got after `start` have passed their test.
fn tested_config(credential: &Credential, start: Position) -> Option<&RefreshConfig> {
    let stored = &*credential.refresh.as_ref()?.config;
    if credential.pending_change().is_none_or(|at| at <= start) {
        return Some(stored);
    }
    let on_trial = credential.trial().map(|trial| &*trial.refresh.config);
    let amended = credential.amendments().last().map(|last| &last.config);
    on_trial.or(amended).or(Some(stored))
}

/// Why the calls of a route fail, if they do.
fn problem(route: &Route, provider: &Provider, view: &ProviderDestinations<'_>) -> Option<String> {
    if route.token(provider).is_none() {
        return Some(format!("provider {} has no credential", provider.name));
    }
    if let Some(key) = missing_key(route, provider) {
        return Some(format!(
            "it uses {key}, which provider {} lacks; set it again with another credential",
            provider.name
        ));
    }
    view.upstream(route).err().map(|error| error.to_string())
}
