//! The gRPC service `evermint.v1.Resources`, behind `evermint apply`: it makes stored objects match
//! their declarations, and exports them as declarations.

mod export;
mod objects;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evermint_core::id::Workspace;
use evermint_core::profile::Scope;
use evermint_core::spent::index_key;
use evermint_core::strategy::ReplayPolicy;
use evermint_proto::reason::Reason;
use evermint_proto::v1::resource_result::Action;
use evermint_proto::{Method, v1};
use futures::{FutureExt as _, StreamExt as _, stream};
use tonic::Code;

use self::routes::DeclaredRoutes;
use super::connectors::settings::new_connector;
use super::providers::new_provider;
use super::refreshes::refresh_request;
use crate::auth::caller::Call;
use crate::auth::policy;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::commit::{PENDING, Probe, Verification, Wait};
use crate::operations::destinations::ReplacedKeys;
use crate::operations::plan::change::{ProviderChange, Subject};
use crate::operations::plan::diff::Diff;
use crate::operations::resources::Stored;
use crate::operations::resources::sets::Set;
use crate::validate::RequestValidator;

/// Maximum number of objects in one request.
const RESOURCES_MAX: usize = 1_000;
/// Number of objects that are written concurrently, so that they share entries of the log.
const CONCURRENT_WRITES: usize = 64;
/// Maximum length of the name of a set, in bytes.
const SET_MAX: usize = 256;
/// Maximum number of refreshes per provider.
const REFRESHES_MAX: usize = evermint_core::provider::limit::CREDENTIALS;

impl Operations {
    pub(crate) async fn apply_resources(
        &self,
        call: &Call,
        request: v1::ApplyResourcesRequest,
    ) -> Result<v1::ApplyResourcesResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        fields.count("resources", request.resources.len(), RESOURCES_MAX);
        if request.adopt || !request.set.is_empty() {
            fields.text("set", &request.set, SET_MAX);
        }
        let pruned_routes = fields.list("pruned_routes", &request.pruned_routes, RESOURCES_MAX);
        let workspace = fields.finish(|| workspace)?;

        call.require(Role::Maintainer, &workspace)?;
        self.replica.catch_up().await?;
        let compares = request.dry_run && request.compare;
        let operations = if compares {
            self.on_preview()
        } else if request.dry_run {
            self.on_copy()
        } else {
            self.for_set(request.set.clone())
        };
        let probe = if request.check {
            Probe::First
        } else {
            Probe::ForSettings
        };
        let before = operations.replica.latest();
        let declared = declared_providers(&request.resources);
        let routes = DeclaredRoutes::new(&request.resources, Arc::clone(&before));
        let run = Run {
            routes: &routes,
            replaced_keys: &ReplacedKeys(request.replaced_keys.into_iter().collect()),
            declared_profiles: &request.declared_profiles,
            operations: &operations,
            call,
            workspace: &workspace,
            set: &Set {
                name: request.set,
                adopts: request.adopt,
            },
            verification: Verification::new(probe, Wait::Always).after_catching_up(),
        };
        let mut results = vec![v1::ResourceResult::default(); request.resources.len()];
        let mut stages: [Vec<_>; 5] = Default::default();
        for (i, resource) in request.resources.into_iter().enumerate() {
            let stage = stage_of(&resource);
            stages[stage].push(run.apply(resource).map(move |result| (i, result)).boxed());
        }

        for stage in stages {
            let mut running = stream::iter(stage).buffer_unordered(CONCURRENT_WRITES);
            while let Some((i, result)) = running.next().await {
                results[i] = result.unwrap_or_else(|error| failed(&error));
                if request.dry_run {
                    results[i].client_id.clear();
                    results[i].client_secret.clear();
                }
                // An unchanged object never awaits, so many of them would block the reads of tokens
                // on this thread.
                tokio::task::yield_now().await;
            }
        }

        // Counting scans all objects, so it is done only for a dry run that would create some.
        let needs_room = request.dry_run && results.iter().any(|r| r.action() == Action::Create);
        let room = if needs_room {
            self.room(&workspace)
        } else {
            BTreeMap::new()
        };

        // A run that fails somewhere has no end to compare with.
        let mut comparison = None;
        let is_complete = results.iter().all(|result| result.problems.is_empty());
        if compares && is_complete && run.delete_routes(pruned_routes).await.is_ok() {
            comparison = run.operations.compare(&before, &workspace, &declared);
        }
        Ok(v1::ApplyResourcesResponse {
            results,
            room,
            comparison,
        })
    }
}

/// The stage in which an object is written. It comes after the stages of the objects that it can
/// depend on.
fn stage_of(resource: &v1::Resource) -> usize {
    if resource.profile.is_some() || resource.platform_profile.is_some() {
        0
    } else if resource.provider.is_some() || resource.connector.is_some() {
        1
    } else {
        resource.route.as_ref().map_or(3, routes::stage_of)
    }
}

/// The names of the providers and connectors among `resources`.
fn declared_providers(resources: &[v1::Resource]) -> BTreeSet<String> {
    let providers = resources.iter().flat_map(|resource| &resource.provider);
    let connectors = resources.iter().flat_map(|resource| &resource.connector);
    let names = providers.map(|provider| &provider.name);
    names.chain(connectors.map(|c| &c.name)).cloned().collect()
}

/// Checks the role and the scope of the method that takes `M`.
fn allow<M: Method>(call: &Call) -> Result<(), Error> {
    let method = policy::method(M::PATH).ok_or_else(|| error::unimplemented(M::PATH))?;
    policy::check(method, &call.caller)
}

fn result(is_new: bool, changes: Diff) -> v1::ResourceResult {
    let action = match (is_new, changes.fields.is_empty()) {
        (true, _) => Action::Create,
        (false, true) => Action::Unchanged,
        (false, false) => Action::Update,
    };
    v1::ResourceResult {
        action: action.into(),
        changes: changes.fields,
        warnings: changes.warnings,
        stopped_routes: changes.stopped_routes,
        destinations: changes.destinations,
        ..Default::default()
    }
}

fn failed(error: &Error) -> v1::ResourceResult {
    let problem = |field, message| v1::ResourceProblem { field, message };
    let fields = error.fields.iter();
    let mut problems = Vec::from_iter(fields.map(|f| problem(f.field.clone(), f.problem.clone())));
    if problems.is_empty() {
        problems.push(problem(String::new(), error.message.clone()));
    }

    // An object that exists already was created by another run at the same time.
    let temporary = [
        Code::Unavailable,
        Code::Unknown,
        Code::DeadlineExceeded,
        Code::Aborted,
        Code::AlreadyExists,
    ];
    let action = if temporary.contains(&error.code()) || error.retry_after.is_some() {
        Action::Retry
    } else {
        Action::Failed
    };

    v1::ResourceResult {
        action: action.into(),
        problems,
        ..Default::default()
    }
}

/// Where the declarations of one call are written, and by whom.
#[derive(Clone, Copy)]
struct Run<'a> {
    operations: &'a Operations,
    call: &'a Call,
    workspace: &'a Workspace,
    set: &'a Set,
    routes: &'a DeclaredRoutes,
    replaced_keys: &'a ReplacedKeys,
    /// The ids of the profiles in the caller's files.
    declared_profiles: &'a [String],
    verification: Verification,
}

impl Run<'_> {
    async fn apply(self, resource: v1::Resource) -> Result<v1::ResourceResult, Error> {
        let v1::Resource {
            profile,
            platform_profile,
            provider,
            connector,
            route,
            sandbox,
            client,
            webhook,
        } = resource;
        let workspace = self.workspace.to_string();
        let objects = [
            profile.map(|text| self.profile(self.scope(), text).boxed()),
            platform_profile.map(|text| self.profile(Scope::Platform, text).boxed()),
            provider.map(|given| self.provider_with_routes(given).boxed()),
            connector.map(|given| {
                self.provider(new_connector(v1::CreateConnectorRequest {
                    workspace,
                    ..given
                }))
                .boxed()
            }),
            route.map(|given| self.route(given).boxed()),
            sandbox.map(|given| objects::apply(self, given.name.clone(), given).boxed()),
            client.map(|given| objects::apply(self, given.name.clone(), given).boxed()),
            webhook.map(|given| objects::apply(self, given.name.clone(), given).boxed()),
        ];
        let objects = Vec::from_iter(objects.into_iter().flatten());

        match <[_; 1]>::try_from(objects) {
            Ok([only]) => only.await,
            Err(_) => Err(error::invalid_field(
                "resource",
                "must hold exactly one object",
            )),
        }
    }

    fn scope(self) -> Scope {
        Scope::Workspace(self.workspace.clone())
    }

    async fn profile(
        self,
        scope: Scope,
        text: v1::ProfileText,
    ) -> Result<v1::ResourceResult, Error> {
        let (is_new, changes) = self
            .operations
            .apply_profile(self.call, self.set, scope, text, self.replaced_keys)
            .await?;
        Ok(result(is_new, changes))
    }

    /// Applies a provider. Unless that succeeds, its routes stay as they are.
    async fn provider_with_routes(
        self,
        given: v1::DeclaredProvider,
    ) -> Result<v1::ResourceResult, Error> {
        let name = given.name.clone();
        let decoded = declared_provider(self.workspace.to_string(), given);
        let result = self.provider(decoded).await;
        let result = result.unwrap_or_else(|error| failed(&error));

        if !result.problems.is_empty() && !self.operations.is_copy() {
            self.routes.stop(&name, &result);
        }
        Ok(result)
    }

    /// Applies a provider or a connector.
    async fn provider(
        self,
        decoded: Result<(Subject, ProviderChange), Error>,
    ) -> Result<v1::ResourceResult, Error> {
        let operations = self.operations;
        let (subject, change) = decoded?;
        let mut change = change.into_declaration();

        let mut changes = Diff::default();
        let adoption = {
            let state = operations.replica.latest();
            let mut names = std::iter::once(&subject.name).chain(&change.former_name);
            let stored = names.find_map(|name| state.provider_named(self.workspace, name));
            change.has_profile = stored.is_some_and(|stored| {
                let mut ids = self.declared_profiles.iter();
                ids.any(|id| id == stored.kind.as_str())
            });
            stored
                .map(|stored| self.set.claim(Stored::Provider(stored), &mut changes))
                .transpose()?
        };
        self.join_routes(&subject, &mut change)?;
        let joined = Vec::from_iter(change.routes.iter().map(|route| route.name.clone()));
        let planned = operations
            .change(self.call, &subject, change, self.verification)
            .await?
            .result;
        self.routes.record(&joined, &planned);

        // Later objects may rely on a provider's new settings, so its caller has to try again.
        if planned.is_pending && planned.provider.is_plain() {
            let state = operations.replica.latest();
            let moved = planned.command.moved.as_ref();
            let refresh = moved.and_then(|id| state.credentials.get(id)?.refresh.as_ref());
            let message = match refresh.filter(|refresh| refresh.failures() > 0) {
                Some(refresh) => {
                    format!(
                        "{PENDING}; its last mint failed: {}",
                        refresh.health().cause
                    )
                }
                None => PENDING.to_owned(),
            };

            return Ok(v1::ResourceResult {
                pending: true,
                ..failed(&error::new(Reason::OutcomeUnknown, message))
            });
        }

        if let Some(adoption) = adoption.flatten() {
            operations.adopt(self.call, &self.scope(), adoption).await?;
        }
        if !planned.is_new {
            changes.fields.extend(planned.changes.fields);
        }
        // The routes must not be sent without their provider while its change is pending.
        if !planned.is_new && changes.fields.is_empty() && !planned.command.routes.is_empty() {
            changes.add("pending_change", "(pending)", "");
        }
        changes.warnings.extend(planned.changes.warnings);
        changes.stopped_routes = planned.changes.stopped_routes;
        changes.destinations = planned.changes.destinations;
        let single_use = planned
            .refreshes
            .iter()
            .filter(|r| r.plan.config.replay != ReplayPolicy::Safe);
        let hashes = single_use.filter_map(|refresh| {
            let token = operations
                .ports
                .keyring
                .fingerprint(None, &refresh.refresh_token()?)
                .ok()?;
            Some(format!("{:016x}", index_key(token, &refresh.plan.config)))
        });

        // Profiles are applied first, when a provider that is renamed still has its former name.
        let stored = self.routes.stored_provider(planned.provider.id);
        let replaced = planned.replaced_keys.iter();
        let replaced = replaced.filter_map(|key| Some(ReplacedKeys::entry(stored?, key)));
        Ok(v1::ResourceResult {
            replaced_keys: replaced.collect(),
            grant_hashes: hashes.collect(),
            pending: planned.is_pending,
            ..result(planned.is_new, changes)
        })
    }
}

fn declared_provider(
    workspace: String,
    given: v1::DeclaredProvider,
) -> Result<(Subject, ProviderChange), Error> {
    let mut fields = RequestValidator::default();
    fields.count("refreshes", given.refreshes.len(), REFRESHES_MAX);
    let mut refreshes = given.refreshes.into_iter().take(REFRESHES_MAX);
    let create = v1::CreateProviderRequest {
        workspace,
        name: given.name,
        r#type: given.r#type,
        labels: given.labels,
        config: given.config,
        credentials: given.credentials,
        refresh: refreshes.next(),
        extra_credentials: given.extra_credentials,
        allow_long_lived: given.allow_long_lived,
        ..Default::default()
    };
    let new = new_provider(&mut fields, create);
    let further = Vec::from_iter(refreshes.map(|refresh| refresh_request(&mut fields, refresh)));
    let former_name = fields
        .optional("renamed_from", &given.renamed_from)
        .flatten();
    let (subject, mut change) = fields.finish(|| new)?;

    change.refreshes.extend(further);
    change.former_name = former_name;
    Ok((subject, change))
}
