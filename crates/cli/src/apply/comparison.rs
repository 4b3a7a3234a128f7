//! Reports what a whole run does to the hosts of keys and to routes.
//!
//! The plan has the effects of each object alone. So the cluster tries all changes of a provider
//! and its routes together, and compares the states before and after them. If it cannot, the report
//! keeps the effects of the single objects.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use evermint_proto::v1;

use super::conflicts::Results;
use super::files::{Kind, ObjectName};
use super::prune::Pruning;
use super::send::{BATCH_BYTES_MAX, BATCH_MAX, Sender, is_change};
use super::view::Changed;

/// The most objects that the API takes in one call.
const CALL_MAX: usize = 1_000;
/// The most bytes of them, below the limit of the API.
const CALL_BYTES_MAX: usize = 3 << 20;

/// What the keys gain and lose in a run, by the object under which the report shows it.
pub(super) struct Destinations(BTreeMap<ObjectName, Vec<v1::DestinationChange>>);

impl Destinations {
    /// Replaces the effects of the single objects. Those of routes on a key stay if they add up to the
    /// effect of the run, because they say which route brings which host.
    pub(super) fn show_in(mut self, changes: &mut [Changed]) {
        for changed in changes.iter_mut().filter(|c| c.object.kind != Kind::Route) {
            changed.destinations.clear();
        }
        let of_routes = totals(changes.iter().flat_map(|changed| &changed.destinations));
        let of_run = totals(self.0.values().flatten());
        let adds_up = |change: &v1::DestinationChange| {
            let key = key_name(change);
            of_routes.get(&key) == of_run.get(&key)
        };

        for changed in changes {
            let mut corrected = self.0.remove(&changed.object).unwrap_or_default();
            corrected.retain(|change| !adds_up(change));
            changed.destinations.retain(adds_up);
            changed.destinations.extend(corrected);
        }
    }
}

/// A workspace, a provider, and the key of its credential.
type KeyName = [String; 3];

fn key_name(change: &v1::DestinationChange) -> KeyName {
    [&change.workspace, &change.provider, &change.credential_key].map(String::clone)
}

/// All hosts that some changes give to a key, and take from it.
#[derive(Default, PartialEq)]
struct Total {
    added: BTreeSet<String>,
    removed: BTreeSet<String>,
}

fn totals<'c>(
    changes: impl Iterator<Item = &'c v1::DestinationChange>,
) -> BTreeMap<KeyName, Total> {
    let mut totals = BTreeMap::<_, Total>::new();
    for change in changes {
        let total = totals.entry(key_name(change)).or_default();
        total.added.extend(change.added.iter().cloned());
        total.removed.extend(change.removed.iter().cloned());
    }
    totals
}

/// Compares the states before and after the run, and replaces the warnings about stopped routes in
/// its `plan`. `None` if the run is too large for that, or if the cluster cannot compare.
pub(super) async fn compare<'f>(
    sender: &Sender<'f>,
    plan: &mut Results<'f>,
    pruning: &Pruning,
) -> Result<Option<Destinations>> {
    let parts = split(sender, plan, pruning);
    let mut whole = v1::Comparison::default();
    for (index, part) in parts.iter().enumerate() {
        let Some(found) = part.compare(sender, plan).await? else {
            return Ok(None);
        };

        // A changed profile is in several parts. Only one of them has a provider's other changes.
        let is_own =
            |workspace: &str, provider: &str| part_of(&parts, workspace, provider) == index;
        let destinations = found.destinations.into_iter();
        (whole.destinations).extend(destinations.filter(|c| is_own(&c.workspace, &c.provider)));
        let routes = found.stopped_routes.into_iter();
        (whole.stopped_routes).extend(routes.filter(|r| is_own(&r.workspace, &r.provider)));
    }

    let causes = Causes::new(plan, pruning);
    let mut destinations: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for change in whole.destinations {
        if let Some(cause) = causes.find(&change.workspace, &change.provider) {
            destinations.entry(cause.clone()).or_default().push(change);
        }
    }

    for result in plan.values_mut() {
        let stopped = std::mem::take(&mut result.stopped_routes);
        (result.warnings).retain(|text| stopped.iter().all(|route| route.warning != *text));
    }
    for route in whole.stopped_routes {
        // A warning names a place in the files, which a pruned route does not have.
        let cause = causes.find(&route.workspace, &route.provider);
        let declared = cause.filter(|name| plan.contains_key(name));
        let place = declared.or(causes.first.as_ref());
        if let Some(result) = place.and_then(|name| plan.get_mut(name)) {
            result.warnings.push(route.warning);
        }
    }
    Ok(Some(Destinations(destinations)))
}

/// All changes of some providers of one workspace, and of their routes.
#[derive(Default)]
struct Part<'f> {
    workspace: String,
    providers: BTreeSet<String>,
    objects: BTreeSet<&'f ObjectName>,
    pruned_routes: Vec<String>,
}

impl<'f> Part<'f> {
    fn len(&self) -> usize {
        self.objects.len() + self.pruned_routes.len()
    }

    async fn compare(
        &self,
        sender: &Sender<'f>,
        plan: &Results<'f>,
    ) -> Result<Option<v1::Comparison>> {
        let mut objects = Sender::changed_profiles(&self.workspace, plan);
        let has_profiles = !objects.is_empty();
        objects.extend(&self.objects);
        let count = objects.len().max(self.pruned_routes.len());
        if count > CALL_MAX || sender.size(&objects) > CALL_BYTES_MAX {
            return Ok(None);
        }

        let mut request = v1::ApplyResourcesRequest {
            dry_run: true,
            compare: true,
            pruned_routes: self.pruned_routes.clone(),
            ..sender.request(&self.workspace, &Vec::from_iter(objects))
        };
        if has_profiles {
            request.replaced_keys = Sender::replaced_keys(plan);
        }
        Ok(sender.client.gateways.read(request).await?.comparison)
    }
}

/// Splits a run into parts that share no provider, and that each fit into a call.
fn split<'f>(sender: &Sender<'f>, plan: &Results<'f>, pruning: &Pruning) -> Vec<Part<'f>> {
    let mut parts: Vec<Part<'_>> = Vec::new();
    for group in group_by_provider(sender, plan, pruning) {
        let has_room = |last: &&mut Part<'_>| {
            last.workspace == group.workspace
                && last.len() + group.len() <= BATCH_MAX
                && sender.size(&last.objects) < BATCH_BYTES_MAX
        };
        if let Some(last) = parts.last_mut().filter(has_room) {
            last.providers.extend(group.providers);
            last.objects.extend(group.objects);
            last.pruned_routes.extend(group.pruned_routes);
        } else {
            parts.push(group);
        }
    }
    parts
}

/// One part per provider. Those that exchange routes or names share the first part of their
/// workspace, which also exists if only its profiles change.
fn group_by_provider<'f>(
    sender: &Sender<'f>,
    plan: &Results<'f>,
    pruning: &Pruning,
) -> Vec<Part<'f>> {
    let mut groups = Groups {
        linked: linked_providers(sender, plan),
        parts: BTreeMap::new(),
    };
    let routes = sender.routes_by_provider();
    for name in sender.to_send(plan) {
        let workspace = &name.workspace;
        match name.kind {
            Kind::PlatformProfile => {
                groups.of(&sender.client.workspace, "");
            }
            Kind::Profile => {
                groups.of(workspace, "");
            }
            Kind::Provider | Kind::Connector => {
                let objects = &mut groups.of(workspace, &name.name).objects;
                objects.insert(name);
                objects.extend(routes.get(name).into_iter().flatten());
            }
            Kind::Route => {
                let route = sender.files.objects[name].resource().route;
                let provider = route.unwrap_or_default().provider;
                groups.of(workspace, &provider).objects.insert(name);
            }
            Kind::Sandbox | Kind::Client | Kind::Webhook => {}
        }
    }
    for (route, provider) in &pruning.routes {
        let part = groups.of(&route.workspace, provider);
        part.pruned_routes.push(route.name.clone());
    }
    groups.parts.into_values().collect()
}

/// A workspace, and the name of a provider or a connector in it.
type ProviderName = (String, String);

struct Groups<'f> {
    linked: BTreeSet<ProviderName>,
    parts: BTreeMap<ProviderName, Part<'f>>,
}

impl<'f> Groups<'f> {
    fn of(&mut self, workspace: &str, provider: &str) -> &mut Part<'f> {
        let mut key = (workspace.to_owned(), provider.to_owned());
        if self.linked.contains(&key) {
            key.1.clear();
        }
        let part = self.parts.entry(key).or_default();
        workspace.clone_into(&mut part.workspace);
        part.providers.insert(provider.to_owned());
        part
    }
}

/// Both providers of each route that gets another one, and both names of each renamed provider.
fn linked_providers(sender: &Sender<'_>, plan: &Results<'_>) -> BTreeSet<ProviderName> {
    let mut linked = BTreeSet::new();
    for (name, result) in plan {
        let mut link = |names: [&str; 2]| {
            linked.extend(names.map(|provider| (name.workspace.clone(), provider.to_owned())));
        };
        let mut changes = result.changes.iter();
        if name.kind == Kind::Route
            && let Some(change) = changes.find(|change| change.field == "provider")
        {
            link([&change.from, &change.to]);
        }
        if let Some(former) = sender.files.objects[*name].renamed_from() {
            link([former, &name.name]);
        }
    }
    linked
}

/// The index of the part whose comparison counts for a provider.
fn part_of(parts: &[Part<'_>], workspace: &str, provider: &str) -> usize {
    let is_there = |part: &Part<'_>| part.workspace == workspace;
    let own = (parts.iter()).position(|part| is_there(part) && part.providers.contains(provider));
    own.or_else(|| parts.iter().position(is_there)).unwrap_or(0)
}

/// The objects under which the report shows the effects on each provider.
struct Causes {
    by_provider: BTreeMap<ProviderName, ObjectName>,
    /// The first changed object, for an effect that no single one has.
    first: Option<ObjectName>,
}

impl Causes {
    /// A provider's own change comes first, then that of a profile or a route, then a pruned route.
    fn new(plan: &Results<'_>, pruning: &Pruning) -> Self {
        let changed = Vec::from_iter(plan.iter().filter(|(_, result)| is_change(result)));
        let mut by_provider = BTreeMap::new();
        let mut add = |workspace: &String, provider: &String, cause: &ObjectName| {
            let key = (workspace.clone(), provider.clone());
            by_provider.entry(key).or_insert_with(|| cause.clone());
        };

        for (name, _) in &changed {
            if matches!(name.kind, Kind::Provider | Kind::Connector) {
                add(&name.workspace, &name.name, name);
            }
        }
        for (name, result) in &changed {
            for change in &result.destinations {
                add(&change.workspace, &change.provider, name);
            }
            for route in &result.stopped_routes {
                add(&route.workspace, &route.provider, name);
            }
        }
        for (route, provider) in &pruning.routes {
            add(&route.workspace, provider, route);
        }

        let first = changed.first().map(|(name, _)| ObjectName::clone(name));
        Self { by_provider, first }
    }

    fn find(&self, workspace: &str, provider: &str) -> Option<&ObjectName> {
        let key = (workspace.to_owned(), provider.to_owned());
        self.by_provider.get(&key).or(self.first.as_ref())
    }
}
