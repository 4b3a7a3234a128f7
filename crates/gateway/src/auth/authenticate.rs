//! Identifies the caller of each request: by the admin token, an OIDC token, a sandbox token or a
//! client certificate.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::HeaderValue;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::admission::sha256;
use evermint_core::secret::Secret;
use evermint_tls::network;
use tonic::Code;
use tonic::transport::CertificateDer;
use zeroize::Zeroizing;

use crate::auth::caller::{AuthMethod, Caller, Operator};
use crate::auth::certificate;
use crate::auth::identity_token::{Issuers, issuer_of};
use crate::auth::login_throttle::{LoginThrottle, TooMany};
use crate::auth::oidc::OidcVerifier;
use crate::auth::roles::{RoleRule, Roles};
use crate::auth::sandbox_token::{self, SandboxClaims, TokenError};
use crate::error::{self, Error};
use crate::replica_state::ReplicaState;

/// The digest of the admin token. Clones share it, so the token can change while the server runs.
#[derive(Clone)]
pub struct AdminToken(Arc<RwLock<[u8; 32]>>);

impl AdminToken {
    /// Hashes the token.
    pub fn new(token: &Secret) -> Self {
        Self(Arc::new(RwLock::new(sha256(token.expose()))))
    }

    /// Replaces the token. The old one is refused from now on.
    pub fn replace(&self, token: &Secret) {
        let mut digest = self.0.write().unwrap_or_else(PoisonError::into_inner);
        *digest = sha256(token.expose());
    }

    /// Compares in constant time.
    fn matches(&self, token: &[u8]) -> bool {
        let digest = *self.0.read().unwrap_or_else(PoisonError::into_inner);
        verify_slices_are_equal(&digest, &sha256(token)).is_ok()
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(…)")
    }
}

/// Credentials that a client presents.
pub(crate) struct Credentials {
    /// An operator who has logged in to this process; nothing else counts then.
    pub(crate) operator: Option<Arc<Operator>>,
    /// The `authorization` header.
    pub(crate) authorization: Option<HeaderValue>,
    /// The certificate chain of the connection, verified by TLS; the client's own is the first.
    pub(crate) certificates: Option<Arc<Vec<CertificateDer<'static>>>>,
    /// The client's address.
    pub(crate) address: Option<IpAddr>,
}

impl Credentials {
    /// The token of a `Bearer` header.
    pub(super) fn bearer(&self) -> Option<&[u8]> {
        let header = self.authorization.as_ref()?;
        header.as_bytes().strip_prefix(b"Bearer ")
    }

    /// The id and the secret of a `Basic` header, if it is one
    /// ([RFC 7617 §2](https://www.rfc-editor.org/rfc/rfc7617#section-2)).
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if it cannot be read.
    pub(crate) fn basic(&self) -> Result<Option<(String, Secret)>, Error> {
        let header = self.authorization.as_ref().map(HeaderValue::as_bytes);
        let Some(encoded) = header.and_then(|header| header.strip_prefix(b"Basic ")) else {
            return Ok(None);
        };
        let decoded = STANDARD.decode(encoded).ok().map(Zeroizing::new);
        let pair = decoded.as_deref().and_then(|pair| {
            let colon = pair.iter().position(|byte| *byte == b':')?;
            let id = std::str::from_utf8(&pair[..colon]).ok()?;
            Some((id.to_owned(), Secret::new(&pair[colon + 1..])))
        });
        let unreadable = || error::unauthenticated("the basic authorization header is malformed");
        pair.map(Some).ok_or_else(unreadable)
    }
}

/// The configured authentication methods for operators. Without any, every client may call
/// everything; the binary allows that on loopback only.
#[derive(Default)]
pub(crate) struct AuthMethods {
    pub(crate) admin: Option<AdminToken>,
    /// Tokens of an OpenID provider.
    pub(crate) oidc: Option<Arc<OidcVerifier>>,
    /// Client certificates, with the rules that grant roles to them.
    pub(crate) certificates: Option<Vec<RoleRule>>,
}

impl AuthMethods {
    fn is_empty(&self) -> bool {
        self.admin.is_none() && self.oidc.is_none() && self.certificates.is_none()
    }
}

/// Identifies callers.
pub(crate) struct Authenticator {
    pub(crate) methods: AuthMethods,
    /// The platforms whose identity tokens clients may use.
    pub(crate) issuers: Issuers,
    pub(crate) throttle: LoginThrottle,
    pub(crate) replica: Arc<ReplicaState>,
}

impl Authenticator {
    /// Identifies the caller. After many failed logins from an address, refusals of bad tokens are
    /// delayed.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `RESOURCE_EXHAUSTED` if too many refusals are waiting.
    pub(crate) async fn identify(&self, credentials: &Credentials) -> Result<Caller, Error> {
        let identified = self.check(credentials).await;
        if credentials.authorization.is_none() {
            return identified;
        }
        self.delay_refusal(identified, credentials.address).await
    }

    /// Returns the result of a login. A refusal counts as a failed login of the address.
    pub(super) async fn delay_refusal(
        &self,
        identified: Result<Caller, Error>,
        address: Option<IpAddr>,
    ) -> Result<Caller, Error> {
        if let Err(refused) = &identified
            && refused.code() == Code::Unauthenticated
            && let Some(address) = address
        {
            let delayed = self.throttle.failed(network(address)).await;
            delayed.map_err(|TooMany| error::too_many_logins())?;
        }
        identified
    }

    /// A token takes precedence over the certificate of the connection. An invalid token is refused
    /// even if the certificate is valid.
    async fn check(&self, credentials: &Credentials) -> Result<Caller, Error> {
        if let Some(operator) = &credentials.operator {
            let caller = Caller::Operator(Arc::clone(operator));
            caller.check(&*self.replica.view)?;
            return Ok(caller);
        }
        if credentials.authorization.is_none() {
            let chain = credentials.certificates.as_ref();
            return self.check_certificate(chain.and_then(|c| c.first()).map(|c| &**c));
        }
        let token = credentials.bearer().ok_or_else(|| {
            error::unauthenticated("the authorization header is not a bearer token")
        })?;
        let admin = self.methods.admin.as_ref();
        if admin.is_some_and(|admin| admin.matches(token)) {
            return Ok(Caller::Operator(Arc::new(Operator {
                subject: "admin".to_owned(),
                method: AuthMethod::AdminToken,
                roles: Roles::admin(),
                scopes: None,
                expires_at: None,
            })));
        }
        if self.methods.is_empty() && !sandbox_token::is_jwt(token) {
            return Ok(Caller::Anyone);
        }
        let replica = &self.replica;
        let mut claims = sandbox_token::verify(&replica.latest(), token);
        let refused = match claims {
            Some(_) => None,
            None => match self.check_identity(token).await {
                Some(Ok(claims)) => return Ok(Caller::Sandbox(claims)),
                refused => refused.and_then(Result::err),
            },
        };
        // An unknown signing key is either newer than this replica's state, or the OpenID provider's.
        if claims.is_none() && sandbox_token::has_unknown_key(&replica.latest(), token) {
            match replica.catch_up().await {
                Ok(()) => claims = sandbox_token::verify(&replica.latest(), token),
                Err(error) if self.methods.oidc.is_none() => return Err(error),
                Err(_) => {}
            }
        }
        match (claims, &self.methods.oidc) {
            (Some(claims), _) => {
                let chain = credentials.certificates.as_ref();
                if !claims.fits(chain.and_then(|c| c.first()).map(|c| &**c)) {
                    return Err(error::unauthenticated(
                        "the token works only with the client certificate that it was issued for",
                    ));
                }
                self.check_sandbox(claims).await
            }
            (None, Some(oidc)) => match oidc.operator(token, replica.view.wall()).await {
                Ok(operator) => Ok(Caller::Operator(Arc::new(operator))),
                Err(error) => Err(refused.unwrap_or(error)),
            },
            (None, None) => Err(refused.unwrap_or_else(|| error::unauthenticated("invalid token"))),
        }
    }

    /// The sandbox that may log in with an identity token of its platform. `None` if no sandbox accepts tokens of the
    /// issuer; it may also be the OpenID provider of operators.
    async fn check_identity(&self, token: &[u8]) -> Option<Result<SandboxClaims, Error>> {
        let issuer = issuer_of(token)?;
        let state = self.replica.latest();
        let sandboxes = state.sandboxes.values();
        let sandboxes = sandboxes.filter_map(|s| Some((s.identity.as_ref()?, s)));
        let sandboxes: Vec<_> = sandboxes.filter(|(i, _)| i.issuer == issuer).collect();
        if sandboxes.is_empty() {
            return None;
        }
        let now = self.replica.view.wall();
        let accepting = self.issuers.accepting(token, sandboxes, now).await;
        Some(accepting.and_then(|(sandboxes, end)| match sandboxes[..] {
            [sandbox] => Ok(SandboxClaims::of_identity(sandbox, now, end)),
            [] => Err(error::unauthenticated(
                "the claims of the identity token do not match those of any sandbox",
            )),
            [..] => Err(error::unauthenticated(
                "several sandboxes accept this identity token; give them different claims",
            )),
        }))
    }

    fn check_certificate(&self, certificate: Option<&[u8]>) -> Result<Caller, Error> {
        match (&self.methods.certificates, certificate) {
            _ if self.methods.is_empty() => Ok(Caller::Anyone),
            (Some(rules), Some(der)) => {
                let operator = certificate::operator(der, rules).ok_or_else(|| {
                    error::unauthenticated("the client certificate contains no name")
                })?;
                let caller = Caller::Operator(Arc::new(operator));
                // TLS checked the expiry only when the connection was made.
                caller.check(&*self.replica.view)?;
                Ok(caller)
            }
            (_, _) => Err(error::unauthenticated("missing authorization header")),
        }
    }

    /// Checks expiry and revocation of a sandbox token. An unknown sandbox may have been created a
    /// moment ago: the replica catches up with the leader before it refuses the token.
    async fn check_sandbox(&self, claims: SandboxClaims) -> Result<Caller, Error> {
        let now = self.replica.now();
        let mut checked = claims.check(&self.replica.latest(), now);
        if checked == Err(TokenError::Unknown) {
            self.replica.catch_up().await?;
            checked = claims.check(&self.replica.latest(), now);
        }
        checked?;
        Ok(Caller::Sandbox(claims))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_contain_the_admin_token() {
        let token = AdminToken::new(&Secret::from("hunter2"));
        assert_eq!(format!("{token:?}"), "AdminToken(…)");
    }
}
