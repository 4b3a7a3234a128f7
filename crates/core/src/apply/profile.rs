//! Applies the commands that import, update and delete custom [profiles](crate::profile).
//!
//! A profile describes one type of provider: how to get its tokens, and which hosts may receive
//! them. Its *scope* is one workspace or the whole platform. Built-in profiles are not part of the
//! state.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::provider::check_count;
use super::{Tx, changed, check_version, cloned};
use crate::command::{DeleteProfile, Done, ImportProfiles, Kind, Outcome, Refusal, UpdateProfile};
use crate::id::ProfileId;
use crate::profile::{CustomProfile, Scope, limit};
use crate::provider::Provider;
use crate::record::Key;

impl Tx<'_> {
    pub(super) fn import_profiles(&mut self, command: &ImportProfiles) -> Outcome {
        let ImportProfiles { scope, profiles } = command;
        check_count("profiles in one import", profiles.len(), limit::IMPORT)?;
        let existing = self.state.profiles_in(scope.clone()).count();
        check_count("profiles", existing + profiles.len(), limit::PROFILES)?;

        let mut names = BTreeSet::new();

        for profile in profiles {
            let key = (scope.clone(), profile.id.clone());
            if !names.insert(&profile.id) || self.state.profiles.contains_key(&key) {
                return Err(Refusal::AlreadyExists(Kind::Profile));
            }
        }

        for profile in profiles {
            self.put_profile(CustomProfile {
                scope: scope.clone(),
                profile: profile.clone(),
                version: 1,
                created_at: self.date(),
                touched: self.stamp.position,
                set: String::new(),
            });
        }

        let names: Vec<&str> = profiles.iter().map(|p| p.id.as_str()).collect();
        self.audit_change(
            "import-profiles",
            format_args!("{scope}/{}", names.join(", ")),
        );
        Ok(Done::Version(1))
    }

    pub(super) fn update_profile(&mut self, command: &UpdateProfile) -> Outcome {
        let UpdateProfile { scope, profile, .. } = command;
        let key = (scope.clone(), profile.id.clone());
        let known = cloned(self.state.profiles.get(&key), Kind::Profile)?;
        check_version(Kind::Profile, known.version, command.expected_version)?;

        let version = known.version + 1;
        self.put_profile(CustomProfile {
            profile: profile.clone(),
            version,
            touched: self.stamp.position,
            ..known
        });
        self.audit_change("update-profile", format_args!("{scope}/{}", profile.id));
        Ok(Done::Version(version))
    }

    pub(super) fn delete_profile(&mut self, command: &DeleteProfile) -> Outcome {
        let DeleteProfile { scope, id } = command;
        let key = (scope.clone(), id.clone());
        if !self.state.profiles.contains_key(&key) {
            return changed(false);
        }

        let users: Vec<String> = self
            .state
            .named_providers()
            .filter(|p| self.uses_profile(p, scope, id))
            .map(|p| format!("provider {}/{}", p.workspace, p.name))
            .collect();
        if !users.is_empty() {
            return Err(Refusal::InUse {
                kind: Kind::Profile,
                by: users.join(", "),
            });
        }

        self.touched.insert(Key::Profile(scope.clone(), id.clone()));
        self.state.profiles.remove(&key);
        self.audit_change("delete-profile", format_args!("{scope}/{id}"));
        changed(true)
    }

    /// Whether the provider uses exactly this profile. A profile in use cannot be deleted, so a
    /// provider never falls back to an older one.
    fn uses_profile(&self, provider: &Provider, scope: &Scope, id: &ProfileId) -> bool {
        provider.kind.as_str() == id.as_str()
            && self
                .state
                .custom_profile(&provider.workspace, id)
                .is_some_and(|custom| custom.scope == *scope)
    }

    fn put_profile(&mut self, custom: CustomProfile) {
        let (scope, id) = (custom.scope.clone(), custom.profile.id.clone());
        self.touched.insert(Key::Profile(scope.clone(), id.clone()));
        self.state.profiles.insert((scope, id), Arc::new(custom));
    }
}
