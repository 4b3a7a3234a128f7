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

use evermint_core::command::{Command, Refusal};
use evermint_core::destinations::{
    ALLOW_VENDOR_HOSTS, Draft, PairChange, SERVER_PREFIX, Supplied, server_setting,
};
use evermint_core::id::{CredentialKey, Name};
use evermint_core::provider::{Provider, Route};
use evermint_core::version::Feature;

use super::Planner;
use super::normalize::{LoginStep, Omitted};
use super::refresh::PlannedRefresh;
use super::stages::{PlannedLogin, Steps};
use crate::error::{self, Error};
use crate::operations::destinations::{Moves, settings_command};
use crate::operations::route_plan::set_route_command;

/// The results of this stage, besides the commands that it adds.
#[derive(Default)]
pub(super) struct PlannedServers {
    /// Whether a stored credential gains a destination.
    pub(super) adds_destination: bool,
    pub(super) refused_routes: Vec<(Name, Error)>,
}

impl Planner<'_> {
    /// Completes `steps`, which store everything else about `provider`.
    pub(super) fn plan_servers(
        &self,
        provider: &Provider,
        login: &PlannedLogin,
        steps: &mut Steps,
    ) -> Result<PlannedServers, Error> {
        let keys = keys_after(provider, steps);
        let supplied = self.supplied(&keys, steps);
        if !self.concerns_servers(provider, &keys, &supplied, steps) {
            return Ok(PlannedServers::default());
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
        let mut refreshes = before.refreshes().clone();
        for edit in &steps.command.edits {
            if let Command::DeleteRefresh(delete) = edit {
                refreshes.remove(&delete.credential.key);
            }
        }
        refreshes.extend(configs.iter().map(|(key, config)| (key.clone(), config)));

        // Replay the change: first the settings and credentials, then the routes.
        let mut draft = before.clone();
        let mut moves = Moves::default();
        draft.change_provider(&provider.config, keys, refreshes, &supplied);
        self.follow_successors(&mut draft, steps, &mut moves);
        let refused_routes = self.plan_routes(&mut draft, steps, &mut moves);

        // A new value that goes to a new server has left the old one, even if a route that is not
        // part of this change still leads there. For example, a change brings a new key and a route
        // to gateway B, while an older route leads to gateway A. Without the limit, A would get B's
        // key.
        let declared = BTreeSet::from_iter(self.change.routes.iter().map(|new| new.name.clone()));
        let gains = draft.destinations().changes_since(&before.destinations());
        for pair in gains.iter().filter(|pair| !pair.added.is_empty()) {
            if supplied.values.contains(&pair.key) {
                draft.limit_to_routes(&pair.key, &declared);
            }
        }

        let pairs = moves.describe(&before, &draft);
        self.wait_for_new_source(&pairs, &supplied, steps)?;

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
        steps.command.based_on = moves.based_on;
        steps.changes.warnings.extend(moves.warnings);
        steps.changes.destinations = moves.destinations;
        self.store_servers(&draft, login, steps);

        Ok(PlannedServers {
            adds_destination: pairs.iter().any(|pair| !pair.added.is_empty()),
            refused_routes,
        })
    }

    /// Finds the credentials that get a new value or a new source, and those whose server the
    /// request names.
    fn supplied(&self, keys: &[CredentialKey], steps: &Steps) -> Supplied {
        let mut supplied = Supplied {
            has_routes: !self.change.routes.is_empty(),
            has_unfolded_url: !self.unfolded_urls().is_empty(),
            ..Supplied::default()
        };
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

        // A file of `evermint apply` repeats its settings in every run, so there `server.KEY` says
        // nothing new.
        let is_from_file = self.intent.omitted == Omitted::Removed;
        if !is_from_file {
            let named = keys
                .iter()
                .filter(|key| self.change.config.contains_key(&server_setting(key)));
            supplied.servers.extend(named.cloned());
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

        has_settings
            || stored.credentials != keys
            || !self.change.routes.is_empty()
            || !supplied.servers.is_empty()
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

    /// Plans the routes of the change, one after the other. Returns those that are refused.
    fn plan_routes(
        &self,
        draft: &mut Draft<'_>,
        steps: &mut Steps,
        moves: &mut Moves,
    ) -> Vec<(Name, Error)> {
        let mut refused = Vec::new();
        for new in &self.change.routes {
            let planned = match new.plan(draft, &self.ports.http_networks) {
                Ok(planned) => planned,
                Err(error) => {
                    refused.push((new.name.clone(), error));
                    continue;
                }
            };
            moves.warnings.extend(planned.warnings);
            let Some(route) = planned.route else {
                continue;
            };

            let stored = self
                .state
                .routes
                .get(&(route.workspace.clone(), route.name.clone()));
            let stored = stored.map(|route| &**route);
            moves.remove_from_old_provider(
                self.state,
                &self.ports.catalog,
                stored,
                Some(route.provider),
            );

            let settings = draft.change_route(&new.name, Some(route.clone()), self.state);
            moves
                .edits
                .extend(settings_command(draft.provider(), settings));
            steps.command.routes.push(set_route_command(route));
        }
        refused
    }

    /// Lets the edits wait for the first value of a new source, if they would give the current
    /// value a further destination. For example, a change gives a credential a new key command and
    /// a route to a model gateway, which must not receive the old key.
    fn wait_for_new_source(
        &self,
        pairs: &[PairChange],
        supplied: &Supplied,
        steps: &mut Steps,
    ) -> Result<(), Error> {
        let gains = |key: &CredentialKey| {
            let mut pairs = pairs.iter();
            pairs.any(|pair| pair.key == *key && !pair.added.is_empty())
        };
        let moved = Vec::from_iter(steps.refreshes.iter().filter(|new| {
            supplied.values.contains(&new.id.key) && gains(&new.id.key) && self.replaces_value(new)
        }));

        let id = match moved.as_slice() {
            [] => return Ok(()),
            [only] => only.id.clone(),
            [first, second, ..] => {
                let problem = format!(
                    "gives both {} and {} a new source and a new server, which cannot take effect \
                     at the same moment; give one of them a new name, or change one at a time",
                    first.id.key, second.id.key
                );
                return Err(error::invalid_field("refresh", &problem));
            }
        };

        let command = &mut steps.command;
        if !self.state.has(Feature::StoredServers) {
            // Earlier releases can wait only for a mint that replaces a refresh.
            let stored = self.state.credentials.get(&id);
            if stored.is_some_and(|credential| credential.refresh.is_some()) {
                return Ok(());
            }
            return Err(Refusal::FeatureLevel {
                needs: Feature::StoredServers.level(),
                has: self.state.meta.feature_level,
            }
            .into());
        }
        if !command.awaits.contains(&id) {
            command.awaits.push(id.clone());
        }

        // With `moved`, the edits wait for the credential's next mint even if that tests nothing.
        command.moved = Some(id);
        Ok(())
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

    /// Adds the commands that store the servers of `draft`. Does nothing if the change has no other
    /// command.
    fn store_servers(&self, draft: &Draft<'_>, login: &PlannedLogin, steps: &mut Steps) {
        let command = &mut steps.command;
        if !draft.stores_servers() || command.steps().next().is_none() {
            return;
        }
        let old = self.stored.map(|stored| stored.servers.clone());
        let old = old.unwrap_or_default();
        let mut servers = draft.changed_servers(&old);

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
