//! Connects to one gateway, and finds out whether it is fit to receive a call.

use std::error::Error as _;
use std::time::Duration;

use anyhow::Result;
use evermint_client::choice::Probed;
use evermint_core::network::is_loopback;
use evermint_core::suggestion::origin;
use evermint_net::dns;
use evermint_process::exit::usage;
use evermint_proto::metadata::{NO_LEADER, REASON};
use evermint_tls::{ConnectFailure, Connector};
use rustls::pki_types::ServerName;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::args::ClientArgs;
use super::errors::{connection_failure, status_of};

/// Time to connect to one gateway.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Gateway {
    pub(super) url: String,
    endpoint: Endpoint,
    connector: Connector,
}

impl Gateway {
    pub(super) fn has_tls(&self) -> bool {
        self.connector.has_tls()
    }

    pub(super) async fn connect(&self) -> Result<Channel, Status> {
        let channel = self
            .endpoint
            .connect_with_connector(self.connector.clone())
            .await;
        channel.map_err(connection_failure)
    }

    /// The error of a caller that has stopped waiting for this gateway.
    pub(super) fn timed_out(&self) -> Status {
        match self.endpoint.uri().host().and_then(dns::unanswered) {
            Some(lookup) => status_of(ConnectFailure::Lookup(lookup)),
            None => Status::unavailable("no response in time"),
        }
    }

    /// Returns a status with the cause, if a call has failed because the gateway refuses this kind
    /// of connection.
    pub(super) async fn diagnose(&self, status: &Status) -> Option<Status> {
        // Only errors of the connection have a source.
        if status.source().is_none() || status.metadata().contains_key(REASON) {
            return None;
        }
        let failure = self.connector.diagnose(self.endpoint.uri()).await;
        failure.map(status_of)
    }

    /// Connects and sends a health check. A connection alone proves nothing, because the kernel
    /// also accepts it for a frozen process.
    pub(super) async fn probe(&self) -> Result<Probed<Channel>, Status> {
        let channel = self.connect().await?;
        let mut health = HealthClient::new(channel.clone());

        let is_current = match health.check(HealthCheckRequest::default()).await {
            Ok(response) => {
                response.get_ref().status() == ServingStatus::Serving
                    && !response.metadata().contains_key(NO_LEADER)
            }
            // Only errors of the connection have a source.
            Err(status) if status.source().is_some() => return Err(status),
            // A proxy may refuse health checks, and pass other calls on.
            Err(_) => false,
        };
        if is_current {
            Ok(Probed::Current(channel))
        } else {
            Ok(Probed::Stale(channel))
        }
    }
}

/// Prepares the connection settings for one `--gateway` URL, without connecting.
pub(super) fn parse_gateway(url: &str, args: &ClientArgs) -> Result<Gateway> {
    let wrong = || {
        usage(format!(
            "{url:?} is not the URL of a gateway: expected http://HOST:PORT or https://HOST:PORT"
        ))
    };
    let uri: Uri = url.parse().map_err(|_| wrong())?;
    let host = uri.host().ok_or_else(wrong)?;
    let (address, connector) = match uri.scheme_str() {
        Some("http") => (url.to_owned(), Connector::plain()),
        Some("https") => {
            let name = host.trim_start_matches('[').trim_end_matches(']');
            let name = ServerName::try_from(name.to_owned()).map_err(|_| wrong())?;
            // The connector does TLS, so tonic sees a plain connection.
            let address = format!("http://{host}:{}", uri.port_u16().unwrap_or(443));
            (address, Connector::new(args.tls()?, name))
        }
        Some(_) | None => return Err(wrong()),
    };

    let endpoint = Endpoint::from_shared(address).map_err(|_| wrong())?;
    Ok(Gateway {
        // Messages show this URL, so it must not have a password.
        url: if url.contains('@') {
            origin(url)
        } else {
            url.to_owned()
        },
        endpoint: endpoint.origin(uri).timeout(args.deadline.get()),
        connector: connector
            .connect_timeout(CONNECT_TIMEOUT)
            .lookup_timeout(args.deadline.get()),
    })
}

/// Whether the connection is encrypted or local, so that secrets can be sent.
pub(super) fn is_private(gateway: &Gateway) -> bool {
    gateway.has_tls() || gateway.endpoint.uri().host().is_some_and(is_loopback)
}
