//! Sandbox tokens of release 0.1.0, which a migrated cluster has signed. An agent renews its token
//! and gets a current one.

use evermint_core::id::SandboxTokenId;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde::Deserialize;

use super::JwtClaims;

const ISSUER_AND_AUDIENCE: &str = "openshell-gateway:openshell";

#[derive(Deserialize)]
struct FormerClaims {
    iat: u64,
    exp: u64,
    sandbox_id: String,
    epoch: u64,
}

/// The claims of a token that `key` has signed, in their current form. The caller checks expiry and
/// revocation.
pub(super) fn claims(token: &[u8], key: &DecodingKey) -> Option<JwtClaims> {
    let mut validation = Validation::new(Algorithm::EdDSA);
    validation.set_issuer(&[ISSUER_AND_AUDIENCE]);
    validation.set_audience(&[ISSUER_AND_AUDIENCE]);
    validation.set_required_spec_claims(&["exp", "iss", "aud"]);
    validation.validate_exp = false;
    let former = jsonwebtoken::decode::<FormerClaims>(token, key, &validation);
    let former = former.ok()?.claims;

    Some(JwtClaims {
        iss: String::new(),
        aud: String::new(),
        sub: former.sandbox_id,
        iat: former.iat,
        exp: former.exp,
        auth_time: former.iat,
        epoch: former.epoch,
        // These tokens have no id; those of one sandbox differ only in their times.
        jti: SandboxTokenId(u128::from(former.iat) << 64 | u128::from(former.exp)).to_string(),
        cnf: None,
    })
}
