//! The API of a replica: the gRPC services of `evermint.v1`, their JSON form, OAuth 2.0 and the
//! pages of logins.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! [`serve`] is the entry point. The gateway knows nothing of Raft, issuers or actors: it reaches
//! them through the traits in [`Ports`].
//!
//! A call passes through `transport`, which authenticates it with `auth`, to a handler in `api`.
//! The handler checks the caller's role, and then reads the state or proposes a command.
//!
//! | module | contents |
//! | --- | --- |
//! | `server` | configuration, TLS, start and stop |
//! | `transport` | the middleware around every call, and health checks |
//! | `auth` | identifies callers; roles, and the policy of who may call which method |
//! | `limits` | rate limits and quotas |
//! | `api` | one function for each method of each protocol |
//! | `operations` | what these share: writing to the log, planning changes, reading tokens |
//! | `bundle` | builds and caches bundles, which hold everything that the agent of a sandbox needs |
//! | `replica_state` | reads of the replicated state, as fresh as the caller needs |
//! | `validate`, `error`, `reason` | problems of request fields, and errors with stable reasons |

mod api;
mod auth;
mod bundle;
mod error;
#[cfg(test)]
mod error_reference;
mod limits;
mod login_advice;
mod metrics;
mod operations;
mod ports;
mod replica_state;
mod server;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod transport;
mod validate;

pub use api::grpc::encode::audit as encode_audit_record;
pub use api::grpc::status::{REASON, RETRY, field_errors};
pub use api::local::{LocalApi, LocalChannel, LocalClient, LocalLogin};
pub use auth::admin_token::{AdminLogin, AdminToken};
pub use auth::caller::{AuthMethod, Caller, Operator};
pub use auth::client_session::ClientSession;
pub use auth::identity::identity_rules::{InvalidIssuer, check_issuer};
pub use auth::identity::jwks::KEEP as OIDC_KEYS_KEPT;
pub use auth::identity::oidc::Oidc;
pub use auth::policy::{AllowedCallers, METHODS, MethodPolicy, RoleScope};
pub use auth::roles::{NotARule, Role as CallerRole, RoleRule, Roles};
pub use auth::sandbox_token::SandboxClaims;
pub use limits::bounds::Bounds;
pub use metrics::Metrics;
pub use operations::login::address::{InvalidAddress, LoginConfig, web_address};
pub use ports::{
    AuditExport, BackupPieces, ClusterControl, ControlError, MemberRole, MemberStatus, Ports,
    ProgramSetting, RaftStatus, RefreshPolicy, StoredResponses, Web,
};
pub use replica_state::ReadLimits;
pub use server::{ClientCertificates, Config, TlsFiles, serve};
