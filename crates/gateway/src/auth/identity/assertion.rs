//! Verifies the tokens that clients sign with their own key: `private_key_jwt`
//! ([RFC 7523 §3](https://www.rfc-editor.org/rfc/rfc7523#section-3)).

use std::time::Duration;

use evermint_core::assertion::Assertion;
use evermint_core::time::CalendarMs;
use xxhash_rust::xxh3::xxh3_64;

use crate::auth::identity::identity_token;
use crate::auth::identity::identity_token::{Expected, LEEWAY};
use crate::auth::identity::jwks::PublicKey;
use crate::error::{self, Error};

/// Longest remaining lifetime of an assertion. Authlib signs for an hour by default.
const LIFETIME_MAX: Duration = Duration::from_secs(3_600);

/// Verifies that the client `id` signed `token` with one of `keys`, for one of `audiences`. `None`
/// if it did not.
///
/// # Errors
/// `UNAUTHENTICATED` if it did, for too long a time.
pub(crate) fn verify(
    token: &[u8],
    id: &str,
    keys: &[String],
    audiences: Vec<String>,
    now: CalendarMs,
) -> Result<Option<Assertion>, Error> {
    let expected = Expected {
        issuer: id.to_owned(),
        audiences,
        leeway: LEEWAY,
    };
    let Ok(header) = jsonwebtoken::decode_header(token) else {
        return Ok(None);
    };

    let mut keys = keys.iter().filter_map(|pem| PublicKey::from_pem(pem));
    let claims =
        keys.find_map(|key| identity_token::verify(token, header.alg, &key, &expected, now).ok());
    let Some(claims) = claims.filter(|claims| claims.subject() == Some(id)) else {
        return Ok(None);
    };

    // The expiry contains the leeway once, and the client's clock may be ahead by as much.
    if claims.expires_at.since(now) > LIFETIME_MAX + 2 * LEEWAY {
        return Err(error::unauthenticated(
            "the client assertion is valid for more than an hour; sign a new one for each request, with an exp a few minutes ahead",
        ));
    }

    // The id against replays never includes the signature: anybody can turn an ECDSA signature into
    // a second valid one.
    let id = match claims.values("jti", false).first() {
        Some(jti) => xxh3_64(jti.as_bytes()),
        None => xxh3_64(token.split(|byte| *byte == b'.').nth(1).unwrap_or(token)),
    };

    Ok(Some(Assertion {
        end: claims.expires_at,
        id,
    }))
}
