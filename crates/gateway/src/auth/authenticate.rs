//! Identifies the caller of each request: by the admin token, a personal token, an OIDC token, a
//! sandbox token or a client certificate.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::HeaderValue;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::id::Workspace;
use evermint_core::person::TOKEN_PREFIX;
use evermint_core::secret::Secret;
use evermint_proto::reason::Reason;
use evermint_seal::Keyring;
use evermint_tls::network;
use tonic::Code;
use tonic::transport::CertificateDer;
use url::Url;
use zeroize::Zeroizing;

use crate::auth::admin_token::AdminToken;
use crate::auth::caller::{AuthMethod, Caller, Operator};
use crate::auth::identity::identity_token::issuer_of;
use crate::auth::identity::oidc::OidcVerifier;
use crate::auth::identity::workload::{Issuers, Purpose, Wanted};
use crate::auth::login_throttle::{LoginThrottle, TooMany};
use crate::auth::person;
use crate::auth::roles::{Role, RoleRule, RoleTarget, Roles};
use crate::auth::sandbox_token::{self, SandboxClaims, TokenError};
use crate::error::{self, Error};
use crate::replica_state::ReplicaState;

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
    /// The host name in a request without TLS, unless it is an IP address or `localhost`. It is
    /// checked against DNS rebinding.
    pub(crate) dns_name: Option<String>,
}

impl Credentials {
    /// The token of a `Bearer` header.
    pub(super) fn bearer(&self) -> Option<&[u8]> {
        let header = self.authorization.as_ref()?;
        header.as_bytes().strip_prefix(b"Bearer ")
    }

    /// The bearer token, if it claims to come from an OpenID provider or a platform, and not from
    /// this cluster.
    pub(crate) fn external_token(&self) -> Option<&[u8]> {
        let token = self.bearer()?;
        (issuer_of(token)? != sandbox_token::ISSUER_AND_AUDIENCE).then_some(token)
    }

    /// The client's own certificate.
    pub(super) fn certificate(&self) -> Option<&[u8]> {
        Some(self.certificates.as_ref()?.first()?)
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
    pub(super) fn is_empty(&self) -> bool {
        self.admin.is_none() && self.oidc.is_none() && self.certificates.is_none()
    }
}

/// Identifies callers.
pub(crate) struct Authenticator {
    pub(crate) methods: AuthMethods,
    /// The platforms whose identity tokens clients may use.
    pub(crate) issuers: Issuers,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) throttle: LoginThrottle,
    pub(crate) replica: Arc<ReplicaState>,
}

impl Authenticator {
    /// Identifies the caller. After many failed logins from an address, refusals of bad tokens are
    /// delayed.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `RESOURCE_EXHAUSTED` if too many refusals are waiting.
    pub(crate) async fn identify(
        &self,
        credentials: &Credentials,
        wanted: &Wanted,
    ) -> Result<Caller, Error> {
        let identified = self.check(credentials, wanted).await;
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

    /// Identifies the caller without throttling. A token takes precedence over the connection's
    /// certificate, so an invalid token is refused even if the certificate is valid.
    async fn check(&self, credentials: &Credentials, wanted: &Wanted) -> Result<Caller, Error> {
        if let Some(operator) = &credentials.operator {
            let caller = Caller::Operator(Arc::clone(operator));
            caller.check(&*self.replica.view)?;
            return Ok(caller);
        }
        if credentials.authorization.is_none() {
            return self.check_certificate(credentials);
        }

        let token = credentials.bearer().ok_or_else(|| {
            error::unauthenticated("the authorization header is not a bearer token")
        })?;
        let admin = self.methods.admin.as_ref();
        if let Some(login) = admin.and_then(|admin| admin.log_in(token)) {
            return Ok(Caller::Operator(Arc::new(Operator {
                admin_token: Some(login),
                ..Operator::new(AuthMethod::AdminToken, "admin".to_owned(), Roles::admin())
            })));
        }

        if self.methods.is_empty() && !sandbox_token::is_jwt(token) {
            return self.anyone(credentials);
        }

        let replica = &self.replica;
        if token.starts_with(TOKEN_PREFIX.as_bytes()) {
            let person = Box::pin(person::identify(replica, token)).await?;
            return Ok(Caller::Operator(Arc::new(Operator::from_person(person))));
        }

        let mut claims = sandbox_token::verify(&replica.latest(), token);
        if claims.is_none() && credentials.external_token().is_some() {
            return Box::pin(self.check_external(token, wanted, credentials.address)).await;
        }

        // An unknown signing key may be newer than this replica's state.
        if claims.is_none() && sandbox_token::has_unknown_key(&replica.latest(), token) {
            replica.catch_up().await?;
            claims = sandbox_token::verify(&replica.latest(), token);
        }
        let claims = claims.ok_or_else(|| error::unauthenticated("invalid token"))?;
        let certificate = credentials.certificate();
        if !claims.allows_certificate(certificate) {
            return Err(error::unauthenticated(
                "the token works only with the client certificate that it was issued for",
            ));
        }
        self.check_sandbox(claims.limited_by_certificate(certificate))
            .await
    }

    /// Identifies an operator or a workload by the token of an external issuer, which may issue
    /// tokens to both.
    ///
    /// The replica's OIDC settings are tried first, so that no identity rule can take access away
    /// from an operator.
    async fn check_external(
        &self,
        token: &[u8],
        wanted: &Wanted,
        from: Option<IpAddr>,
    ) -> Result<Caller, Error> {
        let mut operator = None;
        let mut refused = error::unauthenticated("invalid token");
        if let Some(oidc) = &self.methods.oidc {
            match oidc.operator(token, self.replica.view.wall()).await {
                Ok(verified) => operator = Some(Arc::new(verified)),
                // Not a token for operators.
                Err(error) if error.reason == Reason::Unauthenticated => refused = error,
                Err(error) => return Err(error),
            }
        }

        let Some(operator) = operator else {
            return self
                .check_workload(token, wanted, from)
                .await?
                .ok_or(refused);
        };

        let view = &*self.replica.view;
        if let Some(wanted) = as_workload(&operator, wanted)
            && let Ok(Some(workload)) = self.issuers.identify(view, token, &wanted, from).await
        {
            return Ok(workload);
        }
        Ok(Caller::Operator(operator))
    }

    /// Identifies a workload. Before a client is refused, the replica catches up with the leader:
    /// it may be new.
    async fn check_workload(
        &self,
        token: &[u8],
        wanted: &Wanted,
        from: Option<IpAddr>,
    ) -> Result<Option<Caller>, Error> {
        let identify = || {
            self.issuers
                .identify(&*self.replica.view, token, wanted, from)
        };
        let mut found = identify().await;
        let is_refused = found
            .as_ref()
            .map_or_else(|e| e.code() == Code::Unauthenticated, Option::is_none);
        if is_refused {
            match wanted.purpose {
                Purpose::Token | Purpose::Backend => self.replica.catch_up_if_possible().await?,
                // A refusal ends the access of a running program, so only a replica that has caught
                // up may refuse.
                Purpose::Bundle => self.replica.catch_up().await?,
                Purpose::OAuth | Purpose::Other => return found,
            }
            found = identify().await;
        }
        found
    }

    /// Admits a caller of a replica without authentication. A web page can let its own host name
    /// lead to this machine (DNS rebinding), so the only DNS names allowed are those that the
    /// replicas advertise.
    pub(super) fn anyone(&self, credentials: &Credentials) -> Result<Caller, Error> {
        let is_advertised = |name: &str| {
            let state = self.replica.latest();
            let mut urls = state
                .replicas
                .values()
                .filter_map(|r| Url::parse(&r.api_address).ok());
            urls.any(|url| url.host_str() == Some(name))
        };

        if credentials.dns_name.as_deref().is_none_or(is_advertised) {
            Ok(Caller::Anyone)
        } else {
            Err(error::new(
                Reason::ForeignSite,
                "without authentication, this replica accepts requests only for localhost, an \
                 IP address or the host of api_advertise; use one of them, or authenticate as a \
                 client",
            ))
        }
    }

    fn check_certificate(&self, credentials: &Credentials) -> Result<Caller, Error> {
        match (&self.methods.certificates, credentials.certificate()) {
            _ if self.methods.is_empty() => self.anyone(credentials),
            (Some(rules), Some(der)) => {
                let operator = Operator::from_certificate(der, rules).ok_or_else(|| {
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

    /// Checks expiry and revocation of a sandbox token. A sandbox may have been created or resumed a
    /// moment ago: the replica catches up with the leader before it refuses the token.
    pub(super) async fn check_sandbox(&self, claims: SandboxClaims) -> Result<Caller, Error> {
        let now = self.replica.now();
        let mut checked = claims.check(&self.replica.latest(), now);
        if matches!(
            checked,
            Err(TokenError::Unknown | TokenError::Suspended(..))
        ) {
            self.replica.catch_up().await?;
            checked = claims.check(&self.replica.latest(), now);
        }
        checked?;
        Ok(Caller::Sandbox(claims))
    }
}

/// Decides which identity rules apply to a token that also identifies an operator. `None` if none
/// do.
///
/// An operator with a role is matched only against the rules of the workspace whose tokens it asks
/// for, and only if its role does not already allow reading them.
fn as_workload(operator: &Operator, wanted: &Wanted) -> Option<Wanted> {
    if wanted.purpose == Purpose::Other {
        return None;
    }
    if wanted.client_id.is_some() || !operator.roles.hold(Role::Reader, &RoleTarget::Anywhere) {
        return Some(wanted.clone());
    }
    // A backend's rule must not take an operator's sandboxes away from it.
    if wanted.purpose == Purpose::Backend {
        return None;
    }

    let workspace = wanted
        .workspace
        .clone()
        .unwrap_or_else(Workspace::default_workspace);
    let may_read = operator
        .roles
        .hold(Role::Editor, &RoleTarget::from(&workspace));

    (!may_read).then(|| Wanted {
        workspace: Some(workspace),
        ..wanted.clone()
    })
}
