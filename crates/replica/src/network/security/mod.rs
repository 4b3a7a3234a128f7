//! Authentication between replicas.
//!
//! | mode | certificates | the name of a replica |
//! | --- | --- | --- |
//! | plain text | none; for loopback | the claimed id, not verified |
//! | files | provided by the operator, read again when they change | the host of its peer address, or one name for all |
//! | built-in | signed by the cluster CA for a day; each replica signs its own | its id in its cluster |
//!
//! Every message proves that its sender holds the cluster's key-encryption key (`proof`). With TLS,
//! the certificate of its connection also has to name the replica that the message is from.
//!
//! A new replica proves the same. With built-in certificates it also needs a join token; with
//! certificates from files, its host has to be on the list of the replica that it asks.

mod acceptance;
mod built_in;
mod cluster_ca;
mod cluster_date;
mod files;
mod handshakes;
mod join_identity;
mod joining_client;
mod names;
mod proof;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use built_in::{BuiltIn, CheckedJoin};
pub(crate) use cluster_date::ClusterDate;
use evermint_tls::{ClientConfigs, ServerConfigs};
pub(crate) use handshakes::handshake_logger;
pub(crate) use names::{CertificateNames, InvalidHost};
pub(crate) use proof::{
    ProofSigner, ProofVerifier, ask_standing, check_join, sign_join, tell_standing, verify_standing,
};
use tonic::Status;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

use crate::config::{Config, Tls};
use crate::error::Error;
use crate::storage::identity::DiskIdentity;

/// Maximum duration of a connection with certificates from files, so that connections with old
/// certificates end.
const FILES_CONNECTION: Duration = Duration::from_secs(3_600);

/// The authentication between replicas.
#[derive(Clone)]
pub(crate) enum Security {
    /// None.
    Plain,
    /// Certificates from files.
    Files(files::Watched),
    /// Certificates that the cluster CA signs.
    BuiltIn(Arc<BuiltIn>),
}

impl Security {
    pub(crate) fn new(
        config: &Config,
        identity: &DiskIdentity,
        date: ClusterDate,
    ) -> Result<Self, Error> {
        Ok(match &config.tls {
            None => Self::Plain,
            Some(Tls::Files(files)) => Self::Files(files::Watched::start(files, config, date)?),
            Some(Tls::BuiltIn(built_in)) => {
                Self::BuiltIn(Arc::new(BuiltIn::new(config, built_in, identity, date)?))
            }
        })
    }

    /// The TLS configuration of the replica port; `None` for plain text.
    pub(crate) fn server(&self) -> Option<ServerConfigs> {
        match self {
            Self::Plain => None,
            Self::Files(files) => Some(files.server.clone()),
            Self::BuiltIn(built_in) => Some(built_in.server.subscribe()),
        }
    }

    /// The TLS configuration for connections to members; `None` for plain text.
    pub(crate) fn client(&self) -> Option<ClientConfigs> {
        match self {
            Self::Plain => None,
            Self::Files(files) => Some(files.client.clone()),
            Self::BuiltIn(built_in) => Some(built_in.client.subscribe()),
        }
    }

    /// The TLS configuration of a replica that is not a member yet; `None` for plain text.
    pub(crate) fn joining_client(&self) -> Option<ClientConfigs> {
        match self {
            Self::Plain => None,
            Self::Files(files) => Some(files.client.clone()),
            Self::BuiltIn(built_in) => Some(built_in.joining_client.subscribe()),
        }
    }

    /// The built-in certificates; `None` in the other modes.
    pub(crate) fn built_in(&self) -> Option<&BuiltIn> {
        match self {
            Self::BuiltIn(built_in) => Some(built_in),
            Self::Plain | Self::Files(_) => None,
        }
    }

    /// Whether peers refuse this replica's certificate as expired. A built-in one is renewed in time.
    pub(crate) fn has_expired(&self) -> bool {
        matches!(self, Self::Files(files) if files.has_expired())
    }

    /// The kind of names in certificates.
    pub(crate) fn names(&self) -> Option<CertificateNames> {
        match self {
            Self::Plain => None,
            Self::Files(files) => Some(files.names.clone()),
            Self::BuiltIn(built_in) => built_in.names(),
        }
    }

    /// Maximum duration of a connection, not much longer than the lifetime of its certificates.
    pub(crate) fn connection_age(&self) -> Option<Duration> {
        match self {
            Self::Plain => None,
            Self::Files(_) => Some(FILES_CONNECTION),
            Self::BuiltIn(built_in) => Some(built_in.lifetime / 4),
        }
    }
}

/// Checks that the certificate of a call contains `name`. Without a known name, any certificate is
/// accepted.
///
/// # Errors
/// `UNAUTHENTICATED` without a certificate, `PERMISSION_DENIED` with that of another replica.
pub(crate) fn check_certificate(
    extensions: &tonic::Extensions,
    name: Option<&rustls::pki_types::ServerName<'_>>,
) -> Result<(), Status> {
    let connection = extensions.get::<TlsConnectInfo<TcpConnectInfo>>();
    let certificates = connection.and_then(TlsConnectInfo::peer_certs);
    let certificate = certificates.as_deref().and_then(|chain| chain.first());
    let none = || Status::unauthenticated("a replica has to present its certificate");
    let certificate = certificate.ok_or_else(none)?;
    let Some(name) = name else {
        return Ok(());
    };
    if names::is_valid_for(certificate, name) {
        Ok(())
    } else {
        Err(Status::permission_denied(format!(
            "the certificate is not that of {}",
            name.to_str()
        )))
    }
}
