//! Finds the [destinations](evermint_core::destinations) that changed settings add, and protects
//! the credentials that routes use.

use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, ProviderDestinations, listed};
use evermint_core::id::CredentialKey;
use evermint_core::profile::binding::Binding;
use evermint_core::provider::{Provider, Route};
use evermint_core::suggest;

use super::Planner;
use crate::error::{self, Error};
use crate::reason::Reason;
use crate::validate::entry;

impl Planner<'_> {
    /// The destinations that the stored credentials gain with the settings of `new`.
    ///
    /// # Errors
    /// If they gain one only because a setting is omitted or empty.
    pub(super) fn added_destinations(&self, new: &Provider) -> Result<Vec<Binding>, Error> {
        let allows_vendor = self.change.config.get(ALLOW_VENDOR_HOSTS);
        if allows_vendor.is_some_and(|value| value.parse::<bool>().is_err()) {
            return Err(error::invalid_field(
                &entry("config", ALLOW_VENDOR_HOSTS),
                "must be true or false",
            ));
        }
        let Some(stored) = self.stored.filter(|stored| stored.config != new.config) else {
            return Ok(Vec::new());
        };
        if new.credentials.is_empty() {
            return Ok(Vec::new());
        }

        let destinations = |provider| {
            ProviderDestinations::new(self.profile, provider, self.state.routes_of(stored))
        };
        let before = destinations(stored);
        let after = destinations(new);
        let added = after.beyond(&[&before]);
        if added.is_empty() {
            return Ok(added);
        }

        // To find the destinations that nobody asked for, compare with a provider that keeps the
        // omitted settings.
        let dropped = self.dropped_settings(stored, new);
        let mut restored = new.clone();
        self.set(
            &mut restored,
            dropped
                .iter()
                .map(|name| ((*name).clone(), stored.config[*name].clone()))
                .collect(),
        );
        let unasked = after.beyond(&[&before, &destinations(&restored)]);
        if !unasked.is_empty() {
            let remedy = if after.released_since(&before).is_empty() {
                "give the value, or remove the setting with --remove-config".to_owned()
            } else {
                format!(
                    "give the value, or allow the vendor with the setting {ALLOW_VENDOR_HOSTS}=true"
                )
            };
            let problem = format!(
                "omits or empties {}, so the credentials could be sent to {}; {remedy}",
                Vec::from_iter(dropped.into_iter().cloned()).join(", "),
                listed(&unasked)
            );
            return Err(error::invalid_field("config", &problem));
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

    /// Checks that the routes can do without a credential. Returns warnings about those that are
    /// affected.
    ///
    /// # Errors
    /// If the request deletes it by name. A declaration only gets a warning, because its files may
    /// change the route too.
    pub(super) fn check_removal(
        &self,
        stored: &Provider,
        key: &CredentialKey,
    ) -> Result<Vec<String>, Error> {
        let is_explicit = self
            .change
            .delete_credentials
            .iter()
            .any(|name| name == key.as_str());

        let mut warnings = Vec::new();
        for route in self.state.routes_of(stored) {
            let name = &route.name;
            if names_credential(route, key) && is_explicit {
                let message = format!(
                    "route {name} uses {key}, so nothing was changed; set the route without it, or delete the route first"
                );
                return Err(error::new(Reason::FailedPrecondition, message));
            } else if names_credential(route, key) {
                warnings.push(format!(
                    "route {name} uses {key}, and stops working unless it is changed too"
                ));
            } else if route.credential.is_none() && stored.credentials.first() == Some(key) {
                warnings.push(format!(
                    "route {name} uses the provider's first credential, which was {key}; unless \
                     this change exchanges the only credential for another, set the route again \
                     ({} shows its settings)",
                    suggest!("inference get {}", name).in_workspace(&stored.workspace)
                ));
            }
        }
        Ok(warnings)
    }
}

fn names_credential(route: &Route, key: &CredentialKey) -> bool {
    let in_headers = route
        .upstream
        .headers
        .values()
        .flat_map(|header| &header.credential);
    route
        .credential
        .iter()
        .chain(in_headers)
        .any(|used| used == key)
}
