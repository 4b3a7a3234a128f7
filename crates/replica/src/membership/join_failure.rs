//! Tells the operator of a new replica why a peer does not answer, and what to do about it.

use evermint_tls::ConnectFailure;

use crate::network::peers::{PeerClients, PeerError};
use crate::network::security::Security;

/// Describes a failed `Hello` to `peer`. It has a remedy only if the cause is known.
pub(super) async fn describe(peers: &PeerClients, peer: &str, error: &PeerError) -> String {
    let failure = peers.diagnose(peer, error).await;
    let is_built_in = matches!(peers.security(), Security::BuiltIn(_));

    let cause = match &failure {
        Some(ConnectFailure::Declined) => "it is in no cluster, or has certificates from files",
        Some(failure) => &failure.to_string(),
        None => &error.to_string(),
    };
    match remedy(failure.as_ref(), is_built_in) {
        Some(remedy) => format!("{peer} does not answer yet: {cause} ({remedy})"),
        None => format!("{peer} does not answer yet: {cause}"),
    }
}

fn remedy(failure: Option<&ConnectFailure>, is_built_in: bool) -> Option<&'static str> {
    use ConnectFailure as Failure;

    Some(match failure? {
        Failure::Lookup(_) => "correct the name in peers, or add it to this host's DNS",
        Failure::Unreachable | Failure::Silent => {
            "check that its host runs, and that no firewall blocks this port"
        }
        Failure::Refused => {
            "start that replica; if it runs, its peer.listen has to have this port, and an address \
             that other hosts reach"
        }
        Failure::NoTls | Failure::NeedsTls => {
            "give all replicas the same insecure_loopback and peer.tls_* settings"
        }
        Failure::OldTls | Failure::NoHttp2 => "this is no replica: correct the port in peers",
        Failure::UnknownCa if is_built_in => {
            "the join token is from another cluster, or from before a restore: create a new one \
             with `evermint cluster join-token --out FILE`"
        }
        Failure::Expired(_) | Failure::NotYetValid(_) if is_built_in => {
            "the clocks of the two hosts differ: run NTP on both"
        }
        Failure::UnknownCa => "add the CA of its certificate to peer.tls_ca of this replica",
        Failure::Expired(_) => "renew its peer.tls_cert, or correct this host's clock",
        Failure::NotYetValid(_) => "correct this host's clock, or wait until then",
        Failure::WrongName => {
            "its peer.tls_cert needs this host name, or that in peer.tls_name if you set one"
        }
        Failure::NotForServers => "its peer.tls_cert needs serverAuth and clientAuth",
        Failure::ClientUntrusted => {
            "this replica needs a peer.tls_cert for clientAuth from a CA in that replica's \
             peer.tls_ca"
        }
        Failure::ClientExpired => {
            "renew peer.tls_cert of this replica, or correct that host's clock"
        }
        Failure::Declined => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_depends_on_the_kind_of_certificates() {
        let unknown_ca =
            |is_built_in| remedy(Some(&ConnectFailure::UnknownCa), is_built_in).unwrap();
        assert!(unknown_ca(true).contains("join-token"));
        assert!(unknown_ca(false).contains("peer.tls_ca"));
    }

    #[test]
    fn an_unknown_cause_has_no_remedy() {
        assert_eq!(remedy(None, true), None);
    }
}
