//! Answers questions about a stored grant.

use evermint_core::credential::{Credential, Refresh, RefreshConfig, Verdict};
use evermint_core::id::{CredentialId, Workspace};
use evermint_core::login_material::LoginMaterial;
use evermint_core::profile::login::setting;
use evermint_core::provider::Provider;
use evermint_core::spent::{Fingerprint, KnownToken};
use evermint_core::state::State;
use evermint_proto::reason::Reason;
use evermint_seal::refresh_token;

use crate::error::{self, Error};
use crate::operations::secrets::Secrets;

/// Whether the issuer has refused neither the client nor the grant.
pub(super) fn is_accepted(refresh: &Refresh) -> bool {
    refresh.is_restored()
        || !matches!(
            refresh.health().verdict,
            Verdict::Misconfigured | Verdict::NeedsReauthorization
        )
}

/// Whether only a login can bring the refresh of a credential back. A discovered server also has
/// logins without a refresh token of its own, such as Cross-App Access.
pub(crate) fn has_grant(provider: &Provider, credential: &Credential) -> bool {
    let is_discovered = provider.config.contains_key(setting::SERVER);
    credential
        .refresh
        .iter()
        .any(|refresh| is_discovered || refresh.config.strategy.has_long_lived_grant())
}

/// Whether the material has a refresh token, and not only the access token of its login.
pub(crate) fn has_refresh_token(secrets: &Secrets) -> bool {
    refresh_token::from_material(secrets)
        .is_some_and(|token| !matches!(LoginMaterial::parse(&token), LoginMaterial::AccessToken(_)))
}

/// Explains why `credential` must not get the refresh token with these fingerprints: another
/// credential has or had it. `None` if it may. The text names nothing from other workspaces.
pub(crate) fn known_elsewhere(
    state: &State,
    workspace: &Workspace,
    credential: &CredentialId,
    config: &RefreshConfig,
    fingerprints: &[Fingerprint],
) -> Option<String> {
    let named = |other: &Credential| {
        let provider = state
            .providers
            .get(&other.id.provider)
            .filter(|p| p.workspace == *workspace)?;
        let kind = if provider.is_plain() {
            "provider"
        } else {
            "a user of connector"
        };
        Some(format!("{kind} {}", provider.name))
    };

    let known_to = match state.find_known_token(fingerprints, config, credential)? {
        KnownToken::StoredIn(other) => named(other).map(|name| format!("{name} has")),
        KnownToken::SpentBy(other) => named(other).map(|name| format!("{name} has used up")),
        KnownToken::DeletedFrom(owner) => {
            (owner == workspace).then(|| "a deleted provider has used up".to_owned())
        }
    };
    Some(format!(
        "{} this refresh token, and a second use may revoke its grant; check the workspace, rename the provider that has the grant, or authorize again for another grant",
        known_to.as_deref().unwrap_or("the cluster knows")
    ))
}

/// The refusal of a change that would send the stored secrets `names` to another place.
pub(super) fn moved(names: &str) -> Error {
    let message = format!(
        "the stored {names} would go to another endpoint, so nothing was changed; leave the strategy and the endpoints as they are, or give the secrets again together with the change; the same values will do, except for a refresh token that has been used up"
    );
    error::new(Reason::FailedPrecondition, message)
}
