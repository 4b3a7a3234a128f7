//! The cluster's OpenID issuer: the documents that verifiers read.
//!
//! For a keyless provider, the cluster signs a JWT that a cloud or another service exchanges for a
//! token. That service is the *verifier*. It fetches the cluster's public keys, or, if they are
//! *exported*, uses a copy that an operator has given it.

use evermint_core::cluster_issuer::{ClusterIssuer, IssuerKey, JWKS_PATH};
use evermint_core::time::UnixMs;
use serde_json::{Value, json};

/// The issuer's metadata
/// ([OpenID Connect Discovery §3](https://openid.net/specs/openid-connect-discovery-1_0.html#ProviderMetadata)).
pub(crate) fn discovery(issuer: &ClusterIssuer) -> Value {
    json!({
        "issuer": issuer.url,
        "jwks_uri": format!("{}{JWKS_PATH}", issuer.url),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["RS256"],
        "claims_supported": ["iss", "sub", "aud", "iat", "exp", "jti", "workspace"],
    })
}

/// The published keys ([RFC 7517 §5](https://www.rfc-editor.org/rfc/rfc7517#section-5)).
pub(crate) fn jwks(issuer: &ClusterIssuer, now: UnixMs) -> Value {
    let jwk = |key: &IssuerKey| {
        json!({
            "kty": "RSA",
            "use": "sig",
            "alg": "RS256",
            "kid": key.id.to_string(),
            "n": key.modulus,
            "e": key.exponent,
        })
    };
    json!({"keys": Vec::from_iter(issuer.published(now).iter().map(jwk))})
}
