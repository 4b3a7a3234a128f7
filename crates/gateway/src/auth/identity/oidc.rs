//! Operators that authenticate by a token of an OpenID provider. Claims of the token grant roles.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::time::CalendarMs;

use crate::auth::caller::{AuthMethod, Operator};
use crate::auth::identity::identity_token::{Expected, VerifiedClaims};
use crate::auth::identity::jwks::Keys;
use crate::auth::roles::{RoleRule, Roles};
use crate::error::{self, Error};
use crate::ports::Web;

/// The claims that name a person, best first (OpenID Connect Core §5.1). Microsoft Entra uses `upn`
/// instead.
const NAME_CLAIMS: [&str; 4] = ["email", "preferred_username", "upn", "name"];

/// The OpenID provider, and how its claims grant roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Oidc {
    /// The issuer, exactly as in the `iss` claim.
    pub issuer: String,
    /// The audience that tokens must have.
    pub audience: String,
    /// The claim that grants roles: a name, or a path such as `realm_access.roles`.
    pub roles_claim: String,
    /// The rules that map values of that claim to roles.
    pub roles: Vec<RoleRule>,
    /// The claim with the scopes of a token; `None` to ignore scopes.
    pub scopes_claim: Option<String>,
    /// Allowed difference between the provider's clock and real time.
    pub leeway: Duration,
    /// How often its keys are fetched.
    pub keys_ttl: Duration,
}

/// Verifies tokens of operators.
pub(crate) struct OidcVerifier {
    oidc: Oidc,
    pub(crate) keys: Keys,
    expected: Expected,
}

impl OidcVerifier {
    pub(crate) fn new(oidc: Oidc, web: Arc<dyn Web>) -> Self {
        Self {
            keys: Keys::new(web, oidc.issuer.clone(), oidc.keys_ttl),
            expected: Expected {
                issuer: oidc.issuer.clone(),
                audiences: vec![oidc.audience.clone()],
                leeway: oidc.leeway,
            },
            oidc,
        }
    }

    /// Verifies `token` and returns its operator.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `UNAVAILABLE` if the signing key is unknown and cannot be fetched.
    pub(crate) async fn operator(&self, token: &[u8], now: CalendarMs) -> Result<Operator, Error> {
        let claims = self.keys.verify(token, &self.expected, now).await?;
        let scopes = self.oidc.scopes_claim.as_ref();
        Ok(Operator {
            scopes: scopes.map(|path| claims.values(path, true).into_iter().collect()),
            ..self.user(&claims)?
        })
    }

    /// Verifies the ID token of a login, and returns its user. The token belongs to the client
    /// `client_id` and to the login with this `nonce`. Scopes do not limit the user, because the
    /// client is a part of this replica.
    ///
    /// # Errors
    /// See [`operator`](Self::operator).
    pub(crate) async fn logged_in(
        &self,
        id_token: &[u8],
        client_id: &str,
        nonce: &str,
        now: CalendarMs,
    ) -> Result<Operator, Error> {
        let expected = Expected {
            audiences: vec![client_id.to_owned()],
            ..self.expected.clone()
        };
        let claims = self.keys.verify(id_token, &expected, now).await?;
        if claims.values("nonce", false) != [nonce] {
            return Err(error::unauthenticated(
                "the ID token belongs to another sign-in attempt",
            ));
        }
        self.user(&claims)
    }

    fn user(&self, claims: &VerifiedClaims) -> Result<Operator, Error> {
        let subject = claims.subject();
        let subject = subject.ok_or_else(|| error::unauthenticated("invalid token"))?;
        let values = claims.values(&self.oidc.roles_claim, false);

        // Users can often edit these claims, and the name ends up on terminals.
        let mut names = NAME_CLAIMS
            .iter()
            .flat_map(|claim| claims.values(claim, false));
        let name = names.find(|name| !name.is_empty() && !name.contains(char::is_control));
        let roles = Roles::granted(&self.oidc.roles, &values);
        Ok(Operator {
            display_name: name.filter(|name| name != subject).unwrap_or_default(),
            expires_at: Some(claims.expires_at),
            ..Operator::new(AuthMethod::Oidc, subject.to_owned(), roles)
        })
    }
}
