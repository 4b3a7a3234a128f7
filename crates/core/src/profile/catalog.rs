//! Finds the profile of a provider type. A workspace's own profiles take precedence over *platform*
//! profiles, which an admin has imported for all workspaces, and those over built-in ones.
//!
//! Imported profiles are part of the replicated state. Built-in ones are compiled into the program,
//! and held by the `Catalog`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{CustomProfile, Profile, Scope};
use crate::id::{ProfileId, ProviderType, Workspace};
use crate::state::State;

/// The built-in profiles. They can differ between versions of Evermint; the configuration of a
/// refresh is stored, so it does not change with the version.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    builtin: BTreeMap<ProfileId, Arc<Profile>>,
    aliases: BTreeMap<ProfileId, ProfileId>,
}

/// A profile and its source.
#[derive(Clone, Debug)]
pub enum CatalogEntry {
    /// Built in.
    Builtin(Arc<Profile>),
    /// Imported.
    Custom(Arc<CustomProfile>),
}

impl CatalogEntry {
    /// The profile itself.
    pub fn profile(&self) -> &Profile {
        match self {
            Self::Builtin(profile) => profile,
            Self::Custom(custom) => &custom.profile,
        }
    }

    /// Whether its fixed endpoints are allowed for all workspaces: it is built in, or an admin
    /// imported it for the platform. The endpoints in a workspace's own profile are like those that
    /// an operator configures.
    pub fn is_platform_wide(&self) -> bool {
        match self {
            Self::Builtin(_) => true,
            Self::Custom(custom) => custom.scope == Scope::Platform,
        }
    }

    /// The version; 0 for a built-in profile.
    pub fn version(&self) -> u64 {
        match self {
            Self::Builtin(_) => 0,
            Self::Custom(custom) => custom.version,
        }
    }
}

impl Catalog {
    /// Creates the catalog. If several profiles have the same id or alias, the first one is used.
    pub fn new(builtin: impl IntoIterator<Item = Profile>) -> Self {
        let mut catalog = Self::default();
        for profile in builtin {
            for alias in &profile.aliases {
                catalog
                    .aliases
                    .entry(alias.clone())
                    .or_insert_with(|| profile.id.clone());
            }
            catalog
                .builtin
                .entry(profile.id.clone())
                .or_insert_with(|| Arc::new(profile));
        }
        catalog
    }

    /// The built-in profiles, sorted by id.
    pub fn builtin(&self) -> impl Iterator<Item = &Arc<Profile>> {
        self.builtin.values()
    }

    /// The built-in profile with this id.
    pub fn builtin_named(&self, id: &ProfileId) -> Option<&Arc<Profile>> {
        self.builtin.get(id)
    }

    /// The profile of the providers of type `kind` in `workspace`. Aliases do not match, because
    /// [`canonical`](Self::canonical) replaces them when a provider is created.
    pub fn for_type(
        &self,
        state: &State,
        workspace: &Workspace,
        kind: &ProviderType,
    ) -> Option<CatalogEntry> {
        let id = ProfileId::new(kind.as_str()).ok()?;
        self.find(state, workspace, &id)
    }

    /// The profile of the providers of type `kind`: the imported one, or the built-in one.
    pub fn profile_for<'a>(
        &'a self,
        kind: &ProviderType,
        custom: Option<&'a CustomProfile>,
    ) -> Option<&'a Profile> {
        match custom {
            Some(custom) => Some(&custom.profile),
            None => {
                let id = ProfileId::new(kind.as_str()).ok()?;
                self.builtin.get(&id).map(Arc::as_ref)
            }
        }
    }

    /// The profile with this id in `workspace`.
    pub fn find(
        &self,
        state: &State,
        workspace: &Workspace,
        id: &ProfileId,
    ) -> Option<CatalogEntry> {
        match state.custom_profile(workspace, id) {
            Some(custom) => Some(CatalogEntry::Custom(custom.clone())),
            None => self.builtin.get(id).cloned().map(CatalogEntry::Builtin),
        }
    }

    /// Converts the type that an operator wrote: an alias becomes the id of its profile, in lower
    /// case. A type without a profile stays as it is; its providers can only have static
    /// credentials.
    pub fn canonical(
        &self,
        state: &State,
        workspace: &Workspace,
        written: &ProviderType,
    ) -> ProviderType {
        let lower = written.as_str().to_ascii_lowercase();
        let Ok(id) = ProfileId::new(lower) else {
            return written.clone();
        };
        if self.find(state, workspace, &id).is_some() {
            return ProviderType::from(id);
        }

        let custom = [Scope::Workspace(workspace.clone()), Scope::Platform]
            .into_iter()
            .flat_map(|scope| state.profiles_in(scope))
            .find(|custom| custom.profile.aliases.contains(&id))
            .map(|custom| custom.profile.id.clone());
        match custom.or_else(|| self.aliases.get(&id).cloned()) {
            Some(id) => ProviderType::from(id),
            None => written.clone(),
        }
    }

    /// The profiles of `workspace`, sorted by id. A profile is followed by those that it hides.
    pub fn list(&self, state: &State, workspace: Option<&Workspace>) -> Vec<CatalogEntry> {
        let own = workspace.cloned().map(Scope::Workspace);
        let scopes = own.into_iter().chain([Scope::Platform]);
        let custom = scopes.flat_map(|scope| state.profiles_in(scope));
        let mut all: Vec<_> = custom.cloned().map(CatalogEntry::Custom).collect();
        all.extend(self.builtin().cloned().map(CatalogEntry::Builtin));

        // The sort is stable, so it keeps the priorities.
        all.sort_by(|a, b| a.profile().id.cmp(&b.profile().id));
        all
    }
}

impl From<ProfileId> for ProviderType {
    fn from(id: ProfileId) -> Self {
        Self::new(String::from(id)).expect("every profile id is a provider type")
    }
}
