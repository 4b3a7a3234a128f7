//! Applies the commands that set and delete inference routes. A route names the provider and the
//! model to which a sandbox's agent sends requests for `inference.local`.

use std::sync::Arc;

use super::provider::check_count;
use super::{Tx, changed};
use crate::command::{DeleteRoute, Done, Kind, Outcome, Refusal, SetRoute};
use crate::provider::{Provider, Route, limit};
use crate::record::Key;
use crate::state::WorkspaceMeta;
use crate::version::Feature;

impl Tx<'_> {
    /// Creates or replaces a route. A replaced route stays in its *set*, the group of files from
    /// which `evermint apply` created it.
    pub(super) fn set_route(&mut self, command: &SetRoute) -> Outcome {
        let (workspace, name) = (&command.workspace, &command.name);
        let target = self.provider(command.provider)?;
        if target.workspace != *workspace {
            return Err(Refusal::OtherWorkspace);
        }
        if target.takes_user_keys() && command.upstream.url.is_some() {
            let rule = "its users' API keys go only to its own server, so a route cannot have a URL; \
                        leave the URL out, or create another connector with --config base_url=URL";
            return Err(super::connector::refusal(&target, rule));
        }
        let credential = command.credential.as_ref();
        if credential.is_some_and(|key| !target.credentials.contains(key)) {
            return Err(Refusal::NotFound(Kind::Credential));
        }
        check_count("bytes in the model", command.model.len(), limit::MODEL)?;

        let key = (workspace.clone(), name.clone());
        let old = self.state.routes.get(&key);
        let version = old.map_or(1, |r| r.version + 1);

        // *Pinned* means that `pin_route_credentials` chose the credential, and not the operator.
        // That stays true while the route keeps the credential.
        let is_pinned = old.is_some_and(|old| {
            old.is_pinned
                && old.provider == command.provider
                && old.credential == command.credential
        });
        let route = Route {
            workspace: workspace.clone(),
            name: name.clone(),
            provider: command.provider,
            credential: credential.cloned(),
            is_pinned,
            is_doubtful: command.is_doubtful,
            model: command.model.clone(),
            timeout_secs: command.timeout_secs,
            limit_models: command.limit_models,
            upstream: command.upstream.clone(),
            version,
            set: old.map(|r| r.set.clone()).unwrap_or_default(),
            touched: self.stamp.position,
        };

        self.put_route(route);
        self.audit_change("set-route", format_args!("{workspace}/{name}"));
        Ok(Done::Version(version))
    }

    /// A route that names no credential uses its provider's first one. If storing the provider as
    /// `new` would make another one the first, this writes the old one into those routes, so that
    /// they keep it.
    pub(super) fn pin_route_credentials(&mut self, new: &Provider) {
        let Some(old) = self.state.providers.get(&new.id) else {
            return;
        };
        let used = old.credentials.first().cloned();

        // If the only credential is exchanged for another, the routes are meant to use that one.
        let is_exchange = old.credentials.len() == 1 && new.credentials.len() == 1;
        let would_move = used.is_some() && used.as_ref() != new.credentials.first();
        if !would_move || is_exchange || !self.state.has(Feature::PinnedRoutes) {
            return;
        }

        let unpinned = self
            .state
            .routes_of(new)
            .filter(|route| route.credential.is_none());
        for mut route in Vec::from_iter(unpinned.cloned()) {
            route.credential.clone_from(&used);
            route.is_pinned = self.state.has(Feature::CredentialServers);
            route.touched = self.stamp.position;

            self.put_route(route);
        }
    }

    fn put_route(&mut self, route: Route) {
        let key = (route.workspace.clone(), route.name.clone());
        self.state.routes.insert(key.clone(), Arc::new(route));
        self.touched.insert(Key::Route(key.0, key.1));
    }

    pub(super) fn delete_route(&mut self, command: &DeleteRoute) -> Outcome {
        let DeleteRoute { workspace, name } = command;
        let key = (workspace.clone(), name.clone());
        if self.state.routes.remove(&key).is_none() {
            return changed(false);
        }

        self.touched.insert(Key::Route(key.0, key.1));

        // A bundle is versioned by the newest log position among its inputs. The deleted route is
        // no longer one of them, so the workspace records this position.
        self.touched.insert(Key::Workspace(workspace.clone()));
        let marks = WorkspaceMeta {
            route_deleted: self.stamp.position,
        };
        self.state
            .workspaces
            .insert(workspace.clone(), Arc::new(marks));
        self.audit_change("delete-route", format_args!("{workspace}/{name}"));
        changed(true)
    }
}
