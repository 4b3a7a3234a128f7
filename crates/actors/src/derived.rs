//! Prepares and checks the request for a narrowed token.
//!
//! Such a token is held in a [derived credential](evermint_core::derived), the *child*. It has no
//! keys or refresh token of its own, so its mint uses the secret material of its *parent*, the
//! unrestricted credential.

use std::collections::BTreeMap;

use evermint_core::attachment::NarrowBy;
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::derived::Derivation;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::time::UnixMs;
use evermint_seal::Context;

use crate::app::AppState;

/// The name of the parent's token in the material of a token exchange.
const SUBJECT_TOKEN: &str = "subject_token";

/// Builds the configuration of the child's mint: the parent's configuration with the child's
/// narrowing. `secrets` is the parent's decrypted material. For a token exchange, the parent's
/// access token replaces the refresh token in it.
pub(crate) fn configure(
    app: &AppState,
    derivation: &Derivation,
    secrets: &mut BTreeMap<String, Secret>,
) -> Result<RefreshConfig, Failure> {
    let parent = derivation.parent.as_deref();
    let refresh_and_narrowing = parent
        .and_then(|p| p.refresh.as_ref())
        .zip(derivation.child.narrowing());
    let config =
        refresh_and_narrowing.and_then(|(refresh, narrowing)| refresh.config.narrowed(narrowing));
    let cause = "the credential that it narrows has no refresh, or one with another strategy";
    let config = config.ok_or_else(|| failure(FailureClass::ConfigRefused, cause))?;

    if refresh_and_narrowing.is_some_and(|(_, narrowing)| narrowing.by == NarrowBy::TokenExchange) {
        let now = app.view.now();
        let unexpired_parent =
            parent.filter(|p| p.value.iter().all(|value| !value.is_expired(now)));
        let cause = "the credential that it narrows has no live token to exchange";
        let subject = unexpired_parent.and_then(|parent| current_token(app, parent));
        let subject = subject.ok_or_else(|| failure(FailureClass::Unsent, cause))?;
        secrets.remove(REFRESH_TOKEN);
        secrets.insert(SUBJECT_TOKEN.to_owned(), subject);
    }
    Ok(config)
}

/// Checks that the issuer has narrowed the token, and reduces the result to what a derived
/// credential stores. The token's lifetime counts from `granted_at`, the time of the mint's ticket.
///
/// A token with *excess* access, more than the narrowing asked for, is never served. The mint then
/// fails, unless the child uses its parent's refresh token: that response may contain the parent's
/// next refresh token, so it is returned with the excess recorded in it.
pub(crate) fn check_result(
    app: &AppState,
    derivation: &Derivation,
    granted_at: UnixMs,
    mut minted: Minted,
) -> Result<Minted, Failure> {
    let parent = derivation.parent.as_deref();
    let parent_token = parent.and_then(|parent| current_token(app, parent));
    if parent_token.is_some_and(|parent_token| parent_token.expose() == minted.token.expose()) {
        let cause = "the issuer returned the original token instead of a narrowed one";
        minted.excess = Some(cause.to_owned());
    }

    // The child has used its parent's refresh token, so the new material must reach the log.
    if derivation.child.borrows_tickets() {
        return Ok(minted);
    }
    if let Some(cause) = &minted.excess {
        return Err(Failure::of_excess(cause));
    }

    let is_exchanged = derivation.child.narrowing().map(|n| n.by) == Some(NarrowBy::TokenExchange);
    let parent_expiry = parent.and_then(|p| p.value.as_ref()?.expires_at);
    if is_exchanged && minted.lifetime.is_none() {
        // Google's downscoped tokens end with the token from which they come.
        minted.lifetime = parent_expiry.map(|end| end.since(granted_at));
    }

    // A derived credential stores no material.
    minted.new_material.clear();
    minted.material_lifetimes.clear();
    Ok(minted)
}

/// Decrypts the token that a credential currently serves, even if it has expired.
pub(crate) fn current_token(app: &AppState, credential: &Credential) -> Option<Secret> {
    let key = &credential.id.key;
    let sealed = credential.value.as_ref()?.outputs.get(key)?;
    let context = Context::value(&credential.id, key);
    app.keyring().open(&context, sealed).ok()
}

fn failure(class: FailureClass, cause: &str) -> Failure {
    Failure {
        class,
        cause: cause.to_owned(),
        remedy: "`evermint provider refresh status` shows the state of that credential".to_owned(),
        kind: Default::default(),
        retry_after_ms: None,
    }
}
