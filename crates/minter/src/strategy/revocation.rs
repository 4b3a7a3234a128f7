//! Decides which tokens of a revocation are sent to the issuer, and what the results mean together.

use evermint_core::login_material::LoginMaterial;
use evermint_core::mint::{Failure, FailureClass, RevokeOrder};
use evermint_core::profile::revocation::TokenKind;

use super::interface::CredentialRefresher;
use crate::context::Attempt;
use crate::failure;
use crate::oauth::revocation::{ACCESS_TOKEN, RevocationOutcome};

/// Token type hint of a refresh token
/// ([RFC 7009 §2.1](https://www.rfc-editor.org/rfc/rfc7009#section-2.1)).
const REFRESH_TOKEN: &str = "refresh_token";

/// Revokes all tokens of the order. The grant is first, because most issuers then revoke its
/// tokens.
pub(crate) async fn revoke(
    refresher: &dyn CredentialRefresher,
    attempt: &Attempt<'_>,
    order: &RevokeOrder,
) -> Result<(), Failure> {
    // Some issuers revoke a whole grant through only one kind of token.
    let grant_revoked_by = order.config.revocation.token;
    let mut outcomes = Vec::new();
    let mut tokens = order.tokens.clone();

    if order.with_grant {
        // If a login gave no refresh token, an idle connection has its access token only in the
        // material.
        if let Some(LoginMaterial::AccessToken(access)) = attempt
            .material
            .secret(REFRESH_TOKEN)
            .map(LoginMaterial::parse)
        {
            tokens = vec![access.token];
        }
        if grant_revoked_by == Some(TokenKind::Access) {
            // The newest access token is enough to revoke the grant.
            tokens = Vec::from_iter(tokens.pop());
        } else {
            for token in refresher.grant_tokens(attempt)? {
                outcomes.push(refresher.revoke(attempt, &token, REFRESH_TOKEN).await?);
            }
        }
    }

    // So far, `outcomes` has only the results for refresh tokens.
    let grant_remains = outcomes.contains(&RevocationOutcome::Unsupported);
    let has_grant_ended = outcomes == [RevocationOutcome::Revoked];

    // An issuer that revokes through the refresh token needs no requests for the access tokens.
    if grant_revoked_by == Some(TokenKind::Refresh) && !outcomes.is_empty() {
        tokens.clear();
    }
    for token in &tokens {
        match refresher.revoke(attempt, token, ACCESS_TOKEN).await {
            // Issuers have many ways to refuse a token that has just ended with its grant.
            Err(failure) if has_grant_ended && failure.class.is_refusal() => {}
            outcome => outcomes.push(outcome?),
        }
    }

    // The revocation has succeeded if the issuer has revoked some token, and the grant does not
    // remain.
    let cause = if outcomes.is_empty() {
        "nothing was sent to the issuer: the last configuration of the refresh has minted no live token"
    } else if grant_remains {
        "the issuer does not revoke refresh tokens (unsupported_token_type)"
    } else if outcomes.contains(&RevocationOutcome::Revoked) {
        return Ok(());
    } else {
        "the issuer does not revoke tokens of this type (unsupported_token_type)"
    };
    Err(failure::new(FailureClass::ConfigRefused, cause, ""))
}
