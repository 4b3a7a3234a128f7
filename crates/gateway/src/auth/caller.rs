//! The caller of an operation, and the check of its roles.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::audit::{Origin, TEXT_MAX};
use evermint_core::client::OAuthClient;
use evermint_core::id::{Position, ReplicaId, Workspace};
use evermint_core::person::Person;
use evermint_core::port::StateView;
use evermint_core::time::CalendarMs;
use evermint_proto::reason::Reason;

use crate::auth::admin_token::AdminLogin;
use crate::auth::client_session::ClientSession;
use crate::auth::roles::{Role, RoleRule, RoleTarget, Roles};
use crate::auth::sandbox_token::{SandboxClaims, TokenError};
use crate::auth::{certificate, person};
use crate::error::{self, Error};

/// How often a stream or a wait checks that its login was not revoked. Thousands of watches wake at
/// this interval.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Any client of a replica without authentication, or of a method that needs none.
    Anyone,
    /// A caller whose roles decide its access.
    Operator(Arc<Operator>),
    /// A caller that may read only its own bundle.
    Sandbox(SandboxClaims),
    /// An OAuth client, which reads tokens. The client of a connector also manages its connections.
    /// A backend reads none, and manages connections and its own sandboxes.
    Client(ClientSession),
}

impl fmt::Display for Caller {
    /// The form of the audit trail.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anyone => f.write_str("anyone"),
            Self::Operator(operator) => write!(f, "{}:{}", operator.method, operator.subject),
            Self::Sandbox(claims) => write!(f, "sandbox:{}", claims.sandbox),
            Self::Client(client) => write!(f, "client:{}/{}", client.workspace, client.name),
        }
    }
}

/// A person or program that operates the cluster or a workspace of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    /// The name, unique for each authentication method.
    pub subject: String,
    /// A name that people recognize, for the audit trail. Empty if there is none, or the subject is
    /// that name.
    pub display_name: String,
    /// How it authenticated.
    pub method: AuthMethod,
    /// Its roles, which decide the methods that it may call in each workspace.
    pub roles: Roles,
    /// The scopes of its token; `None` if scopes are not checked.
    pub scopes: Option<BTreeSet<String>>,
    /// When its token or certificate expires. The admin token does not expire.
    pub expires_at: Option<CalendarMs>,
    /// The admin token, if it logged in with that.
    pub admin_token: Option<AdminLogin>,
    /// Its record at the time of the login, if it used a personal token.
    pub person: Option<Arc<Person>>,
}

/// How an operator authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum AuthMethod {
    /// The admin token of the configuration.
    AdminToken,
    /// A token of the OpenID provider.
    Oidc,
    /// A client certificate.
    Certificate,
    /// A personal token.
    Person,
}

impl Operator {
    /// An operator whose login does not expire, and has no scopes.
    pub(crate) fn new(method: AuthMethod, subject: String, roles: Roles) -> Self {
        Self {
            subject,
            display_name: String::new(),
            method,
            roles,
            scopes: None,
            expires_at: None,
            admin_token: None,
            person: None,
        }
    }

    /// The operator that a certificate names; `None` if it contains no name.
    pub(crate) fn from_certificate(der: &[u8], rules: &[RoleRule]) -> Option<Self> {
        let (names, expires_at) = certificate::read(der)?;
        let roles = Roles::granted(rules, &names);
        Some(Self {
            expires_at: Some(expires_at),
            ..Self::new(AuthMethod::Certificate, names.first()?.clone(), roles)
        })
    }

    pub(super) fn from_person(person: Arc<Person>) -> Self {
        let (name, roles) = (person.name.to_string(), Roles::from_person(&person));
        Self {
            expires_at: Some(person.expires_at),
            person: Some(person),
            ..Self::new(AuthMethod::Person, name, roles)
        }
    }
}

impl Caller {
    /// The caller's record at the time of the login, if they are a person.
    pub(crate) fn person(&self) -> Option<&Person> {
        match self {
            Self::Operator(operator) => operator.person.as_deref(),
            Self::Anyone | Self::Sandbox(_) | Self::Client(_) => None,
        }
    }

    /// The caller's client, if it is a backend.
    pub(crate) fn backend(&self) -> Option<&OAuthClient> {
        match self {
            Self::Client(client) if client.config.backend.is_some() => Some(client),
            Self::Anyone | Self::Operator(_) | Self::Sandbox(_) | Self::Client(_) => None,
        }
    }

    /// Checks that the caller's token or certificate is still valid, and returns for how long;
    /// `None` means without end. Streams repeat this check, so that none outlives the credentials
    /// that opened it.
    ///
    /// Sandbox tokens expire by the corrected cluster clock, credentials of operators by the wall
    /// clocks of a majority.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`.
    pub(crate) fn check(&self, view: &dyn StateView) -> Result<Option<Duration>, Error> {
        let left = match self {
            Self::Sandbox(claims) => {
                let state = view.state();
                let now = view.now();
                claims.check(&state, now)?;
                match claims.agent {
                    Some((client, proof)) => proof.remaining_for_agent(client, view)?,
                    None => Some(claims.remaining(&state, now)),
                }
            }
            Self::Operator(operator) => {
                if operator
                    .admin_token
                    .as_ref()
                    .is_some_and(AdminLogin::has_ended)
                {
                    return Err(error::new(
                        Reason::TokenRevoked,
                        "the admin token was replaced",
                    ));
                }
                match &operator.person {
                    Some(identified) => Some(person::remaining(identified, view)?),
                    None => operator.expires_at.map(|end| end.since(view.wall())),
                }
            }
            Self::Client(client) if client.config.agent => {
                client.proof.remaining_for_agent(client.id, view)?
            }
            Self::Client(client) => client.proof.remaining(client.id, view)?,
            Self::Anyone => None,
        };

        match left {
            Some(Duration::ZERO) => Err(TokenError::Expired.into()),
            left => Ok(left),
        }
    }

    /// Waits until the login ends, and returns why.
    pub(crate) async fn ended(&self, view: &dyn StateView) -> Error {
        loop {
            match self.check(view) {
                Ok(left) => {
                    let wait =
                        left.map_or(LOGIN_CHECK_INTERVAL, |left| left.min(LOGIN_CHECK_INTERVAL));
                    tokio::time::sleep(wait).await;
                }
                Err(error) => return error,
            }
        }
    }
}

/// One call: its caller, and where it came from.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) caller: Caller,
    pub(crate) from: Option<IpAddr>,
    /// The replica that answers.
    pub(crate) replica: ReplicaId,
}

/// Proof that a call was authorized. Every write needs one, so that an operation without a check
/// does not compile.
#[derive(Clone, Debug)]
pub(crate) struct Permit(Call);

impl Permit {
    /// The caller, for the audit trail.
    pub(crate) fn origin(&self) -> Origin {
        origin(Some(&self.0.caller), self.0.from, self.0.replica)
    }
}

impl Call {
    /// Checks that the caller is an operator with `role` on `target`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub(crate) fn require(
        &self,
        role: Role,
        target: impl Into<RoleTarget>,
    ) -> Result<Permit, Error> {
        let target = target.into();
        match &self.caller {
            Caller::Anyone => Ok(self.permit()),
            Caller::Operator(operator) if operator.roles.hold(role, &target) => Ok(self.permit()),
            Caller::Operator(_) => Err(role_missing(role, &target)),
            Caller::Sandbox(_) => Err(error::denied("sandbox principals may not call this method")),
            Caller::Client(_) => Err(client_denied()),
        }
    }

    /// Checks that the caller is a backend of `workspace`, or an operator with `role` there. The
    /// calling operation has to restrict a backend to its own sandboxes.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub(crate) fn require_backend_or(
        &self,
        role: Role,
        workspace: &Workspace,
    ) -> Result<Permit, Error> {
        match self.caller.backend() {
            Some(backend) if backend.workspace == *workspace => Ok(self.permit()),
            Some(backend) => Err(error::new(
                Reason::PermissionDenied,
                format!(
                    "the backend belongs to the workspace {}, and can use no other",
                    backend.workspace
                ),
            )),
            None => self.require(role, workspace),
        }
    }

    /// Checks that the caller is a sandbox, which acts on itself.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub(crate) fn require_sandbox(&self) -> Result<(SandboxClaims, Permit), Error> {
        match &self.caller {
            Caller::Sandbox(claims) => Ok((*claims, self.permit())),
            Caller::Anyone | Caller::Operator(_) | Caller::Client(_) => {
                Err(error::denied("this method requires a sandbox principal"))
            }
        }
    }

    /// Returns a permit for a client or a sandbox, which needs no role. The calling operation has
    /// to restrict it to its own objects.
    pub(crate) fn permit_own(&self) -> Result<Permit, Error> {
        match &self.caller {
            Caller::Client(_) | Caller::Sandbox(_) => Ok(self.permit()),
            Caller::Anyone | Caller::Operator(_) => {
                Err(error::denied("operators need a role to read live tokens"))
            }
        }
    }

    fn permit(&self) -> Permit {
        Permit(self.clone())
    }
}

/// The error for a client or a backend that makes a call for which it would need a role.
pub(crate) fn client_denied() -> Error {
    error::denied("this call is for operators, and not for a client or a backend")
}

/// The audit entry of a caller; `None` if it did not authenticate.
pub(crate) fn origin(caller: Option<&Caller>, from: Option<IpAddr>, replica: ReplicaId) -> Origin {
    let mut who = caller.map_or_else(|| "unknown".to_owned(), ToString::to_string);
    who.truncate(who.floor_char_boundary(TEXT_MAX));

    let mut name = match caller {
        Some(Caller::Operator(operator)) => operator.display_name.clone(),
        _ => String::new(),
    };
    name.truncate(name.floor_char_boundary(TEXT_MAX));
    Origin {
        login: caller
            .and_then(Caller::person)
            .map_or(Position(0), |person| person.changed_at),
        who,
        name,
        from: from.map(|ip| ip.to_string()).unwrap_or_default(),
        replica,
    }
}

/// The error for an operator who lacks `role` on `target`.
pub(crate) fn role_missing(role: Role, target: &RoleTarget) -> Error {
    let (role, place) = match target {
        RoleTarget::Platform => (Role::Admin, String::new()),
        RoleTarget::Anywhere => (role, String::new()),
        RoleTarget::Everywhere => (role, " in all workspaces".to_owned()),
        RoleTarget::In(workspace) => (role, format!(" in workspace {workspace}")),
    };
    error::new(
        Reason::RoleMissing,
        format!("role '{role}' required{place}"),
    )
}
