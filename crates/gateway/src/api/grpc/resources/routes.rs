//! Makes routes match their declarations.
//!
//! The routes of a provider that changes are committed with that provider, because either half alone
//! could pair a key with the server of another one. Their own stage then only reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use evermint_core::destinations::Draft;
use evermint_core::id::{CredentialKey, Name, ProviderId};
use evermint_core::provider::{Provider, Route};
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_runtime::lock;
use serde_json::{Value, json};

use super::{Run, allow, export, failed, result};
use crate::api::grpc::inference::{new_route, route_name};
use crate::error::Error;
use crate::operations::commit::refused_with_route;
use crate::operations::plan::Planned;
use crate::operations::plan::change::{ProviderChange, Subject};
use crate::operations::plan::diff::Diff;
use crate::operations::resources::Stored;
use crate::operations::route_plan::NewRoute;

/// The routes in one request.
pub(super) struct DeclaredRoutes {
    /// By the name of their provider, in the order of their stages.
    by_provider: BTreeMap<String, Vec<v1::SetRouteRequest>>,
    /// The state before the request.
    before: Arc<State>,
    /// What the stage of their provider has done with them, by name.
    fates: Mutex<BTreeMap<String, Fate>>,
}

#[derive(Clone)]
enum Fate {
    Committed,
    /// Its provider stays as it is, and the files have these of its credentials.
    Left(BTreeSet<CredentialKey>),
    Stopped(Box<v1::ResourceResult>),
}

impl DeclaredRoutes {
    pub(super) fn new(resources: &[v1::Resource], before: Arc<State>) -> Self {
        let mut routes = Vec::from_iter(resources.iter().filter_map(|r| r.route.as_ref()));
        routes.sort_by_key(|route| stage_of(route));

        let mut by_provider: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for route in routes {
            let own = by_provider.entry(route.provider.clone()).or_default();
            own.push(route.clone());
        }
        Self {
            by_provider,
            before,
            fates: Mutex::default(),
        }
    }

    fn of(&self, provider: &str) -> &[v1::SetRouteRequest] {
        self.by_provider.get(provider).map_or(&[], Vec::as_slice)
    }

    /// A provider as it was before the request.
    pub(super) fn stored_provider(&self, id: ProviderId) -> Option<&Provider> {
        self.before.providers.get(&id).map(|provider| &**provider)
    }

    fn decide(&self, route: &str, fate: Fate) {
        let mut fates = lock(&self.fates);
        fates.insert(route_name(route).to_owned(), fate);
    }

    fn fate(&self, route: &str) -> Option<Fate> {
        let fates = lock(&self.fates);
        fates.get(route_name(route)).cloned()
    }

    /// Records the outcome of the routes that were committed with their provider.
    pub(super) fn record(&self, joined: &[Name], planned: &Planned) {
        for name in joined {
            self.decide(name.as_str(), Fate::Committed);
        }
        for (name, error) in &planned.refused_routes {
            let result = failed(error);
            self.decide(name.as_str(), Fate::Stopped(Box::new(result)));
        }
    }

    /// Keeps the routes of a provider from being written, because its own `result` is no success.
    pub(super) fn stop(&self, provider: &str, result: &v1::ResourceResult) {
        let stopped = v1::ResourceResult {
            action: result.action,
            pending: result.pending,
            problems: vec![v1::ResourceProblem {
                field: String::new(),
                message: format!("waits for the change of provider {provider}"),
            }],
            ..Default::default()
        };
        for route in self.of(provider) {
            self.decide(&route.name, Fate::Stopped(Box::new(stopped.clone())));
        }
    }
}

/// The stage in which a route is written, after that of the providers.
pub(super) fn stage_of(route: &v1::SetRouteRequest) -> usize {
    if route.url.is_empty() {
        // After a route to a gateway, a route without a URL would be refused.
        2
    } else if route.credential_key.is_empty() {
        // The routes that name their credential show which one belongs to this URL.
        4
    } else {
        3
    }
}

impl Run<'_> {
    /// Adds the routes that have to be committed together with `change`.
    pub(super) fn join_routes(
        self,
        subject: &Subject,
        change: &mut ProviderChange,
    ) -> Result<(), Error> {
        let operations = self.operations;
        let state = operations.replica.latest();
        let declared = self.routes.of(subject.name.as_str());
        if declared.is_empty() || change.connector.is_some() {
            return Ok(());
        }

        // A provider that is refused alone may be complete with its routes.
        if let Ok(alone) = operations.plan(self.call, subject, change) {
            let mut credentials = state.credentials_of(&alone.provider);
            let is_waiting = credentials.any(|credential| credential.waiting().is_some());
            if !alone.is_new && alone.changes.fields.is_empty() && !is_waiting {
                for route in declared {
                    let left = Fate::Left(alone.given_keys.clone());
                    self.routes.decide(&route.name, left);
                }
                self.join_to_restore(subject, change, &alone.provider);
                return Ok(());
            }
        }

        // In a dry run, the route's own stage reports its problem.
        for route in declared {
            match self.admit(route.clone()) {
                Ok(new) => change.routes.push(new),
                Err(_) if operations.is_copy() => {}
                Err(error) => return Err(refused_with_route(route_name(&route.name), &error)),
            }
        }
        Ok(())
    }

    /// Adds the routes of an unchanged `provider` if that makes a stopped one work again. Otherwise
    /// their own stages write them, and report their problems.
    fn join_to_restore(self, subject: &Subject, change: &mut ProviderChange, provider: &Provider) {
        let operations = self.operations;
        let state = operations.replica.latest();
        let draft = Draft::in_state(&state, operations.catalog(), provider);
        if draft.withheld_routes().is_empty() {
            return;
        }

        let declared = self.routes.of(subject.name.as_str()).iter();
        change.routes = declared
            .filter_map(|route| self.admit(route.clone()).ok())
            .collect();
        let joined = operations.plan(self.call, subject, change);
        if !joined.is_ok_and(|planned| !planned.changes.fields.is_empty()) {
            change.routes.clear();
        }
    }

    /// Decodes a route, and checks that this run may write it.
    fn admit(self, mut declared: v1::SetRouteRequest) -> Result<NewRoute, Error> {
        allow::<v1::SetRouteRequest>(self.call)?;
        declared.workspace = self.workspace.to_string();
        let (_, mut new) = new_route(declared)?;
        new.is_declared = true;
        new.authorize(self.call, self.workspace)?;

        if let Some(stored) = self.stored_route(&self.routes.before, &new.name) {
            self.set
                .claim(Stored::Route(stored), &mut Diff::default())?;
        }
        Ok(new)
    }

    /// Applies a route, unless the stage of its provider has, and describes what has changed.
    pub(super) async fn route(
        self,
        declared: v1::SetRouteRequest,
    ) -> Result<v1::ResourceResult, Error> {
        let operations = self.operations;
        let fate = self.routes.fate(&declared.name);
        let mut new = self.admit(declared)?;
        let name = new.name.clone();
        if let Some(Fate::Left(given)) = &fate {
            new.given.clone_from(given);
        }

        let mut changes = Diff::default();
        match fate {
            Some(Fate::Stopped(result)) => return Ok(*result),
            Some(Fate::Committed) => {}
            Some(Fate::Left(_)) | None => {
                let written = operations.store_route(self.call, self.workspace.clone(), new);
                let stored = written.await?.result;
                changes.warnings = stored.warnings;
                changes.stopped_routes = stored.stopped_routes;
                changes.destinations = stored.destinations;
            }
        }

        // A provider that was renamed meanwhile is no change of its routes.
        let state = operations.replica.latest();
        let old = self.stored_route(&self.routes.before, &name);
        if let Some(written) = self.stored_route(&state, &name) {
            let new = export::route(&state, operations.catalog(), written);
            match old {
                Some(old) => {
                    let mut old_fields = export::route(&state, operations.catalog(), old);
                    if written.is_pinned && old.credential.is_none() {
                        old_fields.credential_key.clone_from(&new.credential_key);
                    }
                    changes.compare("", &json!(old_fields), &json!(new));
                }
                None if new.url.is_empty() => {}
                None => changes.compare("", &Value::Null, &json!({ "url": new.url })),
            }
        }

        if let Some(old) = old
            && let Some(adoption) = self.set.claim(Stored::Route(old), &mut changes)?
        {
            operations.adopt(self.call, &self.scope(), adoption).await?;
        }
        Ok(result(old.is_none(), changes))
    }

    /// Deletes routes, as `--prune` does after the declarations.
    pub(super) async fn delete_routes(self, names: Vec<Name>) -> Result<(), Error> {
        let operations = self.operations;
        for name in names {
            allow::<v1::DeleteRouteRequest>(self.call)?;
            let request = v1::DeleteRouteRequest {
                workspace: self.workspace.to_string(),
                name: name.to_string(),
            };
            operations.delete_route(self.call, request).await?;
        }
        Ok(())
    }

    fn stored_route<'s>(self, state: &'s State, name: &Name) -> Option<&'s Route> {
        let key = (self.workspace.clone(), name.clone());
        state.routes.get(&key).map(|route| &**route)
    }
}
