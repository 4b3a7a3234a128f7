//! Lists the stored objects of the kinds that `evermint apply` can declare in files.

use std::collections::BTreeMap;

use evermint_core::client::OAuthClient;
use evermint_core::id::Workspace;
use evermint_core::profile::{CustomProfile, Scope};
use evermint_core::provider::{Provider, Route, Sandbox};
use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_core::webhook::Webhook;

use crate::limits::quotas;
use crate::operations::Operations;

/// A reference to a stored object of any such kind.
#[derive(Clone, Copy)]
pub(crate) enum Stored<'s> {
    Profile(&'s CustomProfile),
    Provider(&'s Provider),
    Route(&'s Route),
    Sandbox(&'s Sandbox),
    Client(&'s OAuthClient),
    Webhook(&'s Webhook),
}

impl<'s> Stored<'s> {
    /// The first `count` objects whose [place](Self::place) follows `after`: those of a workspace with
    /// the profiles of the platform, or with `None` those of all workspaces.
    pub(crate) fn following(
        state: &'s State,
        workspace: Option<&Workspace>,
        after: Option<(&str, &str, &str)>,
        count: usize,
    ) -> Vec<Self> {
        // A platform profile has an empty workspace.
        let is_wanted = |place: (&str, &str, &str)| {
            workspace.is_none_or(|w| ["", w.as_str()].contains(&place.0)) && Some(place) > after
        };

        // These two can be many, and their indexes have the order of their places.
        let providers = state
            .provider_names
            .iter()
            .filter(|((w, name), _)| is_wanted((w.as_str(), "provider", name.as_str())))
            .filter_map(|(_, id)| state.providers.get(id))
            .filter(|provider| provider.is_plain());
        let sandboxes = state
            .sandbox_names
            .iter()
            .filter(|((w, name), _)| is_wanted((w.as_str(), "sandbox", name.as_str())))
            .filter_map(|(_, id)| state.sandboxes.get(id))
            // Sandboxes that expire or belong to a user are created at run time, not from files.
            .filter(|sandbox| sandbox.expires_at.is_none() && sandbox.user.is_none());

        let mut all: Vec<_> = (state.profiles.values().map(|p| Self::Profile(p)))
            .chain(providers.take(count).map(|p| Self::Provider(p)))
            .chain(state.connectors().map(|c| Self::Provider(c)))
            .chain(state.routes.values().map(|r| Self::Route(r)))
            .chain(sandboxes.take(count).map(|s| Self::Sandbox(s)))
            .chain(state.clients.values().map(|c| Self::Client(c)))
            .chain(state.webhooks.all.values().map(|w| Self::Webhook(w)))
            .filter(|stored| is_wanted(stored.place()))
            .collect();
        all.sort_unstable_by_key(|stored| stored.place());
        all.truncate(count);
        all
    }

    pub(crate) fn key(self) -> Key {
        match self {
            Self::Profile(p) => Key::Profile(p.scope.clone(), p.profile.id.clone()),
            Self::Provider(provider) => Key::Provider(provider.id),
            Self::Route(r) => Key::Route(r.workspace.clone(), r.name.clone()),
            Self::Sandbox(sandbox) => Key::Sandbox(sandbox.id),
            Self::Client(client) => Key::Client(client.id),
            Self::Webhook(webhook) => Key::Webhook(webhook.id),
        }
    }

    /// Its workspace, kind and name, by which objects are ordered.
    pub(crate) fn place(self) -> (&'s str, &'static str, &'s str) {
        match self {
            Self::Profile(p) => match &p.scope {
                Scope::Platform => ("", "platform-profile", p.profile.id.as_str()),
                Scope::Workspace(workspace) => {
                    (workspace.as_str(), "profile", p.profile.id.as_str())
                }
            },
            Self::Webhook(w) => (w.workspace.as_str(), "webhook", w.name.as_str()),
            Self::Provider(p) if p.is_connector() => {
                (p.workspace.as_str(), "connector", p.name.as_str())
            }
            Self::Provider(p) => (p.workspace.as_str(), "provider", p.name.as_str()),
            Self::Route(r) => (r.workspace.as_str(), "route", r.name.as_str()),
            Self::Sandbox(s) => (s.workspace.as_str(), "sandbox", s.name.as_str()),
            Self::Client(c) => (c.workspace.as_str(), "client", c.name.as_str()),
        }
    }

    /// The set of files for which `evermint apply` created it; empty if it did not.
    pub(crate) fn set(self) -> &'s str {
        match self {
            Self::Profile(profile) => &profile.set,
            Self::Provider(provider) => &provider.set,
            Self::Route(route) => &route.set,
            Self::Sandbox(sandbox) => &sandbox.set,
            Self::Client(client) => &client.set,
            Self::Webhook(webhook) => &webhook.set,
        }
    }
}

impl Operations {
    /// How many more objects of each kind a workspace may hold.
    pub(crate) fn room(&self, workspace: &Workspace) -> BTreeMap<String, u32> {
        let free = quotas::free(&self.quotas, &self.state(), workspace);
        free.map(|(kind, count)| (kind.to_owned(), count.try_into().unwrap_or(u32::MAX)))
            .into()
    }
}
