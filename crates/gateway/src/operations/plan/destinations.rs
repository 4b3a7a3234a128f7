//! Finds the [destinations](evermint_core::destinations) that changed settings add, and protects
//! the credentials that routes use.
//!
//! A *destination* is a host and path to which agents may send a credential. Removing a setting can
//! add one: without its base URL, a model gateway's key could go to the vendor, from which it was
//! *withheld* before. A request has to ask for that explicitly. A `Draft` is a copy of the provider
//! and its routes, on which changes are tried out.

use std::collections::BTreeMap;

use evermint_core::command::Command;
use evermint_core::destinations::{
    ALLOW_VENDOR_HOSTS, Draft, PairChange, ProviderDestinations, ProviderEdit, Supplied, listed,
};
use evermint_core::id::CredentialKey;
use evermint_core::profile::binding::Binding;
use evermint_core::provider::{Provider, Route};
use evermint_core::suggest;
use evermint_core::upstream::RouteUpstream;
use evermint_proto::reason::Reason;

use super::Planner;
use super::diff::stopped_route;
use super::stages::Steps;
use crate::error::{self, Error};
use crate::operations::route_plan::set_route_command;
use crate::validate::entry;

/// What the stored credentials gain with other settings.
#[derive(Default)]
pub(super) struct Added {
    pub(super) destinations: Vec<Binding>,
    /// Whether there is a new base URL, to which a route without a URL can send them.
    pub(super) has_base_url: bool,
    pub(super) omission: Option<Omission>,
}

/// Omitted or empty settings without which a credential would go to another server. The change is
/// refused, unless its routes or values keep that from happening.
pub(super) struct Omission {
    /// The settings with their stored values.
    pub(super) settings: BTreeMap<String, String>,
    pub(super) error: Error,
}

impl Planner<'_> {
    /// The destinations that the stored credentials gain with the settings of `new`.
    pub(super) fn added_by_settings(&self, new: &Provider) -> Result<Added, Error> {
        let allows_vendor = self.change.config.get(ALLOW_VENDOR_HOSTS);
        if allows_vendor.is_some_and(|value| value.parse::<bool>().is_err()) {
            return Err(error::invalid_field(
                &entry("config", ALLOW_VENDOR_HOSTS),
                "must be true or false",
            ));
        }
        let Some(stored) = self.stored.filter(|stored| stored.config != new.config) else {
            return Ok(Added::default());
        };
        if new.credentials.is_empty() {
            return Ok(Added::default());
        }

        let draft = Draft::in_state(self.state, &self.ports.catalog, stored);
        let with_settings_of = |provider: &Provider| {
            let mut changed = draft.clone();
            let edit = ProviderEdit {
                config: provider.config.clone(),
                credentials: stored.credentials.clone(),
                refreshes: draft.refreshes().clone(),
            };
            changed.change_settings(edit, &Supplied::default());
            changed
        };
        let changed = with_settings_of(new);
        let before = draft.destinations();
        let after = changed.destinations();
        let pairs = after.changes_since(&before);
        let mut added = Added {
            destinations: distinct(pairs.iter().flat_map(|pair| &pair.added)),
            has_base_url: after.has_new_base_url(&before),
            omission: None,
        };
        if added.destinations.is_empty() {
            return Ok(added);
        }

        // To find the destinations that nobody asked for, compare with a provider that keeps the
        // omitted settings.
        let dropped = self.dropped_settings(stored, new).into_iter();
        let settings =
            BTreeMap::from_iter(dropped.map(|name| (name.clone(), stored.config[name].clone())));
        let mut restored = new.clone();
        self.set(&mut restored, settings.clone());
        let by_omission = after.changes_since(&with_settings_of(&restored).destinations());
        let unasked = unasked(&pairs, &by_omission);
        if !unasked.is_empty() {
            // Suggest allowing the vendor only if the omission would release a withheld key to it.
            let mut keys = stored.credentials.iter();
            let is_released = keys.any(|key| before.withholds(key) && !after.withholds(key));
            let remedy = if !is_released || !after.can_suggest_vendor() {
                "give the value, or remove the setting with --remove-config".to_owned()
            } else {
                format!(
                    "give the value, or allow the vendor with the setting {ALLOW_VENDOR_HOSTS}=true"
                )
            };
            let problem = format!(
                "omits or empties {}, so the credentials could be sent to {}; {remedy}",
                Vec::from_iter(settings.keys().cloned()).join(", "),
                listed(&unasked)
            );
            let error = error::invalid_field("config", &problem);
            added.omission = Some(Omission { settings, error });
        }
        Ok(added)
    }

    /// The settings that lose their value, although the request does not name them for removal.
    fn dropped_settings<'p>(&self, stored: &'p Provider, new: &Provider) -> Vec<&'p String> {
        let valued = new
            .config
            .iter()
            .filter(|(_, value)| !value.trim().is_empty());
        let given = self
            .change
            .config
            .iter()
            .filter(|(_, value)| !value.trim().is_empty());
        let named = Vec::from_iter(
            valued
                .chain(given)
                .map(|(name, _)| name)
                .chain(&self.change.delete_config),
        );

        let is_named = |name: &String| named.iter().any(|other| self.is_same_setting(name, other));
        stored
            .config
            .keys()
            .filter(|name| !is_named(name))
            .collect()
    }

    /// Checks that the routes can do without the `removed` credentials, and warns about those that
    /// are affected. Returns the commands that move routes to one of the `remaining` credentials.
    ///
    /// If the request deletes by name what a route needs. A declaration from `evermint apply` only
    /// gets a warning, because its files may change the route too.
    pub(super) fn move_routes(
        &self,
        provider: &Provider,
        removed: &[CredentialKey],
        remaining: &[CredentialKey],
        steps: &mut Steps,
    ) -> Result<Vec<Command>, Error> {
        // If the plan may have to wait for a mint, no successor is chosen for a route. The delayed
        // command would undo the changes that the route gets meanwhile.
        let may_wait =
            !steps.refreshes.is_empty() || self.credentials().any(|c| c.waiting().is_some());

        let mut commands = Vec::new();
        for key in removed {
            let routes = self.state.routes_of(provider);
            for route in routes
                .filter(|route| route.token(provider) == Some(key) || route.has_in_header(key))
            {
                let mut successor = None;
                if let (None, [_], [only]) = (
                    &route.credential,
                    provider.credentials.as_slice(),
                    remaining,
                ) {
                    // The route names no credential, and the provider exchanges its only one. The
                    // state machine moves the route by itself if a single command does that. But a
                    // refresh creates its credential only after the old one is gone, so the route
                    // has to be set again.
                    successor = Some(only);
                    if steps.refreshes.iter().any(|new| new.id.key == *only) {
                        commands.push(set_route_command(route.clone()));
                    }
                } else if !may_wait && !is_named_by_operator(route) {
                    successor =
                        ProviderDestinations::in_state(self.state, &self.ports.catalog, provider)
                            .successor(route, remaining);
                    if let Some(new) = successor {
                        commands.push(set_route_command(Route {
                            credential: (remaining.first() != Some(new)).then(|| new.clone()),
                            is_doubtful: false,
                            ..route.clone()
                        }));
                    }
                }

                if let Some(new) = successor {
                    let warning = format!("route {} uses {new} instead of {key}", route.name);
                    steps.changes.warnings.push(warning);
                } else {
                    let warning = self.check_removal(route, key)?;
                    let stopped = stopped_route(provider, route, warning);
                    steps.changes.stop_route(stopped);
                }
            }
        }
        Ok(commands)
    }

    /// The warning about a route that loses the credential `key`.
    fn check_removal(&self, route: &Route, key: &CredentialKey) -> Result<String, Error> {
        let name = &route.name;
        let is_explicit = self
            .change
            .delete_credentials
            .iter()
            .any(|name| name == key.as_str());
        if is_explicit && (route.credential.is_some() || route.has_in_header(key)) {
            let message = format!(
                "route {name} uses {key}, so nothing was changed; set the route without it \
                 (--credential-key chooses another), or delete the route first"
            );
            return Err(error::new(Reason::FailedPrecondition, message));
        }
        Ok(format!(
            "route {name} uses {key}, and stops working unless you set it again with another \
             credential ({} shows its settings)",
            suggest!("inference get {}", name).in_workspace(&route.workspace)
        ))
    }
}

/// The destinations that the change with the differences `pairs` adds only `by_omission`.
pub(super) fn unasked(pairs: &[PairChange], by_omission: &[PairChange]) -> Vec<Binding> {
    distinct(by_omission.iter().flat_map(|omitted| {
        let of_key = pairs.iter().filter(|pair| pair.key == omitted.key);
        of_key
            .flat_map(|pair| &pair.added)
            .filter(|binding| omitted.added.contains(binding))
    }))
}

fn distinct<'b>(bindings: impl Iterator<Item = &'b Binding>) -> Vec<Binding> {
    let mut all = Vec::from_iter(bindings.cloned());
    all.sort();
    all.dedup();
    all
}

/// Whether a route has its own credential, URL or headers, instead of those of its provider.
fn is_named_by_operator(route: &Route) -> bool {
    (route.credential.is_some() && !route.is_pinned) || route.upstream != RouteUpstream::default()
}
