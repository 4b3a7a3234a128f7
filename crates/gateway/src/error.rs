//! Errors of calls, independent of the API that reports them.
//!
//! The code says what the caller can do next. The reason is stable, for programs; the message is
//! for people.

use std::fmt::Display;
use std::time::Duration;

use evermint_core::command::{Kind, Refusal};
use evermint_core::field::FieldError;
use evermint_core::id::{Position, Workspace};
use evermint_core::mint::Failure;
use evermint_core::port::ProposeError;
use evermint_core::suggest;
use evermint_core::suggestion::{inert, name_credential};
use evermint_proto::reason::Reason;
use evermint_proto::v1::LoginRequired;
use evermint_protocol::reader::ReadRefusal;
use tonic::Code;

use crate::ports::ControlError;

/// Retry delay while the cluster has no leader.
const RETRY_LEADER: Duration = Duration::from_millis(500);
/// Retry delay when only this replica cannot serve the call, and another one can.
const RETRY_ELSEWHERE: Duration = Duration::from_millis(50);
/// Retry delay of a login that was refused because too many were waiting.
const RETRY_LOGIN: Duration = Duration::from_secs(1);

/// Maximum length of a message, in bytes. gRPC sends it in an HTTP header.
const MESSAGE_MAX: usize = 2048;

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    /// The error reason for programs, which is stable.
    pub(crate) reason: Reason,
    /// The message for people; never contains a secret.
    pub(crate) message: String,
    /// When a retry can succeed, if it can without a change by the caller.
    pub(crate) retry_after: Option<Duration>,
    /// The invalid fields of the request.
    pub(crate) fields: Vec<FieldError>,
    /// The login that a user has to make.
    pub(crate) login: Option<Box<LoginRequired>>,
}

impl Error {
    /// The gRPC code, which tells the caller what it can do next.
    pub(crate) fn code(&self) -> Code {
        self.reason.code()
    }

    /// Adds a retry delay.
    pub(crate) fn retry(mut self, after: Duration) -> Self {
        self.retry_after = Some(after);
        self
    }
}

/// An error without a retry delay.
pub(crate) fn new(reason: Reason, message: impl Into<String>) -> Error {
    Error {
        reason,
        message: truncated(message.into()),
        retry_after: None,
        fields: Vec::new(),
        login: None,
    }
}

/// This replica cannot serve the call, but another one can.
fn elsewhere(reason: Reason, problem: impl Display) -> Error {
    new(reason, format!("{problem}; ask another replica")).retry(RETRY_ELSEWHERE)
}

fn truncated(mut message: String) -> String {
    if message.len() > MESSAGE_MAX {
        message.truncate(message.floor_char_boundary(MESSAGE_MAX));
        message.push('…');
    }
    message
}

/// One or more fields of the request are invalid.
pub(crate) fn invalid(fields: Vec<FieldError>) -> Error {
    /// Maximum number of fields that one error lists.
    const FIELDS_MAX: usize = 16;
    let more = fields.len().saturating_sub(FIELDS_MAX);
    let listed = fields.into_iter().take(FIELDS_MAX).collect::<Vec<_>>();
    let problems: Vec<_> = listed.iter().map(FieldError::to_string).collect();
    let mut message = problems.join("; ");
    if more > 0 {
        message.push_str(&format!("; and {more} more"));
    }

    Error {
        message,
        fields: listed,
        ..new(Reason::InvalidArgument, "")
    }
}

pub(crate) fn invalid_field(field: &str, problem: &str) -> Error {
    invalid(vec![FieldError::new(field, problem)])
}

/// The API has no such method.
pub(crate) fn unimplemented(path: &str) -> Error {
    let message = if path.starts_with("/openshell.") {
        "this server does not implement OpenShell's API; let OpenShell get its tokens from the \
         token endpoint /oauth2/token: `evermint integrate openshell --provider PROVIDER \
         --client-id ID --workspace WORKSPACE` prints the configuration"
    } else {
        "unknown method; this server implements the API evermint.v1"
    };
    new(Reason::Unimplemented, message)
}

pub(crate) fn unauthenticated(message: &'static str) -> Error {
    new(Reason::Unauthenticated, message)
}

/// The caller may not do this.
pub(crate) fn denied(message: &'static str) -> Error {
    new(Reason::PermissionDenied, message)
}

/// The call needs an audit record, which cannot be written.
pub(crate) fn no_audit_record(problem: &str) -> Error {
    new(
        Reason::NoAuditRecord,
        format!("audit records cannot be written, and this call needs one: {problem}"),
    )
}

pub(crate) fn rate_limited(wait: Duration) -> Error {
    let message = "too many calls; wait before the next one";
    // Rounded up, so that a caller who waits exactly this long is admitted.
    new(Reason::RateLimited, message).retry(wait + Duration::from_millis(1))
}

/// Too many logins from addresses with failed logins are waiting.
pub(crate) fn too_many_logins() -> Error {
    let message = "too many failed logins from this address; wait before the next one";
    new(Reason::TooManyLogins, message).retry(RETRY_LOGIN)
}

/// Unfinished requests of unauthenticated callers use up their budget of memory.
pub(crate) fn too_many_requests() -> Error {
    new(
        Reason::ResourceExhausted,
        "too many unfinished requests of unauthenticated callers",
    )
}

pub(crate) fn too_large(max: usize) -> Error {
    new(
        Reason::MessageTooLarge,
        format!("decoded message length too large: the limit is {max} bytes"),
    )
}

pub(crate) fn too_slow() -> Error {
    new(Reason::RequestTooSlow, "the request did not arrive in time")
}

/// The client closed the connection while it sent the request.
pub(crate) fn request_aborted() -> Error {
    new(Reason::Cancelled, "the request was aborted")
}

/// Shortens the list in [`Refusal::InUse`], which can name thousands of sandboxes.
fn first_users(list: &str) -> String {
    const NAMED_MAX: usize = 5;

    // The list has sandboxes first, so the other kinds of object stay visible too.
    let (sandboxes, others): (Vec<_>, Vec<_>) = list
        .split(", ")
        .partition(|user| user.starts_with("sandbox "));
    let named = sandboxes
        .iter()
        .take(NAMED_MAX)
        .chain(others.iter().take(NAMED_MAX));
    let named = Vec::from_iter(named.copied());

    match sandboxes.len() + others.len() - named.len() {
        0 => list.to_owned(),
        more => format!("{}, and {more} more", named.join(", ")),
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let reason = match refusal {
            Refusal::NotBootstrapped => {
                return new(Reason::NotBootstrapped, refusal.to_string()).retry(RETRY_LEADER);
            }
            Refusal::NotFound(_) => Reason::NotFound,
            Refusal::AlreadyExists(_) => Reason::AlreadyExists,
            Refusal::VersionMismatch { .. } => Reason::VersionMismatch,
            Refusal::BadSetting(_) => Reason::BadSetting,
            Refusal::TooMany { .. } => Reason::TooMany,
            Refusal::InUse { kind, by } => {
                let by = first_users(&by);
                return new(Reason::InUse, Refusal::InUse { kind, by }.to_string());
            }
            Refusal::RefreshManaged(_) => Reason::RefreshManaged,
            Refusal::Pushed => Reason::Pushed,
            Refusal::NoRefresh => Reason::NoRefresh,
            // `apply` can store this refusal's own text, so its incomplete command has to stay.
            Refusal::KeyCollision { key, provider, .. } => {
                let message = format!(
                    "credential {key} already comes from provider {provider}; {} gives one of \
                     them another name",
                    suggest!("sandbox attach SANDBOX PROVIDER --variable {}=NAME", key)
                );
                return new(Reason::KeyCollision, message);
            }
            Refusal::NotAttachable { .. } | Refusal::NoLongerAdmin => Reason::PermissionDenied,
            Refusal::OutputOf { .. } => Reason::OutputOf,
            Refusal::ClusterCaChanges => Reason::ClusterCaChanges,
            Refusal::NoClusterCa => Reason::NoClusterCa,
            Refusal::OtherWorkspace => Reason::OtherWorkspace,
            Refusal::TicketOutstanding => Reason::TicketOutstanding,
            Refusal::HoldsGrants { .. } | Refusal::SingleVoter | Refusal::LastReplica => {
                Reason::Refused
            }
            Refusal::NoClientSecret => Reason::NoClientSecret,
            Refusal::NotRevocable(_) => Reason::NotRevocable,
            Refusal::GrantAtStake(_) => Reason::GrantAtStake,
            Refusal::KeysChanged => Reason::KeysChanged,
            Refusal::Connector { .. } => Reason::FailedPrecondition,
            Refusal::FeatureLevel { .. } => Reason::FeatureLevel,
            Refusal::Internal | Refusal::TooOld => Reason::Internal,
            // The remaining refusals answer commands of owners and leaders, which do not use the
            // gateway.
            _ => Reason::Stale,
        };
        new(reason, refusal.to_string())
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Unavailable(_) => {
                new(Reason::NoLeader, error.to_string()).retry(RETRY_LEADER)
            }
            ProposeError::Unknown(_) => new(
                Reason::OutcomeUnknown,
                format!("{error}; check the state before you retry"),
            ),
        }
    }
}

impl From<ControlError> for Error {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::Refused(why) => new(Reason::Refused, why),
            ControlError::Minting(why) => new(Reason::TicketOutstanding, why),
            ControlError::Propose(error) => error.into(),
        }
    }
}

impl From<ReadRefusal> for Error {
    fn from(refusal: ReadRefusal) -> Self {
        match refusal {
            ReadRefusal::NeverCaughtUp => elsewhere(Reason::NeverCaughtUp, refusal),
            ReadRefusal::CutOff(_) => elsewhere(Reason::CutOff, refusal),
            ReadRefusal::Behind => elsewhere(Reason::Behind, refusal),
        }
    }
}

/// The write is committed, but this replica has not applied it yet.
pub(crate) fn not_applied_yet(position: Position) -> Error {
    new(
        Reason::DoneElsewhere,
        format!(
            "the write took effect at position {position}, which this replica has not applied yet"
        ),
    )
}

/// This replica has not applied the position that the caller needs.
pub(crate) fn behind(applied: Position, wanted: Position) -> Error {
    let problem = format!("this replica has applied position {applied}, not yet {wanted}");
    elsewhere(Reason::Behind, problem)
}

pub(crate) fn no_data_key() -> Error {
    let problem = "this replica has not loaded the data key yet";
    elsewhere(Reason::NoDataKey, problem)
}

/// This replica runs its maximum number of dry runs.
pub(crate) fn busy() -> Error {
    elsewhere(Reason::Busy, "this replica is busy with other dry runs")
}

pub(crate) fn shutting_down() -> Error {
    elsewhere(Reason::ShuttingDown, "this replica is shutting down")
}

/// A request to the issuer failed before anything was written.
pub(crate) fn not_written(reason: Reason, what: &str, failure: &Failure) -> Error {
    let Failure { cause, remedy, .. } = failure;
    let mut message = format!("{what}, so nothing was changed: {cause}");
    if !remedy.is_empty() {
        message.push_str(&format!("; {}", with_placeholders(remedy)));
    }
    new(reason, message)
}

/// A remedy of the minter, for a message that also quotes the issuer. Front ends add no cluster to
/// such a message, so its commands must not name an object that another cluster could have too.
pub(crate) fn with_placeholders(remedy: &str) -> String {
    name_credential(remedy, "WORKSPACE", "PROVIDER", "KEY")
}

/// A user has no grant that works.
pub(crate) fn login_required(login: LoginRequired, workspace: &Workspace) -> Error {
    let LoginRequired {
        connector,
        user,
        grant,
        link_path,
        ..
    } = &login;
    let command = suggest!("connector link {} --user {}", connector, user).in_workspace(workspace);
    let user = inert(user);
    let problem = match grant.as_str() {
        "missing" => format!("user {user} has not connected {connector}"),
        "other-account" => format!("user {user} has connected another account to {connector}"),
        _ => format!("the grant of user {user} for {connector} has expired or was revoked"),
    };
    let message = if grant == "missing" && link_path.is_empty() {
        format!("user {user} has not stored an API key for {connector}")
    } else if grant == "other-account" {
        let attach = suggest!("sandbox attach SANDBOX {}", connector).in_workspace(workspace);
        format!("{problem}; {attach} lets the sandbox use it")
    } else {
        format!("{problem}; create a link for the user with POST {link_path} or {command}")
    };

    Error {
        login: Some(Box::new(login)),
        ..new(Reason::LoginRequired, message)
    }
}

/// There is no object of this name.
pub(crate) fn not_found(kind: Kind, name: impl Display) -> Error {
    new(Reason::NotFound, inert(&format!("{kind} {name} not found")))
}

/// This replica has stored no unread response for the credential.
pub(crate) fn no_response(credential: impl Display) -> Error {
    new(
        Reason::NotFound,
        format!("this replica has stored no response of the issuer for {credential}"),
    )
}

/// A fault of this replica. The cause belongs in its log, not in the message.
pub(crate) fn internal(message: &'static str) -> Error {
    new(Reason::Internal, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_lists_at_most_sixteen_fields_and_counts_the_rest() {
        let problems: Vec<_> = (0..20)
            .map(|i| FieldError::new(format!("config[\"{i}\"]"), "must not be empty"))
            .collect();
        let error = invalid(problems.clone());
        let start = "config[\"0\"] must not be empty; config[\"1\"] must not be empty; ";
        assert!(error.message.starts_with(start), "{error}");
        assert!(error.message.ends_with("; and 4 more"), "{error}");
        assert_eq!(error.fields, problems[..16]);
    }

    #[test]
    fn errors_that_pass_have_a_retry_delay() {
        for error in [
            ProposeError::Unavailable("no votes".to_owned()).into(),
            ReadRefusal::NeverCaughtUp.into(),
            behind(Position(3), Position(7)),
            shutting_down(),
        ] {
            assert_eq!(error.code(), Code::Unavailable);
            assert!(error.retry_after.is_some(), "{error:?}");
        }
        let unknown: Error = ProposeError::Unknown("connection lost".to_owned()).into();
        assert_eq!(unknown.code(), Code::DeadlineExceeded);
        assert_eq!(unknown.retry_after, None);
    }

    #[test]
    fn a_long_message_is_truncated_between_characters() {
        let truncated = truncated("ü".repeat(5000));
        assert!(truncated.len() < 2100 && truncated.ends_with('…'));
    }
}
