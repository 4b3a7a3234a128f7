//! Advice for a credential whose login has expired or was revoked: the command that gets it a new
//! one.
//!
//! `provider` is always the result of [`crate::suggestion::provider_arguments`].

use evermint_core::credential::{Credential, Refresh, Verdict};
use evermint_core::profile::catalog::Catalog;
use evermint_core::profile::login::setting;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;

/// The command that gives `provider` a new login. `None` if its strategy needs no login, or keeps
/// it outside Evermint.
pub(crate) fn login_command(strategy: Strategy, provider: &str) -> Option<String> {
    if strategy == Strategy::GoogleAuthorizedUser {
        return Some(format!(
            "gcloud auth application-default login && evermint provider update {provider} --from-gcloud-adc"
        ));
    }
    (strategy == Strategy::OAuth2RefreshToken)
        .then(|| format!("evermint provider login {provider}"))
}

/// Like [`login_command`], but asks for a refresh token from elsewhere if Evermint knows no page on
/// which to log in.
pub(crate) fn renewal_command(
    state: &State,
    catalog: &Catalog,
    credential: &Credential,
    provider: &str,
) -> Option<String> {
    let strategy = credential.refresh.as_ref()?.config.strategy;
    if strategy == Strategy::OAuth2RefreshToken
        && has_login_page(state, catalog, credential) == Some(false)
    {
        return Some(format!(
            "evermint provider update {provider} --credential refresh_token=@FILE"
        ));
    }
    login_command(strategy, provider)
}

/// Whether the provider's settings or its profile say where to log in. `None` if the profile is
/// unknown.
fn has_login_page(state: &State, catalog: &Catalog, credential: &Credential) -> Option<bool> {
    let provider = state.providers.get(&credential.id.provider)?;
    let settings = [setting::PAGE, setting::DEVICE_PAGE, setting::SERVER];
    if !provider.is_plain()
        || settings
            .iter()
            .any(|name| provider.config.contains_key(*name))
    {
        return Some(true);
    }

    let found = catalog.for_type(state, &provider.workspace, &provider.kind)?;
    let profile = found.profile();
    let config = &credential.refresh.as_ref()?.config;
    let login = profile
        .plan_with(profile.spec_of(credential)?, config, &provider.config)
        .login;
    Some(
        !login.authorization_endpoint.is_empty() || !login.device_authorization_endpoint.is_empty(),
    )
}

/// Puts the provider's name into a remedy of the minter, which does not know it.
pub(crate) fn with_provider(remedy: &str, provider: &str) -> String {
    remedy.replace(
        "provider update NAME",
        &format!("provider update {provider}"),
    )
}

/// What a program without a token is told about a refresh that fails. The text of the issuer is not
/// for sandboxes.
pub(crate) fn advice_for_programs(refresh: &Refresh, provider: &str) -> Option<String> {
    let health = &refresh.health;
    let strategy = refresh.config.strategy;
    if health.cause.is_empty() {
        return None;
    }

    if strategy == Strategy::Exec && !health.remedy.is_empty() {
        return Some(with_provider(&health.remedy, provider));
    }
    Some(match login_command(strategy, provider) {
        Some(command) if health.verdict == Verdict::NeedsReauthorization => {
            format!("log in again with `{command}`")
        }
        Some(_) | None => format!("`evermint explain {provider}` shows why"),
    })
}
