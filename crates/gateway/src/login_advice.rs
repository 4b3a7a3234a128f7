//! Advice for a credential whose login has expired or was revoked: the command that gets it a new one.
//!
//! `provider` is always the result of [`crate::suggestion::provider_arguments`].

use evermint_core::credential::{Refresh, Verdict};
use evermint_core::strategy::Strategy;

/// The command that gives `provider` a new login. `None` if its strategy needs no login, or keeps it outside Evermint.
pub(crate) fn login_command(strategy: Strategy, provider: &str) -> Option<String> {
    if strategy == Strategy::GoogleAuthorizedUser {
        return Some(format!(
            "gcloud auth application-default login && evermint provider update {provider} --from-gcloud-adc"
        ));
    }
    (strategy == Strategy::OAuth2RefreshToken)
        .then(|| format!("evermint provider login {provider}"))
}

/// Puts the provider's name into a remedy of the minter, which does not know it.
pub(crate) fn with_provider(remedy: &str, provider: &str) -> String {
    remedy.replace(
        "provider update NAME",
        &format!("provider update {provider}"),
    )
}

/// What a program without a token is told about a refresh that fails. The text of the issuer is not for sandboxes.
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
