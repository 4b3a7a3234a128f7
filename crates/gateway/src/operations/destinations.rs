//! Guards the [destinations](evermint_core::destinations) of credentials when routes or profiles
//! change. The [planner](super::plan) does the same for the settings of providers.

use std::collections::BTreeMap;

use evermint_core::command::{Command, UpdateProvider};
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, ProviderDestinations};
use evermint_core::id::{Name, Workspace};
use evermint_core::profile::binding::Binding;
use evermint_core::profile::{Profile, Scope};
use evermint_core::provider::{Provider, Route};
use evermint_core::suggest;
use evermint_core::version::Feature;
use evermint_proto::{Method as _, v1};

use super::Operations;
use crate::auth::caller::{Call, Permit};
use crate::error::{self, Error};
use crate::reason::Reason;

impl Call {
    /// Whoever chooses a destination can receive live tokens there, and therefore needs the
    /// permission to read them. `change` names the change in the error.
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
    /// Prepares for replacing the route `name` with `new`, or for deleting it. If that route is all
    /// that shows where a credential belongs, a setting takes its place.
    pub(super) async fn keep_keys_at_their_servers(
        &self,
        permit: &Permit,
        workspace: &Workspace,
        name: &Name,
        new: Option<&Route>,
    ) -> Result<(), Error> {
        let state = self.state();
        let old = state.routes.get(&(workspace.clone(), name.clone()));
        let mut ids = Vec::from_iter(
            new.into_iter()
                .chain(old.map(|old| &**old))
                .map(|route| route.provider),
        );
        ids.dedup();

        for provider in ids.iter().filter_map(|id| state.providers.get(id)) {
            let settings = ProviderDestinations::in_state(&state, self.catalog(), provider)
                .settings_to_keep(name, new, state.has(Feature::CredentialServers));
            if settings.is_empty() {
                continue;
            }

            let update = UpdateProvider {
                id: provider.id,
                expected_version: None,
                config: settings
                    .into_iter()
                    .map(|(name, value)| (name, Some(value)))
                    .collect(),
                credentials: BTreeMap::new(),
                expires_at: BTreeMap::new(),
            };
            self.propose(permit, Command::UpdateProvider(update))
                .await?;
        }
        Ok(())
    }

    /// The destinations that existing providers gain if `new` becomes the profile of its id in
    /// `scope`.
    ///
    /// # Errors
    /// If the caller may not add them.
    pub(super) fn destinations_added_by(
        &self,
        call: &Call,
        scope: &Scope,
        new: &Profile,
    ) -> Result<Vec<Binding>, Error> {
        let state = self.state();
        let mut all = Vec::new();
        for provider in state
            .named_providers()
            .filter(|p| p.kind.as_str() == new.id.as_str())
        {
            let uses_it = match scope {
                Scope::Platform => self
                    .profile_of(provider)
                    .is_none_or(|old| old.is_platform_wide()),
                Scope::Workspace(workspace) => *workspace == provider.workspace,
            };
            if !uses_it {
                continue;
            }

            let before = ProviderDestinations::in_state(&state, self.catalog(), provider);
            let added = before.with_profile(new).beyond(&[&before]);
            if !added.is_empty() {
                call.require_new_destination(
                    &provider.workspace,
                    "a profile that adds a destination to a provider",
                )?;
            }
            all.extend(added);
        }

        all.sort();
        all.dedup();
        Ok(all)
    }
}

/// The error for a route that [needs a URL](ProviderDestinations::needs_url).
pub(super) fn missing_url(
    route: &Route,
    provider: &Provider,
    destinations: &ProviderDestinations<'_>,
) -> Error {
    let name = &route.name;
    let Ok(upstream) = destinations.upstream(route) else {
        let problem = format!(
            "is missing, so route {name} would have no address; give its URL again (--url)"
        );
        return error::invalid_field("url", &problem);
    };

    let origin = Vec::from_iter(upstream.base_url.split('/').take(3)).join("/");
    let mut problem = format!(
        "is missing, so route {name} would send the key or the calls of another server to \
         {origin}; give that server's URL (--url), or confirm this address with --url {origin}"
    );
    if destinations.can_suggest_vendor() {
        let command = suggest!(
            "provider update {} --config {}=true",
            provider.name,
            ALLOW_VENDOR_HOSTS
        );
        problem += &format!(
            ", or allow the vendor with {}",
            command.in_workspace(&provider.workspace)
        );
    }
    error::invalid_field("url", &problem)
}
