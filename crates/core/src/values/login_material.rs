//! The three kinds of value that the material `refresh_token` can hold.
//!
//! They are stored as one secret, with a prefix for each kind that is no refresh token. Only this
//! module knows the prefixes.

use crate::secret::Secret;
use crate::time::CalendarMs;

/// Marks an access token. It is followed by the expiry in milliseconds (empty if unknown), a colon,
/// and the token.
const ACCESS_TOKEN_PREFIX: &str = "access-token?";

/// Marks an unfinished login. It is followed by the URL-encoded parameters of the token request.
const CODE_PREFIX: &str = "authorization-code?";

/// The end of a login and that of its token are measured separately, so they can differ this much.
const SAME_END_MS: u64 = 5_000;

/// The advice for a login without a refresh token. `--scope` replaces the earlier scopes.
pub const ASK_FOR_REFRESH_TOKEN: &str =
    "many issuers give a refresh token only if --scope has offline_access beside the other scopes";

/// Whether a login ends together with its current token, as one without a refresh token does.
pub fn ends_with_token(login_end: CalendarMs, token_end: CalendarMs) -> bool {
    login_end.0.abs_diff(token_end.0) <= SAME_END_MS
}

/// What Evermint holds of a user's login.
#[derive(Clone, Debug)]
pub enum LoginMaterial {
    /// The issuer exchanges it for tokens.
    RefreshToken(Secret),
    /// The login gave no refresh token, so each mint returns its access token.
    AccessToken(LoginAccessToken),
    /// The login is not finished. These are the parameters of its token request, as a URL-encoded
    /// form.
    Code(Secret),
}

/// The access token of a login that gave no refresh token.
#[derive(Clone, Debug)]
pub struct LoginAccessToken {
    /// The token, as the API takes it.
    pub token: Secret,
    /// `None` if the issuer has named no lifetime.
    pub expires_at: Option<CalendarMs>,
}

impl LoginMaterial {
    /// Reads the stored form.
    pub fn parse(stored: &Secret) -> Self {
        let text = stored.expose_str().unwrap_or_default();
        if let Some(form) = text.strip_prefix(CODE_PREFIX) {
            return Self::Code(form.into());
        }

        match text
            .strip_prefix(ACCESS_TOKEN_PREFIX)
            .and_then(|rest| rest.split_once(':'))
        {
            Some((expiry, token)) => Self::AccessToken(LoginAccessToken {
                token: token.into(),
                expires_at: expiry.parse().ok().map(CalendarMs),
            }),
            None => Self::RefreshToken(stored.clone()),
        }
    }

    /// The stored form.
    pub fn encode(&self) -> Secret {
        let (prefix, value) = match self {
            Self::RefreshToken(token) => (String::new(), token),
            Self::AccessToken(LoginAccessToken { token, expires_at }) => {
                let expiry = expires_at.map(|at| at.0.to_string()).unwrap_or_default();
                (format!("{ACCESS_TOKEN_PREFIX}{expiry}:"), token)
            }
            Self::Code(form) => (CODE_PREFIX.to_owned(), form),
        };
        Secret::new([prefix.as_bytes(), value.expose()].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_forms_of_earlier_releases_are_read_and_written() {
        for (stored, expected) in [
            ("1//refresh", ("refresh", "1//refresh", None)),
            ("access-token?:a:b", ("access", "a:b", None)),
            ("access-token?1700:a", ("access", "a", Some(1700))),
            (
                "authorization-code?code=c&code_verifier=v",
                ("code", "code=c&code_verifier=v", None),
            ),
        ] {
            let material = LoginMaterial::parse(&stored.into());
            let (kind, value, expiry) = match &material {
                LoginMaterial::RefreshToken(token) => ("refresh", token, None),
                LoginMaterial::AccessToken(access) => {
                    ("access", &access.token, access.expires_at.map(|at| at.0))
                }
                LoginMaterial::Code(form) => ("code", form, None),
            };

            assert_eq!((kind, value.expose_str().unwrap(), expiry), expected);
            assert_eq!(material.encode().expose_str(), Some(stored));
        }
    }
}
