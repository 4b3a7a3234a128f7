//! Sends the objects to the cluster in batches: first as a dry run, to learn what would change, and
//! then to change it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use evermint_proto::v1;
use evermint_proto::v1::resource_result::Action;

use super::conflicts::{self, Results, Room};
use super::files::{Files, Kind, ObjectName, refusal};
use super::local_logins;
use crate::common::context::ClientContext;
use crate::common::hints;
use crate::common::prompt::ProgressLine;

/// The most objects in one call, including the dependencies that a dry run repeats.
pub(super) const BATCH_MAX: usize = 250;
/// The most routes that go into the call of their provider, so that it fits the limit of the API.
const JOINED_ROUTES_MAX: usize = 700;
/// Bytes of one call, well below the limit of the API.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;
/// How long objects are sent again while the cluster has no leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Sends the objects of one run of `apply` or `diff`.
pub(super) struct Sender<'f> {
    pub(super) files: &'f Files,
    pub(super) set: &'f str,
    pub(super) adopt: bool,
    /// Whether issuers are asked for a token first.
    pub(super) check: bool,
    pub(super) client: &'f ClientContext,
}

pub(super) fn is_change(result: &v1::ResourceResult) -> bool {
    matches!(result.action(), Action::Create | Action::Update)
}

impl<'f> Sender<'f> {
    /// Finds out in a dry run what would happen to each object. Fails with all problems that a real
    /// run would meet.
    pub(super) async fn plan(&self) -> Result<Results<'f>> {
        let (mut results, mut line) = (Results::new(), ProgressLine::default());
        let mut pending: Vec<_> = self.files.objects.keys().collect();
        pending.reverse();
        let mut room = Room::new();
        let routes = self.routes_by_provider();
        while let Some(first) = pending.last().copied() {
            if results.contains_key(first) {
                pending.pop();
                continue;
            }
            line.bar("comparing", results.len(), self.files.objects.len());

            // A dry run stores nothing, so each call has to repeat the changed objects that its own
            // objects depend on.
            let mut batch = Self::changed_profiles(&first.workspace, &results);
            let mut bytes = 0;
            while let Some(name) = pending.pop_if(|name| {
                can_share_call(first, name) && batch.len() < BATCH_MAX && bytes < BATCH_BYTES_MAX
            }) {
                if results.contains_key(name) {
                    continue;
                }
                let own_routes = routes.get(name).into_iter().flatten().copied();
                let providers = self.changed_providers(name, &results);
                for needed in providers.chain([name]).chain(own_routes) {
                    if batch.insert(needed) {
                        bytes += self.files.objects[needed].encoded.len();
                    }
                }
            }

            // Always include `first`, so that the loop advances even if the profiles alone fill a
            // batch.
            batch.extend(pending.pop_if(|name| *name == first));
            for (name, result) in self
                .send(batch.into_iter().collect(), &[], Some(&mut room))
                .await?
            {
                results.entry(name).or_insert(result);
            }
        }

        let mut problems = self.problems(&results);
        problems.extend(conflicts::shared_grants(self.files, &results));
        problems.extend(conflicts::shared_names(self.files, &results));
        problems.extend(conflicts::lifted_by_blanks(self.files, &results));
        problems.extend(conflicts::beyond_quotas(self.files, &results, &room));
        match problems.as_slice() {
            [] => Ok(results),
            problems => Err(refusal(problems)),
        }
    }

    /// The routes that are sent with each provider. The cluster commits them together, so that it
    /// never has a new key with an old address, or the reverse.
    pub(super) fn routes_by_provider(&self) -> BTreeMap<ObjectName, Vec<&'f ObjectName>> {
        let mut routes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, declared) in &self.files.objects {
            if name.kind != Kind::Route {
                continue;
            }
            let sources = name.sources(&declared.resource()).into_iter();
            for provider in sources.filter(|source| source.kind == Kind::Provider) {
                let own = routes.entry(provider).or_default();
                if own.len() < JOINED_ROUTES_MAX {
                    own.push(name);
                }
            }
        }
        routes
    }

    /// The objects that change, and the providers of the routes among them, whose keys decide where
    /// a route may lead.
    pub(super) fn to_send(&self, plan: &Results<'f>) -> Vec<&'f ObjectName> {
        let routes = self.routes_by_provider();
        let changes = |name: &ObjectName| plan.get(name).is_some_and(is_change);
        let is_needed = |name: &&ObjectName| {
            changes(name) || routes.get(name).into_iter().flatten().any(|r| changes(r))
        };
        plan.keys().copied().filter(is_needed).collect()
    }

    /// The new or changed profiles that the objects of a workspace may use.
    pub(super) fn changed_profiles(
        workspace: &str,
        results: &Results<'f>,
    ) -> BTreeSet<&'f ObjectName> {
        let is_needed = |name: &ObjectName| {
            name.kind == Kind::PlatformProfile
                || (name.kind == Kind::Profile && name.workspace == workspace)
        };
        let changed = results
            .iter()
            .filter(|(name, result)| is_needed(name) && is_change(result));
        changed.map(|(name, _)| *name).collect()
    }

    /// The new or changed providers and connectors that `object` refers to.
    fn changed_providers<'r>(
        &self,
        object: &'f ObjectName,
        results: &'r Results<'f>,
    ) -> impl Iterator<Item = &'f ObjectName> + use<'f, 'r> {
        let sources = (object.kind > Kind::Connector)
            .then(|| object.sources(&self.files.objects[object].resource()));
        sources.into_iter().flatten().filter_map(move |name| {
            let (name, result) = results.get_key_value(&name)?;
            is_change(result).then_some(*name)
        })
    }

    /// Makes the changes of a plan, until one fails. `done` gets each result at once, so that no
    /// new secret is lost.
    pub(super) async fn execute(
        &self,
        plan: &Results<'f>,
        mut done: impl FnMut(&'f ObjectName, v1::ResourceResult),
    ) -> Result<()> {
        let mut pending = self.to_send(plan);
        pending.reverse();
        let (total, mut line) = (pending.len(), ProgressLine::default());
        let routes = self.routes_by_provider();
        let replaced = Self::replaced_keys(plan);
        while let Some(first) = pending.last().copied() {
            line.bar("applying", total - pending.len(), total);

            // A generated secret is returned only once. Sending such objects one by one limits what
            // a lost response can lose.
            let room = if first.kind.has_secret() {
                1
            } else {
                BATCH_MAX
            };
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(name) = pending.pop_if(|name| {
                can_share_call(first, name) && batch.len() < room && bytes < BATCH_BYTES_MAX
            }) {
                for joined in [name].iter().chain(routes.get(name).into_iter().flatten()) {
                    bytes += self.files.objects[*joined].encoded.len();
                    batch.push(*joined);
                }
            }
            if first.kind == Kind::Provider {
                pending.retain(|name| name.kind != Kind::Route || !batch.contains(name));
            }

            // A profile's new host must not get the keys that this run is about to replace.
            let replaced = match first.kind {
                Kind::Profile | Kind::PlatformProfile => replaced.as_slice(),
                _ => &[],
            };
            let results = self.send(batch, replaced, None).await?;
            let problems = self.problems(&results);
            for (name, result) in results {
                done(name, result);
            }
            if !problems.is_empty() {
                bail!(
                    "not everything was applied; run the command again to continue:\n  {}",
                    problems.join("\n  ")
                );
            }
        }
        Ok(())
    }

    /// The stored credentials that a plan gives another value, or removes.
    pub(super) fn replaced_keys(plan: &Results<'_>) -> Vec<String> {
        let replaced = plan.values().flat_map(|result| &result.replaced_keys);
        replaced.cloned().collect()
    }

    /// The bytes that `objects` take in a call.
    pub(super) fn size(&self, objects: &BTreeSet<&ObjectName>) -> usize {
        let declared = objects.iter().map(|name| &self.files.objects[*name]);
        declared.map(|declared| declared.encoded.len()).sum()
    }

    /// The request that applies `batch`.
    pub(super) fn request(
        &self,
        workspace: &str,
        batch: &[&ObjectName],
    ) -> v1::ApplyResourcesRequest {
        let profiles = self.files.objects.keys().filter(|name| {
            name.kind == Kind::PlatformProfile
                || (name.kind == Kind::Profile && name.workspace == workspace)
        });
        let declared = batch.iter().map(|name| &self.files.objects[*name]);
        v1::ApplyResourcesRequest {
            workspace: workspace.to_owned(),
            resources: declared.map(|declared| declared.resource()).collect(),
            set: self.set.to_owned(),
            adopt: self.adopt,
            check: self.check,
            declared_profiles: profiles.map(|name| name.name.clone()).collect(),
            ..Default::default()
        }
    }

    fn problems(&self, results: &Results<'f>) -> Vec<String> {
        let problems = results
            .iter()
            .flat_map(|(name, result)| result.problems.iter().map(move |p| (*name, p)));
        let messages = problems.map(|(name, problem)| {
            let place = self.files.objects[name].place(&problem.field);
            let target = hints::target().in_workspace(&name.workspace);
            let resource = self.files.objects[name].resource();
            if let Some(explained) = local_logins::explain(&resource, &problem.field, &target) {
                return format!("{place}: {name}: {explained}");
            }

            // A problem without a field can quote an issuer.
            let message = match problem.field.as_str() {
                "" => problem.message.clone(),
                _ => target.complete(&problem.message),
            };
            let problem = format!("{} {message}", problem.field);
            format!("{place}: {name}: {}", problem.trim_start())
        });
        messages.collect()
    }

    /// Sends one batch, and resends to the next gateway those objects that the cluster asks to
    /// retry.
    ///
    /// With `dry_run`, nothing is changed, and the remaining quota of the workspace is stored in
    /// it.
    async fn send(
        &self,
        mut batch: Vec<&'f ObjectName>,
        replaced_keys: &[String],
        mut dry_run: Option<&mut Room>,
    ) -> Result<Results<'f>> {
        let workspace = batch
            .iter()
            .map(|name| name.workspace.as_str())
            .find(|w| !w.is_empty());
        let workspace = workspace.unwrap_or(&self.client.workspace).to_owned();

        let (mut results, deadline) = (Results::new(), Instant::now() + RETRY_TIMEOUT);
        loop {
            let request = v1::ApplyResourcesRequest {
                dry_run: dry_run.is_some(),
                replaced_keys: replaced_keys.to_vec(),
                ..self.request(&workspace, &batch)
            };
            let answer = if request.dry_run {
                self.client.gateways.read(request).await?
            } else {
                self.client.gateways.write_again(request).await?
            };
            if let Some(room) = &mut dry_run {
                room.entry(workspace.clone())
                    .or_default()
                    .extend(answer.room);
            }
            results.extend(batch.iter().copied().zip(answer.results));
            batch.retain(|name| {
                results
                    .get(name)
                    .is_none_or(|r| r.action() == Action::Retry && !r.pending)
            });
            if batch.is_empty() || Instant::now() > deadline {
                return Ok(results);
            }
            self.client.gateways.advance();
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Whether two objects can share a call: neither depends on the other.
fn can_share_call(first: &ObjectName, other: &ObjectName) -> bool {
    (&first.workspace, first.kind) == (&other.workspace, other.kind)
}
