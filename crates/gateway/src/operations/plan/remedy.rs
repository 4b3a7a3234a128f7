//! Says how to give an unknown setting the effect that it was probably meant to have.
//!
//! The remedy for a declaration names a field of its file, because the next `evermint apply` would
//! undo a command.

use evermint_core::credential::RefreshConfig;
use evermint_core::destinations::{SERVER_PREFIX, server_setting};
use evermint_core::id::CredentialKey;
use evermint_core::profile::Format;
use evermint_core::profile::binding::Binding;
use evermint_core::provider::Provider;
use evermint_core::suggest;
use evermint_core::suggestion::{Suggestion, inert};

use super::Planner;
use super::normalize::Omitted;
use super::refresh::PlannedRefresh;

impl Planner<'_> {
    /// The end of the warning about the unknown setting `name`.
    pub(super) fn remedy(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
        name: &str,
        value: &str,
    ) -> String {
        let (name, value) = (&*inert(name), &*inert(value));
        for new in refreshes {
            let (config, secrets) = (&new.plan.config, new.plan.secrets.keys());
            if let Some(remedy) =
                self.for_token(provider, &new.id.key, config, secrets, name, value)
            {
                return remedy;
            }
        }
        for credential in self.credentials() {
            if let Some(old) = &credential.refresh
                && let (key, secrets) = (&credential.id.key, old.material.keys())
                && let Some(remedy) =
                    self.for_token(provider, key, &old.config, secrets, name, value)
            {
                return remedy;
            }
        }

        let removal = if provider.is_connector() {
            suggest!(
                "connector update {} --remove-config {}",
                provider.name,
                name
            )
        } else {
            suggest!("provider update {} --remove-config {}", provider.name, name)
        };
        let removal = removal.in_workspace(&provider.workspace);
        let is_file = self.intent.omitted == Omitted::Removed;
        match self.as_server(provider, refreshes, name, value) {
            Some((setting, address)) if is_file => {
                format!("if it names the server, replace it with {setting}: {address} in the file")
            }
            Some((setting, address)) => {
                let command = removal.with("--config", format!("{setting}={address}"));
                format!("if it names the server, run {command}")
            }
            None if is_file => "remove it from the file".to_owned(),
            None => format!("{removal} removes it"),
        }
    }

    /// The remedy if the setting belongs in the refresh of the credential `key`.
    fn for_token<'s>(
        &self,
        provider: &Provider,
        key: &CredentialKey,
        config: &RefreshConfig,
        secrets: impl Iterator<Item = &'s String>,
        name: &str,
        value: &str,
    ) -> Option<String> {
        let policy = &self.ports.policy;
        let strategy = config.strategy;
        let owner = &provider.name;
        let configure = suggest!(
            "provider refresh configure {} --credential-key {}",
            owner,
            key
        );

        // Stored secrets do not go to another endpoint, so they have to be given again.
        let secrets = secrets.filter(|secret| policy.takes(strategy, secret));
        let moved = || configure_again(provider, key, config, secrets);
        let (field, command) = match name {
            "scope" | "scopes" if provider.is_connector() => (
                "scopes",
                suggest!("connector update {} --scope SCOPE", owner),
            ),
            _ if provider.is_connector() => return None,
            _ if policy.takes(strategy, name) && policy.is_secret(strategy, name) => {
                let command = configure.with("--secret-material", format!("{name}=@FILE"));
                ("refresh.secret_material", command)
            }
            _ if policy.takes(strategy, name) => {
                let command = configure.with("--material", format!("{name}={value}"));
                ("refresh.material", command)
            }
            "scope" | "scopes" => ("refresh.scopes", with_scopes(configure, value)),
            "token_url" => ("refresh.token_url", moved().with("--token-url", value)),
            "revoke_url" => ("refresh.revoke_url", moved().with("--revoke-url", value)),
            _ => return None,
        };

        let step = if self.intent.omitted == Omitted::Removed {
            format!("move it to {field} in the file")
        } else {
            format!("run {}", command.in_workspace(&provider.workspace))
        };
        Some(format!("to use it for the token {key}, {step}"))
    }

    /// The setting for the provider's server whose name is closest to `name`, with `value` in its
    /// format. `None` if the value is no address, or one that the provider has already.
    fn as_server(
        &self,
        provider: &Provider,
        refreshes: &[PlannedRefresh],
        name: &str,
        value: &str,
    ) -> Option<(String, String)> {
        let profile = self.profile?;
        let host = host_of(value)?;
        let url = if value.contains("://") {
            value.to_owned()
        } else {
            // Unlike a version, a host ends in a word.
            let (_, last) = host.rsplit_once('.')?;
            if !last.starts_with(char::is_alphabetic) {
                return None;
            }
            format!("https://{value}")
        };
        if profile
            .bindings(&provider.config)
            .iter()
            .any(|known| known.host == host)
        {
            return None;
        }

        let authority = url.split('/').nth(2)?;
        let mut settings = Vec::new();
        for key in &profile.config {
            let address = match key.format {
                Format::Host => authority,
                _ if profile.is_base_url(&key.name) => &url,
                _ => continue,
            };
            let is_set = provider.config.keys().any(|given| key.is_called(given));
            if !is_set && key.format.check(address).is_ok() {
                settings.push((key.name.clone(), address.to_owned()));
            }
        }

        if name.starts_with(SERVER_PREFIX) || settings.is_empty() {
            let given = self.change.credentials.keys();
            let keys = given
                .filter(|name| !self.is_declared_material(name))
                .filter_map(|name| CredentialKey::new(name).ok())
                .chain(refreshes.iter().map(|new| new.id.key.clone()))
                .chain(provider.credentials.iter().cloned());
            if provider.is_plain() {
                settings = keys
                    .map(|key| (server_setting(&key), url.clone()))
                    .collect();
            }
        }

        let name = name.to_ascii_lowercase();
        let distance = |own: &str| strsim::osa_distance(&name, &own.to_ascii_lowercase());
        settings.into_iter().min_by_key(|(own, _)| distance(own))
    }
}

/// The command that gives a refresh its `secrets`. It repeats the material and the scopes, because
/// a request that works without the stored ones removes them.
pub(super) fn configure_again<'s>(
    provider: &Provider,
    key: &CredentialKey,
    config: &RefreshConfig,
    secrets: impl Iterator<Item = &'s String>,
) -> Suggestion {
    let mut command = suggest!(
        "provider refresh configure {} --credential-key {}",
        provider.name,
        key
    );
    for (name, value) in &config.material {
        command = command.with("--material", format!("{name}={}", inert(value)));
    }
    for name in secrets {
        command = command.with("--secret-material", format!("{name}=@FILE"));
    }
    with_scopes(command, &inert(&config.scopes.join(" ")))
}

fn with_scopes(command: Suggestion, scopes: &str) -> Suggestion {
    let scopes = scopes.split_whitespace();
    scopes.fold(command, |command, scope| command.with("--scope", scope))
}

/// The host of a URL or of a bare host, in lower case.
pub(super) fn host_of(address: &str) -> Option<String> {
    let address = address.trim();
    let binding = match address {
        "" => None,
        url if url.contains("://") => Binding::below(url),
        host => Binding::below(&format!("https://{host}")),
    };
    Some(binding?.host)
}
