//! Finds the cause of a failed connection, so that each caller can give the remedy that fits it.

use std::error::Error;
use std::io;

use evermint_files::validity_date;
use evermint_net::dns::LookupError;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// Why a connection to a server failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectFailure {
    /// The host has no known address.
    #[error(transparent)]
    Lookup(LookupError),
    /// The host runs, and nothing listens at the port.
    #[error("the connection is refused")]
    Refused,
    /// There is no route to the host, or it does not respond.
    #[error("the host cannot be reached")]
    Unreachable,
    /// The host accepts the connection, and the server sends nothing.
    #[error("the TLS handshake timed out")]
    Silent,
    /// The server responds to TLS in plain text.
    #[error("the server does not use TLS")]
    NoTls,
    /// The server responds to plain text with TLS.
    #[error("the server uses TLS")]
    NeedsTls,
    /// The server has only earlier versions of TLS.
    #[error("the server does not support TLS 1.3")]
    OldTls,
    /// The server has only HTTP/1.
    #[error("the server does not support HTTP/2")]
    NoHttp2,
    /// By this host's clock, the server's certificate has expired at this time.
    #[error("the certificate expired at {}", date(*.0))]
    Expired(UnixTime),
    /// By this host's clock, the server's certificate will be valid from this time.
    #[error("the certificate is not valid before {}", date(*.0))]
    NotYetValid(UnixTime),
    /// The server's certificate lacks the name that was dialled.
    #[error("the certificate is for another name")]
    WrongName,
    /// No trusted CA has signed the server's certificate.
    #[error("the certificate is from an unknown CA")]
    UnknownCa,
    /// The server's certificate is only for clients.
    #[error("the certificate lacks the extended key usage serverAuth")]
    NotForServers,
    /// The caller's own verifier has declined the certificate.
    #[error("the certificate was declined")]
    Declined,
    /// The server has no CA for the client's certificate, or requires one that was not sent.
    #[error("the server does not accept the client certificate")]
    ClientUntrusted,
    /// By the server's clock, the client's certificate has expired or is not valid yet.
    #[error("the server finds the client certificate expired, or not valid yet")]
    ClientExpired,
}

impl ConnectFailure {
    /// Searches an error and its sources. `None` if the cause is unknown.
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(failure) = error.downcast_ref::<Self>() {
            return Some(failure.clone());
        }
        if let Some(lookup) = error.downcast_ref::<LookupError>() {
            return Some(Self::Lookup(lookup.clone()));
        }
        if let Some(tls) = error.downcast_ref() {
            return Self::from_tls(tls);
        }
        let Some(error) = error.downcast_ref::<io::Error>() else {
            return Self::find(error.source()?);
        };

        // An `io::Error` does not list the error that it wraps among its sources.
        let wrapped = error.get_ref().and_then(|inner| Self::find(inner));
        wrapped.or(match error.kind() {
            io::ErrorKind::ConnectionRefused => Some(Self::Refused),
            io::ErrorKind::TimedOut
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable => Some(Self::Unreachable),
            _ => None,
        })
    }

    fn from_tls(error: &rustls::Error) -> Option<Self> {
        use AlertDescription as Alert;
        use CertificateError as Certificate;

        Some(match error {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::NoTls,
            rustls::Error::InvalidCertificate(problem) => match problem {
                Certificate::ExpiredContext { not_after, .. } => Self::Expired(*not_after),
                Certificate::NotValidYetContext { not_before, .. } => {
                    Self::NotYetValid(*not_before)
                }
                Certificate::NotValidForName | Certificate::NotValidForNameContext { .. } => {
                    Self::WrongName
                }
                // The signature is bad if another CA has the name of a trusted one.
                Certificate::UnknownIssuer | Certificate::BadSignature => Self::UnknownCa,
                Certificate::InvalidPurpose | Certificate::InvalidPurposeContext { .. } => {
                    Self::NotForServers
                }
                Certificate::ApplicationVerificationFailure => Self::Declined,
                _ => return None,
            },
            rustls::Error::AlertReceived(alert) => match alert {
                Alert::ProtocolVersion => Self::OldTls,
                Alert::NoApplicationProtocol => Self::NoHttp2,
                Alert::CertificateExpired => Self::ClientExpired,
                Alert::UnknownCA
                | Alert::DecryptError
                | Alert::UnsupportedCertificate
                | Alert::CertificateRequired => Self::ClientUntrusted,
                _ => return None,
            },
            _ => return None,
        })
    }
}

fn date(time: UnixTime) -> String {
    validity_date(time.as_secs().cast_signed())
}
