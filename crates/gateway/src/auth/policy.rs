//! The policy of who may call which method: one row of [`METHODS`] for each. A method without a row
//! is refused.
//!
//! This check runs before the request is read. It admits an operator that has the role in any
//! workspace; the operation then checks the role on the object that the request is about
//! ([`Call::require`](crate::auth::caller::Call::require)).

use evermint_core::id::Workspace;
use evermint_proto::reason::Reason;

use crate::auth::caller::{Caller, client_denied, role_missing};
pub use crate::auth::methods::METHODS;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};

/// The stream of a shared agent. It checks the limits of its messages and the agent's login itself.
pub(crate) const FOLLOW_PATH: &str = "/evermint.v1.Subscriptions/Follow";

/// The callers that a method allows. It is displayed as in the manual and the OpenAPI document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum AllowedCallers {
    /// Any client, without authentication.
    Anyone,
    /// A sandbox, about itself.
    Sandbox,
    /// A shared agent, with its own credentials.
    #[strum(to_string = "shared agent")]
    Agent,
    /// An operator with this role.
    #[strum(to_string = "{0}")]
    Operator(Role),
    /// A sandbox, about itself; or an operator with this role.
    #[strum(to_string = "sandbox, {0}")]
    SandboxOr(Role),
    /// The client or a backend of a connector, about that connector; or an operator with this role.
    #[strum(to_string = "connector's client, backend, {0}")]
    ClientOr(Role),
    /// A backend, about its own sandboxes; or an operator with this role.
    #[strum(to_string = "backend, {0}")]
    BackendOr(Role),
}

impl AllowedCallers {
    /// The role that an operator needs; `None` if no role counts.
    pub fn role(self) -> Option<Role> {
        match self {
            Self::Operator(role)
            | Self::SandboxOr(role)
            | Self::ClientOr(role)
            | Self::BackendOr(role) => Some(role),
            Self::Anyone | Self::Sandbox | Self::Agent => None,
        }
    }
}

/// Where the role has to be held, for documentation and tests. The operation checks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleScope {
    /// In any workspace.
    Anywhere,
    /// In all workspaces.
    Everywhere,
    /// In the workspace of the request.
    Workspace,
    /// In the workspace of the request, or with `all_workspaces` in all of them.
    WorkspaceOrAll,
    /// In the workspace of the request. With `platform`, only admins may call.
    WorkspaceOrPlatform,
    /// In the workspace of the sandbox that the request names.
    Sandbox,
}

/// One gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MethodPolicy {
    /// `/package.Service/Method`.
    pub path: &'static str,
    /// The callers that may use it.
    pub callers: AllowedCallers,
    /// The scope that an OIDC token needs, if tokens have scopes; empty if none is needed.
    pub scope: &'static str,
    /// Where the role has to be held.
    pub place: RoleScope,
}

impl MethodPolicy {
    /// Whether client and server take turns on one stream, so that the request has no end before
    /// the answer.
    pub(crate) fn is_interactive(&self) -> bool {
        self.path.starts_with("/grpc.reflection.")
    }

    /// Whether the response is a stream that the middleware has to end when the caller's login
    /// does. A watch of a bundle checks that itself.
    pub(crate) fn is_plain_stream(&self) -> bool {
        self.is_interactive() || self.path == "/evermint.v1.Cluster/Backup"
    }

    /// Whether the method changes something or returns secrets to operators.
    pub(crate) fn is_sensitive(&self) -> bool {
        self.callers.role().is_some_and(|role| role > Role::Reader)
    }
}

/// Finds the policy of the gRPC method at `path`.
pub(crate) fn method(path: &str) -> Option<&'static MethodPolicy> {
    // Token reads over HTTP are frequent, so they skip the search of the whole list.
    if path.starts_with("/v1/") {
        return None;
    }
    METHODS.iter().find(|method| method.path == path)
}

/// Checks what is known before the request is read: the kind of caller, its scopes, and that it has
/// the role somewhere.
///
/// # Errors
/// `PERMISSION_DENIED`.
pub(crate) fn check(method: &MethodPolicy, caller: &Caller) -> Result<(), Error> {
    use AllowedCallers::{Agent, Anyone, BackendOr, ClientOr, Sandbox, SandboxOr};

    match (caller, method.callers) {
        (_, Anyone)
        | (Caller::Sandbox(_), Sandbox | SandboxOr(_))
        | (Caller::Client(_), ClientOr(_))
        | (Caller::Anyone, Agent) => Ok(()),
        (Caller::Client(client), BackendOr(_)) if client.config.backend.is_some() => Ok(()),
        (Caller::Client(client), Agent) if client.config.agent => Ok(()),
        (_, Agent) => Err(error::denied("only a shared agent may call this method")),
        (Caller::Client(_), _) => Err(client_denied()),
        (Caller::Sandbox(_), _) => {
            Err(error::denied("sandbox principals may not call this method"))
        }
        (Caller::Anyone | Caller::Operator(_), Sandbox) => {
            Err(error::denied("this method requires a sandbox principal"))
        }
        (
            Caller::Anyone,
            AllowedCallers::Operator(_) | SandboxOr(_) | ClientOr(_) | BackendOr(_),
        ) => Ok(()),
        (
            Caller::Operator(operator),
            AllowedCallers::Operator(role) | SandboxOr(role) | ClientOr(role) | BackendOr(role),
        ) => {
            if !has_scope(operator.scopes.as_ref(), method.scope) {
                let message = format!("scope '{}' required", method.scope);
                return Err(error::new(Reason::ScopeMissing, message));
            }
            if !operator.roles.hold(role, &RoleTarget::Anywhere) {
                return Err(role_missing(role, &RoleTarget::Anywhere));
            }
            Ok(())
        }
    }
}

impl Caller {
    /// Whether the caller may call the method at `path` about a workspace; `None` stands for all of
    /// them.
    pub fn may(&self, path: &str, workspace: Option<&Workspace>) -> bool {
        let Some(method) = method(path) else {
            return false;
        };
        let target = workspace.map_or(RoleTarget::Everywhere, RoleTarget::from);
        check(method, self).is_ok()
            && match (self, method.callers.role()) {
                (Self::Operator(operator), Some(role)) => operator.roles.hold(role, &target),
                _ => true,
            }
    }
}

/// The scope that includes all others.
const ALL_SCOPES: &str = "evermint:all";

fn has_scope(scopes: Option<&std::collections::BTreeSet<String>>, needed: &str) -> bool {
    needed.is_empty()
        || scopes.is_none_or(|scopes| scopes.contains(needed) || scopes.contains(ALL_SCOPES))
}
