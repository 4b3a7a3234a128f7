//! The reasons of errors: stable words for programs. `docs/reference/errors.md` is generated from
//! them.

use tonic::{Code, Status};

use crate::metadata::REASON;

macro_rules! reasons {
    ($($name:ident $text:literal $code:ident: $meaning:literal, $remedy:literal;)*) => {
        /// The reason of an error.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Reason {
            $(#[doc = $meaning] $name,)*
        }

        impl Reason {
            /// The reason with this word. `None` for the reason of a later release.
            pub fn parse(word: &str) -> Option<Self> {
                match word {
                    $($text => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The word for programs.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }

            /// The caller's next step
            /// ([gRPC status codes](https://grpc.io/docs/guides/status-codes/)).
            pub fn code(self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                }
            }
        }

        /// All reasons, with the meaning and the remedy for people.
        pub const REFERENCE: &[(Reason, &str, &str)] = &[$((Reason::$name, $meaning, $remedy)),*];
    };
}

reasons! {
    Aborted "aborted" Aborted: "The call was interrupted by another change.", "Repeat the call.";
    AgentRefused "agent-refused" PermissionDenied:
        "A sandbox secret was sent without the credentials of a shared agent.",
        "Start the agent with a client from `evermint client create --agent`.";
    AlreadyExists "already-exists" AlreadyExists:
        "The name is taken.",
        "Choose another name, or change the existing object.";
    AmbiguousCredential "ambiguous-credential" FailedPrecondition:
        "The request matches several credentials.",
        "Name one, as PROVIDER/KEY.";
    ClusterCaChanges "authority-changes" FailedPrecondition:
        "The certificate authority of the cluster is being replaced.",
        "Wait until `evermint keys status` shows that it has finished.";
    BadSetting "bad-setting" InvalidArgument:
        "A cluster setting has an invalid value.",
        "Correct the setting that the message names.";
    Behind "behind" Unavailable:
        "The replica has not applied a change that the call needs.",
        "Ask another replica, or repeat the call.";
    BuiltIn "built-in" FailedPrecondition:
        "Built-in profiles cannot be deleted.",
        "Delete your own profile, or leave this one.";
    Busy "busy" Unavailable:
        "The replica is already running as many credential tests as it allows.",
        "Ask another replica, or wait.";
    Cancelled "cancelled" Cancelled: "The client cancelled the call.", "Nothing.";
    ClientExpired "client-expired" Unauthenticated:
        "The OAuth client has expired.",
        "Create a new one with `evermint client create`.";
    CutOff "cut-off" Unavailable:
        "The replica has had no contact with a leader for longer than `max_staleness`.",
        "Ask another replica, and look at `evermint cluster status`.";
    DeadlineExceeded "deadline-exceeded" DeadlineExceeded:
        "The call took too long.",
        "Check the state before you repeat a change.";
    DoneElsewhere "done-elsewhere" DeadlineExceeded:
        "The change took effect, but the replica has not applied it yet.",
        "Do not repeat the change. Read it from another replica, or later.";
    FailedPrecondition "failed-precondition" FailedPrecondition:
        "The state of the cluster does not allow the call.",
        "Do what the message says.";
    FeatureLevel "feature-level" FailedPrecondition:
        "Some replicas run an older version, which does not know this change.",
        "Update all replicas, and repeat the call.";
    ForeignSite "foreign-site" PermissionDenied:
        "The request comes from a web page, or is unauthenticated and has a `Host` that is not \
         the replica's.",
        "Call the API from a program, at `localhost` or at the address in `api.advertise`.";
    GrantAtStake "grant-at-stake" FailedPrecondition:
        "The issuer may revoke the whole grant together with the token.",
        "Delete the refresh with its grant, or let the token expire ([revocation](../guides/revocation.md)).";
    IdempotencyKeyInUse "idempotency-key-in-use" Aborted:
        "The first request with this idempotency key is still running.",
        "Repeat the request later.";
    IdempotencyKeyReused "idempotency-key-reused" InvalidArgument:
        "The idempotency key was used for another request.",
        "Give each write a key of its own.";
    IdempotencyKeyUnanswered "idempotency-key-unanswered" FailedPrecondition:
        "The first request with this idempotency key may have taken effect, but its response \
         was not stored.",
        "Check the state before you repeat the change with a new key.";
    IdentityTaken "identity-taken" FailedPrecondition:
        "A client or a sandbox of another workspace may accept the same identity tokens.",
        "Use other claims, or [`--require-workspace`](../concepts/access.md#identity-rules-of-several-workspaces).";
    InUse "in-use" FailedPrecondition:
        "Other objects need this one.",
        "Detach or delete the objects that the message names.";
    Internal "internal" Internal: "The replica had an internal error.", "Look for the cause in its log, and report it.";
    InvalidArgument "invalid-argument" InvalidArgument:
        "A field of the request is missing or has a wrong value.",
        "Correct the fields that the message names.";
    KeyCollision "key-collision" FailedPrecondition:
        "Two providers of the sandbox have a credential with the same key.",
        "Detach one of them, or rename the credential.";
    KeysChanged "keys-changed" Aborted: "The keys of the cluster were changed at the same time.", "Repeat the call.";
    LinkInvalid "link-invalid" FailedPrecondition:
        "The link or the confirmation of a login is unknown, has expired, or was used.",
        "Create a new link.";
    LoginFailed "login-failed" FailedPrecondition:
        "The issuer gave no refresh token for the login of a user. Nothing was changed.",
        "Correct the cause in the message, and repeat `evermint provider login`.";
    LoginRequired "login-required" FailedPrecondition:
        "The user has not connected, or the grant has expired or was revoked.",
        "Send the user a [link](../guides/connectors.md).";
    MaterialRefused "material-refused" FailedPrecondition:
        "The issuer refuses the new credential. Nothing was changed.",
        "Correct the secret or the settings that the message names.";
    MessageTooLarge "message-too-large" OutOfRange:
        "The request is longer than the [limit](limits.md).",
        "Split the request.";
    NetworkNotAllowed "network-not-allowed" PermissionDenied:
        "The OAuth client may not authenticate from this address.",
        "Call from one of its networks, which `evermint client get` shows.";
    NeverCaughtUp "never-caught-up" Unavailable:
        "The replica has just started, and does not know the current state yet.",
        "Ask another replica, or wait.";
    NoAuditRecord "no-audit-record" FailedPrecondition:
        "Audit records cannot be exported, and `audit.required` is set.",
        "Repair the target of `audit.export`.";
    NoClusterCa "no-authority" FailedPrecondition:
        "The cluster has no certificate authority of its own.",
        "Nothing: its replicas join without a token.";
    NoClientSecret "no-client-secret" FailedPrecondition:
        "The OAuth client has no secret that can be replaced.",
        "Replace its key or certificate instead.";
    NoDataKey "no-data-key" Unavailable:
        "The replica has not loaded the data key yet.",
        "Ask another replica. If it lasts, look at the log.";
    NoLeader "no-leader" Unavailable:
        "The replica is not in contact with a leader. Nothing was changed.",
        "Repeat the call, at another replica if you can. If it lasts, look at `evermint cluster status`.";
    NoLiveToken "no-live-token" Unavailable:
        "The credential has no usable token now.",
        "Look for the cause with `evermint explain`.";
    NoOidcKeys "no-oidc-keys" Unavailable:
        "The replica cannot fetch the keys of the OpenID provider.",
        "Look for the cause in its log.";
    NoPublicUrl "no-public-url" FailedPrecondition:
        "The replica does not know the address at which browsers reach its login pages.",
        "Set `login.public_url`.";
    NoRefresh "no-refresh" FailedPrecondition:
        "No refresh mints this credential.",
        "Configure one with `evermint provider refresh configure`.";
    NotBootstrapped "not-bootstrapped" Unavailable: "The cluster has not started yet.", "Start the other replicas.";
    NotFound "not-found" NotFound: "There is no object with this name.", "Check the name and the workspace.";
    NotRevocable "not-revocable" FailedPrecondition:
        "The issuer of the credential has no endpoint for revocations.",
        "Revoke the token at the issuer, or let it expire.";
    OtherWorkspace "other-workspace" FailedPrecondition:
        "The objects are in different workspaces.",
        "Use objects of one workspace.";
    OutcomeUnknown "outcome-unknown" DeadlineExceeded:
        "The connection was lost after the change was sent. It may have taken effect.",
        "Check the state before you repeat the change.";
    OutputOf "output-of" FailedPrecondition:
        "Another credential of the provider uses the same name.",
        "Change the credential that the message names first.";
    PermissionDenied "permission-denied" PermissionDenied:
        "Callers of this kind may not call the method.",
        "Authenticate as a caller that the [table of \
         methods](../concepts/access.md#all-methods) allows.";
    Pushed "pushed" FailedPrecondition:
        "Another system sends the values of this credential, so they cannot be minted.",
        "Let that system send a new value.";
    RateLimited "rate-limited" ResourceExhausted:
        "The caller makes too many calls.",
        "Wait as long as the response says, or raise `limit.calls_per_second`.";
    RefreshManaged "refresh-managed" FailedPrecondition:
        "A refresh manages the value of this credential.",
        "Delete the refresh first, or rotate the credential.";
    Refused "refused" FailedPrecondition: "The change would harm the cluster.", "Do what the message says first.";
    RequestTooSlow "request-too-slow" DeadlineExceeded:
        "The request did not arrive in time.",
        "Check the network, and repeat the call.";
    ResourceExhausted "resource-exhausted" ResourceExhausted:
        "Unauthenticated requests are using too much memory.",
        "Wait, and repeat the call.";
    RoleMissing "role-missing" PermissionDenied:
        "The operator lacks a role.",
        "Ask for the [role](../concepts/access.md#roles) that the message names.";
    ScopeMissing "scope-missing" PermissionDenied:
        "The token lacks a scope.",
        "Request a token with the scope that the message names.";
    ShuttingDown "shutting-down" Unavailable: "The replica is being stopped.", "Ask another replica.";
    Stale "stale" Aborted: "The state has changed since the call began.", "Repeat the call.";
    TicketOutstanding "ticket-outstanding" FailedPrecondition:
        "The credential is being minted.",
        "Wait for the mint to finish, and retry.";
    TokenExpired "token-expired" Unauthenticated:
        "The token or the certificate of the caller has expired.",
        "Log in again, or create a new token.";
    TokenRevoked "token-revoked" Unauthenticated:
        "The token was revoked or replaced, or the client has a new secret.",
        "Create a new token, or use the new secret.";
    TokenUnknown "token-unknown" Unauthenticated:
        "The sandbox of the token was deleted.",
        "Create the sandbox and its token again.";
    TooMany "too-many" InvalidArgument:
        "The request or the object has too many parts.",
        "Stay below the number in the message.";
    TooManyLogins "too-many-logins" ResourceExhausted:
        "Too many authentication attempts from this address have failed.",
        "Correct the credentials, and wait a second.";
    Unauthenticated "unauthenticated" Unauthenticated:
        "The caller's credentials are missing or invalid.",
        "Check the token, the secret or the certificate ([access](../concepts/access.md)).";
    Unavailable "unavailable" Unavailable:
        "The replica is temporarily unavailable.",
        "Ask another replica, or repeat the call.";
    Unimplemented "unimplemented" Unimplemented:
        "The replica does not know the method.",
        "Update the replica, or use an older client.";
    UnknownCredential "unknown-credential" NotFound:
        "There is no such credential, or the caller may not read it.",
        "Check the name, and the credentials of the client.";
    UnsupportedGrantType "unsupported-grant-type" InvalidArgument:
        "The token endpoint does not support the grant type.",
        "Use one of the [supported ones](../guides/http-tokens.md).";
    VersionMismatch "version-mismatch" Aborted:
        "Somebody else has changed the object.",
        "Read the object again, and repeat the change.";
    WorkspaceFull "workspace-full" ResourceExhausted:
        "The workspace has reached its limit for such objects.",
        "Delete some, or raise the [limit](limits.md).";
    WrongUser "wrong-user" PermissionDenied:
        "The link was made for somebody else. The login was discarded.",
        "Create a link for this user.";
}

impl Reason {
    /// The reason in an error of a gateway. `None` if the error has none that this release knows.
    pub fn from_status(status: &Status) -> Option<Self> {
        Self::parse(status.metadata().get(REASON)?.to_str().ok()?)
    }

    /// Whether the message of such an error quotes an issuer. No part of it may then be taken for
    /// a command that Evermint suggests.
    pub fn quotes_issuer(self) -> bool {
        matches!(self, Self::LoginFailed | Self::MaterialRefused)
    }

    /// The reason of an error that tonic made.
    pub fn from_code(code: Code) -> Self {
        match code {
            Code::Cancelled => Self::Cancelled,
            Code::InvalidArgument => Self::InvalidArgument,
            Code::DeadlineExceeded => Self::DeadlineExceeded,
            Code::NotFound => Self::NotFound,
            Code::AlreadyExists => Self::AlreadyExists,
            Code::PermissionDenied => Self::PermissionDenied,
            Code::ResourceExhausted => Self::ResourceExhausted,
            Code::FailedPrecondition => Self::FailedPrecondition,
            Code::Aborted => Self::Aborted,
            // tonic's code for a message beyond the limit.
            Code::OutOfRange => Self::MessageTooLarge,
            Code::Unimplemented => Self::Unimplemented,
            Code::Unavailable => Self::Unavailable,
            Code::Unauthenticated => Self::Unauthenticated,
            Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss => Self::Internal,
        }
    }
}
