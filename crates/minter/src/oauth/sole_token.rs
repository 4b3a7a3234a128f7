//! The access token of a login that gave no refresh token. It is stored in the place of the refresh
//! token, and each mint returns it until it ends.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use evermint_core::login_material::{ASK_FOR_REFRESH_TOKEN, LoginAccessToken, LoginMaterial};
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_core::time::{CalendarMs, millis};

use crate::failure;

/// A token with less time is not worth a mint.
const LIFETIME_MIN: Duration = Duration::from_secs(2);

fn unix_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// The stored form of a token that was requested at `began`. A lifetime of 0 stands for no expiry.
pub(crate) fn material(token: Secret, began: SystemTime, lifetime: Option<Duration>) -> Secret {
    let lifetime = lifetime.filter(|lifetime| !lifetime.is_zero());
    let expires_at =
        lifetime.map(|lifetime| CalendarMs(unix_ms(began).saturating_add(millis(lifetime))));
    LoginMaterial::AccessToken(LoginAccessToken { token, expires_at }).encode()
}

/// Returns the stored token with the time that it has left, without a request. Fails once it has
/// expired.
pub(crate) fn mint(access: LoginAccessToken, now: SystemTime) -> Result<Minted, Failure> {
    let left = access
        .expires_at
        .map(|end| end.since(CalendarMs(unix_ms(now))));
    if left.is_some_and(|left| left < LIFETIME_MIN) {
        return Err(failure::new(
            FailureClass::GrantRefused,
            "the access token of the login has expired, and the issuer \
                        gave no refresh token",
            format!("log in again; {ASK_FOR_REFRESH_TOKEN}"),
        ));
    }
    Ok(Minted::new(access.token, left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_served_with_the_time_that_it_has_left_and_not_after_its_end() {
        let at = |secs: u64| UNIX_EPOCH + Duration::from_secs(secs);
        let mint = |lifetime: Option<u64>, now: u64| {
            let stored = material("a:b".into(), at(100), lifetime.map(Duration::from_secs));
            let LoginMaterial::AccessToken(access) = LoginMaterial::parse(&stored) else {
                panic!("it is stored as an access token");
            };
            let minted = mint(access, at(now));
            let minted = minted.map_err(|failure| failure.class)?;
            assert_eq!(minted.token.expose(), b"a:b");
            Ok(minted.lifetime.map(|left| left.as_secs()))
        };
        assert_eq!(mint(Some(60), 130), Ok(Some(30)));
        assert_eq!(mint(Some(60), 160), Err(FailureClass::GrantRefused));
        assert_eq!(mint(None, 9_000), Ok(None));
    }
}
