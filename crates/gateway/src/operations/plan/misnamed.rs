//! Refuses a static credential whose name is another spelling of secret material that the provider
//! mints with, such as `clientSecret` for `client_secret`. Such a value would replace nothing, and
//! would be served to every reader. A name that resembles other material of its type only gets a
//! warning.

use std::collections::BTreeMap;

use evermint_core::client_secrets;
use evermint_core::credential::Credential;
use evermint_core::id::CredentialKey;
use evermint_core::profile::Profile;
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::suggest;

use super::Planner;
use super::material::is_material;
use super::refresh::PlannedRefresh;
use super::values::StaticValues;
use crate::error::{self, Error};
use crate::validate::entry;

/// A shorter name, such as `apikey`, is only one letter away from those of unrelated credentials.
const DISTINCT_LENGTH_MIN: usize = 10;

impl Planner<'_> {
    /// Checks the names of the static credentials that are new, and that the profile does not
    /// declare. Returns warnings.
    pub(super) fn check_static_names(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
        values: &StaticValues,
    ) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::new();
        if values.is_empty() || self.change.allow_long_lived {
            return Ok(warnings);
        }

        let mut used = UsedMaterial::default();
        for credential in self.credentials() {
            used.add_stored(credential);
        }
        for refresh in refreshes {
            used.add(&refresh.id.key, refresh.plan.secrets.keys());
        }

        for key in values.keys() {
            let mut declared = self.profile.iter().flat_map(|profile| &profile.credentials);
            if provider.credentials.contains(key) || declared.any(|c| c.env_vars.contains(key)) {
                continue;
            }

            if let Some((meant, minted)) = used.spelled_as(key.as_str(), provider) {
                let problem = format!(
                    "looks like the provider's own {meant}, but would be served to its sandboxes \
                     and clients. To keep it in the cluster, pass it with {}. To serve it \
                     anyway: --allow-long-lived",
                    self.option_for(meant, minted, provider)
                );
                return Err(error::invalid_field(
                    &entry("credentials", key.as_str()),
                    &problem,
                ));
            }

            let resembled = [client_secrets::NEXT, client_secrets::SECRET, REFRESH_TOKEN]
                .into_iter()
                .find(|name| {
                    self.is_declared_material(name) && is_spelling_of(key.as_str(), name, provider)
                });
            if let Some(name) = resembled {
                warnings.push(format!(
                    "{key} is served to the provider's sandboxes and clients; if Evermint should \
                     mint with it instead, remove it and pass it as {name}"
                ));
            }
        }
        Ok(warnings)
    }

    /// How to pass `material` for the credential `minted`.
    fn option_for(&self, material: &str, minted: &CredentialKey, provider: &Provider) -> String {
        if self.is_declared_material(material) {
            return format!("--credential {material}=@FILE");
        }
        suggest!(
            "provider refresh configure {} --credential-key {} --secret-material {}=@FILE",
            provider.name,
            minted,
            material
        )
        .in_workspace(&provider.workspace)
        .to_string()
    }

    pub(super) fn is_declared_material(&self, name: &str) -> bool {
        self.profile
            .is_some_and(|profile| has_material(profile, name))
    }
}

/// Whether a refresh of `profile` takes material of this name.
pub(super) fn has_material(profile: &Profile, name: &str) -> bool {
    let mut refreshes = profile.credentials.iter().flat_map(|c| &c.refresh);
    refreshes.any(|spec| is_material(spec, name))
}

/// Whether an export of a stored provider needs `allow_long_lived`, because applying it could be
/// refused for the name of the static credential `key`. The export can be applied in any workspace,
/// so any text before the provider's name counts as a prefix.
pub(crate) fn needs_permission(state: &State, provider: &Provider, key: &CredentialKey) -> bool {
    let mut used = UsedMaterial::default();
    for credential in state.credentials_of(provider) {
        used.add_stored(credential);
    }

    let key = fold(key.as_str());
    let name = fold(provider.name.as_str());
    let mut starts = (0..key.len()).filter(|start| *start == 0 || key[*start..].starts_with(&name));
    starts.any(|start| used.spelled_as(&key[start..], provider).is_some())
}

/// The names of a provider's secret material, each with a credential that is minted with it.
#[derive(Default)]
struct UsedMaterial(BTreeMap<String, CredentialKey>);

impl UsedMaterial {
    fn add_stored(&mut self, credential: &Credential) {
        if let Some(refresh) = &credential.refresh {
            self.add(&credential.id.key, refresh.material.keys());
        }
    }

    fn add<'a>(&mut self, minted: &CredentialKey, names: impl Iterator<Item = &'a String>) {
        for name in names {
            self.0.insert(name.clone(), minted.clone());
            if name == client_secrets::SECRET {
                self.0
                    .insert(client_secrets::NEXT.to_owned(), minted.clone());
            }
        }
    }

    /// The material of which `given` is a spelling, with a credential that is minted with it. The
    /// longest name is the best match: `client_secret_next` rather than `client_secret`.
    fn spelled_as(&self, given: &str, provider: &Provider) -> Option<(&String, &CredentialKey)> {
        let similar = self
            .0
            .iter()
            .filter(|(name, _)| is_spelling_of(given, name, provider));
        similar.max_by_key(|(name, _)| name.len())
    }
}

/// Whether `given` is `material` apart from case, separators, the words "new" and "next", and one
/// typing error. It may also have the provider's type as a prefix, or a prefix of the variables in
/// `evermint export`.
fn is_spelling_of(given: &str, material: &str, provider: &Provider) -> bool {
    let given = fold(given);
    let material = fold(material);
    let errors_max = usize::from(material.len() >= DISTINCT_LENGTH_MIN);
    let is_close = |name: &str| {
        strsim::osa_distance(name, &material) <= errors_max
            || ["new", "next"]
                .iter()
                .any(|word| name.replacen(word, "", 1) == material)
    };

    let qualified = format!("{}{}", provider.workspace, provider.name);
    let prefixes = [
        "",
        provider.kind.as_str(),
        provider.name.as_str(),
        &qualified,
    ];
    prefixes
        .iter()
        .filter_map(|prefix| given.strip_prefix(&fold(prefix)))
        .any(is_close)
}

/// A name in lower case, without separators.
fn fold(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric(), "")
        .to_ascii_lowercase()
}
