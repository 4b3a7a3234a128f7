//! The remedy for each reason why a gateway cannot be reached, or does not accept a login. An
//! unknown cause gets none.

use std::path::{Path, PathBuf};

use evermint_proto::reason::Reason;
use evermint_tls::ConnectFailure;
use tonic::Status;

use super::args::ClientArgs;
use crate::common::hints::hint;
use crate::personal;

/// Where the systemd unit expects a replica's settings.
const SERVICE_SETTINGS: &str = "/etc/evermint/evermint.toml";

/// The options on which a remedy depends.
#[derive(Clone, Default)]
pub(super) struct Login {
    /// The file with the operator's token. It is read for each call, because another process may
    /// renew it.
    pub(super) token_file: Option<PathBuf>,
    pub(super) has_certificate: bool,
    pub(super) has_ca: bool,
}

impl Login {
    pub(super) fn new(args: &ClientArgs) -> Self {
        Self {
            token_file: args.admin_token_file.clone(),
            has_certificate: args.client_cert.is_some(),
            has_ca: args.tls_ca.is_some(),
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
            None => {
                "give a token with --admin-token-file, or a certificate with --client-cert and \
                     --client-key"
                    .to_owned()
            }
        }
    }
}

/// The remedy if no gateway has served a call. Gateways with different problems each get their own.
pub(super) fn for_gateways(failures: &[(&str, Status)], login: &Login) -> Option<String> {
    let mut remedies = Vec::<(String, Vec<&str>)>::new();
    for (url, status) in failures {
        let remedy = match Reason::from_status(status) {
            Some(reason) => for_unavailable(reason),
            None => ConnectFailure::find(status)
                .and_then(|failure| for_connection(url, &failure, login)),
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

    let remedy = match failure {
        Failure::Lookup(_) => "correct the host name, or add it to this machine's DNS",
        Failure::Refused if personal::is_local(url) && !has_service() => {
            "start your local replica with `evermint up` or a demonstration with `evermint dev`, \
             or name a running cluster with --gateway"
        }
        Failure::Refused => {
            "start the replica; if it runs, its api.listen has to have this port, and an address \
             that this machine reaches"
        }
        Failure::Unreachable => "check that the host runs, and that no firewall blocks this port",
        Failure::Silent => {
            "read the replica's log: it has not joined its cluster yet, or it is frozen"
        }
        Failure::NoTls => "use http:// for a replica with --insecure-loopback",
        Failure::NeedsTls => {
            "use https:// and a host name from the replica's certificate in --gateway, and give \
             its CA with --tls-ca"
        }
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
        Failure::UnknownCa => {
            "set --tls-ca to the CA of the replica's certificate, or name its context with \
             --context; with a public CA, its api.tls_cert needs the intermediate certificates \
             too (fullchain.pem)"
        }
        Failure::NotForServers => "give the replica an api.tls_cert with the usage serverAuth",
        Failure::ClientUntrusted => {
            "give a --client-cert for clientAuth from a CA in the replica's api.client_ca"
        }
        Failure::ClientExpired => {
            "renew the certificate in --client-cert; if it is valid, correct the replica's clock"
        }
        Failure::Declined => return None,
    };

    Some(remedy.to_owned())
}

/// Whether this host has the settings of a replica, possibly in a directory that only the service may
/// enter. A personal replica would then be a second cluster, with a key of its own.
fn has_service() -> bool {
    let settings = std::env::var_os("EVERMINT_CONFIG").unwrap_or_else(|| SERVICE_SETTINGS.into());
    Path::new(&settings).try_exists().unwrap_or(true)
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
}
