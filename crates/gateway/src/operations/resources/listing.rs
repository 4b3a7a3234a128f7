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
    /// The objects of a workspace with the profiles of the platform, or with `None` all objects.
    pub(crate) fn all(
        state: &'s State,
        workspace: Option<&'s Workspace>,
    ) -> impl Iterator<Item = Self> {
        // Sandboxes that expire or belong to a user are created at run time, not from files.
        let permanent = state.permanent_sandboxes();
        let providers = state.named_providers();
        let clients = state.clients.values();
        let all = (state.profiles.values().map(|p| Self::Profile(p)))
            .chain(providers.map(|p| Self::Provider(p)))
            .chain(state.routes.values().map(|r| Self::Route(r)))
            .chain(permanent.map(|s| Self::Sandbox(s)))
            .chain(clients.map(|c| Self::Client(c)))
            .chain(state.webhooks.all.values().map(|w| Self::Webhook(w)));

        // A platform profile has an empty workspace.
        all.filter(move |stored| {
            workspace.is_none_or(|w| ["", w.as_str()].contains(&stored.place().0))
        })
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
