//! The access token of a login that gave no refresh token. It is stored in the place of the refresh token, and each mint
//! returns it until it ends.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::secret::Secret;
use evermint_core::time::{UnixMs, millis};

/// The material is this prefix, the end in milliseconds or nothing, a colon, and the token.
const PREFIX: &str = evermint_core::spent::SOLE_TOKEN;

/// A token with less time is not worth a mint.
const LIFETIME_MIN: Duration = Duration::from_secs(2);

pub(crate) struct SoleToken {
    pub(crate) token: Secret,
    /// `None` if the issuer has named no lifetime.
    pub(crate) end: Option<UnixMs>,
}

fn unix_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

impl SoleToken {
    /// A token that was requested at `began`. A lifetime of 0 stands for no expiry.
    pub(crate) fn new(token: Secret, began: SystemTime, lifetime: Option<Duration>) -> Self {
        let lifetime = lifetime.filter(|lifetime| !lifetime.is_zero());
        let end = lifetime.map(|lifetime| UnixMs(unix_ms(began).saturating_add(millis(lifetime))));
        Self { token, end }
    }

    /// `None` for a refresh token.
    pub(crate) fn of(material: &Secret) -> Option<Self> {
        let (end, token) = material
            .expose_str()?
            .strip_prefix(PREFIX)?
            .split_once(':')?;
        Some(Self {
            token: Secret::from(token),
            end: end.parse().ok().map(UnixMs),
        })
    }

    pub(crate) fn material(&self) -> Secret {
        let end = self.end.map(|end| end.0.to_string()).unwrap_or_default();
        let token = self.token.expose_str().unwrap_or_default();
        Secret::from([PREFIX, &end, ":", token].concat())
    }

    /// The token, with the time that it has left.
    pub(crate) fn mint(self, now: SystemTime) -> Result<Minted, Failure> {
        let left = self.end.map(|end| end.since(UnixMs(unix_ms(now))));
        match left.is_some_and(|left| left < LIFETIME_MIN) {
            false => Ok(Minted::new(self.token, left)),
            true => Err(Failure {
                class: FailureClass::GrantRefused,
                cause: "the access token of the login has expired, and the issuer \
                        gave no refresh token"
                    .to_owned(),
                remedy: "log in again; many issuers give a refresh token with \
                         --scope offline_access"
                    .to_owned(),
                kind: Default::default(),
                retry_after_ms: None,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_served_with_the_time_that_it_has_left_and_not_after_its_end() {
        let at = |secs: u64| UNIX_EPOCH + Duration::from_secs(secs);
        let mint = |lifetime: Option<u64>, now: u64| {
            let token = SoleToken::new("a:b".into(), at(100), lifetime.map(Duration::from_secs));
            let minted = SoleToken::of(&token.material()).unwrap().mint(at(now));
            let minted = minted.map_err(|failure| failure.class)?;
            assert_eq!(minted.token.expose(), b"a:b");
            Ok(minted.lifetime.map(|left| left.as_secs()))
        };
        assert_eq!(mint(Some(60), 130), Ok(Some(30)));
        assert_eq!(mint(Some(60), 160), Err(FailureClass::GrantRefused));
        assert_eq!(mint(None, 9_000), Ok(None));
        assert!(SoleToken::of(&"a-refresh-token".into()).is_none());
    }
}
