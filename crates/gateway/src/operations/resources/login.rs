//! What `provider login` adds to a declared provider. No file declares it, and no run of `apply` takes it away.

use evermint_core::connector::LOGIN_SCOPE;
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::profile::Profile;
use evermint_core::profile::login::setting;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;

/// Whether only a login can bring the refresh of a credential back. A discovered server also has logins without a
/// refresh token of its own, such as Cross-App Access.
pub(crate) fn has_grant(provider: &Provider, credential: &Credential) -> bool {
    let is_discovered = provider.config.contains_key(setting::SERVER);
    let refresh = credential.refresh.as_ref();
    refresh.is_some_and(|refresh| is_discovered || refresh.config.strategy.has_lasting_grant())
}

/// Keeps the strategy of the login, unless the declaration names one. A client without its refresh token would look like
/// one for client credentials.
pub(super) fn keep_strategy(state: &State, stored: &Provider, declared: &mut RefreshRequest) {
    let named = state
        .credentials_of(stored)
        .filter(|c| declared.key.iter().all(|key| *key == c.id.key));
    let login = named
        .filter_map(|c| c.refresh.as_ref())
        .find(|r| r.material.contains_key(REFRESH_TOKEN));
    declared.strategy = declared.strategy.or(login.map(|r| r.config.strategy));
}

/// Keeps the options of the login and the values of its connection, unless the declaration has others.
pub(super) fn keep_settings(profile: Option<&Profile>, stored: &Provider, declared: &mut Provider) {
    for (name, value) in &stored.config {
        if setting::ALL.contains(&name.as_str())
            || profile.is_some_and(|p| p.is_of_connection(name))
        {
            declared
                .config
                .entry(name.clone())
                .or_insert_with(|| value.clone());
        }
    }
}

/// Keeps the scopes of the login, and with its refresh token also its end.
pub(super) fn keep_material(
    stored: &RefreshConfig,
    declared: &mut RefreshConfig,
    keeps_token: bool,
) {
    if (stored.strategy, &stored.token_url) != (declared.strategy, &declared.token_url) {
        return;
    }
    if let Some((name, scopes)) = stored.material.get_key_value(LOGIN_SCOPE) {
        declared
            .material
            .entry(name.clone())
            .or_insert_with(|| scopes.clone());
    }
    if keeps_token && let Some((name, end)) = stored.material_ends.get_key_value(REFRESH_TOKEN) {
        declared.material_ends.entry(name.clone()).or_insert(*end);
    }
}
