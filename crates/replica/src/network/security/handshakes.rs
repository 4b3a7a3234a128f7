//! Explains why a TLS handshake between replicas fails.

use std::net::SocketAddr;
use std::time::Duration;

use evermint_tls::ConnectFailure;
use rustls::{AlertDescription, CertificateError};
use tokio::time::Instant;

use super::Security;

/// Minimum time between two warnings. Anybody who can reach the peer port can cause them.
const WARNING_GAP: Duration = Duration::from_secs(10);

/// Returns a function that logs the handshakes at the peer port that fail because of a certificate.
pub(crate) fn handshake_logger(
    security: Security,
) -> impl FnMut(Option<SocketAddr>, &rustls::Error) {
    let mut warned_at: Option<Instant> = None;
    move |client, error| {
        // Until it has joined, a replica has a self-signed certificate, which members refuse.
        if security.built_in().is_some() && security.names().is_none() {
            return;
        }

        let cause = match error {
            rustls::Error::InvalidCertificate(_) => {
                format!("its certificate {}", certificate_problem(error))
            }
            rustls::Error::AlertReceived(
                alert @ (AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::DecryptError),
            ) => format!("it refuses this replica's certificate ({alert:?})"),
            _ => return,
        };

        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_GAP) {
            warned_at = Some(Instant::now());
            let peer = client.map(|address| address.ip().to_string());
            tracing::warn!(peer, "the TLS handshake with a peer failed: {cause}");
        }
    }
}

/// Why a replica refuses a certificate, as the end of a sentence whose subject is the certificate.
pub(super) fn certificate_problem(error: &rustls::Error) -> String {
    if let Some(dated @ (ConnectFailure::Expired(_) | ConnectFailure::NotYetValid(_))) =
        ConnectFailure::find(error)
    {
        return format!("is not valid: {dated}");
    }

    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => "lacks an extended key usage: replicas connect to each other, so it needs both \
              serverAuth and clientAuth"
            .to_owned(),
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "is not signed by a CA in peer.tls_ca".to_owned(),
        rustls::Error::InvalidCertificate(problem) => format!("is not valid: {problem}"),
        other => format!("is not valid: {other}"),
    }
}
