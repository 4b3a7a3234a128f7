//! Handles a `provider create` that names no key, although its type needs one.

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::id::CredentialKey;
use evermint_core::profile::{Auth, Profile};
use evermint_process::stdio::note;

use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::prompt::{ask_secret, is_interactive};
use crate::provider::calls;

/// The API keys that a new provider lacks.
#[derive(Default)]
pub(super) struct MissingKeys(Vec<CredentialKey>);

impl MissingKeys {
    /// The keys of the type `kind`, unless one of the `settings` is for minting.
    pub(super) async fn find(
        kind: &str,
        settings: &BTreeMap<String, String>,
        client: &ClientContext,
    ) -> Self {
        // The creation itself reports a cluster that does not respond, and needs no profile.
        let Ok(Some(profile)) = calls::find_profile(kind, client).await else {
            return Self::default();
        };

        let refreshes = profile.credentials.iter().flat_map(|c| &c.refresh);
        let mut material = refreshes.flat_map(|spec| &spec.material);
        if material.any(|field| settings.keys().any(|name| field.is_called(name))) {
            return Self::default();
        }
        Self(api_keys(&profile))
    }

    /// Asks a person for the keys, and returns those that were entered.
    pub(super) fn ask(&mut self) -> Result<BTreeMap<String, String>> {
        let mut values = BTreeMap::new();
        if !is_interactive() {
            return Ok(values);
        }

        for key in &self.0 {
            let value = ask_secret(&format!("{key} (hidden; press Enter to add it later)"))?;
            if !value.is_empty() {
                values.insert(key.to_string(), value);
            }
        }
        self.0.retain(|key| !values.contains_key(key.as_str()));
        Ok(values)
    }

    /// Warns about the keys that the provider `name` was created without.
    pub(super) fn warn(&self, name: &str) {
        for key in &self.0 {
            note(&format!(
                "warning: provider {name} has no {key}, so its programs get none, not even that of \
                 their shell; add it with {}",
                hint!("provider update {} --credential {}=@FILE", name, key)
            ));
        }
    }
}

/// The first API key of a type, and its further required ones. A credential that is always minted
/// is none.
fn api_keys(profile: &Profile) -> Vec<CredentialKey> {
    let keys = profile.credentials.iter().filter(|credential| {
        let is_static = credential.refresh.is_empty() || credential.name == "api_key";
        is_static && credential.auth != Auth::Unspecified
    });
    keys.enumerate()
        .filter(|(index, credential)| *index == 0 || credential.required)
        .filter_map(|(_, credential)| credential.env_vars.first().cloned())
        .collect()
}
