//! Advice for a credential whose login has expired or was revoked: the command that gets it a new
//! one.

use evermint_core::credential::{Credential, Verdict};
use evermint_core::login_material::{ASK_FOR_REFRESH_TOKEN, ends_with_token};
use evermint_core::material_expiry;
use evermint_core::profile::Profile;
use evermint_core::profile::catalog::{Catalog, CatalogEntry};
use evermint_core::profile::login::setting;
use evermint_core::provider::Provider;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::suggest;
use evermint_core::suggestion::{GCLOUD_LOGIN, Suggestion, name_credential};

/// The command that gives a credential a new login. It asks for a refresh token from elsewhere if
/// Evermint knows no page on which to log in. `None` if the strategy needs no login, or keeps it
/// outside Evermint.
fn login_command(
    credential: &Credential,
    provider: &Provider,
    profile: Option<&Profile>,
) -> Option<Suggestion> {
    let command = match credential.refresh.as_ref()?.config.strategy {
        Strategy::GoogleAuthorizedUser => {
            suggest!("provider update {} --from-gcloud-adc", provider.name).after(GCLOUD_LOGIN)
        }
        Strategy::OAuth2RefreshToken
            if has_login_page(credential, provider, profile) == Some(false) =>
        {
            suggest!(
                "provider update {} --credential refresh_token=@FILE",
                provider.name
            )
        }
        Strategy::OAuth2RefreshToken => suggest!("provider login {}", provider.name),
        _ => return None,
    };
    Some(command.in_workspace(&provider.workspace))
}

/// [`login_command`] with the provider and the profile that `state` has.
pub(crate) fn renewal_command(
    state: &State,
    catalog: &Catalog,
    credential: &Credential,
) -> Option<Suggestion> {
    let provider = state.providers.get(&credential.id.provider)?;
    let found = catalog.for_type(state, &provider.workspace, &provider.kind);
    login_command(
        credential,
        provider,
        found.as_ref().map(CatalogEntry::profile),
    )
}

/// Whether the provider's settings or its profile say where to log in. `None` if the profile is
/// unknown.
fn has_login_page(
    credential: &Credential,
    provider: &Provider,
    profile: Option<&Profile>,
) -> Option<bool> {
    let settings = [setting::PAGE, setting::DEVICE_PAGE, setting::SERVER];
    if !provider.is_plain()
        || settings
            .iter()
            .any(|name| provider.config.contains_key(*name))
    {
        return Some(true);
    }

    let profile = profile?;
    let config = &credential.refresh.as_ref()?.config;
    let login = profile
        .plan_with(profile.spec_of(credential)?, config, &provider.config)
        .login;
    Some(
        !login.authorization_endpoint.is_empty() || !login.device_authorization_endpoint.is_empty(),
    )
}

/// An addition to the remedy for a login that ends with its token. Another login like it may not
/// help, but only the encrypted material shows whether there is a refresh token.
pub(crate) fn missing_refresh_token(state: &State, credential: &Credential) -> Option<String> {
    let token_end = state.date(credential.value.as_ref()?.expires_at?);
    let login_end =
        material_expiry::deadlines(credential.refresh.as_ref()?).remove(REFRESH_TOKEN)?;

    ends_with_token(login_end, token_end)
        .then(|| format!("; this login ends with its token, and {ASK_FOR_REFRESH_TOKEN}"))
}

/// What a program without a token is told about a refresh that fails or is gone. The text of the
/// issuer is not for sandboxes.
pub(crate) fn advice_for_programs(
    credential: &Credential,
    provider: &Provider,
    profile: Option<&Profile>,
) -> Option<String> {
    let see_explanation = || {
        let explain = suggest!("explain {}", provider.name).in_workspace(&provider.workspace);
        format!("{explain} shows why")
    };
    let Some(refresh) = &credential.refresh else {
        // Its token was revoked, or its refresh was deleted before the first mint.
        return credential.value.is_none().then(see_explanation);
    };

    let health = refresh.health();
    let strategy = refresh.config.strategy;
    if health.cause.is_empty() {
        return None;
    }

    if strategy == Strategy::Exec && !health.remedy.is_empty() {
        return Some(name_credential(
            &health.remedy,
            provider.workspace.as_str(),
            provider.name.as_str(),
            credential.id.key.as_str(),
        ));
    }
    Some(match login_command(credential, provider, profile) {
        Some(command) if health.verdict == Verdict::NeedsReauthorization => {
            format!("log in again with {command}")
        }
        Some(_) | None => see_explanation(),
    })
}
