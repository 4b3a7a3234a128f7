//! Adds the servers of the provider's credentials to the command, and the routes that are committed
//! with it, so that no committed state pairs a value with the server of another one.
//!
//! [`Draft::decide`] finds the servers. This stage tells it what the request contains, and refuses
//! a request that leaves a key's server open. A *source* is the refresh or key command that supplies
//! a credential's values. *Edits* are the commands that do not change a refresh; they can wait for a
//! mint. `docs/internals/destinations.md` explains the design.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{ApplyPlan, Command};
use evermint_core::destinations::{
    ALLOW_VENDOR_HOSTS, Draft, PairChange, ProviderEdit, Remark, SERVER_PREFIX, Supplied, listed,
    origin_of, server_setting,
};
use evermint_core::id::{CredentialId, CredentialKey, Name};
use evermint_core::provider::{Provider, Route};

use super::change::Mode;
use super::names::replaced_by;
use super::planner::Planner;
use super::stages::{PlannedLogin, PlannedRefresh, Steps};
use crate::error::{self, Error};
use crate::operations::destinations::{Moves, new_credentials, settings_command};
use crate::operations::route_plan::set_route_command;

/// The results of this stage, besides the commands that it adds.
#[derive(Default)]
pub(super) struct PlannedServers {
    /// Whether a stored credential gains a destination.
    pub(super) adds_destination: bool,
    pub(super) refused_routes: Vec<(Name, Error)>,
    /// The stored credentials that get another value or source, or are removed.
    pub(super) replaced_keys: Vec<CredentialKey>,
    pub(super) given_keys: BTreeSet<CredentialKey>,
}

/// A change that was tried out on a draft.
struct Trial<'d> {
    draft: Draft<'d>,
    remarks: Vec<(CredentialKey, Remark)>,
    moves: Moves,
    /// The commands that set routes.
    routes: Vec<Command>,
    /// Stopped routes that are set again without a change.
    restored_routes: Vec<Name>,
    refused_routes: Vec<(Name, Error)>,
}

impl Planner<'_> {
    /// Whether the settings of `new` offer a stored credential a further destination.
    pub(super) fn offers_destination(&self, new: &Provider) -> bool {
        let stored = self.stored.filter(|stored| stored.config != new.config);
        let Some(stored) = stored.filter(|stored| !stored.credentials.is_empty()) else {
            return false;
        };
        let before = Draft::in_state(self.state, &self.ports.catalog, stored);
        let mut after = before.clone();
        after.edit(ProviderEdit {
            config: new.config.clone(),
            credentials: stored.credentials.clone(),
            refreshes: before.refreshes().clone(),
        });
        after.decide(&before, &Supplied::default());

        let (old, new) = (before.destinations(), after.destinations());
        let pairs = new.changes_since(&old);
        new.has_new_base_url(&old) || pairs.iter().any(|pair| !pair.added.is_empty())
    }

    /// Completes `steps`, which store everything else about `provider`.
    pub(super) fn plan_servers(
        &self,
        provider: &Provider,
        login: &PlannedLogin,
        steps: &mut Steps,
    ) -> Result<PlannedServers, Error> {
        let keys = keys_after(provider, steps);
        let supplied = self.supplied(&keys, steps);
        let mut planned = PlannedServers {
            given_keys: supplied.given.clone(),
            ..PlannedServers::default()
        };
        for key in self.stored.iter().flat_map(|stored| &stored.credentials) {
            if supplied.values.contains(key) || !keys.contains(key) {
                planned.replaced_keys.push(key.clone());
            }
        }
        if !self.concerns_servers(provider, &keys, &supplied, steps) {
            return Ok(planned);
        }

        // The draft borrows the new refreshes, while `steps` grows.
        let configs = Vec::from_iter(
            (steps.refreshes.iter()).map(|new| (new.id.key.clone(), new.plan.config.clone())),
        );

        // A new provider is compared with an empty one.
        let stored = self.stored.cloned().unwrap_or_else(|| Provider {
            config: BTreeMap::new(),
            ..provider.clone()
        });
        let before = Draft::in_state(self.state, &self.ports.catalog, &stored);
        let mut edit = ProviderEdit {
            config: provider.config.clone(),
            credentials: keys,
            refreshes: before.refreshes().clone(),
        };
        for command in &steps.command.edits {
            if let Command::DeleteRefresh(delete) = command {
                edit.refreshes.remove(&delete.credential.key);
            }
        }
        (edit.refreshes).extend(configs.iter().map(|(key, config)| (key.clone(), config)));

        let mut trial = self.try_out(&before, edit.clone(), supplied.clone(), steps);
        self.check_omissions(&before, &trial.draft, edit, &supplied, steps)?;
        if !provider.is_plain() {
            return Ok(planned);
        }
        trial.follow_remarks(&supplied)?;

        let Trial { draft, moves, .. } = &mut trial;
        let pairs = moves.describe(&before, draft);
        if supplied.is_declaration {
            let declared = self.change.routes.iter().map(|new| new.name.clone());
            let new = new_credentials(&stored.credentials, draft.provider(), &draft.destinations());
            moves.destinations.extend(new);
            moves.warn_of_stopped_routes(&before, draft, &declared.collect());
        }
        let waiting = self.wait_for_new_sources(&pairs, &supplied, steps)?;

        add_moves(trial.moves, trial.routes, &trial.restored_routes, steps);
        self.store_servers(&trial.draft, login, &waiting, steps);
        for id in waiting {
            move_at_own_mint(id, &before, &trial.draft, steps);
        }

        Ok(PlannedServers {
            adds_destination: pairs.iter().any(|pair| !pair.added.is_empty()),
            refused_routes: trial.refused_routes,
            ..planned
        })
    }

    /// Refuses a change that gives a credential a host only because it omits or empties a setting.
    fn check_omissions<'d>(
        &self,
        before: &Draft<'d>,
        after: &Draft<'d>,
        mut edit: ProviderEdit<'d>,
        supplied: &Supplied,
        steps: &Steps,
    ) -> Result<(), Error> {
        let valued = (edit.config.iter()).filter(|(_, value)| !value.trim().is_empty());
        let named = valued.map(|(name, _)| name).chain(&supplied.settings);
        let named = Vec::from_iter(named.chain(&self.change.delete_config));
        let mut omitted = before.provider().config.clone();
        omitted.retain(|name, _| !named.iter().any(|other| self.is_same_setting(name, other)));
        if omitted.is_empty() {
            return Ok(());
        }

        let mut restored = after.provider().clone();
        self.set(&mut restored, omitted.clone());
        edit.config = restored.config;
        let restored = self.try_out(before, edit, supplied.clone(), steps).draft;

        let new = after.destinations();
        let gains = new.changes_since(&before.destinations());
        for PairChange { key, mut added, .. } in new.changes_since(&restored.destinations()) {
            added
                .retain(|at| (gains.iter()).any(|gain| gain.key == key && gain.added.contains(at)));
            if let Some(host) = added.first() {
                let problem = format!(
                    "omits or empties {}, so {key} could be sent to {}; give the value, or confirm \
                     that server with the setting {}={}",
                    Vec::from_iter(omitted.into_keys()).join(", "),
                    listed(&added),
                    server_setting(&key),
                    origin_of(host)
                );
                return Err(error::invalid_field("config", &problem));
            }
        }
        Ok(())
    }

    /// Applies the change to a copy of `before`: first the settings and the credentials, then the
    /// routes, each of which is checked against the servers so far.
    fn try_out<'d>(
        &self,
        before: &Draft<'d>,
        edit: ProviderEdit<'d>,
        mut supplied: Supplied,
        steps: &Steps,
    ) -> Trial<'d> {
        let mut draft = before.clone();
        draft.edit(edit);
        follow_successors(&mut draft, steps);
        let mut trial = Trial {
            remarks: draft.decide(before, &supplied),
            draft,
            moves: Moves::default(),
            routes: Vec::new(),
            restored_routes: Vec::new(),
            refused_routes: Vec::new(),
        };

        let mut unchanged = BTreeSet::new();
        for new in &self.change.routes {
            let planned = match new.plan(&trial.draft, &supplied, &self.ports.http_networks) {
                Ok(planned) => planned,
                Err(error) => {
                    trial.refused_routes.push((new.name.clone(), error));
                    continue;
                }
            };
            trial.moves.warnings.extend(planned.warnings);
            if let Some(route) = planned.route {
                if !planned.stays_stopped {
                    supplied.set_routes.insert(new.name.clone());
                }
                let key = (route.workspace.clone(), new.name.clone());
                let stored = self.state.routes.get(&key).map(|route| &**route);
                let (catalog, next) = (&self.ports.catalog, Some(route.provider));
                (trial.moves).remove_from_old_provider(self.state, catalog, stored, next);
                trial.draft.edit_route(&new.name, Some(route.clone()));
                trial.routes.push(set_route_command(route));
            } else {
                unchanged.insert(new.name.clone());
            }
            supplied.routes.insert(new.name.clone());
            trial.remarks = trial.draft.decide(before, &supplied);
        }

        // A route that works again for an unchanged value may be all that a file changes.
        let restored = &(&before.withheld_routes() - &trial.draft.withheld_routes()) & &unchanged;
        for route in trial.draft.routes() {
            if restored.contains(&route.name) && supplied.values.is_empty() {
                trial.restored_routes.push(route.name.clone());
                trial.routes.push(set_route_command(route.clone()));
            }
        }
        trial
    }

    /// Finds the credentials that get a new value or a new source, and the settings that the request
    /// gives. `keys` are all credentials after the change.
    fn supplied(&self, keys: &[CredentialKey], steps: &Steps) -> Supplied {
        let mut supplied = Supplied {
            has_unfolded_url: !self.unfolded_urls().is_empty(),
            is_declaration: self.is_declaration(),
            has_profile: self.change.has_profile,
            ..Supplied::default()
        };
        for (name, value) in &self.change.config {
            if !value.trim().is_empty() {
                supplied.settings.insert(name.clone());
            }
        }

        for key in keys {
            let value = self.change.credentials.get(key.as_str());
            let has_source = steps.refreshes.iter().any(|new| new.id.key == *key);
            let is_under_other_name =
                self.profile.zip(self.stored).is_some_and(|(profile, old)| {
                    let mut given = self.change.credentials.iter();
                    given.any(|(name, value)| {
                        !value.is_kept()
                            && replaced_by(profile, old, self.change, name)
                                .contains(&key.to_string())
                    })
                });
            if has_source || is_under_other_name || value.is_some_and(|value| !value.is_kept()) {
                supplied.given.insert(key.clone());
            }
            if self.change.routes.iter().any(|route| route.names(key))
                || self.change.delete_config.contains(&server_setting(key))
            {
                supplied.named.insert(key.clone());
            }
        }

        for step in steps.command.steps() {
            match step {
                Command::UpdateProvider(update) => {
                    let set = update.credentials.iter().filter(|(_, new)| new.is_some());
                    supplied.values.extend(set.map(|(key, _)| key.clone()));
                }
                Command::ReplaceGrant(replace) => {
                    let key = replace.configure.credential.key.clone();
                    supplied.values.insert(key);
                }
                // An amendment is a new source unless it only changes the timing.
                Command::AmendRefresh(amend) => {
                    let is_same = self
                        .stored_refresh(&amend.credential)
                        .is_some_and(|(_, old)| {
                            old.config.with_timing_of(&amend.config) == amend.config
                        });
                    if !is_same || !amend.material.is_empty() {
                        supplied.values.insert(amend.credential.key.clone());
                    }
                }
                _ => {}
            }
        }

        // A source that an earlier change has set, and that has not delivered its first value,
        // still counts as new. Edits that wait in the credential show this: either they wait for
        // its first value, or this request repeats the change whose test they wait for.
        for new in &steps.refreshes {
            let stored = self.state.credentials.get(&new.id);
            let awaits_first_value = stored.is_some_and(|c| c.untested_edits().is_some());
            let repeats_waiting_change =
                steps.repeats.is_some() && stored.is_some_and(|c| c.waiting().is_some());
            if awaits_first_value || repeats_waiting_change {
                supplied.values.insert(new.id.key.clone());
            }
        }
        supplied
    }

    /// Whether the change can affect a server. Most changes only replace a value. They skip this
    /// stage, so that they get no `based_on`, which would make concurrent changes refuse each
    /// other.
    fn concerns_servers(
        &self,
        provider: &Provider,
        keys: &[CredentialKey],
        supplied: &Supplied,
        steps: &Steps,
    ) -> bool {
        let Some(stored) = self.stored else {
            return provider.is_plain() && self.change.mode != Mode::BeginLogin;
        };
        if !provider.is_plain() || self.change.mode == Mode::BeginLogin {
            return !self.is_login() && stored.config != provider.config;
        }

        // Whether a server could be inferred from this setting. Without a profile, any one could
        // matter.
        let is_evidence = |name: &String| {
            name == ALLOW_VENDOR_HOSTS
                || name.starts_with(SERVER_PREFIX)
                || self.profile.is_none_or(|profile| {
                    profile.is_base_url(name) || profile.config.iter().any(|k| k.is_called(name))
                })
        };
        let has_settings = steps.command.edits.iter().any(|edit| {
            matches!(edit, Command::UpdateProvider(update) if update.config.keys().any(is_evidence))
        });
        let has_source = |key: &CredentialKey| steps.refreshes.iter().any(|new| new.id.key == *key);
        let ends_source = |edit: &Command| matches!(edit, Command::DeleteRefresh(_));
        let lacks_server = |key: &CredentialKey| stored.servers.get(key).is_none();

        // A new value also belongs to an address that the request only repeats.
        let may_name_address = supplied.has_profile || supplied.settings.iter().any(is_evidence);

        has_settings
            || stored.credentials != keys
            || !self.change.routes.is_empty()
            || (!supplied.is_declaration && keys.iter().any(|key| supplied.has_server(key)))
            || (!supplied.values.is_empty() && may_name_address)
            || steps.command.edits.iter().any(ends_source)
            || (supplied.values.iter()).any(|key| has_source(key) || lacks_server(key))
    }

    /// Lets the edits wait for the first value of a new source, if they would give the current
    /// value a further destination. For example, a change gives a credential a new key command and
    /// a route to a model gateway, which must not receive the old key.
    ///
    /// The edits can wait for only one credential. Returns the others that move in this way.
    fn wait_for_new_sources(
        &self,
        pairs: &[PairChange],
        supplied: &Supplied,
        steps: &mut Steps,
    ) -> Result<Vec<CredentialId>, Error> {
        let gains = |key: &CredentialKey| {
            let mut pairs = pairs.iter();
            pairs.any(|pair| pair.key == *key && !pair.added.is_empty())
        };
        let moved = steps.refreshes.iter().filter(|new| {
            supplied.values.contains(&new.id.key) && gains(&new.id.key) && self.replaces_value(new)
        });
        let mut moved = Vec::from_iter(moved.map(|new| new.id.clone()));

        let command = &mut steps.command;
        for id in &moved {
            if !command.awaits.contains(id) {
                command.awaits.push(id.clone());
            }
        }

        // With `moved`, the edits wait for the credential's next mint even if that tests nothing.
        if !moved.is_empty() {
            command.moved = Some(moved.remove(0));
        }
        Ok(moved)
    }

    /// Whether a mint of `new` is due, and replaces a value that is served until then. An operator
    /// who gives an expiry confirms the current value.
    fn replaces_value(&self, new: &PlannedRefresh) -> bool {
        let stored = self.state.credentials.get(&new.id);
        stored.is_some_and(|credential| credential.value.is_some())
            && !(new.plan.config.strategy.is_pushed() || new.lacks_login())
            && new.plan.expires_at.is_none()
            && !self.is_login()
    }

    /// Adds the commands that store the servers of `draft`, except for the `waiting` credentials.
    /// Does nothing if the change has no other command.
    fn store_servers(
        &self,
        draft: &Draft<'_>,
        login: &PlannedLogin,
        waiting: &[CredentialId],
        steps: &mut Steps,
    ) {
        let command = &mut steps.command;
        if command.steps().next().is_none() {
            return;
        }
        let old = self.stored.map(|stored| stored.servers.clone());
        let old = old.unwrap_or_default();
        let mut servers = draft.changed_servers(&old);
        servers.retain(|key, _| waiting.iter().all(|id| id.key != *key));

        // The mint of a hosted login stores the settings that it finds, so the server cannot be
        // decided yet. Without a stored one, readers infer it.
        if self.change.is_hosted && !login.lookups.wanted.is_empty() {
            for new in &steps.refreshes {
                servers.insert(new.id.key.clone(), None);
            }
        }

        if let Some(stored) = self.stored {
            command.based_on.push((stored.id, stored.touched));

            // A refresh creates its credential immediately, even if the edits wait, so the server
            // of that credential is stored with the refresh.
            let is_created = |key: &CredentialKey| {
                !stored.credentials.contains(key)
                    && steps.refreshes.iter().any(|new| new.id.key == *key)
            };
            let created = servers.extract_if(.., |key, _| is_created(key)).collect();
            command.refreshes.extend(draft.command(created));
        }

        // The remaining servers are an edit. Leave it out if it would be the only one, and would
        // merely write down what readers infer for older credentials anyway. A change of a refresh
        // alone would otherwise start to wait for its mint.
        let replaces_stored_server = servers.keys().any(|key| old.get(key).is_some());
        let has_other_edits = command.deferrable().next().is_some();
        if has_other_edits || replaces_stored_server || draft.differs_from(&old) {
            command.edits.extend(draft.command(servers));
        }
    }
}

/// Moves a credential at its own next mint, while the edits wait for another one. It leaves its old
/// hosts immediately, because its new value could otherwise reach them.
fn move_at_own_mint(id: CredentialId, before: &Draft<'_>, after: &Draft<'_>, steps: &mut Steps) {
    let key = id.key.clone();
    let store = |server| after.command([(key.clone(), server)].into());
    let later = ApplyPlan {
        edits: Vec::from_iter(store(after.provider().servers.get(&key).cloned())),
        moved: Some(id),
        ..ApplyPlan::default()
    };

    let refreshes = &mut steps.command.refreshes;
    refreshes.extend(store(Some(after.server_shared_with(before, &key))));
    refreshes.push(Command::ApplyPlan(Box::new(later)));
    steps.changes.warnings.push(format!(
        "{key} leaves its old hosts immediately, and reaches the new ones only after its new source \
         has supplied a value"
    ));
}

impl Trial<'_> {
    /// Refuses a request that leaves the server of a key open, and removes outdated settings.
    fn follow_remarks(&mut self, supplied: &Supplied) -> Result<(), Error> {
        // New settings that no credential follows are a mistake.
        let has_follower = !supplied.given.is_empty()
            || !supplied.named.is_empty()
            || (self.draft.refreshes().values()).any(|refresh| !refresh.is_key_command());

        for (key, remark) in &self.remarks {
            let setting = server_setting(key);
            let warning = match remark {
                Remark::Unclear(host) => {
                    let problem = format!(
                        "has {0}, but the old value of {key} belongs to another server. Name the \
                         server of the new value with --config {setting}=URL, or by its route in a \
                         file. If {0} is outdated, remove it",
                        origin_of(host)
                    );
                    return Err(error::invalid_field("config", &problem));
                }
                Remark::LeftBehind(host) if !has_follower => {
                    let problem = format!(
                        "would give the stored {key} to {0}. If that is another server, give its \
                         key in the same change. If {key} is valid there, add the setting {setting}={0}",
                        origin_of(host)
                    );
                    return Err(error::invalid_field("config", &problem));
                }
                Remark::LeftBehind(host) => format!(
                    "{key} stays with its server; if it is valid at {0}, give the setting {setting}={0}",
                    origin_of(host)
                ),
                Remark::OutdatedSetting if supplied.has_server(key) => format!(
                    "{key} goes to its routes, although the setting {setting} names another \
                     server; correct or remove that setting"
                ),
                Remark::OutdatedSetting => {
                    let removal = [(setting.clone(), None)].into();
                    (self.moves.edits).push(settings_command(self.draft.provider(), removal));
                    self.draft.remove_setting(&setting);
                    format!(
                        "the setting {setting} named the server of the old value, and is removed"
                    )
                }
            };
            self.moves.warnings.push(warning);
        }
        Ok(())
    }
}

/// Gives the draft those routes that the command moves to another credential of their server.
fn follow_successors(draft: &mut Draft<'_>, steps: &Steps) {
    for edit in &steps.command.edits {
        if let Command::SetRoute(set) = edit
            && let Some(old) = draft.routes().iter().find(|old| old.name == set.name)
        {
            let new = Route {
                credential: set.credential.clone(),
                is_doubtful: set.is_doubtful,
                ..old.clone()
            };
            draft.edit_route(&set.name, Some(new));
        }
    }
}

/// The provider's credentials once the command is applied, in order.
fn keys_after(provider: &Provider, steps: &Steps) -> Vec<CredentialKey> {
    let mut keys = BTreeSet::from_iter(provider.credentials.iter().cloned());
    for edit in &steps.command.edits {
        match edit {
            Command::CreateProvider(create) => keys.extend(create.credentials.keys().cloned()),
            Command::UpdateProvider(update) => {
                for (key, value) in &update.credentials {
                    if value.is_some() {
                        keys.insert(key.clone());
                    } else {
                        keys.remove(key);
                    }
                }
            }
            _ => {}
        }
    }
    keys.extend(steps.refreshes.iter().map(|new| new.id.key.clone()));
    keys.into_iter().collect()
}

/// Adds the commands and the reports of the routes and keys that move to `steps`.
fn add_moves(mut moves: Moves, routes: Vec<Command>, restored_routes: &[Name], steps: &mut Steps) {
    // The `SetServers` commands in `moves` are for providers that lose a route to this one. If
    // the edits wait for a mint, those commands may be out of date by then, so they are
    // dropped. Such a provider keeps its stored servers until a later change decides them
    // again.
    if !steps.command.awaits.is_empty() {
        moves
            .edits
            .retain(|edit| !matches!(edit, Command::SetServers(_)));
    }
    steps.command.edits.extend(moves.edits);
    steps.command.routes.extend(routes);
    steps.command.based_on = moves.based_on;
    for name in restored_routes {
        steps.changes.add("stopped_route", name.as_str(), "");
    }
    for route in &moves.stopped_routes {
        steps.changes.forget_stopped_route(&route.name);
    }
    steps.changes.warnings.extend(moves.warnings);
    steps.changes.stopped_routes.extend(moves.stopped_routes);
    steps.changes.destinations = moves.destinations;
}
