//! The inputs of a plan, and the questions about them that several stages ask.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::credential::{Credential, Refresh};
use evermint_core::id::{CredentialId, CredentialKey};
use evermint_core::identity::{IDENTITY, Identity};
use evermint_core::profile::binding::Binding;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::tenant::Tenancy;
use evermint_core::profile::{MaterialSpec, Profile, RefreshSpec};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;

use super::change::{Mode, ProviderChange};
use crate::operations::secrets::Sealer;
use crate::ports::Ports;

/// What the caller may do beyond maintaining the workspace.
#[derive(Clone, Copy)]
pub(crate) struct Permissions {
    /// May change settings and labels.
    pub(crate) is_editor: bool,
    /// May use the commands and token files of all workspaces.
    pub(crate) spans_workspaces: bool,
}

/// The inputs of one plan. No stage changes them.
pub(super) struct Planner<'a> {
    pub(super) state: &'a State,
    pub(super) ports: &'a Ports,
    pub(super) sealer: Sealer<'a>,
    pub(super) change: &'a ProviderChange,
    /// The provider or connector before the change; `None` if the change creates it.
    pub(super) stored: Option<&'a Provider>,
    /// The provider's profile, with the scope in which it was found.
    pub(super) catalog_entry: Option<&'a CatalogEntry>,
    pub(super) profile: Option<&'a Profile>,
    pub(super) permissions: Permissions,
}

impl<'a> Planner<'a> {
    /// Whether the change describes the whole object, as a file of `evermint apply` does. What it
    /// leaves out is removed, and values that are stored already cause no write.
    pub(super) fn is_declaration(&self) -> bool {
        self.change.mode == Mode::Declare
    }

    /// Whether the change edits single fields of an existing object.
    pub(super) fn is_patch(&self) -> bool {
        self.change.mode == Mode::Update
    }

    pub(super) fn is_login(&self) -> bool {
        matches!(self.change.mode, Mode::BeginLogin | Mode::Login)
    }

    /// The stored credential `id` and its refresh, if it has one.
    pub(super) fn stored_refresh(
        &self,
        id: &CredentialId,
    ) -> Option<(&'a Credential, &'a Refresh)> {
        let credential = self.state.credentials.get(id)?;
        Some((credential, credential.refresh.as_ref()?))
    }

    /// The stored credentials.
    pub(super) fn credentials(&self) -> impl Iterator<Item = &'a Arc<Credential>> + use<'a> {
        let state = self.state;
        self.stored
            .into_iter()
            .flat_map(move |stored| state.credentials_of(stored))
    }

    /// Whether the command repeats the requested settings and labels that look unchanged. It then
    /// needs no version check, so identical updates do not conflict. Only an editor may overwrite
    /// what another caller has just written.
    pub(super) fn restates_settings(&self) -> bool {
        self.permissions.is_editor && self.is_patch()
    }

    /// Replaces settings, under whichever of their names they are stored.
    pub(super) fn set(&self, provider: &mut Provider, given: BTreeMap<String, String>) {
        provider
            .config
            .retain(|old, _| !given.keys().any(|new| self.is_same_setting(old, new)));
        provider.config.extend(given);
    }

    pub(super) fn is_same_setting(&self, a: &str, b: &str) -> bool {
        let mut keys = self.profile.iter().flat_map(|profile| &profile.config);
        a == b || keys.any(|key| key.is_called(a) && key.is_called(b))
    }

    /// The base URLs in the change that are stored as other settings, such as a region, because
    /// they are addresses of the vendor. Each still replaces the stored URL of its name.
    pub(super) fn unfolded_urls(&self) -> Vec<&'a String> {
        let given = &self.change.config;
        let mut unfolded = given.clone();
        if let Some(profile) = self.profile {
            profile.unfold_base_url(&mut unfolded);
        }
        Vec::from_iter(given.keys().filter(|name| !unfolded.contains_key(*name)))
    }

    /// The identity that the change selects, in its first refresh or with the setting `identity`.
    /// If the profile declares a setting of that name, it is an ordinary one.
    pub(super) fn asked_identity(&self) -> Option<Identity> {
        let in_refresh = self
            .change
            .refreshes
            .first()
            .and_then(|r| Identity::from_material(&r.material));
        in_refresh.or_else(|| {
            Identity::from_material(&self.change.config).filter(|_| !self.is_setting(IDENTITY))
        })
    }

    pub(super) fn is_setting(&self, name: &str) -> bool {
        self.profile
            .iter()
            .flat_map(|p| &p.config)
            .any(|key| key.is_called(name))
    }

    /// The variable of each user's own API key; `None` for a provider, and if users log in.
    pub(super) fn user_key(&self) -> Option<&CredentialKey> {
        self.change.connector.as_ref()?;
        if let Some(stored) = self.stored {
            return stored.connector.as_ref()?.user_key.as_ref();
        }

        let chosen = self.chosen_variable();
        let variables = &self.profile?.user_key(chosen)?.env_vars;
        let known = variables.iter().find(|variable| Some(*variable) == chosen);
        known.or(variables.first())
    }

    pub(super) fn chosen_variable(&self) -> Option<&CredentialKey> {
        self.change.refreshes.first()?.key.as_ref()
    }

    /// What a connector with these settings leaves to its users; nothing for a provider.
    pub(super) fn tenancy(
        &self,
        provider: &Provider,
        material: &BTreeMap<String, String>,
    ) -> Tenancy<'_> {
        if self.change.connector.is_none() {
            return Tenancy::default();
        }

        let key = provider
            .credentials
            .first()
            .or_else(|| self.change.refreshes.first()?.key.as_ref());
        let tenancy = self.profile.and_then(|profile| {
            let spec = profile.refresh_spec(key, Strategy::OAuth2RefreshToken)?;
            Some(profile.tenancy(spec, &provider.config, material))
        });
        tenancy.unwrap_or_default()
    }
}

/// The host of a URL or of a bare host, in lower case.
pub(super) fn host_of(address: &str) -> Option<String> {
    let binding = match address.trim() {
        "" => None,
        url if url.contains("://") => Binding::below(url),
        host => Binding::below(&format!("https://{host}")),
    };
    Some(binding?.host)
}

/// The ways of minting of all of the profile's credentials.
pub(crate) fn all_specs(profile: &Profile) -> impl Iterator<Item = &RefreshSpec> {
    profile.credentials.iter().flat_map(|c| &c.refresh)
}

/// The material of all of the profile's strategies.
pub(super) fn all_material(profile: &Profile) -> impl Iterator<Item = &MaterialSpec> {
    all_specs(profile).flat_map(|spec| &spec.material)
}
