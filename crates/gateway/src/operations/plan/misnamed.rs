//! Refuses a static credential whose name is another spelling of the provider's own secret
//! material. Such a value would replace nothing, and would be served to every reader.

use std::collections::BTreeSet;

use evermint_core::client_secrets;
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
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
    /// declare.
    pub(super) fn check_static_names(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
        values: &StaticValues,
    ) -> Result<(), Error> {
        if values.is_empty() || self.change.allow_long_lived {
            return Ok(());
        }

        let material = self.secret_names(refreshes);
        for key in values.keys() {
            let mut declared = self.profile.iter().flat_map(|profile| &profile.credentials);
            if provider.credentials.contains(key) || declared.any(|c| c.env_vars.contains(key)) {
                continue;
            }

            // The longest name is the best match: `client_secret_next` rather than `client_secret`.
            let similar = material
                .iter()
                .filter(|name| is_spelling_of(key.as_str(), name, provider));
            if let Some(meant) = similar.max_by_key(|name| name.len()) {
                let option = if self.is_declared_material(meant) {
                    format!("--credential {meant}=@FILE")
                } else {
                    suggest!(
                        "provider refresh configure {} --credential-key KEY \
                         --secret-material {}=@FILE",
                        provider.name,
                        meant
                    )
                    .in_workspace(&provider.workspace)
                    .to_string()
                };
                let problem = format!(
                    "looks like the provider's own {meant}, but would be served to its sandboxes \
                     and clients. To keep it in the cluster, pass it with {option}. To serve it \
                     anyway: --allow-long-lived"
                );
                return Err(error::invalid_field(
                    &entry("credentials", key.as_str()),
                    &problem,
                ));
            }
        }
        Ok(())
    }

    /// The names of the secret material that the provider has, gets, or could get for an OAuth app.
    fn secret_names(&self, planned: &[PlannedRefresh]) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for refresh in self.credentials().filter_map(|c| c.refresh.as_ref()) {
            names.extend(refresh.material.keys().cloned());
        }
        for refresh in planned {
            names.extend(refresh.plan.secrets.keys().cloned());
        }
        for name in [client_secrets::SECRET, client_secrets::NEXT, REFRESH_TOKEN] {
            if self.is_declared_material(name) {
                names.insert(name.to_owned());
            }
        }
        names
    }

    fn is_declared_material(&self, name: &str) -> bool {
        let credentials = self.profile.iter().flat_map(|profile| &profile.credentials);
        credentials
            .flat_map(|c| &c.refresh)
            .any(|spec| is_material(spec, name))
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

fn fold(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric(), "")
        .to_ascii_lowercase()
}
