//! Works out how a change of routes or profiles affects where credentials may be sent. The
//! [planner](super::plan) does the same for a change of a provider.
//!
//! Each credential stores its [*server*](evermint_core::destinations): the party that issued it,
//! which is the vendor or a model gateway such as LiteLLM. Its *destinations* follow from that: the
//! hosts and paths (`Binding`s) to which agents may send it. A `Draft` is a copy of a provider and
//! its routes, on which a change is tried out. Comparing the drafts before and after the change
//! gives the [`Moves`]: commands that store new servers, and a report for the operator.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{ApplyPlan, Command, UpdateProvider};
use evermint_core::destinations::{
    ALLOW_VENDOR_HOSTS, Draft, PairChange, ProviderDestinations, Supplied, server_setting,
};
use evermint_core::id::{CredentialKey, Name, Position, ProviderId, Workspace};
use evermint_core::profile::binding::Binding;
use evermint_core::profile::catalog::Catalog;
use evermint_core::profile::{Profile, Scope};
use evermint_core::provider::{Provider, Route};
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use evermint_proto::{Method as _, v1};

use super::plan::diff::stopped_route;
use super::{Operations, Written};
use crate::auth::caller::{Call, Permit};
use crate::error::{self, Error};
use crate::operations::connectors::user_keys::would_describe;

/// Maximum number of credentials that the response to a change of profiles lists.
const LISTED_MAX: usize = 100;

/// The effects of a change on the servers of some providers.
#[derive(Default)]
pub(crate) struct Moves {
    /// The commands that have to be committed with the change.
    pub(super) edits: Vec<Command>,
    /// The providers that were read, so that the change is refused if one changes meanwhile.
    pub(super) based_on: Vec<(ProviderId, Position)>,
    pub(super) warnings: Vec<String>,
    /// The subjects of those warnings that say that a route stops working.
    pub(super) stopped_routes: Vec<v1::RouteWarning>,
    /// The destinations that each credential gains and loses.
    pub(crate) destinations: Vec<v1::DestinationChange>,
}

impl Moves {
    /// Replaces or deletes a route of the `stored` provider, whose unchanged draft is given.
    pub(super) fn change_route(
        &mut self,
        stored: &Provider,
        before: &Draft<'_>,
        name: &Name,
        new: Option<Route>,
    ) {
        let supplied = Supplied {
            set_routes: new.iter().map(|route| route.name.clone()).collect(),
            ..Supplied::default()
        };
        let mut after = before.clone();
        after.edit_route(name, new);
        after.decide(before, &supplied);

        // Without stored servers, only a setting keeps a gateway's key from the vendor.
        let (old, new) = (before.destinations(), after.destinations());
        let is_released = |key| old.withholds(key) && !new.withholds(key);
        if supplied.set_routes.is_empty() && stored.credentials.iter().any(is_released) {
            let setting = (ALLOW_VENDOR_HOSTS.to_owned(), Some(false.to_string()));
            self.edits.push(settings_command(stored, [setting].into()));
            return;
        }
        self.add_server_edits(stored, &after);
        self.describe(before, &after);
    }

    /// Removes a stored route from its provider, because the route is deleted or goes to the
    /// provider `next`. Does nothing if it stays with the same provider.
    pub(crate) fn remove_from_old_provider(
        &mut self,
        state: &State,
        catalog: &Catalog,
        route: Option<&Route>,
        next: Option<ProviderId>,
    ) {
        if let Some(route) = route.filter(|route| Some(route.provider) != next)
            && let Some(provider) = state.providers.get(&route.provider)
        {
            let draft = Draft::in_state(state, catalog, provider);
            self.change_route(provider, &draft, &route.name, None);
        }
    }

    /// Adds the command that stores the servers that `draft` has changed.
    fn add_server_edits(&mut self, stored: &Provider, draft: &Draft<'_>) {
        if draft.stores_servers() {
            let servers = draft.changed_servers(&stored.servers);
            self.edits.extend(draft.command(servers));
            self.based_on.push((stored.id, stored.touched));
        }
    }

    /// Records the pairs of key and host that differ, and warns about what stops working.
    pub(super) fn describe(&mut self, before: &Draft<'_>, after: &Draft<'_>) -> Vec<PairChange> {
        let provider = after.provider();
        let old = before.destinations();
        let new = after.destinations();

        for route in after.routes() {
            if let Some(conflict) = new.conflict_of(&route.name)
                && old.conflict_of(&route.name).is_none()
            {
                let warning = format!("route {} stops working: {conflict}", route.name);
                self.warnings.push(warning.clone());
                self.stopped_routes
                    .push(stopped_route(provider, route, warning));
            }
        }

        let pairs = new.changes_since(&old);
        for pair in &pairs {
            // Example: a provider has two keys, and a new route sends the first to a model gateway.
            // Nothing shows whose the second key is, so it is withheld from the vendor as well.
            let key = &pair.key;
            let is_unrouted = old.for_key(key).model_apis.is_empty();
            let is_cut_off = !old.withholds(key) && new.withholds(key) && pair.added.is_empty();
            let has_other_routes = before.routes() != after.routes()
                || !before.withheld_routes().is_subset(&after.withheld_routes());
            if is_unrouted && is_cut_off && has_other_routes {
                self.warnings.push(format!(
                    "{key} may belong to this gateway too, so the vendor no longer gets it; if it \
                     is the vendor's, give provider {} the setting {}=URL with the vendor's address",
                    provider.name,
                    server_setting(key)
                ));
            }
            if !pair.added.is_empty() && new.for_key(key).all().is_empty() {
                self.warnings.push(format!(
                    "{key} is sent nowhere until a route leads to its new server"
                ));
            }
            self.destinations.push(destination_change(provider, pair));
        }
        pairs
    }

    /// Warns about each of the `declared` routes that is stopped both before and after a change.
    pub(super) fn warn_of_stopped_routes(
        &mut self,
        before: &Draft<'_>,
        after: &Draft<'_>,
        declared: &BTreeSet<Name>,
    ) {
        let destinations = after.destinations();
        for name in before.withheld_routes().intersection(declared) {
            if let Some(conflict) = destinations.conflict_of(name) {
                self.warnings
                    .push(format!("route {name} does not work: {conflict}"));
            }
        }
    }
}

/// The hosts of those credentials of a provider that are not among the `old_keys`.
pub(super) fn new_credentials(
    old_keys: &[CredentialKey],
    provider: &Provider,
    destinations: &ProviderDestinations<'_>,
) -> Vec<v1::DestinationChange> {
    let mut changes = Vec::new();
    for key in &provider.credentials {
        let pair = PairChange {
            key: key.clone(),
            added: destinations.for_key(key).all(),
            removed: Vec::new(),
        };
        if !old_keys.contains(key) && !pair.added.is_empty() {
            changes.push(v1::DestinationChange {
                is_new: true,
                ..destination_change(provider, &pair)
            });
        }
    }
    changes
}

/// Limits the changes that profiles cause. The additions matter most.
pub(super) fn shorten(changes: &mut Vec<v1::DestinationChange>) {
    changes.sort_by_key(|pair| pair.added.is_empty());
    changes.truncate(LISTED_MAX);
}

pub(super) fn destination_change(provider: &Provider, pair: &PairChange) -> v1::DestinationChange {
    let texts = |bindings: &[Binding]| bindings.iter().map(Binding::to_string).collect();
    v1::DestinationChange {
        workspace: provider.workspace.to_string(),
        provider: provider.name.to_string(),
        credential_key: pair.key.to_string(),
        added: texts(&pair.added),
        removed: texts(&pair.removed),
        is_new: false,
    }
}

/// The credentials whose values a run of `evermint apply` replaces or removes after it has changed
/// its profiles, each as `WORKSPACE/PROVIDER/KEY`.
#[derive(Default)]
pub(crate) struct ReplacedKeys(pub(crate) BTreeSet<String>);

impl ReplacedKeys {
    /// The entry for a credential.
    pub(crate) fn entry(provider: &Provider, key: &CredentialKey) -> String {
        format!("{}/{}/{key}", provider.workspace, provider.name)
    }

    fn of(&self, provider: &Provider) -> BTreeSet<CredentialKey> {
        let keys = provider.credentials.iter();
        keys.filter(|key| self.0.contains(&Self::entry(provider, key)))
            .cloned()
            .collect()
    }
}

/// The command that changes settings of a provider. `None` removes one.
pub(super) fn settings_command(
    provider: &Provider,
    config: BTreeMap<String, Option<String>>,
) -> Command {
    Command::UpdateProvider(UpdateProvider {
        id: provider.id,
        expected_version: None,
        config,
        credentials: BTreeMap::new(),
        expires_at: BTreeMap::new(),
    })
}

impl Call {
    /// Whoever chooses a destination can receive live tokens there, and therefore needs the
    /// permission to read them. That is the permission to call `ResolveRoute`, which requires the
    /// scope `sandbox:write`. `change` names the change in the error.
    pub(super) fn require_new_destination(
        &self,
        workspace: &Workspace,
        change: &str,
    ) -> Result<(), Error> {
        if self
            .caller
            .may(v1::ResolveRouteRequest::PATH, Some(workspace))
        {
            return Ok(());
        }
        Err(error::new(
            Reason::ScopeMissing,
            format!("scope 'sandbox:write' required for {change}"),
        ))
    }
}

impl Operations {
    /// Commits `command` together with its `moves`. Returns whether the command changed anything.
    pub(crate) async fn commit_with(
        &self,
        permit: &Permit,
        moves: &Moves,
        command: Command,
    ) -> Result<Written<bool>, Error> {
        if moves.edits.is_empty() && moves.based_on.is_empty() {
            return self.propose(permit, command).await;
        }

        let plan = ApplyPlan {
            edits: moves.edits.iter().cloned().chain([command]).collect(),
            based_on: moves.based_on.clone(),
            ..ApplyPlan::default()
        };
        self.propose(permit, Command::ApplyPlan(Box::new(plan)))
            .await
    }

    /// The effects on existing providers if `profiles` replace those of their ids in `scope`.
    ///
    /// # Errors
    /// If the caller may not add the destinations.
    pub(super) fn moves_by_profiles(
        &self,
        call: &Call,
        scope: &Scope,
        profiles: &[Profile],
        replaced: &ReplacedKeys,
    ) -> Result<Moves, Error> {
        let state = self.state();
        let mut moves = Moves::default();
        for provider in state.named_providers() {
            let mut profiles = profiles.iter();
            let Some(new) = profiles.find(|new| would_describe(&state, scope, new, provider))
            else {
                continue;
            };

            let before = Draft::in_state(&state, self.catalog(), provider);
            let mut after = before.clone();
            after.change_profile(new, &replaced.of(provider));
            if after.differs_from(&provider.servers) {
                moves.add_server_edits(provider, &after);
            }

            let pairs = moves.describe(&before, &after);
            if pairs.iter().any(|pair| !pair.added.is_empty())
                || after
                    .destinations()
                    .has_new_base_url(&before.destinations())
            {
                call.require_new_destination(
                    &provider.workspace,
                    "a profile that adds a destination to a provider",
                )?;
            }
        }

        shorten(&mut moves.destinations);
        Ok(moves)
    }
}
