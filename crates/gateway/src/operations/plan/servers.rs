//! The last stage of the planner. It adds the servers of the provider's credentials to its command,
//! and the routes that are committed with it, so that no committed state pairs a value with the
//! server of another one.
//!
//! A credential's *server* is the party that its values belong to, such as the vendor or a model
//! gateway. It decides the *destinations*, the hosts that may receive them. A *source* is the
//! refresh or key command that supplies those values. The change is replayed on a `Draft`, a copy
//! of the provider and its routes, which works out the new servers. *Edits* are the commands that
//! do not change a refresh; they can wait for a mint. `docs/internals/destinations.md` explains the
//! design.
//!
//! `Moves` collects the side effects of the replay: further edits, warnings, and `based_on`, the
//! providers that were read. The command is refused if one of those changes before it commits. A
//! *pair* is a credential and one of its destinations; a `PairChange` lists those that one
//! credential gains and loses.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::command::{ApplyPlan, Command, Refusal};
use evermint_core::destinations::{
    ALLOW_VENDOR_HOSTS, Draft, PairChange, ProviderEdit, Remark, SERVER_PREFIX, Supplied, listed,
    server_setting,
};
use evermint_core::id::{CredentialId, CredentialKey, Name};
use evermint_core::provider::{Provider, Route};
use evermint_core::version::Feature;

use super::Planner;
use super::destinations::{Omission, unasked};
use super::normalize::{LoginStep, Omitted};
use super::refresh::PlannedRefresh;
use super::stages::{PlannedLogin, Steps};
use crate::error::Error;
use crate::operations::destinations::{Moves, removal_command, settings_command};
use crate::operations::route_plan::set_route_command;

/// The results of this stage, besides the commands that it adds.
#[derive(Default)]
pub(super) struct PlannedServers {
    /// Whether a stored credential gains a destination.
    pub(super) adds_destination: bool,
    pub(super) refused_routes: Vec<(Name, Error)>,
    /// The stored credentials that get another value or source, or are removed.
    pub(super) replaced_keys: Vec<CredentialKey>,
}

/// A change that was applied to a draft.
struct Replay<'d> {
    draft: Draft<'d>,
    effects: Effects,
}

/// What a replay yields besides its draft.
#[derive(Default)]
struct Effects {
    moves: Moves,
    /// The commands that set routes.
    routes: Vec<Command>,
    /// Stopped routes that are set again without a change.
    restored_routes: Vec<Name>,
    refused_routes: Vec<(Name, Error)>,
}

impl Planner<'_> {
    /// Completes `steps`, which store everything else about `provider`.
    ///
    /// # Errors
    /// That of the `omission`, unless the rest of the change makes it harmless.
    pub(super) fn plan_servers(
        &self,
        provider: &Provider,
        login: &PlannedLogin,
        omission: Option<Omission>,
        steps: &mut Steps,
    ) -> Result<PlannedServers, Error> {
        let keys = keys_after(provider, steps);
        let supplied = self.supplied(&keys, steps);
        let mut planned = PlannedServers::default();
        for key in self.stored.iter().flat_map(|stored| &stored.credentials) {
            if supplied.values.contains(key) || !keys.contains(key) {
                planned.replaced_keys.push(key.clone());
            }
        }
        if !self.concerns_servers(provider, &keys, &supplied, steps) {
            return omission.map_or(Ok(planned), |omission| Err(omission.error));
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

        let Replay { draft, effects } = self.replay(&before, edit.clone(), &supplied, steps);
        let mut moves = effects.moves;
        let pairs = moves.describe(&before, &draft);

        // A route or a new `server.KEY` can take the place of an omitted setting.
        if let Some(omission) = omission {
            let mut restored = provider.clone();
            self.set(&mut restored, omission.settings);
            edit.config = restored.config;
            let restored = self.replay(&before, edit, &supplied, steps).draft;
            let by_omission = draft.destinations().changes_since(&restored.destinations());
            if !unasked(&pairs, &by_omission).is_empty() {
                return Err(omission.error);
            }
        }
        if moves.warnings.is_empty() {
            moves
                .warnings
                .extend(self.unreached_base_url(&draft, &supplied));
        }
        if supplied.is_declaration {
            moves.describe_new_credentials(&before, &draft);
            moves.warn_of_stopped_routes(&before, &draft, &self.declared_routes());
        }

        let waiting = self.wait_for_new_sources(&pairs, &supplied, steps)?;

        add_moves(moves, effects.routes, &effects.restored_routes, steps);
        self.store_servers(&draft, login, &waiting, steps);
        for id in waiting {
            move_at_own_mint(id, &before, &draft, steps);
        }

        Ok(PlannedServers {
            adds_destination: pairs.iter().any(|pair| !pair.added.is_empty()),
            refused_routes: effects.refused_routes,
            ..planned
        })
    }

    /// Applies the change to a copy of `before`: first the settings and the credentials, then the
    /// routes.
    fn replay<'d>(
        &self,
        before: &Draft<'d>,
        edit: ProviderEdit<'d>,
        supplied: &Supplied,
        steps: &Steps,
    ) -> Replay<'d> {
        let mut draft = before.clone();
        let mut effects = Effects::default();
        let remarks = draft.change_provider(edit, supplied, |draft| {
            self.follow_successors(draft, steps, &mut effects.moves);
            self.plan_routes(draft, supplied, &mut effects);
            self.restore_routes(draft, before, supplied, &mut effects);
            self.declared_routes()
        });

        for remark in remarks {
            let edits = &mut effects.moves.edits;
            match &remark {
                Remark::SettingRemoved(key) => {
                    edits.push(removal_command(draft.provider(), server_setting(key)));
                }
                Remark::SettingAdded(key, url) => {
                    let setting = [(server_setting(key), url.clone())].into();
                    edits.extend(settings_command(draft.provider(), setting));
                }
                Remark::SettingIgnored(_) | Remark::AddressIgnored(_) => {}
            }
            effects.moves.warnings.push(warning(&remark));
        }
        Replay { draft, effects }
    }

    /// A warning if the change gives a new value beside a base URL that no key reaches, and has no
    /// route that says where the value belongs. It may be a rotation with an outdated setting, or a
    /// return to that address. The value stays where the earlier routes lead.
    fn unreached_base_url(&self, draft: &Draft<'_>, supplied: &Supplied) -> Option<String> {
        let (profile, stored) = self.profile.zip(self.stored)?;
        let mut settings = self.change.config.iter();
        let (name, url) = settings.find(|(name, _)| profile.is_base_url(name))?;

        let view = draft.destinations();
        let mut keys = draft.provider().credentials.iter();
        let is_reached = keys.any(|key| view.for_key(key).host_of(url).is_some());
        let is_unchanged = stored.config.get(name) == Some(url);
        if is_reached || !is_unchanged || !self.change.routes.is_empty() {
            return None;
        }

        let key = supplied.values.iter().find(|key| {
            let has_own_server = draft.provider().config.contains_key(&server_setting(key));
            stored.credentials.contains(key) && !has_own_server
        })?;
        Some(format!(
            "the new value of {key} stays at {}, because {name} has not changed; if it is for that \
             address, give it again with the setting {}=URL",
            listed(&view.for_key(key).all()),
            server_setting(key)
        ))
    }

    fn declared_routes(&self) -> BTreeSet<Name> {
        let routes = self.change.routes.iter();
        routes.map(|new| new.name.clone()).collect()
    }

    /// Finds the credentials that get a new value or a new source, and the settings that the request
    /// gives. `keys` are all credentials after the change.
    fn supplied(&self, keys: &[CredentialKey], steps: &Steps) -> Supplied {
        let mut supplied = Supplied {
            has_unfolded_url: !self.unfolded_urls().is_empty(),
            is_declaration: self.intent.omitted == Omitted::Removed,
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
            if has_source || value.is_some_and(|value| !value.is_kept()) {
                supplied.given.insert(key.clone());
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
                    let stored = self.state.credentials.get(&amend.credential);
                    let old = stored.and_then(|credential| credential.refresh.as_ref());
                    let is_same = old.is_some_and(|old| {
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
        if !provider.is_plain() || self.intent.login == Some(LoginStep::Begin) {
            return false;
        }
        let Some(stored) = self.stored else {
            return true;
        };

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
        let lacks_server = |key: &CredentialKey| {
            self.state.has(Feature::StoredServers) && stored.servers.get(key).is_none()
        };

        // A new value also belongs to an address that the request only repeats.
        let may_name_address = supplied.has_profile || supplied.settings.iter().any(is_evidence);

        has_settings
            || stored.credentials != keys
            || !self.change.routes.is_empty()
            || keys.iter().any(|key| supplied.restates_server(key))
            || (!supplied.values.is_empty() && may_name_address)
            || steps.command.edits.iter().any(ends_source)
            || (supplied.values.iter()).any(|key| has_source(key) || lacks_server(key))
    }

    /// Gives the draft those routes that the command moves to another credential.
    fn follow_successors(&self, draft: &mut Draft<'_>, steps: &Steps, moves: &mut Moves) {
        for edit in &steps.command.edits {
            let Command::SetRoute(set) = edit else {
                continue;
            };
            let Some(old) = draft.routes().iter().find(|old| old.name == set.name) else {
                continue;
            };

            let new = Route {
                credential: set.credential.clone(),
                is_doubtful: set.is_doubtful,
                ..old.clone()
            };
            if new.token(draft.provider()) != old.token(draft.provider()) {
                let settings = draft.change_route(&set.name, Some(new), self.state);
                moves
                    .edits
                    .extend(settings_command(draft.provider(), settings));
            }
        }
    }

    /// Plans the routes of the change, one after the other.
    fn plan_routes(&self, draft: &mut Draft<'_>, supplied: &Supplied, effects: &mut Effects) {
        for new in &self.change.routes {
            let planned = match new.plan(draft, supplied, &self.ports.http_networks) {
                Ok(planned) => planned,
                Err(error) => {
                    effects.refused_routes.push((new.name.clone(), error));
                    continue;
                }
            };
            effects.moves.warnings.extend(planned.warnings);
            let Some(route) = planned.route else {
                continue;
            };
            if planned.stays_stopped {
                draft.edit_route(route.clone());
                effects.routes.push(set_route_command(route));
                continue;
            }

            let stored = self
                .state
                .routes
                .get(&(route.workspace.clone(), route.name.clone()));
            let stored = stored.map(|route| &**route);
            effects.moves.remove_from_old_provider(
                self.state,
                &self.ports.catalog,
                stored,
                Some(route.provider),
            );

            self.set_route(draft, route, effects);
        }
    }

    fn restore_routes(
        &self,
        draft: &mut Draft<'_>,
        before: &Draft<'_>,
        supplied: &Supplied,
        effects: &mut Effects,
    ) {
        let mut declared = self.declared_routes();
        for (name, _) in &effects.refused_routes {
            declared.remove(name);
        }
        for route in draft.restored_routes(before, supplied, &declared) {
            effects.restored_routes.push(route.name.clone());
            self.set_route(draft, route, effects);
        }
    }

    fn set_route(&self, draft: &mut Draft<'_>, route: Route, effects: &mut Effects) {
        let settings = draft.change_route(&route.name, Some(route.clone()), self.state);
        let edit = settings_command(draft.provider(), settings);
        effects.moves.edits.extend(edit);
        effects.routes.push(set_route_command(route));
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

        if !self.state.has(Feature::StoredServers) {
            // Earlier releases can wait only for a mint that replaces a refresh.
            let has_refresh = |id: &CredentialId| {
                let stored = self.state.credentials.get(id);
                stored.is_some_and(|credential| credential.refresh.is_some())
            };
            if moved.iter().all(has_refresh) {
                return Ok(Vec::new());
            }
            return Err(Refusal::FeatureLevel {
                needs: Feature::StoredServers.level(),
                has: self.state.meta.feature_level,
            }
            .into());
        }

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
            && self.intent.login.is_none()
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
        if !draft.stores_servers() || command.steps().next().is_none() {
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

fn warning(remark: &Remark) -> String {
    match remark {
        Remark::SettingRemoved(key) => format!(
            "the setting {} named the server of the old value, and is removed",
            server_setting(key)
        ),
        Remark::SettingAdded(key, url) => format!(
            "the new value of {key} does not go to the provider's base URL, so the provider gets \
             the setting {}={url}; remove that if the value is valid at both",
            server_setting(key)
        ),
        Remark::SettingIgnored(key) => format!(
            "the new value of {key} goes to its routes, although the setting {} names another \
             server; correct or remove that setting",
            server_setting(key)
        ),
        Remark::AddressIgnored(key) => format!(
            "the new value of {key} stays at its own server, because the provider's address is \
             that of another credential; to move it, give it again with the setting {}=URL",
            server_setting(key)
        ),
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
