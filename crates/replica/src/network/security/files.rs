//! Mutual TLS between replicas with certificates that the operator provides as files, for example
//! through cert-manager. The files are read again when they change.

use std::sync::Arc;

use evermint_core::state::State;
use evermint_tls::{ClientConfigs, ParsedFiles, ServerConfigs, follow_checked};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;
use tonic::Status;

use super::acceptance::{Acceptance, roots};
use super::cluster_date::{ClusterDate, PeerCertificate};
use super::names::{CertificateNames, host};
use crate::config::{Config, PeerTlsFiles};
use crate::error::Error;

/// Certificates from files, watched for changes as long as they are used.
#[derive(Clone)]
pub(crate) struct Watched {
    pub(crate) server: ServerConfigs,
    pub(crate) client: ClientConfigs,
    pub(crate) names: CertificateNames,
    /// Hosts whose replicas may join.
    allowed: Arc<[String]>,
    /// The expiry of the certificate in use, in Unix seconds.
    expiry: watch::Receiver<Option<i64>>,
    date: ClusterDate,
}

impl Watched {
    /// Reads the files, and reads them again whenever they change. A certificate that the peers would
    /// refuse does not replace one that they accept.
    pub(crate) fn start(
        tls: &PeerTlsFiles,
        config: &Config,
        date: ClusterDate,
    ) -> Result<Self, Error> {
        let names = match &tls.server_name {
            None => CertificateNames::Hosts,
            Some(name) => {
                CertificateNames::Shared(ServerName::try_from(name.clone()).map_err(|_| {
                    Error::Config(format!(
                        "tls: {name:?} is not a valid name for a certificate"
                    ))
                })?)
            }
        };

        let files = tls.files();
        let acceptance = Acceptance::new(tls, config, date.clone());
        let material = acceptance.choose_at_start(&files)?;
        let (server, client) = configs(&material, &date)?;

        let (server_sender, server) = watch::channel(server);
        let (client_sender, client) = watch::channel(client);
        let (expiry_sender, expiry) = watch::channel(material.expiry());
        let reload_date = date.clone();
        tokio::spawn(async move {
            let take = |material: &ParsedFiles| match configs(material, &reload_date) {
                Ok((server, client)) => {
                    server_sender.send_replace(server);
                    client_sender.send_replace(client);
                    expiry_sender.send_replace(material.expiry());
                    acceptance.remember(material);
                }
                Err(error) => tracing::warn!(%error, "changed certificate files cannot be used"),
            };
            let accepts = |material: &ParsedFiles| acceptance.check(material);
            tokio::select! {
                () = follow_checked(files, material, accepts, take) => {}
                () = server_sender.closed() => {}
            }
        });

        Ok(Self {
            server,
            client,
            names,
            allowed: config.peers.iter().chain(&tls.allow).cloned().collect(),
            expiry,
            date,
        })
    }

    pub(super) fn has_expired(&self) -> bool {
        let expiry = *self.expiry.borrow();
        expiry.is_some_and(|expiry| self.date.has_passed(expiry))
    }

    /// Checks that a replica at `address` may join: its host has to be listed, or to be the host of
    /// a replica in `state`, whose disk may have been replaced.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `INVALID_ARGUMENT` if no certificate can contain the host.
    pub(crate) fn check_joining_host(&self, state: &State, address: &str) -> Result<(), Status> {
        if matches!(self.names, CertificateNames::Shared(_)) {
            return Ok(());
        }

        let joiner = host(address).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let replicas = state.replicas.values();
        let mut allowed = self
            .allowed
            .iter()
            .chain(replicas.map(|replica| &replica.peer_address));
        if allowed.any(|allowed| host(allowed).as_ref() == Ok(&joiner)) {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "{} may not join: it is neither in peers nor in peer_allow of the replica that it asked",
            joiner.to_str()
        )))
    }
}

/// Returns the server and the client configuration of mutual TLS.
fn configs(
    material: &ParsedFiles,
    date: &ClusterDate,
) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), Error> {
    date.tls_configs(
        material.identity.clone(),
        roots(material),
        PeerCertificate::Required,
    )
}
