//! Verifies signed tokens: those that an OpenID provider gives to operators, those that a platform
//! gives to its workloads, and those that a client signs with its own key.
//!
//! Expiry is compared with real time, as the wall clocks of a majority of the replicas show it.

use std::time::Duration;

use evermint_core::time::{CalendarMs, millis};
use jsonwebtoken::{Algorithm, Validation};
use serde_json::{Map, Value};

use crate::auth::identity::jwks::{Keys, PublicKey, is_allowed};
use crate::auth::sandbox_token::TokenError;
use crate::error::{self, Error};

/// Maximum length of a token, in bytes. Longer ones are not parsed.
const LENGTH_MAX: usize = 16 * 1024;

/// Allowed difference between the clock of a platform and real time.
pub(crate) const LEEWAY: Duration = Duration::from_secs(60);

/// The claims that a token must have.
#[derive(Clone, Debug)]
pub(crate) struct Expected {
    /// The value of `iss`.
    pub(crate) issuer: String,
    /// One of them must be in `aud`.
    pub(crate) audiences: Vec<String>,
    /// Allowed difference between the issuer's clock and real time.
    pub(crate) leeway: Duration,
}

/// The claims of a token whose signature, issuer, audience and times are right.
pub(crate) struct VerifiedClaims {
    all: Map<String, Value>,
    pub(crate) expires_at: CalendarMs,
}

impl VerifiedClaims {
    /// The claim `sub`.
    pub(crate) fn subject(&self) -> Option<&str> {
        self.all.get("sub")?.as_str()
    }

    /// When the token was issued, by `iat` or else by `nbf`.
    pub(crate) fn issued_at(&self) -> Option<CalendarMs> {
        let seconds = self.all.get("iat").or(self.all.get("nbf"))?.as_f64()?;
        Some(CalendarMs(millis(
            Duration::try_from_secs_f64(seconds).ok()?,
        )))
    }

    /// The values of a claim, which has a name or a path such as `realm_access.roles`. With
    /// `split`, a text is a list of words.
    pub(crate) fn values(&self, path: &str, split: bool) -> Vec<String> {
        words(claim(&self.all, path), split)
    }
}

impl Keys {
    /// Verifies a token of the issuer of these keys.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `UNAVAILABLE` if the signing key is unknown and cannot be fetched.
    pub(crate) async fn verify(
        &self,
        token: &[u8],
        expected: &Expected,
        now: CalendarMs,
    ) -> Result<VerifiedClaims, Error> {
        // Tokens of other issuers or with other algorithms cause no request for keys.
        if issuer_of(token).as_ref() != Some(&expected.issuer) {
            return Err(invalid());
        }

        let header = jsonwebtoken::decode_header(token).map_err(|_| invalid())?;
        let kid = header.kid.ok_or_else(invalid)?;
        if !is_allowed(header.alg) {
            return Err(invalid());
        }

        let key = self.find(&kid).await?;
        verify(token, header.alg, &key, expected, now)
    }
}

/// Returns the issuer in the unverified claims of a token; `None` if it is not a token.
pub(crate) fn issuer_of(token: &[u8]) -> Option<String> {
    unverified(token, "iss")
}

/// One claim of a token that is not verified.
pub(crate) fn unverified(token: &[u8], name: &str) -> Option<String> {
    Some(unverified_claims(token)?.get(name)?.as_str()?.to_owned())
}

/// The audiences of a token that is not verified.
pub(crate) fn unverified_audiences(token: &[u8]) -> Vec<String> {
    words(
        unverified_claims(token).unwrap_or_default().get("aud"),
        false,
    )
}

fn unverified_claims(token: &[u8]) -> Option<Map<String, Value>> {
    if token.len() > LENGTH_MAX {
        return None;
    }
    jsonwebtoken::dangerous::insecure_decode_claims(token).ok()
}

/// Verifies a token with a known key.
///
/// # Errors
/// `UNAUTHENTICATED`.
pub(crate) fn verify(
    token: &[u8],
    algorithm: Algorithm,
    key: &PublicKey,
    expected: &Expected,
    now: CalendarMs,
) -> Result<VerifiedClaims, Error> {
    if token.len() > LENGTH_MAX || !key.is_for(algorithm) {
        return Err(invalid());
    }

    let mut validation = Validation::new(algorithm);
    validation.set_issuer(&[&expected.issuer]);
    validation.set_audience(&expected.audiences);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);

    // `expiry` compares it with real time.
    validation.validate_exp = false;
    let claims = jsonwebtoken::decode::<Map<String, Value>>(token, &key.key, &validation);
    let all = claims.map_err(|_| invalid())?.claims;
    let expires_at = expiry(&all, expected.leeway, now)?;
    Ok(VerifiedClaims { all, expires_at })
}

fn invalid() -> Error {
    error::unauthenticated("invalid token")
}

/// Checks `exp` and `nbf`, and returns when the token expires.
fn expiry(
    claims: &Map<String, Value>,
    leeway: Duration,
    now: CalendarMs,
) -> Result<CalendarMs, Error> {
    // NumericDate, which may have a fraction (RFC 7519 §2).
    let at = |name: &str| claims.get(name).and_then(Value::as_f64);
    #[allow(clippy::cast_precision_loss, reason = "seconds are far below 2^53")]
    let now_secs = now.0 as f64 / 1_000.0;
    let leeway = leeway.as_secs_f64();
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast saturates, and NaN becomes 0"
    )]
    let until = CalendarMs(at("exp").map_or(0, |exp| ((exp + leeway) * 1_000.0) as u64));
    if until <= now {
        return Err(TokenError::Expired.into());
    }

    match claims.get("nbf") {
        Some(nbf) if nbf.as_f64().is_none_or(|nbf| now_secs + leeway < nbf) => {
            Err(error::unauthenticated("the token is not valid yet"))
        }
        Some(_) | None => Ok(until),
    }
}

/// The claim with this name, or at this path. Names may contain dots, as in
/// `kubernetes.io.namespace`.
fn claim<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    if let Some(value) = claims.get(path) {
        return Some(value);
    }
    path.match_indices('.').find_map(|(at, _)| {
        let inner = claims.get(&path[..at])?.as_object()?;
        claim(inner, &path[at + 1..])
    })
}

/// The values of a claim: those of a list, or a single one. With `split`, a text is a list of
/// words.
fn words(value: Option<&Value>, split: bool) -> Vec<String> {
    match value {
        Some(Value::Array(all)) => all
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
        Some(Value::String(text)) if split => {
            text.split_ascii_whitespace().map(str::to_owned).collect()
        }
        Some(Value::String(text)) => vec![text.clone()],
        Some(value @ (Value::Bool(_) | Value::Number(_))) => vec![value.to_string()],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_is_found_by_its_name_or_path() {
        let claims = json!({
            "sub": "a b",
            "groups": ["x", "y"],
            "protected": true,
            "kubernetes.io": {"namespace": "agents", "pod": {"name": "p"}},
        });
        let claims = claims.as_object().unwrap();
        for (path, split, values) in [
            ("sub", false, vec!["a b"]),
            ("sub", true, vec!["a", "b"]),
            ("groups", false, vec!["x", "y"]),
            ("protected", false, vec!["true"]),
            ("kubernetes.io.namespace", false, vec!["agents"]),
            ("kubernetes.io.pod.name", false, vec!["p"]),
            ("kubernetes.namespace", false, vec![]),
            ("missing", false, vec![]),
        ] {
            assert_eq!(words(claim(claims, path), split), values, "{path}");
        }
    }
}
