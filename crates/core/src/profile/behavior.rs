//! What a profile knows about an issuer beyond one token request: its clouds and custom domains,
//! the effect of a refresh on the old token, and replay policies that earlier versions of the
//! profile had wrong.
//!
//! A *variant* replaces the endpoints and scopes of a `RefreshSpec` for providers with certain
//! settings, such as those in another national cloud. `RefreshSpec::selected` picks the variant
//! when a refresh is planned.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Profile, RefreshSpec, TokenUrl};
use crate::credential::Credential;
use crate::id::CredentialKey;
use crate::strategy::ReplayPolicy;
use crate::wildcard;

/// In a variant's `when` condition, matches any value except the default.
pub const ANY_GIVEN: &str = "*";

/// The behavior of an issuer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IssuerBehavior {
    /// Whether the issuer revokes the previous access token when it mints a new one.
    pub ends_old_token: bool,
    /// How its revocation endpoint works.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub revocation: super::revocation::RevocationRules,
    /// The replay policy of an earlier version of the profile. The status of a refresh that has it
    /// shows a warning.
    pub former_replay: Option<ReplayPolicy>,
    /// Other endpoints and scopes for some providers. The first one that fits is used.
    pub variants: Vec<Variant>,
    /// Public material that sandboxes receive, such as a client id that API calls need: the
    /// variable by the name of the material.
    pub material_env_vars: BTreeMap<String, CredentialKey>,
}

/// The endpoints and scopes of a cloud or a custom domain. Empty fields keep the value of the
/// [`RefreshSpec`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the fields are those of `RefreshSpec`")]
pub struct Variant {
    /// Conditions: each of these settings or items of public material must have one of the values,
    /// or [`ANY_GIVEN`]. A value can have `*` at either end.
    pub when: BTreeMap<String, Vec<String>>,
    pub token_url: String,
    pub revoke_url: String,
    pub authorization_endpoint: String,
    pub device_authorization_endpoint: String,
    pub scopes: Vec<String>,
    pub authorization_scopes: Vec<String>,
}

impl RefreshSpec {
    /// This specification with the fields of a variant, and without variants.
    #[must_use]
    pub fn with_variant(&self, variant: &Variant) -> Self {
        fn replace_if_set<T: Clone + Default + PartialEq>(field: &mut T, other: &T) {
            if *other != T::default() {
                field.clone_from(other);
            }
        }
        let mut spec = self.clone();
        spec.behavior.variants.clear();
        if !variant.token_url.is_empty() {
            spec.token_url = TokenUrl::Template(variant.token_url.clone());
        }
        replace_if_set(&mut spec.revoke_url, &variant.revoke_url);
        replace_if_set(
            &mut spec.authorization_endpoint,
            &variant.authorization_endpoint,
        );
        replace_if_set(
            &mut spec.device_authorization_endpoint,
            &variant.device_authorization_endpoint,
        );
        replace_if_set(&mut spec.scopes, &variant.scopes);
        replace_if_set(
            &mut spec.authorization_scopes,
            &variant.authorization_scopes,
        );
        spec
    }

    /// This specification with the first variant whose conditions hold for these settings and this
    /// public material. Unchanged if no variant matches.
    pub fn selected(
        &self,
        profile: &Profile,
        settings: &BTreeMap<String, String>,
        material: &BTreeMap<String, String>,
    ) -> Cow<'_, Self> {
        // A condition names either an item of public material or a setting. The material takes
        // precedence.
        let holds = |(name, wanted): (&String, &Vec<String>)| {
            let item = self.material.iter().find(|m| m.name == *name);
            let setting = profile.config.iter().find(|key| key.name == *name);

            let default = item.and_then(|m| m.default.as_deref());
            let default = default.or_else(|| setting?.default.as_deref());
            let value = item.and_then(|_| material.get(name)).map(String::as_str);
            let value = value.or_else(|| setting?.value(settings)).or(default);
            wanted.iter().any(|wanted| match wanted.as_str() {
                ANY_GIVEN => value != default,
                wanted => value.is_some_and(|value| wildcard::at_ends(wanted, value)),
            })
        };

        let mut variants = self.behavior.variants.iter();
        match variants.find(|variant| variant.when.iter().all(holds)) {
            Some(variant) => Cow::Owned(self.with_variant(variant)),
            None => Cow::Borrowed(self),
        }
    }
}

impl Profile {
    /// The specification of a credential's refresh.
    pub fn spec_of(&self, credential: &Credential) -> Option<&RefreshSpec> {
        let strategy = credential.refresh.as_ref()?.config.strategy;
        self.refresh_spec(Some(&credential.id.key.base()), strategy)
    }

    /// Whether the next mint of a credential revokes its current token.
    pub fn ends_old_token(&self, credential: &Credential) -> bool {
        let spec = self.spec_of(credential);
        spec.is_some_and(|spec| spec.behavior.ends_old_token)
    }

    /// The profile's replay policy, if the credential has the wrong one of an earlier version of
    /// the profile.
    pub fn corrected_replay(&self, credential: &Credential) -> Option<ReplayPolicy> {
        let stored = credential.refresh.as_ref()?.config.replay;
        let spec = self.spec_of(credential)?;
        (spec.behavior.former_replay == Some(stored) && spec.replay != stored)
            .then_some(spec.replay)
    }

    /// The variables with public material of a credential.
    pub fn material_environment(&self, credential: &Credential) -> Vec<(CredentialKey, String)> {
        let (Some(spec), Some(refresh)) = (self.spec_of(credential), &credential.refresh) else {
            return Vec::new();
        };
        let material = &refresh.config.material;
        let variables = spec.behavior.material_env_vars.iter();
        variables
            .filter_map(|(name, key)| Some((key.clone(), material.get(name)?.clone())))
            .collect()
    }
}
