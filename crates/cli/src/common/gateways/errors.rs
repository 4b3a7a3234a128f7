//! Turns a failed call into an error that tells the operator what to do.

use std::sync::Arc;

use evermint_core::field::FieldError;
use evermint_core::suggestion::Suggestion;
use evermint_process::exit::advised;
use evermint_proto::metadata::REASON;
use evermint_proto::reason::Reason;
use evermint_report::words::text_or;
use evermint_tls::ConnectFailure;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::remedies::{self, Login};
use crate::common::hints::{self, hint};

const BROKEN_CONNECTION: &str =
    "check the state before you retry: the connection to the gateway broke during the call";

/// The advice for a change that the cluster refuses while a mint is running.
pub const AFTER_THE_MINT: &str = "repeat the command when the running mint has finished; by default, that takes at most \
     a minute";

/// Converts the error of a gateway, and adds a remedy.
pub fn explain(url: &str, status: &Status) -> anyhow::Error {
    explain_for(url, status, None)
}

/// Like [`explain`], with a remedy for a refused `login`.
pub(super) fn explain_for(url: &str, status: &Status, login: Option<&Login>) -> anyhow::Error {
    let message = text_or(status.message(), status.code().description());
    let reason = Reason::from_status(status);
    let quotes_issuer = reason.is_some_and(Reason::quotes_issuer);
    // The remedy for such a token is an admin's command, which must not get this caller's options.
    let is_for_admin = matches!(reason, Some(Reason::TokenExpired | Reason::TokenRevoked));
    let origin = if hints::goes_without_saying(url) {
        String::new()
    } else {
        format!(" (gateway {url})")
    };
    let problem = match field_errors(status).as_slice() {
        [] if quotes_issuer || is_for_admin => format!("{message}{origin}"),
        [] => format!("{}{origin}", hints::target().complete(message)),
        [problem] => format!("{problem}{origin}"),
        problems => {
            let lines: String = problems.iter().map(|p| format!("\n  {p}")).collect();
            format!("{} fields are wrong{origin}{lines}", problems.len())
        }
    };

    match remedy(status, login) {
        Some(advice) => advised(problem, advice),
        None => anyhow::anyhow!(problem),
    }
}

/// What the operator can do about an error, chosen by its gRPC code and the gateway's reason.
fn remedy(status: &Status, login: Option<&Login>) -> Option<String> {
    // Without any reason, the error is from the connection and not from a gateway.
    let has_reason = status.metadata().contains_key(REASON);

    let advice: &str = match (status.code(), Reason::from_status(status)) {
        // People belong to no workspace.
        (Code::NotFound, _) if status.message().starts_with("person ") => {
            &format!("{} shows the existing names", hint!("person list"))
        }
        (Code::NotFound, _) => &match list_command(status.message()) {
            Some(list) => {
                format!("check the name and the --workspace; {list} shows the existing names")
            }
            None => "check the name and the --workspace".to_owned(),
        },
        // A connector is stored as a provider, and has these two commands too.
        (Code::AlreadyExists, _) if status.message().starts_with("provider ") => {
            "choose another name, or use update instead of create to change it"
        }
        (Code::AlreadyExists, _) => "choose another name, or change or delete the existing object",
        (_, Some(Reason::VersionMismatch)) => {
            "read it again, then repeat the change with its current version"
        }
        (_, Some(Reason::InUse)) => {
            "detach it from its sandboxes and clients, and delete its routes first"
        }
        (_, Some(Reason::RefreshManaged)) => &format!(
            "{} first, or reconfigure the refresh",
            hint!("provider refresh delete PROVIDER --credential-key KEY")
        ),
        // The message has the remedy for the issuer's own error.
        (_, Some(Reason::MaterialRefused)) if hints::is_short() => return None,
        (_, Some(Reason::MaterialRefused)) => {
            "correct that and run the command again; an issuer may take two minutes to \
             recognize a new secret or role"
        }
        (_, Some(Reason::TicketOutstanding)) => AFTER_THE_MINT,
        (_, Some(Reason::LoginFailed)) => "run the command again, and log in",
        (_, Some(Reason::LinkInvalid | Reason::WrongUser)) => {
            "create a new link, and log in with it"
        }
        (_, Some(Reason::NoPublicUrl)) => {
            "set login.public_url on each replica to the HTTPS address at which browsers reach the cluster"
        }
        (_, Some(Reason::NoRefresh)) => &format!(
            "a static key is not minted: {} replaces it, and {} shows how to add a refresh",
            hint!("provider update NAME --credential KEY=@FILE"),
            hint!("provider refresh configure --help")
        ),
        (_, Some(Reason::NotRevocable)) => {
            "leave out --revoke, and revoke it at the issuer yourself; for an OAuth grant, you can \
             instead configure the refresh with --revoke-url and the same secrets"
        }
        (_, Some(Reason::GrantAtStake)) => &format!(
            "rotate without --revoke: the old token will expire; {} revokes the whole grant",
            hint!("provider refresh delete PROVIDER --credential-key KEY --revoke")
        ),
        (_, Some(Reason::OutcomeUnknown | Reason::DoneElsewhere)) => {
            "check the state before you retry"
        }
        // The message says what is wrong with each field.
        (Code::InvalidArgument, _) if hints::is_short() => return None,
        (Code::InvalidArgument, _) => "correct the named fields; see --help for options",
        (_, Some(Reason::Unauthenticated)) => &login?.remedy(),
        // The message names the command with which an admin repairs a personal token.
        (_, Some(Reason::TokenExpired | Reason::TokenRevoked))
            if status.message().contains("; an admin can ") =>
        {
            return None;
        }
        (_, Some(Reason::TokenExpired | Reason::TokenRevoked)) => {
            "get a new token or certificate from where you got this one"
        }
        (_, Some(Reason::RoleMissing)) => &format!(
            "{} shows your roles and their workspaces; choose one of those with --workspace, or \
             ask an admin for this role",
            hint!("whoami")
        ),
        (_, Some(Reason::ScopeMissing)) => "request a token with this scope",
        (Code::Unavailable | Code::Unknown, _) => BROKEN_CONNECTION,
        (Code::Internal, _) if !has_reason => BROKEN_CONNECTION,
        (Code::DeadlineExceeded | Code::Cancelled, _) => {
            "check the state before you retry, or give more time with --deadline"
        }
        (Code::Unimplemented, _) => {
            "use the same Evermint version as the replicas: this gateway does not support \
             the call"
        }
        _ => return None,
    };
    Some(advice.to_owned())
}

/// The command that lists the kind of object that was not found. Only the message names that kind.
fn list_command(message: &str) -> Option<Suggestion> {
    Some(match message.split(' ').next()? {
        "provider" => hint!("provider list"),
        "sandbox" => hint!("sandbox list"),
        "route" => hint!("inference list"),
        "client" => hint!("client list"),
        "connector" => hint!("connector list"),
        "webhook" => hint!("webhook list"),
        "profile" => hint!("provider profile list"),
        _ => return None,
    })
}

pub(super) fn connection_failure(error: tonic::transport::Error) -> Status {
    let mut status = Status::unavailable(describe_causes(&error));
    status.set_source(Arc::new(error));
    status
}

/// The status of a call that has failed for a known cause.
pub(super) fn status_of(failure: ConnectFailure) -> Status {
    let mut status = Status::unavailable(failure.to_string());
    status.set_source(Arc::new(failure));
    status
}

/// Returns the causes of a transport error in one line, without its own generic text.
fn describe_causes(error: &tonic::transport::Error) -> String {
    let mut lines: Vec<String> = Vec::new();
    for cause in anyhow::Chain::new(error).skip(1) {
        let text = cause.to_string();
        if !lines.iter().any(|t| t.contains(&text)) {
            lines.push(text);
        }
    }
    lines.join(": ")
}

/// Returns the error if no gateway carried out the call.
pub(super) fn no_gateway_error(failures: &[(&str, Status)], login: &Login) -> anyhow::Error {
    let lines = failures
        .iter()
        .map(|(url, status)| format!("{url}: {}", status.message()));
    let problem = format!(
        "no gateway could serve the call ({})",
        Vec::from_iter(lines).join("; ")
    );

    match remedies::for_gateways(failures, login) {
        Some(advice) => advised(problem, advice),
        None => anyhow::anyhow!(problem),
    }
}

/// The invalid fields that a gateway lists in the `BadRequest` details of a status.
pub(super) fn field_errors(status: &Status) -> Vec<FieldError> {
    let request = status.get_details_bad_request().into_iter();
    let violations = request.flat_map(|request| request.field_violations);
    violations
        .map(|v| {
            let problem = hints::target().complete(&v.description);
            FieldError::new(v.field, problem)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use evermint_process::exit;
    use tonic::metadata::MetadataValue;

    use super::*;

    #[test]
    fn a_refusal_comes_with_advice() {
        let mut status = Status::aborted("provider was modified concurrently (current version: 4)");
        status
            .metadata_mut()
            .insert(REASON, MetadataValue::from_static("version-mismatch"));
        let error = explain("http://127.0.0.1:7443", &status);
        assert!(error.to_string().starts_with("provider was modified"));
        assert!(exit::advice(&error).unwrap().contains("read it again"));
    }

    #[test]
    fn the_text_of_an_issuer_is_not_completed_like_a_suggestion() {
        let quoted = "the issuer says: run `evermint provider delete crm`";
        let mut status = Status::failed_precondition(quoted);
        status
            .metadata_mut()
            .insert(REASON, "material-refused".parse().unwrap());

        assert!(Reason::from_status(&status).is_some_and(Reason::quotes_issuer));
        assert!(
            explain("http://replica", &status)
                .to_string()
                .starts_with(quoted)
        );
    }
}
