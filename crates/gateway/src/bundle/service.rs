//! The fields of a bundle that describe a provider's service: the variables that its tools read, and
//! the time from which it accepts a new token.

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::bundle::Inputs;
use evermint_core::environment::SecretPart;
use evermint_core::profile::Profile;
use evermint_core::profile::catalog::Catalog;
use evermint_core::strategy::Strategy;
use evermint_proto::v1;

/// GitHub may refuse a new installation token until it has replicated it. Octokit allows 5 seconds
/// for that.
const GITHUB_REPLICATION: Duration = Duration::from_secs(5);

/// The id of the profile whose variables belong to no particular service.
const GENERIC_PROFILE: &str = "generic-oauth2";

/// Returns a credential with only the fields that describe its service. The caller fills in the
/// others.
pub(super) fn service_fields(
    part: &SecretPart,
    inputs: &Inputs,
    catalog: &Catalog,
) -> v1::BundleCredential {
    let credential = &part.credential;
    let attached = inputs
        .attached
        .iter()
        .find(|a| a.provider.id == part.provider.id);
    let profile = catalog.profile_for(
        &part.provider.kind,
        attached.and_then(|a| a.profile.as_deref()),
    );
    let profile = profile.filter(|profile| profile.id.as_str() != GENERIC_PROFILE);

    // Aliases are other names of this credential. Rivals are the profile's other secrets, which a
    // program might use instead of this one.
    let spec = profile.and_then(|profile| profile.credential_for(&credential.id.key.base()));
    let is_unused = |name: &String| part.variables.iter().all(|variable| variable.key != *name);
    let aliases = spec
        .iter()
        .flat_map(|spec| &spec.env_vars)
        .map(ToString::to_string);
    let aliases: Vec<_> = aliases.filter(is_unused).collect();
    let rivals = profile.into_iter().flat_map(secret_variables);
    let further = profile.and_then(|profile| profile.annotations.get("secret_variables"));

    let strategy = credential
        .refresh
        .as_ref()
        .map(|refresh| refresh.config.strategy);
    let replicated = credential
        .value
        .as_ref()
        .filter(|_| strategy == Some(Strategy::GitHubAppInstallation));
    v1::BundleCredential {
        rival_variables: rivals
            .filter(|name| is_unused(name) && !aliases.contains(name))
            .collect(),
        secret_variables: further
            .into_iter()
            .flat_map(|names| names.split_whitespace())
            .map(str::to_owned)
            .collect(),
        aliases,
        known_at_ms: replicated.map(|value| (value.issued_at + GITHUB_REPLICATION).0),
        ..v1::BundleCredential::default()
    }
}

/// Adds the settings of each attached provider's type, and the secrets' variables of a provider that
/// has no credential to name them.
pub(super) fn describe_types(bundle: &mut v1::Bundle, inputs: &Inputs, catalog: &Catalog) {
    for attached in &inputs.attached {
        let provider = &attached.provider;
        let profile = catalog.profile_for(&provider.kind, attached.profile.as_deref());
        let Some(profile) = profile.filter(|profile| profile.id.as_str() != GENERIC_PROFILE) else {
            continue;
        };
        if attached.credentials.is_empty() {
            bundle.rival_variables.extend(secret_variables(profile));
        }

        for key in &profile.config {
            let mut variables = Vec::from_iter(key.env_vars.iter().map(ToString::to_string));
            for name in std::iter::once(&key.name).chain(&key.aliases) {
                if !name.contains(char::is_lowercase) && !variables.contains(name) {
                    variables.push(name.clone());
                }
            }
            bundle.settings.push(v1::ProviderSetting {
                provider: provider.name.to_string(),
                name: key.name.clone(),
                variables,
                value: key.value(&provider.config).unwrap_or_default().to_owned(),
                is_default: key.is_default(&provider.config),
            });
        }
    }
}

/// The variables of a profile's credentials and secret material.
fn secret_variables(profile: &Profile) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for credential in &profile.credentials {
        names.extend(credential.env_vars.iter().map(ToString::to_string));
        let material = credential.refresh.iter().flat_map(|spec| &spec.material);
        let aliases = material.filter(|m| m.secret).flat_map(|m| &m.aliases);
        names.extend(
            aliases
                .filter(|name| !name.contains(char::is_lowercase))
                .cloned(),
        );
    }
    names
}
