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
    /// Prepares for replacing the route `name` with `new`, or for deleting it, so that the vendor
    /// does not get the key of a gateway as a side effect.
    ///
    /// # Errors
    /// If `new` would lead to the vendor only because it has no URL.
    pub(super) async fn keep_keys_at_gateway(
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

        let mut exposed = Vec::new();
        for provider in ids.iter().filter_map(|id| state.providers.get(id)) {
            let found = self.profile_of(provider);
            let profile = found.as_ref().map(|found| found.profile());
            let others = state
                .routes_of(provider)
                .filter(|route| route.name != *name);
            let before = ProviderDestinations::new(profile, provider, state.routes_of(provider));
            let after = ProviderDestinations::new(profile, provider, others.chain(new));

            let released = after.released_since(&before);
            let is_sent = |key| after.is_sent_by(name, key);
            if let Some(new) =
                new.filter(|new| new.provider == provider.id && new.upstream.url.is_none())
            {
                let leaves_gateway = before.leads_to_gateway(name) == Some(true)
                    && after.leads_to_gateway(name) == Some(false)
                    && !after.allows_vendor();
                if leaves_gateway || released.iter().copied().any(is_sent) {
                    return Err(missing_url(new, provider));
                }
            }

            // The other routes to the gateway do not count, because another call may be deleting
            // them right now.
            let loses_gateway = before.relies_on(name) && after.leads_to_gateway(name).is_none();

            // A route's URL can also be all that names the user's own resource at the vendor.
            let added = after.beyond(&[&before]);
            let loses_resource =
                released.is_empty() && added.iter().any(|new| new.host.starts_with("*."));
            if loses_gateway || loses_resource || !released.iter().copied().all(is_sent) {
                exposed.push(provider);
            }
        }

        // The routes will no longer show where these credentials belong, so a setting has to.
        for provider in exposed {
            let withhold = UpdateProvider {
                id: provider.id,
                expected_version: None,
                config: BTreeMap::from([(ALLOW_VENDOR_HOSTS.to_owned(), Some(false.to_string()))]),
                credentials: BTreeMap::new(),
                expires_at: BTreeMap::new(),
            };
            self.propose(permit, Command::UpdateProvider(withhold))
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
            let added = ProviderDestinations::new(Some(new), provider, state.routes_of(provider))
                .beyond(&[&before]);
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

fn missing_url(route: &Route, provider: &Provider) -> Error {
    let problem = format!(
        "is missing, so route {} would send the key of a model gateway to the vendor; give the \
         gateway's URL (--url), or allow the vendor with {}",
        route.name,
        suggest!(
            "provider update {} --config {}=true",
            provider.name,
            ALLOW_VENDOR_HOSTS
        )
        .in_workspace(&provider.workspace)
    );
    error::invalid_field("url", &problem)
}
