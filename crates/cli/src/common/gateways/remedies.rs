//! The remedy for each reason why a gateway cannot be reached, or does not accept a login. An
//! unknown cause gets none.

use std::error::Error as _;
use std::path::{Path, PathBuf};

use evermint_proto::metadata::REASON;
use evermint_proto::reason::Reason;
use evermint_tls::ConnectFailure;
use tonic::transport::Uri;
use tonic::{Code, Status};

use super::args::ClientArgs;
use crate::common::hints::hint;
use crate::personal;

/// Where the systemd unit expects a replica's settings.
const SERVICE_SETTINGS: &str = "/etc/evermint/evermint.toml";

/// The largest settings file, in bytes.
const SETTINGS_MAX: usize = 1 << 20;

/// The options on which a remedy depends.
#[derive(Clone, Default)]
pub(super) struct Login {
    /// The file with the operator's token. It is read for each call, because another process may
    /// renew it.
    pub(super) token_file: Option<PathBuf>,
    pub(super) has_certificate: bool,
    pub(super) has_ca: bool,
    pub(super) unused_context: Option<String>,
}

impl Login {
    pub(super) fn new(args: &ClientArgs) -> Self {
        Self {
            token_file: args.admin_token_file.clone(),
            has_certificate: args.client_cert.is_some(),
            has_ca: args.tls_ca.is_some(),
            unused_context: args.unused_context.clone(),
        }
    }

    /// The remedy for a call that a gateway has refused as unauthenticated.
    pub(super) fn remedy(&self) -> String {
        match &self.token_file {
            Some(file) => format!(
                "this replica does not accept the token in {}; if it should, see the replica's log",
                evermint_files::shown(file)
            ),
            None if self.has_certificate => {
                "a certificate logs in only if it has a name, and the replica has api.client_ca"
                    .to_owned()
            }
            None => self.context_or(
                "give a token with --admin-token-file, or a certificate with --client-cert and \
                 --client-key",
            ),
        }
    }

    fn context_or(&self, remedy: &str) -> String {
        match &self.unused_context {
            Some(name) => format!(
                "if this is a replica of context {name}, add --context {name}; otherwise, {remedy}"
            ),
            None => remedy.to_owned(),
        }
    }
}

/// The remedy if no gateway has served a call. Gateways with different problems each get their own.
pub(super) fn for_gateways(failures: &[(&str, Status)], login: &Login) -> Option<String> {
    let mut remedies = Vec::<(String, Vec<&str>)>::new();
    for (url, status) in failures {
        let remedy = match Reason::from_status(status) {
            Some(reason) => for_unavailable(reason),
            None => match ConnectFailure::find(status) {
                Some(failure) => for_connection(url, &failure, login),
                None => for_admin_port(url, status),
            },
        };
        let Some(remedy) = remedy else { continue };
        match remedies.iter_mut().find(|(known, _)| *known == remedy) {
            Some((_, urls)) => urls.push(url),
            None => remedies.push((remedy, vec![url])),
        }
    }

    match remedies.as_slice() {
        [] => None,
        [(remedy, urls)] if urls.len() == failures.len() => Some(remedy.clone()),
        _ => {
            let each = remedies
                .iter()
                .map(|(remedy, urls)| format!("for {}, {remedy}", urls.join(" and ")));
            Some(Vec::from_iter(each).join("; "))
        }
    }
}

/// The remedy for a response that is no gRPC, at the default port of the admin listener. Unlike an
/// error of the connection, it has no source.
pub(super) fn for_admin_port(url: &str, status: &Status) -> Option<String> {
    let is_other_protocol = status.code() == Code::Internal
        && status.source().is_none()
        && !status.metadata().contains_key(REASON);
    let is_admin_port = url.parse::<Uri>().ok()?.port_u16() == Some(7445);
    (is_other_protocol && is_admin_port).then(|| {
        "use the port of the API, by default 7443: 7445 is for probes and metrics".to_owned()
    })
}

/// The remedy for a replica that responds, but cannot serve the call.
fn for_unavailable(reason: Reason) -> Option<String> {
    match reason {
        Reason::NoLeader | Reason::CutOff | Reason::NeverCaughtUp | Reason::NotBootstrapped => {
            Some(format!(
                "a majority of the voters has to run and reach each other; {} shows which are missing",
                hint!("cluster status")
            ))
        }
        Reason::Behind | Reason::Busy | Reason::NoDataKey | Reason::ShuttingDown => {
            Some("repeat the command in a moment".to_owned())
        }
        Reason::NoOidcKeys => Some("read the cause in the replica's log".to_owned()),
        _ => None,
    }
}

/// The remedy for a connection to `url` that has failed.
fn for_connection(url: &str, failure: &ConnectFailure, login: &Login) -> Option<String> {
    use ConnectFailure as Failure;

    if personal::is_local(url)
        && let Some(remedy) = for_this_host(url, failure)
    {
        return Some(remedy);
    }

    let remedy: &str = match failure {
        Failure::Lookup(_) => "correct the host name, or add it to this machine's DNS",
        Failure::Refused => {
            "start the replica; if it runs, its api.listen has to have this port, and an address \
             that this machine reaches"
        }
        Failure::Unreachable => "check that the host runs, and that no firewall blocks this port",
        Failure::Silent => {
            "read the replica's log: it has not joined its cluster yet, or it is frozen"
        }
        Failure::NoTls => "use http:// for a replica with --insecure-loopback",
        Failure::NeedsTls => &login.context_or(
            "use https:// and a host name from the replica's certificate in --gateway, and give \
             its CA with --tls-ca",
        ),
        Failure::OldTls | Failure::NoHttp2 => {
            "use the address of a replica, or of a load balancer that passes on TLS 1.3 and HTTP/2"
        }
        Failure::Expired(_) => {
            "if that time has passed, renew the replica's api.tls_cert, which it reads without a \
             restart (docs/guides/run-a-cluster.md); otherwise, correct this machine's clock"
        }
        Failure::NotYetValid(_) => {
            "correct the clock of this machine, or of the one that has issued the certificate"
        }
        Failure::WrongName => {
            "use a name from the certificate in --gateway, or give the replica a certificate with \
             this name"
        }
        Failure::UnknownCa if login.has_ca => {
            "set --tls-ca to the CA that has signed this replica's api.tls_cert; the given one has \
             not, or that file lacks an intermediate certificate"
        }
        Failure::UnknownCa => &login.context_or(
            "set --tls-ca to the CA of the replica's certificate; with a public CA, its \
             api.tls_cert needs the intermediate certificates too (fullchain.pem)",
        ),
        Failure::NotForServers => "give the replica an api.tls_cert with the usage serverAuth",
        Failure::ClientUntrusted => {
            "give a --client-cert for clientAuth from a CA in the replica's api.client_ca"
        }
        Failure::ClientExpired => {
            "renew the certificate in --client-cert; if it is valid, correct the replica's clock"
        }
        Failure::Declined => return None,
    };

    Some(match other_port(url, failure) {
        Some(port) => format!(
            "use the port of the API, by default 7443: {port}; if the port is right, {remedy}"
        ),
        None => remedy.to_owned(),
    })
}

/// Describes the port of `url`, if it is by default not the API's, and that can explain `failure`.
fn other_port(url: &str, failure: &ConnectFailure) -> Option<&'static str> {
    use ConnectFailure as Failure;

    match (url.parse::<Uri>().ok()?.port_u16(), failure) {
        (None, Failure::Refused | Failure::Unreachable) => Some("this URL has no port"),
        (Some(7444), Failure::UnknownCa | Failure::WrongName | Failure::ClientUntrusted) => {
            Some("7444 is for other replicas")
        }
        (Some(7445), Failure::Refused | Failure::NoTls) => Some("7445 is for probes and metrics"),
        _ => None,
    }
}

/// The remedy for plain HTTP on loopback, which a command uses if it is given no gateway.
fn for_this_host(url: &str, failure: &ConnectFailure) -> Option<String> {
    let settings = std::env::var_os("EVERMINT_CONFIG").unwrap_or_else(|| SERVICE_SETTINGS.into());
    let settings = Path::new(&settings);

    match failure {
        ConnectFailure::Refused if is_running_elsewhere(url) => Some(
            "your local replica is running at another address; unset EVERMINT_GATEWAY, or add \
             --context local"
                .to_owned(),
        ),
        // A personal replica would be a second cluster, with a key of its own.
        ConnectFailure::Refused | ConnectFailure::NeedsTls if is_installed(settings) => {
            let start = match failure {
                ConnectFailure::Refused => "start it if it is stopped, and ",
                _ => "",
            };
            Some(format!(
                "{} configures a replica on this host: {start}call it with {}, as a user who may \
                 read these files",
                settings.display(),
                options_in(settings)
            ))
        }
        ConnectFailure::Refused => Some(
            "start your local replica with `evermint up` or a demonstration with `evermint dev`, \
             or name a running cluster with --gateway"
                .to_owned(),
        ),
        _ => None,
    }
}

/// Whether the file exists, or is in a directory that only the service may enter.
fn is_installed(settings: &Path) -> bool {
    settings.try_exists().unwrap_or(true)
}

/// The options that reach the replica with this file of settings, with placeholders for the rest.
fn options_in(settings: &Path) -> String {
    let text = evermint_files::read_text(settings, SETTINGS_MAX).unwrap_or_default();
    let table = text.parse::<toml::Table>().unwrap_or_default();
    let advertised = table.get("api").and_then(|api| api.get("advertise"));
    let gateway = advertised.or(table.get("api_advertise"));
    let token = table.get("admin_token_file").and_then(toml::Value::as_str);
    let existing = |file: &Path| {
        if is_installed(file) {
            evermint_files::shown(file)
        } else {
            "FILE".to_owned()
        }
    };

    format!(
        "--gateway {} --tls-ca {} --admin-token-file {}",
        gateway
            .and_then(toml::Value::as_str)
            .unwrap_or("https://HOST:7443"),
        existing(&settings.with_file_name("ca.crt")),
        existing(&token.map_or_else(|| settings.with_file_name("admin-token"), PathBuf::from)),
    )
}

/// Whether `EVERMINT_GATEWAY` has led to another local address than that of a running personal replica.
fn is_running_elsewhere(url: &str) -> bool {
    let variable = std::env::var("EVERMINT_GATEWAY").unwrap_or_default();
    variable.contains(url.trim_end_matches('/'))
        && personal::ReplicaDirectory::personal().is_some_and(|replica| replica.is_running())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    fn failed(kind: io::ErrorKind) -> Status {
        let mut status = Status::unavailable("failed");
        status.set_source(Arc::new(io::Error::from(kind)));
        status
    }

    fn remedy(failures: &[(&str, Status)]) -> Option<String> {
        for_gateways(failures, &Login::default())
    }

    #[test]
    fn an_unknown_cause_has_no_remedy() {
        let reset = failed(io::ErrorKind::ConnectionReset);
        assert_eq!(remedy(&[("https://a:7443", reset)]), None);
    }

    #[test]
    fn gateways_with_different_causes_get_different_remedies() {
        let remedy = remedy(&[
            ("https://a:7443", failed(io::ErrorKind::TimedOut)),
            ("https://b:7443", failed(io::ErrorKind::ConnectionRefused)),
            ("https://c:7443", failed(io::ErrorKind::HostUnreachable)),
        ]);
        assert_eq!(
            remedy.unwrap(),
            "for https://a:7443 and https://c:7443, check that the host runs, and that no firewall \
             blocks this port; for https://b:7443, start the replica; if it runs, its api.listen \
             has to have this port, and an address that this machine reaches"
        );
    }

    #[test]
    fn a_response_in_another_protocol_has_a_remedy_only_at_the_admin_port() {
        let at = |url| remedy(&[(url, Status::internal("protocol error"))]);
        assert!(at("http://127.0.0.1:7445").unwrap().contains("7443"));
        assert_eq!(at("http://127.0.0.1:7443"), None);
    }

    #[test]
    fn a_port_that_is_not_the_apis_comes_first() {
        for (url, failure, is_suspect) in [
            ("https://a", ConnectFailure::Refused, true),
            ("https://a", ConnectFailure::UnknownCa, false),
            ("https://a:7444", ConnectFailure::UnknownCa, true),
            ("https://a:7445", ConnectFailure::NoTls, true),
            ("https://a:7443", ConnectFailure::Refused, false),
        ] {
            let remedy = for_connection(url, &failure, &Login::default()).unwrap();
            assert_eq!(
                remedy.starts_with("use the port"),
                is_suspect,
                "{url}: {remedy}"
            );
        }
    }
}
